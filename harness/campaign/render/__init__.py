"""Writes the page and the summaries of a campaign.

They do not affect the verdict, so if the disk is full, sunder only prints a note.
"""

from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any

from msgspec import json, to_builtins
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.entries import GREEN_JOBS_MIN, Entry, Green, find_green, list_reports
from sunder.harness.campaign.records import AnyRecord, Reported
from sunder.harness.campaign.render import exports, junit, page, text, webhook
from sunder.harness.campaign.render.page import back_links, dead_links
from sunder.harness.campaign.triage import Summary
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.explain import unusual
from sunder.harness.judging import run_files
from sunder.harness.reproduce import capsule
from sunder.harness.results import run_folder
from sunder.harness.results.recording import incomplete, write_report
from sunder.harness.results.report.lists import INDEX
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

SUMMARY = "summary.md"

_note_once = cache(screen.note)


def withdraw_results(folder: Path) -> None:
    """Removes the results of the last campaign, so that they cannot be mistaken for those of the next one.

    Keeps that campaign's numbered page.
    """
    for name in (SUMMARY, junit.FILE, exports.JSON, exports.METRICS):
        (folder / name).unlink(missing_ok=True)
    _replace(folder, {INDEX: page.render_preparing(folder, datetime.now(UTC))})


def write_progress(plan: Plan, s: Summary, progress: str) -> None:
    """Writes the page and all summaries of a running campaign. They are worded so that they stay true if it is killed."""
    _replace(s.folder, _render_summaries(s, _describe(plan, s)) | _render_pages(s, progress))
    back_links.link_reports(s)


def write_results(plan: Plan, s: Summary, records: Sequence[AnyRecord]) -> None:
    """Writes the page and all summaries, and calls the webhook.

    `records` is the whole log, except for this command's own report.
    """
    now, before = s.report, next(reversed(list_reports(records)), None)
    earlier = before if before and before.campaign == now.campaign else None  # of the same campaign
    body = _describe(plan, s, (*earlier.entries, *(each.name for each in earlier.worse)) if earlier else ())
    _replace(s.folder, _render_summaries(s, body))
    with _tolerating(s.folder):
        green = find_green(records)
        for entry in reversed([each for each in s.unmerged if each.is_failure and each.is_present]):
            _annotate(entry, s, green[entry.failure.system])
    _replace(s.folder, _render_pages(s))
    back_links.link_reports(s)
    has_changed = before is None or _list_news(before) != _list_news(now)
    wishes = {"always": True, "change": has_changed, "failure": now.verdict is not Valid.VALID}
    is_wanted = wishes[plan.file.notify] and not (earlier and replace(earlier, at=now.at) == now)
    if plan.webhook and is_wanted and (problem := webhook.post(plan.webhook, body)):
        screen.note(f"the webhook at {webhook.host(plan.webhook)} did not accept the summary: {problem}")


def _list_news(report: Reported) -> set[str]:
    return {report.verdict, *report.entries, *(each.name for each in report.worse)}


def _describe(plan: Plan, s: Summary, reported: Collection[str] = ()) -> dict[str, Any]:
    address = f"{plan.file.pages.rstrip('/')}/{page.file_of(s.started.campaign)}" if plan.file.pages else ""
    return exports.body(s, address, reported)


def _render_summaries(s: Summary, body: dict[str, Any]) -> dict[str, bytes | str]:
    return {
        exports.METRICS: exports.metrics(s),
        exports.JSON: json.encode(body),
        junit.FILE: junit.xml(s),
        SUMMARY: text.markdown(s),
    }


def _render_pages(s: Summary, progress: str = "") -> dict[str, bytes | str]:
    own, exists = page.file_of(s.started.campaign), dead_links.look_in(s.folder)
    whole = dead_links.remove_dead_links(page.render(s, progress), lambda name: name == own or exists(name))
    return dict.fromkeys((own, INDEX), whole)


def _replace(folder: Path, files: Mapping[str, bytes | str]) -> None:
    """Writes files.

    If the disk is full, deletes the old version and tries again, because a missing file is better than a stale one.
    """
    for name, content in files.items():
        with _tolerating(folder):
            try:
                run_folder.write_file(folder / name, content)
            except OSError:
                (folder / name).unlink(missing_ok=True)
                run_folder.write_file(folder / name, content)


def _annotate(entry: Entry, s: Summary, green: Green) -> None:
    """Adds to the folder of an entry's example run which failure it stands for, and what it has that valid runs lack.

    Also packs its capsule.
    """
    folder = s.folder / entry.example.folder
    with suppress(UsageError, Malformed):  # the run was deleted, or is incomplete
        saved, file = run_folder.read_run(folder), run_files.find_history(folder)
        if not entry.example.small:
            saved.environment[run_folder.FAILURE] = to_builtins(entry.failure)
            run_folder.write_file(folder / run_files.ENVIRONMENT, run_folder.as_json(saved.environment))
        if (
            green.jobs >= GREEN_JOBS_MIN
            and saved.result
            and file.is_file()
            and not find_windowed_header(file)
        ):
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
