"""The simulated network: order, delays, partitions, and broken connections."""

import pytest
from frame_bench import MS, NUMBERED, Bench

from sunder.harness.worlds.simulator.network import GIVE_UP_NS


def test_frames_on_a_link_arrive_in_order() -> None:
    bench = Bench()
    for k, frame in enumerate(NUMBERED):
        bench.at_ms(k / 10, bench.send, "a", "b", frame)
    bench.loop.drive()
    assert bench.frames("a", "b") == NUMBERED


def test_delays_are_those_of_a_local_network() -> None:
    bench = Bench()
    for k in range(3000):
        bench.at_ms(k * 20, bench.send, "a", "b", b"")
    bench.loop.drive()
    delays_ms = sorted((t - k * 20 * MS) / MS for k, t in enumerate(bench.times_ns))
    assert delays_ms[0] >= 0.3 and delays_ms[1500] < 0.9 and 1.5 < delays_ms[-1] < 15.1
    assert sum(d > 1.5 for d in delays_ms) == pytest.approx(30, abs=20)


def test_a_node_can_always_reach_itself() -> None:
    bench = Bench()
    everything = [(x, y) for x in "abc" for y in "abc"]
    bench.network.partition(everything, "drop")
    bench.send("a", "a", b"me")
    bench.loop.drive()
    assert bench.heard == [("a", "a", b"me")]
    assert bench.loop.now_ns < 30_000


def test_a_link_can_be_cut_in_one_direction() -> None:
    bench = Bench()
    bench.network.partition([("a", "b")], "reject")
    bench.send("a", "b", b"lost")
    bench.send("b", "a", b"heard")
    bench.loop.drive()
    assert bench.heard == [("b", "a", b"heard")]
    assert (bench.network.carries("a", "b"), bench.network.carries("b", "a")) == (False, True)
    assert bench.network.hit == 1


def test_a_short_partition_only_delays_frames() -> None:
    bench = Bench()
    bench.network.partition([("a", "b")], "drop")
    bench.send("a", "b", *NUMBERED[:5])
    bench.at_ms(1500, bench.network.partition, (), "drop")
    bench.at_ms(1501, bench.send, "a", "b", *NUMBERED[5:10])
    bench.loop.drive()
    assert bench.frames("a", "b") == NUMBERED[:10]
    assert 1501 * MS <= bench.times_ns[0] <= 3000 * MS
    assert bench.network.hit == 5


def test_a_long_partition_breaks_the_connection_and_loses_frames() -> None:
    bench = Bench()
    bench.network.partition([("a", "b")], "drop")
    bench.send("a", "b", b"lost")
    bench.at_ms(GIVE_UP_NS / MS + 1, bench.send, "a", "b", b"on a new connection")
    bench.at_ms(GIVE_UP_NS / MS + 500, bench.network.partition, (), "drop")
    bench.loop.drive()
    assert bench.frames("a", "b") == [b"on a new connection"]


def test_a_rejecting_partition_breaks_connections_at_once() -> None:
    bench = Bench()
    bench.network.partition([("a", "b")], "drop")
    bench.send("a", "b", b"stalled")
    bench.network.partition([("a", "b")], "reject")
    bench.network.partition((), "drop")
    bench.send("a", "b", b"after")
    bench.loop.drive()
    assert bench.frames("a", "b") == [b"after"]


def test_a_new_partition_replaces_the_old_one() -> None:
    bench = Bench()
    bench.network.partition([("a", "b"), ("a", "c")], "drop")
    bench.network.partition([("b", "c")], "drop")
    assert [link for link in (("a", "b"), ("a", "c"), ("b", "c")) if not bench.network.carries(*link)] == [
        ("b", "c")
    ]


def test_frames_to_a_dying_node_are_lost_and_never_reach_its_next_process() -> None:
    bench = Bench()
    bench.send("a", "b", b"to the dead")
    bench.at_ms(0.1, bench.die, "b")
    bench.at_ms(0.2, bench.send, "a", "b", b"to nobody")
    bench.at_ms(0.25, bench.live, "b")
    bench.at_ms(0.26, bench.send, "a", "b", b"to the living")
    bench.loop.drive()
    assert bench.frames("a", "b") == [b"to the living"]


def test_earlier_frames_of_a_dying_node_may_still_arrive() -> None:
    lengths: set[int] = set()
    for seed in range(40):
        bench = Bench(seed)
        bench.send("a", "b", *NUMBERED[:4])
        bench.at_ms(0.1, bench.die, "a")
        bench.loop.drive()
        got = bench.frames("a", "b")
        assert got == NUMBERED[: len(got)]
        lengths.add(len(got))
    assert lengths == {0, 1, 2, 3, 4}


def test_the_death_of_a_node_loses_frames_that_a_partition_delayed() -> None:
    bench = Bench()
    bench.network.partition([("a", "b"), ("b", "a")], "drop")
    bench.send("a", "b", b"to b")
    bench.send("b", "a", b"from b")
    assert bench.die("b") == 2
    bench.live("b")
    bench.network.partition((), "drop")
    bench.loop.drive()
    assert bench.heard == []


def test_frames_to_an_unknown_node_are_lost() -> None:
    bench = Bench()
    bench.send("a", "nobody", b"x")
    bench.loop.drive()
    assert bench.heard == []


def test_a_rejecting_partition_loses_a_random_number_of_frames_in_flight() -> None:
    lengths: set[int] = set()
    for seed in range(40):
        bench = Bench(seed)
        bench.send("a", "b", *NUMBERED[:4])
        bench.send("b", "a", b"the other way")
        bench.at_ms(0.1, bench.network.partition, [("a", "b")], "reject")
        bench.loop.drive()
        got = bench.frames("a", "b")
        assert got == NUMBERED[: len(got)]
        assert bench.network.hit == 4 - len(got)
        assert bench.frames("b", "a") == [b"the other way"]
        lengths.add(len(got))
    assert lengths == {0, 1, 2, 3, 4}
