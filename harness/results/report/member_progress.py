"""Draws each member's progress over a run, as the checker `digests` saw it after each round."""

from collections.abc import Mapping, Sequence

from sunder.checkers.health.digests import Catchup
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.report.charts.bars import LEFT, MARGIN, WIDTH
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import chart_card, picture

RIGHT = WIDTH - MARGIN

TOP, SWIMLANE, GAP = 4, 36, 10
"""Where the first member's swimlane begins, the height of a swimlane, and the space between two."""

TARGET_MARGIN = 6
"""A tap this near to a bar hits it."""


def chart(progress: Mapping[str, Sequence[Catchup]]) -> Markup:
    """Draws a swimlane for each member, with a line for its position, and a bar for each time that it had to catch up."""
    every = [each for own in progress.values() for each in own]
    end = max(0.001, *(each.at_seconds + _find_seconds(each) for each in every))
    positions = [at for each in every for at in (each.first, each.last) if at is not None]
    lowest, highest = min(positions, default=0), max(positions, default=0)

    def x(seconds: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * seconds / end, 1)

    def draw_swimlane(top: int, node: str, own: Sequence[Catchup]) -> Markup:
        points = [
            (x(seconds), round(top + SWIMLANE - SWIMLANE * (position - lowest) / max(1, highest - lowest), 1))
            for each in own
            for seconds, position in (
                (each.at_seconds, each.first),
                (each.at_seconds + _find_seconds(each), each.last),
            )
            if position is not None
        ]
        steps = "".join(f"H{right}V{height}" for right, height in points)
        return join(
            el("text", node, x=LEFT - 6, y=top + SWIMLANE // 2 + 4, text_anchor="end"),
            *(draw_bar(top, node, each) for each in own),
            el("path", d=f"M{LEFT} {top + SWIMLANE}H{RIGHT}", class_="axis"),
            el("path", d=f"M{points[0][0]} {points[0][1]}{steps}", class_="position") if points else None,
        )

    def draw_bar(top: int, node: str, each: Catchup) -> Markup:
        width = max(1 if each.seconds == 0 else 3, round(x(_find_seconds(each)) - LEFT, 1))
        kind = "late" if each.seconds is None else "behind" if each.seconds else "upper"
        shape = el("path", d=f"M{x(each.at_seconds)} {top}h{width}v{SWIMLANE}h-{width}Z", class_=kind)
        left = x(each.at_seconds) - TARGET_MARGIN
        target = el("rect", x=left, y=top, width=width + 2 * TARGET_MARGIN, height=SWIMLANE, class_="column")
        title = el("title", f"At {format_seconds(each.at_seconds)}, {node} {_describe(each)}")
        return el("g", title, target, shape)

    node, slowest = max(
        ((node, each) for node, own in progress.items() for each in own),
        key=lambda pair: (pair[1].seconds is None, pair[1].seconds or 0),
    )
    said = "no member was seen behind" if slowest.seconds == 0 else f"at worst, {node} {_describe(slowest)}"
    line = f"; line: its last known position ({lowest:,} to {highest:,})" if positions else ""
    bottom = TOP + (SWIMLANE + GAP) * len(progress)
    drawing = picture(
        WIDTH,
        bottom + 14,
        "The progress of each member",
        *(draw_swimlane(TOP + (SWIMLANE + GAP) * at, *each) for at, each in enumerate(progress.items())),
        el("text", "0", x=LEFT, y=bottom + 8),
        el("text", format_seconds(end), x=RIGHT, y=bottom + 8, text_anchor="end"),
        kind="agreement",
    )
    legend = f"{said}; dark while the member was behind{line}"
    return el("div", chart_card("Progress of the members", legend, drawing), class_="charts")


def _find_seconds(each: Catchup) -> float:
    """Returns how long a member was seen behind."""
    return each.waited_seconds if each.seconds is None else each.seconds


def _describe(each: Catchup) -> str:
    if each.seconds is None:
        return "gave no digest" if each.is_silent else "still differed from the others at the end"
    return f"caught up within {format_seconds(each.seconds)}" if each.seconds else "was up to date"
