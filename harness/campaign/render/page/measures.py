"""The large figures of each system, beside those of the last campaign."""

from collections.abc import Iterator, Sequence

from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.figures import CONVERGENCE, OUTAGE, describe_exceptions, describe_partial
from sunder.harness.campaign.records import Totals
from sunder.harness.campaign.render.page.anchors import link_job, locate_jobs
from sunder.harness.campaign.triage import Longest, Summary
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.tiles import (
    LOST,
    SIBLINGS,
    UNKNOWN,
    Tile,
    count_lost,
    count_unresolved,
    draw_tiles,
    format_time,
    make_lost_tile,
    make_siblings_tile,
)
from sunder.harness.results.report.widgets import format_message
from sunder.history.plural import count

MEDIAN, LONGEST, DOWNTIME = "Median convergence", "Longest convergence", "Longest outage"

FIELDS = {LOST: "lost", SIBLINGS: "unresolved", MEDIAN: "convergence"}
"""The field in the list of jobs for each tile that links to it."""


def read_counts(totals: Totals) -> dict[str, int | None]:
    """Returns the lost writes and the unresolved siblings by their titles. A count is None if nothing was judged."""
    return {LOST: count_lost(totals.writes), SIBLINGS: count_unresolved(totals.siblings)}


def render(s: Summary) -> Markup:
    parts = [part for system in s.figures for part in _render_system(system, s)]
    return el("section", *parts, id="figures", aria_label="Figures") if parts else Markup()


def _render_system(system: str, s: Summary) -> Iterator[Markup]:
    worse = [each.measure for each in s.open_regressions if each.system == system]
    time = s.figures[system].convergence
    slowest = next((e for e in s.convergence if time and (e.system, e.kind) == (system, time.outcome)), None)
    outage = next((each for each in s.outages if each.system == system), None)
    jobs = {job.key for job in s.jobs}
    failures = [each for each in s.red if each.is_failure and each.failure.system == system]
    tiles = [
        _link_tile(each, system)
        for each in _list_tiles(s.figures[system], worse, slowest, outage, is_red=bool(failures))
    ]
    earlier = s.previous.report.figures.get(system, Totals()) if s.previous else Totals()
    before = {each.title: each.value for each in _list_tiles(earlier)}

    if s.previous:
        tiles = [each._replace(before=before.get(each.title, UNKNOWN)) for each in tiles]
    if tiles and len(s.figures) > 1:
        yield el("h3", system)
    if tiles:
        yield draw_tiles(tiles)
    if tiles and (partial := describe_partial(s.figures[system])):
        yield el("p", partial, class_="hint")
    if tiles and any(run.job.key not in jobs for each in failures for run in each.all_runs):
        yield el(
            "p",
            "The figures count only this campaign's jobs. The bugs below also have other runs.",
            class_="hint",
        )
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


def _link_tile(tile: Tile, system: str) -> Tile:
    """Links a figure to the jobs that it sums up, the worst first."""
    field = FIELDS.get(tile.title)
    return tile._replace(href=field and locate_jobs(f'system:"{system}" {field}:any', order=f"-{field}"))


def _list_tiles(
    figures: Totals,
    worse: Sequence[str] = (),
    slowest: Longest | None = None,
    outage: Longest | None = None,
    *,
    is_red: bool = False,
) -> Iterator[Tile]:
    """Yields what a system has measured. `worse` has the measures that have an open regression."""
    if writes := figures.writes:
        yield make_lost_tile(writes, is_red=is_red)
    if siblings := figures.siblings:
        yield make_siblings_tile(siblings)
    if time := figures.convergence:
        tone, heals = Valid.UNKNOWN if CONVERGENCE in worse else None, count(time.rounds, "heal")
        if (median := time.median_seconds) is not None:
            note = f"after {heals} with {'something' if time.p99_seconds != 0 else 'nothing'} to repair"
            yield Tile(MEDIAN, format_seconds(median), note, tone)
        # Replicas that never agreed are no failure by themselves, because a database need not guarantee that they do.
        note = "; ".join(describe_exceptions(time)) or "in the slowest job"
        if (
            slowest
            and slowest.kind in (TimeOutcome.NEVER, TimeOutcome.LOST)
            and slowest.job.verdict is Valid.INVALID
        ):
            tone = Valid.INVALID
        yield Tile(LONGEST, format_time(time.longest), link_job(note, slowest.job) if slowest else note, tone)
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
