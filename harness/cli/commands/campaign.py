"""`sunder campaign`: runs all jobs of a campaign, and summarises them."""

import os
import re
from collections import Counter
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import pairwise
from math import ceil, inf
from pathlib import Path
from typing import Any, NamedTuple

import click
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, log, notes, projects, render, unaimed
from sunder.harness.campaign.budget import PREPARE, Budget
from sunder.harness.campaign.campaign import Campaign
from sunder.harness.campaign.cluster.workers import connect
from sunder.harness.campaign.frozen_code import freeze_code
from sunder.harness.campaign.records import State
from sunder.harness.campaign.render import page, text, webhook
from sunder.harness.campaign.repository import (
    UNUSABLE,
    Repository,
    copy_repository,
    explain,
    find_own_repository,
    find_repository,
)
from sunder.harness.campaign.source import Source, watch_build
from sunder.harness.campaign.triage import Summary
from sunder.harness.campaign.worlds import prepare_worlds
from sunder.harness.cli.commands.run import arguments
from sunder.harness.cli.options import FILE, option, plugin_option, with_workers
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, progress, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import loading, plugins
from sunder.harness.config.configuration import own_settings
from sunder.harness.config.objects import list_own_options
from sunder.harness.config.project.file import ProjectFile, read_project
from sunder.harness.config.project.place import is_project_file
from sunder.harness.config.registry import WORLDS
from sunder.harness.config.settings import Settings
from sunder.harness.judging.resource_limits import TimeIsUp, at_most
from sunder.harness.results.environment import revision
from sunder.harness.results.report import lists
from sunder.history.plural import count

LISTED_MAX = 10

BUDGET_GROWTH = 4
"""If a budget was too short for one job, sunder suggests one that is this many times as long."""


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
@option("--budget limit", "end after this time, such as 5h", "DURATION")
@option("--no-shrink", "give jobs the time: shrink nothing, and look for no guilty commit")
@option("--fail-on-unknown", "let no job be unknown; by default, a few may be")
@with_workers
@option(
    "--cluster",
    "run the jobs on the workers of this Dask scheduler, such as tcp://host:8786 (see `sunder docs campaigns`)",
    "ADDRESS",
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
    limit: str | None,
    no_shrink: bool,
    fail_on_unknown: bool,
    workers: int | None,
    cluster: str | None,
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
        sunder campaign --system dynamo --world docker
        sunder campaign --system etcd --budget 1h
        sunder campaign nightly.yaml --resume
    """
    context = click.get_current_context()
    project = None if file or client else loading.find_project(system, has_input=dry_run, named=plugin_names)
    subject = Subject(
        project, projects.PULL_REQUEST if since else projects.NIGHTLY, file, system, client, world, own
    )
    subject.check()
    if cluster is not None and workers is not None:
        raise UsageError(
            "--workers is for this machine, but the jobs run on --cluster: leave one of them out"
        )
    address = webhook_url if webhook_url is not None else os.environ.get(webhook.VARIABLE)
    address = webhook.address(address) if address else None
    header = subject.read_header()
    seconds = limit if limit is not None else header.budget if header else unaimed.BUDGET
    budget = Budget(context.meta["began"], inf if seconds is None else config.budget_of(seconds))
    context.with_resource(progress.heartbeat(budget.make_board))
    repository = subject.find_repository(plugin_names)
    runs = Path(own.get("runs") or Settings().runs)
    with ExitStack() as stack:

        def prepare(name: str) -> None:
            if not dry_run:
                stack.enter_context(preparing(runs / config.name_planted(name, plant), resume=resume))

        if known := header.name if header else system:
            prepare(known)
        source = None
        if repository and not dry_run:
            source = build(repository, budget, runs, is_night=not (since or resume), traces=not no_shrink)
        # Load plugins only now, because a client may be a program that the build makes.
        for name in (*plugin_names, *([str(project.path)] if project else [])):
            load(name, budget, builds=dry_run or not (repository and repository.project))
        if client:  # only its code has the name
            prepare(plugins.system_in(str(client)))
        budget.tell("preparing: a smoke test, and the list of jobs")
        plan = subject.make_plan(limit, 0 if dry_run else budget.take(PREPARE).seconds_left)
        if not (dry_run or cluster):
            check_worlds(plan)
            budget.tell("preparing the worlds")
            with budget.paused():
                plan = prepare_worlds(plan, screen.note)
        plan = replace(
            plan,
            workers=workers or plan.workers,
            webhook=address,
            repository=choose_repository(plan, repository),
            fails_on_unknown=fail_on_unknown,
            file=replace(plan.file, shrink=False) if no_shrink else plan.file,
        )
        plan = compare_with(plan.plant(plant) if plant else plan, since)
    for name, reason in {**plan.missing(optional=True), **plan.missing(optional=False)}.items():
        screen.note(f"skipping {name}: {reason}")
    return list_jobs(plan) if dry_run else run_campaign(plan, source, budget, cluster, resume=resume)


class Subject(NamedTuple):
    """What the user has named to test: a project, a campaign file, a system or a client."""

    project: ProjectFile | None
    section: str
    file: Path | None
    system: str | None
    client: Path | None
    world: str | None
    own: Mapping[str, Any]
    """The settings that only the user may choose."""

    def check(self) -> None:
        """Raises UsageError unless the options name exactly one thing to test."""
        if sum(each is not None for each in (self.file, self.project or self.system, self.client)) != 1:
            raise UsageError(
                "say what to test: give one of a campaign file, --system NAME and --client FILE, or write a sunder.yaml with "
                "`sunder init`. `sunder campaign --system dynamo --world docker` tests the built-in store in containers"
            )
        if self.file and self.world:
            raise UsageError(
                f"{self.file} chooses its own worlds: leave out --world, and write `worlds: {self.world}` there"
            )

    def read_header(self) -> config.File | None:
        if self.project:
            return projects.read_header(self.project, self.section)
        return self.file and config.read_header(self.file)

    def find_repository(self, plugin_names: Sequence[str]) -> Repository | None:
        """Returns the user's repository, if the campaign file or the project has a build command. A plugin may be the project."""
        if self.project:
            return projects.find_repository(self.project)
        if not (self.file and (command := config.read_header(self.file).build)):
            named = [Path(each) for each in plugin_names if self.file and is_project_file(each)]
            return projects.find_repository(read_project(named[0])) if len(named) == 1 else None
        releases = re.findall(r"(?:^|,)release=([^,]+)", self.own["options"] or "")
        of_worlds = (o for world in WORLDS.values() for o in list_own_options(world).values())
        files = [self.own.get(o.key) for o in of_worlds if o.metavar == "FILE"]
        code = [*plugin_names, *map(str, plugins.files()), self.own["compose"], *files, *releases]
        return find_repository(self.file, command, filter(None, code))

    def make_plan(self, limit: str | None, smoke_test_seconds: float) -> config.Plan:
        if self.file is not None:
            return config.read(self.file, **self.own)
        more: dict[str, Any] = {"smoke_test_seconds": smoke_test_seconds, **self.own}
        if self.project:
            return projects.make_plan(self.project, self.section, limit, self.world, screen.note, **more)
        name = self.system or plugins.system_in(str(self.client))
        return unaimed.make_plan(name, limit, self.world, screen.note, **more).with_notes(
            notes.file_for(Path(name))
        )


@contextmanager
def preparing(folder: Path, *, resume: bool) -> Generator[None]:
    """Keeps a build from replacing the programs of a running campaign.

    No verdict of an earlier campaign stays in `folder`, even if this command fails or is killed before its first job.
    """
    if not (folder / log.FILE).is_file():
        yield
        return
    with log.lock(folder):
        if not resume:
            render.withdraw_results(folder)
        try:
            yield
        except Exception:
            render.withdraw_results(folder)
            raise


def build(
    repository: Repository, budget: Budget, runs: Path, *, is_night: bool, traces: bool
) -> Source | None:
    """Builds the user's checkout within the budget, and returns its source. Raises UsageError if this fails.

    A new night also builds a clean clone. The search for commits will need that hours later, and it shows what the
    command makes if the checkout was up to date.
    """
    screen.note(f"building {repository.revision()}: {repository.build}")
    budget.tell("preparing: building")
    command = partial(repository.run_build, is_late=budget.end.has_passed)
    source = watch_build(repository.root, runs, repository.build, command)
    end = budget.take(PREPARE)
    try:
        if is_night and (traces or (source and not source.has_written())):
            budget.tell("preparing: building a clean clone")
            with copy_repository(repository) as copy, copy.at("HEAD", (), end.has_passed):
                screen.note("a clean clone builds too")
                source = source and source.with_outputs_of(copy.copy)
    except UNUSABLE as problem:
        if not end.has_passed():
            screen.note(f"in a clean clone, {explain(problem)}")
            screen.note(
                "the campaign goes on, but it can name no guilty commit: commit all files that the build needs"
            )
    return source


def load(name: str, budget: Budget, *, builds: bool) -> None:
    """Loads a plugin or a project, which may have to be built. Raises UsageError if the budget ends first."""
    budget.tell(f"preparing: loading {Path(name).name}")
    try:
        with at_most(max(1, budget.end.seconds_left) if budget.seconds < inf else None):
            loading.load(name, builds=builds)
    except TimeIsUp:
        raise UsageError(
            f"the budget was spent before {name} was ready, so nothing was tested: raise the budget"
        ) from None


def check_worlds(plan: config.Plan) -> None:
    """Raises MachineProblem if this machine cannot run a world of the plan, because all its jobs would fail alike.

    If sunder has fallen back to that world, the message begins with the world that it would have preferred.
    """
    for name in dict.fromkeys(each.world for each in plan.configurations):
        if WORLDS[name].why_unavailable():
            preferred = [each for each in WORLDS.values() if plan.shares and each.confirmed_in == name]
            reasons = ((each.where, each.why_unavailable()) for each in (*preferred, WORLDS[name]))
            raise MachineProblem(
                " ".join(f"No job can run {where}: {why.rstrip('.')}." for where, why in reasons if why)
            )


def choose_repository(plan: config.Plan, named: Repository | None) -> Repository | None:
    """Returns the repository with the code of the tested database: the `named` one, that of a plugin, or sunder's own."""
    of_plugins = map(projects.find_repository, plugins.list_projects())
    paths = [Path(path) for each in plan.configurations for path in own_settings(each).values()]
    for repository in filter(None, (named, *of_plugins, find_own_repository())):
        if any(repository.covers(each.system) for each in plan.configurations):
            return (
                repository.with_checks([*plugins.list_test_files(), *{*paths}])
                if repository.build
                else repository
            )
    return None


def compare_with(plan: config.Plan, since: str | None) -> config.Plan:
    """Returns the plan for `--since`. Raises UsageError if the tested code has no such commit."""
    if not since:
        return plan
    if plan.repository is None:
        raise UsageError(
            "--since must build and test earlier commits of the database: commit it to git, and add its build command "
            "to sunder.yaml or to the campaign file, such as `build: make` (see `sunder docs nightly`)"
        )
    return replace(plan, base=plan.repository.find_branch_point(since))


def list_jobs(plan: config.Plan) -> int:
    """Prints what a campaign would run."""
    if plan.repository is not None and plan.repository.build:
        screen.out(f"build: {plan.repository.build}")
    seeds = Counter(label for label, _ in plan.list_jobs())
    for label, each in plan.labelled.items():
        share = plan.shares.get(config.Search.of(each))
        amount = f"{100 * share:.0f} % of the time" if share else count(seeds[label], "seed")
        screen.out(f"{config.label(each)}  {amount}")
    total = "" if plan.shares else f", {count(seeds.total(), 'job')}"
    screen.note(f"{count(len(plan.configurations), 'configuration')}{total}; nothing was run")
    return exits.VALID


def run_campaign(
    plan: config.Plan, source: Source | None, budget: Budget, address: str | None, *, resume: bool
) -> int:
    """Runs the campaign, prints its summary, and returns the exit code. It is red after a proof, however it has ended."""
    with ExitStack() as stack:
        cluster = stack.enter_context(connect(address)) if address is not None else None
        stack.enter_context(log.lock(plan.folder))
        stack.enter_context(freeze_code(revision()))
        if unread := log.describe_unread(plan.folder):
            screen.note(unread)
        running = Campaign(plan, stack.enter_context(log.open_log(plan.folder)), budget, cluster)
        stack.enter_context(closing(running.executor))
        if running.begin(source, resume=resume) and resume:
            screen.note(
                f"--resume found no earlier campaign in {shorten_path(plan.folder)}, so this command starts a new one"
            )
        amount = (
            f"searching for {screen.duration(budget.seconds)}"
            if plan.shares
            else f"{count(running.planner.left, 'job')} to run"
        )
        screen.note(
            f"{plan.name}, campaign {running.log.campaign}: {amount}; results go to {shorten_path(plan.folder)}"
        )
        state: State = "ended"
        why = ""
        try:
            running.run()
        except KeyboardInterrupt:
            state, why = "interrupted", "interrupted"
        except (MachineProblem, UsageError) as problem:
            state, why = "failed", str(problem)
        summary = running.conclude(state, why)
    budget.tell("")
    print_summary(summary)
    words = [each for each in arguments() if each != "--resume"]
    if not why and (why := explain_rest(running)) and not summary.jobs:
        words = replace_budget(words, f"{ceil(BUDGET_GROWTH * budget.seconds / 60)}m")
    if why:
        screen.note(f"{why}: continue with `{sh(t'sunder {words} --resume')}`")
    return summary.exit_code


def replace_budget(words: Sequence[str], limit: str) -> list[str]:
    """Returns a command line with another budget.

    >>> replace_budget(["campaign", "--budget", "3s", "night.yaml", "--budget=5s"], "1m")
    ['campaign', 'night.yaml', '--budget', '1m']
    """
    kept = (
        word for before, word in pairwise(["", *words]) if "--budget" not in (before, word.partition("=")[0])
    )
    return [*kept, "--budget", limit]


def explain_rest(running: Campaign) -> str:
    """Says what more time would do, or returns ""."""
    summary, left = running.summary, running.planner.left
    if summary.started.doubt or not running.budget.end.has_passed():
        return ""
    if not summary.jobs:
        return "the budget was too short for one job"
    if left and not running.plan.shares:  # otherwise, the budget is meant to end the jobs
        return f"the budget is spent, and {count(left, 'job')} did not run"
    if summary.red and (running.has_work or running.is_untraced):
        return "the budget is spent before all failures were shrunk and traced"
    return "something is still open" if summary.verdict is Valid.UNKNOWN else ""


def print_summary(s: Summary) -> None:
    """Prints the verdict, each entry that keeps the campaign from passing, the page, and one next step."""
    screen.prose(f"{screen.verdict(s.verdict)}  {text.state(s)} {text.rest(s)}")
    for line in text.list_findings(s):
        screen.prose(line)
    unknown = [each for each in s.entries if each.is_reason and not each.is_excused]
    entries = s.red or s.unproved or (unknown if s.gaps else [])
    for entry in entries[:LISTED_MAX]:
        screen.prose(f"{text.noun(entry):7}  {text.message(entry)}")
        for line in page.read_witness(entry, s) if entry is entries[0] else ():
            screen.out(f"{'':7}  {line}")
        clue = [
            f"{text.introduce_lines(entry)} {line}"
            for line, _ in text.list_rare_lines(entry)[: bool(entry.clue)]
        ]
        for line in (
            *clue,
            text.describe(entry, s),
            *text.list_also(entry, s),
            *(entry.trace.builds if entry.trace and s.started.base else ()),
        ):
            screen.prose(f"{'':7}  {line}")
    screen.out(f"page     {shorten_path(s.folder / lists.INDEX)}")
    if s.red:
        screen.out(f"next     {text.make_command(s.red[0], s)}")
    elif s.unproved:
        screen.out(f"next     {s.make_note_command('--close', *(each.id for each in s.unproved))}")
        screen.prose(f"{'':7}  Run this only after a fix. A rare failure often skips a night.")
    elif entries:
        screen.out(f"accept   {s.make_note_command('--mute', entries[0].id)}")
