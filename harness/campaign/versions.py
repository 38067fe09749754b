"""Finds the commits or versions that introduced a bug: takes a run that shows the bug, and repeats it on other
versions.

A commit can change the timing of a run, and so hide a failure or bring it to light without causing it. So each version
repeats the run with many seeds, and a commit counts as a cause only if the latest code fails clearly less often without it.
The search itself takes a commit for good after a few passes. That is sometimes wrong, but the proof does not rely on it.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable, Collection, Generator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from sunder.harness.campaign.jobs import is_older_release, without_release
from sunder.harness.campaign.outcomes.database import Commit
from sunder.harness.campaign.repository import UNUSABLE, Checkout, Repository, explain
from sunder.harness.campaign.scheduler import RunJobs
from sunder.harness.campaign.worker import Shrinking
from sunder.harness.common import screen
from sunder.harness.common.building import BuildFailed
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.reproduce import attempts
from sunder.harness.reproduce.attempts import ORIGINAL, Attempt, Build
from sunder.harness.reproduce.confidence import CHECKPOINTS, attempts_needed
from sunder.harness.reproduce.series import Series, find_baseline, is_rarer, make_key
from sunder.harness.results import run_folder
from sunder.harness.results.environment import DIRTY, commit_of
from sunder.history.op import OWN_SYSTEMS

PASSES_MIN = 2
"""The smallest number of attempts after which the search takes a commit for good."""

STEPS = tuple(1 << n for n in range(20))
"""How many commits to go back, to find a version without the bug."""

CAUSES_MAX = 3
"""The maximum number of commits to find if several commits cause the same failure independently of each other."""


class Cause(msgspec.Struct, frozen=True):
    """The commits or versions that cause a failure.

    If no cause could be proved, `commits` is empty, and `between` is the range of commits in which the failure first
    appeared, such as `1a2b3c4d..5e6f7a8b`. If this range is also unknown, `between` is empty too.
    """

    commits: tuple[Commit, ...] = ()
    between: str = ""
    inherited: bool = False
    """Whether the commit with which the campaign is compared shows the failure as often as the latest commit."""
    undecided: bool = False
    """Whether the evidence does not show if the failure is inherited, for example because the time ran out."""


UNKNOWN = Cause()


class Search(NamedTuple):
    """How to search for the causes of failures."""

    tell: Callable[[str], None] = lambda text: None
    """Receives the progress."""
    repositories: Sequence[Repository] = ()
    """The repositories with the tested code. They are searched in this order."""
    releases: Releases | None = None
    """The versions of the tested database."""
    revision: str | None = None
    """The commit that the campaign tested. By default, the current commit of the checkout."""
    since: str = ""
    """If this commit already shows a bug, the search ends there, and the bug is marked as inherited."""
    own: Collection[tuple[str, str]] = ()
    """The campaign's values for settings that only the user may choose, such as hosts. Each is a pair of the setting's key
    and the value as text."""
    workers: int = 1
    """The number of searches that run at once."""
    processes: int = 1
    """The number of attempts of one search that run at once."""
    run_jobs: RunJobs | None = None
    """Runs failed jobs again. Without it, the search looks for no bugs that other bugs hide."""
    branches: int = 0
    """The campaign's setting of this name. Jobs that are compared with the commit `since` run with it too."""
    shrinking: Shrinking = Shrinking()
    """How long the failures of these jobs are shrunk."""
    replay: attempts.Repeat | None = None
    """Repeats runs of the built-in databases, whose code can be sent to other machines. By default, this one does."""
    go_on: Callable[[], bool] = lambda: True
    """The searches end when this returns False."""

    def find_latest(self, checkout: Checkout) -> str:
        """Returns the hash of the commit that the campaign tested, or "" if the repository lacks it."""
        return checkout.repository.find_commit(commit_of(self.revision or "HEAD"))


def find_build(run: Path, search: Search, **variables: str) -> Build:
    """Returns the campaign's build for a run. A stranger may have written the run, so its hosts must be the campaign's too."""
    withheld = run_folder.read_run(run).settings.withheld
    own = {key: text for key, text in withheld if (key, text) in search.own}
    tested = {text for key, text in search.own if key == "options"}
    then = dict(withheld).get("options")
    if then and [*map(without_release, tested)] == [without_release(then)]:
        own["options"] = tested.pop()  # the campaign may test another release
    return Build(own=own, variables=variables)


def _repeat(run: Path, build: Build, numbers: Sequence[int], search: Search) -> Generator[Attempt]:
    if search.go_on():
        is_portable = run_folder.read_run(run).settings.system in OWN_SYSTEMS and not build.own
        repeat = search.replay if search.replay and is_portable else attempts.repeat
        yield from repeat(run, build, numbers, search.go_on, search.processes)


def on_build(run: Path, build: Build, name: str, search: Search) -> Series:
    """Returns a new series on a build that exists already."""
    series = Series(name, lambda numbers: _repeat(run, build, numbers, search), run, str(time.time_ns()))
    series.tell = lambda _, attempt: search.tell(f"{name}, {attempt}")
    return series


def on_commit(
    run: Path, build: Build, checkout: Checkout, commit: str, without: Sequence[str], search: Search
) -> Series:
    """Returns the series on a commit, without the commits in `without`. It continues saved attempts on the same code."""
    name = f"commit {commit[:8]}"
    if without:
        name += f" without {', '.join(each[:8] for each in without)}"

    def make(numbers: Sequence[int]) -> Generator[Attempt]:
        try:
            if search.go_on():
                search.tell(f"building {name}")
                with checkout.at(commit, without, search.go_on):
                    search.tell(f"repeating the failure on {name}")
                    yield from _repeat(run, checkout.adapt(build), numbers, search)
        except UNUSABLE as problem:
            if isinstance(problem, BuildFailed):
                screen.note(f"{name}: {explain(problem)}")
            yield from [Attempt(number, "error", explain(problem)) for number in numbers]

    code = checkout.hash_code(commit, without) or name
    key = make_key(
        code, checkout.repository.build, checkout.paths, sorted(build.own.items()), plugins.hash_plugins()
    )
    return Series(name, make, run, key, tell=lambda _, attempt: search.tell(f"{name}, {attempt}"))


def is_older(search: Search, label: str, revision: str | None) -> bool:
    """Whether the campaign tests an older release or commit than a job has. Its passes then prove no fix."""
    return any(is_older_release(text, label) for _, text in search.own) or any(
        each.precedes(search.revision or "HEAD", revision or "") for each in search.repositories[:1]
    )


def lacks_fix(search: Search, revision: str | None, failed: str | None) -> bool:
    """Whether a revision of the user's repository is one that has failed, or an older one."""
    if not (revision and failed):
        return False
    is_committed = DIRTY not in revision + failed
    return any(
        revision == failed or (is_committed and each.precedes(revision, failed))
        for each in search.repositories
        if each.build
    )


def is_gone(run: Path, search: Search, *, needs_proof: bool, fingerprint: str = "") -> bool | None:
    """Whether the campaign's build passes the regression test of a shrunk run. None if the attempts prove nothing.

    If it `needs_proof`, the build must also show the `fingerprint` clearly less often than an earlier one.
    """
    baseline = find_baseline(run, trusts_copies=True) or Series("")
    baseline.count_only(fingerprint)
    before = baseline.rate()
    now = on_build(
        run, find_build(run, search), f"the campaign on {search.revision or 'this checkout'}", search
    )
    passes = now.passes(before)
    return None if passes and needs_proof and not now.rate().is_lower_than(before) else passes


class Versions:
    """Searches the commits of a repository for the cause of the failure of one run."""

    def __init__(
        self,
        checkout: Checkout,
        search: Search,
        run: Path,
        fingerprint: str = "",
        left_out: Sequence[str] = (),
    ) -> None:
        """With a `fingerprint`, the run's other failures do not count. No version has the commits in `left_out`."""
        self.left_out = left_out
        self.checkout = checkout
        self.search = search
        self.run = run
        self.fingerprint = fingerprint
        self.go_on = search.go_on
        self.git = checkout.git
        self.paths = checkout.paths
        self.latest = search.find_latest(checkout)
        self._series: dict[tuple[str, ...], Series] = {}

    def on(self, commit: str, without: Sequence[str] = ()) -> Series:
        """Returns the attempts on a commit, after taking out the commits in `without`."""
        if (key := (commit, *without)) not in self._series:
            build, without = find_build(self.run, self.search), [*without, *self.left_out]
            self._series[key] = on_commit(self.run, build, self.checkout, commit, without, self.search)
            self._series[key].count_only(self.fingerprint)
        return self._series[key]

    def is_frequent(self) -> bool | None:
        """Whether a few attempts on the latest commit show the failure. None if they say nothing."""
        return self.on(self.latest).shows(CHECKPOINTS[0])

    def is_cause(self, commit: str, others: Sequence[str] = ()) -> bool:
        """Whether the latest code fails clearly less often without this commit. Takes `others` out of both sides."""
        return bool(is_rarer(self.on(self.latest, [commit, *others]), self.on(self.latest, others)))

    def is_inherited(self, since: str) -> bool | None:
        """Whether the commit `since` already has the failure, or None if the attempts do not show that."""
        before, now = self.on(since), self.on(self.latest)
        if (is_new := is_rarer(before, now)) is not None:
            return not is_new
        before.extend([ORIGINAL])  # the failure may be too rare for new seeds
        is_old = before.find("failed") and not now.measure() and now.find("passed", "failed differently")
        return True if is_old and self.go_on() else None

    def cause(self) -> Cause:
        """Finds the commits that cause the failure. The cause is unknown if every commit shows the failure, or if the
        latest one does not.
        """
        if (now := self.on(self.latest).measure()) is None:
            return UNKNOWN  # an uncommitted change caused the failure, or the failure is too rare
        # A few attempts can mislead a search. So one that finds no commit is followed by a more careful one.
        found = self._search(max(PASSES_MIN, attempts_needed(now.likely)))
        return found if found.commits else self._search(min(2 * now.times, CHECKPOINTS[-1]))

    def _search(self, times: int) -> Cause:
        """Searches with this number of attempts on each commit, and then proves the result."""
        removed: list[str] = []
        between = ""
        while (
            len(removed) < CAUSES_MAX and (found := self._find_introducing_commit(removed, times)) is not None
        ):
            good, bad = found
            between = between or "..".join(
                self.git("rev-parse", "--short", c) for c in (good, bad or self.latest)
            )
            if bad is None or bad in removed:
                break
            removed = [bad, *removed]
            if self.is_cause(bad, removed[1:]):
                # Of several commits, keep only those that cause the failure even if all the others are taken out.
                proved = [c for c in removed if self.is_cause(c, [other for other in removed if other != c])]
                guilty = [c for c in proved if not self.checkout.changes_only_checks(c)]
                return Cause(tuple(map(self.checkout.describe, guilty)), between="" if guilty else between)
        # If the search had to end early, don't return the range, because the bug may have been fixed and introduced
        # again since then.
        return Cause(between=between) if self.go_on() else UNKNOWN

    def _find_introducing_commit(self, without: Sequence[str], times: int) -> tuple[str, str | None] | None:
        """Returns a commit on which the run passes, and the later commit that introduced the failure.

        The second commit is None if several commits remain possible. Returns None instead of the pair if the run passes
        on the latest commit, or on none of the commits that were tried.
        """

        def passes(commit: str) -> bool:
            return self.on(commit, without).shows(times) is False

        if passes(self.latest):
            return None  # the failure is too rare to find another cause
        history = self._commits(self.latest, "--first-parent", "--", *self.paths)
        earlier = [history[step] for step in STEPS if step < len(history)]
        good = next((commit for commit in [*earlier, *history[-1:]] if passes(commit)), None)
        bad = None
        while good is not None and (bad := self._first_bad(good, without, times)) is not None:
            # If the run passes on a commit after `bad`, the bug was fixed there and introduced again later. In this
            # case, search again from that commit.
            changed = self.git("diff", "--name-only", f"{bad}~1", bad, "--", *self.paths).split("\n")
            later = self._commits(f"{bad}..{self.latest}", "--", *changed)
            reverted = next((commit for commit in later if passes(commit)), None)
            if reverted is None:
                break
            good = reverted
        return (good, bad) if good is not None else None

    def _commits(self, *words: str) -> list[str]:
        return self.git("rev-list", *words).split()

    def _first_bad(self, good: str, without: Sequence[str], times: int) -> str | None:
        """Searches the commits after `good` with `git bisect`. Returns None if several commits remain possible."""
        try:
            said = self.git("bisect", "start", self.latest, good, "--", *self.paths)
        except subprocess.CalledProcessError:
            return None  # there is no commit to try
        tried: set[str] = set()
        while (
            self.go_on()
            and "first bad commit" not in said
            and (commit := self.git("rev-parse", "HEAD")) not in tried
        ):
            tried.add(commit)
            word = {None: "skip", True: "bad", False: "good"}[self.on(commit, without).shows(times)]
            # Ignore the exit status, because `git bisect skip` fails if only skipped commits are left.
            said = self.git("bisect", word, check=False)
        # In a shallow clone, the first commits have no parent. So the failure may be older than them.
        has_parent = self.git("rev-parse", "--quiet", "--verify", "refs/bisect/bad~1", check=False)
        found = has_parent and "is the first bad commit" in said
        return self.git("rev-parse", "refs/bisect/bad") if found else None


class Releases(msgspec.Struct, frozen=True):
    """The versions of a database under test, the oldest first.

    An environment variable selects the version, for example in a compose file.
    """

    variable: str
    names: tuple[str, ...]

    def cause(self, run: Path, search: Search) -> Cause:
        """Finds the version that introduced the failure of a run: the first one that fails after the last one that passes."""
        first_bad, bad = "", None
        for name in reversed(self.names):
            build = find_build(run, search, **{self.variable: name})
            series = on_build(run, build, f"{self.variable}={name}", search)
            series.key = make_key(series.name, build, plugins.hash_plugins())  # a release does not change
            if shows := series.shows(CHECKPOINTS[0]):
                first_bad, bad = name, series
            elif bad is None:
                return UNKNOWN  # the latest version does not show the failure
            elif shows is not None:  # skip versions on which the run is impossible
                if is_rarer(series, bad):
                    return Cause((Commit(id=f"{self.variable}={first_bad}"),))
                return Cause(between=f"{self.variable}={name}..{first_bad}")
        return UNKNOWN


def parse_releases(text: str) -> Releases:
    """Reads the versions of a database from the option `--versions`. Raises UsageError if the text is not valid."""
    variable, _, names = text.partition("=")
    found = tuple(filter(None, names.split(",")))
    if not re.fullmatch(r"[A-Za-z_]\w*", variable) or not found:
        raise UsageError(
            f"--versions cannot be {text!r}: write the variable and the versions, such as REDIS_VERSION=7.0,7.2,8.0"
        )
    return Releases(variable, found)
