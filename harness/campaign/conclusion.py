"""Concludes a campaign: traces its bugs to commits, writes its summaries, and posts them."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import campaign as campaigns
from sunder.harness.campaign import config, grouping
from sunder.harness.campaign import dask as clusters
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes import exports, junit, message, pages, summary, webhook
from sunder.harness.campaign.outcomes.database import MISSED, not_written
from sunder.harness.campaign.versions import Releases
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.reproduce import capsule
from sunder.harness.results import run_folder
from sunder.harness.results.recording import incomplete
from sunder.harness.results.report import lists
from sunder.history.op import OWN_SYSTEMS

SUMMARY = "summary.md"


@contextmanager
def tolerating(folder: Path) -> Generator[None]:
    """Prints a warning if the `with` block cannot write a page. This is not an error, because the verdicts do not
    depend on the pages."""
    try:
        yield
    except OSError as problem:
        note_incomplete(incomplete(folder, problem))


note_incomplete = cache(screen.note)  # prints each message once


def lacks_commit(running: campaigns.RunningCampaign, releases: Releases | None, entry: summary.Entry) -> bool:
    """Returns whether a search could still find the commit or version that introduced a bug."""
    bug = entry.bug
    if bug.commit or bug.between or bug.inherited or bug.id.startswith(MISSED) or not entry.jobs:
        return False
    traced = (each for each in running.outcomes.bugs(running.campaign).values() if each.commit)
    if entry.is_symptom and any(each.failure == bug.failure for each in traced):
        return False
    system = running.outcomes.example(bug).system
    has_releases = releases is not None and system not in OWN_SYSTEMS
    has_versions = has_releases or any(each.covers(system) for each in running.plan.repositories)
    return has_versions and entry.verdict is not Valid.HARNESS_ERROR


def summarise_campaign(running: campaigns.RunningCampaign) -> summary.Summary:
    """Returns the summary of the campaign so far."""
    plan = running.plan
    # A full disk ends the campaign, but the results so far still count.
    with suppress(sqlite3.OperationalError):
        grouping.group_alike(running.outcomes, running.campaign, complete=running.left == 0)
    return summary.summarise(
        plan.folder,
        running.outcomes,
        running.campaign,
        notes=plan.notes,
        left=running.left,
        omitted=plan.omitted,
        forge=next((each.forge() for each in plan.repositories), ""),
        planned=[
            Job(c)
            for c in plan.configurations
            if c.planted_bug in (None, plan.planted) and c.system not in running.untested
        ],
    )


def write_page(running: campaigns.RunningCampaign, progress: str) -> None:
    """Writes the page of a campaign that has not ended yet."""
    with tolerating(running.plan.folder):
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        running.functions.save(running.plan.folder)
        pages.write(running.plan.folder, summarise_campaign(running), running.outcomes, f"{now}: {progress}")
        running.green_runs.save(running.plan.folder)


def report_early(running: campaigns.RunningCampaign) -> None:
    """Writes the summaries for CI as soon as a job has failed, so that they are red even if the campaign is cut short."""
    summarised = summarise_campaign(running)
    if summarised.verdict is Valid.INVALID:
        more = "\nThe campaign has not ended. It has not yet compared these failures with other commits.\n"
        with tolerating(running.plan.folder):
            run_folder.write_files(
                running.plan.folder,
                {SUMMARY: message.markdown(summarised) + more, junit.FILE: junit.xml(summarised)},
            )


def delete_summaries(folder: Path) -> None:
    """Deletes the summaries of the last campaign, so that they cannot be mistaken for those of a new one."""
    for name in (SUMMARY, junit.FILE, exports.JSON, lists.INDEX):
        (folder / name).unlink(missing_ok=True)


def trace_bugs(
    running: campaigns.RunningCampaign,
    machines: clusters.Machines,
    releases: Releases | None,
    since: str,
    tell: Callable[[str], None],
) -> None:
    """Uses `machines` to find the commits or versions that introduced the campaign's bugs."""
    plan = running.plan
    tell(doing := "searching for the commits that cause the failures")
    write_page(running, doing)
    search = grouping.Search(
        tell=tell,
        repositories=plan.repositories,
        releases=releases,
        revision=running.revision,
        since=since,
        own=plan.own_settings,
        workers=plan.workers or machines.threads(),
        run_jobs=machines.run_jobs,
        branches=plan.file.branches,
        shrinking=running.shrinking,
        replay=machines.replay,
        go_on=lambda: not running.is_late(),
    )
    try:
        grouping.group(running.outcomes, running.campaign, plan.folder, search)
    except KeyboardInterrupt:
        screen.note("interrupted: some bugs are not traced to a commit yet; `--resume` continues the search")
    except sqlite3.OperationalError as problem:
        running.broken_off = str(not_written(running.outcomes.path, problem))


def write_summaries(
    running: campaigns.RunningCampaign,
    summarised: summary.Summary,
    earlier: summary.Summary | None,
    has_time: Callable[[], bool],
) -> None:
    """Writes the campaign's page and summaries. `earlier` is what an earlier command has reported for this campaign.

    As long as it `has_time`, it also compares the logs of red runs with those of green ones.
    """
    plan = running.plan
    with tolerating(plan.folder):
        for entry in summarised.entries:
            if entry.run and entry.jobs and entry.verdict is Valid.INVALID and has_time():
                running.green_runs.annotate(plan.folder / entry.run, entry.command)
            if entry.bug.run is not None:
                pack_bug(plan.folder / entry.bug.run)
        files = {
            SUMMARY: message.markdown(summarised),
            junit.FILE: junit.xml(summarised),
            exports.JSON: msgspec.json.encode(exports.body(summarised, page_of(plan, summarised), earlier)),
            exports.METRICS: exports.metrics(summarised),
        }
        run_folder.write_files(plan.folder, files)
        running.functions.save(plan.folder)
        pages.write(plan.folder, summarised, running.outcomes)
        running.green_runs.save(plan.folder)


def pack_bug(run: Path) -> None:
    """Packs the run that shows a bug into a capsule, so that readers can download it from the campaign's page."""
    if not (run / exports.CAPSULE).exists():
        with suppress(UsageError):  # the run is incomplete, for example because the disk was full
            capsule.pack(run, run / exports.CAPSULE)


def page_of(plan: config.Plan, summarised: summary.Summary) -> str:
    """Returns the address of the campaign's page, or "" if other people cannot open it."""
    return f"{plan.file.pages.rstrip('/')}/{pages.file_of(summarised.campaign.id)}" if plan.file.pages else ""


def notify(plan: config.Plan, summarised: summary.Summary, earlier: summary.Summary | None) -> None:
    """Posts the summary to the campaign's webhook, if there is one. Posts nothing if an earlier command has already
    posted the same summary.

    The setting `notify` can limit this to campaigns with failures or with changes.
    """
    if plan.webhook is None or (plan.file.notify == "change" and not summarised.changed):
        return
    if plan.file.notify == "failure" and summarised.exit_code == exits.VALID:
        return
    if earlier is not None and message.text(earlier) == message.text(summarised):
        return
    if problem := webhook.post(plan.webhook, exports.body(summarised, page_of(plan, summarised), earlier)):
        screen.note(f"the webhook at {webhook.host(plan.webhook)} did not accept the summary: {problem}")
