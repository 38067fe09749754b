"""What only containers can show about faults: their rules, their shells, and faults that miss. tests/conformance has the rest."""

import secrets
import socket
from collections.abc import Callable, Iterator
from ipaddress import IPv6Address
from typing import Any

import docker
import pytest
from docker_nodes import ANSWERS_PINGS, share, stub_world
from scenes import scene

from sunder.harness.core.spec.running_world import Unsupported
from sunder.harness.worlds.nodes.mechanisms import links
from sunder.harness.worlds.nodes.node import NotReady
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.base import Link
from sunder.nemeses.fault import FAMILIES, HealPartition, Kill, Partition, Pause, PowerLoss, Restart, Resume

pytestmark = pytest.mark.docker

NODES = ("n1", "n2", "n3")


@pytest.fixture(scope="module")
def on_shared_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., None]]:
    world = stub_world(tmp_path_factory.mktemp("world"), *NODES)
    yield from share(world, HealPartition(), Resume(NODES), Restart(NODES))


def across(left: tuple[str, ...]) -> tuple[Link, ...]:
    return tuple((a, b) for a in NODES for b in NODES if (a in left) != (b in left))


async def connects(world: NodesWorld, source: str, destination: str, address: str = "") -> str:
    """The result of a TCP connection between two nodes: `connected`, `refused` or `silence`."""
    address = address or world.node(destination).address
    reply = await world.node(source).remote.run(f"timeout 2 bash -c 'exec 3<>/dev/tcp/{address}/8000'")
    return {0: "connected", 1: "refused", 124: "silence"}[reply.status]


@scene("on_shared_nodes")
async def test_paused_and_dead_nodes_have_no_metrics(world: NodesWorld) -> None:
    await world.inject(Pause(("n2", "n3")))
    assert (await world.inject(Kill(("n3",)))).verified, "a paused node can be killed"
    assert [await world.scrape(node) for node in NODES] == [b"", None, None]


@scene("on_shared_nodes")
async def test_a_partition_does_not_affect_clients(world: NodesWorld) -> None:
    everything = tuple((a, b) for a in NODES for b in NODES if a != b)
    evidence = await world.inject(Partition("custom", everything))
    assert evidence.verified
    assert evidence.after["carried"] == 0
    assert not (await world.cluster_state()).silent
    assert not (await world.inject(Partition("custom", everything))).verified, "nothing has changed"


@scene("on_shared_nodes")
async def test_drop_is_silent_and_reject_answers_with_a_reset(world: NodesWorld) -> None:
    assert await connects(world, "n1", "n2") == "connected"
    await world.inject(Partition("one-way", (("n1", "n2"),), mode="drop"))
    assert await connects(world, "n1", "n2") == "silence"
    evidence = await world.inject(Partition("one-way", (("n1", "n2"),), mode="reject"))
    assert evidence.verified
    assert await connects(world, "n1", "n2") == "refused"
    await world.inject(Partition("isolate", (("n1", "n2"), ("n2", "n1")), mode="reject"))
    assert await connects(world, "n1", "n2") == "refused", "the reset of n2 must reach n1"
    assert await connects(world, "n3", "n2") == "connected"


@scene("on_shared_nodes")
async def test_other_iptables_rules_are_not_changed(world: NodesWorld) -> None:
    node = world.node("n1")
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
    assert during.count(f"-A {links.CHAIN} ") == 4, "two for each peer: for probes and for other packets"


@scene("on_shared_nodes")
async def test_faults_that_were_not_prepared_are_rejected_with_a_remedy(world: NodesWorld) -> None:
    with pytest.raises(Unsupported, match="not prepared for power"):
        await world.inject(PowerLoss(("n1",)))
    assert all(each.mechanism or each.remedy for each in map(world.support, FAMILIES))


def test_a_node_that_cannot_start_is_reported_with_the_end_of_its_log(tmp_path: Any) -> None:
    world = stub_world(tmp_path, "n1", program="raise SystemExit('the disk is on fire')")
    with pytest.raises(NotReady, match=r"n1 does not answer: .*the disk is on fire"):
        world.run(world.start())


def test_a_failed_restart_and_a_container_that_another_program_ended_are_explained(tmp_path: Any) -> None:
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

        address = world.node("n1").address
        running = docker.from_env().containers.list(ignore_removed=True)
        [container] = [each for each in running if address in str(each.attrs["NetworkSettings"])]
        container.kill()
        await world.absent()  # notices that the shell in the container has ended
        assert (await world.absent())["n1"].endswith("the container of n1 has stopped (exit status 137)")

    world.run(play())


@scene("on_shared_nodes")
async def test_a_partition_without_effect_is_not_verified(world: NodesWorld) -> None:
    n2 = world.node("n2")
    await n2.remote.run("iptables-legacy -I INPUT 1 -p udp -j ACCEPT")
    inert = await world.inject(Partition("isolate", (("n1", "n2"), ("n2", "n1"), ("n3", "n2"), ("n2", "n3"))))
    await n2.remote.run("iptables-legacy -D INPUT -p udp -j ACCEPT")
    assert not inert.verified
    assert inert.after["lost"] == ["n2>n1", "n2>n3"]


@scene("on_shared_nodes")
async def test_a_partition_is_not_verified_if_all_links_are_dead(world: NodesWorld) -> None:
    sources = ",".join(world.node(name).address for name in NODES)
    for name in NODES:
        await world.node(name).remote.run(f"iptables-legacy -A INPUT -p udp -s {sources} -j DROP")
    cut = await world.inject(Partition("one-way", (("n1", "n2"),)))
    healed = await world.inject(HealPartition())
    for name in NODES:
        await world.node(name).remote.run(f"iptables-legacy -D INPUT -p udp -s {sources} -j DROP")
    assert cut.before["carried"] == cut.after["carried"] == 0
    assert not cut.verified and not healed.verified


@scene("on_shared_nodes")
async def test_the_probes_of_the_harness_are_not_counted(world: NodesWorld) -> None:
    cut = Partition("one-way", (("n1", "n2"),))
    await world.inject(cut)
    assert (await world.cluster_state()).lost == ("n1>n2",)
    assert (await world.inject(HealPartition())).fired == 0
    await world.inject(cut)
    for _ in range(3):
        await world.node("n1").remote.run(f"echo x >/dev/udp/{world.node('n2').address}/9")
    assert (await world.inject(Partition("one-way", (("n2", "n1"),)))).fired == 3
    await world.node("n2").remote.run(f"echo x >/dev/udp/{world.node('n1').address}/9")
    assert (await world.inject(HealPartition())).fired == 1
    assert (await world.inject(HealPartition())).fired == 0


def test_a_partition_includes_ipv6(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    create_network: Any = docker.APIClient.create_network

    def with_ipv6(client: Any, name: str, **options: Any) -> Any:
        options["ipam"]["Config"].append({"Subnet": f"fd73:756e:{secrets.randbelow(1 << 16):x}::/64"})
        return create_network(client, name, enable_ipv6=True, **options)

    monkeypatch.setattr(docker.APIClient, "create_network", with_ipv6)
    server = "http.server.ThreadingHTTPServer"
    world = stub_world(
        tmp_path,
        *NODES,
        program=ANSWERS_PINGS.replace(server, f"{server}.address_family = {socket.AF_INET6}; {server}"),
    )

    async def play() -> None:
        await world.start()
        for name in NODES:  # the flag 0x40 stays until the kernel has verified that an address is unique
            await world.node(name).remote.run(
                "while grep -qE ' [4c]0 +eth0' /proc/net/if_inet6; do sleep 0.05; done"
            )
        local = await world.node("n2").remote.run("grep '^fe80.*eth0' /proc/net/if_inet6")
        address = f"{IPv6Address(int(local.output.split()[0], 16))}%eth0"
        assert await connects(world, "n1", "n2", address) == "connected"
        assert (await world.inject(Partition("one-way", (("n1", "n2"),)))).verified
        assert await connects(world, "n1", "n2", address) != "connected"
        assert await connects(world, "n3", "n2", address) == "connected"
        assert (await world.inject(HealPartition())).verified
        assert await connects(world, "n1", "n2", address) == "connected"

    world.run(play())
