"""Writes the messages of a capture as packets, for Wireshark.

The worlds model streams, not packets. So handshakes and sequence numbers are invented, and nothing is sent twice.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from typing import Any, BinaryIO

import dpkt as untyped_dpkt  # pyright: ignore[reportMissingTypeStubs]

from sunder.history.capture import Endpoint, Event

dpkt: Any = untyped_dpkt

SEGMENT_BYTES, DATAGRAM_BYTES = 32_768, 65_507
RAW_IP = 101
FIN, SYN, RST, PUSH, ACK = 1, 2, 4, 8, 16
FIRST_ADDRESS, PORT = IPv4Address("10.0.0.1"), 7_000
"""For nodes that have no addresses, as in the simulator."""
ZERO_SECONDS = 86_400
"""The history begins at midnight, so the time of day of a packet is its time in the report."""


def write(file: BinaryIO, events: Iterable[Event]) -> None:
    """Writes each message at the time when it was sent, even if it never arrived. Raises ValueError for a damaged event."""
    messages = [each for each in events if each.is_message]
    names = sorted(
        {name for each in messages for name in (each.node, each.target)}, key=lambda n: (len(n), n)
    )
    invented = {name: (str(FIRST_ADDRESS + number), PORT) for number, name in enumerate(names)}
    writer, streams = dpkt.pcap.Writer(file, snaplen=1 << 16, linktype=RAW_IP), _Streams()
    for each in messages:
        source, target = each.route or (invented[each.node], invented[each.target])
        for packet in streams.send(each, source, target):
            writer.writepkt(packet, max(0, ZERO_SECONDS + each.at_ns // 1_000 / 1e6))


class _Streams:
    def __init__(self) -> None:
        self._sent: dict[tuple[Endpoint, Endpoint], int] = {}

    def send(self, event: Event, source: Endpoint, target: Endpoint) -> Iterator[bytes]:
        if event.kind == "udp":
            content = event.content[:DATAGRAM_BYTES]
            datagram = dpkt.udp.UDP(ulen=8 + len(content), data=content)
            yield _address(datagram, dpkt.ip.IP_PROTO_UDP, source, target)
            return
        if (source, target) not in self._sent:
            yield self._make_segment(source, target, SYN)
            yield self._make_segment(target, source, SYN | ACK)
        if event.kind != "tcp":
            yield self._make_segment(source, target, ACK | (FIN if event.kind == "FIN" else RST))
        for at in range(0, len(event.content), SEGMENT_BYTES):
            yield self._make_segment(source, target, PUSH | ACK, event.content[at : at + SEGMENT_BYTES])

    def _make_segment(self, source: Endpoint, target: Endpoint, flags: int, content: bytes = b"") -> bytes:
        sent, received = self._sent.get((source, target), 0), self._sent.get((target, source), 0)
        self._sent[source, target] = sent + len(content) + bool(flags & (SYN | FIN))
        segment = dpkt.tcp.TCP(seq=sent, ack=received, flags=flags, data=content)
        return _address(segment, dpkt.ip.IP_PROTO_TCP, source, target)


def _address(packet: Any, protocol: int, source: Endpoint, target: Endpoint) -> bytes:
    (here, packet.sport), (there, packet.dport) = source, target
    return bytes(
        dpkt.ip.IP(src=IPv4Address(here).packed, dst=IPv4Address(there).packed, p=protocol, data=packet)
    )
