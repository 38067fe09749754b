"""Makes the picture of a key's life from its versions and its rows, for a red run or for a green one."""

from typing import Any

from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.version_graph import version_graphs
from sunder.harness.common.wording import plain
from sunder.harness.explain.case import Case
from sunder.harness.explain.life import graph
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.replica_lanes import Trail
from sunder.harness.explain.life.rows import Rows
from sunder.harness.explain.life_picture import Life
from sunder.history.history import History, Malformed, TooLarge, Undecidable

OPERATIONS_MAX = 100_000


def draw_failure(case: Case, trail: Trail, mistake: Mistake) -> Life | None:
    """Returns None if the picture would show nothing."""
    history, lanes, subject = case.run.history, trail.lanes, trail.subject
    rows, fault_lines = Rows(trail, case.faults, mistake).choose() if lanes.moments else ([], [])
    changes = [row for row in rows if row.holds]
    center = [row for row in changes if row.is_decisive] or changes[-1:]
    beside = [value for row in center for value in row.holds or ()][:3]
    has_beginning = lanes.source.name == "steps" and case.events[0].at_ns < 0

    def write_clock(value: Any) -> tuple[str, str]:
        moment, version = lanes.first_records.get(value, (None, None))
        if not (moment and version and version.dot and moment.record.clock):
            return "", ""
        # If steps are missing, the first known record with a value may be a much later one.
        is_first = has_beginning or version.dot in moment.record.clock
        return lanes.write_dot(version.dot), lanes.write_clock(moment.record) if is_first else ""

    involved = {*lanes.primaries, *(name for row in rows for name in (row.node, row.sender))}
    life = Life(
        key=plain(subject.graph.key, 40),
        followed=subject.name,
        versions=len(subject.graph.puts) + len(subject.graph.deletes),
        boxes=graph.draw_failure(history, subject, case.anomaly, write_clock, beside),
        nodes=[node for node in history.header.nodes if node in involved] if rows else [],
        primaries=lanes.primaries,
        rows=rows,
        fault_lines=fault_lines,
    )
    has_graph = len(life.boxes) > 1 and (lanes.keeps_siblings or lanes.source.is_change_log)
    return life if rows or has_graph else None


def draw_siblings(history: History) -> Life | None:
    """Returns the versions around the reply with the most siblings. None if no reply has two, or the history is large."""
    if len(history) > OPERATIONS_MAX or history.is_excerpt or history.once(order_of) != "causal":
        return None
    try:
        graphs = version_graphs(history).values()
    except Undecidable, Malformed, TooLarge:
        return None
    replies = ((len(each.ids), own, each.op) for own in graphs for each in own.replies)
    most, own, seen = max(replies, key=lambda each: each[0], default=(0, None, None))
    if most < 2 or own is None or seen is None:
        return None
    return Life(
        key=plain(own.key, 40),
        versions=len(own.puts) + len(own.deletes),
        boxes=graph.draw_siblings(own, seen),
    )
