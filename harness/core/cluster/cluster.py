"""The running nodes of a database, the connections to them, and their leader."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import aclosing, closing, suppress
from contextvars import ContextVar
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.core.cluster.connection import DriverConnection
from sunder.harness.core.cluster.controls import prove_clients, prove_connections
from sunder.harness.core.cluster.formation import Formation
from sunder.harness.core.cluster.members import Members
from sunder.harness.core.cluster.patience import Patience
from sunder.harness.core.cluster.streams import Streams
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Client, Node, has_leader, has_method
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.parts import Deployment, Releases, Replication
from sunder.harness.core.spec.running_world import CountCallers, NodeControl, Unsupported, Use
from sunder.harness.core.spec.test import Test
from sunder.history.controls import Controls
from sunder.history.op import READER
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault
from sunder.workloads import find_workload
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.several import parts_of

CLOSE_S = 1.0
POLL_S = 0.25
"""The time between two requests that ask a node for the current leader."""
REST_S = 1.0
"""Replaces `POLL_S` if a leader is known and the clients do not follow it."""
CALM_S = 30.0
"""Replaces `REST_S` in runs without faults, because the leader rarely changes there."""
LATE_S = 1.0
"""The time after which administrative requests go to other nodes, if a node does not answer. Clients may wait longer."""

OPERATOR = "operator"
"""The name of the caller in sunder's own requests."""

_open = ContextVar[list[Client]]("open", default=[])  # noqa: B039  only functions outside of `call` share the default
"""The clients that the current call of a user's function has opened. Several functions may run at the same time."""
LEADERS_MAX = 5_000


class RunningCluster(Cluster):
    """Implements `sunder.Cluster` for the user's methods, and `ClusterView` for the world.

    If the client has a method `leader`, sunder regularly asks every node which node leads. Nodes that do not answer are
    ignored. If the nodes name several leaders, the one that was named last counts, because a paused or isolated leader
    may not know that it was replaced.
    """

    @classmethod
    def open(cls, test: Test, folder: Path | None = None) -> RunningCluster:
        """Prepares the nodes of a test. They start with `world.start`. `folder` is for their logs."""
        cluster = cls(test)
        cluster.world = test.world.open(cluster, folder)
        return cluster

    def __init__(self, test: Test) -> None:
        self.database: Database = test.database
        self.client = test.database.client
        has_old_data = (
            test.world.finds_running_nodes(self.database) or not Deployment.of(self.database).isolated
        )
        self.suffix = f"-{int(time.time())}" if has_old_data else ""
        """The suffix of all keys. It keeps a run from seeing the values of an earlier run."""
        self.software: Mapping[str, str] = {}
        """The versions of the tested software by name, or the digests of its images. Empty until the nodes run."""
        self.formation = Formation(self)
        self.patience = Patience(self)
        self.controls = Controls()
        self.membership = Members(self)
        self.streams = Streams()
        self.stash = {}
        self._drained: dict[Any, list[Any]] = {}
        self.understood = set[str]()
        """The methods of the client that have returned a correct answer."""
        self.served = set[str]()
        """All nodes, except those that were silent or had exited before the first fault, and have served no client since."""
        self._has_begun = False
        self.backup: Any = None
        """The latest backup, until it is restored."""
        self.restored: list[Any] = []
        """The backups that have been restored."""
        self.canary_numbers = count()
        self.observed: dict[tuple[str, str], tuple[object, object]] = {}
        """Maps the family and the node of each active fault of the user to what `observe` returned before and during it."""
        self.unusable = set[str]()
        """The nodes that have left the cluster, or that are leaving or joining it."""
        self._changing = asyncio.Lock()
        self._named: dict[str, str] = {}
        """Maps each node to the leader that it names. The nodes whose answers changed most recently come last."""
        self.leaders: list[tuple[int, str]] = []
        """The times at which the nodes have named a new leader, for the report."""
        self._silent: set[str] = set()
        """The nodes that did not answer the last request."""
        self._late: set[str] = set()
        """The nodes that have not answered the current request within LATE_S, and those in `_silent`."""
        self._problems: dict[str, str] = {}
        """Maps nodes to the reason why their latest answer names no leader."""
        self._mistake: UsageError | None = None
        self._is_leader_wanted = asyncio.Event()
        self._watching: list[asyncio.Task[None]] = []

    @property
    def test(self) -> Test:
        return self.database.test

    async def begin(self) -> None:
        self._has_begun = True
        watched = self.world.nodes if has_leader(self.client) else ()
        self._watching = [asyncio.create_task(self._watch(name)) for name in watched]
        self.software = await self._find_software()
        await self.formation.begin()
        await prove_clients(self)

    async def prove_connections(self, count: CountCallers) -> None:
        await prove_connections(self, count)

    async def _find_software(self) -> Mapping[str, str]:
        database = self.database
        if Releases.of(database).software:
            return Releases.of(database).software
        if Releases.of(database).release:
            return {database.name: Path(Releases.of(database).release).name}
        try:
            nodes = [*map(self.running, self.world.nodes)]
        except Unsupported:
            return {}
        found = await concurrently(node.software(database.packages) for node in nodes)
        return {name: version for each in found for name, version in each.items()}

    async def explain_obstacle(self, node: Node) -> str:
        with closing(self.connection_to(lambda _: node)) as connection:
            return await connection.ready()

    async def is_standby(self, name: str) -> bool:
        if Replication.of(self.database).standbys_serve:
            return False
        if not self._has_begun:  # no leader is known yet, and `formed` waits for one
            return True
        return self.leader_name not in ("", name) and await self.running(name).state() != "dead"

    # Connections

    def route(
        self, workload: str, node: str, process: str
    ) -> tuple[str, Callable[[Node | None], Node | None]]:
        test, share = self.test, self.client.follow_leader
        find: Callable[[str], Node] = self.node
        if share != "none" and find_workload(workload).needs_leader:
            share = "all"
        elif process.startswith(f"{READER}-"):
            share = "none"
        elif test.world.has_service:
            share, find = "none", self.service
        elif share == "half" and process.isdecimal():
            number = int(process) % test.concurrency
            share = "all" if follows_leader(test, number) else "none"
            node = self.world.nodes[number % len(self.world.nodes)]
        return node, (lambda _: find(node)) if share == "none" else self.choose_leader_node

    def open_connection(
        self, workload: str, node: str, process: str, slot: int = 0, *, pads: bool = True
    ) -> DriverConnection:
        """Returns the connection of a process that belongs to this node. Workers have numbers, and others have names.

        Without `pads`, values pass unchanged even in a run with large values.
        """
        test = self.test
        # After an operation without an answer, the client continues under a new process number, but with the same node.
        number = int(process) % test.concurrency if process.isdecimal() else None
        node, choose = self.route(workload, node, process)
        # A worker has a connection for each of its workloads, and each connection needs a number of its own.
        workloads = [part.name for part in parts_of(test.workload)]
        first = test.concurrency * (slot + (workloads.index(workload) if workload in workloads else 0))
        connect = partial(
            DriverConnection,
            self.world.host(self.client, "checks" if number is None else "load"),
            choose,
            partial(self.world.transport, client=process),
            workload=workload,
            drained=self._drained,
            understood=self.understood,
            suffix=self.suffix,
            value_bytes_max=test.value_bytes_max if pads else 0,
        )
        if number is None:
            return connect()
        has_streams = find_workload(workload).watches and has_method(self.client, "stream")
        # Faults on clients find the worker of a connection as its number modulo the concurrency.
        for_streams = partial(connect, number=test.concurrency * len(workloads) + first + number)
        watcher = self.streams.get_watcher(number, node, for_streams) if has_streams else None
        return connect(number=first + number, watcher=watcher)

    def connection_to(
        self,
        choose: Callable[[Node | None], Node | None],
        workload: str = "",
        use: Use = "hooks",
        *,
        value_bytes_max: int = 0,
    ) -> DriverConnection:
        """Returns a connection for sunder's own requests, which are not in the history."""
        connect = partial(self.world.transport, client=OPERATOR)
        client = self.world.host(self.client, use)
        return DriverConnection(
            client, choose, connect, workload=workload, suffix=self.suffix, value_bytes_max=value_bytes_max
        )

    @property
    def clients_use_every_node(self) -> bool:
        """Whether each node serves some of the clients, because neither the leader nor a service gets all of them."""
        return self.client.follow_leader != "all" and not self.test.world.has_service

    # Nodes

    def service(self, name: str) -> Node:
        """Returns the address at which clients on this node's machine reach the database's service.

        Returns the address of the node if there is no service.
        """
        port = self.running(name).service_port
        return Node(name, "127.0.0.1", port) if port else self.node(name)

    @property
    def members(self) -> tuple[Node, ...]:
        members = (each for each in self.nodes if each.name not in self.unusable)
        return tuple(sorted(members, key=lambda each: each.name in self._late))

    @property
    def leader(self) -> Node | None:
        if self._mistake:
            raise self._mistake
        named = (leader for node, leader in reversed(self._named.items()) if node not in self._silent)
        return next(map(self.node, named), None)

    @property
    def leader_name(self) -> str | None:
        return (
            Replication.of(self.database).find_leader(self)
            if declaration.knows_leader(self.database)
            else None
        )

    @property
    def missing_leader(self) -> str:
        problems = "; ".join(f"{node}: {problem}" for node, problem in sorted(self._problems.items()))
        return f"no node says that it leads{f' ({problems})' if problems else ''}"

    @property
    def following(self) -> tuple[str, ...]:
        """The nodes that name another node as their leader, which shows that they are in contact with it."""
        return tuple(sorted(node for node, leader in self._named.items() if leader != node))

    def follows(self, name: str) -> bool:
        """Whether a node is a follower: it answers in time when asked for the leader, and another node leads."""
        leader = self.leader
        return leader is not None and leader.name != name and name not in self._late

    def choose_leader_node(self, current: Node | None) -> Node | None:
        """Returns the node that a client should use if it follows the leader. `current` is the node that the client uses now.

        Like the drivers of most databases, the client stays on its node as long as this node says that it is the
        leader.
        """
        if current is not None and self._named.get(current.name) == current.name:
            return current
        return self.leader

    def ask_for_leader(self) -> None:
        """Asks the nodes now, instead of at the next regular time. Does not wait for their answers."""
        self._is_leader_wanted.set()
        self._is_leader_wanted.clear()

    async def _watch(self, name: str) -> None:
        """Repeatedly asks a node which node leads."""
        try:
            async with aclosing(self.connection_to(lambda _: self.node(name))) as connection:
                while True:
                    waiting = asyncio.get_running_loop().call_later(LATE_S, self._late.add, name)
                    try:
                        self._note(name, await connection.leader())
                    except (Definite, Indefinite) as problem:
                        self._problems[name] = str(problem)
                        self._silent.add(name)
                        self._late.add(name)
                    finally:
                        waiting.cancel()
                    rests = self.client.follow_leader == "none" and self.leader is not None
                    with suppress(TimeoutError):
                        async with asyncio.timeout(
                            (REST_S if self.test.families else CALM_S) if rests else POLL_S
                        ):
                            await self._is_leader_wanted.wait()
        except UsageError as mistake:
            self._mistake = mistake

    def _note(self, name: str, answer: bool | str | None) -> None:
        """Records which node is the leader according to the node `name`."""
        self._silent.discard(name)
        self._late.discard(name)
        host = str(answer).rpartition(":")[0]  # many databases also name a port
        known = (each for each in self.world.nodes if {answer, host} & {each, self.running(each).address})
        leader = name if answer is True else next(known, "")
        self._problems.pop(name, None)
        if answer and not leader:
            self._problems[name] = f"`leader` returned {answer!r}, but no node has this name or address"
        if leader != self._named.get(name, ""):
            # Other threads may read the dict, so replace it instead of changing it.
            others = {node: named for node, named in self._named.items() if node != name}
            self._named = {**others, name: leader} if leader else others
            is_new = leader and leader not in (known for _, known in self.leaders[-1:])
            if is_new and len(self.leaders) < LEADERS_MAX:
                self.leaders.append((self.world.now_ns(), leader))

    # What hooks can do

    def connect(self, node: Node | None = None) -> Any:
        client = self.world.host(self.client, "hooks")()
        _open.get().append(client)
        leader = self.leader
        if leader and (leader.name in self._late or leader not in self.members):
            leader = None  # the other nodes may not know yet that it is dead
        node = node or leader or [*self.members, *self.nodes][0]
        client.transport = self.world.transport(node.name, client=OPERATOR)
        opened = client.open(node)
        return _after(opened, client) if inspect.isawaitable(opened) else client

    def run(self, node: Node, *command: str) -> Any:
        return self._result(self._output(node, command))

    def write(self, node: Node, path: str, content: bytes) -> Any:
        return self._result(self.running(node.name).write(path, content))

    def stop(self, node: Node) -> Any:
        return self._result(self.running(node.name).kill())

    def start(self, node: Node) -> Any:
        return self._result(self.running(node.name).launch())

    def _result(self, running: Coroutine[Any, Any, Any]) -> Any:
        try:
            asyncio.get_running_loop()
        except RuntimeError:  # a plain method runs in a thread without an event loop
            return asyncio.run_coroutine_threadsafe(running, self._loop).result()
        return running

    async def _output(self, node: Node, command: Sequence[str]) -> str:
        reply = await self.running(node.name).execute(command)
        if reply.status:
            raise RuntimeError(f"`{' '.join(command)}` failed on {node.name}: {reply.output.strip()[-500:]}")
        return reply.output

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a user's function with this cluster and the arguments. Closes the clients that the function opened."""
        opened: list[Client] = []
        self._loop = (
            asyncio.get_running_loop()
        )  # plain functions run in a thread, and send their work back to it
        before = _open.set(opened)
        try:
            return await self._run(function, self, *arguments)
        finally:
            _open.reset(before)
            while opened:
                with suppress(Exception):
                    async with asyncio.timeout(CLOSE_S):
                        await self._run(opened.pop().close)

    async def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        if inspect.iscoroutinefunction(function):
            return await function(*arguments)
        return await self.world.call_blocking(function, *arguments)

    async def change_members(self, change: RingFault) -> Evidence:
        return await self.membership.inject(change)

    async def change(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Like `call`, but runs only one function at a time.

        A function may still change the database after its time limit, because its thread cannot be stopped. So the next
        function waits until this one has returned.
        """
        await self._changing.acquire()
        changed = asyncio.create_task(self._change(function, *arguments))
        changed.add_done_callback(lambda _: self._changing.release())
        return await asyncio.shield(changed)

    async def _change(self, function: Callable[..., Any], *arguments: Any) -> Any:
        if not self._watching:
            late = await from_each(map(self.running, self.world.nodes), _is_late)
            self._late = {name for name, is_late in late.items() if is_late}
        return await self.call(function, *arguments)


def follows_leader(test: Test, thread: int) -> bool:
    """Whether this client of the load uses the leader, instead of its own node."""
    share = test.database.client.follow_leader
    return share == "all" or (share == "half" and not thread // len(test.nodes) % 2)


async def _is_late(node: NodeControl) -> bool:
    """Whether a node does not serve clients within LATE_S."""
    with suppress(TimeoutError, NodeProblem):
        async with asyncio.timeout(LATE_S):
            return bool(await node.unready())
    return True


async def _after(opened: Awaitable[Any], client: Client) -> Client:
    await opened
    return client
