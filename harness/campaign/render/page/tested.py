"""The folded end of the page: what was tested and what was not, how the times are distributed, and all jobs."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign import coverage
from sunder.harness.campaign.records import Outcome, Sighting
from sunder.harness.campaign.render.page.anchors import link_job, locate_report
from sunder.harness.campaign.render.page.functions import render_unreached
from sunder.harness.campaign.triage import Longest, Summary, count_verdicts
from sunder.harness.common.wording import format_seconds
from sunder.harness.reproduce.determinism import SAME
from sunder.harness.results import next_steps, run_folder
from sunder.harness.results.report import lists
from sunder.harness.results.report.charts.bars import Bar, draw_bar_chart
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.tiles import count_lost, count_unresolved, format_time
from sunder.harness.results.report.widgets import folded_list, format_message, heading, labelled, table
from sunder.history.plural import count

JOBS_MAX, ROWS_SHOWN, GOALS_SHOWN = 5_000, 12, 40
"""Longer lists are cut or folded."""

FIGURES = {"lost": "Lost", "unresolved": "Unresolved", "convergence": "Convergence"}
NO_FIGURE = "A job has no figure if its workload has none, or if its seed has chosen options that give up that guarantee."

BOUNDS_SECONDS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60)
"""In a histogram, each time counts for the first of these bounds that it does not exceed."""


def render(s: Summary) -> Markup:
    histograms = [*_draw_times(s)]
    return join(
        fold("What was tested, and what was not", *_render_coverage(s), name="tested"),
        fold("Functions that no job has reached", render_unreached(s)),
        fold(
            "Convergence times and outages",
            el("div", *histograms, class_="charts") if histograms else None,
            table(map(_describe_outage, s.outages), most=ROWS_SHOWN),
        ),
    )


def fold(title: str, *content: Content, name: str | None = None) -> Markup:
    summary = el("summary", el("h3", title))
    return el("details", summary, *content, class_="fold", id=name) if any(content) else Markup()


def describe_counts(counts: Mapping[Valid, int]) -> str:
    return ", ".join(f"{jobs:,} {verdict}" for verdict, jobs in counts.items()) or "none"


def _render_coverage(s: Summary) -> Iterator[Markup]:
    started, systems = s.started, sorted(s.figures)
    jobs = {name: count_verdicts([j for j in s.jobs if j.settings.system == name]) for name in systems}
    repeated = sum(each.again == SAME for each in s.jobs)
    rows = [
        *(("Tested", f"{name}: {describe_counts(counts)}") for name, counts in jobs.items()),
        *(("Not tested", f"{name}: {why}") for name, why in started.untested.items()),
        *(("Skipped", f"{name}: {why}") for name, why in started.skipped.items()),
        ("Did not run", count(s.not_run, "job") if s.not_run else ""),
        ("Waived", ", ".join(started.waived)),
        *(("Not proved", each) for each in s.gaps),
        ("Repeated", f"{count(repeated, 'job')} ran twice and gave the same history." if repeated else ""),
        ("Commit" if started.builds_commits else "sunder", started.revision or ""),
    ]
    yield labelled((name, format_message(words)) for name, words in rows)
    for kind, counts in s.coverage.items():
        yield from _render_goals(kind, counts) if counts else ()


def _render_goals(kind: str, counts: Counter[str]) -> Iterator[Markup]:
    order = counts.items() if kind == coverage.SETTING else counts.most_common()
    reached = [el("li", name, " ", el("b", f"{times:,}")) for name, times in order if times]
    never = [el("li", name, class_="never") for name, times in order if not times]
    counts_jobs = kind in (coverage.SETTING, coverage.GOAL)
    yield heading(
        coverage.KINDS[kind], f"({'in how many jobs' if counts_jobs else 'how often'} each occurred)"
    )
    yield folded_list(reached, GOALS_SHOWN, "goals")
    if never and kind == coverage.FAILPOINT:
        verb, which = ("was", "it") if len(never) == 1 else ("were", "them")
        said = f"{len(never):,} of {count(len(counts), 'known failpoint')} {verb} not hit. Later jobs prefer {which}."
        yield el("p", said, class_="hint")
    elif never:
        yield el("p", "Never happened in this campaign:", class_="hint")
        yield folded_list(never, GOALS_SHOWN, "goals")


def _describe_outage(outage: Longest) -> dict[str, str]:
    seconds = link_job(format_seconds(outage.seconds), outage.job) if outage.seconds else "—"
    return {"System": outage.system, "Fault": str(outage.kind), "Longest outage": seconds}


def _draw_times(s: Summary) -> Iterator[Markup]:
    """Yields histograms of the times of all heals and members."""
    for system in s.figures:
        jobs = [job for job in s.jobs if job.settings.system == system]
        ended = (
            each
            for job in jobs
            for each in job.rounds
            if each.outcome not in (TimeOutcome.INTERRUPTED, TimeOutcome.UNMEASURED)
        )
        if heals := [each.upper for each in ended]:
            yield _draw_histogram(
                "Heals", system, "by convergence time in seconds, unless interrupted", heals
            )
        if catchups := [each for job in jobs for each in job.catchups]:
            yield _draw_histogram("Members", system, "by the time to catch up, in seconds", catchups)


def _draw_histogram(title: str, system: str, legend: str, times: Sequence[float | None]) -> Markup:
    """A time of None stands for never."""
    buckets = [(f"{each:g}", f"within {each:g} s") for each in BOUNDS_SECONDS]
    buckets += [
        (f">{BOUNDS_SECONDS[-1]}", f"after more than {BOUNDS_SECONDS[-1]} s"),
        ("∞", "without agreement"),
    ]
    never = len(buckets) - 1
    counts = Counter(never if each is None else bisect_left(BOUNDS_SECONDS, each) for each in times)

    def make_bar(at: int, label: str, words: str) -> Bar:
        number, style = counts[at], "late" if at == never else "lower"
        return Bar(
            f"{title} {words}: {number:,}", number, number, [label], style, f"{number:,}" if number else ""
        )

    bars = [make_bar(at, *each) for at, each in enumerate(buckets)]
    return draw_bar_chart(f"{title} of {system}", legend, bars, "{:,.0f}".format)


def list_jobs(s: Summary) -> lists.List:
    order = {verdict: place for place, verdict in enumerate((*PRECEDENCE, None))}
    # An entry also counts the failed runs that were made to shrink or repeat a job.
    others = {run.job.key: run.job for e in s.entries for run in e.runs if isinstance(run.job, Sighting)}
    jobs = sorted([*s.jobs, *s.unfinished, *others.values()], key=lambda each: order[each.verdict])
    entries, make_run_command = defaultdict[object, list[str]](list), cache(run_folder.command_of)
    for entry in s.entries:
        for run in entry.runs:
            entries[run.job.key].append(entry.id)

    def describe(job: Outcome) -> dict[str, Any]:
        if job.has_folder and job.verdict is Valid.INVALID:
            command = next_steps.make_command("replay", s.folder / job.run, job.settings)
        else:
            command = f"{make_run_command(replace(job.settings, seed=None))} --seed {job.settings.seed}"
        is_job = not isinstance(job, Sighting)
        about = {
            "id": f"{job.configuration} seed {job.settings.seed}" if is_job else job.run,
            "href": locate_report(job),
            "verdict": job.verdict or "unfinished",
            "job": job.configuration if is_job else f"no job: a repetition of {job.configuration}",
            "seed": job.settings.seed,
            "result": job.message,
            "seconds": round(job.seconds, 2),
            "lost": count_lost(job.writes),
            "unresolved": count_unresolved(job.siblings),
            **_describe_time(job.convergence),
            "system": job.settings.system,
            "world": job.settings.world,
            "bug": entries.get(job.key),
            "again": job.again,
            "error": job.error,
            "command": command,
        }
        return {name: value for name, value in about.items() if value not in (None, "")}

    rows, total = [*map(describe, jobs[:JOBS_MAX])], count(len(jobs) - len(others), "job")
    title = f"The first {JOBS_MAX:,} of {total}" if len(jobs) > JOBS_MAX else f"All {total}"
    title += f" ({len(s.unfinished):,} unfinished)" if s.unfinished else ""
    title += f", and {count(len(others), 'other run')}" if others else ""
    figures = {name: words for name, words in FIGURES.items() if any(name in row for row in rows)}
    columns = {"verdict": "Verdict", "job": "Job", "seed": "Seed", "result": "Result"}
    lead = "Failures come first." + (f" {NO_FIGURE}" if figures else "")
    return lists.List(title=title, lead=lead, columns=columns | figures | {"seconds": "Duration"}, rows=rows)


def _describe_time(time: Time | None) -> dict[str, Any]:
    """The list sorts by `convergence`, which is in seconds, and shows `convergence_text` in its place."""
    return {"convergence": time.seconds, "convergence_text": format_time(time)} if time else {}
