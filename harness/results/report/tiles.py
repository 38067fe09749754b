"""The large figures at the top of a run's report and of a campaign's page."""

from collections.abc import Iterable
from typing import NamedTuple

from sunder.checkers.figures.counts import SiblingCounts, WriteCounts
from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import NO_ANSWERS, describe_excused, describe_judged
from sunder.harness.results.report.markup import Content, Markup, el
from sunder.harness.results.report.widgets import icon
from sunder.history.plural import count

LOST, SIBLINGS = "Lost writes", "Unresolved siblings"
UNKNOWN = "—"


class Tile(NamedTuple):
    title: str
    value: str
    note: Content
    tone: Valid | None = None
    href: str | None = None
    """Makes the whole tile a link."""
    before: str | None = None
    """The value in the last campaign."""


def draw_tiles(tiles: Iterable[Tile], *, is_small: bool = False) -> Markup:
    """Small tiles are lines of text, which leave the first screen to a witness."""
    drawn = [*map(_draw, tiles)]
    return el("dl", *drawn, class_="figure-lines" if is_small else "tiles") if drawn else Markup()


def _draw(tile: Tile) -> Markup:
    mark = "harness-error" if tile.tone is Valid.UNKNOWN else tile.tone  # an exclamation mark
    return el(
        "div",
        el("dt", el("a", tile.title, href=tile.href) if tile.href else tile.title),
        el("dd", tile.value, mark and icon(mark), class_="now"),
        el("dd", tile.note),
        tile.before and el("dd", "last campaign ", el("b", tile.before), class_="before"),
        class_=f"tile tone-{tile.tone}" if tile.tone else "tile",
    )


def count_lost(writes: WriteCounts | None) -> int | None:
    """Returns None if no write was judged."""
    return writes.lost if writes and writes.judged else None


def count_unresolved(siblings: SiblingCounts | None) -> int | None:
    """Returns None if no answer was judged."""
    return siblings.unresolved if siblings and siblings.is_judged else None


def make_lost_tile(writes: WriteCounts, *, is_red: bool) -> Tile:
    """`is_red` says that the page shows a failure. That may be a lost copy or hint, so a zero then says what it means."""
    lost, note = count_lost(writes), describe_judged(writes)
    return _make_tile(LOST, lost, f"{note}: none is missing at the end" if is_red and lost == 0 else note)


def make_siblings_tile(siblings: SiblingCounts) -> Tile:
    notes = (
        siblings.answers and f"in {count(siblings.answers, 'answer')}",
        siblings.excused and describe_excused(siblings),
        "concurrent values do not count",
    )
    note = "; ".join(each for each in notes if each) if siblings.is_judged else NO_ANSWERS
    return _make_tile(SIBLINGS, count_unresolved(siblings), note)


def _make_tile(title: str, number: int | None, note: str) -> Tile:
    return Tile(title, UNKNOWN if number is None else f"{number:,}", note, Valid.INVALID if number else None)


def format_time(time: Time) -> str:
    """Returns a convergence time in the few letters that fit on a tile or above a bar."""
    match time.outcome:
        case TimeOutcome.AGREED | TimeOutcome.LOST:
            return format_seconds(time.seconds)
        case TimeOutcome.INTERRUPTED:
            return f"≥ {format_seconds(time.seconds)}"
        case TimeOutcome.NEVER:
            return "never"
        case TimeOutcome.UNMEASURED:
            return "not measured"
