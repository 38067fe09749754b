"""TCP, as programs see it: bytes arrive in order but in pieces, and a cut link makes connections hang, time out or reset.

Each socket of a program is really a Unix socket whose other end the supervisor holds. The supervisor reads all that a
program sends, and writes it to the peer's socket when its time has come. The timeouts are the defaults of Linux.
"""

import errno
import select
import socket
import sys
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

from sunder.history.capture import Event
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.addresses import Endpoint, InternetSocket
from sunder.lockstep.supervisor.clock import MS, SECOND
from sunder.lockstep.supervisor.descriptors import Descriptor, Transfer
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.links import Links
from sunder.lockstep.supervisor.scheduler import (
    WRITING,
    Blocking,
    Node,
    Outcome,
    Scheduler,
    Thread,
)
from sunder.machine.links import SEGMENT_BYTES

RETRANSMIT_NS, RETRANSMIT_NS_MAX, GIVE_UP_NS = 200 * MS, 120 * SECOND, 925 * SECOND
TIME_WAIT_NS = 60 * SECOND
"""The end that closes first holds its port for this long."""
WINDOW_BYTES = (256 << 10, 2 << 20)
"""The most bytes that can be on their way in one direction. Then the sender blocks. The seed chooses for each end."""
BUFFER_BYTES = (23_040, 43_520, 106_496)
"""The same for SO_SNDBUF, unless the program sets it. A write that does not block takes about twice as much."""
BUFFER_BYTES_MIN = 4096
SPLIT_SHARE = 1 / 2
"""If more than one packet is on its way, the later ones arrive after a pause in this share of all cases."""
READ_BYTES = 1 << 16
UNUSUAL = int(socket.MSG_OOB | socket.MSG_FASTOPEN)
ERROR_QUEUE, DISCARD = int(socket.MSG_ERRQUEUE), int(socket.MSG_TRUNC)
ENDING = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR

Segment = bytes | Literal["FIN", "RST"]


class TcpSocket(InternetSocket):
    def __init__(self, node: Node, family: int) -> None:
        super().__init__(node, family)
        self.state: Literal["new", "listening", "connecting", "connected", "failed"] = "new"
        self.key: tuple[int, int] = 0, 0
        """The real device and inode of a listener."""
        self.end: End | None = None
        """Its end of the connection, while that is open."""
        self.is_called = False
        """Whether another node has made this connection."""
        self.is_reported = False
        """Whether `connect` has returned its result."""
        self.backlog = deque[TcpSocket]()
        """The connections that the program has not accepted yet."""

    @property
    def is_listening(self) -> bool:
        return self.state == "listening"

    def read(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        if transfer.flags & ERROR_QUEUE:
            return -errno.EAGAIN
        if transfer.flags & DISCARD and not all(address for address, _ in transfer.parts):
            raise Missing("a read that discards bytes", errno.EFAULT)
        return super().read(thread, descriptor, transfer)

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int | None:
        if self.error and not descriptor.unread_bytes:
            return 0 if self.error == errno.EPIPE else -self.take_error(descriptor)
        if self.state in ("new", "listening"):
            return -errno.ENOTCONN
        if transfer.name:
            result = thread.execute() if transfer.size else 0
            thread.memory.pack("i", transfer.name_size, 0)
        else:
            result = None if transfer.size else 0
        return result

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        if transfer.flags & UNUSUAL:
            raise Missing("urgent data or TCP Fast Open", errno.EOPNOTSUPP)
        if self.error and (error := self.take_error(descriptor)) != errno.EPIPE:
            return -error
        if self.state in ("new", "listening"):
            return -errno.EPIPE
        self.node.packets_sent += 1
        if self.state == "connecting":
            return (
                self._write_later(thread, descriptor, transfer)
                if descriptor.blocks(transfer.flags)
                else -errno.EAGAIN
            )
        if transfer.name or descriptor.blocks(transfer.flags):
            return self.write_all(thread, descriptor, transfer)
        return None

    def _write_later(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Blocking:
        yield from descriptor.await_events(select.POLLOUT)
        if self.error:
            return -self.take_error(descriptor)
        return (yield from self.write_all(thread, descriptor, transfer))

    @property
    def user_timeout_ns(self) -> int:
        """Unless it is 0, this limits the waits for a connection, an acknowledgement, a keepalive, and room to send."""
        return self.get_option(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) * MS


class End:
    """One end of a connection, with the segments that it has sent."""

    peer: End

    def __init__(self, owner: TcpSocket, wire: socket.socket, connections: Connections) -> None:
        """`wire` is the other end of the Unix socket that the program holds."""
        self.owner, self.node, self._wire, self._connections = owner, owner.node, wire, connections
        self._scheduler, self._links = connections.scheduler, connections.links
        self._segments = deque[tuple[int, Segment, Event]]()
        self._bytes = 0
        self._window_bytes = connections.choose_size(owner, WINDOW_BYTES)
        wire.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, max(BUFFER_BYTES))  # the default is the host's
        self.received = 0
        """The number of segments with data that have arrived."""
        self._is_scheduled = self._has_sent_all = self._has_received_all = False
        self._unanswered_ns: int | None = None
        """Since when segments have stayed without an acknowledgement."""
        self._retransmit_ns = RETRANSMIT_NS
        self._heard_ns = self._scheduler.now_ns
        self.is_closed = self._probes = False
        self._scheduler.watch(wire.fileno(), self._notice)
        owner.end = self

    @property
    def is_established(self) -> bool:
        """Whether neither end has begun to close the connection."""
        return not any(each.is_closed or each._has_sent_all for each in (self, self.peer))

    @property
    def route(self) -> tuple[Endpoint, Endpoint]:
        return self.peer.owner.remote or self.owner.local, self.owner.remote or self.peer.owner.local

    def try_send(self, content: bytes) -> bool:
        """Sends bytes in place of the program. Returns False if there is no room, or if it has shut its socket down."""
        self._read()  # earlier bytes come first
        if self._has_sent_all or self._bytes >= self._window_bytes:
            return False
        self.node.packets_sent += 1
        self._send(content)
        return True

    def abort(self, error: int) -> None:
        """Ends the connection at this end. The peer learns of that when it next sends."""
        if not self.is_closed:
            self.owner.error = errno.EPIPE if error == errno.ECONNRESET and self._has_received_all else error
            self._segments.clear()
            self._close()
            self._connections.port_holders.discard(self.owner)
            self.peer.expect_trouble()
            if self.peer._segments:  # it may be waiting for room, and Linux then sends probes
                self.peer._schedule(self._scheduler.now_ns + RETRANSMIT_NS)

    def expect_trouble(self) -> None:
        """Plans the next keepalive probe. While all is well, probes have no effect, so they are left out."""
        if self.owner.get_option(socket.SOL_SOCKET, socket.SO_KEEPALIVE) and not (
            self.is_closed or self._probes
        ):
            now_ns, idle_ns = self._scheduler.now_ns, self._get_span_ns(socket.TCP_KEEPIDLE)
            self._probes = True
            self._scheduler.call_at(
                now_ns + idle_ns - (now_ns - self._heard_ns) % idle_ns, lambda: self._probe(0)
            )

    def _probe(self, unanswered: int) -> None:
        links, there, interval_ns = self._links, self.peer.node, self._get_span_ns(socket.TCP_KEEPINTVL)
        silence_ns = self._get_span_ns(socket.TCP_KEEPIDLE) + unanswered * interval_ns
        is_answered = links.carries(self.node, there) and links.carries(there, self.node)
        if timeout_ns := self.owner.user_timeout_ns:
            is_over = unanswered > 0 and silence_ns >= timeout_ns
        else:
            is_over = unanswered >= self.owner.get_option(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
        if self.is_closed or (is_answered and not self.peer.is_closed):
            self._probes, self._heard_ns = False, self._scheduler.now_ns
        elif self._segments and self._is_scheduled:  # Linux sends no keepalive while it retransmits
            self._probes = False
            self.expect_trouble()
        elif is_answered or links.is_rejecting(self.node, there):
            self.abort(errno.ECONNRESET)
        elif is_over:
            self.abort(errno.ETIMEDOUT)
        else:
            self._scheduler.call_at(self._scheduler.now_ns + interval_ns, lambda: self._probe(unanswered + 1))

    def _get_span_ns(self, option: int) -> int:
        return max(1, self.owner.get_option(socket.IPPROTO_TCP, option)) * SECOND

    def _close(self) -> None:
        self.is_closed, self.owner.end = True, None
        self._scheduler.unwatch(self._wire.fileno())
        self._wire.close()
        del self._connections.ends[self]

    def _notice(self, events: int) -> None:
        if events & ~WRITING:
            self._read(events)
        if events & select.EPOLLOUT and self.peer._segments and not self.peer._is_scheduled:
            self.peer._deliver()

    def _read(self, events: int = 0) -> None:
        """Takes what the program has sent."""
        while not (self.is_closed or self._has_sent_all) and self._bytes < self._window_bytes:
            try:
                content = self._wire.recv(READ_BYTES)
            except BlockingIOError:
                return
            except ConnectionResetError:  # the program has closed the socket without reading all
                self._send("RST")
                return
            is_abrupt = events & select.EPOLLHUP and self.owner.lingers_not
            self._send(content or ("RST" if is_abrupt else "FIN"))
            if events and not events & ENDING and len(content) < READ_BYTES:  # nothing is left
                return

    def _send(self, segment: Segment) -> None:
        now_ns, size = self._scheduler.now_ns, len(segment) if isinstance(segment, bytes) else 0
        link = self.node, self.peer.node
        delay_ns = self._links.send(*link) if size else self._links.draw_delay_ns(*link)
        if impairment := self._links.find_impairment(*link):
            late_ns = impairment.late_ns(now_ns, bytes(size))
            delay_ns += (
                15 * RETRANSMIT_NS if late_ns is None else late_ns
            )  # Linux tries more often than the simulator
        if not size:
            self._has_sent_all = True
            self._release_port(waits=segment == "FIN" and not self._has_received_all)
        self._bytes += size
        kind, content = ("tcp", segment) if isinstance(segment, bytes) else (segment, b"")
        if content:
            self._scheduler.trace.add_bytes(
                now_ns, self.node.name, f"sends to {self.peer.node.name}", content
            )
        event = Event(now_ns, kind, self.node.name, self.peer.node.name, content, None, self.route)
        self._segments.append((now_ns + delay_ns, segment, self._scheduler.capture.add(event)))
        if len(self._segments) == 1:
            self._schedule(now_ns + delay_ns)
        elif self._bytes >= self._window_bytes and not self._is_scheduled:
            self._await_room()

    def _release_port(self, *, waits: bool) -> None:
        holders = self._connections.port_holders
        if waits and self.owner in holders:
            self._scheduler.call_at(
                self._scheduler.now_ns + TIME_WAIT_NS, partial(holders.discard, self.owner)
            )
        else:
            holders.discard(self.owner)

    def _schedule(self, time_ns: int) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._scheduler.call_at(time_ns, self._deliver)

    def _deliver(self) -> None:
        self._is_scheduled = False
        segments, was_full = self._segments, self._bytes >= self._window_bytes
        room = self._draw_burst_bytes()
        while segments:
            due_ns, segment, _ = segments[0]
            if due_ns > self._scheduler.now_ns:
                self._schedule(due_ns)
                break
            if not self._gets_through(segment) or not self._hand_over(segment, room):
                break
            room -= len(segment) if isinstance(segment, bytes) else 0
        if was_full:
            self._read()

    def _draw_burst_bytes(self) -> int:
        """Returns how many bytes arrive together. A message that has a packet of its own is never split."""
        if self._bytes > SEGMENT_BYTES and self.node is not self.peer.node:
            random = self._scheduler.get_stream("bursts", self.node.name, self.peer.node.name)
            if random.random() < SPLIT_SHARE:
                return random.randrange(SEGMENT_BYTES, self._bytes, SEGMENT_BYTES)
        return sys.maxsize

    def _gets_through(self, segment: Segment) -> bool:
        """Whether a segment crosses the link now. If not, plans what happens next."""
        links, now_ns, there = self._links, self._scheduler.now_ns, self.peer.node
        arrives = links.carries(self.node, there)
        if arrives and (segment == "RST" or links.carries(there, self.node)):
            self._unanswered_ns, self._retransmit_ns, self._heard_ns = None, RETRANSMIT_NS, now_ns
            self.peer._heard_ns = now_ns
            return True
        links.count_loss(self.node, there)
        if self._unanswered_ns is None:
            self._unanswered_ns = now_ns
        if arrives and now_ns < self._unanswered_ns + RETRANSMIT_NS:  # the sender does not miss an answer yet
            return True
        give_up_ns = self._unanswered_ns + (self.owner.user_timeout_ns or GIVE_UP_NS)
        if segment == "RST" or links.is_rejecting(self.node, there):
            self.abort(errno.ECONNRESET)
        elif now_ns >= give_up_ns:
            self.abort(errno.ETIMEDOUT)
        else:
            self._schedule(min(now_ns + self._retransmit_ns, give_up_ns))
            links.hold(self.node, there, self._resume)
            self._retransmit_ns = min(2 * self._retransmit_ns, RETRANSMIT_NS_MAX)
        return False

    def _resume(self) -> None:
        """Delivers at once, instead of at the next retransmission. That one then finds nothing to do."""
        if not self.is_closed:
            self._deliver()

    def _hand_over(self, segment: Segment, room: int) -> bool:
        """Gives the peer up to `room` bytes of the first segment. Returns False if no further one can follow now."""
        peer, (due_ns, _, event) = self.peer, self._segments[0]
        if not (peer.is_closed or event.content):
            event.done_ns = self._scheduler.now_ns
        if peer.is_closed or segment == "RST":
            peer.abort(errno.ECONNRESET)
            self.abort(errno.ECONNRESET)
            return False
        if segment == "FIN":
            self._segments.popleft()
            peer._has_received_all = True
            with suppress(OSError):
                peer._wire.shutdown(socket.SHUT_WR)
            if self._has_received_all:
                self._close()
                peer._close()
            return not self.is_closed  # a reset may follow
        try:
            done = peer._wire.send(segment[:room])
        except BlockingIOError:
            done = 0
        except OSError:
            if linux.has_hung_up(peer._wire.fileno()):
                peer._answer_with_reset()
                self._segments.clear()
                self._bytes = 0
                return False
            done = len(segment)  # the program has only said that it will read no more
        self._bytes -= done
        peer.received += done > 0
        self._segments.popleft()
        if done < len(segment):
            self._segments.appendleft((due_ns, segment[done:], event))
            if done == room:
                self._schedule(self._scheduler.now_ns + self._links.draw_delay_ns(self.node, peer.node))
            else:
                self._await_room()
        else:
            event.done_ns = self._scheduler.now_ns
        return done == len(segment)

    def _await_room(self) -> None:
        received = self.peer.received

        def give_up() -> None:
            if self.peer.received == received and not self._is_scheduled:
                self._deliver()  # a Unix socket reports room only when it is nearly empty
            if self.peer.received == received:
                self.abort(errno.ETIMEDOUT)

        self._scheduler.watch_writing(self.peer._wire.fileno())
        # A Unix socket is full after a few hundred small writes. A real window takes far more of them.
        if (timeout_ns := self.owner.user_timeout_ns) and self._bytes >= self._window_bytes:
            self._scheduler.call_at(self._scheduler.now_ns + timeout_ns, give_up)

    def _answer_with_reset(self) -> None:
        self._read()
        self._send("RST")


class Connections:
    """All connections of a run."""

    def __init__(self, scheduler: Scheduler, links: Links) -> None:
        self.scheduler, self.links = scheduler, links
        self.ends: dict[End, None] = {}
        self.port_holders: set[TcpSocket] = set()
        """The accepted sockets that are open, or in TIME_WAIT. They hold the port even if its listener is gone."""
        self._accepted = Counter[Node]()

    def choose_size(self, owner: TcpSocket, sizes: Sequence[int]) -> int:
        """Within one machine, buffers are always large."""
        if owner.remote and (owner.remote.is_loopback or owner.remote.address == owner.node.address):
            return max(sizes)
        return self.scheduler.get_stream("buffers", owner.node.name).choice(sizes)

    def size_buffer(self, descriptor: Descriptor, owner: TcpSocket) -> int:
        """Limits how much one write can take. Returns a number of bytes that fit."""
        option = socket.SOL_SOCKET, socket.SO_SNDBUF
        size = owner.get_option(*option) if option in owner.options else self.choose_size(owner, BUFFER_BYTES)
        size = min(max(BUFFER_BYTES_MIN, size), max(BUFFER_BYTES))
        descriptor.socket.setsockopt(*option, size)
        return size

    def establish(
        self, client: TcpSocket, wire: socket.socket, listener: TcpSocket, target: Endpoint
    ) -> bool:
        """Puts a connection into a listener's backlog. Returns False if that is full.

        Raises ConnectionRefusedError if the program has closed the listener.
        """
        far = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        if error := far.connect_ex(listener.path):
            far.close()
            if error != errno.EAGAIN:
                raise ConnectionRefusedError(error, "")
            return False
        server = TcpSocket(listener.node, listener.family)
        server.local, server.remote, server.options = target, client.local, dict(listener.options)
        server.state = client.state = "connected"
        server.is_called = client.node is not server.node
        self._accepted[server.node] += server.is_called
        listener.backlog.append(server)
        self.port_holders.add(server)
        one, other = End(client, wire, self), End(server, far, self)
        one.peer, other.peer = other, one
        self.ends |= {one: None, other: None}
        return True

    def list_callers(self, node: Node) -> tuple[int, list[tuple[str, int, int]]]:
        own = (end for end in self.ends if end.node is node and end.owner.is_called and end.is_established)
        return self._accepted[node], [
            (far.address, far.port, end.received) for end in own if (far := end.owner.remote)
        ]

    def notice_cut(self) -> None:
        for end in self.ends:
            end.expect_trouble()

    def forget(self, node: Node) -> None:
        """Drops the connections of a machine that boots. Their peers are not told."""
        for end in [each for each in self.ends if each.node is node]:
            end.abort(errno.ECONNRESET)
        self.port_holders -= {each for each in self.port_holders if each.node is node}

    def reset(self, links: set[tuple[str, str]]) -> int:
        """Breaks the connections on these links at both ends, and returns their number."""
        found = [
            end for end in self.ends if (end.node.name, end.peer.node.name) in links and end.is_established
        ]
        for end in found:
            end.abort(errno.ECONNRESET)
            end.peer.abort(errno.ECONNRESET)
        return len({frozenset((end, end.peer)) for end in found})
