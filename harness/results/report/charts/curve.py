"""Draws how the differences between the replicas shrank after a heal."""

import math

from sunder.checkers.health.agreement import Measurement
from sunder.harness.common.wording import duration
from sunder.harness.results.report.charts.bars import BOTTOM, HEIGHT, LEFT, MARGIN, TOP, WIDTH
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.widgets import chart_card, picture


def draw_curve(measurement: Measurement) -> Markup:
    """Draws how many keys, token ranges or nodes were behind at each time."""
    curve, right = measurement.curve, WIDTH - MARGIN
    end_ns, most = max(1, curve[-1][0]), max(1, *(behind for _, behind in curve))

    def x(at_ns: int) -> float:
        return round(LEFT + (right - LEFT) * min(1, at_ns / end_ns), 1)

    def y(behind: int) -> int:
        return math.floor(BOTTOM - (BOTTOM - TOP) * behind / most)

    steps = "".join(f"H{x(at_ns)}V{y(behind)}" for at_ns, behind in curve)
    legend, start = f"{measurement.unit} that were behind", "heal" if measurement.after == "heal" else "write"
    drawing = picture(
        WIDTH,
        HEIGHT,
        f"The {legend}: {most:,} at first, and {curve[-1][1]:,} after {duration(end_ns)}",
        el("path", d=f"M{LEFT} {BOTTOM}V{y(curve[0][1])}{steps}V{BOTTOM}Z", class_="differing"),
        el("path", d=f"M{LEFT} {TOP}V{BOTTOM}H{right}", class_="axis"),
        el("text", f"{most:,}", x=LEFT - 6, y=TOP + 4, text_anchor="end"),
        el("text", "0", x=LEFT - 6, y=BOTTOM + 4, text_anchor="end"),
        el("text", start, x=LEFT, y=BOTTOM + 18, text_anchor="middle"),
        el("text", duration(end_ns / 2), x=x(end_ns // 2), y=BOTTOM + 18, text_anchor="middle"),
        el("text", duration(end_ns), x=right, y=BOTTOM + 18, text_anchor="end"),
        kind="agreement",
    )
    return chart_card("The slowest one", f"{legend}, over time", drawing)
