"""Decides where the clients of a run on real nodes execute: in sunder's own process, or in separate processes."""

import sys

from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.test import Test
from sunder.workloads import BUILT_IN_WORKLOADS, WATCH
from sunder.workloads.several import parts_of

RATE_MIN = 2_000
"""At this rate or above, clients run in separate processes. A single process cannot send many more operations per second."""

WORKERS_MAX = 250
"""The socket must have room for a ticket for each worker."""

KEYS_MAX = 1_000
"""The maximum number of keys if one operation names all of them. The operation must fit into one ticket (pool.py)."""


def needs_processes(test: Test) -> bool:
    """Whether Python clients run in separate processes. The answer is the same for a run and for its replay."""
    return "client" in test.families or suits_pool(test)


def suits_pool(test: Test) -> bool:
    """Whether the run should use a pool: its rate is high, and nothing prevents workers from performing whole operations."""
    return _is_fast(test) and not find_obstacle(test)


def _is_fast(test: Test) -> bool:
    return test.rate >= RATE_MIN and not test.world.deterministic


def find_obstacle(test: Test) -> str:
    """Returns why a run cannot use a pool although its rate is high, or ""."""
    if not _is_fast(test):
        return ""
    client, parts = type(test.database).client, parts_of(test.workload)
    module = sys.modules.get(client.__module__)
    found: object = module
    for name in client.__qualname__.split("."):
        found = getattr(found, name, None)
    is_importable = found is client and client.__module__ != "__main__" and hasattr(module, "__file__")
    obstacles = {
        "the run has faults on clients": "client" in test.families,
        "nodes get new addresses": "new-address" in test.needed_families,
        "the run has the setting hold": test.hold_seconds > 0,
        f"there are more than {WORKERS_MAX} clients": test.concurrency > WORKERS_MAX,
        "another process cannot import the client": not is_importable,
        f"the workload {test.workload.name} needs sunder's own process": any(
            part not in BUILT_IN_WORKLOADS
            or (part is WATCH and has_method(client, "stream"))
            or ("balances" in part.operations and test.keys > KEYS_MAX)
            for part in parts
        ),
    }
    return next((text for text, applies in obstacles.items() if applies), "")
