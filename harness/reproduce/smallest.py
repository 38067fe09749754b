"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call it."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from sunder.harness.common import screen
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES, find_world, fitting
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Failure, Result
from sunder.harness.reproduce import fewer_nodes, in_simulator, inputs, on_nodes
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.results.recording import Recording
from sunder.harness.worlds.simulator.world import Simulator, needs_real_nodes


def shrink(
    source: inputs.Input,
    own: Mapping[str, Any],
    wanted: Sequence[Failure],
    budget_seconds: float,
    world: str | None = None,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in the simulator or, if it does not fail there, in its own world.

    Returns the settings for the world in which it was shrunk, and the result. `own` has the settings that only the user
    may choose, such as hosts. On real nodes, the smallest schedule shows the first failure in `wanted`. In the
    simulator, it may show another one of these failures, because messages have different delays there. If `world` is
    given, shrinks the run only in this world. Raises UsageError if the run is impossible. After `budget_seconds`, no
    further attempt starts.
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
        shrunk = in_simulator.shrink(source, settings, wanted, budget_seconds)
        if shrunk.result is not None or shrunk.interrupted or first == last:
            return fewer_nodes.shrink(settings, shrunk, end)
        screen.note(f"the simulator does not show the failure: {shrunk.why}")
    settings = inputs.settings_in(source, last, own)
    rare = "" if find_world(last).deterministic else "; the failure may not appear in every attempt"
    left_seconds = max(1.0, end - time.monotonic())
    screen.note(f"shrinking {find_world(last).where} for at most {left_seconds:.0f} s{rare}")
    return fewer_nodes.shrink(settings, on_nodes.shrink(source, settings, wanted[0], left_seconds), end)


def save(source: inputs.Input, settings: Settings, result: Result) -> Recording:
    """Writes the run folder of a shrunk run. `source` is the original run."""
    recording = Recording.begin(msgspec.structs.replace(settings, seed=result.seed), repeats="small")
    recording.environment["shrunk_from"] = source.name
    recording.save_all(result)
    return recording
