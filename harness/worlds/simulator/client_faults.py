"""Faults on simulated clients. These clients have no processes, so faults stop their connections."""

import asyncio

from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.transport import Refused, Silence, Transport
from sunder.history.errors import CLIENT_KILLED
from sunder.nemeses.client import ClientFault, ClientLinkFault, CutOffClients, KillClients, PauseClients
from sunder.nemeses.fault import Evidence


class ClientFaults:
    """Injects faults into the connections that it has made."""

    def __init__(self, world: RunningWorld, concurrency: int) -> None:
        self.world = world
        self._concurrency = concurrency
        self._connected: set[int] = set()
        """The clients that have connections. A client has several connections if the run has several workloads."""
        self.killed: set[int] = set()
        """The clients that were killed and have not been replaced yet. A client is replaced when its open request ends.
        If it has none, it is replaced at its next request."""
        self.paused: dict[int, asyncio.Future[None]] = {}
        """The clients that are paused. Each future completes when its client continues."""
        self.cut_off: tuple[str, ...] = ()
        """The nodes that no client can reach."""

    def wrap(self, transport: Transport, node: str, client: int) -> Connection:
        """Returns a connection that faults can stop. `client` is the number of its process."""
        number = client % self._concurrency
        self._connected.add(number)
        return Connection(self, transport, node, number)

    async def inject(self, fault: ClientFault | ClientLinkFault) -> Evidence:
        """Injects a fault. The fault is verified if it changes the state of a connected client, or cuts off a node."""
        before, now_ns = self._describe_clients(), self.world.now_ns()
        match fault:
            case PauseClients(clients):
                for number in clients:
                    self.paused.setdefault(number, asyncio.get_running_loop().create_future())
            case KillClients(clients):
                for number in clients:
                    if number in self._connected:
                        self.killed.add(number)
                    self._resume(number)
            case CutOffClients(nodes):
                self.cut_off = nodes
            case _ if isinstance(fault, ClientFault):
                for number in [*self.paused]:
                    self._resume(number)
            case _:
                self.cut_off = ()
        after = self._describe_clients()
        verified = after != before or not isinstance(fault, PauseClients | KillClients | CutOffClients)
        return Evidence(verified, "the connections of clients", now_ns, now_ns, before, after)

    def _resume(self, number: int) -> None:
        if number in self.paused:
            self.paused.pop(number).set_result(None)

    def _describe_clients(self) -> dict[str, object]:
        clients = {f"client {number}": self._state(number) for number in sorted(self._connected)}
        return {**clients, **dict.fromkeys(self.cut_off, "cut off from clients")}

    def _state(self, number: int) -> str:
        return "dead" if number in self.killed else "paused" if number in self.paused else "running"


class Connection:
    """A client's connection to one node. Implements sunder.harness.core.spec.transport.Transport."""

    def __init__(self, faults: ClientFaults, transport: Transport, node: str, number: int) -> None:
        self._faults = faults
        self._transport = transport
        self._node = node
        self._number = number

    async def request(self, payload: bytes, timeout_ns: int) -> bytes:
        await self._runs()
        end_ns = self._faults.world.now_ns() + timeout_ns
        await self._reaches(end_ns)
        try:
            answer = await self._transport.request(payload, timeout_ns)
            await self._reaches(end_ns)
        except Refused, Silence:
            await self._runs()
            raise
        await self._runs()
        return answer

    async def _runs(self) -> None:
        """Waits while the client is paused. Raises Silence if the client was killed, so that a new client takes its
        place."""
        if self._number in self._faults.paused:
            await asyncio.shield(self._faults.paused[self._number])
        if self._number in self._faults.killed:
            self._faults.killed.remove(self._number)
            raise Silence(CLIENT_KILLED)

    async def _reaches(self, end_ns: int) -> None:
        """If clients cannot reach the node, waits until the request times out, and raises Silence."""
        if self._node in self._faults.cut_off:
            await self._faults.world.sleep(max(0, end_ns - self._faults.world.now_ns()))
            raise Silence("no answer in time")

    def close(self) -> None:
        self._transport.close()
