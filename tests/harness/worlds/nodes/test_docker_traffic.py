"""Impaired links in containers: they heal when the harness ends, and do not affect clients or other iptables rules."""

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from commands import TESTS
from containers import node_image
from docker_nodes import docker_engine, outside, share, stub_store, stub_world
from scenes import scene

from sunder.harness.worlds.containers.reap import remove
from sunder.harness.worlds.nodes.mechanisms.traffic import CHAIN
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Impair, ResetConnections, RestoreLinks

pytestmark = pytest.mark.docker

NODES = ("n1", "n2", "n3")
ALL: tuple[Link, ...] = tuple((a, b) for a in NODES for b in NODES if a != b)
SLOW = Impair("slow", ALL, delay_ms=400)
SLOW_S = 0.4

IMPAIRS = """
import sys
from pathlib import Path

sys.path.insert(0, sys.argv[4])
from containers import contained, run_id
from sunder.nemeses.fault import Impair

NODES = ("n1", "n2", "n3")
folder, code, tag = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
world = contained(NODES, tag, folder, code=code, families=("network",))
print(run_id(world), flush=True)

async def main():
    await world.start()
    every = tuple((a, b) for a in NODES for b in NODES if a != b)
    evidence = await world.inject(Impair("slow", every, delay_ms=400))
    print("verified" if evidence.verified else evidence, flush=True)
    await world.sleep(600_000_000_000)

world.run(main())
"""

CONNECTS = """python3 -I -S -c '
import socket, time
began = time.monotonic()
socket.create_connection(("{}", 8000), 9)
print(time.monotonic() - began)'"""

KILL = "kill -9 $(pgrep -f '^python3.*agents.traffic')"


@pytest.fixture(scope="module")
def on_shared_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., None]]:
    yield from share(
        stub_world(tmp_path_factory.mktemp("world"), *NODES, families=("network",)), RestoreLinks()
    )


@scene("on_shared_nodes")
async def test_each_impairment_is_verified_and_replaces_the_previous_one(world: NodesWorld) -> None:
    assert not (await world.inject(ResetConnections(ALL))).verified, "these nodes have no connections"
    for fault in (
        Impair("mixed", ALL, delay_ms=40, jitter_ms=40, loss_percent=10, duplicate_percent=20),
        Impair("reordering", ALL, reorder_percent=40),
        Impair("narrow", (("n1", "n3"),), bandwidth_kbit=200),
        SLOW,
        Impair("slow", (("n1", "n2"),), delay_ms=800),
    ):
        evidence = await world.inject(fault)
        assert evidence.verified, evidence
    assert await quickest_s(world, "n1", "n3") < 2 * SLOW_S <= await quickest_s(world, "n1", "n2")
    assert (await world.inject(RestoreLinks())).fired


async def quickest_s(world: NodesWorld, source: str, destination: str) -> float:
    """Connects from one node to another several times. Returns the shortest time in seconds."""
    command = CONNECTS.format(world.node(destination).address)
    took = [(await world.node(source).remote.run(command)).output for _ in range(2)]
    return min(float(each) for each in took)


@scene("on_shared_nodes")
async def test_impairments_do_not_affect_clients(world: NodesWorld) -> None:
    assert (await world.inject(SLOW)).verified
    took: list[float] = []
    for _ in range(5):
        began = time.monotonic()
        _, writer = await asyncio.open_connection(world.node("n1").address, 8000)
        took.append(time.monotonic() - began)
        writer.close()
        await writer.wait_closed()
    assert min(took) < SLOW_S


@scene("on_shared_nodes")
async def test_other_rules_stay_and_apply_to_delayed_packets(world: NodesWorld) -> None:
    shell, table = world.node("n2").remote, "iptables-legacy"
    others = f"INPUT -s {world.node('n1').address} -p tcp --dport 8000 -j REJECT"
    assert not (await shell.run(f"{table} -A {others} && {table} -t mangle -N OTHERS")).status
    listing = f"{table} -S; {table} -t mangle -S | grep -v {CHAIN}"
    before = (await shell.run(listing)).output
    assert (await world.inject(SLOW)).verified
    refused = await world.node("n1").remote.run(CONNECTS.format(world.node("n2").address))
    assert refused.status and "ConnectionRefusedError" in refused.output
    assert (await world.inject(RestoreLinks())).verified
    assert (await shell.run(listing)).output == before
    await shell.run(f"{table} -D {others}; {table} -t mangle -X OTHERS")


@scene("on_shared_nodes")
async def test_links_heal_if_the_program_is_killed_and_the_next_fault_starts_it_again(
    world: NodesWorld,
) -> None:
    assert (await world.inject(SLOW)).verified
    outside(world, "n2", KILL)
    assert await quickest_s(world, "n3", "n2") >= SLOW_S, "slow on the way back"
    assert await quickest_s(world, "n1", "n3") >= 2 * SLOW_S
    back = await world.inject(RestoreLinks())
    assert back.verified
    assert (await world.inject(SLOW)).verified
    outside(world, "n2", KILL)
    shell = world.node("n2").remote
    said = [(await shell.run("/bin/true")).output for _ in range(3)]
    assert said == ["", "", ""], "bash reported the killed job in the reply to another command"
    assert (await world.inject(RestoreLinks())).verified


@pytest.mark.alone
def test_links_heal_after_kill_9_of_the_harness(tmp_path: Path) -> None:
    command = [sys.executable, "-c", IMPAIRS, str(tmp_path), str(stub_store(tmp_path)), node_image()]
    harness = subprocess.Popen(
        [*command, str(TESTS / "support")], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    assert harness.stdout is not None
    run_of = harness.stdout.readline().strip()
    try:
        assert harness.stdout.readline().strip() == "verified"
        with docker_engine() as client:
            container = client.containers.get(f"sunder-{run_of}-n1")
            other = client.containers.get(f"sunder-{run_of}-n2")
            address = next(iter(other.attrs["NetworkSettings"]["Networks"].values()))["IPAddress"]

            def connect() -> float:
                status, said = container.exec_run(["bash", "-c", CONNECTS.format(address)])
                assert status == 0, said
                return float(said)

            assert connect() >= 2 * SLOW_S
            harness.kill()
            harness.wait(60)
            deadline = time.monotonic() + 60
            while connect() >= SLOW_S:
                assert time.monotonic() < deadline, "still slow a minute after the harness was killed"
    finally:
        harness.kill()
        harness.communicate()
        with docker_engine() as client:
            remove(client, run_of)
