"""Lets a campaign get past a failure that it knows: most jobs skip the seeds that would probably show it again.

A shallow bug ends each job that has its fault or setting, and so hides all deeper ones. Skipping changes no job, so a
seed means the same in every campaign.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice, product
from typing import NamedTuple

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.reach import AVOIDED, list_drawn
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config.variation import draw_settings
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.reproduce.confidence import Rate

FAILURES_MIN, EXCESS_MIN = 3, 1 / 3
"""A choice is avoided if this many jobs with it have failed alike, and their rate is this far above that of the others."""

FREE_EVERY = 4
"""One job in so many avoids nothing. So each family keeps a share, and a wrong suspicion ends."""

AVOIDED_MAX, SEEDS_MAX, RECENT_JOBS = 3, 20, 200


class _Outcome(NamedTuple):
    drawn: Sequence[str]
    symptoms: set[str]


class Avoidance:
    """Learns for each configuration which faults and settings its failures have in common."""

    def __init__(self) -> None:
        self._recent = defaultdict[str, deque[_Outcome]](lambda: deque(maxlen=RECENT_JOBS))
        self._turns = Counter[str]()
        self._avoided: dict[str, set[str]] = {}
        """What each running job avoids, by its key."""

    def count_skipped(self, waiting: Iterator[Job]) -> int:
        """Takes the waiting jobs of a configuration, and returns how many of them to skip before the next one runs."""
        jobs = [*islice(waiting, SEEDS_MAX)]
        if not (suspects := {*islice(_find_suspects(self._recent[jobs[0].digest]), AVOIDED_MAX)}):
            return 0
        self._turns[jobs[0].digest] += 1
        if self._turns[jobs[0].digest] % FREE_EVERY:
            with suppress(UsageError, MachineProblem):  # a job reports it
                for place, job in enumerate(jobs):
                    if suspects.isdisjoint(list_drawn(job.settings, draw_settings(job.settings))):
                        self._avoided[job.key] = suspects
                        return place
        return 0

    def add(self, done: FinishedJob) -> FinishedJob:
        """Learns from a job. Returns it with what it has avoided among the counts that the campaign keeps."""
        if done.verdict in (Valid.VALID, Valid.INVALID):
            symptoms = {*map(name_symptom, done.result.fingerprints)}
            self._recent[done.job.digest].append(_Outcome(done.drawn, symptoms))
        avoided = self._avoided.pop(done.job.key, set[str]()).difference(done.drawn)
        return replace(done, coverage=done.coverage | {f"{AVOIDED}: {each}": 1 for each in sorted(avoided)})


def _find_suspects(jobs: Sequence[_Outcome]) -> Iterator[str]:
    """Yields the choice that best explains a frequent failure, and then those for the jobs that did without it."""
    had = Counter(choice for each in jobs for choice in each.drawn)
    shown = Counter(symptom for each in jobs for symptom in each.symptoms)
    together = Counter(pair for each in jobs for pair in product(each.drawn, each.symptoms))
    excesses = (
        (
            Rate(failed, had[choice]).likely - Rate(shown[symptom] - failed, len(jobs) - had[choice]).likely,
            choice,
        )
        for (choice, symptom), failed in together.items()
        if failed >= FAILURES_MIN and had[choice] < len(jobs)
    )
    excess, suspect = max(excesses, default=(0, ""))
    if excess >= EXCESS_MIN:
        yield suspect
        yield from _find_suspects([each for each in jobs if suspect not in each.drawn])
