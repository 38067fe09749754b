"""Finds the commits or versions that introduced a bug: takes a run that shows the bug, and repeats it on other
versions.

A commit can change the timing of a run, and so hide a failure or bring it to light without causing it. So each version
repeats the run with many seeds, and a commit counts as a cause only if the latest code fails clearly less often without it.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from subprocess import DEVNULL, PIPE
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import small_runs
from sunder.harness.campaign.outcomes.database import Commit
from sunder.harness.campaign.repository import UNUSABLE, Checkout, Repository
from sunder.harness.campaign.scheduler import RunJobs
from sunder.harness.common import scratch
from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import child_environment
from sunder.harness.config import configuration, plugins
from sunder.harness.config.registry import find_world
from sunder.harness.judging.result import Attempts
from sunder.harness.planted_bugs.apply import top
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.results import run_folder

START_SECONDS = 120.0
"""How much longer than the run itself a replay may take before it is stopped."""

NODES_START_SECONDS = 1200.0
"""The same on real nodes, whose images may have to be built first."""

ATTEMPTS = 20
"""How many times to repeat a simulated run on each version of the code. Each attempt has a different seed."""

ATTEMPTS_MIN = 5
"""The number of attempts on each commit when searching for the cause of a failure that appears nearly always. To prove
that a commit is the cause, at least ATTEMPTS are made."""

ATTEMPTS_MAX = 100
"""The number of attempts for failures that appear rarely."""

ATTEMPTS_ON_NODES = 5
"""The number of attempts on real nodes to compare releases, or to confirm a fix."""

STEPS = (*range(1, 9), *(2**n for n in range(4, 20)))
"""How many commits to go back for each attempt to find a version without the bug. Begins with small steps, to find the
latest commit that introduced the bug, even if an earlier one also introduced it and was reverted."""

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


Repeats = Callable[..., Rate | None]
"""A function with the same parameters as `repeats`."""


class Search(NamedTuple):
    """How to search for the causes of failures."""

    tell: Callable[[str], None] = lambda text: None
    """Receives the progress."""
    repositories: Sequence[Repository] = ()
    """The repositories with the tested code. They are searched in this order."""
    releases: Releases | None = None
    """The versions of the tested database."""
    revision: str | None = None
    """The commit that the night tested. By default, the current commit of the checkout."""
    since: str = ""
    """If this commit already shows a bug, the search ends there, and the bug is marked as inherited."""
    own: Collection[tuple[str, str]] = ()
    """The night's values for settings that only the user may choose, such as hosts. Each is a pair of the setting's key
    and the value as text."""
    workers: int = 1
    """The number of searches that run at once."""
    clusters: int = 1
    """The number of attempts in containers that run at once."""
    run_jobs: RunJobs | None = None
    """Runs failed jobs again. If this is None, the search does not look for bugs that are hidden by other bugs."""
    branches: int = 0
    """The campaign's setting of this name. Jobs that are compared with the commit `since` run with it too."""
    replay: Repeats | None = None
    """A function that repeats simulated runs, for example on other machines. By default, this machine repeats them."""
    go_on: Callable[[], bool] = lambda: True
    """The searches end when this returns False."""


class Versions:
    """Searches the commits of a repository for the causes of failures in the simulator."""

    steps: Sequence[int] = STEPS

    def __init__(self, checkout: Checkout, search: Search) -> None:
        """Raises CalledProcessError if the repository lacks the commit that the night tested."""
        self.checkout = checkout
        self.search = search
        self.go_on = search.go_on
        self.git = checkout.git
        self.paths = checkout.paths
        self.latest = self.git("rev-parse", (search.revision or "HEAD").removesuffix("-dirty"))
        self._known: dict[tuple[Path, str, tuple[str, ...], int], Rate | None] = {}

    def rate(self, run: Path, commit: str, without: Sequence[str] = (), times: int = ATTEMPTS) -> Rate | None:
        """Returns how often a run fails in the same way on this commit, after taking out the commits in `without`.

        Returns None if the run cannot be repeated on this commit, if the changes to take out conflict with later ones,
        or if the search must end.
        """
        key = (run, commit, tuple(without), times)
        if key not in self._known and self.go_on():
            replay = self.search.replay or repeats
            self._tell(commit, without, f"{times} seeds")
            try:
                with self.checkout.at(commit, without):
                    self._known[key] = replay(
                        run, self.checkout.variables, times, self.search.own, self.go_on
                    )
            except UNUSABLE:
                self._known[key] = None
        return self._known.get(key)

    def shows(self, run: Path, commit: str, without: Sequence[str], times: int) -> bool | None:
        """Returns whether one of `times` attempts shows the failure. Otherwise like `rate`."""
        rate = self.rate(run, commit, without, times)
        return None if rate is None else rate.matched > 0

    def _tell(self, commit: str, without: Sequence[str], doing: str) -> None:
        taken_out = f" without {', '.join(each[:8] for each in without)}" if without else ""
        self.search.tell(f"trying commit {commit[:8]}{taken_out}: {doing}")

    def _now(self, run: Path, without: Sequence[str] = ()) -> tuple[Rate | None, int]:
        """Returns how often a run fails on the latest commit, and how many attempts other commits need for a comparison."""
        now, times = None, 0
        for times in (ATTEMPTS_MIN, ATTEMPTS, ATTEMPTS_MAX // 2, ATTEMPTS_MAX):
            now = self.rate(run, self.latest, without, times)
            # The first attempt repeats the run exactly. If even that one passes, this code does not have the failure.
            if now is None or not now.matched or Rate(0, times).is_lower_than(now):
                break
        return now, times

    def _is_cause(self, run: Path, commit: str, others: Sequence[str], times: int) -> bool:
        """Whether the run fails less often if this commit is taken out of the latest code. Both measurements use code
        without the commits in `others`.
        """
        included = self.rate(run, self.latest, others, times)
        left_out = self.rate(run, self.latest, [commit, *others], times)
        return included is not None and left_out is not None and left_out.is_lower_than(included)

    def is_inherited(self, run: Path, since: str, without: Sequence[str] = ()) -> bool | None:
        """Returns whether the commit `since` already shows the failure of a run. Returns None if the run cannot be
        repeated on this commit, or if the latest commit does not show the failure. Takes the commits in `without` out of both.
        """
        now, times = self._now(run, without)
        before = self.rate(run, since, without, times)
        if before is not None and 0 < before.matched < times == ATTEMPTS_MIN:
            now, before = (self.rate(run, commit, without) for commit in (self.latest, since))
        if now is None or before is None or not now.matched:
            return None
        return before.matched > 0 and not before.is_lower_than(now)

    def also_causes(self, suspect: Commit, run: Path) -> bool:
        """Returns whether `suspect`, a commit that caused another failure, also causes the failure of this run."""
        _, times = self._now(run)
        return self._is_cause(run, suspect.id, (), times)

    def cause(self, run: Path) -> Cause:
        """Finds the commits that cause the failure of a run. The cause is unknown if every commit shows the failure, or if the
        latest one does not.
        """
        now, times = self._now(run)
        if now is None or not Rate(0, times).is_lower_than(now):
            return UNKNOWN  # an uncommitted change caused the failure, or the failure is too rare
        found = UNKNOWN
        for attempts in self._attempts_of_searches(now, times):
            if (found := self._search(run, attempts)).commits:
                break
        return found

    def _attempts_of_searches(self, now: Rate, times: int) -> Sequence[int]:
        """Returns the number of attempts on each commit, for each search. A few attempts can mislead a search, so one
        that finds no commit is followed by another with more attempts. The arguments are the result of `_now`.
        """
        return (times,) if times >= ATTEMPTS else (times, ATTEMPTS)

    def _search(self, run: Path, times: int) -> Cause:
        """Searches for the commits that cause the failure of a run, with this number of attempts on each commit. Uses
        more attempts to prove the result.
        """

        def is_cause(commit: str, others: Sequence[str]) -> bool:
            return self._is_cause(run, commit, others, max(times, ATTEMPTS))

        removed: list[str] = []
        between = ""
        while (
            len(removed) < CAUSES_MAX
            and (found := self._find_introducing_commit(run, removed, times)) is not None
        ):
            good, bad = found
            between = between or "..".join(
                self.git("rev-parse", "--short", c) for c in (good, bad or self.latest)
            )
            if bad is None or bad in removed:
                break
            removed = [bad, *removed]
            if is_cause(bad, removed[1:]):
                # Of several commits, keep only those that cause the failure even if all the others are taken out.
                proved = [c for c in removed if is_cause(c, [other for other in removed if other != c])]
                guilty = [c for c in proved if not self.checkout.changes_only_checks(c)]
                return Cause(tuple(map(self.checkout.describe, guilty)), between="" if guilty else between)
        # If the search had to end early, don't return the range, because the bug may have been fixed and introduced
        # again since then.
        return Cause(between=between) if self.go_on() else UNKNOWN

    def _find_introducing_commit(
        self, run: Path, without: Sequence[str], times: int
    ) -> tuple[str, str | None] | None:
        """Returns a commit on which the run passes, and the later commit that introduced the failure.

        The second commit is None if several commits remain possible. Returns None instead of the pair if the run passes
        on the latest commit, or on none of the commits that were tried.
        """

        def passes(commit: str) -> bool:
            return self.shows(run, commit, without, times) is False

        if passes(self.latest):
            return None  # the failure is too rare to find another cause
        history = self._commits(self.latest, "--first-parent", "--", *self.paths)
        earlier = [history[step] for step in self.steps if step < len(history)]
        good = next((commit for commit in [*earlier, *history[-1:]] if passes(commit)), None)
        bad = None
        while good is not None and (bad := self._first_bad(run, good, without, times)) is not None:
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

    def _first_bad(self, run: Path, good: str, without: Sequence[str], times: int) -> str | None:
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
            word = {None: "skip", True: "bad", False: "good"}[self.shows(run, commit, without, times)]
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
            rate = repeats(run, {self.variable: name}, own=search.own, go_on=search.go_on)
            if rate is not None and rate.matched:
                first_bad, bad = name, rate
            elif bad is None:
                return UNKNOWN  # the latest version does not show the failure
            elif rate is not None:  # skip versions on which the run is impossible
                if rate.is_lower_than(bad):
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


class _Obligation(msgspec.Struct):
    name: str
    status: str


class _Printed(msgspec.Struct):
    """The part of `sunder replay --json` that a search needs."""

    verdict: Valid
    attempts: Attempts
    fingerprints: tuple[str, ...] = ()
    obligations: tuple[_Obligation, ...] = ()


def repeats(
    run: Path,
    variables: Mapping[str, str] = MappingProxyType({}),
    times: int = ATTEMPTS,
    own: Collection[tuple[str, str]] = (),
    go_on: Callable[[], bool] = lambda: True,
) -> Rate | None:
    """Replays a run several times, and returns how often it failed in the same way. Returns None if it cannot be repeated.

    `times` is the number of attempts in the simulator. `variables` are added to the environment. If they set PYTHONPATH to
    another version of sunder, that version repeats the run. The replay is stopped when `go_on` returns False.

    `own` has the user's values for settings such as hosts, each as a pair of the setting's key and the value as text.
    Such values from the run folder are used only if `own` contains them too, because a stranger may have written the
    folder.
    """
    if not go_on():
        return None
    if not (world := find_world(run_folder.read_run(run).settings.world)).simulated:
        times = 2 if world.deterministic else ATTEMPTS_ON_NODES
    printed = _replay(run, variables, times, own, go_on)
    if printed is None or printed.attempts.matched is None:
        return None
    return Rate(printed.attempts.matched, printed.attempts.times)


def attempt(run: Path, checkout: Checkout, search: Search) -> tuple[str, ...] | None:
    """Replays a run once with the code in `checkout`, and returns the fingerprints of its failures.

    Returns None if the attempt says nothing about the code: it could not run, or the database served too little.
    A shrunk run always tests little, so it needs only to run. A fault without an effect is no obstacle, because a power
    loss has none on a database that has synced all its writes.
    """
    printed = _replay(run, checkout.variables, 1, search.own, search.go_on, checkout.locate)
    if printed is None or printed.verdict is Valid.HARNESS_ERROR:
        return None
    has_gaps = any(
        each.status == "open" and not each.name.startswith("fault:") for each in printed.obligations
    )
    is_void = printed.verdict is Valid.UNKNOWN and has_gaps and not small_runs.is_small(run)
    return None if is_void else printed.fingerprints


def _replay(
    run: Path,
    variables: Mapping[str, str],
    times: int,
    own: Collection[tuple[str, str]],
    go_on: Callable[[], bool],
    locate: Callable[[str], str] = lambda word: word,
) -> _Printed | None:
    """Calls `sunder replay`. `locate` translates the user's paths, and the current directory."""
    path = os.environ.get("PYTHONPATH") or str(top())
    # The command line names the plugins, perhaps at another path.
    environment = child_environment({**os.environ, "PYTHONPATH": path, plugins.VARIABLE: "", **variables})
    settings = run_folder.read_run(run).settings
    chosen = {key: locate(text) for key, text in settings.withheld if (key, text) in own}
    loading = map(locate, plugins.words())
    options = ["--json", "--times", str(times), *loading, *configuration.own_flags(chosen)]
    command = [sys.executable, "-P", "-m", "sunder", "replay", str(run.absolute()), *options]
    end = time.monotonic() + times * (settings.time_seconds + settings.recovery_time_seconds)
    end += START_SECONDS if find_world(settings.world).simulated else NODES_START_SECONDS
    if not os.path.isdir(directory := locate(".")):
        return None  # the commit is older than the current directory
    with (
        scratch.folder("replays") as runs,
        subprocess.Popen(
            [*command, "--runs", str(runs)], cwd=directory, env=environment, stdout=PIPE, stderr=DEVNULL
        ) as replay,
    ):
        while True:
            try:
                printed, _ = replay.communicate(timeout=0.5)
                break
            except subprocess.TimeoutExpired:
                if not go_on() or time.monotonic() > end:
                    replay.terminate()  # SIGTERM lets replays on real nodes repair what they broke
                    return None
    try:
        return msgspec.json.decode(printed.splitlines()[-1], type=_Printed)
    except (IndexError, msgspec.MsgspecError):  # for example, the code of this commit cannot be imported
        return None
