"""Random draws by identity: the same in every process, independent of their order, and uniform."""

from sunder.machine.draws import Draws, Latencies, table_of


def test_draws_never_change() -> None:
    # If these values change, all recorded seeds give different runs.
    draws = Draws(42, "node", "n1")
    assert draws("gossip-peer", 7) == 0x3EDC673BB9A6AAA5
    assert draws("operation", ("a", 1), b"x", None) == 0x56F1E7F2C8F2BCBB


def test_a_draw_depends_only_on_its_identity() -> None:
    draws = Draws(1)
    asked = [
        ("a",),
        ("a", 1),
        ("a", "1"),
        ("a", b"1"),
        ("a", 1, 2),
        ("a", (1, 2)),
        ("a1",),
        ("b", 1),
        ("a", None),
    ]
    answers = [draws(*question) for question in asked]
    assert len(set(answers)) == len(asked)
    assert [Draws(1)(*question) for question in reversed(asked)] == answers[::-1]
    assert Draws(2)("a", 1) != draws("a", 1) != Draws(1, "scope")("a", 1)


def test_a_draw_does_not_depend_on_the_order_of_a_set() -> None:
    assert Draws(1)("x", {"a", "b", "c"}) == Draws(1)("x", {"c", "b", "a"})


def test_draws_are_uniform() -> None:
    draws = Draws(5)
    counts = [0] * 10
    for k in range(10_000):
        counts[draws.below(10, "even", k)] += 1
    assert max(counts) < 1_150 and min(counts) > 850
    assert {draws.between(3, 5, "b", k) for k in range(50)} == {3, 4, 5}
    assert 200 < sum(draws.one_in(4, "o", k) for k in range(1000)) < 300


def test_a_latency_depends_only_on_its_link_and_its_moment() -> None:
    table = table_of(((0, 300_000), (1000, 900_000)))
    ab, again, ba = (Latencies(3, table, "link", *pair) for pair in (("a", "b"), ("a", "b"), ("b", "a")))
    times_ns = [k * 10_000_000 for k in range(1000)]
    first = [ab(t) for t in times_ns]
    assert [again(t) for t in times_ns[::-1]] == first[::-1]
    assert sum(ba(t) == latency for t, latency in zip(times_ns, first, strict=True)) < 5
    assert all(300_000 <= latency < 904_096 for latency in first)
