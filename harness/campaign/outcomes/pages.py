"""Writes one web page for each campaign, and `index.html` for the latest one.

They need no server and can be copied, for example as an artifact of a CI job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import groupby
from pathlib import Path
from textwrap import dedent
from typing import Any
from urllib.parse import quote

import msgspec

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign import reach, small_runs
from sunder.harness.campaign.functions import Functions
from sunder.harness.campaign.outcomes import exports, message
from sunder.harness.campaign.outcomes.database import Bug, Campaign, LongestOutage, Outcomes, Row, run_name
from sunder.harness.campaign.outcomes.summary import (
    Counts,
    Entry,
    Summary,
    read_witness,
    repeat_command,
    replay_command,
    total,
)
from sunder.harness.campaign.outcomes.unreached import render_unreached
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder, tally, unusual
from sunder.harness.results.report import lists
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.parts import command_box, facts, format_message, picture, table
from sunder.harness.results.report.why.section import list_unusual
from sunder.harness.results.wording import count, join_items
from sunder.history.op import BUILT_IN

CAMPAIGNS_MAX = 60
RELOAD_SECONDS = 20
CHART_WIDTH, CHART_HEIGHT = 420.0, 90.0
JOBS_MAX = 20_000
"""The maximum number of jobs that the page lists."""

OPEN_JOBS_MAX = 12
"""The maximum number of jobs in a list that is expanded when the page opens. Longer lists are folded."""
LINES_SHOWN = 3
OUTAGES_SHOWN = 10
REACHED_SHOWN = 40
_BAD = PRECEDENCE[:3]

GROUPS = {
    "symptom": "Failed runs, by symptom. Shrinking has not told them apart, so one bug may cause several of them.",
    "accepted": "Known, muted, or already in the main branch. These do not fail the campaign.",
}


def write(folder: Path, s: Summary, outcomes: Outcomes, progress: str = "") -> None:
    """Writes the pages of a campaign into its folder. Raises OSError if the disk is full.

    `progress` describes a campaign that is still running. If it is given, browsers reload the page automatically.
    """
    campaigns = [campaign for campaign in outcomes.campaigns(CAMPAIGNS_MAX) if campaign.id <= s.campaign.id]
    tallies = {n.id: total(c for c in outcomes.counts(n) if c.planted_bug is None) for n in campaigns}
    page = lists.page(
        f"{s.name}, campaign {s.campaign.id}",
        el("h1", message.state(s)),
        el("p", format_message(message.rest(s))),
        el("p", "Running. ", progress, class_="note") if progress else None,
        _render_data(s) if BUILT_IN in s.systems else None,
        *_render_entries(s, folder),
        None if BUILT_IN in s.systems else _render_data(s),
        _render_times(s),
        _render_coverage(s, ended=None if progress else campaigns[-1].finished),
        render_unreached(s, Functions.load(folder, s.campaign.id)),
        _outages(s),
        _trend(campaigns, tallies, outcomes),
        lists={"jobs": _jobs(outcomes, s), "campaigns": _campaigns(campaigns, tallies, outcomes)},
        verdict=s.verdict,
        reload_seconds=RELOAD_SECONDS if progress else None,
    )
    run_folder.write_files(folder, {file_of(s.campaign.id): page, lists.INDEX: page})


def file_of(campaign: int) -> str:
    return f"campaign-{campaign}.html"


def _render_entries(s: Summary, folder: Path) -> Iterator[Markup]:
    """Yields the bugs, then the symptoms, and then what is known or muted."""
    for group, entries in groupby(s.entries, lambda entry: "accepted" if entry.accepted else entry.noun):
        if group in GROUPS:
            yield el("p", GROUPS[group], class_="note")
        for entry in entries:
            is_prominent = group == "bug" or entry is s.entries[0]
            yield _render_entry(entry, folder, read_witness(folder, entry) if is_prominent else ())


def _render_entry(entry: Entry, folder: Path, witness: Sequence[str]) -> Markup:
    """Says what broke, its proof, its cause if that is known, and the next step. The rest is folded."""
    bug, title = entry.bug, message.title(entry.bug)
    head, _, tail = bug.message.partition(": ")
    said = tail if tail and title.lower().startswith(head.lower()) else bug.message
    if not said[1:2].isdigit():  # a node keeps its name, such as n1
        said = said[:1].upper() + said[1:]
    state = ", ".join(filter(None, (f"new {entry.noun}" if entry.new else entry.noun, entry.decision)))
    links = [el("a", "Report", href=f"{quote(entry.run)}/{run_files.REPORT}")] if entry.run else []
    for text, name in (("Regression test", small_runs.TEST), ("Capsule for colleagues", exports.CAPSULE)):
        if bug.run and (folder / bug.run / name).is_file():
            links.append(el("a", text, href=f"{quote(bug.run)}/{name}"))
    links.append(
        _to_jobs(count(entry.jobs, "run"), f'bug:"{bug.id}"')
        if entry.jobs
        else el("span", "no job of this campaign showed it")
    )
    is_renamed = "/stale-read" in bug.id and bug.message.startswith("Lost write")
    more = {
        "Id": bug.id + (" (a stale read that lasts is a lost write)" if is_renamed else ""),
        "First seen": f"campaign {entry.since.id}, {entry.since.started[:10]}",
        "Smallest run": bug.events,
    }
    lines = unusual.read(folder / entry.run) if entry.run else None
    return el(
        "section",
        el("h2", title, el("span", state, class_="state")),
        el("p", format_message(f"{said.rstrip('.')}. {message.conditions(bug)}".strip())),
        el("pre", dedent("\n".join(witness))) if witness else None,
        el("p", "Introduced by ", commit) if (commit := _render_commit(bug, entry.commit_page)) else None,
        el("p", f"{message.origin(entry).capitalize()}.") if bug.excused else None,
        el("p", f"The same runs also show: {message.list_further_symptoms(entry)}.") if entry.also else None,
        el("p", Markup(" · ".join(links))),
        command_box(entry.command, "repeat the failure"),
        el(
            "details",
            el("summary", "More"),
            facts(more),
            list_unusual(lines, LINES_SHOWN) if lines else None,
            el("ul", *(el("li", each) for each in entry.builds)) if entry.builds else None,
        ),
        class_=f"bug tone-{'valid' if entry.accepted else entry.verdict}",
    )


def _render_commit(bug: Bug, page: str | None) -> Markup | str:
    """Names the commit, and links to its page on the forge."""
    if bug.commit is None:
        return bug.between and f"a commit in {bug.between}"
    return el("a", str(bug.commit), href=page) if page else str(bug.commit)


def _render_coverage(s: Summary, ended: str | None) -> Markup:
    """Returns the part of the page that says what the campaign tested."""
    return el(
        "section",
        el("h2", "What was tested"),
        facts({"Started": s.campaign.started, "Ended": ended, "Revision": s.campaign.revision}),
        table(
            {
                "System": name,
                "Jobs": _words(counts),
                **({"Not tested": s.untested.get(name, "")} if s.untested else {}),
            }
            for name, counts in s.systems.items()
        ),
        table(
            ({"Stayed unknown": label, "Reason": why} for label, why in s.undecided.items()),
            most=OPEN_JOBS_MAX,
        ),
        table(
            (
                {
                    "Unfinished, with no failure so far": f"{job} seed {seed}",
                    "Reason": why,
                    "Folder": run or "",
                }
                for job, seed, why, run in s.unfinished
            ),
            most=OPEN_JOBS_MAX,
        ),
        el("p", "Planted bugs found: ", Markup(join_items(_render_planted_bugs(s), 20)), ".")
        if s.planted
        else None,
        el(
            "details",
            el("summary", f"{count(len(s.not_run), 'configuration')} did not run in time"),
            el("ul", *(el("li", label) for label in s.not_run)),
        )
        if s.not_run
        else None,
        el("p", f"{count(s.repeated, 'job')} ran twice and gave the same history, byte for byte.")
        if s.repeated
        else None,
        _render_reach(s),
    )


def _render_reach(s: Summary) -> Markup | None:
    """Returns a table that counts the campaign's faults, maintenance operations, failpoints, settings and other coverage goals."""
    rows: list[dict[str, str]] = []
    named = [(*reach.split_name(goal), times) for goal, times in s.coverage.items()]
    for kind, title in reach.KINDS.items():
        if own := Counter({name: times for each, name, times in named if each == kind}):
            order = own.items() if kind == reach.SETTING else own.most_common()
            never = [name for name, times in order if not times]
            rows.append(
                {
                    "Kind": title,
                    "Total": "" if kind in (reach.SETTING, reach.AVOIDED, "") else f"{own.total():,}",
                    "How often": join_items(
                        [f"{name} ({times:,})" for name, times in order if times], REACHED_SHOWN
                    )
                    or "—",
                    "Never happened in this campaign": f"{len(never):,} of {len(own):,} known failpoints; later jobs prefer them"
                    if kind == reach.FAILPOINT and never
                    else "; ".join(never) or "—",
                }
            )
    return table(rows) if rows else None


def _words(counts: Counts) -> str:
    return ", ".join(f"{jobs:,} {verdict}" for verdict, jobs in counts.items()) or "none"


def _render_planted_bugs(s: Summary) -> list[Markup]:
    """Says for each planted bug in how many jobs it was found, and links to these jobs."""
    return [
        _to_jobs(f"{bug} ({counts.get(Valid.INVALID, 0)} of {sum(counts.values())})", f"planted_bug:{bug}")
        for bug, counts in s.planted.items()
    ]


def _to_jobs(text: str, search: str) -> Markup:
    """Returns a link to the jobs that this search finds."""
    return el("a", text, href=f"#jobs={quote(search)}")


def _outages(s: Summary) -> Markup | None:
    """Returns a table of the longest outages, with links to their jobs."""
    if not s.outages:
        return None

    def job(outage: LongestOutage) -> Markup:
        return _to_jobs(f"{outage.seconds:.3g} s", f'job:"{outage.job}" seed:{outage.seed}')

    rows = (
        {
            "System": outage.system,
            "Fault": outage.fault,
            "No client was served for": job(outage) if outage.seconds else "—",
        }
        for outage in s.outages
    )
    return el("section", el("h2", "Longest outages"), table(rows, most=OUTAGES_SHOWN))


def _render_data(s: Summary) -> Markup | None:
    """Returns a table of what the campaign did to the data of each system."""
    longest: dict[str, list[Markup]] = {}
    for time in s.convergence:
        said = f"{'within' if time.agreed else 'not within'} {time.seconds:.3g} s"
        longest.setdefault(time.system, []).append(_to_jobs(said, f'job:"{time.job}" seed:{time.seed}'))
    rows = [
        {
            "System": system,
            "Writes": tally.describe_writes(s.tallies.get(system, {})) or "—",
            "Siblings": tally.describe_siblings(s.tallies.get(system, {})) or "—",
            "Longest convergence time": Markup("; if they agreed, ".join(longest.get(system, ["—"]))),
        }
        for system in sorted({*s.tallies, *longest})
    ]
    measured = {title for row in rows for title, cell in row.items() if cell != "—"}
    rows = [{title: cell for title, cell in row.items() if title in measured} for row in rows]
    return table(rows, most=OUTAGES_SHOWN) if len(measured) > 1 else None


def _render_times(s: Summary) -> Markup | None:
    charts: list[Markup] = []
    for system, own in s.tallies.items():
        charts += _draw_times(
            own, tally.ROUNDS, "round", f"of {system}, by the time within which the replicas agreed"
        )
        about = f"of a member of {system} with the others, by the time within which it had caught up"
        charts += _draw_times(own, tally.MEMBERS, "comparison", about)
    return el("section", el("h2", "Convergence times"), *charts) if charts else None


def _draw_times(counted: tally.Tally, kind: str, noun: str, about: str) -> Iterator[Markup]:
    """Yields a histogram of the times of all rounds or members, and its description."""
    *usual, last = tally.BOUNDS_SECONDS
    names = {f"{seconds:g} s": tally.name_bucket(kind, seconds) for seconds in usual}
    names |= {"later": tally.name_bucket(kind, last), "never": tally.name_bucket(kind, None)}
    rounds = {label: counted.get(name, 0) for label, name in names.items()}
    if (most := max(rounds.values())) <= 0:
        return
    step, bottom, shapes = CHART_WIDTH / len(rounds), CHART_HEIGHT - 14, list[Markup]()
    for i, (label, number) in enumerate(rounds.items()):
        height, middle = (bottom - 14) * max(0, number) / most, round((i + 0.4) * step, 1)
        style = "unknown" if label == "never" else "outage"
        shapes += [
            el(
                "rect",
                x=round(i * step, 1),
                width=round(step * 0.8, 1),
                y=round(bottom - height, 1),
                height=round(height, 1),
                class_=style,
            ),
            el(
                "text",
                f"{number:,}" if number else "",
                x=middle,
                y=round(bottom - height - 3, 1),
                text_anchor="middle",
            ),
            el("text", label, x=middle, y=CHART_HEIGHT - 2, text_anchor="middle"),
        ]
    lead = f"The {count(sum(rounds.values()), noun)} {about}."
    yield el("p", lead, class_="soft")
    yield picture(CHART_WIDTH, CHART_HEIGHT, lead, *shapes)


def _convergence_charts(campaigns: Sequence[Campaign], outcomes: Outcomes) -> Iterator[Markup]:
    """Yields a chart for each system, because a slow system would hide that a fast one has become slower."""
    times = [
        {t.system: t.seconds for t in outcomes.convergence(campaign) if t.agreed} for campaign in campaigns
    ]
    for system in sorted({system for campaign in times for system in campaign}):
        seconds = [campaign.get(system) for campaign in times]
        highest = max(each or 0 for each in seconds)
        yield from _chart(
            f"The longest convergence time of {system} in each campaign. The highest column has {highest:.3g} s.",
            campaigns,
            [[("outage", each or 0)] for each in seconds],
            ["not measured" if each is None else f"{each:.3g} s" for each in seconds],
        )


def _trend(campaigns: Sequence[Campaign], tallies: Mapping[int, Counts], outcomes: Outcomes) -> Markup | None:
    """Returns charts with a bar for each campaign. Returns None if there was only one campaign."""
    if len(campaigns) < 2:
        return None
    bad = [[(verdict, tallies[campaign.id].get(verdict, 0)) for verdict in _BAD] for campaign in campaigns]
    most = max(sum(jobs for _, jobs in parts) for parts in bad)
    down = [
        max((outage.seconds for outage in outcomes.outages(campaign)), default=0.0) for campaign in campaigns
    ]
    return el(
        "section",
        el("h2", "Trend"),
        *_chart(
            f"Jobs that did not pass, for each campaign. The highest column has {most:,}.",
            campaigns,
            bad,
            [_words(tallies[campaign.id]) for campaign in campaigns],
        ),
        *_chart(
            f"The longest outage of each campaign. The highest column has {max(down):.3g} s.",
            campaigns,
            [[("outage", seconds)] for seconds in down],
            [f"{seconds:.3g} s" for seconds in down],
        )
        if any(down)
        else (),
        *_convergence_charts(campaigns, outcomes),
    )


def _chart(
    lead: str,
    campaigns: Sequence[Campaign],
    columns: Sequence[Sequence[tuple[str, float]]],
    words: Sequence[str],
) -> tuple[Markup, Markup]:
    """Returns a chart and its description.

    `columns` has one column for each campaign. A column is a list of parts, each with its style and height. `words`
    describes each column.
    """
    step = CHART_WIDTH / len(campaigns)
    scale = CHART_HEIGHT / (max(sum(height for _, height in parts) for parts in columns) or 1)
    bars: list[Markup] = []
    for i, (campaign, parts, said) in enumerate(zip(campaigns, columns, words, strict=True)):
        title = f"campaign {campaign.id}, {campaign.started[:10]}: {said}"
        place, y = {"x": i * step, "width": step * 0.8}, CHART_HEIGHT
        # A transparent rectangle makes the whole column a link, even if the bar is low.
        shapes = [el("rect", **place, y=0, height=CHART_HEIGHT, class_="background")]
        for style, height in parts:
            y -= scale * height
            shapes.append(el("rect", **place, y=y, height=scale * height, class_=style))
        bars.append(el("a", el("title", title), *shapes, href=file_of(campaign.id), aria_label=title))
    return el("p", lead, class_="soft"), picture(CHART_WIDTH, CHART_HEIGHT, lead, *bars)


def _campaigns(
    campaigns: Sequence[Campaign], tallies: Mapping[int, Counts], outcomes: Outcomes
) -> lists.List:
    bugs = outcomes.bugs_by_campaign()
    rows = [
        {
            "id": f"campaign {campaign.id}",
            "href": file_of(campaign.id),
            "verdict": next(iter(tallies[campaign.id]), "unfinished"),
            "campaign": campaign.id,
            "started": campaign.started,
            "result": _words(tallies[campaign.id]),
            "revision": campaign.revision,
            "bugs": bugs.get(campaign.id, []),
        }
        for campaign in reversed(campaigns)
    ]
    columns = {
        "verdict": "Verdict",
        "campaign": "Campaign",
        "started": "Started (UTC)",
        "result": "Jobs",
        "revision": "Revision",
    }
    return lists.List(
        title="All campaigns",
        lead="Select two campaigns to compare them.",
        columns=columns,
        rows=rows,
        folded=True,
    )


def _jobs(outcomes: Outcomes, s: Summary) -> lists.List:
    rows = outcomes.rows(s.campaign, JOBS_MAX)
    jobs = sum(each.jobs for each in s.counts)

    @cache
    def command(label: str, system: str) -> str:
        """Returns the command that repeats a job, without `--seed`. Jobs that differ only in their seed share this
        command.
        """
        row = next(row for row in rows if (row.label, row.system) == (label, system))
        try:
            return repeat_command(
                msgspec.structs.replace(row, settings={**row.settings, "seed": None}), s.settings
            )
        except (UsageError, msgspec.MsgspecError, TypeError) as problem:
            return f"# this release cannot read the settings: {problem}"

    def repeat(row: Row) -> str:
        with suppress(UsageError, msgspec.MsgspecError, TypeError):  # `command` reports it
            if replay := replay_command(outcomes.path.parent, row, s.settings):
                return replay
        return f"{command(row.label, row.system)} --seed {row.seed}"

    shown = {"verdict": "Verdict", "job": "Job", "seed": "Seed", "result": "Result", "seconds": "Duration"}
    return lists.List(
        title=f"The first {len(rows):,} of {jobs:,} jobs"
        if jobs > len(rows)
        else f"All {count(jobs, 'job')}",
        lead="Failures come first, and jobs with a planted bug last.",
        columns=shown,
        folded=len(rows) > OPEN_JOBS_MAX,
        rows=[_job(row, repeat(row)) for row in rows],
    )


def _job(row: Row, command: str) -> dict[str, Any]:
    verdict = str(row.verdict)
    if row.planted_bug is not None and row.verdict is not Valid.HARNESS_ERROR:
        verdict = "found" if row.verdict is Valid.INVALID else "not-found"
    about = {
        "id": f"{row.label} seed {row.seed}",
        "href": f"{run_name(row.folder)}/{run_files.REPORT}" if row.folder else None,
        "verdict": verdict,
        "job": row.label,
        "seed": row.seed,
        "result": row.message.removeprefix(f"{row.verdict}: "),
        "seconds": round(row.seconds, 2),
        "system": row.system,
        "world": row.world,
        "planted_bug": row.planted_bug,
        "bug": row.bugs,
        "again": row.again,
        "attempts": row.attempts if row.attempts > 1 else None,
        "error": row.error,
        "command": command,
    }
    return {name: value for name, value in about.items() if value not in (None, "", ())}
