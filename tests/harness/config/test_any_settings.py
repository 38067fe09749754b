"""The unchanged store is never reported as invalid, whatever settings are combined.

The standard presets cover only a few settings. Others may cause false alarms, for example if a guarantee does not
hold under some fault.
"""

import json
import secrets
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from examples import FRESH
from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.nemeses.fault import FAMILIES

SIMULATED = [family for family in FAMILIES if family not in ("failpoint", "new-address")]


def drawn(number: int) -> dict[str, Any]:
    """Returns random settings, which may not make sense together."""
    r = Random(number)
    n = r.choice([1, 2, 3, 3, 3, 4, 5])
    families = r.sample(SIMULATED, r.choice([0, 1, 1, 2, 2, 3, 4]))
    said: dict[str, Any] = {
        "workload": r.choice(["register", "register", "deletes", "deletes", "cart", "set", "sessions"]),
        "nodes": r.choice([k for k in (1, 2, 3, 4, 5, 5, 5, 6, 7) if k >= n]),
        "nemesis": ",".join(families) or "none",
        "time": r.choice(["3s", "4s", "6s", "8s"]),
        "nemesis_interval": r.choice(["500ms", "700ms", "1s", "2s"]),
        "keys": r.choice([1, 3, 8, 30, 100]),
        "rate": r.choice([30, 50, 100, 200, 300]),
        "rounds": (0, 0, 1, 3)[number % 4],
        "spares": r.choice([1, 2, 3]) if "membership" in families else 0,
        "seed": r.randrange(2**31),
    }
    options: dict[str, Any] = {
        "n": n,
        "r": r.randint(1, n),
        "w": r.randint(1, n),
        "read_repair": r.choice(["blocking", "blocking", "async", "off"]),
        "anti_entropy": r.random() < 0.6,
        "hinted_handoff": r.random() < 0.7,
        "sloppy": r.random() < 0.6,
    }
    now_and_then: dict[str, list[Any]] = {
        "mode": ["lww"],
        "reap_after": ["300ms", "1s"],
        "pr": list(range(n + 1)),
        "pw": list(range(n + 1)),
        "log_segment_bytes": [1_024, 4_096, 16_384],
        "config.clock_entries_max": [4],
        "exchange.PAGE_BYTES": [256],
        "reconcile.DIRECT_MAX": [0],
    }
    options |= {name: r.choice(values) for name, values in now_and_then.items() if r.random() < 0.2}
    return said | {"options": options}


@pytest.mark.nightly
@pytest.mark.parametrize("number", range(12))
def test_the_store_is_valid_with_random_settings(number: int) -> None:
    for attempt in range(100):
        with suppress(UsageError):
            settings = resolve(said := drawn(secrets.randbits(48) if FRESH else number + 12 * attempt))
            break
    else:
        pytest.fail("all settings were refused")
    result = run_settings(settings)
    assert result.verdict not in (Valid.INVALID, Valid.HARNESS_ERROR), f"{result.message}: {json.dumps(said)}"


@pytest.mark.slow
def test_a_slow_disk_that_was_just_mended_explains_failures_of_its_own_node() -> None:
    """With one replica, a request needs no other node. Random settings found this false alarm."""
    load = {"workload": "sessions", "time": "6s", "keys": 100, "rate": 200, "seed": 1755154148}
    faults = {"nemesis": "slow-disk", "nemesis_interval": "700ms", "rounds": 1}
    options = "n=1,r=1,w=1,pr=1,read_repair=off,reap_after=1s,reconcile.DIRECT_MAX=0"
    result = run_settings(resolve({**load, **faults, "options": options}))
    assert result.verdict is not Valid.INVALID, result.message
