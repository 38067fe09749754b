"""Renders the web page of a campaign. It needs no server, so it can be copied, for example as an artifact of a CI job."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache, lru_cache
from itertools import groupby, product
from pathlib import Path
from textwrap import dedent
from typing import Any, NamedTuple
from urllib.parse import quote

from msgspec.structs import replace

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.campaign import coverage
from sunder.harness.campaign.entries import Entry, Run
from sunder.harness.campaign.records import Outcome, Reported
from sunder.harness.campaign.render import exports, text
from sunder.harness.campaign.render.functions import render_unreached
from sunder.harness.campaign.small_runs import TEST
from sunder.harness.campaign.triage import Longest, Summary, count_verdicts
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.determinism import SAME
from sunder.harness.results import run_folder, tally
from sunder.harness.results.next_steps import next_commands
from sunder.harness.results.report import lists
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.parts import command_box, facts, format_message, more, picture, table
from sunder.harness.results.wording import count, join_items
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.op import BUILT_IN
from sunder.history.stream import find_windowed_header

CAMPAIGNS_MAX, JOBS_MAX = 60, 5_000
"""The page lists at most this many."""

ROWS_SHOWN, LINES_SHOWN, WITNESS_LINES_SHOWN, GOALS_SHOWN = 12, 5, 10, 40
"""Longer lists are folded or cut."""

RELOAD_SECONDS = 20
CHART_WIDTH, CHART_HEIGHT = 420.0, 90.0

FILES = {"Report": run_files.REPORT, "Regression test": TEST, "Capsule for colleagues": exports.CAPSULE}

HISTOGRAMS = {
    tally.ROUNDS: "The rounds of {}, by the time within which the replicas agreed.",
    tally.MEMBERS: "The comparisons of a member of {} with the others, by the time within which it had caught up.",
}

GROUPS = {
    "symptom": "Failed runs, by symptom, and by log lines that green runs lack. One bug may cause several of them.",
    "unknown": "Jobs that proved too little, by reason. `sunder bugs ID --mute` accepts a reason.",
    "accepted": "Known, muted, or already in the base. These do not fail the campaign.",
    "unseen": "Not seen in this campaign. `sunder fixed RUN` confirms a fix, and `sunder bugs ID --close` closes an entry.",
}


def file_of(campaign: int) -> str:
    return f"campaign-{campaign}.html"


def render(s: Summary, progress: str = "") -> str:
    """Returns the page. With the `progress` of a campaign that is still running, browsers reload it."""
    headline, reports = text.state(s), [each.report for each in s.nights]
    findings = [*_render_entries(s)]
    findings.insert(0 if BUILT_IN in s.figures else len(findings), _render_data(s))
    return lists.page(
        f"{s.started.name}, campaign {s.started.campaign}",
        el("h1", format_message(headline)),
        el("p", format_message(text.rest(s))),
        el("p", "Running. ", progress, class_="note") if progress else None,
        *findings,
        _make_section("Convergence times", *_draw_times(s)),
        _make_section("What was tested", *_render_coverage(s)),
        render_unreached(s),
        _make_section("Longest outages", table(map(_describe_outage, s.outages), most=ROWS_SHOWN)),
        _make_section("Trend", *_draw_trend(reports[-CAMPAIGNS_MAX:]) if reports[1:] else ()),
        lists={"jobs": _list_jobs(s), "campaigns": _list_campaigns(reports[-CAMPAIGNS_MAX:])},
        verdict=s.verdict,
        reload_seconds=RELOAD_SECONDS if progress else None,
    )


def render_preparing(folder: Path, at: datetime) -> str:
    """Returns the page of a campaign that has not reached its first job."""
    said = f"A campaign began at {at:%Y-%m-%d %H:%M} UTC. It is still preparing, or has stopped before its first job."
    return lists.page(
        folder.name, el("h1", f"{folder.name} has no verdict."), el("p", said), lists={}, verdict="unknown"
    )


def _make_section(title: str, *content: Markup) -> Markup | None:
    return el("section", el("h2", title), *content) if any(content) else None


def _render_entries(s: Summary) -> Iterator[Markup]:
    def find_group(entry: Entry) -> str:
        return "unseen" if not entry.is_seen else "accepted" if entry.is_accepted else text.noun(entry)

    for group, entries in groupby(s.entries, find_group):
        if group in GROUPS:
            yield el("p", format_message(GROUPS[group]), class_="note")
        for entry in entries:
            is_prominent = group == "bug" or (group == "symptom" and entry is s.entries[0])
            tone = "valid" if group in ("unseen", "accepted") else entry.verdict
            yield el(
                "section", *_render_entry(entry, s, is_prominent=is_prominent), class_=f"bug tone-{tone}"
            )


def read_witness(entry: Entry, s: Summary) -> Sequence[str]:
    """Returns the lines that prove an entry, or nothing if its run is missing, damaged, or too long to load."""
    run = entry.example
    return _read_witness(s.folder.absolute() / run.folder, entry.failure, run.small and run.small.size)


@lru_cache(maxsize=64)
def _read_witness(run: Path, failure: Failure, size: int | None) -> Sequence[str]:
    """`size` renews the cache when shrinking has replaced the run."""
    with suppress(OSError, UsageError, Malformed, LookupError):
        result, file = run_folder.read_run(run).result, run_files.find_history(run)
        checks = result.checks if result and not find_windowed_header(file) else ()
        for checker, anomaly in ((v.checker, each) for v in checks if v.fails for each in v.anomalies):
            if Failure.of(failure.system, checker, anomaly).symptom == failure.symptom:
                lines = witness_lines(anomaly, read_journal(file), proof=False)
                return [*lines[:WITNESS_LINES_SHOWN], *(["..."] if lines[WITNESS_LINES_SHOWN:] else [])]
    return ()


def _render_entry(entry: Entry, s: Summary, *, is_prominent: bool) -> Iterator[Markup]:
    """Says what broke, its proof, what only its runs have logged, its cause if that is known, and the next step."""
    run, trace, age = entry.example, entry.trace, "new " if entry.is_new and entry.is_failure else ""
    yield el("h2", text.title(entry), el("span", age, text.noun(entry), class_="state"))
    yield el("p", format_message(f"{text.message(entry).rstrip('.')}."))
    if is_prominent and (witness := read_witness(entry, s)):
        yield el("pre", dedent("\n".join(witness)))
    yield el("p", format_message(text.describe(entry, s)))
    if trace and trace.commit and trace.commit.url:
        yield el("p", "Introduced by ", el("a", str(trace.commit), href=trace.commit.url))
    if rare := [el("li", el("code", line), _link_runs(runs)) for line, runs in text.list_rare_lines(entry)]:
        yield from (el("p", text.introduce_lines(entry), class_="soft"), el("ul", *rare[:LINES_SHOWN]))
        yield more(len(rare[LINES_SHOWN:]), el("ul", *rare[LINES_SHOWN:]))
    files = {title: f"{run.folder}/{name}" for title, name in FILES.items() if run.folder}
    links = [el("a", title, href=quote(path)) for title, path in files.items() if (s.folder / path).is_file()]
    links += [_link_jobs(count(len(entry.runs), "run"), f'bug:"{entry.id}"')] if entry.runs else []
    yield el("p", Markup(" · ".join(links)))
    yield command_box(text.make_command(entry, s), "repeat the run")
    about = facts({"Id": entry.id, "Small run": run.small and run.small.events})
    builds = el("ul", *(el("li", each) for each in trace.builds)) if trace else None
    yield el("details", el("summary", "More"), about, builds)


def _link_runs(runs: Sequence[Run]) -> Markup:
    links = [el("a", f"seed {run.job.settings.seed}", href=_locate_report(run.job)) for run in runs]
    return el("span", " in ", Markup(join_items(links, 3)), class_="soft")


def _locate_report(job: Outcome) -> str | None:
    return f"{quote(job.run)}/{run_files.REPORT}" if job.run else None


def _link_jobs(words: str, search: str) -> Markup:
    """Returns a link to the jobs that this search finds."""
    return el("a", words, href=f"#jobs={quote(search)}")


def _link_longest(longest: Longest, words: str = "") -> Markup:
    search = f'job:"{longest.job.configuration}" seed:{longest.job.settings.seed}'
    return _link_jobs(f"{words}{longest.seconds:.3g} s", search)


def _render_coverage(s: Summary) -> Iterator[Markup]:
    yield facts({"Started": f"{s.started.at:%Y-%m-%d %H:%M} UTC", "Revision": s.started.revision})
    systems = {each.settings.system for each in s.jobs}
    jobs = {name: count_verdicts([j for j in s.jobs if j.settings.system == name]) for name in systems}
    said = {name: _describe_counts(counts) for name, counts in jobs.items()} | s.started.untested
    yield table({"System": name, "Jobs": words} for name, words in sorted(said.items()))
    yield table(({"Still open": each} for each in s.gaps), most=ROWS_SHOWN)
    if repeated := sum(each.again == SAME for each in s.jobs):
        yield el("p", f"{count(repeated, 'job')} ran twice and gave the same history, byte for byte.")
    yield table(_describe_goals(kind, counts) for kind, counts in s.coverage.items() if counts)


def _describe_goals(kind: str, counts: Counter[str]) -> dict[str, str]:
    order = counts.items() if kind == coverage.SETTING else counts.most_common()
    reached = join_items([f"{name} ({times:,})" for name, times in order if times], GOALS_SHOWN)
    never = [name for name, times in order if not times]
    if kind == coverage.FAILPOINT and never:
        never = [f"{len(never):,} of {len(counts):,} known failpoints; later jobs prefer them"]
    total = "" if kind in (coverage.SETTING, coverage.AVOIDED, coverage.GOAL) else f"{counts.total():,}"
    row = {"Kind": coverage.KINDS[kind], "Total": total, "How often": reached or "—"}
    return row | {"Never happened in this campaign": "; ".join(never) or "—"}


def _describe_counts(counts: Mapping[Valid, int]) -> str:
    return ", ".join(f"{jobs:,} {verdict}" for verdict, jobs in counts.items()) or "none"


def _describe_outage(outage: Longest) -> dict[str, str]:
    seconds = _link_longest(outage) if outage.seconds else "—"
    return {"System": outage.system, "Fault": str(outage.kind), "No client was served for": seconds}


def _render_data(s: Summary) -> Markup:
    """Returns a table of what the campaign did to the data of each system."""
    rows: list[dict[str, str]] = []
    for system in sorted({*s.figures, *(each.system for each in s.convergence)}):
        own = s.figures[system].tally
        times = sorted((each for each in s.convergence if each.system == system), key=lambda each: each.kind)
        links = (_link_longest(each, "within " if each.kind else "not within ") for each in times)
        row = {
            "System": system,
            "Writes": tally.describe_writes(own),
            "Siblings": tally.describe_siblings(own),
        }
        rows.append(row | {"Longest convergence time": Markup("; if they agreed, ".join(links))})
    titles = {title for row in rows for title, cell in row.items() if cell}
    return table(
        {t: cell or "—" for t, cell in row.items() if t in titles} for row in rows if len(titles) > 1
    )


class Column(NamedTuple):
    name: str
    parts: Mapping[str, float]
    """The height of each part, by its style."""
    href: str | None = None


def _draw_times(s: Summary) -> Iterator[Markup]:
    """Yields histograms of the times of all rounds and members."""
    *usual, last = tally.BOUNDS_SECONDS
    buckets = {**{f"{seconds:g} s": seconds for seconds in usual}, "later": last, "never": None}
    for (system, own), (kind, lead) in product(s.figures.items(), HISTOGRAMS.items()):
        counts = {
            name: own.tally.get(tally.name_bucket(kind, seconds), 0) for name, seconds in buckets.items()
        }
        columns = [
            Column(name, {"unknown" if name == "never" else "outage": n}) for name, n in counts.items()
        ]
        yield from _draw_chart(lead.format(system), columns)


def _draw_trend(reports: Sequence[Reported]) -> Iterator[Markup]:
    """Yields charts with a column for each campaign. A slow system would hide that a fast one has become slower."""
    charts: dict[str, Sequence[Mapping[str, float]]] = {
        "Jobs that did not pass": [{v: each.jobs.get(v, 0) for v in PRECEDENCE[:-1]} for each in reports],
    }
    numbers = [each.campaign for each in reports]
    for lead, heights in charts.items():
        columns = [Column(str(n), parts, file_of(n)) for n, parts in zip(numbers, heights, strict=True)]
        yield from _draw_chart(f"{lead}, for each campaign.", columns)


def _draw_chart(lead: str, columns: Sequence[Column]) -> Iterator[Markup]:
    """Yields a description and a bar chart, unless it is empty. If the columns are narrow, only their tooltips have words."""
    if not (highest := max(sum(each.parts.values()) for each in columns)):
        return
    step, bottom, bars = CHART_WIDTH // max(len(columns), 8), CHART_HEIGHT - 14, list[Markup]()
    for i, (name, parts, href) in enumerate(columns):
        place, y, total = {"x": i * step, "width": step - 2}, bottom, f"{round(sum(parts.values()), 2):,g}"
        # A transparent rectangle makes the whole column a link, even if the bar is low.
        shapes = [el("title", f"{name}: {total}"), el("rect", **place, height=bottom, class_="background")]
        for style, value in parts.items():
            y -= (height := round((bottom - 14) * value / highest, 1))
            shapes.append(el("rect", **place, y=y, height=height, class_=style))
        labels = {y - 3: total if y < bottom else "", CHART_HEIGHT - 2: name}
        for at, words in labels.items() if len(columns) <= ROWS_SHOWN else ():
            shapes.append(el("text", words, x=(i + 0.5) * step - 1, y=at, text_anchor="middle"))
        bars.append(
            el("a" if href else "g", *shapes, href=href, aria_label=href and f"campaign {name}: {total}")
        )
    yield from (el("p", lead, class_="soft"), picture(CHART_WIDTH, CHART_HEIGHT, lead, *bars))


def _list_campaigns(reports: Sequence[Reported]) -> lists.List:
    rows = [
        {"id": f"campaign {each.campaign}", "href": file_of(each.campaign), "campaign": each.campaign}
        | {"verdict": each.verdict, "started": f"{each.at:%Y-%m-%dT%H:%M:%SZ}"}
        | {"result": _describe_counts(each.jobs), "bugs": each.entries}
        for each in reversed(reports)
    ]
    columns = {"verdict": "Verdict", "campaign": "Campaign", "started": "Ended (UTC)", "result": "Jobs"}
    lead = "Select two campaigns to compare them."
    return lists.List(title="All campaigns", lead=lead, columns=columns, rows=rows, folded=True)


def _list_jobs(s: Summary) -> lists.List:
    order = {verdict: place for place, verdict in enumerate((*PRECEDENCE, None))}
    jobs = sorted([*s.jobs, *s.unfinished], key=lambda each: order[each.verdict])
    entries, make_run_command = defaultdict[object, list[str]](list), cache(run_folder.command_of)
    for entry in s.entries:
        for run in entry.runs:
            entries[run.job.key].append(entry.id)

    def describe(job: Outcome) -> dict[str, Any]:
        if job.run and job.verdict is Valid.INVALID:
            command = dict(next_commands(s.folder / job.run, job.settings))["replay"]
        else:
            command = f"{make_run_command(replace(job.settings, seed=None))} --seed {job.settings.seed}"
        about = {
            "id": f"{job.configuration} seed {job.settings.seed}",
            "href": _locate_report(job),
            "verdict": job.verdict or "unfinished",
            "job": job.configuration,
            "seed": job.settings.seed,
            "result": job.message,
            "seconds": round(job.seconds, 2),
            "system": job.settings.system,
            "world": job.settings.world,
            "bug": entries.get(job.key),
            "again": job.again,
            "error": job.error,
            "command": command,
        }
        return {name: value for name, value in about.items() if value not in (None, "")}

    rows, total = [*map(describe, jobs[:JOBS_MAX])], count(len(jobs), "job")
    title = f"The first {JOBS_MAX:,} of {total}" if len(jobs) > JOBS_MAX else f"All {total}"
    columns = {"verdict": "Verdict", "job": "Job", "seed": "Seed", "result": "Result", "seconds": "Duration"}
    is_long = len(jobs) > ROWS_SHOWN
    return lists.List(title=title, lead="Failures come first.", columns=columns, rows=rows, folded=is_long)
