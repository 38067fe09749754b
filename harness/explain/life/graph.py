"""Chooses the versions of a key that lie around a failure, from the history alone."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, islice
from typing import Any

from sunder.checkers.registers.version_graph import Graph
from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import plain, seconds
from sunder.harness.explain.life.subject import REPLICA_READS, Subject, list_shown
from sunder.harness.explain.life_picture import Box
from sunder.history.history import History, Operation

VERSIONS_MAX, SHOWN_MAX = 7, 3
OUTCOMES = {"ok": "acknowledged", "info": "no answer", "fail": "refused"}

Clocks = Callable[[Any], tuple[str, str]]
"""Returns the dot and the vector clock of a value."""


def draw_failure(
    history: History, subject: Subject, anomaly: Anomaly, write_clock: Clocks, more: Iterable[Any]
) -> list[Box]:
    """Returns the boxes of the version graph for a failure. `more` has further values to include."""
    import networkx  # takes long to load

    from sunder.checkers import graphs

    graph, write, seen = subject.graph, subject.write, subject.seen
    shown = (seen and list_shown(seen, graph.key)) or ()
    centers = (
        [each for each in (subject.value, subject.old) if each in graph.puts]
        or [*shown[:1]]
        or [*graph.puts][-1:]
    )
    whole = graphs.put_graph(history, graph.key).to_undirected(as_view=True)
    near = (
        new
        for each in centers[:1]
        if each in whole
        for _, new in networkx.bfs_edges(whole, each, depth_limit=2)
    )
    wanted = [each for each in dict.fromkeys(chain(centers, shown, more)) if each in graph.puts]
    chosen = [*dict.fromkeys(chain(wanted, islice(near, max(1, VERSIONS_MAX - 2 - len(wanted)))))][
        :VERSIONS_MAX
    ]
    writes = [graph.puts[each] for each in chosen] + ([write] if write and write.f == "delete" else [])
    wrong = {write.index: _label(anomaly, subject)} if write else {}
    if subject.old in shown and subject.old in graph.puts:
        note = "returned twice" if subject.old == subject.value else "should be gone"
        wrong = {graph.puts[subject.old].index: note}
    return _draw(graph, writes, seen, wrong, write_clock)


def _label(anomaly: Anomaly, subject: Subject) -> str:
    if subject.write and not subject.write.possible:
        return "refused"
    if anomaly.kind in ("vanished", "clobbered", "clobbered-in-order", "lost"):
        return "lost"
    if subject.lacking:
        return f"missing on {plain(subject.lacking, 10)}"
    return "missing" if subject.seen else "affected"


def draw_siblings(graph: Graph, seen: Operation) -> list[Box]:
    """Shows the siblings in a reply, and the first acknowledged writes that have replaced them."""
    siblings = [each for each in list_shown(seen, graph.key) or () if each in graph.puts]
    later = [graph.replacing_writes[each] for each in siblings if each in graph.replacing_writes]
    # The replacing write that completed last has resolved the conflict.
    resolving = sorted(later, key=lambda op: op.end)[-1:]
    writes = [*(graph.puts[each] for each in siblings[: VERSIONS_MAX - 1]), *resolving]
    return _draw(graph, writes, seen, {}, lambda value: ("", ""))


def _draw(
    graph: Graph,
    writes: Sequence[Operation],
    seen: Operation | None,
    wrong: Mapping[int, str],
    write_clock: Clocks,
) -> list[Box]:
    ordered = sorted({op.index: op for op in writes}.values(), key=lambda op: op.index)
    shown = (seen and list_shown(seen, graph.key)) or ()
    places = {op.invoke.value: at for at, op in enumerate(ordered) if op.f == "put"}
    boxes: list[Box] = []
    for op in ordered:
        value, context = op.invoke.value, graph.covers(op)
        replaced = [
            e
            for e in places
            if places[e] < len(boxes) and (e in context or graph.descent.find_replaced([e], context))
        ]
        indirect = graph.descent.find_replaced(replaced, replaced)
        is_sibling = op.f == "put" and value in shown and len(shown) > 1
        dot, clock = write_clock(value) if op.f == "put" else ("", "")
        boxes.append(
            Box(
                title=f"put {plain(value, 12)}" if op.f == "put" else "delete",
                dot=dot,
                clock=clock,
                note=wrong.get(op.index)
                or f"{seconds(op.invoke.time)}, {'sibling' if is_sibling else OUTCOMES[op.type]}",
                tone="wrong" if op.index in wrong else "sibling" if is_sibling else "",
                parents=tuple(places[each] for each in replaced if each not in indirect),
            )
        )
    if seen is not None:
        who = f"{plain(seen.node, 12)} holds" if seen.f in REPLICA_READS else f"{seen.f} returns"
        values = f"{len(shown)} siblings" if shown[SHOWN_MAX:] else ", ".join(plain(e, 12) for e in shown)
        parents = tuple(sorted({places[each] for each in shown if each in places}))
        note = seconds(seen.end_ns) + (f"; {len(parents)} drawn" if len(parents) < len({*shown}) else "")
        boxes.append(Box(title=who, clock=values or "no value", note=note, tone="reply", parents=parents))
    return boxes
