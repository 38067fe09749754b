"""`sunder campaign`: runs all jobs of a campaign file and summarises the night."""

from __future__ import annotations

import os
import re
import shlex
import sqlite3
import subprocess
import time
from collections import Counter
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any

import click
import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import campaign as campaigns
from sunder.harness.campaign import config, grouping
from sunder.harness.campaign import dask as clusters
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes import exports, junit, message, pages, summary, webhook
from sunder.harness.campaign.outcomes.database import MISSED, not_written
from sunder.harness.campaign.versions import Releases
from sunder.harness.cli.options import FILE, option, with_plugins, with_workers
from sunder.harness.cli.settings_options import with_user_settings
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.configuration import BY_KEY, own_settings
from sunder.harness.planted_bugs.apply import frozen, top
from sunder.harness.report import lists, results
from sunder.harness.report.recording import incomplete
from sunder.harness.report.wording import count
from sunder.harness.reproduce import capsule

SUMMARY = "summary.md"
LISTED_MAX = 10

PAGE_SECONDS = 20.0
PAGE_SHARE = 0.02
"""While a night runs, updating its web page takes at most this share of the time. The page is updated at most once
every PAGE_SECONDS."""


@click.command()
@click.argument("file", type=FILE, metavar="FILE")
@with_plugins
@option("--budget", "end after this time, such as 6h", "DURATION")
@with_workers
@option(
    "--cluster",
    "run the jobs on the workers of this Dask scheduler, such as tcp://host:8786 (see `sunder docs nightly`)",
    "ADDRESS",
)
@option(
    "--versions",
    "environment variable that selects the database's version, and all versions, oldest first; nights test the last version",
    "NAME=OLD,...,NEW",
)
@option(
    "--webhook webhook_url",
    "POST a summary to this URL when the campaign ends  [default: SUNDER_WEBHOOK]",
    "URL",
)
@option(
    "--since",
    "for pull requests: fail only for bugs that this branch or commit, such as origin/main, does not have",
    "REVISION",
)
@option("--resume", "continue the last night where it stopped")
@with_user_settings
@option("--dry-run", "list the jobs and run nothing")
def campaign(
    file: Path,
    budget: str | None,
    workers: int | None,
    cluster: str | None,
    versions: str | None,
    webhook_url: str | None,
    since: str | None,
    resume: bool,
    dry_run: bool,
    **own: Any,
) -> int:
    """Run many configurations with many seeds.

    FILE lists the configurations and seeds; each combination of the two is a job. Each result is stored
    immediately, so --resume can continue a stopped campaign. At the end, failures are shrunk and grouped into bugs.

    \b
        sunder campaign nightly.yaml --budget 6h
        sunder campaign nightly.yaml --resume
        sunder campaign nightly.yaml --cluster tcp://scheduler:8786
    """
    if cluster is not None and workers is not None:
        raise UsageError(
            "--workers is for this machine, but the jobs run on --cluster: leave one of them out"
        )
    base = branch_point(since) if since else ""
    releases = releases_of(versions) if versions is not None else None
    address = webhook_url if webhook_url is not None else os.environ.get(webhook.VARIABLE)
    plan = config.read(file, webhook=address, **own)
    plan = msgspec.structs.replace(
        plan,
        budget_seconds=config.budget_of(budget) if budget is not None else plan.budget_seconds,
        workers=None if cluster else workers or plan.workers,
    )
    for system, reason in {**plan.missing(optional=True), **plan.missing(optional=False)}.items():
        screen.note(f"skipping {system}: {reason}")
    if dry_run:
        jobs = plan.jobs(int(time.time()))
        for label, seeds in Counter(job.label for job in jobs.values()).items():
            screen.out(f"{label}  {count(seeds, 'seed')}")
        screen.note(f"{len(plan.configurations)} configurations, {len(jobs)} jobs; nothing was run")
        return exits.VALID
    options = {
        "--cluster": cluster,
        "--versions": versions,
        "--since": since,
        **{f"--{BY_KEY[key].name}": value for key, value in own.items()},
    }
    flags = [word for option, value in options.items() if value is not None for word in (option, value)]
    resuming = shlex.join(["sunder", "campaign", str(file), *flags, *plugins.words(), "--resume"])
    with (
        clusters.connect_machines(cluster, screen.note) as machines,
        closing(campaigns.Campaign(plan, resume=resume, run_jobs=machines.run_jobs)) as running,
        frozen(running.revision),
    ):
        was_reported = running.night.finished is not None and (plan.folder / exports.JSON).is_file()
        earlier = summarised(running) if was_reported else None
        goes_on = earlier is not None and any(
            entry.unconfirmed or lacks_commit(running, releases, entry) for entry in earlier.entries
        )
        announce(running, resume=resume, goes_on=goes_on)
        if running.is_new:
            # Delete the old summaries first. Otherwise, they could be mistaken for the summaries of this night.
            for name in (SUMMARY, junit.FILE, exports.JSON, lists.INDEX):
                (plan.folder / name).unlink(missing_ok=True)
        stopped = follow(running)
        code = conclude(running, machines, releases, base, earlier, traces=not stopped)
        if stopped:
            screen.note(f"interrupted: continue with `{resuming}`")
            return exits.INTERRUPTED
        if running.broken_off:
            screen.note(f"{running.broken_off}, then continue with `{resuming}`")
            lost = running.unsaved
            last = [exits.OF[lost.verdict]] if lost is not None and lost.job.settings.mutant is None else []
            return exits.worst([code, exits.HARNESS_ERROR, *last])
        if running.left:
            screen.note(f"the budget is spent; {running.left} jobs were not run: continue with `{resuming}`")
        elif running.untested:
            screen.note(f"to test {', '.join(running.untested)} after all, continue with `{resuming}`")
        return code


def branch_point(revision: str) -> str:
    """Returns the last common commit of the checkout and another branch or commit.

    Raises UsageError if sunder's checkout does not have it, for example because the clone is shallow.
    """

    def git(*words: str) -> str:
        return subprocess.run(
            ["git", *words], cwd=top(), capture_output=True, text=True, check=False
        ).stdout.strip()

    commit = git("rev-parse", "--quiet", "--verify", "--end-of-options", f"{revision}^{{commit}}")
    found = commit and git("merge-base", commit, "HEAD")
    if not found:
        missing = "no common commit with it" if commit else "no such commit"
        raise UsageError(
            f"--since {revision}: {top()} has {missing}: fetch it first, for example with `git fetch --unshallow`"
        )
    return found


def releases_of(text: str) -> Releases:
    """Reads the versions of a database from the option `--versions`. Sets the environment variable to the last version,
    so that the night tests this one. Raises UsageError if the text is not valid.
    """
    variable, _, names = text.partition("=")
    found = tuple(filter(None, names.split(",")))
    if not re.fullmatch(r"[A-Za-z_]\w*", variable) or not found:
        raise UsageError(
            f"--versions cannot be {text!r}: write the variable and the versions, such as REDIS_VERSION=7.0,7.2,8.0"
        )
    os.environ[variable] = found[-1]
    return Releases(variable, found)


@contextmanager
def tolerating(folder: Path) -> Generator[None]:
    """Prints a warning if the `with` block cannot write a page. This is not an error, because the verdicts do not
    depend on the pages."""
    try:
        yield
    except OSError as problem:
        note_incomplete(incomplete(folder, problem))


note_incomplete = cache(screen.note)  # prints each message once


def lacks_commit(running: campaigns.Campaign, releases: Releases | None, entry: summary.Entry) -> bool:
    """Returns whether a search could still find the commit or version that introduced a bug."""
    bug = entry.bug
    if bug.commit or bug.between or bug.inherited or bug.id.startswith(MISSED) or not entry.jobs:
        return False
    simulated = running.outcomes.example(bug).world == "sim"
    has_versions = (top() / ".git").exists() if simulated else releases is not None
    return has_versions and entry.verdict is not Valid.HARNESS_ERROR


def announce(running: campaigns.Campaign, *, resume: bool, goes_on: bool) -> None:
    """Prints how many jobs will run, and notes about anything unusual.

    If no job is left to run, `goes_on` says whether the night's bugs are checked again.
    """
    plan, night = running.plan, running.night
    screen.note(
        f"{plan.name}, night {night.id}: {running.left} of {running.total} jobs to run;"
        f" results go to {plan.folder / campaigns.DATABASE}"
    )
    if resume and running.is_new:
        screen.note(f"--resume found no earlier night in {plan.folder}, so this command starts a new night")
    elif goes_on and not running.left:
        screen.note(f"night {night.id} has run all its jobs: checking its bugs again")
    elif resume and not running.left:
        screen.note(f"night {night.id} is complete: leave out --resume to start a new night")


def follow(running: campaigns.Campaign) -> bool:
    """Runs the jobs and prints failures as they occur. Returns True if the user interrupted the command."""
    next_page = 0.0

    def look(progress: str) -> None:
        nonlocal next_page
        show(lambda: progress)
        if (began := time.monotonic()) >= next_page:
            with tolerating(running.plan.folder):
                pages.write(
                    running.plan.folder,
                    summarised(running),
                    running.outcomes,
                    f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}: {progress}",
                )
            ended = time.monotonic()
            next_page = ended + max(PAGE_SECONDS, (ended - began) / PAGE_SHARE)

    try:
        with screen.line() as show:
            for result in running.results(look=look):
                if result.job.settings.mutant is None and result.verdict is not Valid.VALID:
                    message = result.answer.message.removeprefix(f"{result.verdict}: ")
                    screen.note(
                        f"{result.verdict}: {result.job.label} seed {result.job.settings.seed}: {message}"
                    )
                    if result.verdict is Valid.INVALID and result.answer.error:
                        screen.note(result.answer.error)
    except KeyboardInterrupt:
        return True
    return False


def summarised(running: campaigns.Campaign) -> summary.Summary:
    """Returns the summary of the night so far."""
    plan = running.plan
    with suppress(sqlite3.OperationalError):  # a full disk ends the night, but the results so far still count
        grouping.group_alike(running.outcomes, running.night, complete=running.left == 0)
    return summary.summarise(
        plan.folder,
        running.outcomes,
        running.night,
        notes=plan.notes,
        left=running.left,
        planned=[
            Job(c) for c in plan.configurations if c.mutant is None and c.system not in running.untested
        ],
    )


def conclude(
    running: campaigns.Campaign,
    machines: clusters.Machines,
    releases: Releases | None,
    since: str,
    earlier: summary.Summary | None,
    *,
    traces: bool,
) -> int:
    """Writes and prints the summary of the night so far. Returns the exit code.

    `earlier` is the summary that an earlier command has reported for this night, if any. If `traces`, first uses
    `machines` to find the commits that introduced the bugs.
    """
    running.finish()
    plan = running.plan
    if traces and not running.broken_off:
        try:
            with screen.line() as show:

                def tell(text: str) -> None:
                    show(lambda: text)

                search = grouping.Search(
                    tell=tell,
                    releases=releases,
                    revision=running.revision,
                    since=since,
                    own={pair for s in plan.configurations for pair in own_settings(s).items()},
                    workers=plan.workers or machines.threads(),
                    run_jobs=machines.run_jobs,
                    branches=plan.file.branches,
                    replay=machines.replay,
                    go_on=lambda: not running.is_late(),
                )
                grouping.group(running.outcomes, running.night, plan.folder, search)
        except KeyboardInterrupt:
            screen.note(
                "interrupted: some bugs are not traced to a commit yet; `--resume` continues the search"
            )
        except sqlite3.OperationalError as problem:
            running.broken_off = str(not_written(running.outcomes.path, problem))
    night = summarised(running)
    if running.is_late() and any(lacks_commit(running, releases, entry) for entry in night.entries):
        screen.note(
            "the budget is spent, so some bugs are not traced to a commit yet: `--resume` continues the search"
        )
    if any(entry.unconfirmed for entry in night.entries):
        screen.note(
            "some bugs did not appear again, but there was no time to repeat their shrunk runs: `--resume` does this to confirm the fixes"
        )
    with tolerating(plan.folder):
        for entry in night.entries:
            if entry.bug.run is not None:
                pack_bug(plan.folder / entry.bug.run)
        files = {
            SUMMARY: message.markdown(night),
            junit.FILE: junit.xml(night),
            exports.JSON: msgspec.json.encode(exports.body(night, page_of(plan, night), earlier)),
            exports.METRICS: exports.metrics(night),
        }
        results.write_files(plan.folder, files)
        pages.write(plan.folder, night, running.outcomes)
    screen.prose(f"{screen.verdict(night.verdict)}  {message.text(night)}")
    for entry in night.entries[:LISTED_MAX]:
        screen.out(f"    {message.title(entry.bug)} ({message.origin(entry)})")
        screen.out(f"      {entry.command}")
    screen.out(f"page     {plan.folder / lists.INDEX}")
    notify(plan, night, earlier)
    return night.exit_code


def pack_bug(run: Path) -> None:
    """Packs the run that shows a bug into a capsule, so that readers can download it from the night's page."""
    if not (run / exports.CAPSULE).exists():
        with suppress(UsageError):  # the run is incomplete, for example because the disk was full
            capsule.pack(run, run / exports.CAPSULE)


def page_of(plan: config.Plan, night: summary.Summary) -> str:
    """Returns the address of the night's page, or "" if other people cannot open it."""
    return f"{plan.file.pages.rstrip('/')}/{pages.file_of(night.night.id)}" if plan.file.pages else ""


def notify(plan: config.Plan, night: summary.Summary, earlier: summary.Summary | None) -> None:
    """Posts the summary to the campaign's webhook, if there is one. Posts nothing if an earlier command has already
    posted the same summary.

    The setting `notify` can limit this to nights with failures, or to nights with changes.
    """
    if plan.webhook is None or (plan.file.notify == "change" and not night.changed):
        return
    if plan.file.notify == "failure" and night.exit_code == exits.VALID:
        return
    if earlier is not None and message.text(earlier) == message.text(night):
        return
    if problem := webhook.post(plan.webhook, exports.body(night, page_of(plan, night), earlier)):
        screen.note(f"the webhook at {webhook.host(plan.webhook)} did not accept the summary: {problem}")
