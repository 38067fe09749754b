"""Runs a campaign: each test (job) of a plan once. All campaigns of a plan share its folder.

Stores each result immediately, so that an interrupted campaign can be resumed.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import sqlite3
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import cached_property
from math import inf
from pathlib import Path
from typing import IO

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import begun_jobs, grouping, pool, small_runs
from sunder.harness.campaign.avoidance import Avoidance
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.dask import ClusterLost
from sunder.harness.campaign.functions import Functions
from sunder.harness.campaign.green_runs import GreenRuns
from sunder.harness.campaign.jobs import DATABASE, FinishedJob, Job
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.outcomes.database import Campaign, NotWritten, Outcomes, not_written, run_name
from sunder.harness.campaign.progress import Tally
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.scheduler import RunJobs
from sunder.harness.campaign.worker import Shrinking
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.results.environment import find_revision, revision
from sunder.harness.results.recording import point_latest
from sunder.history.op import OWN_SYSTEMS

LOCK = ".lock"

FOLDERS_MAX = 20
"""The maximum number of run folders with the same failures, for each kind of fault and each option. Each takes about 1 MB."""

CLOSING_SHARE, CLOSING_SECONDS = 0.04, 60.0

RESERVE = 0.2
"""The share of the budget that is reserved for shrinking after a failure. A search for its cause gets half of it."""

CONFIRMING_SECONDS = 1200.0
"""Without a failure, at most this much of the reserve is kept, to confirm that earlier bugs are gone."""

BUILD_RESERVE = 0.6
BUILD_RESERVE_SECONDS = 3600.0
"""A search in the user's repository needs builds and real nodes. So the reserve grows to this share of the budget, but
only up to this time. Five sixths of it are for the search."""

SHORT_SECONDS, SHORT_SHRINKING_SHARE = 600.0, 1 / 3
"""Below this budget, the reserve is too short for such a search. So if the campaign chooses its own jobs, the first new
failure ends them. Shrinking may take this share of the rest."""


class RunningCampaign:
    """A campaign in progress. `results` runs the remaining jobs, and `finish` marks it as complete."""

    def __init__(
        self, plan: Plan, *, resume: bool, run_jobs: RunJobs | None = None, compares: bool = False
    ) -> None:
        """Begins a new campaign, or continues the last one if `resume` is True.

        `run_jobs` is the function that runs the jobs. By default, they run on this machine. Raises UsageError if
        the campaign's folder cannot be used, or if the last campaign tested other code and so cannot be continued.
        `compares` says whether failures will be repeated on other versions.
        """
        self.plan = plan
        self.compares = compares or plan.repository is not None
        self.shrinking = _plan_shrinking(plan)
        self.revision = _find_tested_revision(plan) or revision()
        self.run_jobs = run_jobs or pool.run_jobs
        self.end = inf
        """The time at which the budget is spent, on the monotonic clock."""
        self.folders = Counter[tuple[str, ...]]()
        """The number of run folders for each set of failures."""
        self.untested = plan.missing(optional=False)
        """The systems with jobs that could not run, each with the reason."""
        self.streaks = causes.Streaks()
        self.broken_off = ""
        """Why the campaign stopped early, and what to do. Empty if the campaign did not stop early."""
        self.unsaved: FinishedJob | None = None
        """The result that did not fit on the disk, if there is one."""
        self.lock, self.outcomes = _open_folder(plan)
        continued = self._take_over(resume=resume)
        started = continued.started if continued is not None else _now()
        self.jobs = jobs = _list_jobs(plan, started)
        self.total = len(jobs)
        self.is_new = continued is None
        self.campaign = continued or self.outcomes.begin(started, self.revision, self.total)
        self.shrunk_bugs = [bug for bug in self.outcomes.bugs(self.campaign).values() if bug.events]
        """The open bugs whose small runs must be repeated after the jobs, because they may have been fixed."""
        self.failed_at = -inf if self._has_work_left() else inf
        """The time of the first failure to examine, on the monotonic clock."""
        self.hurried_at = inf
        """The time at which a new failure has ended the jobs of a short campaign."""
        self.compares_versions = compares
        """If so, the other version may have the failure too, so the jobs must go on."""
        if self.untested != self.outcomes.find_untested_systems(self.campaign):
            self.outcomes.set_untested(self.campaign, self.untested)
        self.searches = bool(self.compares or plan.repositories or self.outcomes.bugs(self.campaign))
        """Whether the campaign needs time after shrinking: to find commits, or to confirm that older bugs are gone."""
        self.backlog = small_runs.Backlog()
        self._resume_shrinking(jobs)
        for key in self.outcomes.list_done_jobs(self.campaign):
            jobs.pop(key, None)
        self.left = len(jobs)
        """The number of jobs that can run, but have no result yet."""
        self.functions = Functions.load(plan.folder, self.campaign.id)
        self.avoidance = Avoidance()
        # Jobs that the user has listed must all run. On other machines, a seed may choose other faults.
        may_skip = plan.shares and self.run_jobs is pool.run_jobs
        self.queue = Queue([*jobs.values()], plan.shares, self.avoidance.count_skipped if may_skip else None)
        self.tally = Tally(
            total=inf if plan.shares else self.total,
            counts=self.outcomes.counts(self.campaign, final=True),
            now=time.monotonic(),
        )

    @cached_property
    def green_runs(self) -> GreenRuns:
        return GreenRuns.load(self.plan.folder, self.campaign.id)

    def _has_work_left(self) -> bool:
        """Whether an earlier command of this campaign has found a failure, or had no time to confirm a fix."""
        counts = self.outcomes.counts(self.campaign)
        has_failed = any(each.planted_bug is None and each.verdict is Valid.INVALID for each in counts)
        return has_failed or (not self.is_new and any(bug.unconfirmed for bug in self.shrunk_bugs))

    def _take_over(self, *, resume: bool) -> Campaign | None:
        """Saves what the last command has left behind. Returns the campaign to continue, if any."""
        if (last := self.outcomes.last()) is None:
            return None
        if last.finished is None or begun_jobs.list_keys(self.plan.folder):
            self._recover(last)
        if resume and last.revision != self.revision and _find_tested_revision(self.plan):
            self.close()
            raise UsageError(
                f"campaign {last.id} tested {last.revision}, but the code is now {self.revision}: "
                "leave out --resume to test the new code, or go back to the old code"
            )
        return last if resume else None

    def _recover(self, killed: Campaign) -> None:
        """Does what a killed command could not do: judges its running jobs, and groups its failures."""
        stored = {*self.outcomes.list_done_jobs(killed)}
        for done in begun_jobs.judge_all(self.plan.folder, _list_jobs(self.plan, killed.started)):
            if done.job.key not in stored:
                self.outcomes.record(killed, done)
        grouping.group_alike(self.outcomes, killed)

    def _resume_shrinking(self, jobs: Mapping[str, Job]) -> None:
        """Puts the failures of an interrupted command into the backlog."""
        shown = defaultdict[str | None, list[str]](list)
        for finding in self.outcomes.findings(self.campaign):
            shown[finding.run].append(finding.fingerprint)
        for row in self.outcomes.rows(self.campaign):
            # The stored path may come from a stranger, so use only its last parts.
            folder = self.plan.folder / run_name(row.folder or "")
            found = Result(verdict=row.verdict, message=row.message, path=str(folder), again=row.again)
            if row.job in jobs and row.folder and self.shrinking.covers(jobs[row.job].settings, found):
                self.backlog.add(jobs[row.job], folder, shown[row.folder], self.shrinking.muted)

    def results(self, show_progress: Callable[[str], None] = lambda progress: None) -> Generator[FinishedJob]:
        """Runs the remaining jobs.

        Stores each result before yielding it. Calls `show_progress` with the progress every second. Stops if a result cannot be
        stored.
        """
        if self.plan.budget_seconds is not None:
            self.end = (self.plan.began or time.monotonic()) + count_working_seconds(self.plan.budget_seconds)

        def watch(running: Sequence[Job], shrinking: Sequence[Job]) -> None:
            show_progress(self.tally.describe(running, time.monotonic(), self.end, shrinking=shrinking))

        try:
            with closing(
                self.run_jobs(
                    self.queue,
                    self.plan.workers,
                    runs=str(self.plan.folder),
                    attempts_max=1 + self.plan.file.retries,
                    go_on=lambda: time.monotonic() < self.jobs_end,
                    is_late=lambda: time.monotonic() >= self.search_start,
                    watch=watch,
                    again=self.plan.file.again,
                    branches=self.plan.file.branches,
                    backlog=self.backlog,
                    shrinking=self.shrinking,
                    seconds_left=lambda: self.search_start - time.monotonic(),
                    list_reached=self.functions.list_reached,
                )
            ) as running:
                yield from self._keep_all(running)
        except ClusterLost as problem:
            self.broken_off = str(problem)

    def judge_stopped_jobs(self) -> Iterator[FinishedJob]:
        """Stores and yields the results of the jobs that were still running when `results` ended."""
        if self.unsaved is None:
            yield from self._keep_all(begun_jobs.judge_all(self.plan.folder, self.jobs))

    def _keep_all(self, results: Iterator[FinishedJob]) -> Iterator[FinishedJob]:
        for done in map(self._without_folder, results):
            try:
                self._keep(done)
            except NotWritten as problem:
                self.broken_off, self.unsaved = str(problem), done
            yield done
            if self.unsaved:
                return

    @property
    def jobs_end(self) -> float:
        """The time after which no further job may start. After a failure, a part of the budget is reserved for
        examining it.
        """
        budget_seconds = self.plan.budget_seconds or 0
        last = self.end - (min(RESERVE * budget_seconds, CONFIRMING_SECONDS) if self.shrunk_bugs else 0)
        if self.plan.shrink_seconds == 0 and not self.compares:
            return last
        for_builds = min(BUILD_RESERVE * budget_seconds, BUILD_RESERVE_SECONDS) if self.plan.repository else 0
        reserve_seconds = max(RESERVE * budget_seconds, for_builds)
        return min(last, self.hurried_at, max(self.end - reserve_seconds, self.failed_at))

    @property
    def search_start(self) -> float:
        """The time at which running jobs are stopped, so that the search for causes can begin."""
        if self.end == inf or not self.searches:
            return self.end
        if self.shrinking.is_hurried:
            return self.jobs_end + (self.end - self.jobs_end) * SHORT_SHRINKING_SHARE
        return self.jobs_end + (self.end - self.jobs_end) * (1 / 6 if self.plan.repository else 1 / 2)

    def is_late(self) -> bool:
        """Returns whether the budget is spent, so that everything must end."""
        return time.monotonic() >= self.end

    def _without_folder(self, done: FinishedJob) -> FinishedJob:
        """Deletes the run folder of a failure if there are enough examples of it, and the seed has decided all its events."""
        result = done.result
        if result.folder is None or done.trace is None or result.verdict is not Valid.INVALID:
            return done
        had = small_runs.read_conditions(result.folder) or Conditions()
        kinds = [(word, *result.fingerprints) for word in ("", *had.words) if word not in had.tuning]
        self.folders.update(kinds)
        if min(self.folders[kind] for kind in kinds) <= FOLDERS_MAX:
            return done
        shutil.rmtree(result.folder, ignore_errors=True)
        return done.change_result(path=None)

    def _keep(self, done: FinishedJob) -> None:
        """Stores a result. If this machine cannot run the result's system, drops the remaining jobs of that system."""
        s, result = done.job.settings, done.result
        # In a cluster, a single machine may lack the image or engine, while the others can still run these jobs.
        permanent = self.run_jobs is pool.run_jobs and causes.is_permanent(result)
        stops = self.streaks.stops((s.system, s.world), causes.cause(result)) or permanent
        if stops:
            self.untested[s.system] = causes.reason(result.message)
            dropped = self.queue.drop(s.system, s.world)
            self.left -= dropped
            self.tally.total -= dropped
        try:
            self.outcomes.record(self.campaign, self.avoidance.add(done))
            if stops:
                self.outcomes.set_untested(self.campaign, self.untested)
        except sqlite3.OperationalError as problem:
            raise not_written(self.outcomes.path, problem) from None
        begun_jobs.forget(self.plan.folder, done.job.key)
        if done.result.message == begun_jobs.TOO_LATE:
            return
        self.green_runs.add(done)
        self.functions.add(done)
        self.left -= 1
        if Shrinking(planted=self.plan.planted).covers(s, result):
            self.failed_at = min(self.failed_at, time.monotonic())
            if self.shrinking.is_hurried and not self.compares_versions and self._is_new(result):
                self.hurried_at = min(self.hurried_at, time.monotonic())
        planted_bug = None if s.planted_bug == self.plan.planted else s.planted_bug
        self.tally.add("unfinished" if done.is_unfinished else result.verdict, planted_bug)
        if result.verdict is Valid.INVALID and planted_bug is None and result.folder:
            # Make the link `latest` point to the last failure that was not caused by a planted bug.
            with contextlib.suppress(OSError):
                point_latest(self.plan.folder, result.folder)

    def _is_new(self, result: Result) -> bool:
        """Whether a job has a symptom that is neither muted, nor that of a bug from an earlier campaign."""
        bugs = self.outcomes.bugs(self.campaign).values()
        old = (bug for bug in bugs if self.outcomes.since(bug).id < self.campaign.id)
        known = {name_symptom(each) for bug in old for each in (bug.failure, *bug.fingerprints)}
        return not {*map(name_symptom, result.fingerprints)} <= known | self.shrinking.muted

    def finish(self) -> bool:
        """Marks the campaign as finished if no job is left to run, or if its time is over.

        Returns whether the campaign is finished.
        """
        ended = self.left == 0 or time.monotonic() >= self.jobs_end
        if ended:
            try:
                self.outcomes.finish(self.campaign, now := _now())
                self.campaign = msgspec.structs.replace(self.campaign, finished=now)
            except sqlite3.OperationalError as problem:
                self.broken_off = str(not_written(self.outcomes.path, problem))
        return ended and not self.broken_off

    def close(self) -> None:
        self.outcomes.close()
        self.lock.close()


def count_working_seconds(budget_seconds: float) -> float:
    """Returns the part of a budget that is not kept for judging the last jobs, and for writing the results."""
    return budget_seconds - min(CLOSING_SHARE * budget_seconds, CLOSING_SECONDS)


def _find_tested_revision(plan: Plan) -> str | None:
    """Returns the revision of the database, or None if git does not know it."""
    if plan.repository:
        return plan.repository.revision()
    systems = {each.system for each in plan.configurations}
    if not systems.isdisjoint(OWN_SYSTEMS):
        return revision()
    return next(
        (find_revision(each.folder) for each in plugins.list_projects() if each.name in systems), None
    )


def _list_jobs(plan: Plan, started: str) -> dict[str, Job]:
    """The first new seed is the start time, so every campaign has different seeds."""
    return plan.jobs(int(datetime.fromisoformat(started).timestamp()))


def _plan_shrinking(plan: Plan) -> Shrinking:
    is_short = bool(plan.shares) and (plan.budget_seconds or inf) < SHORT_SECONDS
    return Shrinking(
        is_hurried=is_short and plan.repository is not None and plan.shrink_seconds is None,
        failure_seconds=plan.shrink_seconds,
        total_seconds=plan.budget_seconds and RESERVE * plan.budget_seconds,
        planted=plan.planted,
        muted=frozenset(
            name_symptom(each)
            for name, note in plan.notes.items()
            if note.muted or note.known_until
            for each in note.list_fingerprints(name)
        ),
    )


def _open_folder(plan: Plan) -> tuple[IO[bytes], Outcomes]:
    """Returns the lock of the campaign's folder, and its database."""
    try:
        plan.folder.mkdir(parents=True, exist_ok=True)
        held = lock(plan.folder)
    except OSError as problem:
        raise UsageError(
            f"cannot write {plan.folder}: {problem.strerror}: choose another folder with --runs"
        ) from None
    try:
        return held, Outcomes(plan.folder / DATABASE, plan.planted)
    except BaseException:
        held.close()
        raise


def lock(folder: Path) -> IO[bytes]:
    """Locks the campaign's folder.

    The lock is released when the returned file is closed or the process dies. Raises UsageError if another process
    has locked the folder.
    """
    # If another user has replaced the file with a pipe, O_NONBLOCK keeps `open` from waiting forever.
    flags = os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC
    file = os.fdopen(os.open(folder / LOCK, flags, 0o644), "wb")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        raise UsageError(
            f"another campaign is running in {folder}: wait until it has ended, or choose another folder with --runs"
        ) from None
    return file


def _now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
