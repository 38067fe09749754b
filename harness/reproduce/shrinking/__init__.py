"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call `shrink`.

The passes are the same in every world (passes.py). They make candidates (guesses.py, excerpts.py, edits.py). The shrinker
takes only simpler ones (shrinker.py), and the oracle runs them (oracle.py). Last, pinning.py makes a rare failure frequent.
The world only says how to repeat a schedule, how often, and what an attempt may leave out.
A hang is first shrunk with short waits (waits.py).
"""

import time
from collections.abc import Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.checkers.health.episodes import timeline_of
from sunder.harness.common import progress, screen
from sunder.harness.config import configuration
from sunder.harness.config.build import run_settings
from sunder.harness.config.registry import DATABASES, find_world, fitting
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import AnomalyKey, Result
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.conditions import find_conditions
from sunder.harness.reproduce.other_failures import OtherFailures
from sunder.harness.reproduce.shrinking import passes, waits
from sunder.harness.reproduce.shrinking.oracle import ATTEMPTS_MIN, Failing, Oracle
from sunder.harness.reproduce.shrinking.pinning import Pinner
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.harness.results import run_folder, shrunk_runs
from sunder.harness.results.recording import Recording
from sunder.harness.results.report.why.needs import Needs
from sunder.harness.worlds.simulator.world import Simulator, needs_real_nodes
from sunder.nemeses.schedule import Schedule

FREQUENCY_SHARE, PINNING_ATTEMPTS_MIN = 0.2, 5
"""The share of the time for making the smallest schedule fail with most seeds, if so many attempts fit into it."""

NEEDS_SHARE = 2 / 3
"""The share of a campaign's time for finding out what a failure needs."""

SHORT_WAITS_SHARE = 0.9
"""The share of the time in which the candidates for a hang get short waits."""

GUESSES_FACTOR = 1 / 8
"""Once a schedule has failed again, guesses get only this much of their share."""

SHRINKING_SHARE = 0.9
"""While a sweep leaves less than this share of the events, the next one begins without polishing."""

SIMULATOR_SEEDS = 8
"""With how many seeds the simulator tries a run that has failed in another world."""


class Shrunk(msgspec.Struct, frozen=True, kw_only=True):
    """The smallest schedule that was found."""

    schedule: Schedule
    attempts: int
    """How many runs the search took."""
    result: Result | None = None
    """The result of a run in which the schedule failed. None if there was no such run."""
    failure: AnomalyKey = ("", "", None)
    wanted: Failure | None = None
    """The failure that this anomaly shows."""
    minimal: bool = False
    """Whether every event is known to be needed."""
    knows_needs: bool = False
    """Whether each kind of fault and each setting is known to be needed."""
    needed_settings: dict[str, str] = {}
    """The settings whose default has lost the failure, with their values."""
    instead: Sequence[str] = ()
    """What happens without each of `schedule.events`, or "" if that was not tried."""
    interrupted: bool = False
    why: str = ""
    """What happened instead of the failure, if it did not appear again."""
    is_rare: bool = False
    """Whether new seeds miss the failure, and no pins were found that make it frequent."""


def shrink(
    source: inputs.Input,
    own: Mapping[str, Any],
    wanted: Sequence[Failure],
    budget_seconds: float,
    world: str | None = None,
    operations_seconds: float | None = None,
    others: OtherFailures | None = None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in `world`. By default, that is the simulator or, if the run does not fail there, its own world.

    Returns the settings for the world in which it was shrunk, and the result. `own` has the settings that only the user
    may choose, such as hosts. The smallest schedule shows the first failure in `wanted`, perhaps on another key. If the
    run moves to the simulator, it may show a later one. Raises UsageError if the run is impossible. After
    `budget_seconds`, the search ends. After an interrupt, returns the smallest schedule so far.

    A campaign must above all know what a failure needs. It gives `operations_seconds`, the time for all that follows.
    It also gives `others`, which keeps the runs that fail in another way.
    """
    end = time.monotonic() + budget_seconds
    can_simulate = not needs_real_nodes(DATABASES[source.settings.system])
    first = world or (Simulator.name if can_simulate else source.settings.world)
    if first == Simulator.name != source.settings.world:
        anomalies = [key for each in wanted for key in source.list_anomalies(each)]
        settings, moved = _move_to_simulator(source, own, anomalies)
        if isinstance(moved, Failing):
            screen.note(
                f"the simulator shows {'/'.join(moved.failure[:2])} too, so sunder shrinks the run there"
            )
            there = moved.as_input()
            return _search(there, settings, there.identify(moved.failure), end, operations_seconds, others)
        if world:
            return settings, Shrunk(schedule=source.schedule, attempts=SIMULATOR_SEEDS, why=moved)
        screen.note(f"the simulator does not show the failure: {moved}")
    settings = inputs.settings_in(source, world or source.settings.world, own)
    return _search(inputs.retune(source, own), settings, wanted[0], end, operations_seconds, others)


def _move_to_simulator(
    source: inputs.Input, own: Mapping[str, Any], wanted: Sequence[AnomalyKey]
) -> tuple[Settings, Failing | str]:
    """Returns the simulator's settings, and a run there that fails in one of the `wanted` ways, or what happens instead."""
    # Leave out options that the simulator does not have, such as `upgrade_to`.
    options = fitting(configuration.read(own).get("options", ()), source.settings.system, Simulator.name)
    here = {"runs": own.get("runs"), "options": dict(options)}
    settings, whole = inputs.settings_in(source, Simulator.name, here), inputs.retune(source, here).schedule
    kinds, message = [failure[:2] for failure in wanted], ""
    for number in range(SIMULATOR_SEEDS):
        result = run_settings(settings, schedule := Simulator.repeat(whole, number))
        if alike := [failure for failure in result.failures if failure[:2] in kinds]:
            failure = min(alike, key=lambda each: (kinds.index(each[:2]), each not in wanted, str(each)))
            return settings, Failing(settings, schedule, result, failure)
        message = result.message
    return settings, message


def _search(
    source: inputs.Input,
    settings: Settings,
    wanted: Failure,
    end: float,
    operations_seconds: float | None,
    others: OtherFailures | None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in the world of these settings, until the time `end` on the monotonic clock."""
    began, world = time.monotonic(), find_world(settings.world)
    screen.note(f"shrinking {world.where} for at most {max(1.0, end - began):.0f} s")
    with progress.line() as show:
        anomalies = source.list_anomalies(wanted)
        key = min(anomalies, key=lambda each: source.identify(each).fingerprint != wanted.fingerprint)
        oracle = Oracle(
            world, key[0], replace(source.identify(key), marks=wanted.marks), show, end, end, others
        )
        reserve_seconds = FREQUENCY_SHARE * (end - began) if world.pins_choices else 0
        oracle.until = end - reserve_seconds
        whole = source.pace(settings.world)
        if whole.pins and not whole.pins.attempt:  # a smaller schedule needs other pins
            whole = replace(whole, pins=None)
        s = Shrinker(oracle, source, key, settings, whole, whole.length_ns)
        history = source.read_history() if world.pacing.records_timing and not whole.pins else None
        if history and waits.has_waited(s.test, history):
            _reduce_with_short_waits(s, operations_seconds)
        if operations_seconds is not None and s.knows_needs:
            oracle.until = 0  # its time for single operations is over too
        elif operations_seconds is not None:
            _find_needs_first(s, operations_seconds)
        before = copy(s)
        oracle.passed.clear()  # they have passed in another kind of run
        _reduce(s)
        if operations_seconds is None and 0 < reserve_seconds < PINNING_ATTEMPTS_MIN * oracle.last_seconds:
            oracle.until = 0 if s.interrupted else end
            _reduce(s)
        instead = s.explain_events()
        if not _confirm(s):  # only abridged runs fail, so begin again without them
            s, before.interrupted = before, s.interrupted
            oracle.passed.clear()
            _reduce(s)
            instead = s.explain_events()
        oracle.until = end if operations_seconds is None else min(end, time.monotonic() + reserve_seconds)
        is_minimal = s.found is not None and len(instead) == len(s.best.events)
        is_rare = world.pins_choices and not _make_frequent(s)
    tuning = find_conditions(s.settings, s.best).tuning
    return s.settings, Shrunk(
        schedule=s.best,
        attempts=oracle.count,
        result=s.found and s.found.result,
        failure=s.failure,
        wanted=oracle.wanted,
        minimal=is_minimal,
        is_rare=is_rare,
        knows_needs=s.knows_needs,
        needed_settings={name: value for name, value in tuning.items() if name in s.needed_settings},
        instead=instead,
        interrupted=s.interrupted,
        why=f"it failed in none of {oracle.count} attempts in {time.monotonic() - began:.0f} s",
    )


def _reduce_with_short_waits(s: Shrinker, operations_seconds: float | None) -> None:
    """Shrinks a copy whose runs wait only briefly. `s` takes a result only if it also fails with the full waits.

    If the smallest one does not, it only recovers slowly. Then an earlier one may still show the hang.
    """
    oracle, test, draft = s.oracle, s.test, copy(s)
    oracle.is_impatient = True
    with draft.within(SHORT_WAITS_SHARE):
        if draft.consider(waits.shorten(passes.end_with_witness(s), test), "short waits"):
            if operations_seconds is not None:
                _find_needs_first(draft, operations_seconds)
            _reduce(draft)
    oracle.is_impatient = oracle.tries_other_seeds = False
    count, s.futile = len(draft.trail), draft.futile
    with s.within(1):
        while count:
            settings, schedule = draft.trail[count - 1]
            if s.accept(oracle.once(settings, waits.lengthen(schedule, test), "the full waits")):
                break
            count //= 2
            oracle.check_time()
    if s.found and count == len(draft.trail):
        s.knows_needs, s.needed_settings = draft.knows_needs, draft.needed_settings
    s.interrupted |= draft.interrupted


def _find_needs_first(s: Shrinker, rest_seconds: float) -> None:
    """Finds the kinds of faults and the settings that the bug needs. Then leaves `rest_seconds` for all else.

    While all operations are there, the bug has many chances to show. In a tiny schedule, any fault may seem needed
    only because it shifts the timing.
    """
    oracle = s.oracle
    oracle.is_thorough = True
    with s.within(NEEDS_SHARE):
        with s.within(passes.OPENING[passes.keep_rounds]):
            passes.keep_rounds(s)
        if not s.found:
            passes.cut_after_witness(s)
        passes.keep_all(s)
        if s.found:
            passes.find_needs(s)
            s.knows_needs = True
            passes.remove_other_failures(s)
            passes.remove_nodes(s)
    oracle.is_thorough = False
    if s.source is not None:  # it may have lost its data in another way
        oracle.wanted = replace(s.source.identify(s.failure), marks=oracle.wanted.marks)
    if s.knows_needs:
        oracle.until = min(oracle.until, time.monotonic() + rest_seconds)


def _reduce(s: Shrinker) -> None:
    """Runs all passes again and again, until they have no new candidate, or the time is over."""
    oracle = s.oracle
    with s.within(1):
        _try_abridging(s)
        while s.found or s.sweep < ATTEMPTS_MIN:
            best, count = s.best, oracle.count
            for each, share in (passes.OPENING | passes.REDUCING | passes.POLISHING).items():
                if each in passes.POLISHING and len(s.best.events) < SHRINKING_SHARE * len(best.events):
                    break
                if each in s.futile or not (s.found or each in passes.OPENING):
                    continue
                oracle.check_time()
                is_optional, before = each in passes.GUESSES and s.found is not None, s.best
                with s.within(share * GUESSES_FACTOR if is_optional else share):
                    each(s)
                if is_optional and s.best is before:
                    s.futile |= {each}
            if oracle.count == count and oracle.tries_other_seeds:
                s.knows_needs |= bool(s.explain_events()) or not s.best.events
                return
            oracle.tries_other_seeds |= s.best is best
            s.sweep += s.best is not best or not s.found


def _try_abridging(s: Shrinker) -> None:
    """If abridged runs have no witness, they may also miss the failure. So one must show it before they are trusted."""
    if s.oracle.abridges and not s.test.world.abridge(s.test, s.failure[0]).observes:
        s.oracle.check_time()
        hint = s.oracle.once(s.settings, s.best, "the whole run")
        s.oracle.abridges, s.found = hint is not None, s.found or hint
        s.oracle.passed.clear()


def _confirm(s: Shrinker) -> bool:
    """Repeats the best schedule in a complete run, as its regression test will. False if its result is of no use."""
    s.oracle.abridges, found = False, s.found
    if found is None or not found.is_abridged or (s.interrupted and found.has_witness):
        return True
    with s.within(1):
        for number in range(min(ATTEMPTS_MIN, s.oracle.world.attempts_max)):
            if s.accept(s.oracle.once(s.settings, s.best, "a complete run", number)):
                return True
            s.oracle.check_time()
    return found.has_witness


def _make_frequent(s: Shrinker) -> bool:
    """Returns False if the failure stays rare. A run that has itself drawn choices anew needs its pins, and keeps them."""
    if s.found is None or s.best.pins or s.interrupted:
        return True
    s.oracle.abridges, pinner = True, Pinner(s)
    with s.within(1):
        pinner.run()
    # Pins do not change the run with the original seed.
    s.found = replace(s.found, result=replace(s.found.result, repeated=s.best))
    return not pinner.is_rare


def save(source: inputs.Input, settings: Settings, shrunk: Shrunk, folder: Path | None = None) -> Recording:
    """Writes the run folder of a shrunk run, by default a new one. `source` is the original run."""
    assert shrunk.result is not None, shrunk
    recording = Recording.begin(replace(settings, seed=shrunk.result.seed), repeats="small", folder=folder)
    failure = msgspec.to_builtins(shrunk.wanted)
    original = shrunk_runs.identify(source.settings.seed, source.environment)
    recording.environment |= {
        "shrunk_from": source.name,
        shrunk_runs.ORIGINAL: original,
        run_folder.FAILURE: failure,
    }
    more = {run_files.NEEDS: msgspec.json.encode(_list_needs(shrunk))} if shrunk.needed_settings else {}
    recording.report(recording.save(shrunk.result, more))
    return recording


def _list_needs(shrunk: Shrunk) -> list[Needs]:
    """Returns what shrinking has shown about the anomaly that it has kept. No control has tested its faults."""
    assert shrunk.result is not None, shrunk
    faults = [op.index for op in timeline_of(shrunk.result.history).causes]
    return [
        Needs(
            anomaly=anomaly.message,
            attempts=0,
            unclear=faults if shrunk.minimal else [],
            untested=[] if shrunk.minimal else faults,
            settings=shrunk.needed_settings,
        )
        for verdict in shrunk.result.checks
        for anomaly in verdict.anomalies
        if (verdict.checker, anomaly.kind, anomaly.key) == shrunk.failure
    ]
