"""Measures the links to other nodes. Delays, drops, duplicates and reorders packets that a node receives from them.

    python3 -m agents.traffic SHELL FOLDER

Rules in the iptables chain SUNDER-SHAPE put packets into kernel queues (NFQUEUE). Each source has its own queue. This
program decides which packets to drop, and when the other packets may continue.

SHELL is the PID of the harness's shell on this node. When the shell exits, the program releases all packets and exits.
Then the kernel lets all packets pass, because the rules use `--queue-bypass`.

The program answers requests in FOLDER (see requests.py):

    "queues": {"21000": {...}}     replaces all impairments; for the fields, see FIGURES
    "train": T, "to": [...]        sends "packets" datagrams of "size" bytes to each of these addresses
    "arrived": T                   returns the datagrams that arrived: for each source, a list of [number, lateness in us]

Every answer contains "hit", which counts the affected packets since the last change of the impairments. It also
contains the times of this machine's clocks in nanoseconds ("wall" and "steady"), and the id of its last start ("boot").

The lateness of a datagram is the time when it arrived minus the time when it was sent. These times come from the
monotonic clocks of two machines, so only values from the same sender can be compared.

Needs the standard library, CAP_NET_ADMIN and CAP_NET_RAW.
"""

import contextlib
import errno
import os
import random
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Collection
from heapq import heappop, heappush
from pathlib import Path
from typing import Any

from .requests import Requests

CHAIN = "SUNDER-SHAPE"
TRAIN_PORT = 8009
"""The port of the harness's own datagrams. They are impaired like all other packets, but the counters ignore them."""
DATAGRAM_HEADERS = 28
"""The total size of the IPv4 and UDP headers."""
SO_TIMESTAMPNS = 35
"""A socket option. With it, the kernel says when it received each datagram."""
TRAINS_MAX = 16
"""How many packet trains to remember. The results of older trains are dropped."""

FIGURES = ("delay_ms", "jitter_ms", "loss_percent", "duplicate_percent", "reorder_percent", "bandwidth_kbit")
FATES = ("late", "lost", "duplicated", "reordered", "overflowed")
REORDER_NS_MAX = 20_000_000
"""The maximum extra delay of a reordered packet. Later packets may overtake it."""
BACKLOG_NS_MAX = 1_000_000_000
"""The maximum time that a packet may wait for a link with limited bandwidth. Packets that would wait longer are dropped."""
ACKNOWLEDGE_S = 1
"""How long to wait until the kernel acknowledges a request."""
ATTEMPTS_MAX = 3
QUEUE_LENGTH = 65_536

NETLINK_NETFILTER = 12
PACKET, VERDICT, CONFIG = 0x300, 0x301, 0x302
"""Message types, from linux/netfilter/nfnetlink_queue.h."""
NLM_F_REQUEST, NLM_F_ACK, NLMSG_ERROR = 1, 4, 2
CFG_CMD, CFG_PARAMS, CFG_MAXLEN, CFG_MASK, CFG_FLAGS = 1, 2, 3, 4, 5
BIND, UNBIND, COPY_PACKET, WHOLE_SEGMENTS = 1, 2, 2, 4
PACKET_HDR, VERDICT_HDR, PAYLOAD = 1, 2, 10


def message(kind: int, queue: int, attributes: bytes, flags: int = NLM_F_REQUEST) -> bytes:
    """Returns a netlink message for one queue."""
    return (
        struct.pack("=IHHIIBBH", 20 + len(attributes), kind, flags, 0, 0, 0, 0, socket.htons(queue))
        + attributes
    )


def attribute(kind: int, content: bytes) -> bytes:
    """Returns a netlink attribute, padded to a multiple of four bytes."""
    return struct.pack("=HH", 4 + len(content), kind) + content + bytes(-len(content) % 4)


def verdict(queue: int, packet: int, accept: bool) -> bytes:
    return message(VERDICT, queue, attribute(VERDICT_HDR, struct.pack("!II", accept, packet)))


def packet_of(buffer: memoryview, start: int, end: int) -> tuple[int, bytes]:
    """Returns the id and the content of the packet in a message from the kernel."""
    number = 0
    payload = b""
    while start + 4 <= end:
        size, kind = struct.unpack_from("=HH", buffer, start)
        if kind == PACKET_HDR:
            (number,) = struct.unpack_from("!I", buffer, start + 4)
        elif kind == PAYLOAD:
            payload = bytes(buffer[start + 4 : start + size])
        start += max(4, size + 3 & ~3)
    return number, payload


def is_probe(packet: bytes) -> bool:
    """Whether the harness itself sent this packet, as a probe."""
    if len(packet) < 28 or packet[0] >> 4 != 4 or packet[9] != socket.IPPROTO_UDP:
        return False
    header = (packet[0] & 15) * 4
    return int.from_bytes(packet[header + 2 : header + 4], "big") == TRAIN_PORT


def is_discovery(packet: bytes) -> bool:
    """Whether the kernel sent this packet to find its IPv6 neighbours: ICMPv6, perhaps after a hop-by-hop header."""
    return len(packet) >= 40 and packet[0] >> 4 == 6 and packet[6] in (0, socket.IPPROTO_ICMPV6)


class Shape:
    """The impairment of all packets from one source. Times are nanoseconds of the monotonic clock."""

    def __init__(self, figures: dict[str, float], draw: Any) -> None:
        """`draw()` returns a random number between 0 and 1."""
        assert set(figures) <= set(FIGURES), figures
        self._draw = draw
        self.delay_ns = int(figures.get("delay_ms", 0) * 1e6)
        self.jitter_ns = int(figures.get("jitter_ms", 0) * 1e6)
        self.loss = figures.get("loss_percent", 0) / 100
        self.duplicates = figures.get("duplicate_percent", 0) / 100
        self.reorders = figures.get("reorder_percent", 0) / 100
        kbit = figures.get("bandwidth_kbit", 0)
        self.ns_per_byte = 8e6 / kbit if kbit else 0.0
        self.free_ns = 0
        """The time at which the link can send the next packet. Used only if the bandwidth of the link is limited."""
        self.last_ns = 0
        """The release time of the previous packet. Later packets are not released before this time, unless they are
        reordered.
        """

    @property
    def single(self) -> bool:
        """Whether each packet must be handled separately. If not, the kernel can combine packets, which is faster."""
        return bool(self.loss or self.duplicates or self.reorders or self.ns_per_byte)

    def fate(self, now_ns: int, size: int) -> tuple[int, tuple[str, ...]]:
        """Decides what happens to a packet. Returns the time of its release, or -1 to drop it.

        Also returns what happened to it, such as "late" or "lost".
        """
        if self.loss and self._draw() < self.loss:
            return -1, ("lost",)
        met: tuple[str, ...] = ()
        due_ns = now_ns + self.delay_ns
        if self.ns_per_byte:
            free_ns = max(now_ns, self.free_ns) + int(size * self.ns_per_byte)
            if free_ns - now_ns > BACKLOG_NS_MAX:
                return -1, ("overflowed",)
            self.free_ns = free_ns
            due_ns += free_ns - now_ns
        if self.jitter_ns:
            due_ns += int(self._draw() * self.jitter_ns)
        if due_ns > now_ns:
            met += ("late",)
        if self.reorders and self._draw() < self.reorders:
            met += ("reordered",)
            due_ns += int(self._draw() * REORDER_NS_MAX)
        else:
            due_ns = self.last_ns = max(due_ns, self.last_ns)
        if self.duplicates and self._draw() < self.duplicates:
            met += ("duplicated",)
        return due_ns, met


class Queues:
    """The kernel queues of this program, and the packets in them."""

    def __init__(self) -> None:
        self.netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self.netlink.bind((0, 0))
        enlarge_buffer(self.netlink)
        self.netlink.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("@ll", ACKNOWLEDGE_S, 0))
        # SOL_NETLINK, NETLINK_NO_ENOBUFS: raise no error when the buffer is full.
        self.netlink.setsockopt(270, 5, 1)
        self._raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        self.shapes: dict[int, Shape] = {}
        self.sources: set[str] = set()
        """The senders whose packets have come through a queue since the last change of the impairments."""
        self.hit: dict[str, int] = dict.fromkeys(FATES, 0)
        self.heap: list[tuple[int, int, int, int, bytes]] = []
        """A heap of waiting packets: (time of release, order of arrival, queue, packet id, content).

        The content is empty unless the packet must be duplicated.
        """
        self._arrived = 0
        self._buffer = bytearray(1 << 17)

    def shape(self, wanted: dict[int, Shape]) -> None:
        """Releases all packets, and replaces the impairments. Raises OSError if the kernel refuses."""
        self.release(1 << 63)
        for queue in set(self.shapes) - set(wanted):
            self._ask(queue, attribute(CFG_CMD, struct.pack("!BBH", UNBIND, 0, 0)))
            del self.shapes[queue]
        for queue, shape in wanted.items():
            if queue not in self.shapes:
                self._ask(queue, attribute(CFG_CMD, struct.pack("!BBH", BIND, 0, 0)))
            self.shapes[queue] = shape
            flags = 0 if shape.single else WHOLE_SEGMENTS
            self._ask(
                queue,
                attribute(CFG_PARAMS, struct.pack("!IB", 0xFFFF, COPY_PACKET))
                + attribute(CFG_MAXLEN, struct.pack("!I", QUEUE_LENGTH))
                + attribute(CFG_MASK, struct.pack("!I", WHOLE_SEGMENTS))
                + attribute(CFG_FLAGS, struct.pack("!I", flags)),
            )
        self.hit = dict.fromkeys(FATES, 0)
        self.sources.clear()

    def _ask(self, queue: int, attributes: bytes) -> None:
        """Sends a request and waits for its acknowledgement. Raises OSError if the kernel refuses.

        Repeats the request if no acknowledgement comes, because the kernel drops acknowledgements when the buffer is full.
        """
        for attempt in range(ATTEMPTS_MAX):
            self.netlink.send(message(CONFIG, queue, attributes, NLM_F_REQUEST | NLM_F_ACK))
            deadline = time.monotonic() + ACKNOWLEDGE_S
            error: int | None = None
            with contextlib.suppress(BlockingIOError):
                while error is None and time.monotonic() < deadline:
                    error = self.receive()
            # After a repeated request, these errors mean that the first attempt succeeded.
            if error == 0 or (attempt and error in (-errno.EBUSY, -errno.ENODEV)):
                return
            if error is not None:
                raise OSError(-error, f"queue {queue}: {os.strerror(-error)}")
        raise OSError(errno.ETIMEDOUT, f"queue {queue}: the kernel did not answer")

    def take_all(self) -> None:
        """Receives pending messages. Limits their number, so that due packets do not have to wait."""
        with contextlib.suppress(BlockingIOError):
            for _ in range(200):
                self.receive(socket.MSG_DONTWAIT)

    def receive(self, flags: int = 0) -> int | None:
        """Receives messages from the kernel.

        Returns the status of a request if one was acknowledged, otherwise None.
        """
        size = self.netlink.recv_into(self._buffer, 0, flags)
        view = memoryview(self._buffer)
        status: int | None = None
        start = 0
        while start + 16 <= size:
            length, kind = struct.unpack_from("=IH", view, start)
            if kind == PACKET:
                (queue,) = struct.unpack_from("!H", view, start + 18)
                self._take(queue, *packet_of(view, start + 20, start + length))
            elif kind == NLMSG_ERROR:
                # `about` is the type of the message that failed. Decisions about packets may fail because they come too
                # late, so ignore these errors.
                (error,) = struct.unpack_from("=i", view, start + 16)
                (about,) = struct.unpack_from("=H", view, start + 24)
                if about == CONFIG:
                    status = error
            start += max(16, length + 3 & ~3)
        return status

    def _take(self, queue: int, packet: int, content: bytes) -> None:
        self.sources.add(socket.inet_ntoa(content[12:16]))
        shape = self.shapes.get(queue)
        if shape is None:
            self.netlink.send(verdict(queue, packet, accept=True))
            return
        due_ns, met = shape.fate(time.monotonic_ns(), len(content))
        if met and not is_probe(content) and not is_discovery(content):
            for fate in met:
                self.hit[fate] += 1
        if due_ns < 0:
            self.netlink.send(verdict(queue, packet, accept=False))
            return
        self._arrived += 1
        heappush(self.heap, (due_ns, self._arrived, queue, packet, content if "duplicated" in met else b""))

    def release(self, now_ns: int) -> None:
        """Releases all packets that are due. Then sends the copies of packets that must be duplicated."""
        heap = self.heap
        verdicts: list[bytes] = []
        copies: list[bytes] = []
        while heap and heap[0][0] <= now_ns:
            _, _, queue, packet, copy = heappop(heap)
            verdicts.append(verdict(queue, packet, accept=True))
            if copy:
                copies.append(copy)
            if len(verdicts) == 500:
                self.netlink.send(b"".join(verdicts))
                verdicts.clear()
        if verdicts:
            self.netlink.send(b"".join(verdicts))
        for copy in copies:
            # The copy arrives through the loopback interface, which the iptables rules ignore. So it is not delayed
            # again.
            if copy[0] >> 4 == 4:
                with contextlib.suppress(OSError):
                    self._raw.sendto(copy, (socket.inet_ntoa(copy[16:20]), 0))

    @property
    def wait_seconds(self) -> float | None:
        """Returns the seconds until the next packet is due, or None if no packet is waiting."""
        return max(0.0, (self.heap[0][0] - time.monotonic_ns()) / 1e9) if self.heap else None


class Trains:
    """Sends and receives packet trains, which measure links."""

    def __init__(self) -> None:
        self.datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        enlarge_buffer(self.datagrams)
        self.datagrams.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        self.datagrams.bind(("", TRAIN_PORT))
        self.arrivals: dict[str, dict[str, list[tuple[int, int]]]] = {}

    def send(self, train: str, addresses: list[str], packets: int, size: int) -> None:
        for number in range(packets):
            for address in addresses:
                head = f"{train} {number} {time.monotonic_ns()} ".encode()
                with contextlib.suppress(OSError):  # the packet counts as lost
                    self.datagrams.sendto(head.ljust(size - DATAGRAM_HEADERS), (address, TRAIN_PORT))

    def take_all(self, queued: Collection[str]) -> None:
        """Receives pending datagrams. `queued` are the senders whose packets go through a queue of this program."""
        with contextlib.suppress(BlockingIOError):
            for _ in range(200):
                datagram, [(_, _, stamp)], _, (source, _) = self.datagrams.recvmsg(
                    1 << 16, 64, socket.MSG_DONTWAIT
                )
                seconds, ns = struct.unpack("ll", stamp)
                # If the machine is busy, a datagram waits until this program runs. This wait is not a delay of the
                # link, so use the time when the kernel received the datagram. Do not do this for datagrams that went
                # through a queue, because the kernel received them before the queue delayed them.
                waited_ns = 0 if source in queued else time.time_ns() - seconds * 1_000_000_000 - ns
                self.take(datagram, source, time.monotonic_ns() - waited_ns)

    def take(self, datagram: bytes, source: str, now_ns: int) -> None:
        match datagram.split():
            case [train, number, sent] if number.isdigit() and sent.isdigit():
                arrivals = self.arrivals.setdefault(train.decode(errors="replace"), {})
                arrivals.setdefault(source, []).append((int(number), (now_ns - int(sent)) // 1_000))
                while len(self.arrivals) > TRAINS_MAX:
                    del self.arrivals[next(iter(self.arrivals))]
            case _:
                pass


def enlarge_buffer(sock: socket.socket) -> None:
    for option in (socket.SO_RCVBUF, 33):  # 33 is SO_RCVBUFFORCE, which ignores the system's limit
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, option, 8 << 20)


def answer(request: dict[str, Any], queues: Queues, trains: Trains) -> dict[str, Any]:
    """Handles one request."""
    answer: dict[str, Any] = {
        "hit": dict(queues.hit),
        "boot": Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
        "wall": time.time_ns(),
        "steady": time.monotonic_ns(),
    }
    match request:
        case {"queues": wanted}:
            queues.shape({int(q): Shape(figures, random.random) for q, figures in wanted.items()})
        case {"train": train, "to": addresses, "packets": packets, "size": size}:
            trains.send(train, addresses, packets, size)
        case {"arrived": train}:
            answer["arrivals"] = trains.arrivals.get(train, {})
        case _:
            pass
    return answer


def serve_packets(shell: int, requests: Requests) -> None:
    """Handles packets and requests until the shell exits, or until SIGTERM.

    `shell` is a file descriptor for the shell's process.
    """
    ended: list[int] = []
    wake, woken = os.pipe()
    os.set_blocking(woken, False)
    signal.set_wakeup_fd(woken)
    signal.signal(signal.SIGTERM, lambda number, _frame: ended.append(number))
    queues, trains = Queues(), Trains()
    try:
        while not ended:
            sources: list[Any] = [queues.netlink, trains.datagrams, requests.fd, shell, wake]
            ready, _, _ = select.select(sources, [], [], queues.wait_seconds)
            if shell in ready:
                return
            if queues.netlink in ready:
                queues.take_all()
            queues.release(time.monotonic_ns())
            if trains.datagrams in ready:
                trains.take_all(queues.sources)
            if requests.fd in ready:
                requests.handle(lambda request: answer(request, queues, trains))
    finally:
        queues.release(1 << 63)


if __name__ == "__main__":
    serve_packets(os.pidfd_open(int(sys.argv[1])), Requests(sys.argv[2]))
