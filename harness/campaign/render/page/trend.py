"""The trend: a chart for the verdict and for each figure, in which each bar leads to the page of its campaign."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.figures import CONVERGENCE, HINTS, OUTAGE, STALE_READS, describe_exceptions
from sunder.harness.campaign.figures import SIBLINGS as MOST_SIBLINGS
from sunder.harness.campaign.records import Totals
from sunder.harness.campaign.render.page.anchors import file_of, format_time, name_commit
from sunder.harness.campaign.render.page.measures import DOWNTIME, read_counts
from sunder.harness.campaign.render.page.tested import describe_counts, fold
from sunder.harness.campaign.triage import NOT_ENDED, Night, Summary
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import describe_reads, format_share
from sunder.harness.results.report import lists, tiles
from sunder.harness.results.report.charts.bars import WIDTH, Bar, draw_bar_chart
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.widgets import titled_section

RECENT, CAMPAIGNS_MAX = 30, 366
"""The charts show the recent campaigns. Wider ones, which are folded away, show at most CAMPAIGNS_MAX."""

LONG_WIDTH = 1200

MARKS = {Valid.VALID: "", Valid.INVALID: "✕", Valid.UNKNOWN: "?", Valid.HARNESS_ERROR: "!"}

WORSE = "tone-unknown"
"""The style of a figure with an open regression."""

STOPPED = {"running": "not ended", "killed": "killed", "interrupted": "interrupted", "failed": "failed"}


UNMEASURED = Bar("not recorded", 0, None)


class Series(NamedTuple):
    title: str
    legend: str
    format_value: Callable[[float], str]
    bars: Sequence[Bar]
    """One for each campaign. Their titles say only what was measured."""


def render(s: Summary) -> Markup:
    """Renders the trend. Pull requests have none and are left out of it, because each tests a different branch."""
    nights = [each for each in s.nights if not each.started.base][-CAMPAIGNS_MAX:]
    if s.started.base or len(nights) < 2:
        return Markup()
    recent = nights[-RECENT:]
    _, *figures = _list_series(recent)
    lead = f"The last {len(recent)} campaigns. Each bar leads to its page."
    if any(each.started.state in STOPPED for each in recent):
        lead += " A dashed frame marks a campaign that did not reach its end."
    if any(bar.upper is None for each in figures for bar in each.bars):
        lead += " A dash means that nothing was recorded."
    if any(bar.style == WORSE for each in figures for bar in each.bars):
        lead += " An amber bar has an open regression."
    year = None
    if len(nights) > RECENT:
        year = fold(f"The last {len(nights)} campaigns", *_draw_charts(nights, LONG_WIDTH))
    return titled_section("Trend", lead, *_draw_charts(recent, WIDTH), year)


def _draw_charts(nights: Sequence[Night], width: int) -> Iterator[Markup]:
    """A figure that was always zero gets a few words, and no empty chart."""
    is_daily = len({each.started.at.date() for each in nights}) > 1

    def draw(series: Series) -> Markup:
        bars = [_label_bar(*pair, is_daily=is_daily) for pair in zip(series.bars, nights, strict=True)]
        return draw_bar_chart(series.title, series.legend, bars, series.format_value, width=width)

    jobs, *figures = _list_series(nights)
    shown = [jobs, *(each for each in figures if any(bar.upper for bar in each.bars))]
    yield el("div", *map(draw, shown), class_="charts long" if width == LONG_WIDTH else "charts")
    if zeros := [each.title[0].lower() + each.title[1:] for each in figures if each not in shown]:
        yield el("p", f"Zero in each campaign that measured it: {', '.join(zeros)}.", class_="soft")


def _label_bar(bar: Bar, night: Night, *, is_daily: bool) -> Bar:
    started, commit = night.started, name_commit(night.started)
    about = ", ".join(filter(None, (format_time(started.at), commit, STOPPED.get(started.state))))
    when = f"{started.at:%b} {started.at.day}" if is_daily else f"{started.at:%H:%M}"
    return bar._replace(
        title=f"Campaign {started.campaign} ({about}): {bar.title}",
        label=[when, commit] if commit else [when],
        href=file_of(started.campaign),
        is_partial=started.state in STOPPED,
    )


def _list_series(nights: Sequence[Night]) -> Iterator[Series]:
    """Yields the series of the verdicts, and one for each figure that some campaign has.

    Each system gets its own series, so that a slow system cannot hide a change in a fast one.
    """
    legend = "height: number of jobs; ✕ invalid, ? unknown, ! harness error"
    yield Series("Verdict", legend, _format_count, [*map(_read_verdict, nights)])
    systems = sorted({system for each in nights for system in each.report.figures})
    for system in systems:
        for each in _list_figures(system, nights):
            if any(bar.upper is not None for bar in each.bars):
                yield each._replace(title=f"{each.title} in {system}") if systems[1:] else each


def _read_verdict(night: Night) -> Bar:
    """The bar has the colour of the verdict, even if that comes from an open failure and no job has failed."""
    verdict, jobs = night.report.verdict, sum(night.report.jobs.values())
    words = f"{verdict.replace('-', ' ')}; jobs: {describe_counts(night.report.jobs)}"
    return Bar(words, jobs, jobs, top=MARKS[verdict], style=f"tone-{verdict}")


def _list_figures(system: str, nights: Sequence[Night]) -> Iterator[Series]:
    figures = [each.report.figures.get(system, Totals()) for each in nights]

    def mark_worse(measure: str, bars: Iterator[Bar]) -> list[Bar]:
        marked = list[Bar]()
        for night, bar in zip(nights, bars, strict=True):
            own = (
                each for each in night.report.regressions if each.system == system and each.needs_attention
            )
            is_worse = any(each.measure.startswith(measure) for each in own)
            worse = bar._replace(title=f"{bar.title}; worse than before", style=WORSE)
            marked.append(worse if is_worse else bar)
        return marked

    for title in (tiles.LOST, tiles.SIBLINGS):
        bars = [_read_count(read_counts(each)[title]) for each in figures]
        yield Series(title, "in all jobs", _format_count, bars)
    times = mark_worse(CONVERGENCE, map(_read_convergence, figures))
    yield Series("Convergence time", "lower part: median; whole bar: 99th percentile", format_seconds, times)
    outages = mark_worse(OUTAGE, map(_read_outage, figures))
    yield Series(DOWNTIME, "the time in which no client was served", format_seconds, outages)
    stale = mark_worse(STALE_READS, map(_read_staleness, figures))
    yield Series("Stale reads", "the share that missed an acknowledged write", format_share, stale)
    siblings = mark_worse(
        MOST_SIBLINGS, (_read_most(each.siblings.most or None if each.siblings else None) for each in figures)
    )
    yield Series("Most siblings", "in one answer", _format_count, siblings)
    hints = mark_worse(HINTS, (_read_most(each.hints_max) for each in figures))
    yield Series("Hint queue", "the most hints on one node", _format_count, hints)


def _read_most(number: int | None) -> Bar:
    return _read_count(number)._replace(style="lower")


def _read_staleness(figures: Totals) -> Bar:
    if (reads := figures.reads) is None:
        return UNMEASURED
    return Bar(
        describe_reads(reads), reads.stale_share, reads.stale_share, top=format_share(reads.stale_share)
    )


def _read_count(number: int | None) -> Bar:
    return (
        UNMEASURED if number is None else Bar(f"{number:,}", number, number, top=f"{number:,}", style="late")
    )


def _read_convergence(figures: Totals) -> Bar:
    if (time := figures.convergence) is None:
        return UNMEASURED
    longest = ", ".join([f"longest {tiles.format_time(time.longest)}", *describe_exceptions(time)])
    if time.median_seconds is None:
        has_none = time.never or time.interrupted or time.unmeasured
        return Bar(longest if has_none else f"median and 99th percentile not recorded, {longest}", 0, None)
    tail = "not recorded" if time.p99_seconds is None else format_seconds(time.p99_seconds)
    words = f"median {format_seconds(time.median_seconds)}, 99th percentile {tail}, {longest}"
    if time.p99_seconds is None:
        return Bar(words, time.median_seconds, time.median_seconds)
    return Bar(words, time.median_seconds, time.p99_seconds, top=tail)


def _read_outage(figures: Totals) -> Bar:
    if (seconds := figures.outage_seconds) is None:
        return UNMEASURED
    return Bar(format_seconds(seconds), seconds, seconds, top=format_seconds(seconds))


def _format_count(number: float) -> str:
    """Fits beside an axis.

    >>> _format_count(1546), _format_count(250_400)
    ('1,546', '250k')
    """
    return f"{number:,.0f}" if number < 100_000 else f"{number / 1000:.0f}k"


def list_campaigns(s: Summary) -> lists.List:
    def describe(night: Night) -> dict[str, object]:
        started, report = night
        is_killed = started.state in NOT_ENDED and report.verdict is Valid.UNKNOWN
        stopped = "killed" if started.state == "killed" else "unfinished"
        return {
            "id": f"campaign {started.campaign}",
            "href": file_of(started.campaign),
            "verdict": stopped if is_killed else report.verdict,
            "campaign": started.campaign,
            "started": f"{started.at:%Y-%m-%dT%H:%M:%SZ}",
            "commit": name_commit(started),
            "result": describe_counts(report.jobs),
            "base": started.base,
            "bugs": report.entries,
            "worse": [each.words for each in report.worse],
        }

    columns = {"verdict": "Verdict", "campaign": "Campaign", "started": "Started (UTC)"}
    return lists.List(
        title="All campaigns",
        lead="Select two campaigns to compare them." if s.nights[1:] else "",
        columns=columns | {"commit": "Commit", "result": "Jobs"},
        rows=[*map(describe, reversed(s.nights))],
    )
