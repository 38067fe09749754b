"""Runs the same jobs on several commits: to confirm a worse figure, and to find the commit that caused it.

The jobs have the settings of the campaign's worst jobs, but new seeds, because the old seeds were chosen for their bad
values. Both commits run now, with the same settings, so neither a changed test nor a slower machine explains a difference.
The bisection only asks whether a commit's values are nearer to the good or to the bad ones. So a commit is called guilty
only if further jobs are clearly worse on it than on its parent.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from math import log
from typing import NamedTuple

from msgspec.structs import replace

from sunder.harness.campaign import commits, old_stores
from sunder.harness.campaign.figures import find_measure, measure_job
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.records import Comparison, Outcome, Regression
from sunder.harness.campaign.regressions import FACTOR_MIN, rank_jobs
from sunder.harness.campaign.repository import UNUSABLE, Checkout, Repository, explain
from sunder.harness.campaign.significance import compare_pairs
from sunder.harness.campaign.triage import Summary
from sunder.harness.common import scratch
from sunder.harness.common.build_command import BuildFailed
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import SEED_MAX, Settings
from sunder.harness.reproduce.executor import Executor
from sunder.harness.results.environment import commit_of
from sunder.history.plural import count

CHECKPOINTS, RISK = (6, 12, 24), 0.005
"""Two commits are compared after this many jobs each, with this accepted probability of a wrong answer."""

SECOND_JOBS, PROOF_JOBS = CHECKPOINTS[-1], 2 * CHECKPOINTS[-1]
"""The numbers of the first jobs of a repeated comparison, and of the final proof. Each needs jobs of its own."""

BISECTION_JOBS = 8
"""The bisection runs only this many jobs on a commit: those with the greatest rise."""

SAMPLE_JOBS = 2
"""In a deterministic world, most commits change no run at all. This many jobs are enough to see that."""

CAMPAIGNS_MAX = 3
"""A search that has ended without an answer is repeated until the regression is this many campaigns old."""

SEEDS_APART = 1_000_000_007


def list_waiting(s: Summary, repository: Repository, seconds: float) -> list[Regression]:
    """Returns the regressions whose commit is still to be found, and then the suspicions, if `seconds` may suffice."""

    def waits(regression: Regression) -> bool:
        last = regression.comparison
        if last is None or not last.is_complete:
            return True
        has_answer = last.commit is not None or last.is_confirmed is False
        return not has_answer and last.campaign < s.started.campaign < regression.since + CAMPAIGNS_MAX

    def fits(regression: Regression) -> bool:
        jobs = rank_jobs(regression, s.jobs) if regression.measured_in == s.started.campaign else []
        return bool(jobs) and jobs[0].seconds * commits.ATTEMPTS_MIN < seconds

    found = (each for each in (*s.open_regressions, *s.suspicions) if each.commits and waits(each))
    return [each for each in found if repository.covers(each.system) and fits(each)]


def compare(
    regression: Regression,
    s: Summary,
    checkout: Checkout,
    executor: Executor,
    is_late: Callable[[], bool],
    tell: Callable[[str], None],
) -> Comparison:
    """Compares the campaign's commit with those of the baseline, and searches between them."""
    ranked = rank_jobs(regression, s.jobs)
    worst = ranked[: (len(ranked) + 1) // 2]
    ((world, _),) = Counter(each.settings.world for each in worst).most_common(1)
    settings = [each.settings for each in worst if each.settings.world == world]
    commit = commit_of(revision := s.started.revision or "HEAD")
    known = {failure.symptom for each in s.jobs for failure, _ in each.failures}
    search = _Search(regression, settings, checkout, executor, is_late, tell, known)
    found = search.run(checkout.git("rev-parse", f"{commit}^0"))
    # No commit has the uncommitted changes, and these may be the cause.
    return found if found.is_confirmed or commit == revision else replace(found, is_confirmed=None)


class _Answer(NamedTuple):
    is_worse: bool | None
    """None if the jobs cannot tell."""
    jobs: Sequence[int] = ()
    """The numbers of the jobs that have a value on both commits, that with the greatest rise first."""


@dataclass(eq=False)
class _Search:
    regression: Regression
    settings: Sequence[Settings]
    checkout: Checkout
    executor: Executor
    is_late: Callable[[], bool]
    tell: Callable[[str], None]
    known: Collection[str] = ()
    """The symptoms of the campaign's jobs."""
    _values: dict[str, dict[int, float | None]] = field(default_factory=lambda: defaultdict(dict))
    """By the commit and the number of the job. None if the job has not measured the figure."""
    _lines: list[str] = field(default_factory=list[str])

    def run(self, latest: str) -> Comparison:
        last = self.regression.comparison
        found, ranges = (
            Comparison(regression=self.regression.id),
            [(c, latest) for c in self.regression.commits],
        )
        if last and last.between and not last.is_complete:  # continue where the time ran out
            found, ranges = last, [last.between.partition("..")[::2], *ranges]
        answers = list[bool | None]()
        for good, bad in ranges:
            answer = self._compare(good, bad) if self._precedes(good, bad) else _Answer(None)
            if (
                answer.is_worse and not self._is_exact
            ):  # the machine may have become busy between the two commits
                answer = self._compare(good, bad, SECOND_JOBS)
            answers.append(answer.is_worse)
            if answer.is_worse:
                found = self._bisect(good, bad, answer.jobs[:BISECTION_JOBS])
                break
        if all(each is False for each in answers):
            found = Comparison(regression=found.regression, is_confirmed=False)
        is_complete = found.commit is not None or found.is_confirmed is False or not self.is_late()
        return replace(found, builds=tuple(self._lines) or found.builds, is_complete=is_complete)

    @property
    def _is_exact(self) -> bool:
        return find_world(self.settings[0].world).deterministic

    def _precedes(self, good: str, bad: str) -> bool:
        old, new = map(self.checkout.repository.find_commit, (good, bad))
        if old and new and self.checkout.git("merge-base", old, new, check=False) == old:
            return True
        self._lines.append(f"commit {good[:8]} is not in the history of this checkout: fetch all commits")
        return False

    def _compare(self, good: str, bad: str, first: int = 0) -> _Answer:
        """Runs the jobs from number `first` on both commits, until it is clear whether the figure is worse on `bad`."""
        measure, answer, said = find_measure(self.regression.measure), _Answer(None), ""
        for size in CHECKPOINTS:
            old = self._measure(good, range(first, first + size))
            new = self._measure(bad, old)
            if len(new) < 2:
                continue
            change = compare_pairs([(old[job], new[job]) for job in new], measure.offset)
            means = f"{measure.format(change.before)} on commit {good[:8]}, {measure.format(change.after)} on commit {bad[:8]}"
            said = f"the same {count(len(new), 'job')}: {means}"
            has_grown = measure.has_grown(change, FACTOR_MIN)
            if (change.chance_above() if has_grown else change.chance_below(self.regression.rise)) <= RISK:
                answer = _Answer(has_grown, sorted(new, key=lambda job: old[job] - new[job]))
                break
        self._lines += [said] if said else []
        return answer

    def _bisect(self, good: str, bad: str, jobs: Sequence[int]) -> Comparison:
        """Searches between two commits, of which `bad` is clearly worse in these jobs."""
        git, offset = self.checkout.git, find_measure(self.regression.measure).offset
        levels, ends = [self._measure(each, jobs) for each in (good, bad)], [good, bad]

        def is_bad(commit: str) -> bool | None:
            for sample in (jobs[:SAMPLE_JOBS], jobs) if self._is_exact else (jobs,):
                values = self._measure(commit, sample)
                to_good, to_bad = (
                    sum(log((value + offset) / (level[job] + offset)) ** 2 for job, value in values.items())
                    for level in levels
                )
                if to_good != to_bad and not self.is_late() and (sample is jobs or 0 in (to_good, to_bad)):
                    ends[to_bad < to_good] = commit
                    return to_bad < to_good
            return None

        first = commits.bisect(self.checkout, good, bad, is_bad, self.is_late)
        found = Comparison(
            regression=self.regression.id, is_confirmed=True, example=self._make_settings(jobs[0])
        )
        if first and self._compare(git("rev-parse", f"{first}~1"), first, PROOF_JOBS).is_worse:
            is_of_test = self.checkout.changes_only_checks(first)
            return replace(found, commit=self.checkout.describe(first), is_of_test=is_of_test)
        # Without a proof, the bisection may have gone wrong. Only a search that will continue keeps its narrower range.
        between = ends if self.is_late() else (good, bad)
        return replace(found, between="..".join(git("rev-parse", "--short", each) for each in between))

    def _make_settings(self, job: int) -> Settings:
        turn, place = divmod(job, len(self.settings))
        settings = replace(self.settings[place], fail_fast=False, go_on_after=())  # all of a job is measured
        return replace(settings, seed=((settings.seed or 0) + (1 + turn) * SEEDS_APART) % SEED_MAX)

    def _measure(self, commit: str, jobs: Iterable[int]) -> dict[int, float]:
        """Returns the values of these jobs on a commit. Leaves out the jobs that have none, or that were stopped."""
        values, jobs = self._values[commit], [*jobs]
        if (missing := [each for each in jobs if each not in values]) and not self.is_late():
            values |= dict.fromkeys(missing)
            self.tell(f"measuring {self.regression.id} on commit {commit[:8]}")
            try:
                values |= self._run(commit, missing)
            except UNUSABLE as problem:
                values |= dict.fromkeys(each for each in range(3 * CHECKPOINTS[-1]) if each not in values)
                self._lines += [] if self.is_late() else [f"commit {commit[:8]}: {explain(problem)}"]
        return {job: value for job in jobs if (value := values.get(job)) is not None}

    def _run(self, commit: str, jobs: Sequence[int]) -> dict[int, float | None]:
        with scratch.folder("jobs") as runs, self.checkout.at(commit, (), self.is_late) as build:
            settings = [self.checkout.adapt_settings(self._make_settings(each)) for each in jobs]
            tasks = [Job(settings=each).with_folder(runs) for each in settings]
            numbers = {task.folder: job for task, job in zip(tasks, jobs, strict=True)}
            with closing(self.executor.run_all(tasks, build, self.is_late)) as answered:
                answers = {numbers[task.folder]: answer for task, answer in answered}
        if self.checkout.repository.is_own:
            misfits = {job: old_stores.explain_misfit(each, self.known) for job, each in answers.items()}
            answers = {job: each for job, each in answers.items() if not misfits[job]}
            if not answers and any(misfits.values()):
                raise BuildFailed(max(misfits.values()))
        measure = self.regression.measure
        return {
            job: measure_job(each).get(measure) for job, each in answers.items() if isinstance(each, Outcome)
        }
