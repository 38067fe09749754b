"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call it."""

import time
from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

from msgspec.structs import replace

from sunder.harness.common import screen
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES, find_world, fitting
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Failure, Result
from sunder.harness.reproduce import in_simulator, inputs, needs, on_nodes
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.shrinking import BudgetSpent, Shrunk, list_tuning
from sunder.harness.results.recording import Recording
from sunder.harness.worlds.simulator.world import Simulator, needs_real_nodes

EXCERPTS_SHARE, ROUNDS_SHARE, NEEDS_SHARE = 0.35, 0.4, 0.2
"""Outside of campaigns, the share of the remaining time for each step. The first two make all later attempts shorter."""


def shrink(
    source: inputs.Input,
    own: Mapping[str, Any],
    wanted: Sequence[Failure],
    budget_seconds: float,
    world: str | None = None,
    operations_seconds: float | None = None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in the simulator or, if it does not fail there, in its own world.

    Returns the settings for the world in which it was shrunk, and the result. `own` has the settings that only the user
    may choose, such as hosts. On real nodes, the smallest schedule shows the first failure in `wanted`. In the
    simulator, it may show another one of these failures, because messages have different delays there. If `world` is
    given, shrinks the run only in this world. Raises UsageError if the run is impossible. After `budget_seconds`, no
    further attempt starts.

    A campaign must above all know what a failure needs. It gives `operations_seconds`, the time for all that comes after that.
    """
    end = time.monotonic() + budget_seconds
    last = world or source.settings.world
    first = last if world or find_world(last).simulated else Simulator.name
    if find_world(first).simulated and (
        first == last or not needs_real_nodes(DATABASES[source.settings.system])
    ):
        # Leave out options that the simulator does not have, such as `upgrade_to`.
        given = configuration.read(own).get("options", ())
        here = {"runs": own.get("runs"), "options": dict(fitting(given, source.settings.system, first))}
        settings = inputs.settings_in(source, first, here)
        settings, shrunk = _shrink_in(settings, inputs.retune(source, here), wanted, end, operations_seconds)
        if shrunk.result is not None or shrunk.interrupted or first == last:
            return settings, shrunk
        screen.note(f"the simulator does not show the failure: {shrunk.why}")
    settings, source = inputs.settings_in(source, last, own), inputs.retune(source, own)
    rare = "" if find_world(last).deterministic else "; the failure may not appear in every attempt"
    left_seconds = max(1.0, end - time.monotonic())
    screen.note(f"shrinking {find_world(last).where} for at most {left_seconds:.0f} s{rare}")
    return _shrink_in(settings, source, wanted, end, operations_seconds)


def _shrink_in(
    settings: Settings,
    source: inputs.Input,
    wanted: Sequence[Failure],
    end: float,
    operations_seconds: float | None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in the world of these settings, until the time `end` on the monotonic clock."""
    world, coarse = find_world(settings.world), Shrunk(schedule=source.schedule, attempts=0)
    if operations_seconds is not None if world.simulated else world.simulates_time:
        is_for_campaign = operations_seconds is not None
        settings, coarse = _find_needs(settings, source, wanted[0], end, is_for_campaign=is_for_campaign)
        if coarse.interrupted or (is_for_campaign and not coarse.knows_needs):
            return settings, coarse
    if coarse.result is not None:
        source, wanted = _as_input(settings, coarse), [coarse.failure]
        end = min(end, time.monotonic() + (inf if operations_seconds is None else operations_seconds))
        if time.monotonic() + coarse.result.seconds > end:
            return settings, coarse
    if world.simulated:
        fine = in_simulator.shrink(source, settings, wanted, end - time.monotonic())
    else:
        fine = on_nodes.shrink(source, settings, wanted[0], end - time.monotonic())
    shrunk = replace(
        coarse if coarse.result is not None and fine.result is None else fine,
        attempts=coarse.attempts + fine.attempts,
        interrupted=fine.interrupted,
        knows_needs=coarse.knows_needs or fine.minimal,
    )
    if fine.result is None or fine.interrupted:
        return settings, shrunk
    return _remove_nodes(settings, shrunk, end)


def _find_needs(
    settings: Settings, source: inputs.Input, wanted: Failure, end: float, *, is_for_campaign: bool
) -> tuple[Settings, Shrunk]:
    """Removes rounds, kinds of faults, settings and nodes."""

    def allot(share: float) -> float:
        return end if is_for_campaign else time.monotonic() + share * (end - time.monotonic())

    knows_needs = interrupted = False
    with screen.line() as show:
        attempts = on_nodes.Attempts(source, settings, wanted, show, end)
        # On real nodes, the search for a commit needs the same kind.
        attempts.takes_any_loss = find_world(settings.world).simulated
        search = needs.Search(attempts, settings, source.pace(settings.world))
        try:
            # A campaign must learn what the failure needs while all operations are there. Its excerpts come later.
            is_small = not is_for_campaign and search.keep_excerpt(
                attempts.list_excerpts(source), allot(EXCERPTS_SHARE)
            )
            attempts.until = allot(ROUNDS_SHARE)
            if is_small or search.keep_rounds(source.anomaly(wanted)):
                attempts.until = allot(NEEDS_SHARE)
                search.remove_faults()
                search.reset_settings(list_tuning(search.best))
                knows_needs = True
                search.remove_nodes()
        except (BudgetSpent, KeyboardInterrupt) as stop:
            interrupted = isinstance(stop, KeyboardInterrupt)
    result = attempts.result_of(search.best)
    return search.settings, Shrunk(
        schedule=search.best,
        attempts=attempts.count,
        knows_needs=knows_needs,
        interrupted=interrupted,
        result=result,
        failure=wanted if result is None else attempts.find_failure(result) or wanted,
        why=f"it failed in none of {attempts.count} attempts",
    )


def _remove_nodes(settings: Settings, shrunk: Shrunk, end: float) -> tuple[Settings, Shrunk]:
    """Tries smaller clusters, now that the faults hit few nodes."""
    with screen.line() as show:
        attempts = on_nodes.Attempts(_as_input(settings, shrunk), settings, shrunk.failure, show, end)
        search = needs.Search(attempts, settings, shrunk.schedule)
        try:
            search.remove_nodes()
        except (BudgetSpent, KeyboardInterrupt) as stop:
            shrunk = replace(shrunk, interrupted=isinstance(stop, KeyboardInterrupt))
    shrunk = replace(shrunk, attempts=shrunk.attempts + attempts.count)
    if (result := attempts.result_of(search.best)) is None:
        return settings, shrunk
    moved = dict(zip(map(id, shrunk.schedule.events), search.best.events, strict=True))
    needed = tuple(replace(each, event=moved[id(each.event)]) for each in shrunk.needed)
    rate = Rate() if attempts.is_deterministic else Rate(1, attempts.rate.times - 1)
    return search.settings, replace(shrunk, schedule=search.best, result=result, rate=rate, needed=needed)


def _as_input(settings: Settings, shrunk: Shrunk) -> inputs.Input:
    assert shrunk.result is not None, shrunk
    return inputs.Input(
        name="the smaller run",
        settings=settings,
        schedule=shrunk.schedule,
        result=shrunk.result,
        journal=shrunk.result.recorded.journal,
        environment={"scheduled": True},
    )


def save(source: inputs.Input, settings: Settings, result: Result) -> Recording:
    """Writes the run folder of a shrunk run. `source` is the original run."""
    recording = Recording.begin(replace(settings, seed=result.seed), repeats="small")
    recording.environment["shrunk_from"] = source.name
    recording.save_all(result)
    return recording
