"""`sunder campaign`: runs all jobs of a campaign, and summarises them."""

from __future__ import annotations

import os
import re
import shlex
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import click
import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import campaign as campaigns
from sunder.harness.campaign import conclusion, config, notes, projects, unaimed
from sunder.harness.campaign import dask as clusters
from sunder.harness.campaign.begun_jobs import TOO_LATE
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import causes, exports, message, summary, webhook
from sunder.harness.campaign.progress import Progress
from sunder.harness.campaign.repository import (
    UNUSABLE,
    Repository,
    copy_repository,
    explain,
    find_repository,
)
from sunder.harness.campaign.versions import Releases, parse_releases
from sunder.harness.cli.options import FILE, option, plugin_option, with_workers
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, screen
from sunder.harness.common.building import BuildFailed
from sunder.harness.common.errors import UsageError
from sunder.harness.config import loading, plugins
from sunder.harness.config.configuration import list_options
from sunder.harness.config.objects import list_own_options
from sunder.harness.config.registry import WORLDS
from sunder.harness.config.settings import Settings
from sunder.harness.judging.resource_limits import TimeIsUp, at_most
from sunder.harness.planted_bugs.apply import freeze_code
from sunder.harness.results.environment import revision
from sunder.harness.results.report import lists
from sunder.harness.results.wording import count

LISTED_MAX = 10

SMOKE_TEST_SHARE = 0.15
"""The share of the remaining budget that a smoke test may take, such as the build of a clean clone. Jobs can do without it."""

PAGE_SECONDS = 20.0
PAGE_SHARE = 0.02
"""While a campaign runs, updating its web page takes at most this share of the time. The page is updated at most once
every PAGE_SECONDS."""


@click.command(
    cls=WithSettings, takes=is_users_choice, brief="budget since resume workers system options dry_run"
)
@click.argument("file", type=FILE, metavar="[FILE]", required=False)
@option(
    "--system", "test this database with all its workloads, faults and settings, instead of a FILE", "NAME"
)
@option("--client", "the same for your own database: its client, as a Python file or a program", "FILE")
@option("--world", "run all jobs in this world, such as lockstep or docker", "NAME")
@plugin_option()
@option("--budget", "end after this time, such as 6h", "DURATION")
@option("--no-shrink", "shrink no failure, and give the jobs the whole budget")
@with_workers
@option(
    "--cluster",
    "run the jobs on the workers of this Dask scheduler, such as tcp://host:8786 (see `sunder docs campaigns`)",
    "ADDRESS",
)
@option(
    "--versions",
    "environment variable that selects the database's version, and all versions, oldest first; campaigns test the last version",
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
@option("--plant", "plant this known bug in the built-in store, to see what a red campaign looks like", "BUG")
@option("--resume", "continue the last campaign where it stopped")
@option("--dry-run", "list the jobs and run nothing")
def campaign(
    file: Path | None,
    system: str | None,
    client: Path | None,
    world: str | None,
    plugin_names: tuple[str, ...],
    budget: str | None,
    no_shrink: bool,
    workers: int | None,
    cluster: str | None,
    versions: str | None,
    webhook_url: str | None,
    since: str | None,
    plant: str | None,
    resume: bool,
    dry_run: bool,
    **own: Any,
) -> int:
    """Search for bugs overnight, or check a pull request.

    Tests the database of sunder.yaml, or that of --system. sunder chooses workloads, faults and settings, unless a campaign
    FILE lists them. At the end, failures are shrunk and grouped into bugs.

    \b
        sunder campaign
        sunder campaign --since origin/main
        sunder campaign --system etcd --budget 1h
        sunder campaign nightly.yaml --resume
    """
    began = click.get_current_context().meta["began"]
    project = None if file or client else loading.find_project(system, has_input=dry_run, named=plugin_names)
    section = projects.PULL_REQUEST if since else projects.NIGHTLY
    check_subject(file, project.name if project else system, client, world)
    if cluster is not None and workers is not None:
        raise UsageError(
            "--workers is for this machine, but the jobs run on --cluster: leave one of them out"
        )
    releases = parse_releases(versions) if versions is not None else None
    if releases is not None:
        os.environ[releases.variable] = releases.names[-1]  # campaigns test the last version
    address = webhook_url if webhook_url is not None else os.environ.get(webhook.VARIABLE)
    header = projects.read_header(project, section) if project else file and config.read_header(file)
    limit = budget if budget is not None else header.budget if header else unaimed.BUDGET
    progress = Progress(began, None if limit is None else config.budget_of(limit))
    click.get_current_context().with_resource(screen.heartbeat(progress.describe))
    repository = (
        projects.find_repository(project)
        if project
        else file and find_own_repository(file, plugin_names, own)
    )
    if header and repository:
        if cluster or versions:
            raise UsageError(
                f"{project or file} has a build command, so it tests the commits of this checkout on this machine: "
                f"leave out {'--cluster' if cluster else '--versions'}"
            )
        if not dry_run:
            build(header, repository, progress, own.get("runs"), tries_clone=not (since or resume))
    # Load plugins only now, because a client may be a program that the build makes.
    for name in (*plugin_names, *([str(project.path)] if project else [])):
        load(name, progress, builds=dry_run or not (project and repository))
    progress.tell("preparing: a smoke test, and the list of jobs")
    smoke_test_seconds = 0 if dry_run else SMOKE_TEST_SHARE * progress.count_seconds_left()
    if project:
        plan = projects.make_plan(
            project,
            section,
            budget,
            world,
            screen.note,
            smoke_test_seconds=smoke_test_seconds,
            webhook=address,
            **own,
        )
    elif file is not None:
        plan = config.read(file, webhook=address, **own)
        if not (repository or cluster or versions):
            repository = next(map(projects.find_repository, plugins.list_projects()), None)
    else:
        name = system or plugins.system_in(str(client))
        plan = unaimed.make_plan(
            name, budget, world, screen.note, smoke_test_seconds=smoke_test_seconds, webhook=address, **own
        )
    tests = [*plugins.list_test_files(), *(Path(text) for _, text in plan.own_settings)]
    plan = msgspec.structs.replace(
        plan.plant(plant) if plant else plan,
        budget_seconds=progress.budget_seconds or plan.budget_seconds,
        workers=None if cluster else workers or plan.workers,
        repository=repository and repository.with_checks(tests),
        began=began,
        file=msgspec.structs.replace(plan.file, shrink=False) if no_shrink else plan.file,
        notes=plan.notes if file or project else notes.read(notes.file_for(Path(plan.name))),
    )
    base = find_branch_point(plan, since) if since else ""
    for name, reason in {**plan.missing(optional=True), **plan.missing(optional=False)}.items():
        screen.note(f"skipping {name}: {reason}")
    if dry_run:
        list_jobs(plan)
        return exits.VALID
    options = {
        "--system": system,
        "--client": client and str(client),
        "--world": world,
        "--budget": None if file else budget,
        "--cluster": cluster,
        "--versions": versions,
        "--since": since,
        "--plant": plant,
        **{f"--{list_options()[key].name}": value for key, value in own.items()},
    }
    flags = [word for option, value in options.items() if value is not None for word in (option, value)]
    resuming = shlex.join(
        [
            "sunder",
            "campaign",
            *([str(file)] if file else []),
            *flags,
            *(["--no-shrink"] if no_shrink else []),
            *plugins.words(),
            "--resume",
        ]
    )
    return run_campaign(plan, cluster, releases, base, resuming, progress, resume=resume)


def run_campaign(
    plan: config.Plan,
    cluster: str | None,
    releases: Releases | None,
    base: str,
    resuming: str,
    progress: Progress,
    *,
    resume: bool,
) -> int:
    """Runs the jobs, reports the bugs, and returns the exit code. `resuming` is the command that continues the campaign."""
    with (
        clusters.connect_machines(cluster, screen.note) as machines,
        closing(
            campaigns.RunningCampaign(
                plan, resume=resume, run_jobs=machines.run_jobs, compares=bool(base or releases)
            )
        ) as running,
        freeze_code(revision()),
    ):
        was_reported = running.campaign.finished is not None and (plan.folder / exports.JSON).is_file()
        earlier = conclusion.summarise_campaign(running) if was_reported else None
        goes_on = earlier is None or any(
            entry.unconfirmed
            or running.backlog.count_unexplained()
            or conclusion.lacks_commit(running, releases, entry)
            for entry in earlier.entries
        )
        announce(running, resume=resume, goes_on=goes_on)
        if running.is_new:
            conclusion.delete_summaries(plan.folder)
        left_before = running.left
        stopped = follow(running, progress)
        summarised = conclude(running, machines, releases, base, earlier, progress, traces=not stopped)
        code = summarised.exit_code
        if stopped:
            screen.note(f"interrupted: continue with `{resuming}`")
            return code if code == exits.INVALID else exits.INTERRUPTED
        if running.broken_off:
            screen.note(f"{running.broken_off}, then continue with `{resuming}`")
            lost = running.unsaved
            last = (
                [exits.OF[lost.verdict]] if lost is not None and lost.job.settings.planted_bug is None else []
            )
            return exits.worst([code, exits.HARNESS_ERROR, *last])
        if 0 < running.left == left_before and summarised.verdict is Valid.UNKNOWN:
            screen.note(
                f"the budget was too short for one job: raise --budget, and continue with `{resuming}`"
            )
        elif running.left and not plan.shares:  # otherwise, the budget is meant to end the campaign
            screen.note(
                f"the budget is spent; {count(running.left, 'job')} did not run: continue with `{resuming}`"
            )
        elif running.untested:
            screen.note(f"to test {', '.join(running.untested)} after all, continue with `{resuming}`")
        elif (
            summarised.verdict is Valid.UNKNOWN
            and plan.shares
            and (summarised.unreached or summarised.not_run)
        ):
            screen.note(f"to test what is missing, continue with `{resuming}`")
        return code


def check_subject(file: Path | None, system: str | None, client: Path | None, world: str | None) -> None:
    """Raises UsageError unless the options name exactly one thing to test."""
    if sum(each is not None for each in (file, system, client)) != 1:
        raise UsageError(
            "say what to test: give one of a campaign file, --system NAME and --client FILE, or write a sunder.yaml with `sunder init`"
        )
    if file and world:
        raise UsageError(
            f"{file} chooses its own worlds: leave out --world, and write `worlds: {world}` there"
        )


def list_jobs(plan: config.Plan) -> None:
    """Prints what a campaign would run."""
    if plan.repository is not None:
        screen.out(f"build: {plan.repository.build}")
    jobs = plan.jobs(int(time.time()))
    if plan.shares:
        for each in plan.configurations:
            screen.out(f"{Job(each).label}  {100 * plan.shares[each.world, each.workload]:.0f} % of the time")
    else:
        for label, seeds in Counter(job.label for job in jobs.values()).items():
            screen.out(f"{label}  {count(seeds, 'seed')}")
    total = f", {len(jobs)} jobs" if not plan.shares else ""
    screen.note(f"{len(plan.configurations)} configurations{total}; nothing was run")


def find_own_repository(file: Path, plugin_names: Sequence[str], own: Mapping[str, Any]) -> Repository | None:
    """Returns the user's repository, or None if the campaign file has no build command."""
    if not (command := config.read_header(file).build):
        return None
    releases = re.findall(r"(?:^|,)release=([^,]+)", own["options"] or "")
    of_worlds = (o for world in WORLDS.values() for o in list_own_options(world).values())
    files = [own.get(o.key) for o in of_worlds if o.metavar == "FILE"]
    code = [*plugin_names, *map(str, plugins.files()), own["compose"], *files, *releases]
    return find_repository(file, command, filter(None, code))


def load(name: str, progress: Progress, *, builds: bool) -> None:
    """Loads a plugin or a project, which may have to be built. Raises UsageError if the budget ends first."""
    progress.tell(f"preparing: loading {Path(name).name}")
    try:
        with at_most(progress.budget_seconds and max(1, progress.count_seconds_left())):
            loading.load(name, builds=builds)
    except TimeIsUp:
        raise UsageError(
            f"the budget was spent before {name} was ready, so nothing was tested: raise the budget"
        ) from None


def build(
    header: config.File, repository: Repository, progress: Progress, runs: str | None, *, tries_clone: bool
) -> None:
    """Builds the user's checkout within the budget. Raises UsageError if this fails.

    With `tries_clone`, also builds a clean clone, because the search for commits will need that hours later.
    """
    folder = Path(runs or Settings().runs) / str(header.name)
    screen.note(f"building {repository.revision()}: {repository.build}")
    progress.tell("preparing: building")
    # Don't replace the programs of a campaign that is still running.
    with campaigns.lock(folder) if folder.is_dir() else nullcontext():
        try:
            repository.run_build(go_on=lambda: progress.count_seconds_left() > 0)
        except BuildFailed:
            conclusion.delete_summaries(folder)
            raise
        end = time.monotonic() + SMOKE_TEST_SHARE * progress.count_seconds_left()
        try:
            if tries_clone:
                progress.tell("preparing: building a clean clone")
                with copy_repository(repository) as copy, copy.at("HEAD", (), lambda: time.monotonic() < end):
                    progress.tell("preparing")
                    screen.note("a clean clone builds too")
        except UNUSABLE as problem:
            if time.monotonic() >= end:
                return
            screen.note(f"in a clean clone, {explain(problem)}")
            screen.note(
                "the campaign goes on, but it can name no guilty commit: commit all files that the build needs"
            )


def find_branch_point(plan: config.Plan, since: str) -> str:
    """Returns the commit with which `--since` compares. Raises UsageError if the tested code has no such commit."""
    for repository in plan.repositories:
        if any(repository.covers(each.system) for each in plan.configurations):
            return repository.find_branch_point(since)
    raise UsageError(
        "--since must build and test earlier commits of the database: commit it to git, and add its build command "
        "to sunder.yaml or to the campaign file, such as `build: make` (see `sunder docs nightly`)"
    )


def announce(running: campaigns.RunningCampaign, *, resume: bool, goes_on: bool) -> None:
    """Prints how many jobs will run, and notes about anything unusual.

    If no job is left to run, `goes_on` says whether the campaign's bugs are checked again.
    """
    plan, number = running.plan, running.campaign.id
    amount = f"{running.left} of {running.total} jobs to run"
    if plan.shares and plan.budget_seconds:
        amount = f"searching for {screen.duration(plan.budget_seconds)}"
    screen.note(f"{plan.name}, campaign {number}: {amount}; results go to {plan.folder}")
    if resume and running.is_new:
        screen.note(f"--resume found no earlier campaign in {plan.folder}, so this command starts a new one")
    elif resume and goes_on and not running.left:
        screen.note(f"campaign {number} has run all its jobs: checking its bugs again")
    elif resume and not running.left:
        screen.note(f"campaign {number} is complete: leave out --resume to start a new one")


def follow(running: campaigns.RunningCampaign, progress: Progress) -> bool:
    """Runs the jobs, and prints each kind of failure when it first occurs. Returns True if the user interrupted the command."""
    next_page, reported = 0.0, set[tuple[str, ...]]()

    def show_progress(text: str) -> None:
        nonlocal next_page
        progress.tell(text)
        if (began := time.monotonic()) >= next_page:
            conclusion.write_page(running, text)
            ended = time.monotonic()
            next_page = ended + max(PAGE_SECONDS, (ended - began) / PAGE_SHARE)

    def report(done: FinishedJob) -> None:
        result, verdict = done.result, "unfinished" if done.is_unfinished else done.verdict
        if (
            verdict is Valid.VALID
            or result.message == TOO_LATE
            or done.job.settings.planted_bug not in (None, running.plan.planted)
        ):
            return
        if verdict is Valid.INVALID and result.error:
            screen.note(result.error)
        if (
            kind := (
                done.job.settings.system,
                *summary.options_of([done.job.label]),
                verdict,
                *causes.fingerprints(result),
            )
        ) not in reported:
            reported.add(kind)
            screen.note(f"{verdict}: {done.job}: {result.message.removeprefix(f'{verdict}: ')}")
            if verdict is Valid.INVALID:
                conclusion.report_early(running)

    is_interrupted = False
    try:
        with closing(running.results(show_progress=show_progress)) as results:
            for done in results:
                report(done)
    except KeyboardInterrupt:
        is_interrupted = True
    progress.tell("judging the last jobs")
    try:
        for done in running.judge_stopped_jobs():
            report(done)
    except KeyboardInterrupt:  # the next command judges the rest
        return True
    return is_interrupted


def conclude(
    running: campaigns.RunningCampaign,
    machines: clusters.Machines,
    releases: Releases | None,
    since: str,
    earlier: summary.Summary | None,
    progress: Progress,
    *,
    traces: bool,
) -> summary.Summary:
    """Writes, prints and returns the summary of the campaign so far.

    `earlier` is the summary that an earlier command has reported for this campaign, if any. If `traces`, first uses
    `machines` to find the commits that introduced the bugs.
    """
    has_ended = running.finish()
    plan = running.plan
    if traces and not running.broken_off:
        conclusion.trace_bugs(running, machines, releases, since, progress.tell)
        if has_ended and not running.broken_off:
            running.finish()  # the campaign ends after its search
    progress.tell("writing the results")
    summarised = conclusion.summarise_campaign(running)
    if running.is_late() and any(
        conclusion.lacks_commit(running, releases, entry) for entry in summarised.entries
    ):
        screen.note(
            "the budget is spent, so some bugs are not traced to a commit yet: `--resume` continues the search"
        )
    if any(entry.unconfirmed for entry in summarised.entries):
        screen.note(
            "some bugs did not appear again, but that may be chance: "
            "`--resume` repeats their shrunk runs, or else runs more jobs, to confirm the fixes"
            + ("; only jobs on a later commit count" if plan.repository else "")
        )
    conclusion.write_summaries(running, summarised, earlier, lambda: progress.count_seconds_left() > 0)
    progress.has_ended = True
    print_summary(summarised, plan.folder, compares=bool(since))
    conclusion.notify(plan, summarised, earlier)
    return summarised


def print_summary(s: summary.Summary, folder: Path, *, compares: bool) -> None:
    """Prints the verdict, each finding that makes the campaign fail, the page, and one next step."""
    screen.prose(f"{screen.verdict(s.verdict)}  {message.state(s)} {message.rest(s)}")
    for entry in s.red[:LISTED_MAX]:
        screen.prose(f"{entry.noun:7}  {message.example(entry.bug)}")
        for text in summary.read_witness(folder, entry) if entry is s.red[0] else ():
            screen.out(f"{'':7}  {text}")
        for text in (message.describe(entry), *(entry.builds if compares else ())):
            screen.prose(f"{'':7}  {text}")
    screen.out(f"page     {folder / lists.INDEX}")
    if s.red:
        screen.out(f"next     {s.red[0].command}")
