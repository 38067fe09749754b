"""The swimlanes of a witness diagram, and the faults above them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import combinations

import pytest

from sunder.checkers.verdict import Anomaly, Edge
from sunder.harness.results.report.charts import fault_spans, witness_diagram
from sunder.history.history import History
from sunder.history.op import Header, Op

NODES = ("n1", "n2", "n3")
MS = 1_000_000


def story(*more: Op) -> History:
    """Returns a history in which n3 misses a put, because it is paused."""
    events = [
        Op("nemesis", "invoke", "pause", None, {"fault": "pause", "nodes": ["n3"]}),
        Op("nemesis", "ok", "pause", None, {"verified": True, "before": {"n3": 1}, "after": {"n3": 2}}),
        Op(4, "invoke", "put", "x", 7, node="n2"),
        Op(4, "ok", "put", "x", 7, node="n2"),
        *more,
        Op("nemesis", "invoke", "resume", None, {"fault": "resume", "nodes": ["n3"]}),
        Op("nemesis", "ok", "resume", None, {"verified": True}),
        Op("probe", "invoke", "replica", node="n3"),
        Op("probe", "ok", "replica", None, {}, node="n3"),
    ]
    timed = [
        Op(o.process, o.type, o.f, o.key, o.value, node=o.node, time=100 * i * MS)
        for i, o in enumerate(events)
    ]
    return History(Header(nodes=NODES), timed)


ANOMALY = Anomaly(kind="too-few-copies", key="x", message="n3 lacks 7", witness=(2, 6))


def say(key: object, values: Iterable[object]) -> str:
    return ", ".join(map(str, values))


def drawn(history: History, anomaly: Anomaly = ANOMALY) -> str:
    operations = {o.index: o for o in history.operations}
    faults = fault_spans.read_faults(history, history.harness_operations)
    return witness_diagram.draw_witness(anomaly, operations, faults, "a1", say)


def swimlanes(svg: str) -> list[str]:
    return re.findall('class="swimlane-name">([^<]*)<', svg)


def test_faults_stand_above_clients_and_clients_above_nodes() -> None:
    svg = drawn(story())
    assert swimlanes(svg) == ["pause", "client 4", "n3"]
    assert "<title>pause n3, 0.100 s to 0.500 s</title>" in svg


def test_each_family_of_active_faults_has_one_row() -> None:
    kill = [
        Op("nemesis", "invoke", "kill", None, {"fault": "kill", "nodes": ["n3"]}),
        Op("nemesis", "ok", "kill", None, {"verified": True}),
    ]
    history = story(*kill)
    later, first = (Anomaly(kind="x", key="x", message="s", witness=witness) for witness in ((2, 8), (2,)))
    assert swimlanes(drawn(history, later)) == ["kill", "pause", "client 4", "n3"]
    assert swimlanes(drawn(history, first)) == ["pause", "client 4"]


def test_an_unanswered_put_is_open_to_the_right() -> None:
    history = story()
    unanswered = [e for e in history.events if not (e.f == "put" and e.type == "ok")]
    svg = drawn(History(history.header, unanswered), Anomaly(kind="x", key="x", message="s", witness=(2,)))
    assert 'class="bar info"' in svg


def check_labels(svg: str) -> None:
    """Fails if two labels of arrows overlap, or if the right edge cuts off a label."""
    labels = re.findall(r'<text x="([\d.]+)" y="([\d.]+)" class="edge-name[^>]*>([^<]*)<', svg)
    width = int(re.findall(r'viewBox="0 0 (\d+)', svg)[0])
    assert all(float(x) + 3.1 * len(text) <= width for x, _, text in labels)
    for (x, y, text), (other_x, other_y, other) in combinations(labels, 2):
        apart = abs(float(x) - float(other_x)) > 3.1 * (len(text) + len(other))
        assert apart or abs(float(y) - float(other_y)) > 9, (text, other)


def test_labels_of_arrows_fit_into_compact_diagrams() -> None:
    """Client 1 reads a value twice while client 0 writes it."""
    reads = [Op(1, kind, "get", "x") for kind in ("invoke", "ok") * 2]
    history = History(Header(), [Op(0, "invoke", "put", "x", 1), *reads])
    read = Edge(0, 1, "read-from")
    for witness, edges in (((0, 1), (read,)), ((0, 1, 3), (read, Edge(1, 3, "session")))):
        anomaly = Anomaly(kind="x", key="x", message="s", witness=witness, edges=edges)
        operations = {o.index: o for o in history.operations}
        check_labels(str(witness_diagram.draw_witness(anomaly, operations, [], "a1", say, compact=True)))


@pytest.mark.parametrize("between", [((2, 4),), ((2, 4), (4, 2)), ((2, 6), (6, 2)), ((2, 6), (4, 6))])
def test_labels_of_arrows_do_not_overlap(between: tuple[tuple[int, int], ...]) -> None:
    later = [
        Op(process, t, "put", "x", value) for process, value in ((4, 8), (5, 9)) for t in ("invoke", "ok")
    ]
    names = ("superseded", "session", "real-time")
    edges = tuple(Edge(source, target, name) for source, target in between for name in names)
    svg = drawn(story(*later), Anomaly(kind="x", key="x", message="s", witness=(2, 4, 6), edges=edges))
    labels = re.findall(r'class="edge-name[^>]*>([^<]*)<', svg)
    assert all(name in text for text in labels for name in names)
    assert len(labels) == len(between)
    check_labels(svg)
