"""The simulated network between nodes. Each pair of nodes has one link per direction, like a TCP connection.

Frames arrive at most once and in order. They are lost only if a connection breaks. This happens if one end dies, if a
partition rejects packets, or if a partition drops packets until the connection times out.

Random delays depend only on the source, the destination and the time. So an additional message does not change the
delays of other messages.

One difference from TCP is deliberate. If a link is cut in one direction, the other direction still
works, although its acknowledgements cannot arrive. This finds bugs sooner.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from heapq import heapify, heappush
from typing import Literal

from sunder.harness.worlds.simulator.loop import Entry, Gate, Handle, SimLoop
from sunder.harness.worlds.simulator.trace import Trace
from sunder.history.capture import Event
from sunder.machine.draws import Draws, Latencies, moment, table_of
from sunder.machine.jitter import list_delays_ns
from sunder.machine.links import Impairment, Quality, Train
from sunder.nemeses.fault import Impair

LINK_NS = table_of(((0, 300_000), (900, 900_000), (990, 1_500_000), (1000, 15_000_000)))
"""The delay of frames between nodes. 99 % take less than 1.5 ms, as in a local network."""

SELF_NS = table_of(((0, 15_000), (1000, 25_000)))
"""The delay of frames from a node to itself."""

GIVE_UP_NS = 2_000_000_000
"""The maximum time until a frame is acknowledged. After this time, the connection breaks."""

RETRANSMIT_NS_MIN = 1_000_000
RETRANSMIT_NS_MAX = 200_000_000
"""The maximum time until TCP sends lost data again after a short partition. After a long partition, TCP may wait longer."""

Handler = Callable[[str, bytes], None]


class Link:
    """The link from one node to another. It outlives the nodes' processes."""

    def __init__(self, src: str, dst: str, latencies: Latencies, code: int) -> None:
        self.src = src
        self.dst = dst
        self.latencies = latencies
        self.code = code
        self.clear = False
        """Whether the destination is listening and no fault affects the link. Calculated in advance for speed."""
        self.handler: Handler | None = None
        self.gate: Gate | None = None
        """Holds back messages while the destination's process is paused."""
        self.last_ns = 0
        """The arrival time of the last frame. The next frame cannot arrive earlier."""
        self.blocked: Literal["", "drop", "reject"] = ""
        self.impairment: Impairment | None = None
        self.stalled: list[bytes] = []
        self.stalled_since_ns = 0
        self.give_up: Handle | None = None
        self.sent = deque[Event](maxlen=4_096)
        """The latest frames in the capture. A fault may still change their arrival."""

    def note_arrival(self, frame: bytes, when_ns: int | None) -> None:
        if event := next((each for each in reversed(self.sent) if each.content is frame), None):
            event.done_ns = when_ns

    def update_clear(self) -> None:
        self.clear = self.handler is not None and not self.blocked and self.impairment is None


class Network:
    """The links between all nodes."""

    def __init__(
        self, loop: SimLoop, nodes: tuple[str, ...], draws: Draws, trace: Trace, jitter_ns: int = 0
    ) -> None:
        delays_ns = [usual + late for usual, late in zip(LINK_NS, list_delays_ns(jitter_ns), strict=True)]
        self._loop = loop
        self._draws = draws
        self._trace = trace
        self.hit = 0
        """The number of frames that the current partition has stopped."""
        self.links: dict[str, dict[str, Link]] = {
            src: {
                dst: Link(
                    src,
                    dst,
                    Latencies(draws.seed, SELF_NS if src == dst else delays_ns, "link", src, dst),
                    trace.code(f"frame {src}>{dst}"),
                )
                for dst in nodes
            }
            for src in nodes
        }

    def listens(self, node: str, handler: Handler, gate: Gate) -> None:
        """Makes `handler` receive all frames for this node from now on."""
        for outgoing in self.links.values():
            link = outgoing[node]
            link.handler = handler
            link.gate = gate
            link.update_clear()

    def disconnect_node(self, node: str) -> int:
        """Breaks all connections of a node that has died. Returns the number of lost frames.

        All frames to the node are lost. Some of the frames that it had sent still arrive.
        """
        lost = 0
        for src, outgoing in self.links.items():
            if src != node:
                link = outgoing[node]
                lost += self._drop_stalled(link)
                for entry in self._in_flight(link):
                    link.note_arrival(entry[3][1], None)
                link.handler = link.gate = None
                link.clear = False
        for link in self.links[node].values():
            lost += self._drop_stalled(link) + self._drop_in_flight(link)
        own = self.links[node][node]
        own.handler = own.gate = None
        own.clear = False
        return lost

    def carries(self, src: str, dst: str) -> bool:
        """Whether the link is free of partitions. It may still be slow or lose packets."""
        return not self.links[src][dst].blocked

    def partition(self, blocked: Iterable[tuple[str, str]], mode: Literal["drop", "reject"]) -> None:
        """Cuts these links and heals all other links."""
        cut = set(blocked)
        for src, outgoing in self.links.items():
            for dst, link in outgoing.items():
                if (src, dst) in cut and src != dst:
                    if mode == "reject" and link.blocked != "reject":
                        self.hit += self._drop_stalled(link) + self._drop_in_flight(link)
                    link.blocked = mode
                    link.clear = False
                elif link.blocked:
                    link.blocked = ""
                    link.update_clear()
                    self._deliver_stalled(link)

    def send_impeded(self, link: Link, frame: bytes) -> None:
        """Sends a frame over a link that a fault affects, or whose destination does not listen."""
        if capture := self._trace.capture:
            link.sent.append(capture.add(Event(self._loop.now_ns, "tcp", link.src, link.dst, frame)))
        if link.blocked:
            self.hit += 1
            if link.blocked == "drop" and link.handler is not None:
                self._stall(link, frame)
        elif link.handler is not None and link.impairment is not None:
            late_ns = None if link.stalled else link.impairment.late_ns(self._loop.now_ns, frame)
            if late_ns is None:
                self._stall(link, frame)
            else:
                when_ns = max(self._loop.now_ns + link.latencies(self._loop.now_ns) + late_ns, link.last_ns)
                self._carry(link, frame, when_ns)

    def _stall(self, link: Link, frame: bytes) -> None:
        """Keeps a frame that cannot arrive now. It is delivered when the fault ends, unless the connection breaks first."""
        if not link.stalled:
            now_ns = self._loop.now_ns
            link.stalled_since_ns = now_ns
            link.give_up = self._loop.call_at_ns(now_ns + GIVE_UP_NS, self._drop_stalled, link)
        link.stalled.append(frame)

    def _carry(self, link: Link, frame: bytes, when_ns: int) -> None:
        link.last_ns = when_ns
        link.note_arrival(frame, when_ns)
        self._trace.add((when_ns, link.code, frame))
        heappush(
            self._loop.heap, (when_ns, self._loop.sequence(), link.handler, (link.src, frame), link.gate)
        )

    def impair(self, fault: Impair | None) -> Counter[str]:
        """Impairs the links of this fault, and repairs all other links. Returns the counters of the previous
        impairment."""
        hit: Counter[str] = Counter()
        for src, outgoing in self.links.items():
            for dst, link in outgoing.items():
                previous = link.impairment
                if previous is not None:
                    hit += previous.hits
                    link.impairment = None
                    self._speed_up(link)
                    if not link.blocked:
                        self._deliver_stalled(link)
                if fault is not None and (src, dst) in fault.links and src != dst:
                    link.impairment = Impairment(fault, src, dst, self._loop.now_ns, self._draws)
                link.update_clear()
        return hit

    def trains(self, sent: Train) -> dict[tuple[str, str], Quality]:
        """Calculates how a series of test packets would arrive on each link. Sends nothing."""
        seen: dict[tuple[str, str], Quality] = {}
        for src, outgoing in self.links.items():
            for dst, link in outgoing.items():
                if link.blocked and src != dst:
                    seen[src, dst] = Quality(sent.packets, lost=sent.packets)
                elif src != dst:
                    impaired = link.impairment
                    seen[src, dst] = impaired.train(sent) if impaired is not None else Quality(sent.packets)
        return seen

    def reset(self, ends: Iterable[tuple[str, str]]) -> tuple[int, int]:
        """Breaks all connections between these pairs of nodes, in both directions.

        Returns the numbers of broken connections and lost frames.
        """
        broken = lost = 0
        for a, b in sorted({*ends, *((b, a) for a, b in ends)}):
            link = self.links[a][b]
            if link.handler is not None and self.links[b][a].handler is not None:
                lost += self._drop_stalled(link) + self._drop_in_flight(link)
                broken += 1
        return broken, lost

    def _speed_up(self, link: Link) -> None:
        """Delivers the frames on a repaired link sooner, because the link no longer delays them."""
        frames = self._in_flight(link)
        if not frames:
            return
        self._unschedule(frames)
        when_ns = self._loop.now_ns
        link.last_ns = 0
        for entry in frames:
            when_ns = max(when_ns, min(entry[0], self._loop.now_ns + link.latencies(self._loop.now_ns)))
            self._carry(link, entry[3][1], when_ns)

    def _drop_stalled(self, link: Link) -> int:
        """Drops the frames that wait to be sent again. Returns their number."""
        if link.give_up is not None:
            link.give_up.cancel()
            link.give_up = None
        lost = len(link.stalled)
        link.stalled.clear()
        return lost

    def _deliver_stalled(self, link: Link) -> None:
        """Delivers the waiting frames, at the time when TCP sends them again."""
        if not link.stalled:
            return
        frames = link.stalled[:]
        self._drop_stalled(link)
        loop = self._loop
        # Like TCP, wait longer after a longer partition.
        longest_ns = max(RETRANSMIT_NS_MAX, loop.now_ns - link.stalled_since_ns)
        delay_ns = self._draws.between(
            RETRANSMIT_NS_MIN, longest_ns, "retransmit", link.src, link.dst, moment(loop.now_ns)
        )
        when_ns = max(loop.now_ns + delay_ns, link.last_ns)
        for frame in frames:
            self._carry(link, frame, when_ns)

    def _drop_in_flight(self, link: Link) -> int:
        """Drops a random number of the frames that are on their way over this link, beginning with the latest one.

        Returns the number of dropped frames.
        """
        frames = self._in_flight(link)
        if not frames:
            return 0
        keep = self._draws.below(len(frames) + 1, "cut", link.src, link.dst, moment(self._loop.now_ns))
        lost = frames[keep:]
        if lost:
            self._unschedule(lost)
            for entry in lost:
                link.note_arrival(entry[3][1], None)
            # The trace already contains the arrival of these frames. So add their loss to the trace too.
            self._trace.add((self._loop.now_ns, link.code, b"cut %d" % len(lost)))
        return len(lost)

    def _in_flight(self, link: Link) -> list[Entry]:
        """Returns the loop's entries for the frames that are on their way over this link, in order."""
        if link.handler is None:
            return []
        return sorted(
            entry
            for entry in self._loop.heap
            if entry[4] is link.gate
            and entry[3] is not None
            and entry[2] == link.handler
            and entry[3][0] == link.src
        )

    def _unschedule(self, entries: list[Entry]) -> None:
        gone = {entry[1] for entry in entries}
        heap = self._loop.heap
        heap[:] = [entry for entry in heap if entry[1] not in gone]
        heapify(heap)


class SimNet:
    """Gives one node process access to the network. Implements store.runtime.Network."""

    __slots__ = ("_add", "_capture", "_gate", "_heap", "_links", "_loop", "_network", "_node", "_sequence")

    def __init__(self, loop: SimLoop, network: Network, node: str, gate: Gate, trace: Trace) -> None:
        self._loop = loop
        self._network = network
        self._node = node
        self._gate = gate
        self._links = network.links[node]
        self._heap = loop.heap
        self._sequence = loop.sequence
        self._add = trace.add
        self._capture = trace.capture

    def send(self, dst: str, frame: bytes) -> None:
        link = self._links.get(dst)
        if link is None or self._gate.shut:
            return
        if link.clear:
            now_ns = self._loop.now_ns
            when_ns = now_ns + link.latencies(now_ns)
            if when_ns < link.last_ns:  # noqa: PLR1730 # max() is slow in the hot path
                when_ns = link.last_ns
            link.last_ns = when_ns
            # Add the frame to the trace here, because the loop will call the handler directly.
            self._add((when_ns, link.code, frame))
            if self._capture:
                link.sent.append(self._capture.add(Event(now_ns, "tcp", self._node, dst, frame, when_ns)))
            heappush(self._heap, (when_ns, self._sequence(), link.handler, (self._node, frame), link.gate))
        else:
            self._network.send_impeded(link, frame)

    def meet(self, node: str, address: str) -> None:
        """Does nothing, because the links between all nodes exist from the start."""

    def forget(self, node: str) -> None:
        """Does nothing, because the simulated network keeps all links."""

    def on_message(self, handler: Handler) -> None:
        if not self._gate.shut:
            self._network.listens(self._node, handler, self._gate)
