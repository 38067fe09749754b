"""Prepares the replay in the regression tests that `sunder shrink --emit` writes."""

import os
import warnings
from collections.abc import Collection, Generator, Mapping, Sequence
from typing import Any
from unittest import SkipTest

from msgspec.structs import replace

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.masking import MASK
from sunder.harness.config import configuration
from sunder.harness.config.loading import load
from sunder.harness.config.plugins import load_all
from sunder.harness.config.project.place import FILE, find_file
from sunder.harness.config.registry import find_world
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import races
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
)
from sunder.harness.reproduce.attempts import Attempt, Maker, Original
from sunder.harness.reproduce.changes import explain_scheduling
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.inputs import of_schedule, plan_replay
from sunder.harness.reproduce.replaying import Runner
from sunder.harness.reproduce.series import Series
from sunder.harness.reproduce.variations import COUNT
from sunder.harness.worlds.simulator.world import Simulator


def replay_in_test(
    schedule: Mapping[str, Any],
    *,
    world: str = Simulator.name,
    failed: int = 0,
    times: int = 0,
    void: int = 0,
    unproved: Collection[str] | None = None,
    ineffective: Collection[int] | None = (),
    broken: Collection[str] = (),
    plugins: Collection[str] = (),
    variations: int = COUNT,
    ignore: Collection[str] = (),
    scheduling: int = 1,
    **own: Any,
) -> Result:
    """Replays a shrunk schedule with its own seed and new ones, and searches around it. Returns the first failure, or a pass.

    With the bug, `failed` of `times` attempts have failed, and `void` had no verdict. This decides the number of seeds.
    `unproved`, `ineffective` and `broken` describe the failing run (see `Original`). `variations` and `ignore` are as in
    `sunder fixed`.

    Raises AssertionError if the attempts prove nothing, for example because a fault has no effect any more. Raises
    SkipTest if the world is not available here, and UsageError if the schedule cannot be run.

    The value of a secret option comes from the variable SUNDER_OPTIONS, as in `api_token=VALUE`.

    `plugins` are files or modules to load first. A project is also built. `own` holds options that cannot be set in a
    schedule, such as `compose`. Paths are relative to the working directory.
    The test warns if it passes with another `scheduling` than that of its failure.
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
        load(str(find_file() or name) if name == FILE else name, is_default=False)
    if "options" in own:
        own["options"] = _give_secrets(own["options"])
    replay = plan_replay(of_schedule(schedule, world), own)
    source = replace(replay.source, schedule=races.multiply(replay.source.schedule, kind))
    maker = Maker(Original((), unproved, ineffective, broken), Runner(replace(replay, source=source)))
    results: dict[AttemptId, Result] = {}

    def make(ids: Sequence[AttemptId]) -> Generator[Attempt]:
        for each in ids:
            attempt, result = maker.make(each)
            if each == ORIGINAL or attempt.outcome == "failed":
                results[each] = result
            yield attempt

    series = Series("this build", make, ignored=ignore)
    passes = series.passes(Rate(failed, times, void)) and series.survives(variations)
    if red := series.find("failed"):
        screen.note(f"{red} ({', '.join(each.fingerprint for each in red.failures)})")
        return results[red.id]
    if not passes and (problem := series.find_void()):
        raise AssertionError(f"{problem.message}, so this test proves nothing: shrink the failure again")
    if warning := explain_scheduling(world, scheduling):
        warnings.warn(warning, stacklevel=2)
    return results[ORIGINAL]


def _give_secrets(written: object) -> dict[str, Any]:
    """Replaces the masked options. Raises UsageError if the environment lacks one."""
    variable = configuration.GENERAL["options"].variable
    options, given = (
        dict[str, Any](configuration.read({"options": each}).get("options", ()))
        for each in (written, os.environ.get(variable) or None)
    )
    for name in (name for name, value in options.items() if MASK in str(value)):
        if name not in given:
            raise UsageError(
                f"the option {name} is secret, so this test lacks its value: set the variable {variable} to {name}=VALUE"
            )
        options[name] = given[name]
    return options
