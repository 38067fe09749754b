"""Writes what people and programs read about a campaign. None of it changes the verdict, so a full disk only gets a note."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import cache
from pathlib import Path

from msgspec import json, to_builtins
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import coverage
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.entries import Entry, Green, find_green, list_jobs
from sunder.harness.campaign.records import AnyRecord, Reported
from sunder.harness.campaign.render import exports, junit, page, text, webhook
from sunder.harness.campaign.triage import Summary, list_reports
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.reproduce import capsule
from sunder.harness.results import run_folder, unusual
from sunder.harness.results.recording import incomplete, write_report
from sunder.harness.results.report.lists import INDEX
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

SUMMARY = "summary.md"

_note_once = cache(screen.note)


def make_report(s: Summary, at: datetime) -> Reported:
    """Returns what later campaigns must know about this one."""
    return Reported(
        at=at,
        verdict=s.verdict,
        entries=tuple(each.id for each in s.entries if each.is_seen and each.is_failure),
        jobs=s.counts,
        failpoints=dict(s.coverage[coverage.FAILPOINT]),
        outage_seconds=max((each.seconds for each in s.outages), default=0),
        convergence_seconds={each.system: each.seconds for each in s.convergence if each.kind},
    )


def delete_summaries(folder: Path) -> None:
    """Deletes the summaries of the last campaign, so that they cannot be mistaken for those of a new one."""
    for name in (SUMMARY, junit.FILE, exports.JSON, INDEX):
        (folder / name).unlink(missing_ok=True)


def write_progress(plan: Plan, s: Summary, progress: str) -> None:
    """Writes the page of a running campaign. Once it is red, also writes the summaries for CI, in case it is killed."""
    files = dict.fromkeys((page.file_of(s.started.campaign), INDEX), page.render(s, s.reports, progress))
    if s.verdict is Valid.INVALID:
        markdown = text.markdown(s) + "\nThe campaign has not ended.\n"
        files |= {SUMMARY: markdown, junit.FILE: junit.xml(s)}
    with _tolerating(plan.folder):
        run_folder.write_files(plan.folder, files)


def write_results(plan: Plan, s: Summary, records: Sequence[AnyRecord]) -> None:
    """Writes the page and all summaries, and calls the webhook. The `records` end with the report of this command."""
    before, name = s.reports[-1] if s.reports else None, page.file_of(s.started.campaign)
    now = (reports := list_reports(records))[-1]
    earlier = before if before and before.campaign == now.campaign else None  # of the same campaign
    address = f"{plan.file.pages.rstrip('/')}/{name}" if plan.file.pages else ""
    body = exports.body(s, address, earlier.entries if earlier else ())
    with _tolerating(s.folder):
        summaries = {SUMMARY: text.markdown(s), junit.FILE: junit.xml(s), exports.JSON: json.encode(body)}
        run_folder.write_files(s.folder, summaries | {exports.METRICS: exports.metrics(s, now)})
        green = find_green(list_jobs(records))
        for entry in reversed([each for each in s.entries if each.is_failure and each.runs]):
            _annotate(entry, s, green[entry.failure.system])
    with _tolerating(s.folder):
        run_folder.write_files(s.folder, dict.fromkeys((name, INDEX), page.render(s, reports)))
    has_changed = before is None or (before.verdict, {*before.entries}) != (now.verdict, {*now.entries})
    wishes = {"always": True, "change": has_changed, "failure": now.verdict is not Valid.VALID}
    is_wanted = wishes[plan.file.notify] and not (earlier and replace(earlier, at=now.at) == now)
    if plan.webhook and is_wanted and (problem := webhook.post(plan.webhook, body)):
        screen.note(f"the webhook at {webhook.host(plan.webhook)} did not accept the summary: {problem}")


def _annotate(entry: Entry, s: Summary, green: Green) -> None:
    """Writes into the example of an entry which failure it stands for, and what green runs lack. Also packs its capsule."""
    folder = s.folder / entry.example.folder
    with suppress(UsageError, Malformed):  # the run was deleted, or is incomplete
        saved, file = run_folder.read_run(folder), run_files.find_history(folder)
        if not entry.example.small:
            saved.environment[run_folder.FAILURE] = to_builtins(entry.failure)
            run_folder.write_file(folder / run_files.ENVIRONMENT, run_folder.as_json(saved.environment))
        if green.jobs and saved.result and file.is_file() and not find_windowed_header(file):
            history, logs = read_journal(file), run_folder.list_logs(folder)
            calls = [each for clue, each in entry.example.clues.items() if clue.endswith("()")]
            found = unusual.compare_with_green(history, logs, green.seen, green.jobs, calls)
            run_folder.write_file(folder / run_files.UNUSUAL, json.encode(found))
            write_report(saved, history, logs, command=text.make_command(entry, s))
        (folder / exports.CAPSULE).unlink(missing_ok=True)
        capsule.pack(folder, folder / exports.CAPSULE)


@contextmanager
def _tolerating(folder: Path) -> Generator[None]:
    try:
        yield
    except OSError as problem:
        _note_once(incomplete(folder, problem))
