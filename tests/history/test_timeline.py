"""The timeline counts every operation of a run of any length, in bounded memory."""

import pickle
import random

from sunder.history.history import History, Operation
from sunder.history.op import Header, Op
from sunder.history.timeline import BINS_MAX, NODES_MAX, Timeline

HOUR_NS = 3_600 * 10**9


def operation(at_ns: int, took_ns: int, node: str = "n1", outcome="ok") -> Operation:
    return Operation(
        Op(0, "invoke", "put", node=node, time=at_ns), Op(0, outcome, "put", time=at_ns + took_ns)
    )


def test_a_weekend_fits_into_a_thousand_bins_in_any_order():
    rng = random.Random(1)
    outcomes = ["ok"] * 4_000 + ["fail"] * 700 + ["info"] * 300
    operations = [
        operation(rng.randrange(60 * HOUR_NS), 10**6, f"n{rng.randrange(3)}", each) for each in outcomes
    ]
    shuffled, ordered = Timeline(operations), Timeline()
    operations.sort(key=lambda o: o.end_ns)
    for at in range(0, len(operations), 100):
        ordered = pickle.loads(pickle.dumps(ordered)) if at == 2_000 else ordered
        ordered.extend(operations[at : at + 100])
    whole = ordered.tally()
    assert (whole.ok, whole.fail, whole.info) == (4_000, 700, 300)
    assert BINS_MAX // 2 <= len(ordered.bins) <= BINS_MAX
    assert ordered.bins == shuffled.bins
    for at in ordered.bins[::10]:
        expected = sum(o.node == "n1" and o.end_ns // ordered.width_ns == at for o in operations)
        assert ordered.tally(["n1"], [at]).total == expected
        assert ordered.tally(["n1"], [at]) == shuffled.tally(["n1"], [at])


def test_a_quantile_is_never_above_the_true_one_and_at_most_9_percent_below():
    tally = Timeline(operation(0, took_ms * 10**6) for took_ms in range(1, 1_001)).tally()
    for quantile in (0.5, 0.99, 1):
        assert 0.91 <= (tally.latency_ns(quantile) or 0) / (quantile * 10**9) <= 1


def test_a_file_with_strange_times_and_countless_nodes_stays_small():
    timeline = Timeline(operation((-1) ** i * 2**62, -5, f"n{i}") for i in range(1_000))
    assert (len(timeline.nodes), timeline.tally().ok) == (NODES_MAX + 1, 1_000)
    assert len(timeline.bins) <= BINS_MAX


def test_the_timeline_of_a_history_leaves_out_nested_operations_and_faults():
    events = [Op(0, "invoke", "add"), Op(0, "invoke", "get"), Op(0, "ok", "get"), Op(0, "fail", "add")]
    whole = History(Header(), [*events, Op("nemesis", "invoke", "kill")]).timeline.tally()
    assert (whole.ok, whole.fail, whole.info) == (0, 1, 0)
