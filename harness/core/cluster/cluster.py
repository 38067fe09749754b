"""The running nodes of a database, the connections to them, and the calls of the user's hooks."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import closing, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.secret_texts import name_program
from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.client.streams import Streams
from sunder.harness.core.cluster.canaries import Canaries
from sunder.harness.core.cluster.controls import ConnectionControl, are_wanted, prove_clients
from sunder.harness.core.cluster.formation import Formation
from sunder.harness.core.cluster.leaders import LATE_S, Leaders
from sunder.harness.core.cluster.membership import Members
from sunder.harness.core.cluster.patience import Patience
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Client, Node, has_method
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.parts import Deployment, Releases, Replication
from sunder.harness.core.spec.running_world import CountCallers, NodeControl, RunningWorld, Unsupported, Use
from sunder.harness.core.spec.test import Test
from sunder.history.controls import Controls
from sunder.history.op import READER
from sunder.nemeses.fault import Evidence
from sunder.nemeses.membership import RingFault
from sunder.workloads import find_workload
from sunder.workloads.several import parts_of

CLOSE_S = 1.0

OPERATOR = "operator"
"""The name of the caller in sunder's own requests."""

_open = ContextVar[list[Client]]("open", default=[])  # noqa: B039  only functions outside of `call` share the default
"""The clients that the current call of a user's function has opened. Several functions may run at the same time."""


class RunningCluster(Cluster):
    """Implements `sunder.Cluster` for the user's methods, and `ClusterView` for the world."""

    @classmethod
    def open(cls, test: Test, folder: Path | None = None) -> RunningCluster:
        """Prepares the nodes of a test. They start with `world.start`. `folder` is for their logs."""
        cluster = cls(test)
        world = cluster.world = test.world.open(cluster, folder)
        cluster._make_parts(cluster.test, world)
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
        self.controls = Controls()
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
        self.observed: dict[tuple[str, str], tuple[object, object]] = {}
        """Maps the family and the node of each active fault of the user to what `observe` returned before and during it."""
        self.unusable = set[str]()
        """The nodes that have left the cluster, or that are leaving or joining it."""
        self._changing = asyncio.Lock()

    def _make_parts(self, test: Test, world: RunningWorld) -> None:
        connect = self.connection_to
        self.leaders = Leaders(test, world, connect)
        self.patience = Patience(test, world)
        self.canaries = Canaries(test, world, connect, self._list_writers)
        self.membership = Members(self.database, world, self.unusable, self.call, self.change)
        self.formation = Formation(
            test, world, connect, self.call, self.leaders, self.canaries, self.patience
        )

    @property
    def test(self) -> Test:
        return self.database.test

    async def begin(self) -> None:
        self._has_begun = True
        self.leaders.watch()
        self.software = await self._find_software()
        await self.formation.begin(self.controls)
        formed = self.formation.first
        mute = (*formed.exited, *formed.silent) if formed else ()
        self.served |= {*self.world.nodes} - {*mute}
        if formed and are_wanted(self.test):
            await prove_clients(self.test, formed, self.canaries, self.controls)

    async def prove_connections(self, count: CountCallers) -> None:
        if (formed := self.formation.first) and are_wanted(self.test):
            control = ConnectionControl(self.test, self.world, self.canaries, count, lambda: self.leader_name)
            self.formation.first = await control.prove(formed, self.controls)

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
        return node, (lambda _: find(node)) if share == "none" else self.leaders.choose_node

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
        return tuple(sorted(members, key=lambda each: each.name in self.leaders.late))

    @property
    def leader(self) -> Node | None:
        return self.leaders.current

    @property
    def leader_name(self) -> str | None:
        return (
            Replication.of(self.database).find_leader(self)
            if declaration.knows_leader(self.database)
            else None
        )

    @property
    def missing_leader(self) -> str:
        return self.leaders.problem

    def _list_writers(self) -> list[str]:
        return [*dict.fromkeys(each.name for each in (self.leader, *self.members) if each)]

    # What hooks can do

    def connect(self, node: Node | None = None) -> Any:
        client = self.world.host(self.client, "hooks")()
        _open.get().append(client)
        leader = self.leader
        if leader and (leader.name in self.leaders.late or leader not in self.members):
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
            program = name_program(command)  # its arguments may be secret
            raise RuntimeError(f"`{program}` failed on {node.name}: {reply.output.strip()[-500:]}")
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
        if not self.leaders.watching:
            late = await from_each(map(self.running, self.world.nodes), _is_late)
            self.leaders.late = {name for name, is_late in late.items() if is_late}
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
