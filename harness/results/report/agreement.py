"""Says and draws how long the replicas needed to agree after each heal or round, as the checker `convergence` measured it."""

import math
import statistics
from collections.abc import Callable

from sunder.checkers.figures.convergence import Agreement, Bounds
from sunder.checkers.health.agreement import TimeOutcome
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import describe_time
from sunder.harness.results.report.charts.bars import BOTTOM, HEIGHT, LEFT, RIGHT, TOP, WIDTH, Bar, draw_bars
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.parts import figure, heading, picture
from sunder.history.plural import count

EXACT_SECONDS = 0.01
"""Bounds that are this close are shown as one time."""

PHONE_WIDTH = 360
MARGIN = WIDTH - RIGHT


def in_words(time: Agreement) -> str:
    """Describes the convergence time.

    >>> from msgspec.structs import replace
    >>> time = Agreement(outcome=TimeOutcome.AGREED, seconds=2.5, differed_seconds=2, source="digests", is_quiet=True)
    >>> in_words(time)
    'within 2.5 s after the last heal, but not before 2 s; this compares only quiet replicas'
    >>> time = replace(time, is_quiet=False)
    >>> in_words(replace(time, outcome=TimeOutcome.NEVER, seconds=None, limit_seconds=1, curve=((2, 4),)))
    'never agreed in 2 s after the heal: 4 of the keys still differed (limit: 1 s; observed by digests)'
    >>> rounds = [Bounds(TimeOutcome.AGREED, 0, upper, round=1, at_seconds=5, source="digests") for upper in (0.2, 2.5, 0.3)]
    >>> in_words(replace(time, rounds=tuple(rounds)))
    'within 2.5 s after the heal, but not before 2 s, in the slowest of 3 heals (median: 300 ms; observed by digests)'
    """
    if (
        not time.seconds
        and not time.differed_seconds
        and time.outcome in (TimeOutcome.NEVER, TimeOutcome.UNMEASURED)
    ):
        return ": ".join(filter(None, [describe_time(time.time), time.note]))
    notes = [] if time.limit_seconds is None else [f"limit: {format_seconds(time.limit_seconds)}"]
    uppers = [each.upper for each in time.rounds if each.upper is not None]
    since, counted = (f"the last {time.after}", "rounds") if time.is_quiet else ("the heal", "heals")
    said = describe_time(time.time) + ("" if time.outcome is TimeOutcome.LOST else f" after {since}")
    if time.outcome is TimeOutcome.NEVER:
        said += f": {time.curve[-1][1]:,} of the {time.unit} still differed"
        if len(time.rounds) > 1:
            notes.append(f"they agreed after {len(uppers):,} of {len(time.rounds):,} {counted}")
    elif time.outcome is TimeOutcome.AGREED:
        if 0 < time.differed_seconds < time.time.seconds - EXACT_SECONDS:
            said += f", but not before {format_seconds(time.differed_seconds)}"
        if len(uppers) > 1:
            said += f", in the slowest of {len(time.rounds):,} {counted}"
            notes.insert(0, f"median: {format_seconds(statistics.median(uppers))}")
    if time.cut_short:
        notes.append(
            f"after {count(len(time.cut_short), 'heal')}, the next fault began before the replicas agreed"
        )
    said += f"; {time.note}" if time.note else ""
    if time.advice:
        said += f"; this compares only answers, which may repair the replicas, so {time.advice}"
    elif time.is_quiet:
        said += "; this compares only quiet replicas"
    else:
        notes.append(f"observed by {'the ' if time.source == 'change log' else ''}{time.source}")
    return f"{said} ({'; '.join(notes)})" if notes else said


def chart(time: Agreement) -> Markup:
    """Draws the time of each heal or round, and how the differences shrank after the slowest one."""
    has_curve = time.seconds is not None or time.watched_seconds > 0
    return join(
        heading("Convergence", in_words(time)),
        _draw_times(time) if len(time.rounds) > 1 else None,
        figure(_draw_twice(lambda width: _draw_curve(time, width))) if has_curve else None,
    )


def _draw_twice(draw: Callable[[int], Markup]) -> Markup:
    """Draws a chart for wide screens and for phones. The styles show one of them."""
    return join(el("div", draw(WIDTH), class_="on-wide"), el("div", draw(PHONE_WIDTH), class_="on-phone"))


def _draw_times(time: Agreement) -> Markup:
    """Draws a bar for each heal or round. It is dark up to the lower bound, and light up to the upper one."""
    rounds, limit_seconds, counted = time.rounds, time.limit_seconds, "round" if time.is_quiet else "heal"

    def make_bar(each: Bounds) -> Bar:
        said = describe_time(each)
        if each.upper is not None:
            said = f"between {format_seconds(each.lower)} and {format_seconds(each.upper)}"
        said += f"; {each.came_last}" if each.came_last else ""
        said += "" if each.siblings is None else f"; keys with siblings: {each.siblings:,}"
        is_late = each.upper is None or each.lower > (limit_seconds or math.inf)
        label = f"round {each.round:,}" if time.is_quiet else f"at {each.at_seconds:,.1f} s"
        name = f"Round {each.round}" if time.is_quiet else f"The heal {label}, in round {each.round}"
        return Bar(
            f"{name}: {said}", each.lower, each.upper or each.lower, [label], "late" if is_late else "lower"
        )

    left = [each.siblings for each in rounds if each.siblings is not None]
    siblings = f"; up to {count(max(left), 'key')} had siblings afterwards" if any(left) else ""
    legend = f"each {counted}: dark while replicas differed, light until they were seen to agree{siblings}"
    bars = [*map(make_bar, rounds)]
    title = f"The convergence time of each {counted}"

    def draw(width: int) -> Markup:
        return draw_bars(title, bars, format_seconds, limit=limit_seconds, width=width, right=width - MARGIN)

    return figure(_draw_twice(draw), legend)


def _draw_curve(time: Agreement, width: int) -> Markup:
    """Draws how many keys or token ranges differed at each time."""
    right, detail = width - MARGIN, " between replicas, over time" if width == WIDTH else ""
    end = max(time.watched_seconds, time.limit_seconds or 0, 0.001)
    most = max(1, *(differing for _, differing in time.curve))

    def x(seconds: float) -> float:
        return round(LEFT + (right - LEFT) * min(1, seconds / end), 1)

    def y(differing: int) -> int:
        return math.floor(BOTTOM - (BOTTOM - TOP) * differing / most)

    def mark(seconds: float, label: str, height: int, kind: str) -> Markup:
        line = el("path", d=f"M{x(seconds)} {height}V{BOTTOM}", class_=kind)
        return join(line, el("text", label, x=x(seconds), y=height - 3, text_anchor="middle"))

    def label_axis(words: str, x: int) -> Markup:
        return el("text", words, x=x, y=BOTTOM + 18, text_anchor="middle")

    steps = "".join(f"H{x(seconds)}V{y(differing)}" for seconds, differing in time.curve)
    title = f"Convergence: {in_words(time)}"
    return picture(
        width,
        HEIGHT,
        title,
        el("path", d=f"M{LEFT} {BOTTOM}V{y(time.curve[0][1])}{steps}V{BOTTOM}Z", class_="differing"),
        el("path", d=f"M{LEFT} {TOP}V{BOTTOM}H{right}", class_="axis"),
        el("text", f"{most:,}", x=LEFT - 6, y=TOP + 4, text_anchor="end"),
        el("text", "0", x=LEFT - 6, y=BOTTOM + 4, text_anchor="end"),
        label_axis(f"last {time.after}" if time.is_quiet else "heal", LEFT),
        label_axis(f"{time.unit} that differ{detail}", width // 2),
        label_axis(format_seconds(end), right),
        None if time.seconds is None else mark(time.seconds, "agreed", TOP + 40, "axis"),
        None if time.limit_seconds is None else mark(time.limit_seconds, "limit", TOP - 8, "limit"),
        kind="agreement",
    )
