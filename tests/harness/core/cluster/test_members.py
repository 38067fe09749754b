"""Nodes leave the cluster of a user's database, and join it again."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest
import simulated_time
from building import open_cluster, program_of
from virtual_world import VirtualWorld
from waiting import until

import sunder
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.cluster import membership
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.nemeses.fault import Evidence, Join, Leave, Replace, SettleRing
from sunder.nemeses.membership import TOO_FEW


class Running:
    """A node whose program does nothing."""

    address, endpoint = "10.0.0.1", ("10.0.0.1", 80)

    def __init__(self, name: str = "") -> None:
        self.name = name
        self.done: list[str] = []
        self.wipe, self.prepare_to_join, self.launch = map(self.noted, ("wipe", "change", "launch"))

    def noted(self, what: str) -> Any:
        async def note(*_: Any) -> None:
            self.done.append(what)

        return note

    async def state(self) -> str:
        return "running"

    async def recovers(self) -> str:
        return ""

    async def unready(self) -> str:
        return ""


def cluster_of(database: sunder.Database, nodes: dict[str, Any]) -> RunningCluster:
    """Returns a cluster of these nodes, in a world that ignores faults."""
    return open_cluster(database, VirtualWorld(tuple(nodes), lambda _: Evidence(True, "", 0, 0), nodes))


class OwnMembership(sunder.Membership):
    def leave(self, _: RunningCluster, node: sunder.Node) -> None:
        if not self.database.refuses:
            self.database.listed.discard(node.name)

    def join(self, _: RunningCluster, node: sunder.Node) -> None:
        self.database.listed.add(node.name)

    def joined(self, _: RunningCluster, node: sunder.Node) -> None:
        if self.database.refuses:
            raise RuntimeError("no quorum")
        self.database.copied.add(node.name)

    def members(self, _: RunningCluster) -> set[str]:
        return self.database.listed


class Database(sunder.Database):
    """A database that lists its members, and can forget to copy data to a new one."""

    client = sunder.Client
    timing = sunder.Timing(restart_seconds=1.0)
    membership = OwnMembership()

    def __init__(self) -> None:
        self.listed, self.copied, self.refuses = {"n1", "n2"}, set[str](), False


Inject = Callable[[Any], Awaitable[bool]]


@pytest.mark.parametrize("state", ["dead", "paused", "silent"])
def test_changes_wait_for_a_majority(state: str) -> None:
    async def answer() -> str:
        if state == "silent":
            raise NodeProblem("the machine does not answer")
        return state

    async def main() -> None:
        nodes: dict[str, Any] = {name: Running(name) for name in ("n1", "n2", "n3")}
        changed = cluster_of(Database(), nodes).membership
        nodes["n3"].state = answer
        assert not (await changed.inject(Replace("n1", "n1"))).verified, "only n2 would run"
        assert (await changed.inject(SettleRing())).verified, "there is nothing to change"
        assert (await changed.inject(Leave("n2"))).verified, "n1 and n2 are a majority"
        assert (await changed.inject(SettleRing())).after["refused"] == TOO_FEW
        del nodes["n3"].state
        assert (await changed.inject(SettleRing())).verified

    asyncio.run(main())


def test_a_change_without_a_majority_does_not_delay_the_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "PATIENCE_S", 600.0)

    async def dead() -> str:
        return "dead"

    async def scene(database: Database, inject: Inject) -> None:
        database.refuses = True
        assert not await inject(Leave("n1"))

    monkeypatch.setattr(Running, "state", lambda _: dead())
    play(scene)


def play(scene: Callable[[Database, Inject], Awaitable[None]], database: Any = None) -> Running:
    """Runs a scene with a function that injects faults, and says whether they were verified. Returns the node n2."""
    nodes: dict[str, Any] = {name: Running(name) for name in ("n1", "n2")}

    async def main() -> None:
        cluster = cluster_of(database or Database(), nodes)
        changing: Any = cluster.database
        changed = cluster.membership

        async def inject(fault: Any) -> bool:
            return (await changed.inject(fault)).verified

        await scene(changing, inject)

    asyncio.run(main())
    return nodes["n2"]


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "PATIENCE_S", 0.0)


def test_a_node_has_left_only_if_the_database_does_not_list_it_any_more() -> None:
    async def scene(database: Database, inject: Inject) -> None:
        database.refuses = True
        assert not await inject(Leave("n2"))
        database.refuses = False
        assert await inject(Leave("n2"))
        assert "n2" not in database.listed

    play(scene)


def test_a_change_that_failed_is_completed_later() -> None:
    async def scene(database: Database, inject: Inject) -> None:
        database.refuses = True
        assert not await inject(Leave("n2"))
        database.refuses = False
        assert await inject(SettleRing())
        assert (database.listed, database.copied) == ({"n1", "n2"}, {"n2"})

    assert play(scene).done == ["wipe", "change", "launch"]


def test_a_node_that_could_not_leave_leaves_before_it_joins() -> None:
    async def scene(database: Database, inject: Inject) -> None:
        database.refuses = True
        assert not await inject(Leave("n2"))
        database.refuses = False
        assert await inject(Join("n2"))

    assert play(scene).done == ["wipe", "change", "launch"]


def test_another_node_confirms_that_a_node_has_joined() -> None:
    asked: list[str] = []

    class AskedMembership(OwnMembership):
        def members(self, cluster: RunningCluster) -> set[str]:
            asked.append(cluster.members[0].name)
            return self.database.listed

    class Asked(Database):
        membership = AskedMembership()

    async def scene(_: Database, inject: Inject) -> None:
        assert await inject(Leave("n1"))
        assert await inject(Join("n1"))

    play(scene, Asked())
    assert asked == ["n2", "n2"]


class FollowingMembership(sunder.Membership):
    def leave(self, cluster: RunningCluster, node: sunder.Node) -> None: ...

    def join(self, cluster: RunningCluster, node: sunder.Node) -> None: ...


class Following(sunder.Database):
    """A database whose nodes join the first node that they know."""

    client = sunder.Client
    port = 80
    membership = FollowingMembership()

    def command(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> str:
        return f"join {nodes[0].name}"


def test_the_first_node_can_join_the_others() -> None:
    commands: list[Any] = []

    async def change(addresses: dict[str, str], number: int) -> None:
        joining = program_of(Following(), "n1", {"n1": "10.0.0.1"}).joining
        assert joining is not None
        commands.append(joining(addresses, number).command)

    async def main() -> None:
        nodes: dict[str, Any] = {name: Running(name) for name in ("n1", "n2")}
        nodes["n1"].prepare_to_join = change
        inject = cluster_of(Following(), nodes).change_members
        assert (await inject(Leave("n1"))).verified
        assert (await inject(Join("n1"))).verified

    asyncio.run(main())
    assert commands == ["join n2"]


def test_a_node_that_joined_gets_its_data_even_if_the_first_attempt_fails() -> None:
    async def scene(database: Database, inject: Inject) -> None:
        assert await inject(Leave("n2"))
        database.refuses = True
        assert not await inject(Join("n2"))
        database.refuses = False
        assert await inject(SettleRing())
        assert database.copied == {"n2"}

    assert play(scene).done.count("wipe") == 1, "the node may have guaranteed something since it joined"


@pytest.mark.parametrize("is_frozen", [True, False])
def test_changes_are_sent_to_a_member_that_serves_clients(is_frozen: bool) -> None:
    async def choose(cluster: RunningCluster) -> str:
        return cluster.members[0].name

    async def starting() -> str:
        await asyncio.sleep(60 if is_frozen else 0)
        return "the port is closed"

    async def main() -> None:
        nodes: dict[str, Any] = {name: Running(name) for name in ("n1", "n2")}
        cluster = cluster_of(Database(), nodes)
        nodes["n1"].unready = starting
        assert await cluster.change(choose) == "n2"
        del nodes["n1"].unready
        assert await cluster.change(choose) == "n1"

    simulated_time.run(main())


def test_a_change_waits_until_an_earlier_one_has_ended() -> None:
    """The earlier one took too long, and its thread still changes the database."""
    done: list[str] = []
    may_end = threading.Event()

    def restore(_: RunningCluster, backup: str) -> None:
        done.append(f"begin {backup}")
        may_end.wait()
        done.append(f"end {backup}")

    async def main() -> None:
        cluster = cluster_of(Database(), {"n1": Running("n1")})
        first = asyncio.create_task(cluster.change(restore, "first"))
        await until(lambda: done)
        first.cancel()
        second = asyncio.create_task(cluster.change(restore, "second"))
        await asyncio.wait([second], timeout=0.1)  # a longer wait gives the same result
        may_end.set()
        await second

    asyncio.run(main())
    assert done == ["begin first", "end first", "begin second", "end second"]
