"""Replays a saved run. `sunder replay` and `sunder.replay` call `replay`, and comparisons of builds call `prepare`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from math import inf
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.faults import faults_without_effect
from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging import failure_names, resource_limits
from sunder.harness.judging.result import Attempts, Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.reseeding import branch
from sunder.harness.results import environment as surroundings
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.results.running import Watch, run_in_folder
from sunder.history.history import Operation
from sunder.history.journal import read_journal
from sunder.history.op import NEMESIS
from sunder.nemeses.fault import FAMILY_OF
from sunder.nemeses.schedule import Schedule

CHANGES_MAX = 5


def replay(
    source: Input,
    settings: Settings,
    *,
    times: int = 1,
    saves: bool = False,
    seconds_max: float | None = None,
    allowed: resource_limits.ResourceLimits | None = None,
    watch: Watch = nullcontext,
) -> Result:
    """Runs a schedule `times` times with the settings from `inputs.settings_in`. `Result.attempts` sums them up.

    Returns the last attempt that reproduced the original run, or else the last attempt. If the original result is
    unknown, stops at the first invalid attempt, and returns the worst one.

    With `saves`, each attempt with real programs gets a run folder. Raises UsageError if the original run did not
    finish, or if a simulated attempt takes longer than `seconds_max`. Raises MemoryError if it needs more memory than is `allowed`.
    """
    if times < 1:
        raise UsageError(f"a replay cannot make {times} attempts: set `times` to 1 or more")
    check_finished(source)
    note_changes(source.environment)
    attempt = prepare(source, settings, saves=saves, seconds_max=seconds_max, allowed=allowed, watch=watch)
    changed: list[str] = []

    def attempts() -> Iterator[Result]:
        yield (first := attempt(0))
        changed.extend(note_changed_inputs(source.environment, first))
        yield from map(attempt, range(1, times))

    result = _compare(source, attempts())
    assert result.attempts is not None
    if (
        result.reproduced
        and _is_exact(source, settings)
        and not (result.attempts.is_identical or source.stretch or changed)
    ):
        screen.note(
            "the verdict is the same, but the history differs: the code has changed since the run, or is not deterministic"
        )
    return result


def prepare(
    source: Input,
    settings: Settings,
    *,
    saves: bool = False,
    seconds_max: float | None = None,
    allowed: resource_limits.ResourceLimits | None = None,
    watch: Watch = nullcontext,
) -> Callable[[int], Result]:
    """Returns a function that makes the attempt with a number. Attempt 0 has the original seed. See `replay` for the rest."""
    limited = (allowed or resource_limits.ResourceLimits()).memory
    with limited():
        world, schedule = find_world(settings.world), source.pace(settings.world)

    def in_this_process(number: int) -> Result:
        try:
            with limited(), resource_limits.at_most(seconds_max):
                result = _run(settings, world.repeat(schedule, number), saves=False, watch=watch)
        except resource_limits.TimeIsUp:
            raise UsageError(
                f"{source.name} was stopped after {seconds_max:g} s, so it has no verdict: raise --time"
            ) from None
        if "\nMemoryError" in result.error:
            raise MemoryError
        return result

    def with_programs(number: int) -> Result:
        # sunder's own work affects the timing of the programs, and choosing the events is a part of it. So an exact
        # repetition must choose them again.
        is_exact = number == 0 and is_repeatable(source, settings)
        return _run(settings, None if is_exact else world.repeat(schedule, number), saves=saves, watch=watch)

    return in_this_process if world.simulated else with_programs


def _run(settings: Settings, schedule: Schedule | None, *, saves: bool, watch: Watch) -> Result:
    """Makes one attempt."""
    test = build_test(settings, schedule)
    if not saves:
        with watch() as progress:
            return execution.run(test, progress=progress)
    recording = Recording.begin(settings, repeats="replay")
    result = run_in_folder(test, recording, watch=watch)
    recording.note_problems()
    screen.note(f"this attempt is in {result.folder}")
    return result


def _compare(source: Input, attempts: Iterable[Result]) -> Result:
    """Compares the attempts with the original run. Keeps only one of them in memory."""
    original = source.result
    wanted = failure_names.signatures(original.checks if original else ())
    chosen, times, matched, is_identical = None, 0, 0, False
    seen, ineffective = set[tuple[str, str]](), dict[int, str]()
    for result in attempts:
        times += 1
        ineffective |= find_ineffective_faults(result)
        if original is None:
            chosen = min(result, chosen or result, key=lambda each: PRECEDENCE.index(each.verdict))
            if result.verdict is Valid.INVALID:
                break
            continue
        shown = failure_names.signatures(result.checks)
        seen |= shown
        is_identical |= times == 1 and result.recorded.journal == source.journal
        # If the original run had anomalies, the replay must show at least one of them.
        same = result.verdict is original.verdict and (not wanted or bool(wanted & shown))
        if same or not matched:
            chosen = result
        matched += same
    assert chosen is not None
    summary = Attempts(
        times=times,
        matched=matched if original else None,
        is_identical=is_identical,
        missing=tuple(f"{checker} ({kind})" for checker, kind in wanted if (checker, kind) not in seen),
        ineffective=ineffective,
    )
    return replace(chosen, attempts=summary)


def find_ineffective_faults(result: Result) -> dict[int, str]:
    """Returns the names of the faults without a measurable effect. Faults are numbered from 1 in order of time."""
    own = (o for o in result.history.harness_operations if o.process == NEMESIS)
    made = (o for o in own if o.f in FAMILY_OF and o.parent is None)
    idle = faults_without_effect(result.history)
    return {number: o.f for number, o in enumerate(made, 1) if o.index in idle and not _found_all_synced(o)}


def had_nothing_to_lose(result: Result) -> bool:
    """Whether power losses had no effect, and only because all data was synced."""
    idle = [o for o in result.history.at(faults_without_effect(result.history)) if o.f == "power-loss"]
    return bool(idle) and all(map(_found_all_synced, idle))


def _found_all_synced(fault: Operation) -> bool:
    """Whether a power loss has ended running nodes that had nothing to lose. That is what a mended fsync looks like."""
    if fault.f != "power-loss" or fault.type != "ok":
        return False
    states = {"before": "running", "after": "dead"}
    return all(
        each == {"process": state, "unsynced": 0}
        for when, state in states.items()
        for each in fault.value[when].values()
    )


def _is_exact(source: Input, settings: Settings) -> bool:
    """Whether a replay should give the same history as the saved run."""
    same_world = settings.world == source.settings.world
    return bool(source.folder) and same_world and find_world(settings.world).deterministic


def is_repeatable(source: Input, settings: Settings) -> bool:
    """Whether the settings are enough to repeat the saved run exactly, without its schedule."""
    return _is_exact(source, settings) and not source.environment.get("scheduled")


def check_finished(source: Input) -> None:
    """Raises UsageError for a run without a verdict."""
    if source.folder is None:
        return
    verdict = source.result.verdict if source.result else Valid.HARNESS_ERROR
    interrupted = source.environment.get("interrupted") and verdict is Valid.UNKNOWN
    if interrupted or verdict is Valid.HARNESS_ERROR:
        repeat = run_folder.repeating(run_folder.read_run(source.folder))
        raise UsageError(f"{source.name} did not finish: run it again with `{repeat}`")


def note_changes(environment: Mapping[str, Any]) -> None:
    """Prints a note if the code or the planted bug changed since the run."""
    planted = apply.current()
    then: Any = environment.get("planted_bug")
    if planted is not None and then and then.get("digest") != planted.digest:
        screen.note(
            f"the planted bug {planted.planted_bug} was changed since this run, so results may differ"
        )
    recorded: dict[str, str] = environment.get("plugins", {})
    for name, digest in plugins.hash_plugins().items():
        if recorded.get(name, digest) != digest:
            screen.note(f"{name} was changed since this run, so results may differ")
    if (revision := environment.get("revision")) is not None and revision != (now := surroundings.revision()):
        screen.note(
            f"sunder was at revision {revision} for this run, and is at {now} now: results may differ"
        )


def note_changed_inputs(environment: Mapping[str, Any], result: Result) -> list[str]:
    """Prints and returns the files that an attempt has read, and that differ from those of the original run.

    Only some worlds know their inputs.
    """
    then: Any = environment.get("inputs") if type(environment.get("inputs")) is dict else {}
    now: dict[str, str] = result.recorded.environment.get("inputs", {})
    changed = [name for name, digest in now.items() if then.get(name, digest) != digest]
    if then.keys() - now.keys():  # a file may have moved
        changed += [name for name in now if name not in then]
    if changed:
        more = f" and {len(changed) - CHANGES_MAX} more" * (len(changed) > CHANGES_MAX)
        is_same = result.recorded.trace == environment.get("trace")
        effect = "but without any effect" if is_same else "so its seed may give another run"
        screen.note(f"changed since the original run, {effect}: {', '.join(changed[:CHANGES_MAX])}{more}")
    return changed


# Replays that stop in the middle of the run


def prepare_branches(
    source: Input, settings: Settings, seconds: float, seeds: Iterable[int]
) -> dict[int, Settings]:
    """Returns the settings for each seed that repeat a run up to this time, and then continue with this seed."""
    _check_moment(source, seconds)
    if not is_repeatable(source, settings):
        raise UsageError(
            f"{source.name} cannot continue with other seeds: give the folder of a run in a world that repeats exactly, "
            "and not that of a replay"
        )
    branches = {seed: branch(settings, seconds, seed) for seed in seeds}
    configuration.validate(next(iter(branches.values())))
    return branches


def _check_moment(source: Input, seconds: float) -> None:
    """Raises UsageError if the run has no such moment."""
    note_changes(source.environment)
    end = read_journal(source.journal).last_ns / 1e9 if source.journal else inf
    if seconds >= end:
        raise UsageError(f"--until {seconds:g}s is outside the run: choose a time between 0 and {end:.1f} s")
