"""What TCP and UDP sockets share: addresses and ports.

A machine has only IPv4 addresses, as a container usually does. A socket of IPv6 can listen on `[::]`, and sees its
peers as `::ffff:10.0.0.1`.
"""

import errno
import socket
import struct
from collections.abc import Collection
from ipaddress import IPv4Address
from itertools import chain
from socket import SOL_SOCKET
from typing import NamedTuple

from sunder.lockstep.supervisor.descriptors import Descriptor, OpenFile
from sunder.lockstep.supervisor.gaps import IPV6, Missing
from sunder.lockstep.supervisor.options import DEFAULTS
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread
from sunder.lockstep.supervisor.tracee import Address

ANY, LOCALHOST = "0.0.0.0", "127.0.0.1"
ANY_IPV6 = "::"
"""The address of a socket that takes only IPv6. Nothing can reach it."""
MAPPED = bytes(10) + b"\xff\xff"
PRIVILEGED_PORTS = range(1, 1024)
OUTGOING_PORTS, FREE_PORTS = range(32768, 61000, 2), range(32769, 61000, 2)
"""As in Linux, connections take the even ports in turn, and `bind` takes an odd one at random."""


class Endpoint(NamedTuple):
    address: str = ANY
    port: int = 0

    @classmethod
    def read(cls, thread: Thread, name: Address) -> Endpoint:
        """Reads a `sockaddr_in` or a `sockaddr_in6`."""
        family, port, address = thread.memory.unpack("<H2s4s", name)
        if family == socket.AF_INET6:
            prefix, address = thread.memory.unpack("8x12s4s", name)
            if prefix != MAPPED and any(prefix + address):
                raise Missing(IPV6, errno.EADDRNOTAVAIL, f"[{socket.inet_ntop(family, prefix + address)}]")
        elif family != socket.AF_INET:
            raise OSError(errno.EAFNOSUPPORT, "")
        return cls(socket.inet_ntoa(address), int.from_bytes(port, "big"))

    def encode(self, family: int) -> bytes:
        """Returns a `sockaddr_in` or a `sockaddr_in6`."""
        port = self.port.to_bytes(2, "big")
        if family == socket.AF_INET:
            return struct.pack("<H2s4s8x", family, port, socket.inet_aton(self.address))
        address = b"" if self.address in (ANY, ANY_IPV6) else MAPPED + socket.inet_aton(self.address)
        return struct.pack("<H2s4x16s4x", family, port, address)

    def overlaps(self, other: Endpoint) -> bool:
        addresses = {self.address, other.address}
        return self.port == other.port and (
            len(addresses) == 1 or (ANY in addresses and ANY_IPV6 not in addresses)
        )

    @property
    def is_loopback(self) -> bool:
        return self.address.startswith("127.")


def write_name(thread: Thread, name: Address, size: Address, content: bytes) -> None:
    """Writes the name of a socket into a buffer, if there is one. `size` has the room at first, and then the name's size."""
    if name:
        thread.memory.write(name, content[: thread.memory.unpack("i", size)[0]])
        thread.memory.pack("i", size, len(content))


class InternetSocket(OpenFile):
    path = ""
    """The name of the Unix socket that stands for it, once it has one."""

    def __init__(self, node: Node, family: int) -> None:
        self.node, self.family = node, family
        self.local = Endpoint()
        self.remote: Endpoint | None = None
        self.options: dict[tuple[int, int], bytes] = {}
        self.error = 0
        """The errno for the next call."""

    def get_option(self, level: int, name: int) -> int:
        value = self.options.get((level, name))
        return DEFAULTS.get((level, name), 0) if value is None else int.from_bytes(value[:4], "little")

    @property
    def is_listening(self) -> bool:
        return False

    def excludes(self, other: InternetSocket, wanted: Endpoint) -> bool:
        """Whether this socket keeps another one from using an endpoint. See SO_REUSEADDR in socket(7)."""

        def both_have(option: int) -> bool:
            return all(each.get_option(SOL_SOCKET, option) for each in (self, other))

        if other is self or other.node is not self.node or not self.local.overlaps(wanted):
            return False
        return not (
            both_have(socket.SO_REUSEPORT) or (both_have(socket.SO_REUSEADDR) and not self.is_listening)
        )

    @property
    def lingers_not(self) -> bool:
        """Whether `close` resets the connection."""
        return self.options.get((SOL_SOCKET, socket.SO_LINGER)) == struct.pack("ii", 1, 0)

    @property
    def is_open(self) -> bool:
        """Whether a program still holds this socket, which must have a `path`."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
            return probe.connect_ex(self.path) != errno.ECONNREFUSED

    def take_error(self, descriptor: Descriptor) -> int:
        descriptor.socket.getsockopt(SOL_SOCKET, socket.SO_ERROR)  # the Unix socket may have one too
        error, self.error = self.error, 0
        return error


class Ports[S: InternetSocket]:
    """The bound sockets of one protocol."""

    def __init__(self, scheduler: Scheduler, holders: Collection[S] = ()) -> None:
        """`holders` are further sockets whose ports are not free."""
        self._scheduler, self.holders = scheduler, holders
        self._bound: dict[tuple[Node, int], list[S]] = {}
        self._used: dict[Node, int] = {}

    def bind(self, owner: S, wanted: Endpoint) -> None:
        """Raises OSError if the address is foreign or in use."""
        if not (wanted.address in (ANY, owner.node.address) or wanted.is_loopback):
            raise OSError(errno.EADDRNOTAVAIL, "")
        if owner.get_option(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
            wanted = wanted._replace(address=ANY_IPV6)
        local = wanted._replace(port=wanted.port or self._draw_port(owner.node))
        self.check_free(owner, local)
        owner.local = local
        self._bound.setdefault((owner.node, local.port), []).append(owner)

    def check_free(self, owner: S, wanted: Endpoint) -> None:
        """Raises OSError (EADDRINUSE) if another socket is in the way."""
        if any(each.excludes(owner, wanted) for each in self.list_at(owner.node, wanted.port)):
            raise OSError(errno.EADDRINUSE, "")

    def _draw_port(self, node: Node) -> int:
        first = self._scheduler.get_stream("ports", node.name).randrange(len(FREE_PORTS))
        held = {each.local.port for each in self.holders if each.node is node}
        for port in chain(FREE_PORTS[first:], FREE_PORTS[:first]):
            if port not in held and not self.list_at(node, port):
                return port
        raise OSError(errno.EADDRINUSE, "")

    def choose_port(self, node: Node) -> int:
        """Returns the port for a new connection."""
        while True:
            self._used[node] = self._used.get(node, -1) + 1
            port = OUTGOING_PORTS[self._used[node] % len(OUTGOING_PORTS)]
            if not self.list_at(node, port):
                return port

    def find(self, node: Node, target: Endpoint) -> list[S]:
        """Returns the sockets that receive what is sent to this endpoint of a node."""
        return [
            each for each in self.list_at(node, target.port) if each.local.address in (ANY, target.address)
        ]

    def list_all(self, node: Node) -> list[S]:
        return [each for owner, port in [*self._bound] if owner is node for each in self.list_at(node, port)]

    def list_at(self, node: Node, port: int) -> list[S]:
        found = [each for each in self._bound.pop((node, port), ()) if each.is_open]
        if found:
            self._bound[node, port] = found
        return found


def route(nodes: dict[str, Node], source: Node, target: Endpoint) -> tuple[Node, str, Endpoint]:
    """Returns the node that has an address, the address from which `source` sends to it, and the real target.

    Raises OSError (ENETUNREACH) for all addresses outside the cluster.
    """
    if target.address == ANY or target.is_loopback:
        return source, LOCALHOST, target._replace(address=LOCALHOST) if target.address == ANY else target
    for node in nodes.values():
        if node.address == target.address:
            return node, source.address, target
    if IPv4Address(target.address).is_multicast or target.address.endswith(".255"):
        raise Missing("multicast or broadcast", errno.ENETUNREACH, target.address)
    is_nearby = target.address.rpartition(".")[0] == source.address.rpartition(".")[0]
    raise OSError(errno.EHOSTUNREACH if is_nearby else errno.ENETUNREACH, "")
