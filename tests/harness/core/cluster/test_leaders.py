"""Tests how sunder finds the leader of a database, and how clients follow it."""

import asyncio
import socket
from typing import Any, ClassVar
from unittest.mock import patch

import pytest
import simulated_time
from building import open_cluster, problems_of
from scenes import Scene, scene
from virtual_world import VirtualWorld
from waiting import until

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import database_of
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster import cluster as clusters
from sunder.harness.worlds.nodes.programs import Programs
from sunder.workloads.connection import Definite, Indefinite


class Replicated(sunder.Client):
    """A client whose nodes give the answers in `says`. A node without an entry does not answer."""

    port = 1
    timeout_seconds = 0.2
    follow_leader = "all"
    says: ClassVar[dict[str, Any]] = {}

    async def open(self, node: sunder.Node) -> None:
        self.node = node.name

    async def leader(self) -> Any:
        return self.says[self.node]

    async def read(self, key: str) -> str:
        return f"{key} on {self.node}"

    async def write(self, key: str, value: int) -> None:
        raise ConnectionResetError


class Misspelt(Replicated):
    async def leader(self) -> Any:
        return self.role  # type: ignore[attr-defined]


async def begin(
    client: type[sunder.Client], workload: str = "register", **options: Any
) -> clusters.RunningCluster:
    """Returns a cluster of three nodes that looks for its leader. It does not wait for one, and writes nothing."""

    class Eager(sunder.Database):
        replication = sunder.Replication(read_every_node=False)

        async def formed(self, cluster: sunder.Cluster) -> bool:
            return True

    cluster = open_cluster(type("Toy", (Eager,), {"client": client})(**options), VirtualWorld(), workload)
    await cluster.begin()
    return cluster


class Slow(Replicated):
    closed: ClassVar[list[str]] = []

    async def close(self) -> None:
        await asyncio.sleep(0.01)
        self.closed.append(self.node)


def test_the_connections_that_look_for_the_leader_are_closed_at_the_end() -> None:
    async def main() -> None:
        Replicated.says.update(n1=True, n2=False, n3=False)
        cluster = await begin(Slow)
        await until(lambda: cluster.leader)

    simulated_time.run(main())
    assert sorted(Slow.closed) == ["n1", "n2", "n3"]


async def say(**answers: Any) -> None:
    """Changes what the nodes answer, and waits until the cluster has asked all of them."""
    Replicated.says.clear()
    Replicated.says.update(answers)
    await asyncio.sleep(6)  # longer than any pause between two questions


def play(test: Scene) -> None:
    async def main() -> None:
        await test(await begin(Replicated))

    Replicated.says.clear()
    with patch.object(sunder.Timing, "formation_seconds", 0):  # these clients cannot write a canary
        simulated_time.run(main())


@scene(play)
async def test_the_leader_is_the_node_that_was_named_last(cluster: clusters.RunningCluster) -> None:
    found: list[str] = []
    for answers in (
        {"n1": False, "n2": False, "n3": None},
        {"n1": True, "n2": False, "n3": False},
        {"n2": False, "n3": False},  # n1 hangs
        {"n2": True, "n3": False},
        # n1 answers again, but does not know that n2 is the leader.
        {"n1": True, "n2": True, "n3": False},
        {"n1": False, "n2": True, "n3": False},
        {"n1": "n3", "n2": "10.0.0.3", "n3": False},
        {"n1": "elsewhere", "n2": False, "n3": False},
        {"n1": "10.0.0.2:8300", "n2": False, "n3": False},
    ):
        await say(**answers)
        found.append(cluster.leader.name if cluster.leader else "")
    assert found == ["", "n1", "", "n2", "n2", "n2", "n3", "", "n2"]


@scene(play)
async def test_administrative_requests_go_to_a_node_that_answers(cluster: clusters.RunningCluster) -> None:
    await say(n1=True, n2="n1", n3="n1")
    assert [node.name for node in cluster.members] == ["n1", "n2", "n3"]
    assert (await cluster.connect()).node == "n1"
    await say(n2="n1", n3="n1")  # n1 is dead, and the others do not know it yet
    assert [node.name for node in cluster.members] == ["n2", "n3", "n1"]
    assert (await cluster.connect()).node == "n2"


def test_administrative_requests_avoid_a_frozen_node_before_its_time_limit() -> None:
    class Frozen(Replicated):
        timeout_seconds = 60

        async def leader(self) -> Any:
            return await asyncio.sleep(60) if self.says[self.node] == "frozen" else self.says[self.node]

    async def main() -> None:
        Replicated.says.update(n1=True, n2="n1", n3="n1")
        cluster = await begin(Frozen)
        await until(lambda: cluster.leader)
        Replicated.says["n1"] = "frozen"
        await until(lambda: cluster.members[0].name != "n1")
        assert [(await cluster.connect()).node, cluster.leader.name] == ["n2", "n1"]

    simulated_time.run(main())


@scene(play)
async def test_a_fault_does_not_close_the_clients_of_a_membership_change(
    cluster: clusters.RunningCluster,
) -> None:
    closed: list[str] = []

    class Closing(Replicated):
        user = "watcher"

        async def close(self) -> None:
            if self.user != "watcher":
                closed.append(self.user)

    ended = asyncio.Event()

    async def join(cluster: clusters.RunningCluster) -> list[str]:
        (await cluster.connect()).user = "join"
        await ended.wait()
        return [*closed]

    async def inject(cluster: clusters.RunningCluster) -> None:
        (await cluster.connect()).user = "fault"

    cluster.client = Closing
    joining = asyncio.create_task(cluster.change(join))
    await asyncio.sleep(0.01)
    await cluster.call(inject)
    ended.set()
    assert await joining == ["fault"]
    assert closed == ["fault", "join"]


@scene(play)
async def test_a_leader_that_is_not_a_node_is_reported(cluster: clusters.RunningCluster) -> None:
    await say(n1="10.0.0.4:8300", n2=None, n3="")
    assert "n1: `leader` returned '10.0.0.4:8300', but no node has this" in cluster.missing_leader


@scene(play)
async def test_a_client_follows_the_leader_but_stays_while_its_node_says_that_it_leads(
    cluster: clusters.RunningCluster,
) -> None:
    db = DriverConnection(Replicated, cluster.leaders.choose_node)
    with pytest.raises(Definite, match="no node says that it leads"):
        await db.perform("get", "k", None)
    await say(n1=True, n2=False)
    assert (db.node, await db.perform("get", "k", None)) == ("n1", ["k on n1"])
    await say(n1=True, n2=True)
    assert (db.node, await db.perform("get", "k", None)) == ("n1", ["k on n1"])
    with pytest.raises(Indefinite):
        await db.perform("put", "k", 1)
    assert (db.node, await db.perform("get", "k", None)) == ("n2", ["k on n2"])
    await say(n1=True, n2=False)
    assert (db.node, await db.perform("get", "k", None)) == ("n1", ["k on n1"])


@pytest.mark.parametrize(("share", "nodes"), [("none", "2222222"), ("half", "1112312"), ("all", "1111112")])
@scene(play)
async def test_users_choose_how_many_clients_follow_the_leader(
    _: clusters.RunningCluster, share: str, nodes: str
) -> None:
    await say(n1=True, n2=False, n3=False)
    cluster = await begin(Replicated, follow_leader=share)
    # Client 4 continues as client 14 after an operation without an answer.
    processes = ("0", "1", "2", "14", "5", "reader", "reader-n2")
    connections = [cluster.open_connection("register", "n2", process) for process in processes]
    assert "".join(each.node[1] for each in connections) == nodes


@scene(play)
async def test_a_client_keeps_its_number_when_it_connects_again(_: clusters.RunningCluster) -> None:
    numbers: list[int] = []

    class Named(Replicated):
        async def open(self, node: sunder.Node) -> None:
            await super().open(node)
            numbers.append(self.number)

    await say(n1=True, n2=False, n3=False)
    cluster = await begin(Named)
    numbers.clear()
    # Client 4 continues as client 14 after an operation without an answer.
    for client in ("4", "14", "reader-n2", "reader-n3"):
        connection = cluster.open_connection("register", "n2", client)
        with pytest.raises(Indefinite):
            await connection.perform("put", "k", 1)
        await connection.perform("get", "k", None)
    assert numbers[:4] == [4] * 4
    assert len({*numbers[4:]}) == 2 and min(numbers[4:]) >= 10
    both = await begin(Named, "register,set")
    numbers.clear()
    for workload in ("register", "set"):
        connection = both.open_connection(workload, "n2", "4")
        await connection.perform("get", "k", None)
    assert len({*numbers}) == 2


@scene(play)
async def test_a_standby_may_have_no_open_port(_: clusters.RunningCluster) -> None:
    class Pair(sunder.Database):
        client = Replicated
        packages = ("pair",)
        replication = sunder.Replication(standbys_serve=False)

    async def problem(system: sunder.Cluster, node: str) -> str:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
        ready = Programs(system, sunder.Docker(), system.database).build(node, {node: "127.0.0.1"}).ready
        return await ready("127.0.0.1", port)

    system = open_cluster(Pair(), VirtualWorld())
    assert not await problem(system, "n1")
    await say(n1=True)
    await system.begin()
    assert not await problem(system, "n2")
    assert "does not accept" in await problem(system, "n1")
    await say()
    await until(lambda: not (system.leader_name))
    assert "does not accept" in await problem(system, "n2")
    assert not any("standbys" in each for each in problems_of(Pair()))
    Pair.client = sunder.Client
    assert any("standbys" in each for each in problems_of(Pair()))


@scene(play)
async def test_a_test_begins_when_a_node_answers_a_read(_: clusters.RunningCluster) -> None:
    asked: list[str] = []

    class Electing(sunder.Client):
        async def open(self, node: sunder.Node) -> None:
            self.node = node.name

        async def read(self, key: str) -> None:
            asked.append(self.node)
            if key != "ready":
                asked.pop()
                raise NameError(key)  # so that no canary is written
            if len(asked) < 5:
                raise ConnectionError("there is no leader yet")

        async def write(self, key: str, value: int) -> None: ...

    await open_cluster(database_of(Electing)(), VirtualWorld()).begin()
    assert asked == ["n1", "n2", "n3", "n1", "n2"]


@pytest.mark.parametrize("wrong", [{"follow_leader": "all"}, {"follow_leader": "some", "leader": max}])
def test_clients_can_only_follow_a_leader_that_they_can_find(wrong: dict[str, Any]) -> None:
    with pytest.raises(UsageError, match="use none, half, all, and write a method `leader`"):
        type("Client", (sunder.Client,), wrong)


@pytest.mark.parametrize(
    ("kind", "said", "problem"),
    [
        (Misspelt, True, r"`leader` cannot work: AttributeError: .*'role'.* \(test_leaders\.py, line \d+\)"),
        (
            Replicated,
            1.5,
            r"leader\(\) returned 1\.5, but should return True if this node leads, or the name",
        ),
    ],
)
@scene(play)
async def test_a_mistake_in_the_method_leader_is_reported_at_once(
    _: clusters.RunningCluster, kind: type[sunder.Client], said: Any, problem: str
) -> None:
    Replicated.says["n1"] = said
    with pytest.raises(UsageError, match=problem):
        await open_cluster(database_of(kind)(), VirtualWorld()).begin()
