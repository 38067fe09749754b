"""The large figures of each system, beside those of the last campaign."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.figures import CONVERGENCE, OUTAGE, format_seconds
from sunder.harness.campaign.records import Convergence, Figures
from sunder.harness.campaign.render.page.links import link_job
from sunder.harness.campaign.triage import Longest, Summary
from sunder.harness.results import tally
from sunder.harness.results.report.markup import Content, Markup, el
from sunder.harness.results.report.parts import format_message, icon
from sunder.history.plural import count

LOST, SIBLINGS = "Lost writes", "Unresolved siblings"
MEDIAN, LONGEST, DOWNTIME = "Median convergence", "Longest convergence", "Longest outage"

COUNTED = {
    LOST: ("lost writes", "acknowledged writes"),
    SIBLINGS: ("unresolved siblings", "keys with siblings"),
}
"""For each title, the name of its count in a tally, and the name of another count whose presence shows that a checker has looked for it."""


class Tile(NamedTuple):
    title: str
    value: str
    note: Content
    tone: Valid | None = None


def read_count(figures: Figures, title: str) -> int | None:
    """Returns the count for a title in COUNTED, or None if no checker has counted it."""
    name, proof = COUNTED[title]
    return figures.tally.get(name, 0) if proof in figures.tally else None


def format_duration(seconds: float) -> str:
    return format_seconds(seconds) if seconds else "0 s"


def format_longest(time: Convergence) -> str:
    return f"{'≥ ' if time.never else ''}{format_duration(time.longest_seconds)}"


def render(s: Summary) -> Markup:
    parts = [part for system in s.figures for part in _render_system(system, s)]
    return el("section", *parts, id="figures", aria_label="Figures") if parts else Markup()


def _render_system(system: str, s: Summary) -> Iterator[Markup]:
    worse = [each.name.removeprefix(f"{system}: ") for each in s.worse if each.name.startswith(f"{system}: ")]
    slowest = min(
        (each for each in s.convergence if each.system == system), key=lambda e: e.kind, default=None
    )
    outage = next((each for each in s.outages if each.system == system), None)
    tiles = [*_list_tiles(s.figures[system], worse, slowest, outage)]
    earlier = s.previous.report.figures.get(system, Figures()) if s.previous else Figures()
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
    if slowest and slowest.job.came_last:
        yield el("p", format_message(f"In the longest convergence, {slowest.job.came_last}."), class_="hint")


def _list_tiles(
    figures: Figures, worse: Sequence[str] = (), slowest: Longest | None = None, outage: Longest | None = None
) -> Iterator[Tile]:
    """Yields what a system has measured. `worse` has the measures that are clearly slower than before."""
    notes = {
        LOST: f"of {figures.tally.get('acknowledged writes', 0):,} acknowledged",
        SIBLINGS: f"{count(figures.tally.get('keys with siblings', 0), 'key')} ended with siblings",
    }
    for title, note in notes.items():
        if (number := read_count(figures, title)) is not None:
            yield Tile(title, f"{number:,}", note, Valid.INVALID if number else None)
    if time := figures.convergence:
        tone, heals = Valid.UNKNOWN if CONVERGENCE in worse else None, count(time.rounds, "heal")
        yield Tile(
            MEDIAN, format_duration(time.median_seconds), f"after {heals} with something to repair", tone
        )
        # A heal without agreement is not a failure by itself: even in a valid job, the next fault may come before the
        # replicas agree.
        note = f"no agreement after {time.never:,} of {heals}" if time.never else "in the slowest job"
        if slowest and not slowest.kind and slowest.job.verdict is Valid.INVALID:
            tone = Valid.INVALID
        yield Tile(LONGEST, format_longest(time), link_job(note, slowest.job) if slowest else note, tone)
    if catchup := _find_catchup(figures):
        yield Tile(
            "Slowest member",
            catchup,
            "to catch up with the others",
            Valid.INVALID if catchup == "never" else None,
        )
    if figures.outage_seconds is not None:
        tone = Valid.UNKNOWN if outage and OUTAGE.format(outage.kind) in worse else None
        note = (
            link_job(f"after {outage.kind}", outage.job)
            if outage and outage.seconds
            else "clients were always served"
        )
        yield Tile(DOWNTIME, format_duration(figures.outage_seconds), note, tone)


def _find_catchup(figures: Figures) -> str:
    """Returns the time within which all members had caught up, or "" if they were not compared."""
    *usual, last = tally.BOUNDS_SECONDS
    names = {
        **{each: f"≤ {format_seconds(each)}" for each in usual},
        last: f"> {usual[-1]:g} s",
        None: "never",
    }
    found = [
        name for each, name in names.items() if figures.tally.get(tally.name_bucket(tally.MEMBERS, each))
    ]
    return found[-1] if found else ""
