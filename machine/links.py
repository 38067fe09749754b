"""Simulates a TCP connection over an impaired link, and the trains of test packets that measure a link.

Frames may be late, but arrive in order. They are lost only if the connection breaks. TCP sends a lost packet again
after a timeout, which doubles each time. It drops duplicates, and holds back later data until a missing packet arrives.
Acknowledgements are never lost here, because in TCP the next one would replace a lost one.

Each packet's delay and loss are random, but repeatable. They depend only on the link, the start of the impairment, the
time, and the packet's position among those sent at that time.
"""

from collections import Counter
from typing import NamedTuple

import msgspec

from sunder.machine.draws import Draws, moment
from sunder.nemeses.fault import Impair

SEGMENT_BYTES = 1_448
HEADER_BYTES = 66
RETRANSMIT_NS = 200_000_000
RETRANSMISSIONS_MAX = 3
"""The maximum number of times that a lost packet is sent again. The waiting times are 200, 400 and
800 ms. If all attempts fail, the connection breaks."""
REORDER_NS_MAX = 20_000_000


class Train(NamedTuple):
    """A packet train: the number of its packets, and the size of each packet in bytes, including headers."""

    packets: int = 40
    size: int = 100


class Quality(msgspec.Struct, frozen=True):
    """The result of one packet train on one link."""

    sent: int
    lost: int = 0
    duplicated: int = 0
    reordered: int = 0
    """The number of packets that were overtaken by a later packet."""
    late_ms: float = 0.0
    """The lateness of the fastest packet."""
    spread_ms: float = 0.0
    """How much later the slowest packet was than the fastest one."""

    @property
    def slowest_ms(self) -> float:
        return self.late_ms + self.spread_ms

    @property
    def dead(self) -> bool:
        return self.lost == self.sent


def measure(sent: int, arrivals: list[tuple[int, float]]) -> Quality:
    """Evaluates a packet train. `arrivals` lists the packets in order of arrival, each with its sequence number and its
    lateness in ms.

    >>> measure(4, [(0, 5.0), (2, 6.0), (1, 9.0), (1, 9.0)])
    Quality(sent=4, lost=1, duplicated=1, reordered=1, late_ms=5.0, spread_ms=4.0)
    """
    seen: set[int] = set()
    duplicated = reordered = 0
    newest = -1
    for number, _ in arrivals:
        if number in seen:
            duplicated += 1
        else:
            reordered += number < newest
        seen.add(number)
        newest = max(newest, number)
    late = [ms for _, ms in arrivals]
    return Quality(
        sent,
        lost=sent - len(seen),
        duplicated=duplicated,
        reordered=reordered,
        late_ms=round(min(late), 3) if late else 0.0,
        spread_ms=round(max(late) - min(late), 3) if late else 0.0,
    )


class Packet(NamedTuple):
    """What happens to one packet. `lost` is the number of times that it was lost before it arrived."""

    late_ns: int
    lost: int
    duplicated: bool
    reordered: bool


class Impairment:
    """The impairment of one link. Each injection creates a new one."""

    def __init__(self, fault: Impair, src: str, dst: str, since_ns: int, draws: Draws) -> None:
        self.fault = fault
        self._draws = draws
        self._identity = (src, dst, since_ns)
        self._ns_per_kilobyte = 8_000_000_000 // fault.bandwidth_kbit if fault.bandwidth_kbit else 0
        self._is_slow = bool(fault.delay_ms or fault.jitter_ms or fault.bandwidth_kbit)
        self._moment = -1
        self._frame_in_moment = 0
        self.free_ns = 0
        """The time at which the link can send the next frame. Used only if the bandwidth of the link is limited."""
        self.hits: Counter[str] = Counter()
        """Counts late frames, broken connections, and lost, duplicated or reordered packets."""

    def packet(self, *number: object) -> Packet:
        """Decides what happens to one packet. The delay from a limited bandwidth is added later."""
        fault = self.fault
        late_ns = fault.delay_ms * 1_000_000
        if fault.jitter_ms:
            late_ns += self._draws.below(fault.jitter_ms * 1_000_000, "jitter", *self._identity, *number)
        lost = 0
        while lost <= RETRANSMISSIONS_MAX and self._hits(fault.loss_percent, "loss", *number, lost):
            lost += 1
        reordered = self._hits(fault.reorder_percent, "reorder", *number)
        if reordered:
            late_ns += self._draws.below(REORDER_NS_MAX, "overtaken", *self._identity, *number)
        return Packet(late_ns, lost, self._hits(fault.duplicate_percent, "duplicate", *number), reordered)

    def _hits(self, percent: float, what: str, *number: object) -> bool:
        return percent > 0 and self._draws.below(1_000_000, what, *self._identity, *number) < percent * 10_000

    def late_ns(self, now_ns: int, frame: bytes) -> int | None:
        """Returns the extra delay of a frame, or None if the connection breaks."""
        segments = 1 + len(frame) // SEGMENT_BYTES
        at = moment(now_ns)
        self._frame_in_moment = self._frame_in_moment + 1 if at == self._moment else 0
        self._moment = at
        packets = [self.packet(at, self._frame_in_moment, segment) for segment in range(segments)]
        lost = max(packet.lost for packet in packets)
        self.hits["late"] += self._is_slow
        self.hits["lost"] += sum(packet.lost for packet in packets)
        self.hits["duplicated"] += sum(packet.duplicated for packet in packets)
        self.hits["reordered"] += sum(packet.reordered for packet in packets)
        if lost > RETRANSMISSIONS_MAX:
            self.hits["given_up"] += 1
            return None
        late_ns = max(packet.late_ns for packet in packets)
        # TCP waits longer before it sends a packet again if the round trip time is longer.
        late_ns += ((1 << lost) - 1) * (RETRANSMIT_NS + self.fault.delay_ms * 1_000_000) if lost else 0
        if self._ns_per_kilobyte:
            size = len(frame) + segments * HEADER_BYTES
            self.free_ns = max(self.free_ns, now_ns) + size * self._ns_per_kilobyte // 1_000
            late_ns += self.free_ns - now_ns
        return late_ns

    def train(self, sent: Train) -> Quality:
        """Calculates how a series of test packets would arrive on this link. Sends nothing, so the run is not affected."""
        arrivals: list[tuple[float, int]] = []
        last_ms = 0.0
        for number in range(sent.packets):
            packet = self.packet("train", number)
            if packet.lost:
                continue
            queued_ns = (number + 1) * sent.size * self._ns_per_kilobyte // 1_000
            late_ms = (packet.late_ns + queued_ns) / 1e6
            if not packet.reordered:
                # Jitter delays packets, but does not reorder them.
                late_ms = last_ms = max(last_ms, late_ms)
            arrivals += [(late_ms, number)] * (2 if packet.duplicated else 1)
        return measure(sent.packets, [(number, late_ms) for late_ms, number in sorted(arrivals)])
