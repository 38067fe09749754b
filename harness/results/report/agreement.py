"""Says and draws how long the replicas needed to agree after the last heal, as the checker `convergence` measured it."""

import math
from collections.abc import Iterable

import msgspec

from sunder.checkers.health.agreement import Agreement
from sunder.checkers.verdict import Verdict
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.parts import heading, picture
from sunder.harness.results.wording import duration

WIDTH, HEIGHT = 640, 150
LEFT, RIGHT, TOP, BOTTOM = 48, 600, 24, 124
"""The edges of the area in which the curve is drawn."""


def read_agreement(verdicts: Iterable[Verdict]) -> Agreement | None:
    """Returns the convergence time. Returns None if the replicas were not compared, or if the checker did not run."""
    evidence = next((v.evidence.get("agreement") for v in verdicts if v.checker == "convergence"), None)
    try:
        found = msgspec.convert(evidence, Agreement)
    except msgspec.ValidationError:  # somebody else may have written the results
        return None
    numbers = (
        found.seconds or 0,
        found.watched_seconds,
        found.limit_seconds or 0,
        *(x for point in found.curve for x in point),
    )
    return found if found.curve and all(0 <= number < 1e15 for number in numbers) else None


def in_words(time: Agreement) -> str:
    """Describes the convergence time.

    >>> time = Agreement(seconds=2.5, differed_seconds=2, watched_seconds=3, unit="keys", curve=((2, 4), (3, 0)))
    >>> in_words(time)
    'within 2.5 s of the last heal'
    >>> in_words(msgspec.structs.replace(time, seconds=None, limit_seconds=1, curve=((3, 4),)))
    'not within 3 s of the last heal: 4 of the keys still differed (limit: 1 s)'
    """
    limit = "" if time.limit_seconds is None else f" (limit: {_text(time.limit_seconds)})"
    if time.seconds is not None:
        return f"within {_text(time.seconds)} of the last heal{limit}"
    left, watched = time.curve[-1][1], _text(time.watched_seconds)
    if not left:
        return f"not confirmed within {watched} of the last heal{limit}"
    return f"not within {watched} of the last heal: {left:,} of the {time.unit} still differed{limit}"


def chart(time: Agreement) -> Markup:
    """Draws how many keys or token ranges differed at each time after the last heal."""
    end = max(time.watched_seconds, time.limit_seconds or 0, 0.001)
    most = max(1, *(count for _, count in time.curve))

    def x(seconds: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * min(1, seconds / end), 1)

    def y(count: int) -> int:
        return math.floor(BOTTOM - (BOTTOM - TOP) * count / most)

    def mark(seconds: float, label: str, height: int, kind: str) -> Markup:
        line = el("path", d=f"M{x(seconds)} {height}V{BOTTOM}", class_=kind)
        return join(line, el("text", label, x=x(seconds), y=height - 3, text_anchor="middle"))

    steps = "".join(f"H{x(seconds)}V{y(count)}" for seconds, count in time.curve)
    title = f"Replicas agreed {in_words(time)}"
    drawn = picture(
        WIDTH,
        HEIGHT,
        title,
        el("path", d=f"M{LEFT} {BOTTOM}V{y(time.curve[0][1])}{steps}V{BOTTOM}Z", class_="differing"),
        el("path", d=f"M{LEFT} {TOP}V{BOTTOM}H{RIGHT}", class_="axis"),
        el("text", f"{most:,}", x=LEFT - 6, y=TOP + 4, text_anchor="end"),
        el("text", "0", x=LEFT - 6, y=BOTTOM + 4, text_anchor="end"),
        el("text", "last heal", x=LEFT, y=BOTTOM + 18, text_anchor="middle"),
        el("text", _text(end), x=RIGHT, y=BOTTOM + 18, text_anchor="middle"),
        None if time.seconds is None else mark(time.seconds, "agreed", TOP + 40, "axis"),
        None if time.limit_seconds is None else mark(time.limit_seconds, "limit", TOP - 8, "limit"),
        kind="agreement",
    )
    return join(
        heading("Convergence", f"{time.unit} that differ between replicas; agreed {in_words(time)}"), drawn
    )


def _text(seconds: float) -> str:
    return duration(round(seconds * 1e9))
