"""Impaired links on real nodes: the iptables rules, and the delay or loss of each packet."""

import errno
import socket
import struct
from collections.abc import Callable, Iterable

import pytest

from sunder.harness.worlds.link_quality import faster, shows_fault, shows_recovery, train_for
from sunder.harness.worlds.nodes.agents.traffic import (
    ATTEMPTS_MAX,
    BACKLOG_NS_MAX,
    CONFIG,
    FIGURES,
    NLMSG_ERROR,
    PACKET_HDR,
    PAYLOAD,
    REORDER_NS_MAX,
    Queues,
    Shape,
    attribute,
    is_probe,
    packet_of,
)
from sunder.harness.worlds.nodes.mechanisms.traffic import Traffic, longest_ms, queueing_rules
from sunder.harness.worlds.nodes.node import Peer
from sunder.machine.links import Quality, Train
from sunder.nemeses.fault import Impair

MS = 1_000_000
A = Peer("10.213.0.2", "02:42:0a:d5:00:02")


def drawn(*numbers: float) -> Callable[[], float]:
    """Returns these numbers, one after the other."""
    left: Iterable[float] = iter(numbers)
    return left.__next__  # type: ignore[attr-defined]


def never() -> float:
    raise AssertionError("nothing is to be drawn")


def test_each_source_has_a_queue_and_duplicates_are_not_queued_again() -> None:
    four, six = queueing_rules({21_000: A})
    assert four == ["! -i lo -s 10.213.0.2/32 -j NFQUEUE --queue-num 21000 --queue-bypass"]
    assert six == ["-m mac --mac-source 02:42:0a:d5:00:02 -j NFQUEUE --queue-num 21000 --queue-bypass"]


def test_the_remedy_names_the_missing_kernel_modules() -> None:
    assert Traffic.supports("iptables\nnone\n")["network"].mechanism
    assert "modprobe iptable_mangle" in Traffic.supports("none\nnone\n")["network"].remedy


def test_a_delayed_packet_continues_later() -> None:
    assert Shape({"delay_ms": 50}, never).fate(7, 100) == (50 * MS + 7, ("late",))


def test_jitter_does_not_change_the_order() -> None:
    shape = Shape({"jitter_ms": 100}, drawn(0.9, 0.1))
    assert shape.fate(0, 100) == (90 * MS, ("late",))
    assert shape.fate(1, 100) == (90 * MS, ("late",)), (
        "without the earlier packet, it would continue after 10 ms"
    )


def test_a_reordered_packet_does_not_delay_others() -> None:
    shape = Shape({"reorder_percent": 50}, drawn(0.4, 0.5, 0.6))
    assert shape.fate(0, 100) == (REORDER_NS_MAX // 2, ("reordered",))
    assert shape.fate(1, 100) == (1, ())


def test_packets_are_lost_and_duplicated_at_random() -> None:
    lossy = Shape({"loss_percent": 10}, drawn(0.09, 0.11))
    assert lossy.fate(0, 100) == (-1, ("lost",))
    assert lossy.fate(0, 100) == (0, ())
    twice = Shape({"duplicate_percent": 10}, drawn(0.09, 0.11))
    assert twice.fate(0, 100) == (0, ("duplicated",))
    assert twice.fate(0, 100) == (0, ())


def test_a_narrow_link_delays_packets_by_their_size_and_drops_them_when_it_is_full() -> None:
    shape = Shape({"bandwidth_kbit": 800}, never)  # each byte takes 10 µs
    assert shape.fate(0, 1_000) == (10 * MS, ("late",))
    assert shape.fate(0, 1_000) == (20 * MS, ("late",))
    assert shape.fate(15 * MS, 1_000) == (30 * MS, ("late",))
    for _ in range((BACKLOG_NS_MAX - 15 * MS) // (10 * MS)):
        assert shape.fate(15 * MS, 1_000)[1] == ("late",)
    assert shape.fate(15 * MS, 1_000) == (-1, ("overflowed",))


def test_packets_are_combined_only_if_they_share_their_fate() -> None:
    assert not Shape({"delay_ms": 1, "jitter_ms": 1}, never).single
    for figure in FIGURES[2:]:
        assert Shape({figure: 1}, never).single


def test_a_message_of_the_kernel_contains_the_packets_id_and_content() -> None:
    header = attribute(PACKET_HDR, struct.pack("!IHB", 77, 0x0800, 1))
    whole = memoryview(header + attribute(PAYLOAD, b"abcdef"))
    assert packet_of(whole, 0, len(whole)) == (77, b"abcdef")


@pytest.mark.parametrize(
    ("protocol", "port", "probe"),
    [
        (socket.IPPROTO_UDP, 8009, True),
        (socket.IPPROTO_UDP, 8010, False),
        (socket.IPPROTO_UDP, 8001, False),
        (socket.IPPROTO_TCP, 8009, False),
    ],
)
def test_the_harnesss_own_probes_are_recognised(protocol: int, port: int, probe: bool) -> None:
    packet = bytes([0x45, *bytes(8), protocol, *bytes(12)]) + port.to_bytes(2, "big") + bytes(8)
    assert is_probe(packet) is probe
    assert not is_probe(packet[:10])


def test_the_longest_delay_of_a_packet_train_is_computed() -> None:
    assert longest_ms(Impair("slow", (), delay_ms=100, jitter_ms=50), Train()) == 150
    assert longest_ms(Impair("reordering", (), reorder_percent=5), Train()) == 20
    narrow = Impair("narrow", (("a", "b"),), bandwidth_kbit=100)
    assert longest_ms(narrow, train_for(narrow)) == 1_000


def test_the_faster_of_two_packet_trains_counts() -> None:
    slow, fast, none = Quality(9, late_ms=5), Quality(9, late_ms=1, spread_ms=2), Quality(9, lost=9)
    ab, ba = ("a", "b"), ("b", "a")
    assert faster({ab: slow, ba: none}, {ab: fast, ba: slow}) == {ab: fast, ba: slow}
    cut_off = Quality(9, lost=1)
    assert faster({ab: cut_off}, {ab: slow}) == {ab: slow}
    assert faster({ab: cut_off}, {ab: slow}, Impair("lossy", (ab,), loss_percent=10)) == {ab: cut_off}


class _Kernel:
    """A fake kernel that answers each request with the next of these statuses. None means that the answer is lost."""

    def __init__(self, *statuses: int | None) -> None:
        self.asked = 0
        self._left = list(statuses)

    def send(self, _request: bytes) -> None:
        self.asked += 1

    def recv_into(self, buffer: bytearray, _size: int, _flags: int) -> int:
        status = self._left.pop(0)
        if status is None:
            raise BlockingIOError
        said = struct.pack("=IHHIIi", 36, NLMSG_ERROR, 0, 0, 0, status) + struct.pack(
            "=IHHII", 16, CONFIG, 0, 0, 0
        )
        buffer[: len(said)] = said
        return len(said)


def _asking(kernel: _Kernel) -> Queues:
    queues = object.__new__(Queues)
    queues.__dict__ |= {
        "netlink": kernel,
        "shapes": {},
        "heap": [],
        "_buffer": bytearray(1 << 10),
        "sources": set(),
    }
    return queues


def test_a_request_is_repeated_after_a_lost_acknowledgement() -> None:
    kernel = _Kernel(None, -errno.EBUSY, 0)
    _asking(kernel).shape({21000: Shape({"delay_ms": 5}, never)})
    assert kernel.asked == 3


def test_missing_acknowledgements_are_an_error() -> None:
    kernel = _Kernel(*[None] * ATTEMPTS_MAX)
    with pytest.raises(OSError, match="did not answer"):
        _asking(kernel).shape({21000: Shape({"delay_ms": 5}, never)})


def test_a_queue_of_another_program_is_an_error() -> None:
    with pytest.raises(OSError, match="queue 21000"):
        _asking(_Kernel(-errno.EBUSY)).shape({21000: Shape({"delay_ms": 5}, never)})


LINK, OTHER = ("a", "b"), ("b", "a")
GOOD, DEAF = Quality(40), Quality(40, lost=40)


def test_a_dead_link_has_not_recovered_unless_a_partition_cuts_it() -> None:
    stood = Impair("slow", (LINK,), delay_ms=50)
    assert shows_recovery(stood, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: GOOD, OTHER: GOOD})
    assert not shows_recovery(stood, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: DEAF, OTHER: GOOD})
    assert shows_recovery(stood, Train(), {LINK: DEAF, OTHER: GOOD}, {LINK: DEAF, OTHER: GOOD})


def test_an_impairment_that_loses_all_packets_is_verified_by_a_dead_link() -> None:
    everything = Impair("lossy", (LINK,), loss_percent=100)
    assert shows_fault(everything, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: DEAF, OTHER: GOOD})
    assert not shows_fault(everything, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: GOOD, OTHER: GOOD})
    assert not shows_fault(everything, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: DEAF, OTHER: DEAF})
    assert not shows_recovery(everything, Train(), {LINK: GOOD, OTHER: GOOD}, {LINK: DEAF, OTHER: GOOD})
