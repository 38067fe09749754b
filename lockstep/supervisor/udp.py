"""UDP: each datagram is delayed, and a fault may drop, duplicate or reorder it."""

import errno
import socket
import struct
from collections import deque
from functools import partial
from socket import IPPROTO_IP, IPPROTO_IPV6

from sunder.history.capture import Event
from sunder.lockstep.supervisor.addresses import (
    ANY,
    ANY_IPV6,
    MAPPED,
    Endpoint,
    InternetSocket,
    Ports,
    route,
    write_name,
)
from sunder.lockstep.supervisor.descriptors import Descriptor, Invented, Transfer
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.links import Links
from sunder.lockstep.supervisor.options import IP_PKTINFO, IP_RECVTOS, IP_RECVTTL
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread

DATAGRAM_BYTES_MAX = 65_507
INBOX_MAX = 256


class UdpSocket(InternetSocket, Invented):
    def __init__(self, node: Node, family: int, datagrams: Datagrams) -> None:
        super().__init__(node, family)
        self._datagrams = datagrams
        self.inbox = deque[tuple[Endpoint, Endpoint, bytes]]()
        """The sender, the target and the content of each datagram."""

    @property
    def next_bytes(self) -> int:
        """The size of the datagram that a read would return."""
        return len(self.inbox[0][2]) if self.inbox else 0

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if transfer.flags & socket.MSG_ERRQUEUE:
            return -errno.EAGAIN
        try:
            if self.error or not self.inbox:
                return -(self.take_error(descriptor) or errno.EAGAIN)
            sender, target, content = (
                self.inbox[0] if transfer.flags & socket.MSG_PEEK else self.inbox.popleft()
            )
        finally:
            if not self.inbox:
                self.set_unreadable(descriptor)
        write_name(thread, transfer.name, transfer.name_size, sender.encode(self.family))
        return transfer.scatter_datagram(thread, content, self._describe_packet(target))

    def _describe_packet(self, target: Endpoint) -> bytes:
        """Returns the control messages that the program has asked for. See ip(7)."""
        address, interface = (
            socket.inet_aton(target.address),
            struct.pack("i", 1 if target.is_loopback else 2),
        )
        return b"".join(
            struct.pack("qii", socket.CMSG_LEN(len(value)), level, kind) + value + bytes(-len(value) % 8)
            for level, option, kind, value in (
                (IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, socket.IPV6_PKTINFO, MAPPED + address + interface),
                (IPPROTO_IP, IP_PKTINFO, IP_PKTINFO, interface + address + address),
                (IPPROTO_IP, IP_RECVTTL, socket.IP_TTL, struct.pack("i", 64)),
                (IPPROTO_IP, IP_RECVTOS, socket.IP_TOS, b"\0"),  # a network may clear these bits
            )
            if self.get_option(level, option)
        )

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if transfer.flags & socket.MSG_MORE or socket.IPPROTO_UDP in transfer.list_control_levels(thread):
            raise Missing("a call that joins or splits datagrams", errno.EOPNOTSUPP)
        target = Endpoint.read(thread, transfer.name) if transfer.name else self.remote
        if target is None or transfer.size > DATAGRAM_BYTES_MAX:
            return -(errno.EMSGSIZE if target else errno.EDESTADDRREQ)
        if self.error:
            if not self.inbox:
                self.set_unreadable(descriptor)
            return -self.take_error(descriptor)
        self._datagrams.send(self, target, transfer.gather(thread))
        return transfer.size


class Datagrams:
    """All datagrams of a run."""

    def __init__(self, scheduler: Scheduler, links: Links) -> None:
        self._scheduler, self._links = scheduler, links
        self.ports = Ports[UdpSocket](scheduler)

    def connect(self, sender: UdpSocket, target: Endpoint) -> None:
        """Accepts any address, because programs learn their own one in this way. To send there may still fail."""
        try:
            _, address, sender.remote = route(self._scheduler.nodes, sender.node, target)
        except OSError:
            address, sender.remote = sender.node.address, target
        if not sender.local.port:
            self.ports.bind(sender, Endpoint(address))

    def send(self, sender: UdpSocket, target: Endpoint, content: bytes) -> None:
        scheduler, here = self._scheduler, sender.node
        there, address, target = route(scheduler.nodes, here, target)
        here.packets_sent += 1
        if not sender.local.port:
            self.ports.bind(sender, Endpoint())
        source = (
            sender.local._replace(address=address)
            if sender.local.address in (ANY, ANY_IPV6)
            else sender.local
        )
        scheduler.trace.add_bytes(scheduler.now_ns, here.name, f"sends a datagram to {there.name}", content)
        delay_ns, copies = self._links.send(here, there), 1
        if impairment := self._links.find_impairment(here, there):
            random = scheduler.get_stream("datagrams", here.name, there.name)
            packet = impairment.packet("datagram", random.getrandbits(64))
            delay_ns, copies = delay_ns + packet.late_ns, 0 if packet.lost else 1 + packet.duplicated
            impairment.hits.update(
                lost=bool(packet.lost), duplicated=packet.duplicated, reordered=packet.reordered
            )
        event = scheduler.capture.add(
            Event(scheduler.now_ns, "udp", here.name, there.name, content, None, (source, target))
        )
        for _ in range(copies):
            scheduler.call_at(
                scheduler.now_ns + delay_ns, lambda: self._arrive(sender, source, there, target, event)
            )

    def _arrive(
        self, sender: UdpSocket, source: Endpoint, there: Node, target: Endpoint, event: Event
    ) -> None:
        links, here = self._links, sender.node
        if not links.carries(here, there):
            links.count_loss(here, there)
            again = partial(self._arrive, sender, source, there, target, event)
            if links.hold(here, there, again) or not links.is_rejecting(here, there):
                return
        elif receivers := [each for each in self.ports.find(there, target) if each.remote in (None, source)]:
            receiver = max(
                reversed(receivers), key=lambda each: (bool(each.remote), each.local.address != ANY)
            )
            if len(receiver.inbox) < INBOX_MAX:
                receiver.inbox.append((source, target, event.content))
                event.done_ns = self._scheduler.now_ns
                receiver.set_readable()
            return
        if sender.remote == target and links.carries(there, here):
            sender.error = errno.ECONNREFUSED
            sender.set_readable()
