"""Defines the options of the built-in store, and checks their values."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from sunder.harness.common.options import declare
from sunder.harness.core.spec.fault import find_harm_of
from sunder.harness.core.spec.test import Test
from sunder.history import plural
from sunder.nemeses.fault import DESTRUCTIVE
from sunder.nemeses.harm import Harm

Mode = Literal["siblings", "lww"]
ReadRepair = Literal["blocking", "async", "off"]

DENSE_SECONDS = 60
"""A dense run goes on until it has had each family of faults. So it may last this long, even if its time is shorter."""


@dataclass(frozen=True, kw_only=True)
class DynamoOptions:
    n: int = declare(3, "replicas of each key", low=1)
    r: int = declare(2, "nodes that must answer a read", low=1, varies=(*[2] * 7, 1))
    w: int = declare(2, "nodes that must acknowledge a write", low=1, varies=(2, 2, 2, 3))
    pr: int = declare(0, "primary replicas that must answer a read", varies=(*[0] * 4, 2))
    pw: int = declare(0, "primary replicas that must acknowledge a write", varies=(*[0] * 4, 2))
    mode: Mode = declare(
        "siblings",
        "concurrent writes: siblings (keep all) or lww (the last writer wins)",
        varies=(*["siblings"] * 7, "lww"),
    )
    sloppy: bool = declare(
        True, "fallback nodes answer for primary replicas that are down", varies=(True, True, False)
    )
    hinted_handoff: bool = declare(
        True,
        "fallback nodes keep writes for primary replicas that are down, and deliver them later",
        varies=(True, True, True, False),
    )
    read_repair: ReadRepair = declare(
        "blocking",
        "repair after a read: blocking, async (in the background) or off",
        varies=(*["blocking"] * 3, "async", "off", "off"),
    )
    anti_entropy: bool = declare(
        True, "primary replicas compare hash trees and repair differences", varies=(True, True, False)
    )
    anti_entropy_interval_seconds: float = declare(2.0, "time between two comparisons", low=0.001)
    anti_entropy_rebuild_seconds: float = declare(
        3_600.0,
        "time between checks of the whole disk for damaged data",
        low=0.001,
        varies=(3_600.0, 3_600.0, 0.3),
    )
    mixed_hashes: bool = declare(
        False,
        "every second node uses another version of the hash trees, as during an upgrade",
        varies=(*[False] * 9, True),
    )
    reap_after_seconds: float = declare(
        3_600.0, "age at which tombstones are removed", low=0.1, varies=(3_600.0, 3_600.0, 0.3, 0.3, 2.0)
    )
    value_bytes: int = declare(
        0, "pad written values to this many bytes", high=1 << 20, varies=(0, 0, 0, 0, 3_000)
    )
    log_segment_bytes: int = declare(65_536, "size at which a node starts a new log file", low=512)
    returnbody: bool = declare(True, "writes return the key's values", varies=(True, True, True, False))
    bucket_properties: bool = declare(
        False, "set mode and quorums only for the bucket of the test; other buckets get different values"
    )
    upgrade_to: str | None = declare(
        None,
        "checkout of the version that the fault rolling-upgrade installs",
        "DIRECTORY",
        only_in="real nodes",
    )
    draw_constants: bool = declare(
        True, "each seed changes internal constants (see `sunder docs rare-branches`)"
    )

    def copies_min(self, test: Test) -> int:
        """Returns the minimum number of nodes that store an acknowledged write."""
        return 1 if test.workload.name == "sessions" else self.w

    def problems(self, test: Test) -> Iterator[str]:
        """Yields the reasons why these options cannot work, by themselves or together with the rest of the test."""
        if self.n > test.world.nodes:
            yield f"n={self.n} replicas need at least {self.n} nodes, there are {test.world.nodes}: lower n or raise nodes"
        for name in ("r", "w", "pr", "pw"):
            if (count := getattr(self, name)) > self.n:
                yield f"{name}={count} answers cannot come from n={plural.count(self.n, 'replica')}: choose at most {self.n}"
        if self.mixed_hashes and "membership" in test.families:
            yield "with mixed-hashes, some nodes cannot transfer keys to each other: leave out membership, or mixed-hashes"
        if self.upgrade_to and not (Path(self.upgrade_to) / "store" / "__init__.py").is_file():
            yield f"{self.upgrade_to} does not contain the package `store`: give its parent directory"
        if not test.unrestricted:
            yield from self._losses(test)

    def _losses(self, test: Test) -> Iterator[str]:
        """Yields a message if these faults would make even a correct store break its guarantees."""
        seconds = max(test.time_seconds, DENSE_SECONDS) if test.dense else test.time_seconds
        brings_back = find_harm_of(test.families) & (Harm.ROLLED_BACK | Harm.DAMAGED)
        if brings_back and self.reap_after_seconds < seconds:
            yield (
                "rollback and rot can bring back a deleted value, which looks like a new one if its tombstone was "
                "already removed: set `reap_after` above --time, or add --set unrestricted=true to count lost writes without "
                "failing the run"
            )
        destructive = [family for family in test.families if family in DESTRUCTIVE]
        if destructive and self.copies_min(test) < 2:
            more = "choose a workload other than sessions" if test.workload.name == "sessions" else "raise w"
            yield (
                f"{', '.join(destructive)} may destroy the only copy of a write that one node acknowledged: {more},"
                " or add --set unrestricted=true to count lost writes without failing the run"
            )
