"""Repeats a failure on other commits: to compare a pull request with its base, and to find the commit that caused it.

A commit can change the timing of a run, and so hide or reveal a failure without causing it. So the run is repeated with
many seeds on each commit. A commit is called guilty only if the latest code fails clearly less often when that commit
is reverted. The bisection itself assumes that a commit is good after a few passing attempts. That is sometimes wrong,
but the final proof does not rely on it.
"""

import subprocess
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice
from math import inf

from msgspec.structs import replace

from sunder.harness.campaign import old_stores
from sunder.harness.campaign.entries import Entry, Run
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.records import Commit, OnBase, Outcome, Reverted, Trace
from sunder.harness.campaign.repository import UNUSABLE, Checkout, explain
from sunder.harness.common import scratch, screen
from sunder.harness.common.build_command import BuildFailed
from sunder.harness.config.plugins import hash_plugins
from sunder.harness.config.registry import find_world
from sunder.harness.judging.failure import Same
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
)
from sunder.harness.reproduce.attempts import RED, Attempt, Repeater
from sunder.harness.reproduce.confidence import CHECKPOINTS, attempts_needed
from sunder.harness.reproduce.executor import Build, Executor
from sunder.harness.reproduce.series import Make, Series, align, is_rarer, make_key
from sunder.history import plural

PASSES_MIN = 2
"""The smallest number of passing attempts after which the bisection assumes that a commit is good."""

ATTEMPTS_MIN = 15
"""It takes about this many attempts to find the commit that caused a failure."""

BASE_JOBS_MAX = 100
"""At most this many jobs run on the base of a pull request, to see whether they are unknown for the same reason as a job of the branch."""

BASE_RUNS_MAX = 5
"""The base repeats at most this many runs of an entry. A new bug may have the symptom of an old one."""

REVERTS_MAX = 5
"""A campaign repeats at most this many runs of an entry without the commit that has caused it."""

SUSPECTS_MAX = 10
"""If no built-in store without a failure fits today's harness, this many of its latest commits are reverted one by one."""


def choose_run_to_revert(entry: Entry, tried: Iterable[Reverted], seconds_left: float) -> Run | None:
    """Returns the next run of this campaign to repeat without the guilty commit of its entry.

    A run that still fails shows another bug. So this takes the run that is least like those that the commit explains.
    `tried` has the results of this campaign so far, also those of the runs that have left the entry.
    """
    if (commit := entry.commit) is None:
        return None
    results = [
        e for e in tried if e.commits[-1] == commit.id and e.failure.matches(entry.failure, Same.SYMPTOM)
    ]
    if len(results) >= REVERTS_MAX or any(each.still_fails is None for each in results):
        return None

    def is_explained(run: Run) -> bool:
        is_traced = run.trace is not None and run.trace.commit == commit
        return is_traced or any(commit.id in each.commits and each.run == run.folder for each in run.reverts)

    def list_traits(run: Run) -> set[object]:
        job = run.job
        return {job.configuration, *job.conditions.words, *run.clues, *(each for each, _ in job.failures)}

    usual = set[object]().union(*map(list_traits, filter(is_explained, entry.all_runs)))
    runs = (run for run in entry.runs if run.job.has_folder and run.job.seconds < seconds_left)
    untried = (run for run in runs if not is_explained(run))
    return max(untried, key=lambda run: len(list_traits(run) - usual), default=None)


def choose_run_for_base(entry: Entry) -> Run | None:
    """Returns the next run of a pull request that the base should repeat with its own seed.

    Most old bugs fail again in this one attempt. If the base passes, the pull request has either added a bug or changed
    the timing. Only a comparison of the failure rates can tell which.
    """
    if not _takes_more_runs(entry):
        return None
    exact = (
        run for run in entry.runs if run.job.has_folder and find_world(run.job.settings.world).deterministic
    )
    # A job without a duration was stopped, and may take any time.
    return min((run for run in exact if not run.trace), key=lambda run: run.job.seconds or inf, default=None)


def waits_for_base(entry: Entry, job: Outcome) -> bool:
    """Whether a repetition of this job on the base would say something about an entry."""
    return _takes_more_runs(entry) and any(run.job.run == job.run and not run.trace for run in entry.runs)


def _takes_more_runs(entry: Entry) -> bool:
    traces = [run.trace for run in entry.runs if run.trace]
    return len(traces) < BASE_RUNS_MAX and all(each.is_one_run and each.is_complete for each in traces)


def on_commit(
    repeater: Repeater, own: Mapping[str, str], checkout: Checkout, commit: str, without: Sequence[str] = ()
) -> Series:
    """Returns the series on a commit, without the commits in `without`. It continues saved attempts on the same code.

    `own` has the settings that only the user may choose, such as paths and hosts.
    """
    name = " without ".join((f"commit {commit[:8]}", *(each[:8] for each in without)))
    there = {key: checkout.locate(text) for key, text in own.items()}
    is_current = not without and commit.startswith(checkout.repository.revision() or name)
    is_old_store = checkout.repository.is_own and not is_current

    def make(ids: Sequence[AttemptId]) -> Generator[Attempt]:
        if repeater.is_late():
            return
        repeater.tell(f"building {name}")
        try:
            with checkout.at(commit, without, repeater.is_late) as build:
                repeater.tell(f"repeating the failure on {name}")
                with closing(repeater.repeat(build, there, ids, "" if is_current else name)) as attempts:
                    yield from map(old_stores.explain_error, attempts) if is_old_store else attempts
        except UNUSABLE as problem:
            if not repeater.is_late():
                if isinstance(problem, BuildFailed):
                    screen.note(f"{name}: {explain(problem)}")
                yield from [Attempt(each, "error", explain(problem)) for each in ids]

    code = checkout.hash_code(commit, without) or name
    key = make_key(code, checkout.repository.build, sorted(own.items()), hash_plugins(), repeater.failure)
    return Series(name, make, repeater.run, key, tell=lambda _, attempt: repeater.tell(f"{name}, {attempt}"))


def on_checkout(
    repeater: Repeater,
    own: Mapping[str, str],
    copies: Collection[Checkout],
    build: Build,
    name: str = "this build",
) -> Make:
    """Returns the function that makes attempts on the user's files, between those on the commits in `copies`."""

    def make(ids: Sequence[AttemptId]) -> Generator[Attempt]:
        try:
            # Another commit may have replaced an image of the same name.
            if built := next((each for each in copies if each.has_built), None):
                repeater.tell(f"building {name}")
                built.repository.run_build(is_late=repeater.is_late)
        except BuildFailed:
            if not repeater.is_late():
                raise
        repeater.tell(f"repeating the failure on {name}")
        yield from repeater.repeat(build, own, ids)

    return make


@dataclass(eq=False)
class Tracer:
    """Searches the commits up to `latest` for the cause of one failure."""

    repeater: Repeater
    own: Mapping[str, str]
    checkout: Checkout
    latest: str
    base: str = ""
    """The base of a pull request."""
    base_symptoms: Collection[str] = ()
    """The symptoms that appeared when other runs were repeated on the base."""
    innocent: Sequence[str] = ()
    """The commits of other bugs with the same symptom. Every build lacks them, because these bugs would hide this one."""
    _series: dict[tuple[str, ...], Series] = field(default_factory=dict[tuple[str, ...], Series])
    _views: dict[tuple[str, ...], list[Series]] = field(default_factory=dict[tuple[str, ...], list[Series]])
    """What `_on` has returned for each of them."""
    _uses_new_runs: bool = False
    _has_pins: bool = False

    def try_base(self, job: str, entries: Sequence[Entry]) -> list[Trace]:
        """Repeats a run on the base with the run's own seed. The run must be from a deterministic world.

        Returns a trace for each of the `entries` of this run, or none if the time was too short.
        """
        (before := self._open(self.base)).extend([ORIGINAL])
        if (attempt := before.attempts.get(ORIGINAL)) is None:
            return []

        def conclude(entry: Entry) -> Trace:
            has_it = entry.failure.is_among(attempt.failures)
            said = f"{'fails' if has_it else 'does not fail so'} with the seed of this run"
            return Trace(
                job=job,
                failure=entry.failure,
                on_base="has it" if has_it else "may have it" if entry.is_inherited else None,
                base_symptoms=tuple(sorted({each.symptom for each in attempt.failures})),
                builds=(f"{before.name}: {attempt if attempt.outcome == 'error' else said}",),
                is_complete=has_it,
                is_one_run=True,
            )

        # The attempt has looked only for the log lines of one entry.
        return [
            conclude(each)
            for each in entries
            if each.failure.log_lines in ((), self.repeater.failure.log_lines)
        ]

    def revert(self, run: Run, *guilty: str) -> Reverted | None:
        """Repeats a run with its own seed, without the innocent commits and these. Returns None if the time was too short."""
        commits = *self.innocent, *guilty
        found = Reverted(
            job=run.job.run, failure=run.failure, run=run.folder, commits=commits, still_fails=None
        )
        if self.checkout.git("rev-list", "-1", *guilty, "--not", self.latest, check=False):
            return found  # after a rebase or a squash, another commit may have the guilty change
        (series := self._open(self.latest, *guilty)).extend([ORIGINAL])
        if (attempt := series.attempts.get(ORIGINAL)) is None:
            return None
        return (
            found
            if attempt.outcome == "error"
            else replace(found, still_fails=run.failure.is_among(attempt.failures))
        )

    def trace(self, job: str, suspects: Iterable[Commit]) -> Trace:
        """Compares the failure with the base, if there is one, and looks for the commit that caused it.

        `job` names the run in the log. `suspects` are commits that have caused other failures. They are tried first,
        because one bug often causes several failures.
        """
        if self.base:  # however short the time is, the base is tried
            self._open(self.base).measure_at(CHECKPOINTS[0])
        (latest := self._open(self.latest)).measure_at(CHECKPOINTS[0])
        self._has_pins = latest.pinned_ns > 0
        self._uses_new_runs = self._on(self.latest).prefers_new_runs()
        on_base = self._compare_with_base() if self.base else None
        commit, between = None, ""
        if on_base in (None, "lacks it"):
            suspects = (each for each in suspects if each.id not in self.innocent)
            commit = next((each for each in suspects if self._is_guilty(each.id)), None)
            if commit is None:
                commit, between = self._search()
        attempts = self._open(self.base).attempts.values() if self.base else ()
        return Trace(
            job=job,
            failure=self.repeater.failure,
            on_base=on_base,
            base_symptoms=tuple(sorted({each.symptom for attempt in attempts for each in attempt.failures})),
            commit=commit,
            between=between,
            builds=tuple(self._describe_builds()),
            is_complete=commit is not None or on_base == "has it" or not self.repeater.is_late(),
        )

    def _describe_builds(self) -> Iterator[str]:
        """Yields the failure rate of each build that was measured, from the kind of attempts that has measured it."""
        for key, series in self._series.items():
            views = (each for each in self._views.get(key, ()) if each.rate().times)
            measured = max(views, key=lambda each: each.rate().times, default=series)
            if measured.rate().times:
                yield str(measured)

    def _open(self, commit: str, *without: str) -> Series:
        if (key := (commit, *without)) not in self._series:
            reverted = *self.innocent, *without
            self._series[key] = on_commit(self.repeater, self.own, self.checkout, commit, reverted)
            self._series[key].count_only(self.repeater.failure)
            if self.checkout.repository.is_own and key != (self.latest,):
                self._series[key].review = self._review_old_store
        return self._series[key]

    def _review_old_store(self, attempt: Attempt) -> Attempt:
        today = self._open(self.latest).attempts.values()
        shown = {failure.symptom for each in today for failure in each.failures}
        return old_stores.review_attempt(attempt, shown | self.repeater.known)

    def _on(self, commit: str, *without: str) -> Series:
        """Returns the attempts that measure a commit, after taking out the commits in `without`."""
        series = self._open(commit, *without)
        if self._uses_new_runs:
            series = series.select_new_runs()
        elif self._has_pins:
            # Pinned random choices fit only one timing. With them, the search would blame the last commit that changed
            # the timing.
            series = series.select_branches(0)
        self._views.setdefault((commit, *without), []).append(series)
        return series

    def _is_rarer(self, one: tuple[str, ...], other: str) -> bool | None:
        """Whether the failure is clearly rarer on `one` than on the commit `other`, or None if that is undecided.

        `one` is a commit, followed by any commits to revert in it.
        """
        pair = align(self._open(*one), self._open(other))
        if self._uses_new_runs and pair[1].is_rare():
            pair = self._on(*one), self._on(other)
        return is_rarer(*pair)

    def _compare_with_base(self) -> OnBase | None:
        """Returns whether the base has the failure too, or None if that is undecided.

        A failure of the branch is excused only if the base fails too, and the branch does not fail clearly more often.
        """
        if (is_new := self._is_rarer((self.base,), self.latest)) is not None:
            return "lacks it" if is_new else "has it"
        (before := self._open(self.base)).extend([ORIGINAL])  # the failure may be too rare for new seeds
        if before.find("failed") and not self._on(self.latest).measure() and not self.repeater.is_late():
            return "has it"
        failure = self.repeater.failure
        red = (each for each in before.attempts.values() if each.outcome in RED)
        if failure.symptom in self.base_symptoms or any(
            failure.is_among(each.failures, Same.SYMPTOM) for each in red
        ):
            return "may have it"
        return "lacks it" if before.find("passed") else None

    def _is_guilty(self, commit: str) -> bool:
        """Whether the failure is clearly rarer when this commit is reverted in the latest code.

        If the revert conflicts with later changes, compares the commit with its parent instead.
        """
        if self.checkout.hash_code(self.latest, [*self.innocent, commit]):
            return bool(self._is_rarer((self.latest, commit), self.latest))
        parent, whole = self.checkout.git("rev-parse", f"{commit}~1", commit).split()
        return bool(self._is_rarer((parent,), whole))

    def _search(self) -> tuple[Commit | None, str]:
        """Returns the guilty commit, or else the range in which the failure began, if that is known."""
        if (now := self._on(self.latest).measure()) is None:
            return None, ""  # an uncommitted change has caused the failure, or it is too rare
        between, git = "", self.checkout.git
        # With few attempts per commit, the bisection can go wrong. If it proves nothing, repeat it with more attempts.
        for times in (max(PASSES_MIN, attempts_needed(now.likely)), min(2 * now.times, CHECKPOINTS[-1])):
            if (good := self.base or self._find_good_commit(times)) is None:
                if self.checkout.repository.is_own and (bad := self._revert_each(times)):
                    return self.checkout.describe(bad), ""
                break
            bad = bisect(self.checkout, good, self.latest, partial(self._shows, times), self.repeater.is_late)
            between = "..".join(git("rev-parse", "--short", each) for each in (good, bad or self.latest))
            if bad is not None and self._is_guilty(bad):
                is_of_test = self.checkout.changes_only_checks(bad)  # it may only have revealed an old bug
                return (None, between) if is_of_test else (self.checkout.describe(bad), "")
        return None, "" if self.repeater.is_late() else between

    def _find_good_commit(self, times: int) -> str | None:
        """Goes 1, 2, 4 and more commits back, until the failure is gone.

        Often, no commit before a certain one can be tested. So after a jump to such commits, tries those that it has left out.
        """
        history = self.checkout.git("rev-list", self.latest, "--first-parent", "--", *self.checkout.paths)
        older = history.split()[1:]
        bad, untestable = -1, len(older)
        for place in (min(1 << n, len(older)) - 1 for n in range((2 * len(older)).bit_length())):
            if (shows := self._shows(times, older[place])) is False:
                return older[place]
            bad, untestable = (place, len(older)) if shows else (bad, min(untestable, place))
        while (place := (bad + untestable) // 2) > bad:
            if (shows := self._shows(times, older[place])) is False:
                return older[place]
            bad, untestable = (place, untestable) if shows else (bad, place)
        return None

    def _revert_each(self, times: int) -> str | None:
        """Looks for the guilty commit without running an old one, so it also finds one that does not fit today's harness."""
        latest, paths = self.latest, self.checkout.paths
        for commit in self.checkout.git("rev-list", f"-{SUSPECTS_MAX}", latest, "--", *paths).split():
            can_revert = self.checkout.hash_code(latest, [*self.innocent, commit])
            if can_revert and self._on(latest, commit).shows(times) is False and self._is_guilty(commit):
                return commit
        return None

    def _shows(self, times: int, commit: str) -> bool | None:
        return self._on(commit).shows(times)


def bisect(
    checkout: Checkout, good: str, bad: str, is_bad: Callable[[str], bool | None], is_late: Callable[[], bool]
) -> str | None:
    """Returns the first bad commit after `good`, or None if several remain possible. `is_bad` returns None to skip one."""
    git, goods, skipped = checkout.git, [good], set[str]()
    with suppress(subprocess.CalledProcessError):
        while not is_late():
            # Git lists the commits between both, and the one that divides them best comes first.
            listed = git("rev-list", "--bisect-all", bad, "--not", *goods, "--", *checkout.paths)
            left = [line.split()[0] for line in listed.splitlines()]
            if len(left) == 1:
                # In a shallow clone, it may have no parent, and then the failure may be older.
                return left[0] if git("rev-parse", "--verify", f"{left[0]}~1") else None
            newest = git("rev-list", "-1", bad, "--", *checkout.paths)
            if (commit := next((each for each in left if each not in {newest, *skipped}), None)) is None:
                break
            match is_bad(commit):
                case True:
                    bad = commit
                case False:
                    goods.append(commit)
                case None:
                    skipped.add(commit)
    return None


def look_for_reasons(
    reasons: Sequence[Entry], executor: Executor, checkout: Checkout, base: str, is_late: Callable[[], bool]
) -> Iterator[Trace]:
    """Runs jobs on the base of a pull request, until they have shown the reasons why jobs of the branch are unknown.

    These jobs have the settings of the unknown ones: first with their seeds, and then with the following seeds.
    """
    missing, ended = {each.failure for each in reasons}, 0
    unknown = [run.job.settings for each in reasons for run in each.runs]
    later = (replace(each, seed=(each.seed or 0) + turn) for turn in count() for each in unknown)
    with suppress(*UNUSABLE), scratch.folder("jobs") as runs, checkout.at(base, (), is_late) as build:
        jobs = (Job(settings=checkout.adapt_settings(each)).with_folder(runs) for each in later)
        with closing(executor.run_all(islice(jobs, BASE_JOBS_MAX), build, is_late)) as answers:
            for job, answer in answers:
                if checkout.repository.is_own and old_stores.explain_misfit(answer, known=()):
                    continue
                outcome = job.judge(answer)
                ended += outcome.verdict is not None
                if not (missing := missing.difference(dict(outcome.failures))):
                    break
    for each in reasons:
        on_base = "lacks it" if each.failure in missing else "has it"
        said = f"commit {base[:8]} {on_base}, after {plural.count(ended, 'job')}"
        trace = Trace(
            job=each.example.job.run, failure=each.failure, on_base=on_base if ended else None, builds=(said,)
        )
        yield replace(trace, is_complete=on_base == "has it" or not is_late())
