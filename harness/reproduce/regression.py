"""Prepares the replay in the regression tests that `sunder shrink --emit` writes."""

from collections.abc import Collection, Mapping
from typing import Any
from unittest import SkipTest

from msgspec.structs import replace

from sunder.harness.config.plugins import load, load_all
from sunder.harness.config.registry import find_world
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import replaying, rounds
from sunder.harness.reproduce.inputs import of_schedule, settings_in
from sunder.harness.worlds.simulator.world import Simulator


def replay_in_test(
    schedule: Mapping[str, Any],
    *,
    world: str = Simulator.name,
    times: int = 1,
    ineffective: Collection[int] = (),
    plugins: Collection[str] = (),
    inputs: Mapping[str, str] = {},
    **own: Any,
) -> Result:
    """Replays a shrunk schedule until it fails, but at most `times` times. Raises UsageError if it cannot be run.

    Raises SkipTest if the world is not available here. Raises AssertionError if a fault had no effect, because the replay
    then proves nothing. `ineffective` has the numbers (from 1) of the faults that had none in the original run either.

    `plugins` are files or modules to load first. `own` holds options that cannot be set in a schedule, such as `compose`.
    Paths are relative to the working directory. `inputs` has the hashes of the files that the failing run has read.
    """
    load_all()
    kind = find_world(world)
    if kind.is_shared:
        raise SkipTest(
            f"tests cannot name hosts for the {world} world: use `sunder replay --world {world}` instead"
        )
    if reason := kind.why_unavailable():
        raise SkipTest(reason)
    for name in plugins:
        load(name)
    source = of_schedule(schedule, world)
    settings = settings_in(source, world, own)
    in_rounds = replace(
        source, schedule=rounds.repeat_schedule(source.schedule, world), environment={"inputs": inputs}
    )
    result = replaying.replay(in_rounds, settings, times=times)
    assert result.attempts is not None
    idle = [f"fault {n}, a {name}" for n, name in result.attempts.ineffective.items() if n not in ineffective]
    if idle:
        raise AssertionError(
            f"{', and '.join(idle)}, had no effect, so this test proves nothing: shrink the failure again"
        )
    return result
