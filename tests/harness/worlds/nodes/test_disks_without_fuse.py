"""Disk faults without FUSE. Some work on plain files. For the others, an error message names a remedy."""

from pathlib import Path

import pytest
from cluster import Cluster
from containers import contained, node_image

from sunder.harness.core.spec.running_world import Unsupported
from sunder.harness.worlds.nodes.mechanisms.clocks import Clocks
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.nemeses.fault import (
    DESTRUCTIVE,
    FailFsync,
    FillDisk,
    MendDisk,
    PowerLoss,
    Restart,
    Rollback,
    Rot,
    Skew,
    SlowFsync,
    Snapshot,
    Wipe,
)

pytestmark = pytest.mark.docker

NODES = ("n1", "n2", "n3")


def test_faults_work_on_plain_files_or_name_a_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Disks, "devices", ("/dev/there-is-no-such-device",))
    monkeypatch.setattr(Clocks, "probe", t"echo it needs an x86-64 processor, not aarch64")
    world = contained(NODES, node_image(), tmp_path, families=(*DESTRUCTIVE, "power", "disk-full", "clock"))

    async def scene(c: Cluster) -> None:
        await world.start()
        with pytest.raises(Unsupported, match="Clock faults do not work: it needs an x86-64 processor"):
            await world.inject(Skew({"n1": 1}))
        for family in ("power", "fsync"):
            assert "/dev/fuse" in world.support(family).remedy
        for family in ("wipe", "rollback", "rot", "disk-full"):
            assert world.support(family).mechanism
        for fault in (PowerLoss(("n1",)), FailFsync(("n1",)), SlowFsync(("n1",), 5)):
            with pytest.raises(Unsupported, match="modprobe fuse"):
                await world.inject(fault)

        assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"v" * 300)).status == 204
        assert (await world.inject(Snapshot(("n2",)))).verified
        assert (await c.ask("n1", "PUT", "/kv/b/later?w=3", b"v")).status == 204
        for disruption in (
            Rollback(("n2",)),
            Wipe(("n2",)),
            Rot(("n2",), flips=2, unreadable=True, stopped=True),
        ):
            evidence = await world.inject(disruption)
            assert evidence.verified, evidence
            assert (await world.inject(Restart(("n2",)))).verified
            for key, value in (("k", b"v" * 300), ("later", b"v")):
                await c.until(lambda key=key: c.held("n2", key), [value], seconds=40)
        assert not (await world.inject(Rollback(("n1",)))).verified

        filled = await world.inject(FillDisk(("n2",)))
        assert filled.verified
        for number in range(200):
            if (await c.ask("n1", "PUT", f"/kv/b/k{number}?w=3&timeout_ms=500", b"v" * 200)).status != 204:
                break
        else:
            pytest.fail("a full disk took 200 writes")
        assert (await world.inject(MendDisk(("n2",)))).verified
        assert (await c.ask("n2", "PUT", "/kv/b/after?w=3", b"v")).status == 204

    world.run(scene(Cluster(world)))
