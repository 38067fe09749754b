"""Impaired links in the simulator. As with TCP, frames may be late, but they always arrive in order."""

import pytest
from frame_bench import MS, NUMBERED, Bench

from sunder.harness.worlds.link_quality import shows_fault, train_for
from sunder.machine.links import Quality
from sunder.nemeses.fault import Impair

AB = (("a", "b"),)


def run(fault: Impair, *, seed: int = 6, every_ms: float = 10.0, frames: list[bytes] = NUMBERED) -> Bench:
    """Sends frames from a to b at a fixed interval over an impaired link."""
    bench = Bench(seed)
    bench.network.impair(fault)
    for k, frame in enumerate(frames):
        bench.at_ms(k * every_ms, bench.send, "a", "b", frame)
    bench.loop.drive()
    return bench


def test_a_slow_link_is_slow_in_one_direction() -> None:
    bench = Bench()
    bench.network.impair(Impair("slow", AB, delay_ms=100))
    bench.send("a", "b", b"there")
    bench.send("b", "a", b"back")
    bench.loop.drive()
    assert [frame for _, _, frame in bench.heard] == [b"back", b"there"]
    assert bench.times_ns[0] < 20 * MS and 100 * MS < bench.times_ns[1] < 120 * MS


@pytest.mark.parametrize(
    "fault",
    [
        Impair("jittery", AB, jitter_ms=300),
        Impair("lossy", AB, loss_percent=20),
        Impair("reordering", AB, reorder_percent=50),
        Impair("duplicating", AB, duplicate_percent=50),
        Impair("narrow", AB, bandwidth_kbit=50),
        Impair(
            "mixed", AB, delay_ms=30, jitter_ms=30, loss_percent=5, reorder_percent=20, bandwidth_kbit=200
        ),
    ],
    ids=lambda fault: fault.kind,
)
def test_frames_on_an_impaired_link_arrive_in_order_and_at_most_once(fault: Impair) -> None:
    heard = run(fault).frames("a", "b")
    assert heard == sorted(set(heard), key=NUMBERED.index)
    assert len(heard) > 150


def test_a_lost_packet_delays_later_frames_by_a_timeout_that_doubles() -> None:
    bench = run(Impair("lossy", AB, loss_percent=20))
    late_ms = [
        (t // MS) - 10 * NUMBERED.index(frame)
        for t, (_, _, frame) in zip(bench.times_ns, bench.heard, strict=True)
    ]
    assert min(late_ms) <= 1
    assert max(late_ms) >= 600
    held = [ms for ms in late_ms if ms >= 195]
    hit = bench.network.impair(None)
    assert hit["lost"] > 20 and len(held) > hit["lost"]


def test_repeated_loss_of_a_packet_breaks_the_connection() -> None:
    bench = run(Impair("lossy", AB, loss_percent=60), every_ms=50)
    assert bench.network.impair(None)["given_up"] > 0
    assert len(bench.frames("a", "b")) < len(NUMBERED)


def test_duplicates_are_counted_but_have_no_effect() -> None:
    plain = run(Impair("nothing", AB))
    twice = run(Impair("duplicating", AB, duplicate_percent=50))
    assert twice.times_ns == plain.times_ns
    assert 60 < twice.network.impair(None)["duplicated"] < 140


def test_a_narrow_link_delays_frames_by_their_size() -> None:
    # Each frame has 1,000 bytes of content and 66 bytes of headers. At 800 kbit/s, this takes 10.66 ms.
    bench = run(Impair("narrow", AB, bandwidth_kbit=800), every_ms=0, frames=[bytes(1_000)] * 100)
    assert bench.times_ns[-1] == pytest.approx(1_066 * MS, abs=16 * MS)
    gaps = [b - a for a, b in zip(bench.times_ns, bench.times_ns[1:], strict=False)]
    assert sum(gaps) / len(gaps) == pytest.approx(10.66 * MS, rel=0.05)


def test_delayed_frames_arrive_at_once_and_in_order_after_a_repair() -> None:
    bench = Bench()
    bench.network.impair(Impair("slow", AB, delay_ms=5_000))
    bench.send("a", "b", *NUMBERED[:50])
    bench.at_ms(100, bench.network.impair, None)
    bench.at_ms(101, bench.send, "a", "b", *NUMBERED[50:60])
    bench.loop.drive()
    assert bench.frames("a", "b") == NUMBERED[:60]
    assert bench.times_ns[-1] < 120 * MS


def test_a_partition_and_an_impairment_are_independent() -> None:
    bench = Bench()
    bench.network.impair(Impair("slow", AB, delay_ms=200))
    bench.network.partition(AB, "reject")
    bench.send("a", "b", b"into the cut")
    bench.at_ms(10, bench.network.partition, (), "drop")
    bench.at_ms(11, bench.send, "a", "b", b"slow")
    bench.at_ms(300, bench.network.partition, AB, "reject")
    bench.at_ms(310, bench.network.impair, None)
    bench.at_ms(320, bench.send, "a", "b", b"into the cut again")
    bench.at_ms(400, bench.network.partition, (), "drop")
    bench.at_ms(401, bench.send, "a", "b", b"fast")
    bench.loop.drive()
    assert bench.frames("a", "b") == [b"slow", b"fast"]
    assert bench.times_ns[0] > 211 * MS and bench.times_ns[1] < 420 * MS


def test_links_stay_impaired_when_a_node_restarts() -> None:
    bench = Bench()
    bench.network.impair(Impair("slow", AB, delay_ms=200))
    bench.die("b")
    bench.live("b")
    bench.send("a", "b", b"x")
    bench.loop.drive()
    assert bench.times_ns[0] > 200 * MS


def test_a_connection_reset_loses_the_last_frames_in_flight_in_both_directions() -> None:
    lengths: set[int] = set()
    for seed in range(40):
        bench = Bench(seed)
        bench.send("a", "b", *NUMBERED[:4])
        bench.send("b", "a", *NUMBERED[:4])
        bench.at_ms(0.1, bench.network.reset, AB)
        bench.at_ms(100, bench.send, "a", "b", b"on a new connection")
        bench.loop.drive()
        *there, last = bench.frames("a", "b")
        assert last == b"on a new connection"
        for got in (there, bench.frames("b", "a")):
            assert got == NUMBERED[: len(got)]
            lengths.add(len(got))
    assert lengths == {0, 1, 2, 3, 4}


def test_dead_nodes_have_no_connections_to_reset() -> None:
    bench = Bench()
    assert bench.network.reset(AB) == (2, 0)
    bench.die("b")
    assert bench.network.reset(AB) == (0, 0)


FAULTS = [
    Impair("slow", AB, delay_ms=20),
    Impair("jittery", AB, jitter_ms=50),
    Impair("lossy", AB, loss_percent=2),
    Impair("duplicating", AB, duplicate_percent=5),
    Impair("reordering", AB, reorder_percent=5),
    Impair("narrow", AB, bandwidth_kbit=1_000),
    Impair("mixed", AB, delay_ms=20, loss_percent=30, bandwidth_kbit=100, duplicate_percent=10),
]


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.kind)
def test_a_packet_train_shows_an_impairment_and_nothing_on_healthy_links(fault: Impair) -> None:
    for seed in range(5):
        bench = Bench(seed)
        sent = train_for(fault)
        before = bench.network.trains(sent)
        assert not shows_fault(fault, sent, before, before)
        bench.network.impair(fault)
        after = bench.network.trains(sent)
        assert shows_fault(fault, sent, before, after), after["a", "b"]
        assert after["b", "a"] == Quality(sent.packets)
        # The fault affects one link. If all links show the same effect, the fault is not verified.
        bench.network.impair(Impair(fault.kind, tuple(after)))
        everywhere = dict.fromkeys(after, after["a", "b"])
        assert not shows_fault(fault, sent, before, everywhere)
