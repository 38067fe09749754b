"""The loop of a campaign. Each phase gives tasks to the executor, and appends their answers to the log."""

import secrets
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from math import inf
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import budget as shares
from sunder.harness.campaign import (
    commits,
    evidence,
    hashes,
    regression_commits,
    render,
    saved_secrets,
    self_test,
    small_runs,
    text_workloads,
)
from sunder.harness.campaign.budget import Budget, Deadline, Turn
from sunder.harness.campaign.cluster.workers import Cluster
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.disk_budget import DiskBudget
from sunder.harness.campaign.entries import Entry, Run, list_entries, list_reports, select
from sunder.harness.campaign.job import Job, copy_sighting, name_run
from sunder.harness.campaign.log import Log, NotWritten
from sunder.harness.campaign.open_failures import OpenFailure
from sunder.harness.campaign.planner import Planner
from sunder.harness.campaign.records import (
    Closed,
    Hashes,
    Outcome,
    Recheck,
    Regression,
    Reported,
    Reverted,
    SmallRun,
    Started,
    State,
    Trace,
)
from sunder.harness.campaign.repository import Checkout, copy_repository, explain
from sunder.harness.campaign.source import Source
from sunder.harness.campaign.triage import Summary, triage
from sunder.harness.common import screen
from sunder.harness.common.cpu_clock import CpuShare
from sunder.harness.common.errors import UsageError
from sunder.harness.common.wording import join_items
from sunder.harness.config import configuration
from sunder.harness.config.registry import find_world
from sunder.harness.judging import run_files
from sunder.harness.reproduce.attempts import Repeater
from sunder.harness.reproduce.executor import STOPPED, Build, Executor, NoAnswer
from sunder.harness.reproduce.other_failures import list_attempts
from sunder.harness.results import environment
from sunder.harness.results.recording import discard_folder, point_latest
from sunder.history.stored import without_gc

SEEDS = 10**12
"""A campaign draws its first seed below this, so that two that start together do not repeat each other."""

FOLDERS_MAX = 20
"""How many run folders to keep with the same symptoms, counted separately for each fault, option and log line.

A folder takes about 1 MB.
"""

REFRESH_SECONDS, REFRESH_SHARE = 10.0, 0.02
"""The summary and the page of a running campaign are renewed this often, but take at most this share of the time."""


class Campaign:
    """One command's work on a campaign: `begin`, `run`, and `conclude`."""

    def __init__(self, plan: Plan, log: Log, budget: Budget, cluster: Cluster | None = None) -> None:
        self.plan, self.log, self.budget = plan, log, budget
        self.build = Build(planted_bug=plan.planted)
        self.executor = Executor(plan.workers, cluster and cluster.list_workers, self._watch)
        self.disk = DiskBudget(plan, log)
        self.identity: hashes.Identity
        self.summary: Summary
        self.planner: Planner
        self.self_test: self_test.SelfTest
        self.has_work = False
        """Whether a failure waits to be shrunk or traced, and may take time from the search."""
        self._is_resumed, self._trace_seconds, self._rechecked = False, 0.0, set[str]()
        self._counts, self._folders, self._announced = Counter[Valid](), Counter[object](), set[object]()
        self._refresh_at, self._cpu = 0.0, CpuShare()
        self._owes_text_trial = bool(plan.shares)

    def begin(self, source: Source | None, *, resume: bool) -> bool:
        """Begins a new campaign, or continues the last one. Returns whether it is new. `source` is that of its build command.

        Raises UsageError if the last one has tested another build.
        """
        evidence.restore_copies(self.log)
        saved_secrets.add_secrets(self.plan.configurations, self.log.records)
        self._judge_begun_jobs()
        self.log.records = saved_secrets.restore(self.log.records, self.plan.configurations)
        started = self.plan.describe(_now(), secrets.randbelow(SEEDS))
        started = replace(started, self_test=(sabotages := self_test.make_plan(self.plan)))
        self.identity = hashes.Identity(self.plan.configurations, source)
        if (last := self.log.select(Started)) and resume:
            self._check_build(last[-1])
            started = replace(started, at=last[0].at, first_seed=last[0].first_seed)
        elif last and (last[-1].state == "running" or not self.log.select(Reported)):
            self.log.append(replace(last[-1], state="killed"))
            self._report()
        self._is_resumed = bool(last and resume)
        self.log.append(started, begins_campaign=not self._is_resumed)
        for record in self.identity.records:
            self.log.append(record)
        failpoints = Counter[str]()
        for each in (each for each in list_reports(self.log.records) if each.campaign < self.log.campaign):
            failpoints.update(each.failpoints)
        with without_gc():
            self.planner = Planner(self.plan, started.first_seed, self.log.select(Outcome), failpoints)
            self.self_test = self_test.SelfTest(self.plan, sabotages, self.log)
            self._counts.update(self._refresh().counts)
            self._remember(last[0].at if last else started.at)
        self._trace_seconds = self._allow_tracing()
        return not self._is_resumed

    def _remember(self, since: datetime) -> None:
        """Catches up with earlier commands.

        Hashes the files that the runs of open failures have read. Then adds to the log any new failures in the attempts
        that other commands have saved after `since`.
        """
        nights = {each.last_seen.campaign for each in self.summary.unmerged if each.needs_recheck}
        earlier = (each for each in select(self.log.records, Hashes) if each.campaign in nights)
        self._hash_inputs({name for each in earlier for name in each.hashes})
        for entry in list_entries(self.log.records, self.plan.notes):
            for run in (run for run in entry.all_runs if run.job.run):
                for folder in {run.job.run, run.folder}:
                    for attempt in list_attempts(self.plan.folder / folder, since):
                        self._notice(run.job, attempt, "the build of an earlier command")
        self.disk.begin()
        self._refresh()

    def _allow_tracing(self) -> float:
        """Returns how many seconds may be spent on other commits.

        A first campaign gets none if the previous commit has no test yet, because its failures are then probably older
        than the test.
        """
        if not (self.plan.traces and self.plan.repository):
            return 0
        if self._is_first and not self.plan.repository.has_older_test():
            return 0
        return self.budget.allow_tracing(is_first=self._is_first)

    @property
    def _is_first(self) -> bool:
        """Whether this is the first campaign, so that its failures may all be old.

        It is then more useful to shrink them than to look for the commits that caused them.
        """
        return self.summary.previous is None and not (self._is_resumed or self.plan.base)

    def _check_build(self, last: Started) -> None:
        then = self.log.select(Hashes)
        changed = self.identity.list_changes_since(then) if last.base == self.plan.base else ["the base"]
        options = {(each.system, each.options) for each in self.plan.configurations}
        if any((each.system, each.options) not in options for each in last.configurations.values()):
            changed.append("the database or its options")
        if changed:
            render.withdraw_results(self.plan.folder)  # they are not about this build
            raise UsageError(
                f"{join_items(changed, 3)} changed after campaign {last.campaign} began: "
                "leave out --resume to test the new build, or go back to the old one"
            )

    def run(self) -> None:
        """Works until the budget is spent, or nothing is left to do. Raises MachineProblem if it cannot go on."""
        self._recheck(self.budget.take(shares.RECHECK))
        # The user has resumed in order to finish the shrinking and tracing.
        if self._is_resumed and not self.plan.base:
            self._shrink(end := self.budget.take(shares.BACKLOG), end)
            self._trace(self.budget.take(shares.BACKLOG))
        while True:
            before = len(self.log.records)
            turn = self.budget.plan_turn(shrinks=self.plan.shrinks, trace_seconds=self._trace_seconds)
            self._search(turn)
            self._try_base(self.budget.end)
            self._shrink(self.budget.take(1 if self._is_first else turn.shrink_share), self.budget.end)
            self._trace(
                self.budget.end if self._may_trace_on() else self.budget.take_seconds(self._trace_seconds)
            )
            self._recheck(self.budget.take(shares.RECHECK if self.planner.has_jobs else 1))
            is_refuted = self.plan.base and self.summary.verdict is Valid.INVALID
            if self.budget.end.has_passed() or is_refuted or len(self.log.records) == before:
                return

    # The phases

    def _recheck(self, end: Deadline) -> None:
        """Repeats the runs of the open failures that this build has not shown. Then tries to prove them fixed."""
        self._rechecked |= {each.run for each in self.log.select(Recheck) if each.passes is not None}
        while entry := next(
            (e for e in self._list_unproved() if e.example.folder not in self._rechecked), None
        ):
            if not self._examine(entry, end, OpenFailure.recheck):
                return
            self._rechecked.add(entry.example.folder)

        def compare(checkout: Checkout) -> bool:
            return self._examine(self._list_uncertain()[0], end, lambda each: each.compare(checkout))

        self._test_commits(self._list_uncertain, compare, end)
        if any(each.example.folder not in self._rechecked for each in self._list_unproved()):
            self._recheck(end)  # a fix has laid open the other failures of its runs

    def _examine(
        self, entry: Entry, end: Deadline, step: Callable[[OpenFailure], Recheck | Closed | None]
    ) -> bool:
        """Appends what a step finds out about an open failure. Returns False if the time was too short."""
        then = entry.example.job.settings
        alike = (s for s in self.plan.configurations if s.system == then.system)
        failure = OpenFailure(
            entry,
            self.summary,
            self._make_repeater(entry, entry.example, end),
            self.plan.repository,
            self.build,
            configuration.own_settings(min(alike, key=lambda s: s.world != then.world)),
            self.summary.started.at,
        )
        try:
            found = step(failure)
        except UsageError as problem:  # its folder is gone, damaged, or from another release
            doubt = "its run cannot be repeated"
            found = Recheck(run=entry.example.folder, passes=None, message=str(problem), doubt=doubt)
        if found:
            self.log.append(found)
            self._refresh()
        return bool(found)

    def _search(self, turn: Turn) -> None:
        """Runs jobs.

        For a pull request, the search pauses at each failure to examine it, because a single new failure decides the
        verdict.
        """

        def choose(full: Collection[str]) -> Job | None:
            is_due = turn.last_job.has_passed() or (self.plan.base and self.summary.red)
            if is_due and self.has_work:
                return None
            if sabotaged := self.self_test.choose(full):
                return sabotaged
            if not (job := self.planner.choose(full)):
                return None
            if self._owes_text_trial and text_workloads.needs_trial(job.settings):
                self._try_text()
                if job.configuration not in self.plan.labelled:
                    return choose(full)
            self.log.begin(job := job.with_folder(self.plan.folder))
            return job

        def is_late() -> bool:
            return (self.has_work and turn.search.has_passed()) or self._search_end.has_passed()

        with closing(self.executor.run(choose, self.build, is_late)) as answers:
            for job, answer in answers:
                if isinstance(job, self_test.SabotagedJob):
                    self.self_test.keep(job, answer)
                    continue
                outcome = job.judge(answer)
                self._hash_inputs(outcome.inputs)
                if self.planner.retry(job, outcome):
                    self._keep(job, replace(outcome, verdict=None, failures=()))
                else:
                    self._keep(job, outcome)
                    self.planner.add(outcome)
                    self.self_test.add(outcome)
                    self._announce(job, outcome)
        self._refresh()

    def _try_text(self) -> None:
        """Drops the workloads whose text the database cannot store. This costs a run, so it waits until one has its turn."""
        self._owes_text_trial, seconds = False, self.budget.take(shares.PREPARE).seconds_left
        self.plan = plan = text_workloads.leave_out_unfit(self.plan, seconds, screen.note)
        self.planner.narrow(plan)
        self.self_test.narrow(plan)
        last = self.log.select(Started)[-1]
        self.log.append(replace(last, configurations=plan.labelled, omitted=plan.omitted))

    @property
    def _search_end(self) -> Deadline:
        return self.budget.leave_for_base(self.planner.longest_seconds) if self.plan.base else self.budget.end

    def _shrink(self, own_end: Deadline, latest_end: Deadline) -> None:
        """Shrinks failed runs until `own_end`, or until `latest_end` while no failure is ready to be traced to its commit.

        Once one run of a bug is shrunk, its other runs are not shrunk until the bug has been traced.
        """
        began, jobs, end = _now(), dict[str, Outcome](), latest_end

        def choose(full: Collection[str]) -> small_runs.Shrink | None:
            nonlocal end
            busy = [each.failure for each in self.executor.running if isinstance(each, small_runs.Shrink)]
            traces = self._trace_seconds > 0 and bool(self._list_affordable())
            waiting = ((e, run) for e, run in self._list_backlog() if not (traces and e.needs))
            backlog = [(e, run) for e, run in waiting if not e.failure.is_among(busy)]
            others = sum(entry.needs is None for entry, _ in backlog[1:]) // (1 + len(busy))
            left = (limit := own_end if traces else latest_end).seconds_left
            for entry, run in backlog:
                if run.job.settings.world not in full and small_runs.estimate_attempt(run) < left:
                    jobs[run.job.run], end = run.job, Deadline(max(limit.at, end.at if busy else 0))
                    return small_runs.plan_turn(self.plan, entry, run, left, others, self._list_known())
            return None

        def is_late() -> bool:
            return end.has_passed()

        with closing(self.executor.run(choose, self.build, is_late)) as answers:
            for task, answer in answers:
                if not isinstance(answer, NoAnswer):
                    self.log.append(answer)
                elif answer.cause != "stopped":
                    screen.note(f"the failure in {task.folder} could not be shrunk: {answer.message}")
                    self.log.append(SmallRun(job=name_run(task.folder), failure=task.failure))
                for attempt in list_attempts(Path(task.folder), began):
                    self._notice(jobs[name_run(task.folder)], attempt, "")
                self._refresh()

    def _try_base(self, end: Deadline) -> None:
        """Repeats the failed runs of a pull request on its base commit, before any time is spent on shrinking them."""

        def step(checkout: Checkout) -> bool:
            entry, run = self._list_untried()[0]
            tracer = self._make_tracer(entry, run._replace(small=None), checkout, end)
            waiting = [e for e in self._list_traceable(Valid.INVALID) if commits.waits_for_base(e, run.job)]
            for trace in (traces := tracer.try_base(run.job.run, waiting)):
                self.log.append(trace)
            return bool(traces)

        self._test_commits(self._list_untried, step, end)

    def _trace(self, end: Deadline) -> None:
        def step(checkout: Checkout) -> bool:
            self._trace_first(self._list_affordable(), checkout, end)
            return not (self.plan.base and any(each.commit for each in self._refresh().red))

        def revert(checkout: Checkout) -> bool:
            entry, run = self._list_unreverted()[0]
            assert entry.commit is not None, entry
            if found := self._make_tracer(entry, run, checkout, end).revert(run, entry.commit.id):
                self.log.append(found)
            return bool(found)

        def compare(checkout: Checkout) -> bool:
            worse, tell = self._list_uncompared()[0], self.budget.tell
            self.log.append(
                regression_commits.compare(worse, self.summary, checkout, self.executor, end.has_passed, tell)
            )
            return True

        began = time.monotonic()
        self._test_commits(self._list_affordable, step, end)
        self._test_commits(self._list_unreverted, revert, end)
        self._test_commits(self._list_uncompared, compare, end)
        self._trace_seconds -= 0 if self.plan.base else time.monotonic() - began
        self._refresh()

    def _may_trace_on(self) -> bool:
        """Whether testing other commits may use all the remaining time.

        It may if no jobs are left, or for a pull request, whose verdict depends on the result.
        """
        return bool(self.plan.base) or not self.planner.has_jobs

    def _test_commits(
        self, list_work: Callable[[], Sequence[object]], step: Callable[[Checkout], bool], end: Deadline
    ) -> None:
        """Calls `step` repeatedly with a copy of the repository.

        Stops when there is no work or no time left, or when `step` returns False.
        """
        if end.has_passed() or not (self.plan.repository and list_work()):
            return
        self._doubt_new_build()
        try:
            with copy_repository(self.plan.repository) as checkout:
                while not end.has_passed() and list_work() and step(checkout):
                    self._refresh()
            if checkout.is_restored:  # rebuilding the same code may give a binary with another hash
                self.identity.accept_rebuild()
        except subprocess.CalledProcessError as problem:
            screen.note(f"no earlier commit can be tested: {explain(problem)}")
            self.plan = replace(self.plan, repository=None)

    def _trace_first(self, entries: list[Entry], checkout: Checkout, end: Deadline) -> None:
        entry, base = entries[0], self.plan.base
        if entry.is_reason:
            self.budget.tell("running jobs on the base, to see whether they stay unknown too")
            reasons = [each for each in entries if each.is_reason]
            for trace in commits.look_for_reasons(reasons, self.executor, checkout, base, end.has_passed):
                self.log.append(trace)
            return
        suspects = {each.commit for each in self.summary.unmerged if each.commit}
        tracer = self._make_tracer(entry, entry.example, checkout, end)
        if not tracer.innocent or entry.example.fails_without_innocent:
            self.log.append(tracer.trace(entry.example.job.run, suspects))
        elif found := tracer.revert(entry.example):
            self.log.append(found)

    def _make_tracer(self, entry: Entry, run: Run, checkout: Checkout, end: Deadline) -> commits.Tracer:
        latest = environment.commit_of(self.summary.started.revision or "HEAD")
        own, latest = configuration.own_settings(run.job.settings), checkout.git("rev-parse", f"{latest}^0")
        shown = {symptom for each in self.log.select(Trace) for symptom in each.base_symptoms}
        repeater = self._make_repeater(entry, run, end)
        return commits.Tracer(repeater, own, checkout, latest, self.plan.base, shown, run.innocent_commits)

    def _make_repeater(self, entry: Entry, run: Run, end: Deadline) -> Repeater:
        self.budget.tell(f"repeating {entry.id}")
        folder, notice = self.plan.folder / run.folder, partial(self._notice, run.job)
        known = self._list_known()
        return Repeater(self.executor, folder, entry.failure, end.has_passed, self.budget.tell, known, notice)

    def _has_folder(self, run: Run) -> bool:
        return (self.plan.folder / run.folder / run_files.SETTINGS).is_file()

    def _list_unproved(self) -> list[Entry]:
        return [each for each in self.summary.unmerged if self.summary.is_unproved(each)]

    def _list_uncertain(self) -> list[Entry]:
        """Returns the open failures whose run has not failed in this campaign, and for which builds can be compared."""
        return [
            each
            for each in self._list_unproved()
            if each.recheck and each.recheck.campaign == self.log.campaign and not each.recheck.doubt
        ]

    def _list_backlog(self) -> list[tuple[Entry, small_runs.Run]]:
        if not self.plan.shrinks:
            return []
        backlog = small_runs.list_backlog(self.summary, self.log.select(SmallRun))
        return [(entry, run) for entry, run in backlog if self._has_folder(run)]

    def _list_untried(self) -> list[tuple[Entry, Run]]:
        """Returns the runs that the base should repeat, the most urgent first."""
        entries = self._list_traceable(Valid.INVALID) if self.plan.base else ()
        return [(each, run) for each in entries if (run := commits.choose_run_for_base(each))]

    def _list_unreverted(self) -> list[tuple[Entry, Run]]:
        """Returns the runs to repeat without the commit that has caused their entry, also if that is muted."""
        entries = self.summary.unmerged if self.plan.traces and not self.plan.base else ()
        tried, seconds = self.log.select(Reverted), self.budget.end.seconds_left
        runs = ((each, commits.choose_run_to_revert(each, tried, seconds)) for each in entries)
        return [(entry, run) for entry, run in runs if run]

    def _list_untraced(self) -> list[Entry]:
        """Returns the entries that are not yet fully traced on other commits.

        Failures come first. For a pull request, the reasons why jobs were unknown follow.
        """
        reasons = self._list_traceable(Valid.UNKNOWN) if self.plan.base else []
        entries = [*self._list_traceable(Valid.INVALID), *reasons]
        return [each for each in entries if not (each.trace and each.trace.is_complete)]

    def _list_affordable(self) -> list[Entry]:
        """Returns the untraced entries that can be traced in the remaining time, because their run is shrunk or short enough.

        For a pull request, returns all of them, because its verdict depends on them.
        """
        seconds = inf if self.plan.base else self.budget.end.seconds_left / commits.ATTEMPTS_MIN
        return [e for e in self._list_untraced() if e.example.small or e.example.job.seconds < seconds]

    def _list_uncompared(self) -> list[Regression]:
        """Returns the figures that are or may be worse, and that can be measured on other commits in the remaining time."""
        if not (self.plan.traces and self.plan.repository):
            return []
        return regression_commits.list_waiting(
            self.summary, self.plan.repository, self.budget.end.seconds_left
        )

    def _list_traceable(self, verdict: Valid) -> list[Entry]:
        if not (self.plan.traces and (repository := self.plan.repository)):
            return []
        entries = (each for each in self.summary.unmerged if each.is_present and not each.is_excused)
        own = (e for e in entries if e.example.job.verdict is verdict and repository.covers(e.failure.system))
        return [each for each in own if self._has_folder(each.example)]

    @property
    def is_untraced(self) -> bool:
        return bool(self._list_untraced())

    # Outcomes

    def _list_known(self) -> frozenset[str]:
        """Returns the symptoms that this build is known to have."""
        present = (each for each in self.summary.unmerged if each.is_present and each.is_failure)
        return frozenset(failure.symptom for each in present for failure in (each.failure, *each.also))

    def _notice(self, job: Outcome, attempt: Path, build: str) -> None:
        """Appends a saved attempt to the log if it shows a new failure.

        `build` is empty if the attempt ran on the build under test. On another build, a failure counts as new only if
        no run in the log has shown it, and no fix has ended it. Another built-in store may fail only because it does not fit.
        """
        if build and self.plan.repository and self.plan.repository.is_own:
            return
        known = self._list_known()
        if build:
            runs = (each for each in self.log.records if isinstance(each, Outcome))
            runs = (each for each in runs if each.campaign == self.log.campaign or not self.plan.base)
            known |= {failure.symptom for each in runs for failure, _ in each.failures}
            known = known.union(*(each.symptoms or () for each in select(self.log.records, Closed)))
        try:
            sighting = copy_sighting(attempt, job, known, self.plan.folder)
        except OSError as problem:
            raise NotWritten(f"cannot copy {attempt} ({problem}): free some disk space") from None
        if sighting:
            self.log.append(replace(sighting, build=build))
            screen.note(f"invalid: an attempt on {build or 'this build'}: {sighting.message}")
            self._refresh()

    def _hash_inputs(self, names: Iterable[str]) -> None:
        if record := self.identity.add_inputs(names):
            self.log.append(record)

    def _judge_begun_jobs(self) -> None:
        """Judges the jobs that were running when a command was stopped or killed."""
        for job in self.log.list_begun():
            here = replace(job, folder=str(self.plan.folder / name_run(job.folder)))
            with suppress(NotWritten):  # go on, because the next job may have proved a failure
                self._keep(job, here.judge(STOPPED))
        self_test.judge_begun_jobs(self.log)

    def _keep(self, job: Job, outcome: Outcome) -> None:
        """Appends an outcome to the log.

        Deletes the run folder of a failure if enough similar folders are kept, and its world is deterministic, so that
        the seed can reproduce it.
        """
        folder, s = Path(job.folder), outcome.settings
        if outcome.failures and find_world(s.world).deterministic:
            symptoms = frozenset(failure.symptom for failure, _ in outcome.failures)
            kinds = [(symptoms, each) for each in ("", *outcome.conditions.words, *outcome.lines)]
            self._folders.update(kinds)
            if min(self._folders[each] for each in kinds) > FOLDERS_MAX:
                outcome = replace(outcome, run="")
        self.log.append(outcome, job=job)
        with suppress(OSError):
            if not outcome.run:
                discard_folder(folder)
            elif outcome.verdict is Valid.INVALID:
                point_latest(self.plan.folder, self.plan.folder / outcome.run)

    def _announce(self, job: Job, outcome: Outcome) -> None:
        """Prints each kind of failure when it first occurs.

        Also rewrites the summaries at once, so that they list the failure even if the campaign is killed.
        """
        assert outcome.verdict is not None
        self._counts[outcome.verdict] += 1
        shown = outcome.failures if outcome.verdict is Valid.INVALID else outcome.failures[:1]
        kinds = {failure.symptom for failure, _ in shown}
        if not kinds <= self._announced:
            self._announced |= kinds
            screen.note(f"{outcome.verdict}: {job}: {outcome.message}")
            self._refresh()

    def _watch(self) -> None:
        running = self.executor.running
        own = (
            each for each in running if isinstance(each, Job)
        )  # those on other commits are no part of the search
        jobs = sum(bool(each.configuration) or isinstance(each, self_test.SabotagedJob) for each in own)
        ended = self._counts.total()
        counts = [*self._counts.items(), ("to run", self.planner.left)]
        self.budget.counts = ", ".join(f"{number:,} {word}" for word, number in counts if number)
        self.budget.done_share = 0 if self.plan.shares else ended / max(1, ended + jobs + self.planner.left)
        self.budget.list_rows = self.executor.list_rows
        if jobs or any(isinstance(each, small_runs.Shrink) for each in running):
            self.budget.tell("searching" if jobs else "shrinking")
        has_cleaned = self.disk.watch(each.folder for each in running)
        if has_cleaned or time.monotonic() >= self._refresh_at:
            self._refresh()
            self._cpu.measure(sum(find_world(each.settings.world).deterministic for each in running))
            if CpuShare not in self._announced and (delay := self._cpu.explain_delay()):
                self._announced.add(CpuShare)
                screen.note(delay)

    def _refresh(self) -> Summary:
        began = time.monotonic()
        self.summary = triage(self.plan.folder, self.log.records, self.plan.notes, _now())
        traces = self._list_untried() or (
            self._trace_seconds > 0
            and (self._list_affordable() or self._list_unreverted() or self._list_uncompared())
        )
        self.has_work = bool(self._list_backlog() or traces)
        render.write_progress(self.plan, self.summary, self.budget.describe())
        ended = time.monotonic()
        self._refresh_at = ended + max(REFRESH_SECONDS, (ended - began) / REFRESH_SHARE)
        return self.summary

    # The end

    def conclude(self, state: State = "ended", why: str = "") -> Summary:
        """Judges the jobs that were stopped. Then writes, posts and returns the summary, also if the disk is full."""
        self.budget.tell("writing the results")
        self.executor.close()
        with suppress(NotWritten):
            self._judge_begun_jobs()
        with suppress(NotWritten):
            if not why:
                self._doubt_new_build()
        with suppress(NotWritten):
            last = self.log.select(Started)[-1]
            doubt = f"it has ended early: {why}" if why else last.doubt
            self.log.append(replace(last, state=state, doubt=doubt, deleted=self.disk.describe_deleted()))
        summary = self._report()
        self.disk.end()
        return summary

    def _report(self) -> Summary:
        before = self.log.records[:]
        with without_gc():
            self.summary = triage(self.plan.folder, before, self.plan.notes, _now())
            with suppress(NotWritten):
                self.log.append(self.summary.report)
            render.write_results(self.plan, self.summary, before)
        return self.summary

    def _doubt_new_build(self) -> None:
        """Checks whether the user's build has changed while the jobs ran, and if so records that in the log.

        Such a campaign cannot be valid, and cannot be resumed.
        """
        if changed := self.identity.list_replaced():
            doubt = f"{join_items(changed, 3)} changed while it ran, so start a new one"
            self.log.append(Hashes(hashes=dict.fromkeys(changed, hashes.SEVERAL)))
            self.log.append(replace(self.summary.started, doubt=doubt))


def _now() -> datetime:
    return datetime.now(UTC)
