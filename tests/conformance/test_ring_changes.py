"""Membership changes in every world, while clients write."""

import msgspec
import pytest
from cluster import Cluster
from worlds import NODES, everywhere

from sunder.harness.databases.dynamo.membership import RingOperator
from sunder.nemeses.fault import Join, Leave, Replace, SettleRing
from sunder.nemeses.membership import RingFault


async def change(c: Cluster, fault: RingFault) -> None:
    ring = RingOperator(c.world)
    evidence = c.note(fault, await ring.inject(fault))
    assert evidence.verified, evidence
    settled = SettleRing()
    evidence = c.note(settled, await ring.inject(settled))
    assert evidence.verified, evidence


async def members(c: Cluster, node: str) -> list[str]:
    return sorted(msgspec.json.decode((await c.ask(node, "GET", "/admin/ring")).body)["nodes"])


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("leave", "join", "replace", "settle-ring")
@everywhere
async def test_all_values_survive_a_leave_a_join_and_a_replacement(c: Cluster) -> None:
    keys = [f"k{number}" for number in range(20)]
    for key in keys:
        assert (await c.ask("n1", "PUT", f"/kv/b/{key}?w=3", key.encode())).status == 204
    four = [node for node in NODES if node != "n5"]
    await change(c, Leave("n5"))
    assert [await members(c, node) for node in four] == [four] * 4
    assert "n5" not in {primary for key in keys for primary in await c.primaries(key)}
    await change(c, Join("n5"))
    assert await members(c, "n1") == list(NODES)
    assert "n5" in {primary for key in keys for primary in await c.primaries(key)}
    await change(c, Leave("n5"))
    await change(c, Replace("n4", "n5"))
    assert await members(c, "n1") == [node for node in NODES if node != "n4"]
    for key in keys:
        for primary in await c.primaries(key):
            await c.until(lambda primary=primary, key=key: c.held(primary, key), [key.encode()])
