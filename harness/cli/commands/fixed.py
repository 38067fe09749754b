"""`sunder fixed`: compares how often two builds show a saved failure."""

import os
import re
import time
from collections.abc import Generator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import click
from msgspec import structs

from sunder.harness.campaign import old_runs, projects
from sunder.harness.campaign.budget import Budget, Deadline
from sunder.harness.campaign.commits import on_checkout, on_commit
from sunder.harness.campaign.config import budget_of
from sunder.harness.campaign.hashes import Identity
from sunder.harness.campaign.repository import Checkout, Repository, copy_repository, find_own_repository
from sunder.harness.campaign.source import Source, watch_build
from sunder.harness.cli.options import FILE, count_option, option, plugin_option, with_json, with_workers
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, progress, screen
from sunder.harness.common.build_command import git, run_build
from sunder.harness.common.errors import UsageError
from sunder.harness.config import loading, plugins
from sunder.harness.judging import sources
from sunder.harness.judging.failure import Failure, Same
from sunder.harness.reproduce import inputs, series, variations
from sunder.harness.reproduce.attempt_ids import (
    Variation,
)
from sunder.harness.reproduce.attempts import Repeater
from sunder.harness.reproduce.changes import check_scheduling, note_sabotage
from sunder.harness.reproduce.comparison import TIMES_MIN, Answer, Comparison
from sunder.harness.reproduce.confidence import CHECKPOINTS
from sunder.harness.reproduce.executor import Build, Executor
from sunder.harness.reproduce.old_failures import Other, Others, read_original
from sunder.harness.reproduce.series import Series
from sunder.harness.results import run_folder
from sunder.history import plural

ANSWERS = {
    "fixed": ("green", exits.VALID),
    "not fixed": ("red", exits.INVALID),
    "fails differently": ("red", exits.INVALID),
    "undecided": ("yellow", exits.UNKNOWN),
}

REMAINING = (
    "The new build still fails in other ways. These failures were there before the fix, so they do not count against it. "
    "But one bug can have several symptoms: read them before you rely on the fix."
)


@click.command(cls=WithSettings, takes=is_users_choice, brief="before after budget resume")
@click.argument("path", type=FILE, metavar="RUN")
@plugin_option()
@option("--before", "the build with the bug  [default: see `sunder docs fixed`]", "BUILD")
@option("--after", "the build with the fix  [default: the files as they are now]", "BUILD")
@option(
    "--build command",
    "shell command that builds your database here, and in a clone for each commit  [default: that of sunder.yaml]",
    "COMMAND",
)
@option("--world", "compare in another world, such as docker", "NAME")
@option(
    "--times",
    "minimum number of attempts on each build",
    "COUNT",
    type=click.IntRange(1, CHECKPOINTS[-1]),
    default=TIMES_MIN,
)
@count_option(
    "--variations count", "number of runs that search around the failure", default=variations.COUNT, least=0
)
@option(
    "--ignore", "a failure that has nothing to do with the fix; may be repeated", "FINGERPRINT", multiple=True
)
@option("--budget", "time limit, with building", "DURATION", default="30m")
@option("--resume", "continue the attempts of the last command; the builds must be unchanged")
@with_workers
@with_json
def fixed(
    path: Path,
    plugin_names: tuple[str, ...],
    before: str | None,
    after: str | None,
    command: str | None,
    times: int,
    count: int,
    ignore: tuple[str, ...],
    budget: str,
    resume: bool,
    workers: int | None,
    as_json: bool,
    **own: Any,
) -> int:
    """Say whether another build has fixed a failure.

    Repeats the schedule of RUN with new seeds on two builds, and compares how often they fail. Also searches around the
    failure on the second build. A BUILD is a commit, an option of the database (name=VALUE), or an environment variable
    (NAME=VALUE). The answer is FIXED (exit code 0), NOT FIXED or FAILS DIFFERENTLY (1), or UNDECIDED (2).
    It is for the worst failure of RUN that is not ignored. All other failures are listed apart.

    \b
        sunder fixed runs/latest --before HEAD
        sunder fixed runs/latest --before release=old/bin --after release=new/bin
        sunder fixed runs/latest --before TAG=7.0 --after TAG=7.2
    """
    if before and before == after:
        raise UsageError(f"--before and --after are both {before}: name two different builds")
    clock = Budget(time.monotonic(), budget_of(budget))
    end = Deadline(clock.began + clock.seconds)
    click.get_current_context().with_resource(progress.heartbeat(clock.make_board))
    own = {key: value for key, value in own.items() if value is not None}
    system = run_folder.read_run(path := sources.open_source(path)).settings.system
    project = loading.find_project(system, has_input=True, named=plugin_names)
    folder = project.folder if project and not command else Path.cwd()
    code = _build(command or (project.content.build if project else ""), folder, path, end)
    for name in (*plugin_names, *([str(project.path)] if project else [])):
        loading.load(name, builds=False)  # only now, because a client may be a program that the build makes
    source = inputs.read(path)
    if warning := check_scheduling(source):
        screen.note(warning)
    repository = _find_repository(command) if command else project and projects.find_repository(project)
    if source.folder is None or not (failures := source.list_failures()):
        raise UsageError(
            f"{source.name} is not a saved failure: give the folder or the capsule of an invalid run"
        )
    asked = next((each for each in failures if not each.is_named(ignore)), failures[0])
    with ExitStack() as stack:
        executor = stack.enter_context(closing(Executor(workers)))
        repeater = Repeater(executor, source.folder, asked, end.has_passed, clock.tell)
        clock.list_rows = executor.list_rows
        builds = Builds(source, repeater, own, repository, code, stack, resume)
        new = builds.open(after)
        old = builds.open(before) if before else builds.find_original(is_replaced=after is None)
        note_sabotage(source.settings)
        new.world = old.world = own.get("world", "")
        new.tell = old.tell = lambda each, attempt: screen.note(f"{each.name}, {attempt}")

        def open_old(run: Path, failure: Failure) -> Series:
            there = replace(builds, repeater=structs.replace(repeater, run=run, failure=failure))
            series = there.open(before) if before else there.find_original(is_replaced=after is None)
            series.world, series.tell = old.world, old.tell
            return series

        def open_new(run: Path, failure: Failure) -> Series:
            return replace(builds, repeater=structs.replace(repeater, run=run, failure=failure)).open(after)

        others = Others(
            asked,
            old,
            new,
            original=read_original(source),
            is_shrunk="shrunk_from" in source.environment,
            ignored=ignore,
            entries=old_runs.list_other_entries(source.folder, asked),
            open_old=open_old if old.make else None,
        )
        if len(failures) > 1:
            screen.note(
                f"the run has several failures. The answer is for {asked}; --ignore it to ask about the next"
            )
        screen.note(f"comparing the builds for at most {screen.duration(max(0, end.seconds_left))}")
        comparison = Comparison(others, count)
        answer = comparison.decide(times, lambda: not end.has_passed())
        companions = old_runs.list_companions(source.folder, asked)
        gone = comparison.list_gone(companions, open_new) if answer.word == "fixed" else []
    clock.tell("")
    _report(answer, comparison, as_json=as_json)
    if gone and (closed := old_runs.close_entry(source.folder, asked, gone)):
        screen.note(f"{closed[0]} is closed, so the campaigns in its folder no longer list it")
        if others_gone := [each.fingerprint for each in gone if not each.matches(asked, Same.SYMPTOM)]:
            screen.note(f"its runs no longer show their other failures either: {', '.join(others_gone)}")
        for other in closed[1]:
            screen.note(
                f"its runs also showed {other}, which stays open: close it with `sunder bugs` if it had the same cause"
            )
    return ANSWERS[answer.word][1]


def _build(command: str, folder: Path, run: Path, end: Deadline) -> Source | None:
    """Runs the build command, if there is one. Returns its source, if that is in git."""
    if not command:
        return None
    screen.note(f"building: {command}")
    return watch_build(
        folder, run, command, partial(run_build, command, folder, lambda: not end.has_passed())
    )


def _report(answer: Answer, comparison: Comparison, *, as_json: bool) -> None:
    old, new = comparison.measured
    varied = [each for each in comparison.new.attempts.values() if isinstance(each.id, Variation)]
    checkpoint = max(
        (n for n in CHECKPOINTS if new.rate(n).times == n and (old.rate(n).times == n or not old.make)),
        default=0,
    )
    certainty = new.rate(checkpoint).certainty_below(old.rate(checkpoint))
    asked, others = comparison.others.asked, comparison.others.list_all()
    if as_json:
        said = {"answer": answer.word, "message": answer.reason, "next": answer.step, "certainty": certainty}
        runs = {"before": _describe(old), "after": _describe(new), "variations": varied}
        screen.json(said | {"failure": asked.fingerprint, "others": others} | runs)
        return
    screen.prose(f"{screen.paint(answer.word.upper(), ANSWERS[answer.word][0])}  {answer.reason}")
    screen.prose(f"asked    {asked}")
    if red := comparison.find_failure():
        screen.prose(f"seen     on {comparison.new.name}, in {red.id}")
    else:
        screen.prose(f"before   {old}")
        screen.prose(f"after    {new}")
        void = sum(each.outcome != "passed" for each in varied)
        around = (
            f"failed in 0 of {plural.count(len(varied), 'variation')}" if varied else "no variation was run"
        )
        screen.prose(f"around   {around}{f', {void} without a verdict' if void else ''}")
    for other in others:
        _print_other(other)
    if answer.word == "fixed" and any(each.after and not each.is_ignored for each in others):
        screen.prose(f"note     {REMAINING}")
    if answer.step:
        screen.out(f"next     {answer.step}")


def _print_other(other: Other) -> None:
    builds = "both builds" if other.before else "the new build"
    facts = [f"seen on {builds if other.after else 'the old build'}"]
    if other.entry:
        facts.append(f"the campaign has it as {other.entry}")
    if other.is_ignored:
        facts.append("ignored")
    screen.prose(f"other    {other.fingerprint}: {other.message}")
    screen.prose(f"         {'; '.join(facts)}; this message is from {other.seen_in}")
    screen.out(f"         {other.path}")


def _describe(each: Series) -> dict[str, Any]:
    rate = each.rate()
    counts = {"times": rate.times, "failed": rate.matched, "void": rate.void, "interval": rate.interval}
    repeats = [one for one in each.attempts.values() if not isinstance(one.id, Variation)]
    repeats.sort(key=lambda one: structs.astuple(one.id)[::-1])
    return {"build": each.name, **counts, "attempts": repeats}


def _find_repository(command: str) -> Repository:
    root = Path(git(Path.cwd(), "rev-parse", "--show-toplevel", check=False)).resolve()
    return Repository(root=root, build=command, folder=str(Path.cwd().relative_to(root)))


@contextmanager
def _set_variables(variables: Mapping[str, str]) -> Generator[None]:
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)


@dataclass
class Builds:
    """Turns the user's names of builds into series of attempts."""

    source: inputs.Input
    repeater: Repeater
    own: dict[str, str]
    repository: Repository | None
    code: Source | None
    """The source of the files as they are now, if a command has built them."""
    stack: ExitStack
    resumes: bool
    clones: dict[str, Checkout] = field(default_factory=dict[str, Checkout])
    """A checkout for each commit, so that switching between the builds does not rebuild them."""

    def open(self, name: str | None) -> Series:
        """Returns the series of a BUILD, or of the files as they are now. Raises UsageError if there is no such build."""
        if name is None:
            return self._open_here("the current build", Build(), self.own)
        if variable := re.fullmatch(r"([A-Z_][A-Z0-9_]*)=(.*)", name):
            return self._open_here(name, Build(variables={variable[1]: variable[2]}), self.own)
        if "=" in name:
            options = ",".join(filter(None, (self.own.get("options"), name)))
            return self._open_here(name, Build(), self.own | {"options": options})
        if self.repository is not None:
            repository = self.repository.with_checks(
                [*plugins.list_test_files(), *map(Path, self.own.values())]
            )
        elif not ((repository := find_own_repository()) and repository.covers(self.source.settings.system)):
            raise UsageError(
                f"the commit {name} must be built: add --build COMMAND, or name a build as NAME=VALUE"
            )
        if not (commit := repository.find_commit(name)):
            raise UsageError(
                f"{repository.root} has no commit {name}: fetch it, or name a build as NAME=VALUE"
            )
        if commit not in self.clones:
            self.clones[commit] = self.stack.enter_context(copy_repository(repository))
        return on_commit(self.repeater, self.own, self.clones[commit], commit)

    def find_original(self, *, is_replaced: bool) -> Series:
        """Returns the series of the build that had the failure. `is_replaced` says that the current files have the fix."""
        if planted_bug := self.source.settings.planted_bug:
            return self._open_here(f"with {planted_bug}", Build(planted_bug=planted_bug), self.own)
        if not is_replaced:
            return self.open(None)
        if saved := series.find_baseline(self.repeater.run, self.own.get("world", "")):
            saved.name = f"saved earlier as {saved.name}"
        return saved or Series("no build")

    def _open_here(self, name: str, build: Build, own: dict[str, str]) -> Series:
        repeater = self.repeater
        make = on_checkout(repeater, own, self.clones.values(), build, name)
        identity = self._identify(build, own)
        key = series.make_key(name, sorted(own.items()), repeater.failure)
        saved = series.read_series(repeater.run, own.get("world", "")) if self.resumes else {}
        earlier = [
            each for each in saved if each.startswith(key) and identity.continues(saved[each].identity)
        ]
        if self.resumes and not earlier:
            screen.note(f"{name} has changed, or has no saved attempts, so its attempts begin anew")
        key = earlier[-1] if earlier else f"{key}-{time.time_ns()}"
        return Series(name, make, repeater.run, key, identity=identity.records)

    def _identify(self, build: Build, own: dict[str, str]) -> Identity:
        with _set_variables(build.variables):  # a compose file may need them
            return Identity([inputs.plan_replay(self.source, own, own.get("world")).settings], self.code)
