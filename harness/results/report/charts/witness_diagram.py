"""Draws the witness of an anomaly as a diagram.

Each client and node has a swimlane with its operations. Arrows show how the operations depend on each other. Faults that
were active at that time are above the swimlanes.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import Any

import msgspec
import numpy as np

from sunder.checkers.transactions import transaction
from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import EDGE_MEANING, FormatIds, client_name, result_text
from sunder.harness.common.wording import cut, plain, seconds, until
from sunder.harness.explain.run import fault_labels
from sunder.harness.explain.run.fault_spans import FAMILIES, FaultSpan
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import picture
from sunder.history import plural
from sunder.history.history import NEVER, Operation
from sunder.history.op import NEMESIS, PROBE

GUTTER = 118
"""The width of the column with the swimlane names. All sizes in this file are in pixels."""
BAR, SWIMLANE, FAULT = 28, 50, 18
"""The heights of a bar, of a swimlane, and of a row with faults."""
STEP, WIDTH = 50, 1_150
"""The minimum distance between two events, and the minimum width of the diagram."""
CHARACTER = 6.7
LABEL_MAX = 34


class _Bar(msgspec.Struct, frozen=True):
    number: int
    operation: Operation
    left: float
    right: float
    middle: float
    """The y coordinate of the bar's centre."""
    label: str
    start_ns: int


def draw_witness(
    anomaly: Anomaly,
    by_line: Mapping[int, Operation],
    faults: Sequence[FaultSpan],
    name: str,
    say: FormatIds,
    *,
    compact: bool = False,
) -> Markup:
    """Draws the diagram as SVG. A `compact` diagram fits on a phone: its bars show only their numbers.

    The horizontal axis shows the order of events, not their time. `by_line` maps history lines to operations. `say`
    formats the values of a key.

    The page must also contain the arrow heads and patterns of assets/definitions.svg. The first bar links to the
    element with the id `{name}-1`, the second to `{name}-2`, and so on.
    """
    ops = [by_line[i] for i in anomaly.witness if i in by_line]
    if not ops:
        return Markup()
    labels = [brief(o, anomaly.key, say) for o in ops]
    shown = [""] * len(ops) if compact else labels
    starts = [_find_start(o, faults) for o in ops]
    spans = [(line, o.end) for o, (line, _) in zip(ops, starts, strict=True)]
    at, right = _axis(spans, [34 + CHARACTER * len(label) for label in shown], 0 if compact else WIDTH)
    last = max(o.index if o.end == NEVER else o.end for o in ops)
    active = [f for f in faults if f.injected and f.start <= last and f.end >= min(o.index for o in ops)]
    families = [family for family in FAMILIES if any(f.family == family for f in active)]
    swimlanes = [
        *dict.fromkeys(_swimlane(o) for o in sorted(ops, key=lambda o: (o.process == PROBE, o.index)))
    ]
    top = 12 + FAULT * len(families)
    middles = {swimlane: top + SWIMLANE * (i + 0.5) for i, swimlane in enumerate(swimlanes)}
    bars = [
        _Bar(
            number,
            o,
            at(line),
            right if o.end == NEVER else at(o.end),
            middles[_swimlane(o)],
            label,
            start_ns,
        )
        for number, (o, label, (line, start_ns)) in enumerate(zip(ops, shown, starts, strict=True), 1)
    ]
    bar_at = {line: bar for bar in bars for line in (bar.operation.end, bar.operation.index)}
    bottom = top + SWIMLANE * len(swimlanes) + 12
    names: dict[tuple[int, int], dict[str, None]] = {}
    for edge in anomaly.edges:
        if edge.source in bar_at and edge.destination in bar_at:
            pair = bar_at[edge.source].number, bar_at[edge.destination].number
            names.setdefault(pair, {})[edge.name] = None
    arrows = _Arrows()
    edges = [arrows.draw([*of], bars[a - 1], bars[b - 1]) for (a, b), of in names.items() if a != b]
    title = f"{plural.count(len(ops), 'operation')} in order: " + "; ".join(
        f"{number}, {client_name(o)}, {label}"
        for number, (o, label) in enumerate(zip(ops, labels, strict=True), 1)
    )
    return picture(
        max(right + 16, arrows.right),
        bottom + 24,
        title,
        *(
            _faults([f for f in active if f.family == family], 8 + FAULT * i, at, right)
            for i, family in enumerate(families)
        ),
        *(
            join(
                el("line", x1=GUTTER - 8, x2=right, y1=y, y2=y, class_="swimlane"),
                el("text", cut(swimlane, 15), x=GUTTER - 16, y=y + 4, class_="swimlane-name"),
            )
            for swimlane, y in middles.items()
        ),
        *(line for line, _ in edges),  # draw the arrows first, so that they cover no text
        *(_draw_bar(bar, name, is_context=bar.operation.index in anomaly.context) for bar in bars),
        *(label for _, label in edges),
        _times(bars, bottom, right),
        kind="compact" if compact else "full",
    )


def _find_start(o: Operation, faults: Sequence[FaultSpan]) -> tuple[float, int]:
    """Returns the place among the history's lines, and the time, at which a bar begins. A fault begins when it is injected."""
    for f in faults if o.process == NEMESIS else ():
        if (f.fault, f.requested_ns) == (o.f, o.invoke.time) and o.index < f.start <= o.end:
            return f.start - 0.5, f.start_ns
    return o.index, o.invoke.time


def _swimlane(o: Operation) -> str:
    if o.process == PROBE:
        return o.node or "probe"
    return f"client {o.process}" if isinstance(o.process, int) else o.process


def brief(o: Operation, key: Any, say: FormatIds) -> str:
    """Describes an operation and its outcome in a few words.

    If the operation observed several keys, only `key` is described.
    """
    if o.f == transaction.F:
        return cut(str(transaction.read_transaction(o)), LABEL_MAX)
    if o.process == NEMESIS:
        asked = cut(fault_labels.label(o), LABEL_MAX)
    elif (o.invoke.value is None or o.f == "watch") and o.type == "ok":
        return f"{o.f} → {cut(result_text(o, key, say), LABEL_MAX)}"
    else:
        asked = o.f if o.invoke.value is None else f"{o.f} {plain(o.invoke.value, LABEL_MAX - 8)}"
    return asked + {"ok": "", "fail": " failed"}.get(o.type, " ?")


def _axis(
    spans: Sequence[tuple[float, float]], widths: Sequence[float], least: float
) -> tuple[Callable[[float], float], float]:
    """Returns two values: a function that converts history lines to x coordinates, and the right end of the diagram.

    The diagram is at least `least` pixels wide.
    """
    order = sorted({line for span in spans for line in span if line != NEVER})
    ended = {end: (start, width) for (start, end), width in zip(spans, widths, strict=True)}
    at = {order[0]: 0.0}
    for before, line in pairwise(order):
        at[line] = at[before] + STEP
        if line in ended:  # the bar must be wide enough for its label
            begun, width = ended[line]
            at[line] = max(at[line], at[begun] + width)
    endless = (
        at[start] + width + 30 for (start, end), width in zip(spans, widths, strict=True) if end == NEVER
    )
    wide = max(at[order[-1]] + 24, *endless, 0.0)
    stretch = max(1.0, (least - GUTTER) / wide)
    x = [GUTTER + at[line] * stretch for line in order]
    right = GUTTER + wide * stretch
    return lambda line: float(np.interp(line, order, x, left=GUTTER - 8.0, right=right)), right


def _faults(faults: Sequence[FaultSpan], y: float, at: Callable[[int], float], right: float) -> Markup:
    """Draws a row with the faults of one family."""
    parts = [el("text", faults[0].family, x=GUTTER - 16, y=y + 10, class_="swimlane-name")]
    for f in faults:
        left, end = at(f.start), right if f.end == NEVER else at(f.end)
        kind = f"fault {f.family}{'' if f.verified else ' unverified'}"
        fill = f"url(#pattern-{f.family})"
        about = el("title", f"{f.label}, {seconds(f.start_ns)} to {until(f.healed_ns)}")
        parts.append(
            el("rect", about, x=left, y=y, width=max(6, end - left), height=12, rx=2, fill=fill, class_=kind)
        )
    return join(*parts)


def _draw_bar(bar: _Bar, name: str, *, is_context: bool) -> Markup:
    """Draws an operation as a bar.

    The bar is filled after a success, hollow after a failure, and open to the right if the outcome is unknown.
    """
    o = bar.operation
    x, y = bar.left, bar.middle - BAR / 2
    if o.type == "info":
        path = f"M{bar.right:.1f} {y} H{x:.1f} V{y + BAR} H{bar.right:.1f}"
        shape = el("path", d=path, class_="bar info")
    else:
        kind = f"bar {o.type}{' context' if is_context else ''}"
        shape = el("rect", x=x, y=y, width=bar.right - x, height=BAR, rx=3, class_=kind)
    return el(
        "a",
        el("title", f"{o.f} by {client_name(o)} at {seconds(bar.start_ns)}"),
        shape,
        el("circle", cx=x + 14, cy=bar.middle, r=8.5, class_="number-ring"),
        el("text", bar.number, x=x + 14, y=bar.middle + 4, class_="number"),
        el("text", bar.label, x=x + 27, y=bar.middle + 4, class_="bar-text"),
        href=f"#{name}-{bar.number}",
        class_="operation",
        data_line=o.index,
    )


class _Arrows:
    """Draws the arrows between operations, and their labels."""

    def __init__(self) -> None:
        self._leaving: Counter[int] = Counter()
        self._entering: Counter[int] = Counter()
        """The number of arrows already drawn from and to each operation. The next arrow is drawn beside them."""
        self.right = 0.0
        """The right end of all labels."""

    def draw(self, names: Sequence[str], source: _Bar, target: _Bar) -> tuple[Markup, Markup]:
        """Draws an arrow between the bars of two operations. `names` are all relations between these operations.

        Returns the arrow and its label separately, because the arrow belongs behind the bars, and the label in front of
        them.
        """
        label = ", ".join(names)
        half_label = 3.1 * len(label) + 4
        path, x, y = self._route(source, target, half_label)
        self.right = max(self.right, x + half_label)
        kind = next((name for name in EDGE_MEANING if name in names), "observed")
        line = el("path", d=path, marker_end=f"url(#head-{kind})", class_=f"edge {kind}")
        return line, el("text", label, x=x, y=y + 4, class_=f"edge-name {kind}")

    def _route(self, source: _Bar, target: _Bar, half_label: float) -> tuple[str, float, float]:
        """Returns the path of an arrow, and the middle of its label.

        The arrow first leaves the swimlane of its source, and then follows the swimlane of its target. So it crosses few bars.
        """
        leaving, entering = self._leaving[source.number], self._entering[target.number]
        self._leaving[source.number] += 1
        self._entering[target.number] += 1
        down = 1 if target.middle > source.middle else -1
        start, end = source.middle + down * BAR / 2, target.middle - down * BAR / 2
        forward = 1 if source.right <= target.left else -1
        left = source.right - 10 - 9 * leaving if forward > 0 else source.left + 10 + 9 * leaving
        right = target.left if forward > 0 else target.right
        if source.middle == target.middle:
            # The arrow is an arc: above the swimlane if it points forward, else below.
            right, edge = right + 10 * forward, source.middle - forward * BAR / 2
            top = edge - forward * 26
            return (
                f"M{left:.1f} {edge} C{left:.1f} {top} {right:.1f} {top} {right:.1f} {edge}",
                (left + right) / 2,
                top + forward * 6,
            )
        if forward < 0 and source.left < target.right:  # the two operations overlap in time
            middle = (max(source.left, target.left) + min(source.right, target.right)) / 2
            x = middle + down * (6 + 9 * entering)  # keep upward arrows apart from downward ones
            # Put the label close to the target, but below the label of an arc in the target's swimlane.
            return f"M{x:.1f} {start} V{end}", x + down * (half_label + 4), end - down * 8
        y = target.middle + (-7, 7)[entering % 2]
        label = right - forward * (12 + half_label + 72 * (entering // 2))
        return f"M{left:.1f} {start} Q{left:.1f} {y} {left + 24 * forward:.1f} {y} H{right:.1f}", label, y


def _times(bars: Sequence[_Bar], y: float, right: float) -> Markup:
    """Draws the axis with the time at which each operation began."""
    parts: list[Markup] = [el("line", x1=GUTTER - 8, x2=right, y1=y, y2=y, class_="axis")]
    parts.append(el("text", "not to scale", x=GUTTER - 16, y=y + 17, class_="swimlane-name time"))
    free, last = 0.0, ""
    for bar in sorted(bars, key=lambda bar: bar.left):
        if bar.left >= free and seconds(bar.start_ns) != last:
            parts.append(el("text", last := seconds(bar.start_ns), x=bar.left, y=y + 17, class_="time"))
            free = bar.left + 62
    return join(*parts)
