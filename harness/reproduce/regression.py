"""Repeats a schedule and says whether the failure is still there. The tests that `sunder shrink --emit` writes call this module."""

import os
from collections.abc import Collection, Mapping
from typing import Any
from unittest import SkipTest

import msgspec

from sunder.checkers.health.faults import faults_without_effect
from sunder.harness.config.build import run_settings
from sunder.harness.config.plugins import load, load_all
from sunder.harness.core.outcome import Outcome
from sunder.harness.reproduce import inputs, rounds
from sunder.nemeses.fault import FAMILY_OF

Failure = tuple[str, str, Any]
"""The checker, the kind of anomaly and the key of a failure."""


class Replayed(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one or several replays.

    Tests must check that `ineffective` is empty, because a replay proves nothing if its faults had no effect. They must
    also check that `failures` is empty. `failures` includes new anomalies, which a half-fixed bug may cause.
    """

    message: str
    """The verdict of the last failed replay, or of the last replay if none failed."""
    failures: frozenset[Failure]
    ineffective: tuple[str, ...]
    """Faults that had an effect in the original run, but had none in at least one replay."""


def replay(
    schedule: Mapping[str, Any],
    *,
    world: str = "sim",
    times: int = 1,
    ineffective: Collection[int] = (),
    plugins: Collection[str] = (),
    **own: Any,
) -> Replayed:
    """Runs a schedule until it fails, but at most `times` times. Raises UsageError if the schedule cannot be run.

    Raises SkipTest if the world is not available here.

    `ineffective` has the numbers (from 1) of faults that had no effect in the original run. The replay does not report
    these faults. `plugins` are files or modules to load first. `own` holds options that cannot be set in a schedule,
    such as `compose`. Paths are relative to the working directory.
    """
    if world != "sim" and (reason := unavailable(world)):
        raise SkipTest(reason)
    load_all()
    for name in plugins:
        load(name)
    source = inputs.of_schedule(schedule, world)
    settings = inputs.settings_in(source, world, own)
    repeated = rounds.repeated(source.schedule, world)
    outcomes: list[Outcome] = []
    while len(outcomes) < times and not (outcomes and failures(outcomes[-1])):
        outcomes.append(run_settings(settings, repeated))
    failed = [outcome for outcome in outcomes if failures(outcome)]
    idle = {
        f"fault {number}, a {name}": None
        for outcome in outcomes
        for number, name in ineffective_faults(outcome).items()
        if number not in ineffective
    }
    return Replayed(
        message=(failed or outcomes)[-1].message,
        failures=frozenset[Failure]().union(*map(failures, failed)),
        ineffective=tuple(idle),
    )


def unavailable(world: str) -> str:
    """Returns why tests in this world must be skipped here. Returns empty text if they can run.

    With SUNDER_REQUIRE_DOCKER=1, tests in containers fail if Docker is missing, instead of being skipped.
    """
    if world == "vm":
        from sunder.harness.worlds.vm.doctor import emulator_problem

        return emulator_problem()
    if world != "docker":
        return f"tests cannot name hosts for the {world} world: use `sunder replay --world {world}` instead"
    if os.environ.get("SUNDER_NO_DOCKER") == "1":
        return "SUNDER_NO_DOCKER=1"
    if os.environ.get("SUNDER_REQUIRE_DOCKER") == "1":
        return ""
    from sunder.harness.worlds.containers.engine import DockerProblem, open_engine
    from sunder.harness.worlds.containers.image import current

    try:
        with open_engine() as client:
            current(client)
    except DockerProblem as trouble:
        return str(trouble)
    return ""


def ineffective_faults(outcome: Outcome) -> dict[int, str]:
    """Returns the names of the faults without a measurable effect, by number.

    Faults are numbered from 1 in order of time.
    """
    made = (o for o in outcome.history.nemesis if o.f in FAMILY_OF and o.parent is None)
    idle = faults_without_effect(outcome.history)
    return {number: o.f for number, o in enumerate(made, 1) if o.index in idle}


def failures(outcome: Outcome) -> frozenset[Failure]:
    """Returns the anomalies that make the run invalid."""
    return frozenset((v.checker, a.kind, a.key) for v in outcome.verdicts if v.fails for a in v.anomalies)
