"""Samples the memory, disk space and open files of a node during a run (checkers/health/resources.py judges them)."""

import msgspec

from sunder.checkers.health.resources import OBSERVATION, SAMPLED, Usage
from sunder.harness.core.session import Session
from sunder.harness.core.spec.test import Test

SAMPLES_MAX = 1_000
"""The number of samples of each node that a long run records."""
EVERY_NS = 5_000_000_000
"""The shortest time between two samples, unless the test has a limit."""
LIMITED_EVERY_NS = 500_000_000


def has_limits(test: Test) -> bool:
    """Whether the user has limited a resource that is sampled."""
    return any(name in SAMPLED for name in test.limits.by_resource())


async def record_usage(session: Session, node: str) -> None:
    """Records what a node uses, until the task is cancelled.

    If there are limits, even a long run measures every few seconds. It records an extra sample when a limit is first broken.
    """
    test, world = session.test, session.world
    unbroken = {name: limit for name, limit in test.limits.by_resource().items() if name in SAMPLED}
    every_ns = max(
        (test.time_ns + test.recovery_ns) // SAMPLES_MAX, LIMITED_EVERY_NS if unbroken else EVERY_NS
    )
    due_ns = 0
    while True:
        await world.sleep(min(every_ns, EVERY_NS) if unbroken else every_ns)
        usage = await world.measure(node)
        broken = [name for name, limit in unbroken.items() if (getattr(usage, name) or 0) > limit]
        if usage != Usage(exits=usage.exits) and (broken or world.now_ns() >= due_ns):
            session.recorder.observe(OBSERVATION, msgspec.to_builtins(usage), node=node)
            unbroken = {name: limit for name, limit in unbroken.items() if name not in broken}
            due_ns = world.now_ns() + every_ns
