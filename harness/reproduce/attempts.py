"""Repeats a failure on one build of a database, and says how each attempt has ended."""

from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Any, Literal, assert_never

import msgspec
from msgspec.structs import replace

from sunder.checkers.health import errors
from sunder.checkers.obligations import PROGRESS, Status
from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.registry import find_world
from sunder.harness.judging import resource_limits
from sunder.harness.judging.failure import Failure, Same, list_failures
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce import inputs, refusals, replaying, variations
from sunder.harness.reproduce.attempt_ids import (
    AttemptId,
    Branch,
    NewSeed,
    OriginalSeed,
    Variation,
)
from sunder.harness.reproduce.changes import find_common_ns
from sunder.harness.reproduce.executor import Build, Executor, NoAnswer, Task
from sunder.harness.reproduce.ineffective import find_ineffective_faults, had_nothing_to_lose
from sunder.harness.reproduce.migrations import migrate_attempt
from sunder.harness.reproduce.other_failures import OtherFailures, save_attempt
from sunder.harness.results import run_folder
from sunder.history.generator import MS
from sunder.history.limits import short
from sunder.nemeses.failpoint import SEND_UNSYNCED
from sunder.nemeses.pacing import reconnect_events
from sunder.nemeses.pins import Pins
from sunder.timeline import maintenance
from sunder.timeline.episodes import timeline_of
from sunder.timeline.steps import describe_failpoint, seen_after

START_ATTEMPTS = 120
"""An attempt gets the time of this many short runs in addition to its own, because images may have to be built first."""

STEPS_MAX = 20
"""A run with more faults and heals than this counts as not shrunk. In such a run, some faults always have no effect."""

HEALTH = ("node", "formation", "heal", PROGRESS, errors.OBLIGATION)
"""The kinds of obligations that even a tiny run can meet. An attempt must meet them, even if the failing run has not,
because there the bug may have been the reason."""

Outcome = Literal["failed", "failed differently", "passed", "unknown", "error"]
RED: tuple[Outcome, ...] = ("failed", "failed differently")


class Attempt(msgspec.Struct, frozen=True):
    """How one repetition of a failure has ended."""

    id: AttemptId
    outcome: Outcome
    message: str = ""
    failures: tuple[Failure, ...] = ()
    tested: tuple[str, ...] = ()
    """The failpoints, maintenance operations and guarantees that it has tested. Another build may lack some of them."""
    folder: str = ""
    """Its path within the original run's folder. Only failed variations are saved, and the first attempt with another failure."""
    pinned_ns: int = 0
    """The time up to which its random choices were pinned."""
    common_ns: int = 0
    """For the original seed in a world with pins: how long its timing was the same as that of the failing run."""
    messages: tuple[str, ...] = ()
    """The message of each of its failures."""
    operations: int = 0
    """If it has failures: how many operations of its clients have succeeded. Another bug may have cut it short."""

    def quote(self, failure: Failure) -> str:
        """Returns the message of one of its failures."""
        pairs = zip(self.failures, self.messages, strict=False)
        alike = [
            (not failure.matches(each, Same.KIND), said)
            for each, said in pairs
            if failure.matches(each, Same.BUG)
        ]
        return min(alike, key=lambda each: each[0])[1] if alike else self.message

    def __str__(self) -> str:
        return ": ".join(filter(None, (str(self.id), self.outcome, short(" ".join(self.message.split())))))


def decode_attempt(fields: dict[str, Any]) -> Attempt:
    """Reads an attempt of any release from plain JSON. Raises msgspec.ValidationError if it is damaged."""
    return msgspec.convert(migrate_attempt(fields), Attempt)


class Original(msgspec.Struct, frozen=True):
    """What the failing run has shown. An attempt passes only if it tests at least as much."""

    failures: Collection[Failure]
    """If this is empty, every failure counts."""
    unproved: Collection[str] | None
    """Its open obligations, if they are known. A shrunk run has several, because it does so little."""
    ineffective: Collection[int] | None
    """The numbers of its faults without an effect. None if it is not shrunk, so that no single fault is known to matter."""
    broken: Collection[str] = ()
    """The guarantees that it has broken."""

    @classmethod
    def of(cls, result: Result, failures: Collection[Failure], *, is_shrunk: bool) -> Original:
        unproved = tuple(each.name for each in result.obligations if each.status is Status.OPEN)
        declared = result.history.header.guarantees
        broken = tuple(each.checker for each in result.checks if each.fails and declared.get(each.checker))
        is_small = is_shrunk and len(result.history.nemesis) <= STEPS_MAX
        return cls(failures, unproved, tuple(find_ineffective_faults(result)) if is_small else None, broken)

    def judge(self, attempt_id: AttemptId, result: Result) -> Attempt:
        """Returns what the result of an attempt says about this failure."""
        message = result.reason
        if result.verdict is Valid.HARNESS_ERROR:
            return Attempt(attempt_id, "error", message)
        judged = {each.checker for each in result.obligations if each.status in (Status.MET, Status.BROKEN)}
        tested = tuple(sorted({*_list_targets(result), *judged.intersection(self.broken)}))
        if result.verdict is Valid.INVALID:
            shown = replaying.list_shown(result, result.history.header.system, self.failures)
            is_same = not self.failures or any(each.is_among(shown) for each in self.failures)
            messages = tuple(list_failures(result.history.header.system, result.checks).values())
            operations = sum(each.type == "ok" for each in result.history.client)
            outcome = "failed" if is_same else "failed differently"
            return Attempt(
                attempt_id, outcome, message, shown, tested, messages=messages, operations=operations
            )
        doubt = next(self._list_doubts(result, judged), "" if judged else message)
        return Attempt(attempt_id, "unknown" if doubt else "passed", doubt, tested=tested)

    def _list_doubts(self, result: Result, judged: Collection[str]) -> Iterator[str]:
        """Yields the reasons why an attempt without a failure proves nothing."""
        for fault, name in find_ineffective_faults(result).items():
            if self.ineffective is not None and fault not in self.ineffective:
                yield f"fault {fault}, a {name}, had no effect"
        for each in result.obligations:
            kind, _, family = each.name.partition(":")
            if kind == "fault" and had_nothing_to_lose(result, family):
                continue
            was_open = self.unproved is None or each.name in self.unproved
            if each.status is Status.OPEN and (not was_open or kind in HEALTH):
                yield f"{each.name}: {each.text}"
        if read := errors.find_read_broken_by_maintenance(result.history):
            yield f"a {read.f} failed after maintenance, which may hide a wrong answer: {read.error}"
        yield from (f"{name} was not judged" for name in self.broken if name not in judged)


def _list_targets(result: Result) -> Iterator[str]:
    """Yields the failpoints that faults have hit, and the maintenance operations that have worked."""
    for fault in filter(describe_failpoint, timeline_of(result.history).causes):
        name = seen_after(fault).get("failpoint")
        if name != SEND_UNSYNCED:  # a correct fix may remove this failpoint
            yield f"the failpoint `{name}`"
    for _, each in maintenance.list_attempts(result.history):
        if each.has_worked:
            yield f"the operation `{each.operation}`"


class Maker(msgspec.Struct, frozen=True):
    """Makes attempts in this process, and judges them against the original run."""

    original: Original
    runner: replaying.Runner

    def make(self, attempt_id: AttemptId) -> tuple[Attempt, Result]:
        """Returns how the attempt has ended, and the run that shows it. See `replaying.Runner` for the errors."""
        replay, pins = self.runner.replay, self.runner.replay.schedule.pins
        pinned_ns = max(1, pins.end_ns) if pins else 0
        match attempt_id:
            case OriginalSeed():
                attempt, result = self._judge_with_control(attempt_id, self.runner.run(0), 0)
                common_ns = find_common_ns(replay.source, result) if replay.world.pins_choices else 0
                return replace(attempt, pinned_ns=pinned_ns, common_ns=common_ns), result
            case NewSeed(number):
                attempt, result = self._judge_with_control(attempt_id, self.runner.run(number), number)
                return replace(attempt, pinned_ns=pinned_ns), result
            case Branch(number, pinned_ms):
                branch = replace(replay.schedule, pins=Pins(end_ns=pinned_ms * MS) if pinned_ms else None)
                return self._judge_with_control(attempt_id, self.runner.play(branch, number), number)
            case Variation():
                return self._vary(attempt_id)
            case _:
                assert_never(attempt_id)

    def _vary(self, variation: Variation) -> tuple[Attempt, Result]:
        replay, original = self.runner.replay, self.original
        settings, schedule = variations.vary(replay.settings, replay.schedule, variation)
        if schedule:
            result = self.runner.play(schedule, variations.get_seed_step(variation))
        else:
            result = run_settings(settings, stops_at=self.runner.stops_at)
            # A new run has other faults, and enough operations. So a build that refuses most of them does not pass.
            unproved = original.unproved and {*original.unproved} - {"load"}
            original = replace(original, unproved=unproved, ineffective=None)
        attempt = original.judge(variation, result)
        if attempt.outcome in RED and replay.source.folder:
            attempt = replace(attempt, folder=save_attempt(result, settings, replay.source.folder))
        return attempt, result

    def _judge_with_control(
        self, attempt_id: AttemptId, result: Result, number: int
    ) -> tuple[Attempt, Result]:
        """Judges a run. If refused operations leave it without a verdict, a run without faults decides (refusals.py)."""
        original, whole = self.original, self.runner.replay.schedule
        attempt = original.judge(attempt_id, result)
        needs_control = attempt.outcome == "unknown" and original.ineffective is not None
        if not needs_control or refusals.find_refusal(result) is None:
            return attempt, result
        control = self.runner.play(reconnect_events(replace(whole, faults=(), pins=None), whole), number)
        if control.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
            attempt = original.judge(attempt_id, control)
            said = [f"without the faults: {each}" for each in (attempt.message, *attempt.messages)]
            return replace(attempt, message=said[0], messages=tuple(said[1:])), control
        if problem := refusals.explain_failed_control(result, control):
            return replace(attempt, message=problem), result
        return original.judge(attempt_id, refusals.borrow_proofs(result, control)), result


class Repeat(Task, frozen=True, kw_only=True):
    """Makes one attempt to repeat a failure of the run in `folder`."""

    answer = Attempt

    failure: Failure
    id: AttemptId
    own: dict[str, str]
    """The settings that only the user may choose, such as hosts, as text."""
    known: frozenset[str] = frozenset()
    """An attempt is saved only if it has a symptom that is neither here nor in the original run."""

    @property
    def seconds_max(self) -> float:
        s = self.settings
        with_control = 2 * (s.time_seconds + s.recovery_time_seconds)
        return with_control + START_ATTEMPTS * find_world(s.world).attempt_seconds

    def __str__(self) -> str:
        return str(self.id)

    def run(self) -> Attempt:
        maker = _prepare(self.folder, self.failure, tuple(self.own.items()))
        attempt, result = maker.make(self.id)
        known = {*self.known, *(each.symptom for each in maker.original.failures)}
        others = OtherFailures(Path(self.folder), known)
        folder = attempt.folder or others.keep(result, maker.runner.replay.settings)
        return replace(attempt, folder=folder)


@lru_cache(maxsize=1)
def _prepare(run: str, failure: Failure, chosen: tuple[tuple[str, str], ...]) -> Maker:
    """Reads the run only once for all attempts of a worker."""
    source, own, planted = inputs.read(Path(run)), dict(chosen), apply.current()
    replay = inputs.plan_replay(source, own, own.get("world"))
    settings = replace(replay.settings, planted_bug=planted and planted.planted_bug)
    assert source.result is not None, source.name
    history = source.history or source.result.history
    failures = [
        failure,
        *(each for each in source.list_failures() if not failure.matches(each, Same.SYMPTOM)),
    ]
    result = replace(source.result, history=history, repeated=source.schedule)
    original = Original.of(result, failures, is_shrunk="shrunk_from" in source.environment)
    stops_at = () if failure.log_lines else (failure.symptom,)  # these lines may come after the first proof
    runner = replaying.Runner(
        replace(replay, settings=settings), seconds_max=resource_limits.SECONDS, stops_at=stops_at
    )
    return Maker(original, runner)


class Repeater(msgspec.Struct, frozen=True):
    """Makes the attempts to repeat one failure of a saved run, as long as time is left."""

    executor: Executor
    run: Path
    failure: Failure
    is_late: Callable[[], bool]
    tell: Callable[[str], None]
    """Receives the progress."""
    known: frozenset[str] = frozenset()
    """As in `Repeat`."""
    notice: Callable[[Path, str], None] = lambda folder, build: None
    """Receives the folder of each attempt that was saved, and the `name` of its build."""

    def repeat(
        self, build: Build, own: Mapping[str, str], ids: Sequence[AttemptId], name: str = ""
    ) -> Generator[Attempt]:
        """Yields each attempt when it ends. If a process dies or hangs, its attempt is an error."""
        saved = run_folder.read_run(self.run).settings
        containers = tuple(filter(None, own.get("containers", "").split(",")))
        settings = replace(saved, world=own.get("world", saved.world), containers=containers)
        folder, known = str(self.run.absolute()), {*self.known}
        tasks = (
            Repeat(
                settings=settings,
                folder=folder,
                failure=self.failure,
                id=each,
                own=dict(own),
                known=frozenset(known),
            )
            for each in ids
        )
        with closing(self.executor.run_all(tasks, build, self.is_late)) as answers:
            for task, answer in answers:
                if not isinstance(answer, NoAnswer):
                    if answer.folder:
                        known.update(each.symptom for each in answer.failures)
                        self.notice(self.run / answer.folder, name)
                    yield answer
                elif answer.cause != "stopped":
                    yield Attempt(task.id, "error", answer.message)
