"""Replays a saved run: makes one or more attempts, and compares their failures with the original ones.

An attempt is an ordinary run of a `Test` that has a schedule. In simulated time, that repeats the original exactly.
In lockstep, the first attempt runs from the seed instead, because only then does `--fail-fast` stop it at the same event.
But on another build, the seed may choose other failpoints, and another release of sunder may plan other dense rounds. So if
that attempt differs, the schedule runs too.
"""

import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import nullcontext

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.config import configuration
from sunder.harness.config.build import build_test
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.explain import unusual
from sunder.harness.judging.failure import Failure, find_again, list_failures
from sunder.harness.judging.resource_limits import ResourceLimits, TimeIsUp, at_most
from sunder.harness.judging.result import Attempts, Result
from sunder.harness.reproduce.changes import find_first_difference, note_changed_inputs, note_changes
from sunder.harness.reproduce.ineffective import find_ineffective_faults
from sunder.harness.reproduce.inputs import Input, Replay
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import Watch, run_in_folder
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.schedule import Schedule

NEARBY_SEEDS = 2


class Runner(msgspec.Struct, frozen=True):
    """Makes the attempts of a replay."""

    replay: Replay
    saves: bool = False
    """Whether each attempt with real programs gets a run folder."""
    seconds_max: float | None = None
    """The limit on the CPU time of an attempt in the simulator. A longer one raises UsageError."""
    allowed: ResourceLimits = ResourceLimits()
    """If an attempt in the simulator needs more memory than this allows, it raises MemoryError."""
    watch: Watch = nullcontext
    stops_at: tuple[str, ...] = ()
    """As in `Test`. By default, an attempt lasts as long as the original run."""

    def run(self, number: int) -> Result:
        """Makes one attempt. In a deterministic world, `number` is added to the seed."""
        replay, source = self.replay, self.replay.source
        with self.allowed.memory():
            schedule = replay.schedule
        if number or replay.world.simulated or not replay.repeats_from_seed:
            return self.play(schedule, number)
        result = self._execute(None)
        has_failpoints = any(isinstance(each.fault, AtFailpoint) for each in schedule.faults)
        may_differ = has_failpoints or replay.settings.dense
        if not may_differ or _is_identical(result, source) or has_same_anomaly(result, source):
            return result
        again = self.play(schedule, number)
        return result if result.anomalies and not again.anomalies else again

    def play(self, schedule: Schedule, number: int) -> Result:
        """Makes one attempt with this schedule in place of the saved one."""
        world = self.replay.world
        seeded = world.repeat(schedule, number)
        if not world.simulated:
            return self._execute(seeded)
        # The simulator runs in this process, so a stranger's schedule must not take all its memory or time.
        try:
            with self.allowed.memory(), at_most(self.seconds_max, counts_cpu=True):
                result = self._execute(seeded)
        except TimeIsUp:
            stopped = f"{self.replay.source.name} was stopped after {self.seconds_max:g} s"
            raise UsageError(f"{stopped}, so it has no verdict: raise --time") from None
        if MemoryError.__name__ in result.raised:
            raise MemoryError
        return result

    def _list_stops(self) -> tuple[str, ...]:
        """In the simulator, even the first attempt follows the schedule. It must stop where the original run did."""
        replay, settings = self.replay, self.replay.settings
        if self.stops_at or not (settings.fail_fast and replay.repeats_from_seed and replay.world.simulated):
            return self.stops_at
        failures = replay.source.list_failures()
        return tuple(each.fingerprint for each in failures if not each.is_named(settings.go_on_after))

    def _execute(self, schedule: Schedule | None) -> Result:
        test = dataclasses.replace(build_test(self.replay.settings, schedule), stops_at=self._list_stops())
        test.world.prepare(test.database)
        if test.world.simulated or not self.saves:
            with self.watch() as progress:
                return execution.run(test, progress=progress, keeps_evidence=test.world.pins_choices)
        recording = Recording.begin(self.replay.settings, repeats="replay")
        result = run_in_folder(test, recording, watch=self.watch)
        recording.note_problems()
        screen.note(f"this attempt is in {shorten_path(recording.folder)}")
        return result


def reproduce(runner: Runner, times: int = 1) -> Result:
    """Makes `times` attempts, and sums them up in `Result.attempts`. Raises UsageError if the original run did not finish.

    Returns the last attempt that reproduced the original run, or else the worst one. If the original result is
    unknown, stops at the first invalid attempt, and returns the worst one.
    """
    if times < 1:
        raise UsageError(f"a replay cannot make {times} attempts: set `times` to 1 or more")
    replay = runner.replay
    check_finished(replay.source)
    note_changes(replay.source, replay.settings)
    tries_nearby = times == 1 and replay.is_exact and not replay.world.simulated
    return _compare(replay, _try_nearby(runner) if tries_nearby else map(runner.run, range(times)))


def _try_nearby(runner: Runner) -> Iterator[Result]:
    """Yields the first attempt. If that does not fail, says where it differed first, and tries a few other seeds."""
    source = runner.replay.source
    yield (result := runner.run(0))
    if not source.list_failures() or result.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
        return
    if source.history and (difference := find_first_difference(source.history, result.history)):
        screen.note(f"the first difference: {difference}. `sunder debug` shows a node in a debugger")
    for number in range(1, 1 + NEARBY_SEEDS):
        screen.note(
            f"the failure has not appeared, so sunder tries a nearby seed ({number} of {NEARBY_SEEDS})"
        )
        yield (result := runner.run(number))
        if result.verdict is Valid.INVALID:
            return


def _note_differences(first: Result, replay: Replay) -> None:
    """Tells the user if the first attempt is not the exact copy that it should be."""
    source, settings = replay.source, replay.settings
    has_other_inputs = note_changed_inputs(source.environment, first)
    must_be_equal = replay.is_exact and source.journal is not None and not has_other_inputs
    if settings.options != source.settings.options and not source.settings.withheld:
        must_be_equal = False
    stops_alike = settings.fail_fast and replay.repeats_from_seed
    if source.history is not None and source.history.is_stopped and not stops_alike:
        must_be_equal = False  # a schedule does not say at which event the original run has stopped
    if source.environment.get("interrupted"):
        must_be_equal = False  # the replay goes on to its end
    if must_be_equal and not _is_identical(first, source) and _reproduces(first, replay):
        screen.note(
            "the verdict is the same, but the history differs: the code has changed since the run, or is not deterministic"
        )


def _is_identical(result: Result, source: Input) -> bool:
    """Whether an attempt has the original history. A history in windows is not in memory, so the trace hash decides."""
    if source.journal is not None:
        return result.recorded.journal == source.journal
    return bool(result.recorded.trace) and result.recorded.trace == source.environment.get("trace")


def has_same_anomaly(result: Result, source: Input) -> bool:
    """Whether an attempt shows the original failure on the same key or node."""
    originals = (each for failure in source.list_failures()[:1] for each in failure.select(source.anomalies))
    return any(find_again(source.settings.system, each, result.anomalies) for each in originals)


def _reproduces(result: Result, replay: Replay) -> bool:
    """Whether an attempt has the original verdict, and the original run's main failure.

    In another world, any of its failures counts, because some checkers see more in one world than in another.
    """
    source = replay.source
    if source.result is None or result.verdict is not source.result.verdict:
        return False
    wanted = source.list_failures()
    shown = list_shown(result, source.settings.system, wanted)
    wanted = wanted[:1] if replay.settings.world == source.settings.world else wanted
    return not wanted or any(each.is_among(shown) for each in wanted)


def list_shown(result: Result, system: str, wanted: Iterable[Failure]) -> tuple[Failure, ...]:
    """Returns the failures of an attempt. Each gets the identifying log lines of `wanted` that its logs have."""
    log_lines = [line for each in wanted for line in each.log_lines]
    return unusual.add_log_lines(list_failures(system, result.checks), result.recorded.logs, log_lines)


def _compare(replay: Replay, attempts: Iterable[Result]) -> Result:
    """Compares the attempts with the original run. Keeps only one of them in memory."""
    source, original = replay.source, replay.source.result
    chosen, times, matched, is_identical = None, 0, 0, False
    seen, ineffective = set[Failure](), dict[int, str]()
    for result in attempts:
        times += 1
        if times == 1:
            _note_differences(result, replay)
        ineffective |= find_ineffective_faults(result)
        if original is None:  # a schedule file has no result, so the worst attempt counts
            chosen = min(result, chosen or result, key=lambda each: PRECEDENCE.index(each.verdict))
            if result.verdict is Valid.INVALID:
                break
            continue
        seen.update(list_shown(result, source.settings.system, source.list_failures()))
        is_identical |= times == 1 and _is_identical(result, source)
        same = _reproduces(result, replay)
        if (
            same
            or chosen is None
            or (not matched and PRECEDENCE.index(result.verdict) < PRECEDENCE.index(chosen.verdict))
        ):
            chosen = result
        matched += same
    assert chosen is not None
    summary = Attempts(
        times=times,
        matched=matched if original else None,
        is_identical=is_identical,
        missing=tuple(str(each) for each in source.list_failures() if not each.is_among(seen)),
        ineffective=ineffective,
    )
    return replace(chosen, attempts=summary)


def check_finished(source: Input) -> None:
    """Raises UsageError for a run without a verdict."""
    if source.folder is None:
        return
    verdict = source.result.verdict if source.result else Valid.HARNESS_ERROR
    interrupted = source.environment.get("interrupted") and verdict is Valid.UNKNOWN
    if interrupted or verdict is Valid.HARNESS_ERROR:
        repeat = run_folder.repeating(run_folder.read_run(source.folder))
        raise UsageError(f"{source.name} did not finish: run it again with `{repeat}`")


# Replays that stop in the middle of the run


def prepare_branches(replay: Replay, seconds: float, seeds: Iterable[int]) -> dict[int, Settings]:
    """Returns the settings for each seed that repeat a run up to this time, and then continue with this seed."""
    source, settings = replay.source, replay.settings
    note_changes(source)
    source.check_moment(f"--until {seconds:g}s", seconds)
    if not replay.repeats_from_seed:
        raise UsageError(
            f"{source.name} cannot continue with other seeds: give the folder of a run in a world that repeats exactly, "
            "and not that of a replay"
        )
    branches = {seed: branch(settings, seconds, seed) for seed in seeds}
    configuration.validate(next(iter(branches.values())))
    return branches


def branch(settings: Settings, seconds: float, seed: int) -> Settings:
    """Returns the settings of a run that is the same up to this time, and then continues with another seed."""
    earlier = [part for part in settings.reseed or () if part[0] < seconds]
    return replace(settings, reseed=(*earlier, (seconds, seed)))
