"""Repeats a failure on one build of a database, and says how each attempt has ended.

Another build may have other plugins, or even another sunder. So `repeat` runs this file in a new process.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Literal

import msgspec
from msgspec.structs import replace

from sunder.checkers.health import errors, maintenance
from sunder.checkers.health.faults import describe_failpoint, seen_after
from sunder.checkers.obligations import PROGRESS, Status
from sunder.checkers.verdict import Valid
from sunder.harness.common import processes, scratch
from sunder.harness.common.cpu_clock import CpuClock
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.build import run_settings
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import resource_limits
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce import inputs, refusals, replaying, variations
from sunder.harness.reproduce.ineffective import find_ineffective_faults, had_nothing_to_lose
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.history.limits import short
from sunder.nemeses.failpoint import SEND_UNSYNCED
from sunder.nemeses.pacing import reconnect_events
from sunder.nemeses.schedule import Schedule

ORIGINAL = 0
"""The number of the attempt with the failure's own seed. Attempt N adds N to this seed. Negative ones are variations."""

START_ATTEMPTS = 120
"""An attempt may take as long as this many short runs, on top of its own. Images may have to be built first."""

HEAL_SECONDS = 60.0
POLL_SECONDS = 0.05

HEALTH = ("node", "formation", "heal", PROGRESS, errors.OBLIGATION)
"""The kinds of obligations that no run is too short for. If the failing run has left one open, its bug may be the cause."""

Outcome = Literal["failed", "failed differently", "passed", "unknown", "error"]
RED: tuple[Outcome, ...] = ("failed", "failed differently")


class Attempt(msgspec.Struct, frozen=True):
    """How one repetition of a failure has ended."""

    number: int
    outcome: Outcome
    message: str = ""
    fingerprints: tuple[str, ...] = ()
    tested: tuple[str, ...] = ()
    """What it has tested of the things that another build may lack: failpoints, maintenance operations and guarantees."""
    folder: str = ""
    """Where a variation that has failed is saved, within the folder of the original run."""

    @property
    def name(self) -> str:
        if self.number < ORIGINAL:
            return f"variation {-self.number} ({variations.get_kind(self.number)})"
        return f"attempt {self.number}" if self.number else "the run with the original seed"

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.name, self.outcome, short(" ".join(self.message.split())))))


class Original(msgspec.Struct, frozen=True):
    """What the failing run has shown. An attempt passes only if it tests at least as much."""

    fingerprints: Collection[str]
    unproved: Collection[str] | None
    """Its open obligations, if they are known. A shrunk run has several, because it does so little."""
    ineffective: Collection[int] | None
    """The numbers of its faults without an effect. None if it is not shrunk, so that no single fault is known to matter."""
    broken: Collection[str] = ()
    """The guarantees that it has broken."""

    @classmethod
    def of(cls, result: Result, *, is_shrunk: bool) -> Original:
        unproved = tuple(each.name for each in result.obligations if each.status is Status.OPEN)
        declared = result.history.header.guarantees
        return cls(
            result.fingerprints,
            unproved,
            tuple(find_ineffective_faults(result)) if is_shrunk else None,
            tuple(each.checker for each in result.checks if each.fails and declared.get(each.checker)),
        )

    def prepare(
        self, source: inputs.Input, settings: Settings, seconds_max: float | None = None
    ) -> Callable[[int], tuple[Attempt, Result]]:
        """Returns a function that makes the attempt with a number, and judges it. See `replaying.replay` for the errors."""
        run = replaying.prepare(source, settings, seconds_max=seconds_max)
        whole = source.pace(settings.world)

        def play(schedule: Schedule, number: int) -> Result:
            changed = inputs.Input(name=source.name, settings=source.settings, schedule=schedule)
            return replaying.prepare(changed, settings, seconds_max=seconds_max)(number)

        def vary(number: int) -> tuple[Attempt, Result]:
            varied, schedule = variations.vary(settings, whole, number)
            result = play(schedule, number) if schedule else run_settings(varied)
            # A new run has other faults, and enough operations. So a build that refuses most of them does not pass.
            unproved = self.unproved and {*self.unproved} - {"load"}
            bar = self if schedule else replace(self, unproved=unproved, ineffective=None)
            attempt = bar.judge(number, result)
            if attempt.outcome in RED and source.folder:
                attempt = replace(attempt, folder=_save(result, varied, source.folder))
            return attempt, result

        def make(number: int) -> tuple[Attempt, Result]:
            if number < ORIGINAL:
                return vary(number)
            attempt = self.judge(number, result := run(number))
            needs_control = attempt.outcome == "unknown" and self.ineffective is not None
            if not needs_control or refusals.find_refusal(result) is None:
                return attempt, result
            control = play(reconnect_events(replace(whole, faults=()), whole), number)
            if control.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
                attempt = self.judge(number, control)
                return replace(attempt, message=f"without the faults: {attempt.message}"), control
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
            is_same = not self.fingerprints or any(each in self.fingerprints for each in result.fingerprints)
            outcome = "failed" if is_same else "failed differently"
            return Attempt(number, outcome, message, result.fingerprints, tested)
        gap = next(self._list_gaps(result, judged), "" if judged else message)
        return Attempt(number, "unknown" if gap else "passed", gap, tested=tested)

    def _list_gaps(self, result: Result, judged: Collection[str]) -> Iterator[str]:
        """Yields the reasons why an attempt without a failure proves nothing."""
        for fault, name in find_ineffective_faults(result).items():
            if self.ineffective is not None and fault not in self.ineffective:
                yield f"fault {fault}, a {name}, had no effect"
        for each in result.obligations:
            if each.name.startswith("fault:") and had_nothing_to_lose(
                result, each.name.removeprefix("fault:")
            ):
                continue
            was_open = self.unproved is None or each.name in self.unproved
            if each.status is Status.OPEN and (not was_open or each.name.partition(":")[0] in HEALTH):
                yield f"{each.name}: {each.text}"
        if read := errors.find_read_broken_by_maintenance(result.history):
            yield f"a {read.f} failed after maintenance, which may hide a wrong answer: {read.error}"
        yield from (f"{name} was not judged" for name in self.broken if name not in judged)


def _save(result: Result, settings: Settings, run: Path) -> str:
    """Saves a variation within the folder of a run, so that `runs/latest` stays. Returns where, or "" if it cannot."""
    with suppress(UsageError):
        repeats = "replay" if result.repeated else ""
        recording = Recording.begin(replace(settings, seed=result.seed), repeats=repeats, campaign=str(run))
        recording.save_all(result)
        return os.path.relpath(recording.folder, run)
    return ""


def _list_targets(result: Result) -> Iterator[str]:
    """Yields the failpoints that faults have hit, and the maintenance operations that have worked."""
    for fault in filter(describe_failpoint, result.history.nemesis):
        if (name := seen_after(fault).get("failpoint")) != SEND_UNSYNCED:  # a right fix may remove this one
            yield f"the failpoint `{name}`"
    for _, each in maintenance.list_attempts(result.history):
        if each.has_worked:
            yield f"the operation `{each.operation}`"


class Build(msgspec.Struct, frozen=True, kw_only=True):
    """What makes a process test one build of a database. All of it comes from the user, and none from a saved run."""

    own: dict[str, str] = {}
    """Settings as text, such as hosts, or the options of the database."""
    variables: dict[str, str] = {}
    plugins: tuple[str, ...] = msgspec.field(default_factory=plugins.list_names)
    folder: str = "."
    """The working directory."""


Repeat = Callable[[Path, Build, Sequence[int], Callable[[], bool], int], Generator[Attempt]]
"""A function like `repeat`."""


def repeat(
    run: Path,
    build: Build,
    numbers: Sequence[int],
    go_on: Callable[[], bool] = lambda: True,
    workers: int = 1,
) -> Generator[Attempt]:
    """Makes the attempts with these numbers, and yields each when it ends. Stops if `go_on` returns False.

    Up to `workers` of them run at once, unless they would share their nodes. If a process dies or hangs, its attempts
    are errors.
    """
    settings = run_folder.read_run(run).settings
    world = find_world(build.own.get("world", settings.world))
    has_own_nodes = world.is_disposable and "containers" not in build.own
    workers = min(workers if has_own_nodes else 1, len(numbers))
    seconds_max = 2 * (settings.time_seconds + settings.recovery_time_seconds)  # with a control run
    seconds_max += START_ATTEMPTS * world.attempt_seconds
    with scratch.folder("attempts") as folder, ExitStack() as stack:
        answers = stack.enter_context((folder / "answers").open("w+b"))
        children = [
            _start(_Request(str(run.absolute()), build, [*numbers][n::workers]), folder)
            for n in range(workers)
        ]
        stack.callback(_stop, children)
        clock = CpuClock(child.pid for child in children) if world.deterministic else time.monotonic
        left, end, line = [*numbers], clock() + seconds_max, b""
        while left and go_on():
            is_running = any(child.poll() is None for child in children)
            line += answers.readline()
            if line.endswith(b"\n"):
                yield (attempt := msgspec.json.decode(line, type=Attempt))
                left.remove(attempt.number)
                end, line = clock() + seconds_max, b""
            elif is_running and clock() < end:
                time.sleep(POLL_SECONDS)
            else:
                said = (folder / "output").read_text(errors="replace").strip().rpartition("\n")[2]
                why = (
                    f"there was no result after {seconds_max:.0f} s"
                    if is_running
                    else said or "its process died"
                )
                yield from (Attempt(number, "error", why) for number in left)
                return


class _Request(msgspec.Struct):
    run: str
    build: Build
    numbers: list[int]


def _start(request: _Request, folder: Path) -> subprocess.Popen[bytes]:
    # The request names the plugins, perhaps at another path.
    variables = {**os.environ, plugins.VARIABLE: "", **request.build.variables}
    with (folder / "output").open("ab") as output:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, msgspec.json.encode(request), folder / "answers"],
            env=processes.child_environment({"PYTHONPATH": str(apply.top()), **variables}),
            stdout=output,
            stderr=output,
        )


def _stop(children: Sequence[subprocess.Popen[bytes]]) -> None:
    for child in children:
        child.terminate()  # SIGTERM lets an attempt on real nodes repair what it broke
    for child in children:
        with suppress(subprocess.TimeoutExpired):
            child.wait(HEAL_SECONDS)
        child.kill()
        child.wait()


def _answer(request: _Request, answers: Path) -> None:
    """Makes the attempts in this process, and appends a line to `answers` for each."""
    os.chdir(request.build.folder)
    plugins.load_all()
    for name in request.build.plugins:
        plugins.load(name)
    source, own, planted = inputs.read(Path(request.run)), request.build.own, apply.current()
    settings = inputs.settings_in(source, own.get("world", source.settings.world), own)
    settings = replace(settings, planted_bug=(planted and planted.planted_bug) or None)
    assert source.result is not None, source.name
    result = replace(
        source.result, history=source.read_history() or source.result.history, repeated=source.schedule
    )
    original = Original.of(result, is_shrunk="shrunk_from" in source.environment)
    make = original.prepare(inputs.retune(source, own), settings, resource_limits.SECONDS)
    for number in request.numbers:
        with answers.open("ab") as file:
            file.write(msgspec.json.encode(make(number)[0]) + b"\n")


if __name__ == "__main__":
    processes.exit_with_parent()
    try:
        with processes.interruptible():
            _answer(msgspec.json.decode(sys.argv[1], type=_Request), Path(sys.argv[2]))
    except UsageError as problem:
        sys.exit(" ".join(str(problem).split()))
