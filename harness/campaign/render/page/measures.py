"""The large figures of each system, beside those of the last campaign."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.figures import CONVERGENCE, OUTAGE, describe_exceptions
from sunder.harness.campaign.records import Convergence, Totals
from sunder.harness.campaign.render.page.links import link_job
from sunder.harness.campaign.triage import Longest, Summary
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import describe_excused, describe_judged
from sunder.harness.results.report.markup import Content, Markup, el
from sunder.harness.results.report.parts import format_message, icon
from sunder.history.plural import count

LOST, SIBLINGS = "Lost writes", "Unresolved siblings"
MEDIAN, LONGEST, DOWNTIME = "Median convergence", "Longest convergence", "Longest outage"


class Tile(NamedTuple):
    title: str
    value: str
    note: Content
    tone: Valid | None = None


def read_counts(totals: Totals) -> dict[str, int | None]:
    """Returns the lost writes and the unresolved siblings by their titles. A count is None if nothing was judged."""
    writes, siblings = totals.writes, totals.siblings
    return {
        LOST: writes.lost if writes and (writes.judged or totals.passed) else None,
        SIBLINGS: siblings.unresolved if siblings else None,
    }


def format_longest(time: Convergence) -> str:
    match time.outcome:
        case TimeOutcome.AGREED | TimeOutcome.LOST:
            return format_seconds(time.longest_seconds)
        case TimeOutcome.INTERRUPTED:
            return f"≥ {format_seconds(time.longest_seconds)}"
        case TimeOutcome.NEVER:
            return "never"
        case TimeOutcome.UNMEASURED:
            return "not measured"


def render(s: Summary) -> Markup:
    parts = [part for system in s.figures for part in _render_system(system, s)]
    return el("section", *parts, id="figures", aria_label="Figures") if parts else Markup()


def _render_system(system: str, s: Summary) -> Iterator[Markup]:
    worse = [each.measure for each in s.open_regressions if each.system == system]
    time = s.figures[system].convergence
    slowest = next((e for e in s.convergence if time and (e.system, e.kind) == (system, time.outcome)), None)
    outage = next((each for each in s.outages if each.system == system), None)
    tiles = [*_list_tiles(s.figures[system], worse, slowest, outage)]
    earlier = s.previous.report.figures.get(system, Totals()) if s.previous else Totals()
    before = {each.title: each.value for each in _list_tiles(earlier)}

    def draw(tile: Tile) -> Markup:
        was = el("b", before.get(tile.title, "—"))
        mark = "harness-error" if tile.tone is Valid.UNKNOWN else tile.tone  # an exclamation mark
        return el(
            "div",
            el("dt", tile.title),
            el("dd", tile.value, mark and icon(mark), class_="now"),
            el("dd", tile.note),
            s.previous and el("dd", "last campaign ", was, class_="before"),
            class_=f"tile tone-{tile.tone}" if tile.tone else "tile",
        )

    if tiles and len(s.figures) > 1:
        yield el("h3", system)
    if tiles:
        yield el("dl", *map(draw, tiles), class_="tiles")
    if advice := s.figures[system].advice:
        yield el(
            "p", format_message(f"Some of these times compare only answers, so {advice}."), class_="hint"
        )
    if slowest and slowest.job.came_last:
        about = (
            "Convergence was not measured:"
            if slowest.kind == TimeOutcome.UNMEASURED
            else "In the longest convergence,"
        )
        yield el("p", format_message(f"{about} {slowest.job.came_last}."), class_="hint")


def _list_tiles(
    figures: Totals, worse: Sequence[str] = (), slowest: Longest | None = None, outage: Longest | None = None
) -> Iterator[Tile]:
    """Yields what a system has measured. `worse` has the measures that have an open regression."""
    counts = read_counts(figures)
    if writes := figures.writes:
        yield _make_tile(LOST, counts[LOST], describe_judged(writes))
    if siblings := figures.siblings:
        excused = f"and {describe_excused(siblings)}; " if siblings.excused else ""
        yield _make_tile(
            SIBLINGS, counts[SIBLINGS], f"{excused}{count(siblings.keys, 'key')} ended with siblings"
        )
    if time := figures.convergence:
        tone, heals = Valid.UNKNOWN if CONVERGENCE in worse else None, count(time.rounds, "heal")
        if (median := time.median_seconds) is not None:
            yield Tile(MEDIAN, format_seconds(median), f"after {heals} with something to repair", tone)
        # Replicas that never agreed are no failure by themselves, because a database need not guarantee that they do.
        note = "; ".join(describe_exceptions(time)) or "in the slowest job"
        if (
            slowest
            and slowest.kind in (TimeOutcome.NEVER, TimeOutcome.LOST)
            and slowest.job.verdict is Valid.INVALID
        ):
            tone = Valid.INVALID
        yield Tile(LONGEST, format_longest(time), link_job(note, slowest.job) if slowest else note, tone)
    if members := figures.members:
        value, tone = (
            ("never", Valid.INVALID) if members.never else (format_seconds(members.longest_seconds), None)
        )
        yield Tile("Slowest member", value, "to catch up with the others", tone)
    if figures.outage_seconds is not None:
        tone = Valid.UNKNOWN if outage and f"{OUTAGE}{outage.kind}" in worse else None
        note = (
            link_job(f"after {outage.kind}", outage.job)
            if outage and outage.seconds
            else "clients were always served"
        )
        yield Tile(DOWNTIME, format_seconds(figures.outage_seconds), note, tone)


def _make_tile(title: str, number: int | None, note: str) -> Tile:
    return Tile(title, "—" if number is None else f"{number:,}", note, Valid.INVALID if number else None)
