"""Describes a campaign for other programs: JSON for webhooks and scripts, and metrics for Prometheus."""

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from sunder.checkers.figures.counts import Fate
from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign.catches import Catches
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.records import Regression, Totals
from sunder.harness.campaign.render import regressions, text, webhook
from sunder.harness.campaign.triage import Longest, Summary
from sunder.harness.judging import run_files

JSON = "summary.json"
METRICS = "metrics.prom"
CAPSULE = "bug.sunder"


def body(s: Summary, page: str, reported: Collection[str]) -> dict[str, Any]:
    """Returns the summary and the entries as JSON. `page` is the address of the campaign's page, if other people can open it.

    The entries that an earlier command has `reported` do not count as new, so that scripts file each issue only once.
    `text` and `content` are equal, because some chat services read `text` and others read `content`.
    """

    def describe(longest: Longest, kind: str) -> dict[str, object]:
        job = {"job": longest.job.configuration, "seed": longest.job.settings.seed}
        return {"system": longest.system, kind: longest.kind, "seconds": longest.seconds, **job}

    said = webhook.make_message(" ".join((text.text(s), *text.list_findings(s))), page)
    return {
        "text": said,
        "content": said,
        "campaign": s.started.name,
        "number": s.started.campaign,
        "started": s.started.at,
        "revision": s.started.revision,
        "verdict": s.verdict,
        "exit_code": s.exit_code,
        "state": s.started.state,
        "page": page,
        "jobs": s.counts,
        "not_run": s.not_run,
        "skipped": s.started.skipped | s.started.untested,
        "left_out": s.missed.left_out,
        "worse": [each.words for each in s.worse],
        "bugs": [
            *(_describe_entry(each, s, page.rpartition("/")[0], reported) for each in s.entries),
            *(_describe_regression(each, s, reported) for each in s.regressions),
        ],
        "fixed": [{"id": each.entry, "symptoms": each.symptoms, "proof": each.proof} for each in s.fixes],
        "gaps": s.gaps,
        "self_test": [_describe_catches(each) for each in s.catches],
        "unfinished": [{"job": each.configuration, "seed": each.settings.seed} for each in s.unfinished],
        "outages": [describe(each, "fault") for each in s.outages],
        "convergence": [
            describe(each, "outcome") | {"agreed": each.kind in (TimeOutcome.AGREED, TimeOutcome.LOST)}
            for each in s.convergence
        ],
        "figures": {system: _describe_totals(each) for system, each in s.figures.items()},
        "never": text.list_never(s),
        "counts": text.flatten_goals(s),
    }


def _describe_totals(totals: Totals) -> dict[str, Any]:
    names = "writes", "siblings", "convergence", "reads", "hints_max"
    found = {name: msgspec.to_builtins(getattr(totals, name)) for name in names}
    return found | {"compared_answers": bool(totals.advice)}


def _describe_catches(catches: Catches) -> dict[str, Any]:
    scores = {
        each.sabotage: {
            "result": each.answer,
            "caught": each.count_jobs("caught"),
            "jobs": len(each.attempts),
        }
        for each in catches.scores
    }
    return {
        "system": catches.system,
        "text": catches.sentence,
        "blind": catches.is_blind,
        "sabotages": scores,
    }


def _describe_entry(entry: Entry, s: Summary, address: str, reported: Collection[str]) -> dict[str, Any]:
    """`address` is that of the campaign's folder. Without it, links are relative to this folder."""
    run, trace = entry.example, entry.trace
    link = "/".join(filter(None, (address, run.folder))) if run.job.has_folder else ""
    return {
        "id": entry.id,
        "kind": text.noun(entry),
        "title": text.title(entry),
        "message": text.message(entry),
        "about": text.describe(entry, s),
        "verdict": entry.verdict,
        "new": entry.is_new and entry.id not in reported,
        "seen": entry.is_seen,
        "status": entry.status,
        "accepted": entry.is_accepted,
        "owner": entry.note.owner or None,
        "since": entry.since.at,
        "commit": trace and trace.commit,
        "between": (trace and trace.between) or None,
        "builds": trace.builds if trace else (),
        "jobs": len(entry.runs),
        "also": [each.fingerprint for each in entry.also],
        "parts": [
            {"id": each.id, "why": why, "command": text.make_command(each, s)} for each, why in entry.parts
        ],
        "lines": [line for line, _ in text.list_rare_lines(entry)],
        "symptom": entry.is_failure and not entry.is_bug,
        "conditions": entry.needs and msgspec.structs.asdict(entry.needs),
        "events": run.small and run.small.events,
        "command": text.make_command(entry, s),
        "report": f"{link}/{run_files.REPORT}" if link else None,
        "capsule": f"{link}/{CAPSULE}" if link and entry.is_failure else None,
    }


def _describe_regression(regression: Regression, s: Summary, reported: Collection[str]) -> dict[str, Any]:
    """Has all keys of an entry, so that one script can file an issue for either."""
    found = regression.comparison
    return {
        "id": regression.id,
        "kind": regressions.NOUN,
        "title": regressions.title(regression),
        "message": regressions.message(regression, s),
        "about": regressions.describe(regression, s),
        "verdict": Valid.VALID,
        "new": regression.status == "new" and regression.id not in reported,
        "seen": regression.measured_in == s.started.campaign and regression.status != "recovered",
        "status": regression.status,
        "accepted": regression.status == "accepted",
        "owner": regression.owner or None,
        "since": regressions.find_first(regression, s).at,
        "commit": found and found.commit,
        "between": (found and found.between) or None,
        "builds": regressions.list_builds(regression),
        "jobs": 0,
        "also": [],
        "parts": [],
        "lines": [],
        "symptom": False,
        "command": regressions.make_command(regression),
        **dict.fromkeys(("conditions", "events", "report", "capsule")),
        "system": regression.system,
        "measure": regression.measure,
        "before": regression.before,
        "after": regression.after,
    }


def metrics(s: Summary) -> str:
    """Returns the results of a campaign for the textfile collector of Prometheus' node exporter.

    A running campaign has no end, and no exit code unless it is red already.
    """
    lines: list[str] = []

    def gauge(name: str, about: str, values: Mapping[str, float]) -> None:
        name = f"sunder_campaign_{name}"
        lines.extend((f"# HELP {name} {about}", f"# TYPE {name} gauge"))
        lines.extend(f'{name}{{campaign="{s.started.name}"{own}}} {n}' for own, n in values.items())

    def label(**values: object) -> str:
        return "".join(f",{name}={msgspec.json.encode(str(each)).decode()}" for name, each in values.items())

    seen = [each for each in s.entries if each.is_present and each.is_failure]
    accepted = sum(each.is_accepted for each in seen)
    bugs = {label(accepted="false"): len(seen) - accepted, label(accepted="true"): accepted}
    runs = {label(bug=each.id, title=text.title(each)): len(each.runs) for each in seen}
    jobs = {label(verdict=each): s.counts.get(each, 0) for each in PRECEDENCE}
    outages = {label(system=each.system, fault=each.kind): each.seconds for each in s.outages}
    times = {label(system=system): f.convergence for system, f in s.figures.items() if f.convergence}
    has_ended = s.started.state != "running"
    if has_ended or s.verdict is Valid.INVALID:
        gauge("exit_code", "Exit code of the latest campaign; 0 is good.", {"": s.exit_code})
    gauge("jobs", "Jobs of the latest campaign, by verdict.", jobs)
    gauge("bugs", "Bugs and symptoms. Accepted ones are known or muted.", bugs)
    gauge("bug_jobs", "Jobs that show each bug or symptom.", runs)
    gauge("outage_seconds", "Longest time without service after a fault.", outages)
    writes = {
        label(system=system, fate=fate): getattr(totals.writes, fate)
        for system, totals in s.figures.items()
        for fate in (Fate if totals.writes else ())
    }
    gauge("writes", "Acknowledged writes by their fate, such as lost or not_judged.", writes)
    siblings = {
        label(system=system, state=state): getattr(totals.siblings, state)
        for system, totals in s.figures.items()
        for state in (("unresolved", "excused") if totals.siblings else ())
    }
    gauge("siblings", "Values that answers showed twice, or after their replacement.", siblings)
    longest = {
        own + label(outcome=each.outcome): each.longest_seconds
        for own, each in times.items()
        if each.outcome is not TimeOutcome.UNMEASURED
    }
    gauge(
        "convergence_seconds",
        "Longest time after a heal. If it was interrupted or never ended, a lower bound.",
        longest,
    )
    medians = {own: each.median_seconds for own, each in times.items() if each.median_seconds is not None}
    gauge(
        "convergence_median_seconds",
        "Median time until replicas agreed, if there was something to repair.",
        medians,
    )
    tails = {own: each.p99_seconds for own, each in times.items() if each.p99_seconds is not None}
    gauge("convergence_p99_seconds", "The 99th percentile of these times.", tails)
    systems = {label(system=system): totals for system, totals in s.figures.items()}
    stale = {own: each.reads.stale_share for own, each in systems.items() if each.reads}
    gauge("stale_reads_ratio", "Share of the reads that missed an acknowledged write.", stale)
    most = {own: each.siblings.most for own, each in systems.items() if each.siblings}
    gauge("siblings_max", "Most values in one answer.", most)
    hints = {own: each.hints_max for own, each in systems.items() if each.hints_max is not None}
    gauge("hints_max", "Most hints that one node kept at a time.", hints)
    gauge(
        "unproved_bugs", "Open failures that were not seen, and are not proved fixed.", {"": len(s.unproved)}
    )
    gauge("worse", "Open regressions, and new reasons for unknown jobs.", {"": len(s.worse)})
    gauge("jobs_not_run", "Listed jobs without a verdict.", {"": s.not_run})
    gauge(
        "skipped",
        "Systems and worlds that could not run.",
        {label(name=name): 1 for name in s.started.skipped | s.started.untested},
    )
    gauge("running", "1 while the latest campaign runs, and after it was killed.", {"": int(not has_ended)})
    gauge("started_seconds", "Start of the latest campaign, as Unix time.", {"": s.started.at.timestamp()})
    if has_ended:
        gauge("finished_seconds", "TimeOutcome of the latest campaign, as Unix time.", {"": s.at.timestamp()})
    return "\n".join(lines) + "\n"
