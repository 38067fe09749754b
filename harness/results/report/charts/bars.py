"""The bar chart, for the heals of a run and for the trend of campaigns."""

from collections.abc import Callable, Iterator, Sequence
from math import ceil
from typing import NamedTuple

from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.widgets import chart_card, picture

WIDTH, HEIGHT = 376, 150
"""Three charts fit beside each other, and one fits on a phone."""

LEFT, TOP, BOTTOM, MARGIN = 54, 24, 124, 6
"""The edges of the area in which a chart is drawn, and the margin at its right."""

LIMIT_FACTOR_MAX = 3
"""A limit that is this many times as high as all bars is left out, because it would flatten them."""

LETTER, LINE, BAR_MAX = 7, 14, 24
"""The width of a letter, the height of a line of text, and the width of the widest bar."""


LABEL_ROOM = 1.3
"""A label takes this much of its own width, so that there is a gap to the next."""


class Bar(NamedTuple):
    """A bar is dark up to `lower`, and light up to `upper`. Without `upper`, a dash says that nothing was measured."""

    title: str
    lower: float
    upper: float | None
    label: Sequence[str] = ()
    """The lines below it. They are left out where they do not fit."""
    style: str = "lower"
    """The class of its dark part."""
    top: str = ""
    """A word above it, if all these words fit."""
    href: str | None = None
    is_partial: bool = False
    """Whether the measurement was cut short. Its column then has a dashed frame."""


def draw_bar_chart(
    title: str,
    legend: str,
    bars: Sequence[Bar],
    format_value: Callable[[float], str],
    *,
    limit: float | None = None,
    width: int = WIDTH,
) -> Markup:
    """Draws bars from zero."""
    right, most = width - MARGIN, max(each.upper or 0 for each in bars)
    limit = limit if limit is not None and limit <= LIMIT_FACTOR_MAX * most else None
    most = max(most, limit or 0)
    step = (right - LEFT) / len(bars)
    thickness = round(max(0.5, min(BAR_MAX, step * 0.7)), 1)
    has_tops = max(len(each.top) for each in bars) * LETTER <= step

    def y(value: float) -> float:
        return round(BOTTOM - (BOTTOM - TOP) * value / (most or 1), 1)

    def draw(at: int, bar: Bar) -> Markup:
        middle, top = LEFT + step * (at + 0.5), min(y(bar.upper or 0), BOTTOM - 1)

        def box(top: float, style: str, wide: float = thickness) -> Markup:
            return el("path", d=f"M{middle - wide / 2:.1f} {BOTTOM}V{top}h{wide:.1f}V{BOTTOM}Z", class_=style)

        shapes = [box(top, "upper"), box(y(bar.lower), bar.style)]
        if bar.upper is None:
            shapes = [
                el("path", d=f"M{middle - thickness / 4:.1f} {BOTTOM - 6}h{thickness / 2}", class_="absent")
            ]
        elif has_tops and bar.top:
            shapes.append(el("text", bar.top, x=middle, y=top - 5, text_anchor="middle", class_="value"))
        return el(
            "a" if bar.href else "g",
            el("title", bar.title),
            box(TOP, "column", step),  # so a low bar is as easy to hit as a high one
            box(TOP, "partial") if bar.is_partial else None,
            *shapes,
            href=bar.href,
        )

    marks = [el("text", format_value(most), x=LEFT - 6, y=TOP + 4, text_anchor="end")] if most else []
    if limit is not None:
        marks.append(el("path", d=f"M{LEFT} {y(limit)}H{right}", class_="limit"))
        marks.append(el("text", "limit", x=right, y=y(limit) - 4, text_anchor="end"))
    drawing = picture(
        width,
        HEIGHT + LINE * (max(len(each.label) for each in bars) - 1),
        title,
        el("path", d=f"M{LEFT} {TOP}V{BOTTOM}H{right}", class_="axis"),
        *(draw(at, each) for at, each in enumerate(bars)),
        el("text", "0", x=LEFT - 6, y=BOTTOM + 4, text_anchor="end"),
        *marks,
        *_draw_labels(bars, step, width),
        kind="agreement",
        has_links=True,  # bars.js lets the keyboard reach each bar
    )
    return chart_card(title, legend, drawing)


def _draw_labels(bars: Sequence[Bar], step: float, width: int) -> Iterator[Markup]:
    """Labels the last bar, and as many earlier ones as fit. The last label moves left to stay in the picture."""
    half = max(len(line) for each in bars for line in each.label) * LETTER / 2
    overhang = max(0, LEFT + step * (len(bars) - 0.5) + half - width)
    for at in range(len(bars) - 1, -1, -ceil((2 * half * LABEL_ROOM + overhang) / step)):
        middle = LEFT + step * (at + 0.5)
        yield el("path", d=f"M{middle:.1f} {BOTTOM}v4", class_="axis")
        for row, line in enumerate(bars[at].label):
            yield el(
                "text", line, x=min(middle, width - half), y=BOTTOM + 18 + LINE * row, text_anchor="middle"
            )
