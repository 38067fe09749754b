"""The unchanged store is never reported as invalid, whatever settings are combined.

The standard presets cover only a few settings. Others may cause false alarms, for example if a guarantee does not
hold under some fault.
"""

from __future__ import annotations

import json
import secrets
from random import Random
from time import monotonic
from typing import Any

import pytest

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.nemeses.fault import FAMILIES

NIGHTLY_SECONDS = 3_600.0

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


def accused(number: int) -> str | None:
    """Returns the reported anomaly or error. Returns "" if there is none, and None if the settings are refused."""
    said = drawn(number)
    try:
        settings = resolve(said)
    except UsageError:
        return None
    outcome = run_settings(settings)
    wrong = outcome.verdict in (Valid.INVALID, Valid.HARNESS_ERROR)
    return f"{number}: {outcome.message}: {json.dumps(said)}" if wrong else ""


@pytest.mark.nightly
def test_the_store_is_valid_with_random_settings() -> None:
    told = [accused(number) for number in range(20)]
    assert [each for each in told if each] == []
    assert told.count("") > 10, "most settings have to be run, or this says little"


@pytest.mark.nightly
def test_the_store_is_valid_with_new_random_settings() -> None:
    end = monotonic() + NIGHTLY_SECONDS
    while monotonic() < end:
        told = accused(secrets.randbits(48))
        assert not told, told


@pytest.mark.slow
def test_a_slow_disk_that_was_just_mended_explains_failures_of_its_own_node() -> None:
    """With one replica, a request needs no other node. `.ci/night` found this false alarm."""
    said = {
        "workload": "sessions",
        "nemesis": "slow-disk",
        "time": "6s",
        "nemesis_interval": "700ms",
        "keys": 100,
    }
    options = {
        "n": 1,
        "r": 1,
        "w": 1,
        "pr": 1,
        "read_repair": "off",
        "reap_after": "1s",
        "reconcile.DIRECT_MAX": 0,
    }
    outcome = run_settings(
        resolve({**said, "rate": 200, "rounds": 1, "seed": 1755154148, "options": options})
    )
    assert outcome.verdict is not Valid.INVALID, outcome.message
