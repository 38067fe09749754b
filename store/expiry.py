"""Time to live: expired values are hidden immediately and replaced with a tombstone later.

The node that coordinates a write sets the expiry time by its own wall clock. Each node that reads the value
compares this time with its own wall clock. So if the clocks differ, the nodes hide the value at different times.
The first primary replica that is up writes the tombstone.
"""

from __future__ import annotations

from . import versions
from .coordinator import Coordinator, QuorumFailed
from .runtime import Clock
from .versions import Record, Version

SECOND = 1_000_000_000


def select_live_versions(record: Record, clock: Clock) -> tuple[Version, ...]:
    """Returns the versions that have not expired. Clients see only these."""
    live = record.versions
    for version in live:
        if version.end is not False and version.end is not True:
            wall_ns = clock.wall_ns()
            return tuple(v for v in live if v.end is True or not v.is_gone(wall_ns))
    return live


def is_responsible(coordinator: Coordinator, key: bytes) -> bool:
    """Returns whether this node is the first of the key's primary replicas that are up."""
    up = coordinator.gossip.up
    first = next((primary for primary in coordinator.place(key).primaries if up(primary)), "")
    return first == coordinator.config.node


async def bury(coordinator: Coordinator, key: bytes) -> None:
    """Replaces the expired values of a key with a tombstone. A failure does no harm: the next scan tries again."""
    place = coordinator.place(key)
    wall_ns = coordinator.runtime.clock.wall_ns()
    held = coordinator.replica.record(key)
    if not place.is_primary or versions.due(held, wall_ns) != versions.EXPIRED:
        return
    if place.lww:
        record = versions.expire_lww(held)
    else:
        actor = coordinator.epochs.actor(held.clock, {})
        record = versions.expire(held, actor, wall_ns)
    try:
        await coordinator.write(key, record, place.policy.write)
    except QuorumFailed:
        return
    coordinator.metrics.expired += 1
