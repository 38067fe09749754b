"""The system calls of TCP and UDP sockets. Unix sockets stay the kernel's own."""

import errno
import os
import select
import socket
import struct
from itertools import count
from socket import SOL_SOCKET
from typing import NamedTuple

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.addresses import (
    ANY,
    ANY_IPV6,
    PRIVILEGED_PORTS,
    Endpoint,
    InternetSocket,
    Ports,
    route,
    write_name,
)
from sunder.lockstep.supervisor.clock import NEVER, SCRATCH, SECOND
from sunder.lockstep.supervisor.descriptors import STREAM, Descriptor, Descriptors, OpenFile
from sunder.lockstep.supervisor.gaps import IPV6, Gaps, Missing
from sunder.lockstep.supervisor.interfaces import NetlinkSocket
from sunder.lockstep.supervisor.links import Links
from sunder.lockstep.supervisor.options import HARMLESS, MODELLED, OF_KERNEL, TIMESTAMPS
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Node,
    Outcome,
    Process,
    Scheduler,
    Thread,
)
from sunder.lockstep.supervisor.tcp import Connections, TcpSocket
from sunder.lockstep.supervisor.tracee import RDX, RSI, Address
from sunder.lockstep.supervisor.udp import Datagrams, UdpSocket
from sunder.machine.syscalls import Call

NETLINK_ROUTE, IPPROTO_MPTCP = 0, 262
FAMILY_BYTES = 2
DOOR = "sockets/door"


class _Dial(NamedTuple):
    client: TcpSocket
    wire: socket.socket
    there: Node
    target: Endpoint
    plug_bytes: int
    """A socket is not writable until it is connected. So this many bytes fill its buffer until then."""
    give_up_ns: int


class Sockets:
    def __init__(self, scheduler: Scheduler, descriptors: Descriptors, gaps: Gaps) -> None:
        self._scheduler, self._descriptors, self._gaps = scheduler, descriptors, gaps
        self.links = Links(scheduler)
        self.connections = Connections(scheduler, self.links)
        self.ports = Ports[TcpSocket](scheduler, self.connections.port_holders)
        self.servers: dict[tuple[Node, int], Process] = {}
        """The process that has last begun to listen on each port."""
        self._datagrams = Datagrams(scheduler, self.links)
        self._names = count(1)
        self._door = socket.create_server(DOOR, family=socket.AF_UNIX)
        """Programs connect here, so that the supervisor gets the other end of their socket."""

    def socket(self, thread: Thread, family: int, kind: int, protocol: int) -> int | None:
        if family == socket.AF_UNIX:
            return None
        if (family, protocol) == (socket.AF_NETLINK, NETLINK_ROUTE):
            return self._descriptors.create(thread, NetlinkSocket(thread.process.local_id), kind)
        if family not in (socket.AF_INET, socket.AF_INET6):
            raise Missing(f"a socket of family {family}", errno.EAFNOSUPPORT)
        if kind & 15 == socket.SOCK_STREAM and protocol in (0, socket.IPPROTO_TCP):
            return self._descriptors.create(thread, TcpSocket(thread.node, family), kind)
        if kind & 15 == socket.SOCK_DGRAM and protocol in (0, socket.IPPROTO_UDP):
            return self._descriptors.create(thread, UdpSocket(thread.node, family, self._datagrams), kind)
        if protocol == IPPROTO_MPTCP:  # many kernels lack it, so programs then take TCP
            return -errno.EPROTONOSUPPORT
        raise Missing("a protocol other than TCP and UDP", errno.EPROTONOSUPPORT)

    def bind(self, thread: Thread, number: int, name: Address, size: int) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if descriptor.file is STREAM and size == FAMILY_BYTES:  # the kernel would choose a name at random
            thread.memory.pack("Hx5s", SCRATCH, socket.AF_UNIX, b"%05x" % next(self._names))
            return thread.execute({RSI: SCRATCH, RDX: 8})
        if not isinstance(own := descriptor.file, InternetSocket):
            return _accept_for_netlink(own)
        if own.local.port:
            return -errno.EINVAL
        wanted = Endpoint.read(thread, name)
        if wanted.port in PRIVILEGED_PORTS and not thread.node.has_root:
            return -errno.EACCES
        self._bind(descriptor, wanted)
        self._gaps.notice_fallback(thread.process, IPV6)
        return 0

    def listen(self, thread: Thread, number: int) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if isinstance(own := descriptor.file, TcpSocket) and own.state == "new":
            if not own.local.port:
                self._bind(descriptor, Endpoint())
            self.ports.check_free(own, own.local)
            own.state, own.key = "listening", descriptor.key
            if (
                not own.local.is_loopback
            ):  # start scripts often run a temporary server that only they can reach
                self.servers[thread.node, own.local.port] = thread.process
        return None

    def accept(self, thread: Thread, number: int, name: Address, name_size: Address) -> Blocking:
        descriptor = self._descriptors.find(thread, number)
        if descriptor.blocks():
            yield from descriptor.await_events(select.POLLIN)
        if not isinstance(listener := descriptor.file, TcpSocket):
            return None
        if listener.state == "listening" and not descriptor.poll(select.POLLIN):
            return -errno.EAGAIN
        if (result := thread.execute({RSI: 0, RDX: 0})) >= 0:
            accepted = listener.backlog.popleft()
            assert accepted.remote is not None
            self.connections.size_buffer(self._descriptors.attach(thread, result, accepted), accepted)
            write_name(thread, name, name_size, accepted.remote.encode(accepted.family))
        return result

    def connect(self, thread: Thread, number: int, name: Address) -> Outcome:
        descriptor = self._descriptors.find(thread, number)
        if isinstance(own := descriptor.file, UdpSocket):
            if thread.memory.unpack("H", name)[0] == socket.AF_UNSPEC:
                own.remote = None
            else:
                self._datagrams.connect(own, Endpoint.read(thread, name))
            return 0
        if not isinstance(own, TcpSocket):
            return _accept_for_netlink(own)
        if own.state == "failed" and own.is_reported:
            descriptor, own = self._renew(thread, number, descriptor, own)
        if own.state == "new":
            self._dial(descriptor, own, Endpoint.read(thread, name))
            self._gaps.notice_fallback(thread.process, IPV6)
            if not descriptor.blocks():
                return -errno.EINPROGRESS
        elif own.state == "connecting" and not descriptor.blocks():
            return -errno.EALREADY
        elif own.is_reported or own.state == "listening":
            return -errno.EISCONN
        return self._await_connection(descriptor, own)

    def getsockname(self, thread: Thread, number: int, name: Address, name_size: Address) -> int | None:
        if isinstance(own := self._descriptors.find(thread, number).file, NetlinkSocket):
            own.write_own_name(thread, name, name_size)
        elif isinstance(own, InternetSocket):
            write_name(thread, name, name_size, own.local.encode(own.family))
        else:
            return None
        return 0

    def getpeername(self, thread: Thread, number: int, name: Address, name_size: Address) -> int | None:
        if not isinstance(own := self._descriptors.find(thread, number).file, InternetSocket):
            return None
        if own.remote is None or (isinstance(own, TcpSocket) and own.state != "connected"):
            return -errno.ENOTCONN
        write_name(thread, name, name_size, own.remote.encode(own.family))
        return 0

    def setsockopt(
        self, thread: Thread, number: int, level: int, name: int, value: Address, size: int
    ) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if (level, name) in TIMESTAMPS:
            raise Missing("timestamps of messages", errno.ENOPROTOOPT)
        if not isinstance(own := descriptor.file, InternetSocket) or (level, name) in OF_KERNEL:
            return None if level == SOL_SOCKET else _accept_for_netlink(own)
        _check_option(own, level, name)
        if (level, name) == (SOL_SOCKET, socket.SO_RCVLOWAT) and thread.memory.unpack("i", value)[0] > 1:
            raise Missing("the socket option SO_RCVLOWAT", errno.ENOPROTOOPT)
        own.options[level, name] = thread.memory.read(value, size) if size > 0 else b""
        if (
            (level, name) == (SOL_SOCKET, socket.SO_SNDBUF)
            and isinstance(own, TcpSocket)
            and own.state == "connected"
        ):
            self.connections.size_buffer(descriptor, own)
        return 0

    def getsockopt(
        self, thread: Thread, number: int, level: int, name: int, value: Address, size: Address
    ) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if not isinstance(own := descriptor.file, InternetSocket):
            return _tell_peer(thread, value) if (level, name) == (SOL_SOCKET, socket.SO_PEERCRED) else None
        if (level, name) in OF_KERNEL:
            return None
        _check_option(own, level, name)
        [room] = thread.memory.unpack("i", size)
        if (level, name) == (SOL_SOCKET, socket.SO_ERROR):
            content = struct.pack("i", own.take_error(descriptor))
        elif (level, name) == (SOL_SOCKET, socket.SO_DOMAIN):
            content = struct.pack("i", own.family)
        elif (level, name) == (SOL_SOCKET, socket.SO_PROTOCOL):
            content = struct.pack(
                "i", socket.IPPROTO_TCP if isinstance(own, TcpSocket) else socket.IPPROTO_UDP
            )
        elif (level, name) == (socket.IPPROTO_TCP, socket.TCP_INFO):
            content = bytes([1 if own.remote and not descriptor.poll(select.POLLRDHUP) else 7]).ljust(
                232, b"\0"
            )
        elif (level, name) == (socket.IPPROTO_IP, socket.IP_OPTIONS):
            content = b""
        else:
            usual = struct.pack(
                "i4x" if (level, name) == (SOL_SOCKET, socket.SO_LINGER) else "i", own.get_option(level, name)
            )
            content = own.options.get((level, name), usual)
        thread.memory.write(value, content[:room])
        thread.memory.pack("i", size, len(content[:room]))
        return 0

    def _bind(self, descriptor: Descriptor, wanted: Endpoint) -> None:
        if isinstance(own := descriptor.file, UdpSocket):
            self._datagrams.ports.bind(own, wanted)
        elif isinstance(own, TcpSocket):
            if wanted.port and any(each.excludes(own, wanted) for each in self.connections.port_holders):
                raise OSError(errno.EADDRINUSE, "")
            self.ports.bind(own, wanted)
            own.path = self._descriptors.give_name(descriptor)

    def _renew(
        self, thread: Thread, number: int, old: Descriptor, failed: TcpSocket
    ) -> tuple[Descriptor, TcpSocket]:
        """Gives a program a new Unix socket under the same number, because one that has failed cannot connect again."""
        flags = int(linux.read_proc(thread.tid, f"fdinfo/{number}").split()[3], 8)
        client = TcpSocket(thread.node, failed.family)
        client.options = failed.options
        made = self._descriptors.create(thread, client, old.flags)
        thread.inject(Call.dup3, made, number, flags & os.O_CLOEXEC)
        thread.inject(Call.close, made)
        for each in (made, number):
            self._descriptors.close(thread, each)
        return self._descriptors.find(thread, number), client

    def _dial(self, descriptor: Descriptor, client: TcpSocket, target: Endpoint) -> None:
        there, address, target = route(self._scheduler.nodes, client.node, target)
        bound = (
            [each.local.address for each in self.ports.list_at(there, target.port)]
            if client.family == socket.AF_INET6
            else []
        )
        if bound == [ANY_IPV6]:
            raise Missing("a connection over IPv6", errno.EADDRNOTAVAIL)
        address = address if client.local.address in (ANY, ANY_IPV6) else client.local.address
        client.local = Endpoint(address, client.local.port or self.ports.choose_port(client.node))
        client.remote, client.state = target, "connecting"
        client.node.packets_sent += 1
        plug_bytes = self.connections.size_buffer(descriptor, client) * 2 // 3
        descriptor.socket.connect(DOOR)
        descriptor.socket.send(bytes(plug_bytes))
        wire, _ = self._door.accept()
        wire.setblocking(False)
        give_up_ns = self._scheduler.now_ns + client.user_timeout_ns if client.user_timeout_ns else NEVER
        self._send_syn(_Dial(client, wire, there, target, plug_bytes, give_up_ns), 0, 0)

    def _send_syn(self, dial: _Dial, attempt: int, pause_ns: int) -> None:
        here, there, now_ns = dial.client.node, dial.there, self._scheduler.now_ns
        for link in ((here, there), (there, here)):
            impairment = self.links.find_impairment(*link)
            late_ns = impairment.late_ns(now_ns, b"") if impairment else 0
            pause_ns += self.links.draw_delay_ns(*link) + (SECOND if late_ns is None else late_ns)
        self._scheduler.call_at(
            min(now_ns + pause_ns, dial.give_up_ns), lambda: self._shake_hands(dial, attempt)
        )

    def _shake_hands(self, dial: _Dial, attempt: int) -> None:
        links, (client, wire, there, target, plug_bytes, give_up_ns) = self.links, dial
        retries_max = client.get_option(socket.IPPROTO_TCP, socket.TCP_SYNCNT)
        try:
            is_over = attempt > retries_max or self._scheduler.now_ns >= give_up_ns
            if is_over or linux.has_hung_up(wire.fileno()):  # the program may have given up
                raise TimeoutError(errno.ETIMEDOUT, "")
            if target.address != there.address and not target.is_loopback:  # the node has moved meanwhile
                raise ConnectionRefusedError(errno.EHOSTUNREACH, "")
            if links.is_rejecting(client.node, there):
                links.count_loss(client.node, there)
                raise ConnectionRefusedError(errno.ECONNREFUSED, "")
            if not (links.carries(client.node, there) and links.carries(there, client.node)):
                links.count_loss(client.node, there)
            elif not (listeners := [each for each in self.ports.find(there, target) if each.is_listening]):
                raise ConnectionRefusedError(errno.ECONNREFUSED, "")
            elif self.connections.establish(
                client, wire, listeners[client.local.port % len(listeners)], target
            ):
                wire.recv(plug_bytes)
                return
        except (TimeoutError, ConnectionRefusedError) as problem:
            client.error, client.state = problem.errno or 0, "failed"
            wire.close()
            return
        self._send_syn(dial, attempt + 1, SECOND << attempt)

    def _await_connection(self, descriptor: Descriptor, client: TcpSocket) -> Blocking:
        if client.state == "connecting":
            yield from descriptor.await_events(select.POLLOUT, errno.EINPROGRESS)
        client.is_reported = True
        return -(client.take_error(descriptor) or errno.ECONNABORTED) if client.state == "failed" else 0


def _check_option(own: InternetSocket, level: int, name: int) -> None:
    if level == socket.IPPROTO_IPV6 and own.family != socket.AF_INET6:
        raise OSError(errno.ENOPROTOOPT, "")
    if (level, name) not in MODELLED and (level, name) not in HARMLESS:
        raise Missing(f"the socket option {name} of level {level}", errno.ENOPROTOOPT)


def _accept_for_netlink(file: OpenFile) -> int | None:
    """A netlink socket accepts any name and option. The kernel answers for other files."""
    return 0 if isinstance(file, NetlinkSocket) else None


def _tell_peer(thread: Thread, value: Address) -> int:
    """Answers SO_PEERCRED with the user that the other process believes to be."""
    if not (result := thread.execute()) and (
        peer := thread.node.threads.get(thread.memory.unpack("i", value)[0])
    ):
        thread.memory.pack("II", value + 4, peer.users[1], peer.groups[1])
    return result
