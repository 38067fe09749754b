"""What only containers can show about faults: their rules, their shells, and faults that miss. tests/conformance has the rest."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Iterator
from typing import Any

import docker
import pytest
from containers import contained, node_image
from docker_nodes import ANSWERS_PINGS, Run, stub_world

from sunder.harness.core.samples import parse_metrics
from sunder.harness.core.spec.running_world import Reply, Unsupported
from sunder.harness.worlds.nodes.mechanisms import links
from sunder.harness.worlds.nodes.node import NotReady, RunningNode
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.base import Link
from sunder.nemeses.fault import FAMILIES, HealPartition, Kill, Partition, Pause, PowerLoss, Restart, Resume

pytestmark = pytest.mark.docker

NODES = ("n1", "n2", "n3", "n4", "n5")
PING = b"GET /ping HTTP/1.1\r\nHost: node\r\n\r\n"

ANSWER_NS = 30_000_000_000
"""How long to wait for an answer that must come, even on a busy machine."""


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[NodesWorld, Run[Any]]]:
    """One world for all tests of this file."""
    folder = tmp_path_factory.mktemp("world")
    world = contained(NODES, node_image(), folder)
    with asyncio.Runner() as runner:
        try:
            runner.run(world.start())
            yield world, runner.run
        finally:
            runner.run(world.stop())


@pytest.fixture
def world(scene: tuple[NodesWorld, Run[Any]]) -> Iterator[NodesWorld]:
    yield scene[0]
    # Every test begins without faults.
    scene[1](mend(scene[0]))


@pytest.fixture
def run(scene: tuple[NodesWorld, Run[Any]]) -> Run[Any]:
    return scene[1]


async def mend(world: NodesWorld) -> None:
    healed = [await world.inject(fault) for fault in (HealPartition(), Resume(NODES), Restart(NODES))]
    assert all(evidence.verified for evidence in healed), healed


def inside(world: NodesWorld, node: str) -> RunningNode:
    return world.node(node)


async def ask(world: NodesWorld, node: str, payload: bytes) -> int:
    """Returns the status code."""
    transport = world.transport(node, client="test")
    try:
        return int((await transport.request(payload, ANSWER_NS)).split(b" ", 2)[1])
    finally:
        transport.close()


def put(key: str, query: str = "") -> bytes:
    return f"PUT /kv/b/{key}{query} HTTP/1.1\r\nHost: node\r\nContent-Length: 1\r\n\r\nx".encode()


def get(key: str, query: str = "") -> bytes:
    return f"GET /kv/b/{key}{query} HTTP/1.1\r\nHost: node\r\n\r\n".encode()


async def until(world: NodesWorld, node: str, payload: bytes, wanted: set[int]) -> None:
    """Repeats the request until it has this status, because the store needs time to notice changes of the network."""
    deadline = time.monotonic() + 30
    seen: set[int] = set()
    while time.monotonic() < deadline:
        status = await ask(world, node, payload)
        if status in wanted:
            return
        seen.add(status)
        await asyncio.sleep(0.1)
    pytest.fail(f"{node} never answered {wanted}, only {seen}")


def across(left: tuple[str, ...]) -> tuple[Link, ...]:
    return tuple((a, b) for a in NODES for b in NODES if (a in left) != (b in left))


async def connects(world: NodesWorld, source: str, destination: str) -> str:
    """The result of a TCP connection between two nodes: `connected`, `refused` or `silence`."""
    shell = inside(world, source).remote
    address = world.node(destination).address
    reply = await shell.run(f"timeout 1 bash -c 'exec 3<>/dev/tcp/{address}/8001'")
    return {0: "connected", 1: "refused", 124: "silence"}[reply.status]


def test_every_node_answers_with_its_name(world: NodesWorld, run: Run[Any]) -> None:
    async def statuses() -> list[bytes]:
        asked = b"GET /status HTTP/1.1\r\nHost: node\r\n\r\n"
        transports = [world.transport(node, client="test") for node in NODES]
        answers = [await transport.request(asked, ANSWER_NS) for transport in transports]
        for transport in transports:
            transport.close()
        return answers

    for node, answer in zip(NODES, run(statuses()), strict=True):
        assert f'"node":"{node}"'.encode() in answer


def test_paused_and_dead_nodes_have_no_metrics(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> tuple[list[bytes | None], bytes | None]:
        await until(world, "n1", put("scraped"), {204})
        await world.inject(Pause(("n2",)))
        await world.inject(Kill(("n3",)))
        during = [await world.scrape(node) for node in ("n1", "n2", "n3")]
        await mend(world)
        return during, await world.scrape("n2")

    (alive, paused, dead), again = run(play())
    assert alive is not None
    assert parse_metrics(alive)['dynamo_request_seconds_count{op="put"}'] >= 1
    assert (paused, dead) == (None, None)
    assert again is not None
    assert "dynamo_consistency_horizon_seconds" in parse_metrics(again)


def test_a_partition_does_not_affect_clients(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> None:
        everything = tuple((a, b) for a in NODES for b in NODES if a != b)
        evidence = await world.inject(Partition("custom", everything))
        assert evidence.verified
        assert evidence.after["carried"] == 0
        assert [await ask(world, node, PING) for node in NODES] == [200] * 5

    run(play())


def test_drop_is_silent_and_reject_answers_with_a_reset(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> None:
        assert await connects(world, "n1", "n2") == "connected"
        await world.inject(Partition("one-way", (("n1", "n2"),), mode="drop"))
        assert await connects(world, "n1", "n2") == "silence"
        evidence = await world.inject(Partition("one-way", (("n1", "n2"),), mode="reject"))
        assert evidence.verified
        assert await connects(world, "n1", "n2") == "refused"
        await world.inject(Partition("isolate", (("n1", "n2"), ("n2", "n1")), mode="reject"))
        assert await connects(world, "n1", "n2") == "refused", "the reset of n2 must reach n1"
        assert await connects(world, "n3", "n2") == "connected"

    run(play())


def test_other_iptables_rules_are_not_changed(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> None:
        node = inside(world, "n1")
        shell = node.remote
        table = "iptables-legacy"
        added = await shell.run(
            f"{table} -N OTHERS && {table} -A OTHERS -p icmp -j DROP && {table} -A INPUT -j OTHERS"
        )
        assert added.status == 0, added
        before = (await shell.run(f"{table} -S")).output
        await world.inject(Partition("isolate", across(("n1",))))
        during = (await shell.run(f"{table} -S")).output
        await world.inject(HealPartition())
        after = (await shell.run(f"{table} -S")).output
        assert before == after
        assert {line for line in during.splitlines() if links.CHAIN not in line} <= set(before.splitlines())
        assert during.count(f"-A {links.CHAIN} ") == 8, "two for each peer: for probes and for other packets"

    run(play())


def test_a_paused_node_can_be_killed(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> None:
        await world.inject(Pause(("n2",)))
        assert (await world.inject(Kill(("n2",)))).verified

    run(play())


def test_a_broken_shell_is_opened_again_and_does_not_affect_the_node(
    world: NodesWorld, run: Run[Any]
) -> None:
    async def play() -> None:
        node = inside(world, "n1")
        shell = node.remote
        first = (await shell.run("echo $$")).output
        with pytest.raises(Exception, match="more than"):
            await shell.run("sleep 5", timeout_s=0.1)
        second = (await shell.run("echo $$")).output
        assert first != second
        assert await node.state() == "running"
        assert await ask(world, "n1", PING) == 200
        assert (await world.inject(Partition("isolate", across(("n1",))))).verified

    run(play())


def test_the_output_of_a_command_cannot_contain_its_delimiter(world: NodesWorld, run: Run[Any]) -> None:
    async def play() -> None:
        shell = inside(world, "n1").remote
        reply = await shell.run(
            "printf '\\nffffffffffffffffffffffffffffffff 0\\nno newline'; echo oops >&2; (exit 7)"
        )
        assert reply.status == 7
        assert reply.output == "\nffffffffffffffffffffffffffffffff 0\nno newlineoops\n"

    run(play())


def test_faults_that_were_not_prepared_are_rejected_with_a_remedy(world: NodesWorld, run: Run[Any]) -> None:
    with pytest.raises(Unsupported, match="not prepared for power"):
        run(world.inject(PowerLoss(("n1",))))


def test_every_supported_fault_has_a_mechanism(world: NodesWorld) -> None:
    assert all(world.support(family).mechanism for family in ("partition", "kill", "pause"))
    for family in FAMILIES:
        found = world.support(family)
        assert found.mechanism or found.remedy, family


def test_a_node_that_cannot_start_is_reported_with_the_end_of_its_log(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", program="raise SystemExit('the disk is on fire')")
    with pytest.raises(NotReady, match=r"n1 does not answer: .*the disk is on fire"):
        world.run(world.start())


def test_a_container_that_another_program_ended_is_named(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", "n2")

    async def play() -> None:
        await world.start()
        address = inside(world, "n2").address
        running = docker.from_env().containers.list(ignore_removed=True)
        [container] = [each for each in running if address in str(each.attrs["NetworkSettings"])]
        container.kill()
        await world.absent()  # notices that the shell in the container has ended
        assert (await world.absent())["n2"].endswith("the container of n2 has stopped (exit status 137)")

    world.run(play())


def test_a_restart_that_fails_is_not_verified(tmp_path: Any) -> None:
    once = (
        "import os\nif os.path.exists('/tmp/once'): raise SystemExit('only once')\nopen('/tmp/once', 'w')\n"
    )
    world = stub_world(tmp_path, "n1", program=once + ANSWERS_PINGS)

    async def play() -> None:
        await world.start()
        assert (await world.inject(Kill(("n1",)))).verified
        evidence = await world.inject(Restart(("n1",)))
        assert not evidence.verified
        assert str(evidence.after["n1"]).startswith("does not answer (")
        assert str(evidence.after["n1"]).endswith("its log ends: only once")

    world.run(play())


def test_a_partition_without_effect_is_not_verified(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", "n2", "n3")

    async def play() -> None:
        await world.start()
        n2 = inside(world, "n2")
        await n2.remote.run("iptables-legacy -I INPUT 1 -p udp -j ACCEPT")
        inert = await world.inject(
            Partition("isolate", (("n1", "n2"), ("n2", "n1"), ("n3", "n2"), ("n2", "n3")))
        )
        assert not inert.verified
        assert inert.after["lost"] == ["n2>n1", "n2>n3"]

    world.run(play())


def test_a_partition_is_not_verified_if_all_links_are_dead(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", "n2", "n3")

    async def play() -> None:
        await world.start()
        deaf = [inside(world, name) for name in world.nodes]
        for node in deaf:
            await node.remote.run(
                "; ".join(f"iptables-legacy -A INPUT -p udp -s {other.address} -j DROP" for other in deaf)
            )
        evidence = await world.inject(Partition("one-way", (("n1", "n2"),)))
        assert evidence.before["carried"] == evidence.after["carried"] == 0
        assert not evidence.verified
        assert not (await world.inject(HealPartition())).verified

    world.run(play())


def test_the_probes_of_the_harness_are_not_counted(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", "n2", "n3")
    cut = Partition("one-way", (("n1", "n2"),))

    async def play() -> None:
        await world.start()
        await world.inject(cut)
        assert (await world.inject(HealPartition())).fired == 0
        await world.inject(cut)
        for _ in range(3):
            await inside(world, "n1").remote.run(f"echo x >/dev/udp/{world.node('n2').address}/9")
        assert (await world.inject(Partition("one-way", (("n2", "n1"),)))).fired == 3
        await inside(world, "n2").remote.run(f"echo x >/dev/udp/{world.node('n1').address}/9")
        assert (await world.inject(HealPartition())).fired == 1
        assert (await world.inject(HealPartition())).fired == 0

    world.run(play())


def test_a_partition_includes_ipv6(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    create_network: Any = docker.APIClient.create_network

    def with_ipv6(client: Any, name: str, **options: Any) -> Any:
        options["ipam"]["Config"].append({"Subnet": f"fd73:756e:{secrets.randbelow(1 << 16):x}::/64"})
        return create_network(client, name, enable_ipv6=True, **options)

    monkeypatch.setattr(docker.APIClient, "create_network", with_ipv6)
    world = stub_world(tmp_path, "n1", "n2", "n3")
    listens = "grep -q ':1F4A .*:0000 0A' /proc/net/tcp6"
    listen = "import socket; socket.create_server(('::', 8010), family=socket.AF_INET6).accept()"

    async def sh(node: str, command: str) -> Reply:
        return await inside(world, node).remote.run(command)

    async def settled(node: str) -> str:
        """The node's link-local address, as soon as the kernel has verified that it is unique (flag 0x40)."""
        await sh(node, "while grep -q -E ' [4c]0 +eth0' /proc/net/if_inet6; do sleep 0.05; done")
        addresses = (await sh(node, "cat /proc/net/if_inet6")).output.splitlines()
        digits = next(
            line.split()[0] for line in addresses if line.startswith("fe80") and line.endswith("eth0")
        )
        return ":".join(digits[index : index + 4] for index in range(0, 32, 4))

    async def reaches(source: str, destination: str, address: str) -> bool:
        await sh(
            destination,
            f'( timeout 5 python3 -c "{listen}" >/dev/null 2>&1 & ); until {listens}; do sleep 0.02; done',
        )
        connect = f"import socket; socket.create_connection(('{address}%eth0', 8010), 0.5)"
        reached = (await sh(source, f'python3 -c "{connect}"')).status == 0
        await sh(destination, f"pkill -f create_server; while {listens}; do sleep 0.02; done")
        return reached

    async def play() -> None:
        await world.start()
        addresses = {node: await settled(node) for node in world.nodes}
        n2 = addresses["n2"]
        assert await reaches("n1", "n2", n2)
        assert (await world.inject(Partition("one-way", (("n1", "n2"),)))).verified
        assert not await reaches("n1", "n2", n2)
        assert await reaches("n3", "n2", n2)
        assert (await world.inject(HealPartition())).verified
        assert await reaches("n1", "n2", n2)

    world.run(play())
