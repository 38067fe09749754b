"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call it."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

from sunder.harness.common import screen
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES, fitting
from sunder.harness.config.settings import REPEATABLE, Settings
from sunder.harness.reproduce import in_simulator, inputs, on_nodes
from sunder.harness.reproduce.regression import Failure
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.harness.worlds.simulator.world import needs_real_nodes

WHERE = {
    "sim": "in the simulator",
    "docker": "in containers",
    "ssh": "on hosts over SSH",
    "vm": "in the emulated machine",
    "kubernetes": "in the pods",
}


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
    if world in (None, "sim") and not needs_real_nodes(DATABASES[source.settings.system]):
        # Leave out options that the simulator does not have, such as `upgrade_to`.
        given = configuration.read(own).get("options", ())
        here = {"runs": own.get("runs"), "options": dict(fitting(given, source.settings.system, "sim"))}
        settings = inputs.settings_in(source, "sim", here)
        shrunk = in_simulator.shrink(source, settings, wanted, budget_seconds)
        if shrunk.outcome is not None or shrunk.interrupted or "sim" in (world, source.settings.world):
            return settings, shrunk
        screen.note(f"the simulator does not show the failure: {shrunk.why}")
    settings = inputs.settings_in(source, world or source.settings.world, own)
    rare = "" if settings.world in REPEATABLE else "; the failure may not appear in every attempt"
    left_seconds = max(1.0, end - time.monotonic())
    screen.note(f"shrinking {WHERE[settings.world]} for at most {left_seconds:.0f} s{rare}")
    return settings, on_nodes.shrink(source, settings, wanted[0], left_seconds)
