"""`sunder fixed`: compares how often two builds show a saved failure."""

import re
import time
from collections.abc import Generator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.campaign import projects
from sunder.harness.campaign.config import budget_of
from sunder.harness.campaign.repository import Repository, copy_repository, git, own_repositories
from sunder.harness.campaign.versions import Search, on_commit
from sunder.harness.cli.options import FILE, count_option, option, plugin_option, with_json, with_workers
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, screen
from sunder.harness.common.building import BuildFailed, run_build
from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import count_cores
from sunder.harness.config import loading, plugins
from sunder.harness.config.registry import find_world
from sunder.harness.judging import sources
from sunder.harness.judging.failure_names import find_worst
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce import attempts, inputs, series, variations
from sunder.harness.reproduce.attempts import ORIGINAL, Attempt, Build
from sunder.harness.reproduce.comparison import Answer, Comparison
from sunder.harness.reproduce.confidence import CHECKPOINTS
from sunder.harness.reproduce.series import Series
from sunder.harness.results import run_folder
from sunder.history.limits import printable

ANSWERS = {
    "fixed": ("green", exits.VALID),
    "not fixed": ("red", exits.INVALID),
    "fails differently": ("red", exits.INVALID),
    "undecided": ("yellow", exits.UNKNOWN),
}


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
    default=10,
)
@count_option(
    "--variations count", "number of runs that search around the failure", default=variations.COUNT, least=0
)
@option("--ignore", "another bug that variations may show; may be repeated", "FINGERPRINT", multiple=True)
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

    \b
        sunder fixed runs/latest --before HEAD
        sunder fixed runs/latest --before release=old/bin --after release=new/bin
        sunder fixed runs/latest --before TAG=7.0 --after TAG=7.2
    """
    if before and before == after:
        raise UsageError(f"--before and --after are both {before}: name two different builds")
    end = time.monotonic() + budget_of(budget)
    own = {key: value for key, value in own.items() if value is not None}
    search = Search(go_on=lambda: time.monotonic() < end)
    system = run_folder.read_run(path := sources.open_source(path)).settings.system
    project = loading.find_project(system, has_input=True, named=plugin_names)
    if building := command or (project and project.content.build):
        screen.note(f"building: {building}")
        run_build(building, project.folder if project and not command else Path.cwd(), search.go_on)
    for name in (*plugin_names, *([str(project.path)] if project else [])):
        loading.load(name, builds=False)  # only now, because a client may be a program that the build makes
    source = inputs.read(path)
    runs_max = find_world(own.get("world", source.settings.world)).runs_max()
    search = search._replace(processes=workers or min(count_cores(), runs_max))
    repository = _find_repository(command) if command else project and projects.find_repository(project)
    if source.folder is None or source.result is None or not source.result.fingerprints:
        raise UsageError(
            f"{source.name} is no saved failure: give the folder or the capsule of an invalid run"
        )
    with ExitStack() as stack:
        builds = Builds(source, source.folder, own, repository, search, stack, resume)
        new = builds.open(after)
        old = builds.open(before) if before else builds.find_original(is_replaced=after is None)
        # A milder failure may have another cause.
        old.count_only(find_worst(source.result.fingerprints, source.result.checks))
        new.world = old.world = own.get("world", "")
        new.tell = old.tell = lambda each, attempt: screen.note(f"{each.name}, {attempt}")
        new.ignored = ignore
        screen.note(f"comparing the builds for at most {screen.duration(max(0, end - time.monotonic()))}")
        comparison = Comparison(old, new, count)
        answer = comparison.decide(times, search.go_on)
    _report(answer, comparison, as_json=as_json)
    return ANSWERS[answer.word][1]


def _report(answer: Answer, comparison: Comparison, *, as_json: bool) -> None:
    old, new = comparison.measured
    varied = [each for each in comparison.new.attempts.values() if each.number < ORIGINAL]
    checkpoint = max(
        (n for n in CHECKPOINTS if new.rate(n).times == n and (old.rate(n).times == n or not old.make)),
        default=0,
    )
    certainty = new.rate(checkpoint).certainty_below(old.rate(checkpoint))
    if as_json:
        said = {"answer": answer.word, "message": answer.reason, "next": answer.step, "certainty": certainty}
        screen.json(said | {"before": _describe(old), "after": _describe(new), "variations": varied})
        return
    screen.prose(f"{screen.paint(answer.word.upper(), ANSWERS[answer.word][0])}  {printable(answer.reason)}")
    if red := comparison.find_failure():
        screen.prose(f"seen     on {comparison.new.name}, in {red.name}")
    else:
        screen.prose(f"before   {old}")
        screen.prose(f"after    {new}")
        void = sum(each.outcome != "passed" for each in varied)
        screen.prose(
            f"around   failed in 0 of {len(varied)} variations{f', {void} without a verdict' if void else ''}"
        )
    if answer.step:
        screen.out(f"next     {printable(answer.step)}")


def _describe(each: Series) -> dict[str, Any]:
    rate = each.rate()
    counts = {"times": rate.times, "failed": rate.matched, "void": rate.void, "interval": rate.interval}
    return {
        "build": each.name,
        **counts,
        "attempts": [each.attempts[n] for n in sorted(each.attempts) if n >= ORIGINAL],
    }


def _find_repository(command: str) -> Repository:
    root = Path(git(Path.cwd(), "rev-parse", "--show-toplevel", check=False)).resolve()
    return Repository(root=root, build=command, folder=str(Path.cwd().relative_to(root)))


@dataclass
class Builds:
    """Turns the user's names of builds into series of attempts."""

    source: inputs.Input
    run: Path
    own: dict[str, str]
    repository: Repository | None
    search: Search
    stack: ExitStack
    resumes: bool

    def open(self, name: str | None) -> Series:
        """Returns the series of a BUILD, or of the files as they are now. Raises UsageError if there is no such build."""
        build = Build(own=self.own)
        if name is None:
            return self._open_here("the current build", build)
        if variable := re.fullmatch(r"([A-Z_][A-Z0-9_]*)=(.*)", name):
            return self._open_here(name, replace(build, variables={variable[1]: variable[2]}))
        if "=" in name:
            options = ",".join(filter(None, (self.own.get("options"), name)))
            return self._open_here(name, replace(build, own=self.own | {"options": options}))
        if self.repository is not None:
            repository = self.repository.with_checks(
                [*plugins.list_test_files(), *map(Path, self.own.values())]
            )
        elif not (
            repository := next((r for r in own_repositories() if r.covers(self.source.settings.system)), None)
        ):
            raise UsageError(
                f"the commit {name} must be built: add --build COMMAND, or name a build as NAME=VALUE"
            )
        if not (commit := repository.find_commit(name)):
            raise UsageError(
                f"{repository.root} has no commit {name}: fetch it, or name a build as NAME=VALUE"
            )
        return on_commit(
            self.run, build, self.stack.enter_context(copy_repository(repository)), commit, (), self.search
        )

    def find_original(self, *, is_replaced: bool) -> Series:
        """Returns the series of the build that had the failure. `is_replaced` says that the current files have the fix."""
        if planted_bug := self.source.settings.planted_bug:
            planted = self.stack.enter_context(apply.copy_with_bug(PLANTED_BUGS[planted_bug]))
            return self._open_here(
                f"with {planted_bug}", Build(own=self.own, variables=planted.environment({}))
            )
        if not is_replaced:
            return self.open(None)
        if saved := series.find_baseline(self.run, self.own.get("world", "")):
            saved.name = f"saved earlier as {saved.name}"
        return saved or Series("no build")

    def _open_here(self, name: str, build: Build) -> Series:
        def make(numbers: Sequence[int]) -> Generator[Attempt]:
            try:
                if self.repository is not None:  # a commit may have replaced an image of the same name
                    self.repository.run_build(go_on=self.search.go_on)
            except BuildFailed:
                if self.search.go_on():
                    raise
            if self.search.go_on():
                yield from attempts.repeat(self.run, build, numbers, self.search.go_on, self.search.processes)

        if not build.variables:  # a compose file may need them
            inputs.settings_in(self.source, build.own.get("world", self.source.settings.world), build.own)
        # Files and images can change and keep their names. So only the user knows that old attempts still count.
        key = series.make_key(name, sorted(build.own.items()), plugins.hash_plugins())
        earlier = [each for each in series.read_series(self.run) if self.resumes and each.startswith(key)]
        return Series(name, make, self.run, earlier[-1] if earlier else f"{key}-{time.time_ns()}")
