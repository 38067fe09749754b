"""The network interfaces of a node, as netlink and `ioctl` describe them: `lo`, and `eth0` with the node's address.

The real answers differ between kernels, in their devices and even in the number of their parts. See rtnetlink(7) and
netdevice(7).
"""

import errno
import socket
import struct
from collections import deque
from ipaddress import IPv4Interface
from typing import NamedTuple

from sunder.lockstep.supervisor.addresses import write_name
from sunder.lockstep.supervisor.descriptors import PEEK, Descriptor, Invented, Transfer
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.scheduler import Node, Thread
from sunder.lockstep.supervisor.tracee import Address

HEADER = struct.Struct("IHHII")
ERROR, DONE, LINK, GET_LINK, ADDRESS, GET_ADDRESS, ROUTE, GET_ROUTE = 2, 3, 16, 18, 20, 22, 24, 26
IS_PART, IS_DUMP = 2, 0x300

REQUESTS = range(0x8910, 0x8950)
"""The requests of `ioctl` about interfaces."""
GET_NAME, GET_ALL = 0x8910, 0x8912
ENTRY = struct.Struct("16s24s")


class Interface(NamedTuple):
    number: int
    name: bytes
    address: IPv4Interface
    kind: int
    flags: int
    mtu: int
    mac: bytes

    def describe_link(self) -> bytes:
        mac, name, mtu, queue, state, up = 1, 3, 4, 13, 16, b"\6"
        head = struct.pack("xxHiI4x", self.kind, self.number, self.flags)
        return head + _pack({name: self.name + b"\0", mtu: self.mtu, queue: 0, state: up, mac: self.mac})

    def describe_address(self) -> bytes:
        address, local, label, permanent, own = 1, 2, 3, 0x80, self.address
        scope = 254 if own.is_loopback else 0
        head = struct.pack("4BI", socket.AF_INET, own.network.prefixlen, permanent, scope, self.number)
        return head + _pack({address: own.packed, local: own.packed, label: self.name + b"\0"})

    def describe_route(self) -> bytes:
        target, device, source, network = 1, 4, 7, self.address.network
        main_table, by_kernel, on_link, unicast = 254, 2, 253, 1
        head = struct.pack(
            "2B2x4B4x", socket.AF_INET, network.prefixlen, main_table, by_kernel, on_link, unicast
        )
        return head + _pack(
            {target: network.network_address.packed, device: self.number, source: self.address.packed}
        )

    def list_answers(self) -> dict[int, bytes]:
        """Returns the answer to each request of `ioctl`."""
        return {
            GET_NAME: struct.pack("i", self.number),
            0x8913: struct.pack("H", self.flags & 0xFFFF),
            0x8915: _as_name(self.address.packed),
            0x8919: _as_name(self.address.network.broadcast_address.packed),
            0x891B: _as_name(self.address.netmask.packed),
            0x8921: struct.pack("i", self.mtu),
            0x8927: struct.pack("H6s", self.kind, self.mac),
            0x8933: struct.pack("i", self.number),
            0x8942: bytes(4),  # the length of the queue
        }


def list_interfaces(node: Node) -> list[Interface]:
    loopback, ethernet, running, address = 772, 1, 0x10041, IPv4Interface(f"{node.address}/24")
    return [
        Interface(1, b"lo", IPv4Interface("127.0.0.1/8"), loopback, running | 0x8, 65536, bytes(6)),
        Interface(2, b"eth0", address, ethernet, running | 0x1002, 1500, b"\x02\x42" + address.packed),
    ]


def ioctl(thread: Thread, request: int, argument: Address) -> int:
    """Answers one of REQUESTS."""
    memory, interfaces = thread.memory, list_interfaces(thread.node)
    if request == GET_ALL:
        room, buffer = memory.unpack("iq", argument)
        content = b"".join(ENTRY.pack(each.name, _as_name(each.address.packed)) for each in interfaces)
        if buffer:
            memory.write(buffer, content := content[: room - room % ENTRY.size])
        memory.pack("i", argument, len(content))
        return 0
    name, wanted = memory.unpack("16si", argument)
    for each in interfaces:
        if each.number == wanted if request == GET_NAME else each.name == name.partition(b"\0")[0]:
            if (answer := each.list_answers().get(request)) is None:
                raise Missing(f"the request {request:#x} about a network interface", errno.EOPNOTSUPP)
            memory.write(argument, ENTRY.pack(each.name, answer))
            return 0
    return -errno.ENODEV


class NetlinkSocket(Invented):
    """Lists links, addresses and routes. Nothing can be changed."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._inbox = deque[bytes]()

    def write_own_name(self, thread: Thread, name: Address, size: Address) -> None:
        write_name(thread, name, size, struct.pack("HI4x", socket.AF_NETLINK, self._port))

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if len(request := transfer.gather(thread)) <= HEADER.size:
            return -errno.EINVAL
        serial = HEADER.unpack_from(request)[3]
        for kind, flags, body in _answer(request, list_interfaces(thread.node)):
            self._inbox.append(HEADER.pack(HEADER.size + len(body), kind, flags, serial, self._port) + body)
        self.set_readable()
        return len(request)

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if not self._inbox:
            return -errno.EAGAIN
        content = self._inbox[0] if transfer.flags & PEEK else self._inbox.popleft()
        if not self._inbox:
            self.set_unreadable(descriptor)
        write_name(thread, transfer.name, transfer.name_size, struct.pack("H10x", socket.AF_NETLINK))
        return transfer.scatter_datagram(thread, content)


def _answer(request: bytes, interfaces: list[Interface]) -> list[tuple[int, int, bytes]]:
    """Returns the kind, the flags and the body of each message."""
    (_, kind, flags, _, _), body = HEADER.unpack_from(request), request[HEADER.size :]
    if flags & IS_DUMP and kind % 4 == GET_LINK % 4:
        parts = {GET_LINK: [(LINK, IS_PART, each.describe_link()) for each in interfaces]}
        if body[0] != socket.AF_INET6:
            parts[GET_ADDRESS] = [(ADDRESS, IS_PART, each.describe_address()) for each in interfaces]
            parts[GET_ROUTE] = [(ROUTE, IS_PART, interfaces[-1].describe_route())]
        return [*parts.get(kind, ()), (DONE, IS_PART, bytes(4))]
    for each in interfaces if kind == GET_LINK else ():
        if body[4:8] == struct.pack("i", each.number) or b"\0%b\0" % each.name in body:
            return [(LINK, 0, each.describe_link())]
    error = {GET_LINK: errno.ENODEV, GET_ROUTE: errno.ENETUNREACH}.get(kind, errno.EPERM)
    return [(ERROR, 0, struct.pack("i", -error) + request[: HEADER.size])]


def _pack(attributes: dict[int, bytes | int]) -> bytes:
    content = b""
    for kind, each in attributes.items():
        value = struct.pack("I", each) if isinstance(each, int) else each
        content += struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)
    return content


def _as_name(address: bytes) -> bytes:
    return struct.pack("H2x4s", socket.AF_INET, address)
