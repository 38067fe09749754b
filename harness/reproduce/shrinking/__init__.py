"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call `shrink`.

The steps are the same in every world (search.py). They choose candidates (guesses.py, excerpts.py, edits.py), and an
oracle runs them (oracle.py). The world only says how to repeat a schedule, how often, and what an attempt may leave out.
"""

import time
from collections.abc import Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.harness.common import screen
from sunder.harness.config import configuration
from sunder.harness.config.build import run_settings
from sunder.harness.config.registry import DATABASES, find_world, fitting
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import AnomalyKey, Result
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.repetition import repeat_in_rounds
from sunder.harness.reproduce.shrinking.oracle import Failing, Oracle
from sunder.harness.reproduce.shrinking.search import Search
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.worlds.simulator.world import Simulator, needs_real_nodes
from sunder.nemeses.schedule import Schedule

FREQUENCY_SHARE = 0.2
"""The share of the time for making the smallest schedule fail with most seeds."""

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
    instead: Sequence[str] = ()
    """What happens without each of `schedule.events`, or "" if that was not tried."""
    interrupted: bool = False
    why: str = ""
    """What happened instead of the failure, if it did not appear again."""
    copies: int = 1
    """How often a run repeats the schedule, so that it fails with most seeds."""

    @property
    def played(self) -> Schedule:
        """The schedule with all its copies."""
        return repeat_in_rounds(self.schedule, self.copies)


def shrink(
    source: inputs.Input,
    own: Mapping[str, Any],
    wanted: Sequence[Failure],
    budget_seconds: float,
    world: str | None = None,
    operations_seconds: float | None = None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in `world`. By default, that is the simulator or, if the run does not fail there, its own world.

    Returns the settings for the world in which it was shrunk, and the result. `own` has the settings that only the user
    may choose, such as hosts. The smallest schedule shows the first failure in `wanted`, perhaps on another key. If the
    run moves to the simulator, it may show a later one. Raises UsageError if the run is impossible. After
    `budget_seconds`, the search ends. After an interrupt, returns the smallest schedule so far.

    A campaign must above all know what a failure needs. It gives `operations_seconds`, the time for all that follows.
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
            return _search(there, settings, there.identify(moved.failure), end, operations_seconds)
        if world:
            return settings, Shrunk(schedule=source.schedule, attempts=SIMULATOR_SEEDS, why=moved)
        screen.note(f"the simulator does not show the failure: {moved}")
    settings = inputs.settings_in(source, world or source.settings.world, own)
    return _search(inputs.retune(source, own), settings, wanted[0], end, operations_seconds)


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
    source: inputs.Input, settings: Settings, wanted: Failure, end: float, operations_seconds: float | None
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in the world of these settings, until the time `end` on the monotonic clock."""
    began, world = time.monotonic(), find_world(settings.world)
    screen.note(f"shrinking {world.where} for at most {max(1.0, end - began):.0f} s")
    with screen.line() as show:
        anomalies = source.list_anomalies(wanted)
        key = min(anomalies, key=lambda each: source.identify(each).fingerprint != wanted.fingerprint)
        oracle = Oracle(world, key[0], replace(source.identify(key), marks=wanted.marks), show, end)
        reserve_seconds = FREQUENCY_SHARE * (end - began) if world.repeats_rounds else 0
        oracle.until = end - reserve_seconds
        search = Search(oracle, source, key, settings, source.pace(settings.world))
        search = _minimise(search, operations_seconds)
        if world.repeats_rounds:
            search.make_frequent(min(end, time.monotonic() + reserve_seconds))
    return search.settings, Shrunk(
        schedule=search.best,
        attempts=oracle.count,
        result=search.found and search.found.result,
        failure=search.failure,
        wanted=oracle.wanted,
        minimal=search.minimal,
        copies=search.copies,
        knows_needs=search.knows_needs or search.minimal,
        instead=search.instead,
        interrupted=search.interrupted,
        why=f"it failed in none of {oracle.count} attempts in {time.monotonic() - began:.0f} s",
    )


def _minimise(search: Search, operations_seconds: float | None) -> Search:
    if operations_seconds is not None:
        search.find_needs_first(operations_seconds)
    before = copy(search)
    search.reduce()
    if not search.confirm():  # only abridged runs fail, so begin again without them
        search, before.interrupted = before, search.interrupted
        search.reduce()
    return search


def save(source: inputs.Input, settings: Settings, shrunk: Shrunk, folder: Path | None = None) -> Recording:
    """Writes the run folder of a shrunk run, by default a new one. `source` is the original run."""
    assert shrunk.result is not None, shrunk
    recording = Recording.begin(replace(settings, seed=shrunk.result.seed), repeats="small", folder=folder)
    failure = msgspec.to_builtins(shrunk.wanted)
    recording.environment |= {"shrunk_from": source.name, run_folder.FAILURE: failure}
    recording.save_all(shrunk.result)
    return recording
