"""Repeats a failure on one build of a database, and says how each attempt has ended."""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Literal

import msgspec
from msgspec.structs import replace

from sunder.checkers.health import errors, maintenance
from sunder.checkers.health.episodes import timeline_of
from sunder.checkers.health.steps import describe_failpoint, seen_after
from sunder.checkers.obligations import PROGRESS, Status
from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import resource_limits
from sunder.harness.judging.failure import Failure, list_failures
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce import inputs, refusals, replaying, variations
from sunder.harness.reproduce.changes import find_common_ns
from sunder.harness.reproduce.executor import Build, Executor, NoAnswer, Task
from sunder.harness.reproduce.ineffective import find_ineffective_faults, had_nothing_to_lose
from sunder.harness.reproduce.other_failures import OtherFailures, save_attempt
from sunder.harness.results import run_folder
from sunder.history.generator import MS
from sunder.history.limits import short
from sunder.nemeses.failpoint import SEND_UNSYNCED
from sunder.nemeses.pacing import reconnect_events
from sunder.nemeses.pins import Pins

ORIGINAL = 0
"""The number of the attempt with the failure's own seed. Attempt N has new random numbers. Negative ones are variations."""

BRANCHES = 1_000
"""Attempt `BRANCHES * (T + 1) + N` is a branch: it keeps the choices of the failure for T milliseconds, and draws the rest anew."""

START_ATTEMPTS = 120
"""An attempt may take as long as this many short runs, on top of its own. Images may have to be built first."""

STEPS_MAX = 20
"""A run with more steps counts as not shrunk. Some of its faults miss in every attempt."""

HEALTH = ("node", "formation", "heal", PROGRESS, errors.OBLIGATION)
"""The kinds of obligations that no run is too short for. If the failing run has left one open, its bug may be the cause."""

Outcome = Literal["failed", "failed differently", "passed", "unknown", "error"]
RED: tuple[Outcome, ...] = ("failed", "failed differently")


class Attempt(msgspec.Struct, frozen=True):
    """How one repetition of a failure has ended."""

    number: int
    outcome: Outcome
    message: str = ""
    failures: tuple[Failure, ...] = ()
    tested: tuple[str, ...] = ()
    """What it has tested of the things that another build may lack: failpoints, maintenance operations and guarantees."""
    folder: str = ""
    """Where it is saved within the folder of the original run: if it is a failed variation, or the first with another failure."""
    pinned_ns: int = 0
    """Until when it has had pinned choices."""
    common_ns: int = 0
    """For the original seed in a world with pins: how long it has followed the course of the failure."""
    messages: tuple[str, ...] = ()
    """The message of each of its failures. Attempts that an earlier release has saved have none."""
    operations: int = 0
    """If it has failures: how many operations of its clients have succeeded. Another bug may have cut it short."""

    def quote(self, failure: Failure) -> str:
        """Returns the message of one of its failures."""
        pairs = zip(self.failures, self.messages, strict=False)
        alike = [
            (each.fingerprint != failure.fingerprint, said)
            for each, said in pairs
            if failure.is_among([each])
        ]
        return min(alike, key=lambda each: each[0])[1] if alike else self.message

    @property
    def name(self) -> str:
        if self.number < ORIGINAL:
            return f"variation {-self.number} ({variations.get_kind(self.number)})"
        if self.number > BRANCHES:
            return f"branch {self.number % BRANCHES}"
        return f"attempt {self.number}" if self.number else "the run with the original seed"

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.name, self.outcome, short(" ".join(self.message.split())))))


Maker = Callable[[int], tuple[Attempt, Result]]
"""Makes the attempt with a number, and judges it."""


class Original(msgspec.Struct, frozen=True):
    """What the failing run has shown. An attempt passes only if it tests at least as much."""

    failures: Collection[Failure]
    """Without any, every failure counts."""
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

    def prepare(self, replay: inputs.Replay, seconds_max: float | None = None) -> Maker:
        """Returns a function that makes the attempt with a number, and judges it. See `replaying.Runner` for the errors."""
        runner = replaying.Runner(replay, seconds_max=seconds_max)
        source, settings, whole, run, play = (
            replay.source,
            replay.settings,
            replay.schedule,
            runner.run,
            runner.play,
        )

        def vary(number: int) -> tuple[Attempt, Result]:
            varied, schedule = variations.vary(settings, whole, number)
            result = play(schedule, number) if schedule else run_settings(varied)
            # A new run has other faults, and enough operations. So a build that refuses most of them does not pass.
            unproved = self.unproved and {*self.unproved} - {"load"}
            bar = self if schedule else replace(self, unproved=unproved, ineffective=None)
            attempt = bar.judge(number, result)
            if attempt.outcome in RED and source.folder:
                attempt = replace(attempt, folder=save_attempt(result, varied, source.folder))
            return attempt, result

        def make(number: int) -> tuple[Attempt, Result]:
            if number < ORIGINAL:
                return vary(number)
            branch, turn = divmod(number, BRANCHES)
            if branch:
                pins = Pins(end_ns=(branch - 1) * MS) if branch > 1 else None
                return repeat(number, play(replace(whole, pins=pins), turn))
            attempt, result = repeat(number, run(number))
            if number == ORIGINAL and find_world(settings.world).pins_choices:
                attempt = replace(attempt, common_ns=find_common_ns(source, result))
            return replace(attempt, pinned_ns=max(1, whole.pins.end_ns) if whole.pins else 0), result

        def repeat(number: int, result: Result) -> tuple[Attempt, Result]:
            attempt = self.judge(number, result)
            needs_control = attempt.outcome == "unknown" and self.ineffective is not None
            if not needs_control or refusals.find_refusal(result) is None:
                return attempt, result
            control = play(reconnect_events(replace(whole, faults=(), pins=None), whole), number)
            if control.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
                attempt = self.judge(number, control)
                said = [f"without the faults: {each}" for each in (attempt.message, *attempt.messages)]
                return replace(attempt, message=said[0], messages=tuple(said[1:])), control
            if problem := refusals.explain_failed_control(result, control):
                return replace(attempt, message=problem), result
            return self.judge(number, refusals.borrow_proofs(result, control)), result

        return make

    def judge(self, number: int, result: Result) -> Attempt:
        """Returns what the result of an attempt says about this failure."""
        message = result.message.removeprefix(f"{result.verdict}: ")
        if result.verdict is Valid.HARNESS_ERROR:
            return Attempt(number, "error", message)
        judged = {each.checker for each in result.obligations if each.status in (Status.MET, Status.BROKEN)}
        tested = tuple(sorted({*_list_targets(result), *judged.intersection(self.broken)}))
        if result.verdict is Valid.INVALID:
            shown = replaying.list_shown(result, result.history.header.system, self.failures)
            is_same = not self.failures or any(each.is_among(shown) for each in self.failures)
            messages = tuple(list_failures(result.history.header.system, result.checks).values())
            operations = sum(each.type == "ok" for each in result.history.client)
            outcome = "failed" if is_same else "failed differently"
            return Attempt(number, outcome, message, shown, tested, messages=messages, operations=operations)
        gap = next(self._list_gaps(result, judged), "" if judged else message)
        return Attempt(number, "unknown" if gap else "passed", gap, tested=tested)

    def _list_gaps(self, result: Result, judged: Collection[str]) -> Iterator[str]:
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
        if (name := seen_after(fault).get("failpoint")) != SEND_UNSYNCED:  # a right fix may remove this one
            yield f"the failpoint `{name}`"
    for _, each in maintenance.list_attempts(result.history):
        if each.has_worked:
            yield f"the operation `{each.operation}`"


class Repeat(Task, frozen=True, kw_only=True):
    """Makes one attempt to repeat a failure of the run in `folder`."""

    answer = Attempt

    failure: Failure
    number: int
    own: dict[str, str]
    """The settings that only the user may choose, such as hosts, as text."""
    known: frozenset[str] = frozenset()
    """The symptoms for which it need not be saved, apart from those of the original run."""

    @property
    def seconds_max(self) -> float:
        s = self.settings
        with_control = 2 * (s.time_seconds + s.recovery_time_seconds)
        return with_control + START_ATTEMPTS * find_world(s.world).attempt_seconds

    def __str__(self) -> str:
        return Attempt(self.number, "unknown").name

    def run(self) -> Attempt:
        make, settings, failures = _prepare(self.folder, self.failure, tuple(self.own.items()))
        attempt, result = make(self.number)
        others = OtherFailures(Path(self.folder), {*self.known, *(each.symptom for each in failures)})
        return replace(attempt, folder=attempt.folder or others.keep(result, settings))


@lru_cache(maxsize=1)
def _prepare(
    run: str, failure: Failure, chosen: tuple[tuple[str, str], ...]
) -> tuple[Maker, Settings, list[Failure]]:
    source, own, planted = inputs.read(Path(run)), dict(chosen), apply.current()
    replay = inputs.plan_replay(source, own, own.get("world"))
    settings = replace(replay.settings, planted_bug=planted and planted.planted_bug)
    assert source.result is not None, source.name
    history = source.history or source.result.history
    failures = [failure, *(each for each in source.list_failures() if each.symptom != failure.symptom)]
    result = replace(source.result, history=history, repeated=source.schedule)
    original = Original.of(result, failures, is_shrunk="shrunk_from" in source.environment)
    return original.prepare(replace(replay, settings=settings), resource_limits.SECONDS), settings, failures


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
        self, build: Build, own: Mapping[str, str], numbers: Sequence[int], name: str = ""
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
                number=each,
                own=dict(own),
                known=frozenset(known),
            )
            for each in numbers
        )
        with closing(self.executor.run_all(tasks, build, self.is_late)) as answers:
            for task, answer in answers:
                if not isinstance(answer, NoAnswer):
                    if answer.folder:
                        known.update(each.symptom for each in answer.failures)
                        self.notice(self.run / answer.folder, name)
                    yield answer
                elif answer.cause != "stopped":
                    yield Attempt(task.number, "error", answer.message)
