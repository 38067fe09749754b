"""The loop of a campaign. Each phase gives tasks to the executor, and appends their answers to the log."""

from __future__ import annotations

import secrets
import subprocess
import time
from collections import Counter
from collections.abc import Collection
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import budget as shares
from sunder.harness.campaign import commits, hashes, render, small_runs
from sunder.harness.campaign.budget import Budget, Deadline, Turn
from sunder.harness.campaign.cluster import Cluster
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.job import Job, name_run
from sunder.harness.campaign.log import Log, NotWritten
from sunder.harness.campaign.planner import Planner
from sunder.harness.campaign.records import Hashes, Outcome, Recheck, SmallRun, Started
from sunder.harness.campaign.repository import Checkout, copy_repository, explain
from sunder.harness.campaign.triage import Summary, list_reports, triage
from sunder.harness.common import screen
from sunder.harness.common.cpu_clock import CpuShare
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import find_world
from sunder.harness.judging import run_files
from sunder.harness.reproduce.attempts import Repeater
from sunder.harness.reproduce.executor import STOPPED, Build, Executor, NoAnswer
from sunder.harness.results import environment
from sunder.harness.results.recording import discard_folder, point_latest
from sunder.harness.results.wording import join_items
from sunder.history.op import OWN_SYSTEMS
from sunder.history.stored import without_gc

SEEDS = 10**12
"""A campaign draws its first seed below this, so that two that start together do not repeat each other."""

FOLDERS_MAX = 20
"""The most run folders with the same symptoms, for each fault, option and log line. Each takes about 1 MB."""

REFRESH_SECONDS, REFRESH_SHARE = 10.0, 0.02
"""The summary and the page of a running campaign are renewed this often, but take at most this share of the time."""


class Campaign:
    """One command's work on a campaign: `begin`, `run`, and `conclude`."""

    def __init__(self, plan: Plan, log: Log, budget: Budget, cluster: Cluster | None = None) -> None:
        self.plan, self.log, self.budget = plan, log, budget
        self.build = Build(planted_bug=plan.planted)
        self.executor = Executor(plan.workers, cluster and cluster.list_workers, self._watch)
        self.hashes: dict[str, str] = {}
        self.summary: Summary
        self.planner: Planner
        self.has_work = False
        """Whether a failure waits to be shrunk or traced."""
        self._counts, self._folders, self._announced = Counter[Valid](), Counter[object](), set[object]()
        self._refresh_at, self._cpu = 0.0, CpuShare()

    def begin(self, *, resume: bool) -> bool:
        """Begins a new campaign, or continues the last one. Returns whether it is new.

        Raises UsageError if the last one has tested another build.
        """
        self._judge_begun_jobs()
        started = self.plan.describe(_now(), secrets.randbelow(SEEDS))
        self.hashes = hashes.hash_build(self.plan.configurations)
        if last := resume and self.log.select(Started):
            self._check_build(last[-1])
            started = replace(started, at=last[0].at, first_seed=last[0].first_seed)
        else:
            render.delete_summaries(self.plan.folder)
        self.log.append(started, begins_campaign=not last)
        self.log.append(Hashes(hashes=dict(self.hashes)))
        failpoints = Counter[str]()
        for each in (each for each in list_reports(self.log.records) if each.campaign < self.log.campaign):
            failpoints.update(each.failpoints)
        with without_gc():
            self.planner = Planner(self.plan, started.first_seed, self.log.select(Outcome), failpoints)
            self._counts.update(self._refresh().counts)
        return not last

    def _check_build(self, last: Started) -> None:
        then = {name: digest for each in self.log.select(Hashes) for name, digest in each.hashes.items()}
        changed = hashes.list_changes(then, self.hashes) if last.base == self.plan.base else ["the base"]
        options = {(each.system, each.options) for each in self.plan.configurations}
        if any((each.system, each.options) not in options for each in last.configurations.values()):
            changed.append("the database or its options")
        if changed:
            raise UsageError(
                f"{join_items(changed, 3)} changed after campaign {last.campaign} began: "
                "leave out --resume to test the new build, or go back to the old one"
            )
        self.hashes |= then

    def run(self) -> None:
        """Works until the budget is spent, or nothing is left to do. Raises MachineProblem if it cannot go on."""
        self._recheck(self.budget.take(shares.RECHECK))
        if self._list_backlog() and not self.plan.base:  # the user has resumed in order to finish this
            self._shrink(self.budget.take(shares.BACKLOG))
        while True:
            before = len(self.log.records)
            turn = self.budget.plan_turn(shrinks=self.plan.shrinks, traces=self.plan.traces)
            self._search(turn)
            if self._list_backlog():
                self._shrink(self.budget.take(turn.shrink_share))
            if self._list_untraced():
                self._trace(self.budget.end)
            is_refuted = self.plan.base and self.summary.verdict is Valid.INVALID
            if self.budget.end.has_passed() or is_refuted or len(self.log.records) == before:
                return

    # The phases

    def _recheck(self, end: Deadline) -> None:
        """Repeats the small runs of earlier campaigns. Those that have not passed since their last failure come first."""
        done = {each.run for each in self.log.select(Recheck) if each.passes is not None}
        entries = [e for e in self.summary.entries if e.example.small and not (e.is_seen or e.is_accepted)]
        for entry in sorted(entries, key=lambda each: not each.awaits_recheck):
            then = entry.example.job.settings
            alike = [s for s in self.plan.configurations if s.system == then.system]
            if entry.example.folder in done or not (alike and self._has_folder(entry)):
                continue
            own = configuration.own_settings(min(alike, key=lambda s: s.world != then.world))
            others = {each.failure.symptom for each in self.summary.entries if each is not entry}
            others.update(*(note.symptoms for note in self.plan.notes.values() if note.is_decision))
            repeater = self._make_repeater(entry, end)
            key = self.summary.started.at, sorted(self.hashes.items())
            if found := small_runs.recheck(entry, repeater, self.build, own, key, others):
                self.log.append(found)
                self._refresh()

    def _search(self, turn: Turn) -> None:
        """Runs jobs. A pull request examines each failure at once, because one that is new decides it."""

        def choose(full: Collection[str]) -> Job | None:
            is_due = turn.last_job.has_passed() or (self.plan.base and self.summary.red)
            if (is_due and self.has_work) or not (job := self.planner.choose(full)):
                return None
            self.log.begin(job := job.with_folder(self.plan.folder))
            return job

        def is_late() -> bool:
            return (turn.search if self.has_work else self.budget.end).has_passed()

        with closing(self.executor.run(choose, self.build, is_late)) as answers:
            for job, answer in answers:
                outcome = job.judge(answer)
                if self.planner.retry(job, outcome):
                    self._keep(job, replace(outcome, verdict=None, failures=()))
                else:
                    self._keep(job, outcome)
                    self.planner.add(outcome)
                    self._announce(job, outcome)
        self._refresh()

    def _shrink(self, end: Deadline) -> None:
        def choose(full: Collection[str]) -> small_runs.Shrink | None:
            busy = [each.failure for each in self.executor.running if isinstance(each, small_runs.Shrink)]
            backlog = [(e, run) for e, run in self._list_backlog() if not e.failure.is_among(busy)]
            others = sum(entry.needs is None for entry, _ in backlog[1:]) // (1 + len(busy))
            for entry, run in backlog:
                if run.job.settings.world not in full and run.job.seconds < end.seconds_left:
                    return small_runs.plan_turn(self.plan, entry, run, end.seconds_left, others)
            return None

        with closing(self.executor.run(choose, self.build, end.has_passed)) as answers:
            for task, answer in answers:
                if not isinstance(answer, NoAnswer):
                    self.log.append(answer)
                elif answer.cause != "stopped":
                    screen.note(f"the failure in {task.folder} could not be shrunk: {answer.message}")
                    self.log.append(SmallRun(job=name_run(task.folder), failure=task.failure))
                self._refresh()

    def _trace(self, end: Deadline) -> None:
        assert self.plan.repository is not None
        self._doubt_new_build()
        try:
            with copy_repository(self.plan.repository) as checkout:
                while not end.has_passed() and (entries := self._list_untraced()):
                    self._trace_first(entries, checkout, end)
                    red = self._refresh().red
                    if self.plan.base and any(each.trace and each.trace.commit for each in red):
                        break
            if checkout.is_restored:  # the same code may give other bytes
                self.hashes |= self._hash_users_build()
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
        job, latest = entry.example.job, environment.commit_of(self.summary.started.revision or "HEAD")
        own, latest = configuration.own_settings(job.settings), checkout.git("rev-parse", f"{latest}^0")
        tracer = commits.Tracer(self._make_repeater(entry, end), own, checkout, latest, base)
        suspects = {each.trace.commit for each in self.summary.entries if each.trace and each.trace.commit}
        self.log.append(tracer.trace(job.run, suspects))

    def _make_repeater(self, entry: Entry, end: Deadline) -> Repeater:
        self.budget.tell(f"repeating {entry.id}")
        run = self.plan.folder / entry.example.folder
        return Repeater(self.executor, run, entry.failure, end.has_passed, self.budget.tell)

    def _has_folder(self, entry: Entry) -> bool:
        return (self.plan.folder / entry.example.folder / run_files.SETTINGS).is_file()

    def _list_backlog(self) -> list[tuple[Entry, small_runs.Run]]:
        if not self.plan.shrinks:
            return []
        backlog = small_runs.list_backlog(self.summary.entries, self.log.select(SmallRun))
        # A pull request gets one small run of each entry, and needs its time for the comparison.
        return [each for each in backlog if not (self.plan.base and each[0].example.small)]

    def _list_untraced(self) -> list[Entry]:
        """Returns the entries that other commits can say more about. Failures come before reasons for being unknown."""
        if not (self.plan.traces and (repository := self.plan.repository)):
            return []
        kinds = (Valid.INVALID, Valid.UNKNOWN) if self.plan.base else (Valid.INVALID,)
        entries = (e for e in self.summary.entries if e.runs and e.verdict in kinds and not e.is_excused)
        untraced = (each for each in entries if not (each.trace and each.trace.is_complete))
        return [
            each for each in untraced if repository.covers(each.failure.system) and self._has_folder(each)
        ]

    # Outcomes

    def _judge_begun_jobs(self) -> None:
        """Judges the jobs that were running when a command was stopped or killed."""
        for job in self.log.list_begun():
            here = replace(job, folder=str(self.plan.folder / name_run(job.folder)))
            with suppress(NotWritten):  # the next job may have a proof
                self._keep(job, here.judge(STOPPED))

    def _keep(self, job: Job, outcome: Outcome) -> None:
        """Appends an outcome. Deletes its folder if there are enough like it, and its seed gives the same run."""
        folder, s = Path(job.folder), outcome.settings
        if outcome.failures and find_world(s.world).deterministic:
            symptoms = frozenset(failure.symptom for failure, _ in outcome.failures)
            kinds = [(symptoms, each) for each in ("", *outcome.conditions.words, *outcome.lines)]
            self._folders.update(kinds)
            if min(self._folders[each] for each in kinds) > FOLDERS_MAX:
                outcome = replace(outcome, run="")
        self.log.append(outcome, job=job)
        if new := hashes.hash_inputs(each for each in outcome.inputs if each not in self.hashes):
            self.hashes |= new
            self.log.append(Hashes(hashes=new))
        with suppress(OSError):
            if not outcome.run:
                discard_folder(folder)
            elif outcome.verdict is Valid.INVALID:
                point_latest(self.plan.folder, self.plan.folder / outcome.run)

    def _announce(self, job: Job, outcome: Outcome) -> None:
        """Prints each kind of failure when it first occurs. It is then in the summaries, even if the campaign is killed."""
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
        if named := [str(each) for each in running if isinstance(each, Job | small_runs.Shrink)]:
            counts = ", ".join(f"{jobs:,} {verdict}" for verdict, jobs in self._counts.items())
            left = f"{self.planner.left:,} to run" if self.planner.left else ""
            self.budget.tell("; ".join(filter(None, (counts, left, join_items(named, 1)))))
        if time.monotonic() >= self._refresh_at:
            self._refresh()
            self._cpu.measure(sum(find_world(each.settings.world).deterministic for each in running))
            if CpuShare not in self._announced and (delay := self._cpu.explain_delay()):
                self._announced.add(CpuShare)
                screen.note(delay)

    def _refresh(self) -> Summary:
        began = time.monotonic()
        self.summary = triage(self.plan.folder, self.log.records, self.plan.notes)
        self.has_work = bool(self._list_backlog() or self._list_untraced())
        render.write_progress(self.plan, self.summary, self.budget.describe())
        ended = time.monotonic()
        self._refresh_at = ended + max(REFRESH_SECONDS, (ended - began) / REFRESH_SHARE)
        return self.summary

    # The end

    def conclude(self, ended_early: str = "") -> Summary:
        """Judges the jobs that were stopped. Then writes, posts and returns the summary, also if the disk is full."""
        self.budget.tell("writing the results")
        self.executor.close()
        with suppress(NotWritten):
            self._judge_begun_jobs()
        with suppress(NotWritten):
            if ended_early:
                self.log.append(replace(self.summary.started, doubt=f"it has ended early: {ended_early}"))
            else:
                self._doubt_new_build()
        summary = self.summary = triage(self.plan.folder, self.log.records, self.plan.notes)
        with suppress(NotWritten):
            self.log.append(render.make_report(summary, _now()))
        render.write_results(self.plan, summary, self.log.records)
        return summary

    def _doubt_new_build(self) -> None:
        """Notes what has changed while the jobs ran. Such a campaign cannot be resumed."""
        now = self._hash_users_build()
        if changed := [name for name, digest in now.items() if self.hashes.get(name, digest) != digest]:
            doubt = f"{join_items(changed, 3)} changed while it ran, so start a new one"
            self.log.append(Hashes(hashes=dict.fromkeys(changed, "several")))
            self.log.append(replace(self.summary.started, doubt=doubt))

    def _hash_users_build(self) -> dict[str, str]:
        return hashes.hash_build(each for each in self.plan.configurations if each.system not in OWN_SYSTEMS)


def _now() -> datetime:
    return datetime.now(UTC)
