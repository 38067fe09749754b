"""Describes a campaign for other programs: JSON for webhooks and scripts, and metrics for Prometheus."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from sunder.checkers.verdict import PRECEDENCE
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.records import Reported
from sunder.harness.campaign.render import text
from sunder.harness.campaign.triage import Longest, Summary
from sunder.harness.common import exits
from sunder.harness.judging import run_files
from sunder.harness.results.wording import cut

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

    said = cut(" ".join(filter(None, (text.inert(text.text(s)), page))), text.TEXT_MAX)
    return {
        "text": said,
        "content": said,
        "campaign": s.started.name,
        "number": s.started.campaign,
        "started": s.started.at,
        "revision": s.started.revision,
        "verdict": s.verdict,
        "exit_code": exits.OF[s.verdict],
        "page": page,
        "jobs": s.counts,
        "bugs": [_describe_entry(each, s, page.rpartition("/")[0], reported) for each in s.entries],
        "gaps": s.gaps,
        "unfinished": [{"job": each.configuration, "seed": each.settings.seed} for each in s.unfinished],
        "outages": [describe(each, "fault") for each in s.outages],
        "convergence": [describe(each, "agreed") for each in s.convergence],
        "tallies": {system: dict(each) for system, each in s.tallies.items()},
        "never": text.list_never(s),
        "counts": text.flatten_goals(s),
    }


def _describe_entry(entry: Entry, s: Summary, address: str, reported: Collection[str]) -> dict[str, Any]:
    """`address` is that of the campaign's folder. Without it, links are relative to this folder."""
    run, trace = entry.example, entry.trace
    link = run.folder and "/".join(filter(None, (address, run.folder)))
    return {
        "id": entry.id,
        "kind": text.noun(entry),
        "title": text.title(entry),
        "message": text.message(entry),
        "about": text.describe(entry, s),
        "verdict": entry.verdict,
        "new": entry.is_new and entry.id not in reported,
        "seen": entry.is_seen,
        "accepted": entry.is_accepted,
        "owner": entry.note.owner or None,
        "since": entry.since.at,
        "commit": trace and trace.commit,
        "between": (trace and trace.between) or None,
        "builds": trace.builds if trace else (),
        "jobs": len(entry.runs),
        "also": [each.fingerprint for each in entry.also],
        "lines": [line for line, _ in text.list_rare_lines(entry)],
        "symptom": entry.is_failure and not entry.is_bug,
        "conditions": entry.needs and msgspec.structs.asdict(entry.needs),
        "events": run.small and run.small.events,
        "command": text.make_command(entry, s),
        "report": f"{link}/{run_files.REPORT}" if link else None,
        "capsule": f"{link}/{CAPSULE}" if link and entry.is_failure else None,
    }


def metrics(s: Summary, now: Reported) -> str:
    """Returns the results of a campaign for the textfile collector of Prometheus' node exporter."""
    lines: list[str] = []

    def gauge(name: str, about: str, values: Mapping[str, float]) -> None:
        name = f"sunder_campaign_{name}"
        lines.extend((f"# HELP {name} {about}", f"# TYPE {name} gauge"))
        lines.extend(f'{name}{{campaign="{s.started.name}"{own}}} {n}' for own, n in values.items())

    def label(**values: object) -> str:
        return "".join(f",{name}={msgspec.json.encode(str(each)).decode()}" for name, each in values.items())

    seen = [each for each in s.entries if each.is_seen and each.is_failure]
    accepted = sum(each.is_accepted for each in seen)
    bugs = {label(accepted="false"): len(seen) - accepted, label(accepted="true"): accepted}
    runs = {label(bug=each.id, title=text.title(each)): len(each.runs) for each in seen}
    jobs = {label(verdict=each): s.counts.get(each, 0) for each in PRECEDENCE}
    outages = {label(system=each.system, fault=each.kind): each.seconds for each in s.outages}
    times = {label(system=system): seconds for system, seconds in now.convergence_seconds.items()}
    gauge("exit_code", "Exit code of the latest campaign; 0 is good.", {"": exits.OF[s.verdict]})
    gauge("jobs", "Jobs of the latest campaign, by verdict.", jobs)
    gauge("bugs", "Bugs and symptoms. Accepted ones are known or muted.", bugs)
    gauge("bug_jobs", "Jobs that show each bug or symptom.", runs)
    gauge("outage_seconds", "Longest time without service after a fault.", outages)
    gauge("convergence_seconds", "Longest time from the last heal until all replicas agreed.", times)
    gauge("started_seconds", "Start of the latest campaign, as Unix time.", {"": s.started.at.timestamp()})
    gauge("finished_seconds", "End of the latest campaign, as Unix time.", {"": now.at.timestamp()})
    return "\n".join(lines) + "\n"
