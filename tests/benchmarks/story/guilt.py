"""Lets a bug of the Dynamo store fire once, and logs that moment. bench_story.py puts this module into a copy of the store."""

import json
import re

from sunder.store import versions
from sunder.store.runtime import Runtime
from sunder.store.versions import Record, Version


def fire_once(
    runtime: Runtime, node: str, key: bytes, version: Version, skip: int = 0, ahead_ns: int = 0
) -> bool:
    """Returns True once in each process of `node`, after `skip` other occasions. Ignores the keys of sunder's controls.

    `ahead_ns` is how far a fault has set the node's clock ahead. The log line needs the true time.
    """
    name = key.decode().partition("/")[2]
    if runtime.node != node or version.deleted or not re.fullmatch(r"k\d+", name):
        return False
    state = vars(runtime)  # simulated nodes share all modules
    state["occasions"] = state.get("occasions", 0) + 1
    if state["occasions"] != skip + 1:
        return False
    value = json.loads(version.body)  # the built-in client wraps its numbers
    wall_ns = runtime.clock.wall_ns() - ahead_ns
    runtime.log(f"GUILTY {wall_ns} {name} {value['id'] if isinstance(value, dict) else value}")
    return True


def revise(record: Record, kept: list[Version], actor: int, wall_ns: int) -> bytes:
    """Returns the encoded record with other versions. Its clock counts the change as the first event of `actor`."""
    clock = versions.join(record.clock, ((actor, 1, wall_ns),))
    ordered = sorted(kept, key=lambda each: (each.actor, each.counter))
    return versions.encode(Record(clock, tuple(ordered), record.truncated))
