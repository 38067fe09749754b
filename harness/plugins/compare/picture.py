"""Draws all designs under the same partition. Each design is a line that splits in two when the network is split, and
joins again when all clients see the same data.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import zip_longest

from sunder.harness.plugins.compare.measure import Partition, Second
from sunder.harness.plugins.compare.measured import gives_up
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import asset
from sunder.history.plural import count

WIDE, NARROW = 960, 360
BAND = 16
"""The height of a line while every request gets an answer."""
APART = 12
"""The distance of each half from the middle, while a design's line is split in two."""
LINE = 17
"""The height of a line of text."""
TOP, BOTTOM = 24, 46
MARGIN = 12


def picture(measured: Sequence[tuple[str, Partition]], width: int = WIDE, *, alone: bool = False) -> Markup:
    """Returns the drawing as SVG. `alone` adds what the drawing needs outside of the page: styles, and what each design gives up."""
    scale = _Scale(width, max(len(p.large.seconds) for _, p in measured))
    # In a narrow picture, each sentence gets its own line of text.
    texts = [
        () if not alone else gives_up(p) if width < WIDE else (" ".join(gives_up(p)),) for _, p in measured
    ]
    block = 2 * APART + BAND + LINE * (len(texts[0]) + 1) + 24
    height = TOP + block * len(measured) + BOTTOM
    first = measured[0][1]
    center = scale((first.start_seconds + first.end_seconds) / 2)
    axis = (
        el("text", f"{second} s", x=scale(second), y=height - 30, class_="soft middle")
        for second in range(10, int(scale.seconds), 10)
    )
    margin = MARGIN if alone else 0
    return el(
        "svg",
        el("style", Markup(asset("picture.css"))) if alone else None,
        el("rect", x=-MARGIN, y=-MARGIN, width="100%", height="100%", class_="paper") if alone else None,
        el("title", "What clients of each database see while the network is split"),
        el("text", "the network is split", x=center, y=14, class_="soft middle"),
        *(
            _design(name, p, text, TOP + block * i, scale)
            for i, ((name, p), text) in enumerate(zip(measured, texts, strict=True))
        ),
        *axis,
        _legend(height - 8),
        xmlns="http://www.w3.org/2000/svg" if alone else None,
        class_=f"designs {'alone' if alone else 'wide' if width == WIDE else 'narrow'}",
        viewBox=f"{-margin} {-margin} {width + 2 * margin} {height + 2 * margin}",
        role="img",
    )


class _Scale:
    """Converts seconds to horizontal positions."""

    def __init__(self, width: int, seconds: float) -> None:
        self.width, self.seconds = width, seconds

    def __call__(self, second: float) -> float:
        return second * self.width / self.seconds


def _legend(y: int) -> Markup:
    meanings = (("answered", "answered"), ("lost", "answered, then lost"), ("silent", "no answer"))
    found: list[Markup] = []
    x = 4
    for kind, text in meanings:
        mark = (
            el("path", d=f"M{x} {y - 4} h14", class_="branch")
            if kind == "silent"
            else el("rect", x=x, y=y - 10, width=12, height=11, class_=kind)
        )
        found += [mark, el("text", text, x=x + 18, y=y, class_="soft")]
        x += 30 + 7 * len(text)
    return join(*found)


def _design(name: str, p: Partition, texts: Sequence[str], top: int, scale: _Scale) -> Markup:
    middle = top + LINE * (len(texts) + 1) + APART + BAND // 2 + 14
    together = [a + b for a, b in zip_longest(p.small.seconds, p.large.seconds, fillvalue=Second())]
    joined = max(int(p.end_seconds), round(p.end_seconds + p.agreed_after_seconds))
    apart = range(int(p.start_seconds), min(len(together), joined))
    whole = [second for second in range(len(together)) if second not in apart]
    up, down = middle - APART, middle + APART
    left, right = scale(apart.start), scale(apart.stop)
    lines = f"M0 {middle} H{left:.1f} M{left:.1f} {up} H{right:.1f} M{left:.1f} {down} H{right:.1f} M{right:.1f} {middle} H{scale.width}"
    split = scale(p.start_seconds), scale(p.end_seconds)
    beside = min(right + 6, scale.width - 46)
    return join(
        el("text", name, x=4, y=top + LINE, class_="title"),
        *(el("text", text, x=4, y=top + LINE * (i + 2), class_="soft") for i, text in enumerate(texts)),
        el(
            "rect",
            x=split[0],
            y=up - BAND / 2 - 4,
            width=split[1] - split[0],
            height=2 * APART + BAND + 8,
            class_="split",
        ),
        el("path", d=lines, class_="branch"),
        *_bands(together, whole, middle, scale),
        *_bands(p.small.seconds, apart, up, scale),
        *_bands(p.large.seconds, apart, down, scale),
        el("text", count(len(p.small.nodes), "node"), x=beside, y=middle - BAND / 2 - 5, class_="soft"),
        el("text", count(len(p.large.nodes), "node"), x=beside, y=middle + BAND / 2 + 13, class_="soft"),
    )


def _bands(seconds: Sequence[Second], shown: Iterable[int], y: int, scale: _Scale) -> Iterator[Markup]:
    """Yields a bar for each second. Its height shows the share of answered requests. Its lower part shows how many writes
    were lost."""
    width = scale(1)
    for number in shown:
        second = seconds[number] if number < len(seconds) else Second()
        if not second.answered:
            continue
        height = BAND * second.answered / second.requests
        lost = height * second.lost / max(1, second.acknowledged)
        top = y - height / 2
        if lost < height:
            yield el("rect", x=scale(number), y=top, width=width, height=height - lost, class_="answered")
        if lost:
            yield el("rect", x=scale(number), y=top + height - lost, width=width, height=lost, class_="lost")
