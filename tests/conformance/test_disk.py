"""Disk faults in every world, and their effect on the store."""

from typing import Any

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.nemeses.fault import (
    Evidence,
    FailFsync,
    FillDisk,
    HealPartition,
    Kill,
    MendDisk,
    Partition,
    PowerLoss,
    Restart,
    Rollback,
    Rot,
    SlowFsync,
    Snapshot,
    Wipe,
)
from sunder.nemeses.partition import block_links

FAMILIES = ("power", "wipe", "rollback", "rot", "fsync", "slow-disk", "disk-full")


def process(evidence: Evidence, node: str) -> Any:
    """Returns what the evidence says about the node's process after the fault."""
    probe = evidence.after[node]
    return probe["process"] if isinstance(probe, dict) else probe


class Writes:
    """Writes different keys until it is stopped. `whole` contains the keys that three replicas acknowledged."""

    def __init__(self, c: Cluster, through: tuple[str, ...] = NODES) -> None:
        self._c = c
        self._through = through
        self._going = True
        self.whole: list[str] = []
        self._task = c.world.spawn(self._write(), name="writes")

    async def _write(self) -> None:
        number = 0
        while self._going:
            number += 1
            node = self._through[number % len(self._through)]
            try:
                reply = await self._c.ask(node, "PUT", f"/kv/b/w{number}?w=3&timeout_ms=1000", b"w" * 100)
                if reply.status == 204:
                    self.whole.append(f"w{number}")
            except Refused, Silence:
                pass
            await self._c.world.sleep(SECOND // 100)

    async def stop(self) -> None:
        self._going = False
        await self._task


async def until_writing(c: Cluster, writes: Writes) -> None:
    """Waits for the first write, because real nodes may start slowly."""

    async def some() -> bool:
        return len(writes.whole) >= 3

    await c.until(some, True)


async def held_somewhere(c: Cluster, key: str) -> bool:
    for node in await c.primaries(key):
        if await c.held(node, key):
            return True
    return False


@pytest.mark.also_in("lockstep", "docker", "ssh")
@pytest.mark.proves("power-loss")
@everywhere
async def test_acknowledged_writes_survive_a_power_loss(c: Cluster) -> None:
    primaries = await c.primaries("k")
    assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v")).status == 204
    writes = Writes(c)
    lost = verified = 0
    for _ in range(6):
        await until_writing(c, writes)
        gone = await c.world.inject(PowerLoss(NODES))
        verified += gone.verified
        assert all(process(gone, node) != "running" for node in NODES)
        assert [node for node in NODES if not await c.gone(node)] == []
        back = await c.world.inject(Restart(NODES))
        assert back.verified
        lost += gone.fired or back.fired or 0
        if verified and lost:
            break
    await writes.stop()
    assert verified and lost
    for primary in primaries:
        assert await c.held(primary, "k") == [b"v"]
    for key in writes.whole:
        assert await held_somewhere(c, key), key


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("fail-fsync")
@everywhere
async def test_a_node_ends_itself_after_a_failed_fsync_and_keeps_acknowledged_writes(c: Cluster) -> None:
    primaries = await c.primaries("k")
    assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v")).status == 204
    writes = Writes(c)
    failed = await c.world.inject(FailFsync((primaries[0],)))
    assert failed.verified

    async def ended() -> bool:
        try:
            return await c.gone(primaries[0])
        except Silence:
            return True

    await c.until(ended, True)
    mended = await c.world.inject(MendDisk((primaries[0],)))
    assert mended.verified
    assert mended.fired == 1
    await writes.stop()
    assert await c.held(primaries[0], "k") == [b"v"]


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("slow-fsync", "mend-disk")
@everywhere
async def test_slow_fsyncs_delay_writes(c: Cluster) -> None:
    async def quickest() -> int:
        took: list[int] = []
        for _ in range(5):
            began = c.world.now_ns()
            assert (await c.ask("n1", "PUT", "/kv/b/k?w=3&timeout_ms=4000", b"v")).status == 204
            took.append(c.world.now_ns() - began)
        return min(took)

    sound = await quickest()
    writes = Writes(c)
    assert (await c.world.inject(SlowFsync(NODES, 600))).verified
    await writes.stop()
    slow = await quickest()
    assert slow >= 10 * sound
    mended = await c.world.inject(MendDisk(NODES))
    assert mended.verified
    assert mended.fired
    assert slow >= 10 * await quickest()


@pytest.mark.also_in("lockstep")
@everywhere
async def test_disk_faults_without_an_affected_write_are_not_verified(c: Cluster) -> None:
    for fault in (SlowFsync(("n2",), 50), FillDisk(("n2",))):
        for _ in range(4):  # nodes still write for a while after they have started, or after an earlier scene
            await c.world.sleep(3 * SECOND)
            injected, mended = await c.world.inject(fault), await c.world.inject(MendDisk(("n2",)))
            if not mended.fired:
                break
        assert not (injected.verified or mended.fired), fault


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("fill-disk", "mend-disk")
@everywhere
async def test_a_node_with_a_full_disk_recovers_after_the_repair(c: Cluster) -> None:
    primaries = await c.primaries("k")
    full, other, _ = primaries
    assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v")).status == 204
    writes = Writes(c)
    filled = await c.world.inject(FillDisk((full,)))
    assert filled.verified
    await writes.stop()
    # A node ends when it cannot write to its disk.
    await c.until(lambda: c.gone(full), True)
    assert (await c.ask(other, "GET", "/kv/b/k")).values == [b"v"]
    assert (await c.ask(other, "PUT", "/kv/b/other", b"v")).status == 204
    assert not (await c.world.inject(Restart((full,)))).verified
    assert (await c.world.inject(MendDisk((full,)))).verified
    assert await c.held(full, "k") == [b"v"]
    assert (await c.ask(full, "PUT", "/kv/b/after", b"v")).status == 204


async def filled(c: Cluster, count: int, value: bytes) -> dict[str, list[str]]:
    """Writes `count` keys to three replicas each. Returns the primary replicas of each key."""
    keys = {f"k{number}": await c.primaries(f"k{number}") for number in range(count)}
    for key in keys:
        assert (await c.ask("n1", "PUT", f"/kv/b/{key}?w=3", value)).status == 204
    return keys


ALONE = Partition("isolate", block_links("isolate", NODES, ("n1",)))
"""A partition that isolates n1, so that it cannot restore its lost data from the other nodes."""


async def lacking(c: Cluster, keys: dict[str, list[str]], value: bytes) -> list[str]:
    """The keys that n1 should hold but does not."""
    return [
        key for key, primaries in keys.items() if "n1" in primaries and await c.held("n1", key) != [value]
    ]


async def until_all_held(c: Cluster, keys: dict[str, list[str]], value: bytes) -> None:
    """Waits until the other nodes have restored all data of n1."""
    await c.until(lambda: lacking(c, keys, value), [], seconds=40)


async def find_losses(
    c: Cluster, start: MendDisk | Restart, keys: dict[str, list[str]], value: bytes
) -> list[str]:
    """Starts the dead n1 in isolation, and returns the keys that it has lost. Then it must get them back."""
    assert await c.gone("n1")
    assert (await c.world.inject(ALONE)).verified
    assert (await c.world.inject(start)).verified
    lost = await lacking(c, keys, value)
    assert (await c.world.inject(HealPartition())).verified
    await until_all_held(c, keys, value)
    return lost


@pytest.mark.also_in("lockstep")
@pytest.mark.proves("rot")
@everywhere
async def test_a_node_detects_rot_from_its_downtime_and_repairs_it(c: Cluster) -> None:
    keys = await filled(c, 30, b"v" * 300)
    rotten = await c.world.inject(Rot(("n1",), flips=3, stopped=True))
    assert rotten.verified
    assert rotten.fired == 3
    assert process(rotten, "n1") != "running"
    assert await find_losses(c, MendDisk(("n1",)), keys, b"v" * 300)


@everywhere
async def test_a_node_detects_rot_at_its_next_start_and_repairs_it(c: Cluster) -> None:
    keys = await filled(c, 30, b"v" * 300)
    rotten = await c.world.inject(Rot(("n1",), flips=3))
    assert rotten.verified
    assert process(rotten, "n1") == "running"
    assert (await c.world.inject(Kill(("n1",)))).verified
    assert (await c.world.inject(Restart(("n1",)))).verified
    await until_all_held(c, keys, b"v" * 300)


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("rot")
@everywhere
async def test_unreadable_sectors_are_repaired(c: Cluster) -> None:
    keys = await filled(c, 60, b"v" * 300)
    # A single sector may hold none of the values, such as the last one of the log.
    assert (await c.world.inject(Rot(("n1",), flips=4, unreadable=True, stopped=True))).verified
    assert await find_losses(c, MendDisk(("n1",)), keys, b"v" * 300)


@pytest.mark.also_in("lockstep")
@pytest.mark.proves("wipe")
@everywhere
async def test_a_wiped_node_gets_its_data_back(c: Cluster) -> None:
    keys = await filled(c, 10, b"v")
    assert (await c.world.inject(Wipe(("n1",)))).verified
    assert not (await c.world.inject(Wipe(("n1",)))).verified
    assert await find_losses(c, Restart(("n1",)), keys, b"v") == [k for k in keys if "n1" in keys[k]] != []


@pytest.mark.also_in("lockstep", "docker", "ssh")
@pytest.mark.proves("rollback", "snapshot")
@everywhere
async def test_a_rolled_back_node_gets_newer_data_back(c: Cluster) -> None:
    assert not (await c.world.inject(Rollback(("n1",)))).verified
    assert (await c.ask("n1", "GET", "/ping")).status == 200
    assert (await c.world.inject(Snapshot(("n1",)))).verified
    keys = await filled(c, 10, b"v")
    rolled = await c.world.inject(Rollback(("n1",)))
    assert rolled.verified
    assert process(rolled, "n1") != "running"
    assert await find_losses(c, Restart(("n1",)), keys, b"v") == [k for k in keys if "n1" in keys[k]] != []
