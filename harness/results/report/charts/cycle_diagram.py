"""Draws a cycle of transactions.

Each box is a transaction with its steps. Each arrow leads to a transaction that must have come later, and says why. The
last arrow leads back to the first transaction, so no order is possible.
"""

import textwrap
from collections.abc import Mapping

from sunder.checkers.transactions import transaction
from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import cut
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import picture
from sunder.history.history import Operation

DEPENDENCIES = ("ww", "wr", "rw")

LEFT, BOX_WIDTH, LINE, PADDING = 8.0, 330.0, 17.0, 10.0
"""The position and size of boxes in pixels. `LINE` is the height of a line of text."""
GAP = 62.0
"""The distance between two boxes. It leaves space for an arrow and its text."""
BACK = 60.0
"""The width of the arrow from the last transaction back to the first."""
TEXT_WIDTH = 290.0
STEPS_MAX = 8
CHARACTERS = 38


def draw_cycle(anomaly: Anomaly, by_line: Mapping[int, Operation], name: str) -> Markup:
    """Draws the cycle as SVG. Returns empty markup if the anomaly is not a cycle of transactions.

    Each box links to an element of the page with the id `name-1`, `name-2`, and so on.
    """
    following = {e.source: e for e in anomaly.edges}
    if not any(e.name in DEPENDENCIES for e in anomaly.edges) or not set(following) <= set(by_line):
        return Markup()
    if any(by_line[index].f != transaction.F for index in following):
        return Markup()  # the checker `causal` treats single reads and writes as transactions
    order = [next(index for index in anomaly.witness if index in following)]
    while (after := following[order[-1]].destination) != order[0]:
        order.append(after)
    why = dict(zip(anomaly.witness, anomaly.why, strict=True))
    parts: list[Markup] = []
    boxes: list[tuple[float, float]] = []
    top = 8.0
    for index in order:
        label = why[index].partition(" ")[0]
        box, height = _box(by_line[index], label, top, f"{name}-{anomaly.witness.index(index) + 1}")
        parts.append(box)
        boxes.append((top, top + height))
        top += height + GAP
    height = top - GAP + 8
    middle = LEFT + 90
    for index, (_, bottom), (below, _) in zip(order, boxes, boxes[1:], strict=False):
        path = f"M{middle} {bottom} V{below - 1}"
        parts.append(_arrow(path, following[index].name, why[index], middle + 14, (bottom + below) / 2))
    right = LEFT + BOX_WIDTH
    (first, first_end), (last, last_end) = boxes[0], boxes[-1]
    up, down = (first + first_end) / 2, (last + last_end) / 2
    bend = right + BACK
    path = (
        f"M{right} {down} C{bend} {down} {bend} {down} {bend} {down - 20} "
        f"V{up + 20} C{bend} {up} {bend} {up} {right + 1} {up}"
    )
    parts.append(_arrow(path, following[order[-1]].name, why[order[-1]], bend + 12, (up + down) / 2))
    width = bend + 12 + TEXT_WIDTH
    title = "A cycle of transactions, each of which must come before the next one: " + "; ".join(
        why[i] for i in order
    )
    return picture(width, height, title, *parts, kind="cycle")


def _box(operation: Operation, name: str, top: float, target: str) -> tuple[Markup, float]:
    """Draws a transaction as a box. Also returns the height of the box."""
    steps = [str(step) for step in transaction.read_transaction(operation).steps]
    if len(steps) > STEPS_MAX:
        steps = [*steps[: STEPS_MAX - 1], f"and {len(steps) - STEPS_MAX + 1} more steps"]
    height = 2 * PADDING + LINE * max(1, len(steps))
    client = f"client {operation.process}"
    lines = (
        el("text", cut(step, CHARACTERS), x=LEFT + 46, y=top + PADDING + LINE * i + 13, class_="bar-text")
        for i, step in enumerate(steps)
    )
    box = el(
        "a",
        el("title", f"{name}: a transaction of {client}"),
        el("rect", x=LEFT, y=top, width=BOX_WIDTH, height=height, rx=4, class_=f"bar {operation.type}"),
        el("text", name, x=LEFT + 12, y=top + PADDING + 13, class_="transaction"),
        *lines,
        href=f"#{target}",
        class_="operation",
    )
    return box, height


def _arrow(path: str, kind: str, why: str, x: float, y: float) -> Markup:
    """Returns an arrow, with its text to the right. The text is centred on the height `y`."""
    lines = textwrap.wrap(why, CHARACTERS)
    begin = y - LINE * (len(lines) - 1) / 2 + 4
    return join(
        el("path", d=path, marker_end=f"url(#head-{kind})", class_=f"edge {kind}"),
        *(el("text", line, x=x, y=begin + LINE * i, class_="reason") for i, line in enumerate(lines)),
    )
