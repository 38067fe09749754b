"""Replays a saved run: makes one or more attempts, and compares their failures with the original ones.

An attempt is an ordinary run of a `Test` that has a schedule. In simulated time, that repeats the original exactly.
In lockstep, the first attempt still runs from the seed: only then does `--fail-fast` stop it at the same event. But another
build may offer other failpoints, and only the schedule says which ones were hit.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext

from msgspec.structs import replace

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.build import build_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging.failure import Failure, list_failures
from sunder.harness.judging.resource_limits import ResourceLimits, TimeIsUp, at_most
from sunder.harness.judging.result import Attempts, Result
from sunder.harness.reproduce.changes import find_first_difference, note_changed_inputs, note_changes
from sunder.harness.reproduce.ineffective import find_ineffective_faults
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results import run_folder, unusual
from sunder.harness.results.recording import Recording
from sunder.harness.results.running import Watch, run_in_folder
from sunder.history.limits import printable
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.schedule import Schedule

NEARBY_SEEDS = 2


def replay(
    source: Input,
    settings: Settings,
    *,
    times: int = 1,
    saves: bool = False,
    seconds_max: float | None = None,
    allowed: ResourceLimits | None = None,
    watch: Watch = nullcontext,
) -> Result:
    """Runs a schedule `times` times with the settings from `inputs.settings_in`. `Result.attempts` sums them up.

    Returns the last attempt that reproduced the original run, or else the worst one. If the original result is
    unknown, stops at the first invalid attempt, and returns the worst one.

    With `saves`, each attempt with real programs gets a run folder. Raises UsageError if the original run did not
    finish, or if a simulated attempt takes longer than `seconds_max`. Raises MemoryError if it needs more memory than is `allowed`.
    """
    if times < 1:
        raise UsageError(f"a replay cannot make {times} attempts: set `times` to 1 or more")
    check_finished(source)
    note_changes(source)
    attempt = prepare(source, settings, saves=saves, seconds_max=seconds_max, allowed=allowed, watch=watch)
    tries_nearby = times == 1 and _is_exact(source, settings) and not find_world(settings.world).simulated
    attempts = _try_nearby(source, attempt) if tries_nearby else map(attempt, range(times))
    return _compare(source, settings, attempts)


def _try_nearby(source: Input, attempt: Callable[[int], Result]) -> Iterator[Result]:
    """Yields the first attempt. If that has lost the failure, says where it went another way, and tries a few seeds."""
    yield (result := attempt(0))
    if not source.list_failures() or result.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
        return
    if (history := source.read_history()) and (difference := find_first_difference(history, result.history)):
        screen.note(
            f"the first difference: {printable(difference)}. `sunder debug` shows a node in a debugger"
        )
    for number in range(1, 1 + NEARBY_SEEDS):
        screen.note(
            f"the failure has not appeared, so sunder tries a nearby seed ({number} of {NEARBY_SEEDS})"
        )
        yield (result := attempt(number))
        if result.verdict is Valid.INVALID:
            return


def prepare(
    source: Input,
    settings: Settings,
    *,
    saves: bool = False,
    seconds_max: float | None = None,
    allowed: ResourceLimits | None = None,
    watch: Watch = nullcontext,
) -> Callable[[int], Result]:
    """Returns a function that makes the attempt with a number. Attempt 0 has the original seed. See `replay` for the rest."""
    limit_memory = (allowed or ResourceLimits()).memory
    world = find_world(settings.world)
    with limit_memory():
        paced = source.pace(settings.world)  # where events may take longer, each waits for those before it

    def attempt(number: int) -> Result:
        schedule = world.repeat(paced, number)  # in the simulator and in lockstep, each has its own seed
        if not world.simulated:  # any world but the simulator, and so lockstep too
            if number == 0 and repeats_from_seed(source, settings):
                result = _run(settings, None, saves=saves, watch=watch)
                has_failpoints = any(isinstance(each.fault, AtFailpoint) for each in schedule.faults)
                if not has_failpoints or _is_identical(result, source) or has_same_anomaly(result, source):
                    return result
                again = _run(settings, schedule, saves=saves, watch=watch)
                return result if result.failures and not again.failures else again
            return _run(settings, schedule, saves=saves, watch=watch)
        # The simulator runs in this process, so a stranger's schedule must not take all its memory or time.
        try:
            with limit_memory(), at_most(seconds_max, counts_cpu=True):
                result = _run(settings, schedule, saves=False, watch=watch)
        except TimeIsUp:
            raise UsageError(
                f"{source.name} was stopped after {seconds_max:g} s, so it has no verdict: raise --time"
            ) from None
        if MemoryError.__name__ in result.raised:
            raise MemoryError
        return result

    return attempt


def repeats_from_seed(source: Input, settings: Settings) -> bool:
    """Whether the settings repeat the saved run exactly. They do not if that run has itself followed a schedule."""
    return _is_exact(source, settings) and not source.was_scheduled


def _is_exact(source: Input, settings: Settings) -> bool:
    """Whether a replay should give the same history as the saved run."""
    same_world = settings.world == source.settings.world
    return bool(source.folder) and same_world and find_world(settings.world).deterministic


def _run(settings: Settings, schedule: Schedule | None, *, saves: bool, watch: Watch) -> Result:
    """Makes one attempt. Both ways lead to `execution.run`, as any other run does."""
    test = build_test(settings, schedule)
    if not saves:
        with watch() as progress:
            return execution.run(test, progress=progress, keeps_evidence=test.world.pins_choices)
    recording = Recording.begin(settings, repeats="replay")
    result = run_in_folder(test, recording, watch=watch)
    recording.note_problems()
    screen.note(f"this attempt is in {result.folder}")
    return result


def _note_differences(first: Result, source: Input, settings: Settings) -> None:
    """Tells the user if the first attempt is not the exact copy that it should be."""
    has_other_inputs = note_changed_inputs(source.environment, first)
    must_be_equal = _is_exact(source, settings) and source.journal is not None and not has_other_inputs
    if settings.options != source.settings.options and not source.settings.withheld:
        must_be_equal = False
    if settings.fail_fast and find_world(settings.world).simulated:
        must_be_equal = False  # a schedule lacks the probes for the judge
    if source.environment.get("interrupted"):
        must_be_equal = False  # the replay goes on to its end
    if must_be_equal and not _is_identical(first, source) and _reproduces(first, source, settings):
        screen.note(
            "the verdict is the same, but the history differs: the code has changed since the run, or is not deterministic"
        )


def _is_identical(result: Result, source: Input) -> bool:
    """Whether an attempt has the original history. One that was judged live is not in memory, so its trace decides."""
    if source.journal is not None:
        return result.recorded.journal == source.journal
    return bool(result.recorded.trace) and result.recorded.trace == source.environment.get("trace")


def has_same_anomaly(result: Result, source: Input) -> bool:
    """Whether an attempt shows the original failure on the same key or node."""
    return any(result.failures & {*source.list_anomalies(each)} for each in source.list_failures()[:1])


def _reproduces(result: Result, source: Input, settings: Settings) -> bool:
    """Whether an attempt has the original verdict, and the failure that the original run stands for.

    In another world, any of its failures counts, because some checkers see more in one world than in another.
    """
    if source.result is None or result.verdict is not source.result.verdict:
        return False
    wanted = source.list_failures()
    shown = list_shown(result, source.settings.system, wanted)
    wanted = wanted[:1] if settings.world == source.settings.world else wanted
    return not wanted or any(each.is_among(shown) for each in wanted)


def list_shown(result: Result, system: str, wanted: Iterable[Failure]) -> tuple[Failure, ...]:
    """Returns the failures of an attempt, with those marks of the wanted failures that its logs have."""
    marks = [mark for each in wanted for mark in each.marks]
    return unusual.add_marks(list_failures(system, result.checks), result.recorded.logs, marks)


def _compare(source: Input, settings: Settings, attempts: Iterable[Result]) -> Result:
    """Compares the attempts with the original run. Keeps only one of them in memory."""
    original = source.result
    chosen, times, matched, is_identical = None, 0, 0, False
    seen, ineffective = set[Failure](), dict[int, str]()
    for result in attempts:
        times += 1
        if times == 1:
            _note_differences(result, source, settings)
        ineffective |= find_ineffective_faults(result)
        if original is None:  # a schedule file has no result, so the worst attempt counts
            chosen = min(result, chosen or result, key=lambda each: PRECEDENCE.index(each.verdict))
            if result.verdict is Valid.INVALID:
                break
            continue
        seen.update(list_shown(result, source.settings.system, source.list_failures()))
        is_identical |= times == 1 and _is_identical(result, source)
        same = _reproduces(result, source, settings)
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


def prepare_branches(
    source: Input, settings: Settings, seconds: float, seeds: Iterable[int]
) -> dict[int, Settings]:
    """Returns the settings for each seed that repeat a run up to this time, and then continue with this seed."""
    note_changes(source)
    source.check_moment(f"--until {seconds:g}s", seconds)
    if not repeats_from_seed(source, settings):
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
