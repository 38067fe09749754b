"""Finds out whether a shrunk failure also appears in a smaller cluster."""

import time

from msgspec.structs import replace

from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import encode_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import list_choices
from sunder.harness.core.parts import Replication
from sunder.harness.core.plan import families_in
from sunder.harness.reproduce import confidence, rounds
from sunder.harness.reproduce.replaying import aim
from sunder.harness.reproduce.shrinking import Shrunk
from sunder.nemeses.schedule import Schedule
from sunder.nemeses.target import nodes_in, resolve_targets


def shrink(settings: Settings, shrunk: Shrunk, until: float) -> tuple[Settings, Shrunk]:
    """Returns the smallest cluster that shows the failure, among the sizes that the seed may choose.

    No attempt starts after the time `until` on the monotonic clock.
    """
    test = make_test(settings, shrunk.schedule)
    # If keys are spread over the nodes, another number of nodes is another test. A slow world would need a new machine.
    if (
        shrunk.result is None
        or shrunk.interrupted
        or Replication.of(test.database).replicas is not None
        or test.world.is_slow
    ):
        return settings, shrunk
    families = tuple(name for name in settings.nemesis if name in families_in(shrunk.schedule.faults))
    needed_only = replace(settings, nemesis=families, faults=None)
    sizes = list_choices(replace(needed_only, vary=("nodes",))).get("nodes", ())
    times = 1 if test.world.deterministic else confidence.attempts_needed(shrunk.rate.likely)
    for count in sorted({*sizes} & {*range(settings.nodes)}):
        fewer = replace(needed_only, nodes=count)
        schedule = _move_faults(shrunk.schedule, fewer, test.nodes[:count])
        if schedule is None:
            continue
        for attempt in range(times):
            if time.monotonic() > until:
                return settings, shrunk
            try:
                result = run_settings(fewer, rounds.repeat_schedule(aim(schedule, fewer.world), fewer.world))
            except KeyboardInterrupt:
                return settings, replace(shrunk, interrupted=True)
            shrunk = replace(shrunk, attempts=shrunk.attempts + 1)
            if shrunk.failure[:2] in {failure[:2] for failure in result.failures}:
                rate = confidence.Rate() if test.world.deterministic else confidence.Rate(1, attempt + 1)
                moved = dict(zip(map(id, shrunk.schedule.events), schedule.events, strict=True))
                needed = tuple(replace(each, event=moved[id(each.event)]) for each in shrunk.needed)
                return fewer, replace(shrunk, schedule=schedule, result=result, rate=rate, needed=needed)
    return settings, shrunk


def _move_faults(schedule: Schedule, settings: Settings, nodes: tuple[str, ...]) -> Schedule | None:
    """Returns the schedule for a cluster of only these nodes. Returns None if its faults hit more nodes than that."""
    hit = {node for each in schedule.faults for node in nodes_in(each.fault) if node in schedule.nodes}
    if len(hit) > len(nodes):
        return None
    moved = {old: (new,) for old, new in zip(sorted(hit - {*nodes}), sorted({*nodes} - hit), strict=False)}
    faults = tuple(replace(each, fault=resolve_targets(each.fault, moved)) for each in schedule.faults)
    config = {**encode_settings(settings), "options": schedule.config.get("options", {})}
    return replace(schedule, nodes=nodes, faults=faults, config=config)
