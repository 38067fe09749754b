"""Describes a campaign for other programs: JSON for webhooks and scripts, and metrics for Prometheus."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign.outcomes import message
from sunder.harness.campaign.outcomes.summary import Entry, Summary
from sunder.harness.judging import run_files
from sunder.harness.results.wording import cut

JSON = "summary.json"
METRICS = "metrics.prom"
CAPSULE = "bug.sunder"


def body(s: Summary, page: str, earlier: Summary | None = None) -> dict[str, Any]:
    """Returns the summary and the open bugs as JSON. `page` is the address of the campaign's page, if other people can open it.

    `earlier` is what an earlier command has reported about the same campaign. Bugs in that report do not count as new, so
    that scripts file each issue only once.

    `text` and `content` are equal, because some chat services read `text` and others read `content`.
    """
    # A search may have replaced the id of a bug with the commit that introduced the bug.
    known = {entry.bug.failure or entry.bug.id for entry in earlier.entries} if earlier else set[str]()
    said = cut(" ".join(filter(None, (message.inert(message.text(s)), page))), message.TEXT_MAX)
    return {
        "text": said,
        "content": said,
        "campaign": s.name,
        "number": s.campaign.id,
        "started": s.campaign.started,
        "revision": s.campaign.revision,
        "verdict": s.verdict,
        "exit_code": s.exit_code,
        "page": page,
        "bugs": [_bug(entry, page.rpartition("/")[0], known) for entry in s.entries],
        "unfinished": [job._asdict() for job in s.unfinished],
        "outages": [outage._asdict() for outage in s.outages],
        "convergence": [time._asdict() for time in s.convergence],
        "tallies": {system: dict(tally) for system, tally in s.tallies.items()},
        "never": s.never,
        "reached": [name for name, reached in s.coverage.items() if reached],
        "counts": dict(s.coverage),
        "fixed": [{"id": bug.id, "title": message.title(bug)} for bug in s.gone],
    }


def _bug(entry: Entry, address: str, known: Collection[str]) -> dict[str, Any]:
    """Describes a bug. `address` is the address of the campaign's folder. Without it, links are relative to this folder.

    `known` has the failures that an earlier command has already reported.
    """
    bug = entry.bug
    folder = "/".join(filter(None, (address, bug.run)))
    return {
        "id": bug.id,
        "title": message.title(bug),
        "message": bug.message,
        "verdict": entry.verdict,
        "new": entry.new and (bug.failure or bug.id) not in known,
        "accepted": entry.accepted,
        "owner": entry.note.owner or None,
        "since": entry.since.started,
        "commit": {**msgspec.structs.asdict(bug.commit), "url": entry.commit_page} if bug.commit else None,
        "between": bug.between or None,
        "builds": [*entry.builds],
        "jobs": entry.jobs,
        "configurations": entry.shown,
        "also": [each.id for each in entry.also],
        "ran": entry.ran,
        "symptom": entry.is_symptom,
        "conditions": bug.conditions and msgspec.structs.asdict(bug.conditions),
        "events": bug.events or None,
        "command": entry.command,
        "report": f"{folder}/{run_files.REPORT}" if bug.run else None,
        "capsule": f"{folder}/{CAPSULE}" if bug.run else None,
    }


def metrics(s: Summary) -> str:
    """Returns the results of a campaign in the text format of Prometheus.

    The textfile collector of Prometheus' node exporter reads such a file.
    """
    lines: list[str] = []

    def gauge(name: str, text: str, values: Mapping[str, float]) -> None:
        lines.extend((f"# HELP sunder_campaign_{name} {text}", f"# TYPE sunder_campaign_{name} gauge"))
        for labels, value in values.items():
            lines.append(f'sunder_campaign_{name}{{campaign="{s.name}"{labels}}} {value}')

    def seconds(time: str | None) -> dict[str, float]:
        return {"": datetime.fromisoformat(time).timestamp()} if time is not None else {}

    def split(label: str, each: Sequence[bool]) -> dict[str, float]:
        return {f',{label}="false"': each.count(False), f',{label}="true"': each.count(True)}

    jobs = {f',verdict="{verdict}"': s.clean.get(verdict, 0) for verdict in PRECEDENCE}
    accepted = split("accepted", [entry.accepted for entry in s.entries])
    bugs = {
        f",bug={_quote_label(e.bug.id)},title={_quote_label(message.title(e.bug))}": e.jobs for e in s.entries
    }
    planted = split("found", [Valid.INVALID in counts for counts in s.planted.values()])
    outages = {
        f",system={_quote_label(o.system)},fault={_quote_label(o.fault)}": o.seconds for o in s.outages
    }
    gauge("exit_code", "Exit code of the latest campaign; 0 is good.", {"": s.exit_code})
    gauge("jobs", "Jobs of the latest campaign, by verdict.", jobs)
    gauge("bugs", "Open bugs and symptoms. Accepted ones are known or muted.", accepted)
    gauge("bug_jobs", "Jobs that show each open bug. The title names the bug's worst failure.", bugs)
    gauge("planted_bugs", "Planted bugs that the latest campaign tested.", planted)
    gauge("outage_seconds", "Longest time without service after a fault.", outages)
    times = {f",system={_quote_label(t.system)}": t.seconds for t in s.convergence if t.agreed}
    gauge("convergence_seconds", "Longest time from the last heal until all replicas agreed.", times)
    gauge("started_seconds", "Start of the latest campaign, as Unix time.", seconds(s.campaign.started))
    gauge("finished_seconds", "End of the latest campaign, as Unix time.", seconds(s.campaign.finished))
    return "\n".join(lines) + "\n"


def _quote_label(text: str) -> str:
    """Quotes the value of a label. Plugins may use any name for a system or fault."""
    return msgspec.json.encode(text).decode()
