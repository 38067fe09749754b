"""Defines the options of the built-in store, and checks their values."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from sunder.harness.common.options import Help
from sunder.harness.core.spec.test import Test
from sunder.history import plural
from sunder.nemeses.fault import DESTRUCTIVE

Mode = Literal["siblings", "lww"]
ReadRepair = Literal["blocking", "async", "off"]


class DynamoOptions(msgspec.Struct, frozen=True, kw_only=True):
    n: Annotated[int, Help("replicas of each key", low=1)] = 3
    r: Annotated[int, Help("nodes that must answer a read", low=1)] = 2
    w: Annotated[int, Help("nodes that must acknowledge a write", low=1)] = 2
    pr: Annotated[int, Help("primary replicas that must answer a read")] = 0
    pw: Annotated[int, Help("primary replicas that must acknowledge a write")] = 0
    mode: Annotated[Mode, Help("concurrent writes: siblings (keep all) or lww (the last writer wins)")] = (
        "siblings"
    )
    sloppy: Annotated[bool, Help("fallback nodes answer for primary replicas that are down")] = True
    hinted_handoff: Annotated[
        bool, Help("fallback nodes keep writes for primary replicas that are down, and deliver them later")
    ] = True
    read_repair: Annotated[
        ReadRepair, Help("repair after a read: blocking, async (in the background) or off")
    ] = "blocking"
    anti_entropy: Annotated[bool, Help("primary replicas compare hash trees and repair differences")] = True
    anti_entropy_interval_seconds: Annotated[float, Help("time between two comparisons", low=0.001)] = 2.0
    anti_entropy_rebuild_seconds: Annotated[
        float, Help("time between checks of the whole disk for damaged data", low=0.001)
    ] = 3_600.0
    mixed_hashes: Annotated[
        bool, Help("every second node uses another version of the hash trees, as during an upgrade")
    ] = False
    reap_after_seconds: Annotated[float, Help("age at which tombstones are removed", low=0.1)] = 3_600.0
    value_bytes: Annotated[int, Help("pad written values to this many bytes", high=1 << 20)] = 0
    log_segment_bytes: Annotated[int, Help("size at which a node starts a new log file", low=512)] = 65_536
    returnbody: Annotated[bool, Help("writes return the key's values")] = True
    bucket_properties: Annotated[
        bool, Help("set mode and quorums only for the bucket of the test; other buckets get different values")
    ] = False
    upgrade_to: Annotated[
        str | None,
        Help(
            "checkout of the version that the fault rolling-upgrade installs",
            "DIRECTORY",
            only_in="real nodes",
        ),
    ] = None
    draw_constants: Annotated[
        bool, Help("each seed changes internal constants (see `sunder docs rare-branches`)")
    ] = True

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
        if {"rollback", "rot"} & set(test.families) and self.reap_after_seconds < test.time_seconds:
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
