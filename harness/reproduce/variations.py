"""Searches around a failure, because a wrong fix often only moves the bug away from one schedule.

A variation uses one of three methods, which take turns:

* the schedule, with other pauses between its events;
* a new run, which searches as a campaign does, but only with the kinds of faults and the tuning of the schedule;
* a new run with all faults and settings that the failure had before shrinking, which may reach the bug in another way.
"""

from contextlib import suppress

from msgspec.structs import replace

from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.objects import make_settings, make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.planning import families_in
from sunder.harness.reproduce.attempt_ids import Method, Variation
from sunder.machine.draws import Draws
from sunder.nemeses.draw import choose
from sunder.nemeses.harm import Harm
from sunder.nemeses.pacing import change_gaps
from sunder.nemeses.schedule import Schedule, reseeded

COUNT = 30
"""How many variations a build must pass by default."""

FACTORS = (0.001, 0.01, 0.1, 0.5, 1, 1, 1, 2, 4)
"""Each pause is multiplied by one of these. On average, the schedule keeps its length."""

ELECTIONS = 20
"""The length of a new run with faults, in election timeouts."""


def get_seed_step(variation: Variation) -> int:
    """Returns what a variation adds to the seed. It counts down, so that no attempt with a new seed has the same one."""
    return -variation.number


def vary(settings: Settings, schedule: Schedule, variation: Variation) -> tuple[Settings, Schedule | None]:
    """Returns the settings of a variation, and its schedule unless it is a new run."""
    step, schedule = get_seed_step(variation), replace(schedule, pins=None)  # pins would keep the seed
    if variation.is_new_run:
        with suppress(UsageError):  # some faults are possible only in a written schedule
            return _plan_run(settings, reseeded(schedule, step), variation.method), None
    draw = Draws(schedule.seed, "gaps", step)
    return settings, change_gaps(schedule, lambda at_ns, gap_ns: gap_ns * choose(FACTORS, draw, at_ns))


def _plan_run(settings: Settings, schedule: Schedule, method: Method) -> Settings:
    test = make_test(settings, schedule)
    if method == "a new run with the needed faults":
        needed = families_in(schedule.faults)
        if any(Harm.UNSYNCED_LOST in each.fault.harm for each in schedule.faults):
            needed.add("power")
        settings = replace(settings, nemesis=tuple(sorted(needed)), options=make_settings(test).options)
    seconds = ELECTIONS * test.election_ns / 1e9
    is_dense = bool(settings.nemesis) and not (settings.outage_max_seconds or settings.latency_max_seconds)
    planned = replace(
        settings,
        seed=schedule.seed,
        time_seconds=seconds if settings.nemesis else min(seconds, settings.time_seconds),
        dense=is_dense,
        jitter=settings.jitter or (is_dense and test.world.deterministic),
        rounds=0,
        faults=None,
        reseed=(),
        fail_fast=False,
        go_on_after=(),
    )
    configuration.validate(planned)
    return planned
