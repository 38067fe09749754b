"""Tests disk faults: their effects, their evidence, and how the store handles them."""

import resource
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from cluster import SECOND, Cluster
from node_processes import NodeProcesses
from scenes import scene
from simulated import play

from sunder.nemeses.fault import (
    FailFsync,
    MendDisk,
    PowerLoss,
    Restart,
    Rot,
)
from sunder.store.server.runtime import HALTED

NODES = ("n1", "n2", "n3")


def run(scene: Callable[[Cluster], Awaitable[None]], **settings: Any) -> dict[str, str]:
    return play(scene, names=NODES, anti_entropy=False, **settings)


async def write_on(c: Cluster, count: int = 40) -> None:
    """Writes a few times per second through n2 and ignores failures."""
    for number in range(count):
        await c.ask("n2", "PUT", f"/kv/b/later{number}", b"x")
        await c.world.sleep(SECOND // 50)


def test_a_node_exits_after_a_failed_fsync_and_keeps_acknowledged_writes() -> None:
    async def scene(c: Cluster) -> None:
        assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v")).status == 204
        c.world.spawn(write_on(c), name="writes")
        failed = await c.world.inject(FailFsync(("n1",)))
        assert failed.verified and failed.after["n1"] == {"process": "dead", "failed": 1}
        mended = await c.world.inject(MendDisk(("n1",)))
        assert mended.verified and mended.fired == 1
        # Recovery wrote the data again, so a power loss does not lose it.
        before = await c.held("n1", "later0")
        await c.world.inject(PowerLoss(("n1",)))
        await c.world.inject(Restart(("n1",)))
        assert await c.held("n1", "k") == [b"v"]
        assert await c.held("n1", "later0") == before

    assert "ends itself: the log is broken" in run(scene)["n1"]


@scene(run)
async def test_an_unreadable_sector_loses_only_its_own_records(c: Cluster) -> None:
    for number in range(60):
        await c.ask("n1", "PUT", f"/kv/b/k{number}?w=3", b"v" * 300)
    await c.world.sleep(3 * SECOND)
    assert (await c.world.inject(Rot(("n1",), flips=1, unreadable=True, stopped=True))).verified
    assert (await c.world.inject(MendDisk(("n1",)))).verified
    held = [number for number in range(60) if await c.held("n1", f"k{number}")]
    assert 35 < len(held) < 60


@pytest.mark.slow
def test_a_real_node_that_cannot_write_exits_and_restarts_with_all_acknowledged_data(tmp_path: Path) -> None:
    """A limit of 64 KB for the size of files makes writes fail, as on a full disk."""
    with NodeProcesses(tmp_path, log_segment_bytes=1 << 20) as nodes:
        resource.prlimit(nodes.pid("a"), resource.RLIMIT_FSIZE, (65_536, 65_536))
        acknowledged: list[int] = []
        for number in range(200):
            if not nodes.alive("a"):
                break
            try:
                if nodes.put("a", f"k{number}", b"v" * 1_000).status == 204:
                    acknowledged.append(number)
            except OSError:
                break
        assert nodes.ended("a") == HALTED
        assert "ends itself: the log is broken: cannot append to log-000001: File too large" in nodes.log("a")
        nodes.start("a")
        assert len(acknowledged) > 20
        for number in acknowledged:
            assert nodes.get("a", f"k{number}").body == b"v" * 1_000
