"""Decides which job runs next."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence

from sunder.harness.campaign.jobs import Job
from sunder.harness.config.registry import WORLDS, find_world

SWEEPS_MAX = 8
SWEEP_SEEDS = 16
"""The minimum number of seeds that run in a row with the same planted bug. A worker must restart to test another
planted bug, so fewer seeds would cause too many restarts. More seeds would delay the other planted bugs."""

TURN_JOBS = 4
"""The number of ordinary jobs between two jobs with a planted bug, at the start of a campaign. So even a campaign that ends
early has tested some planted bugs."""

QUICK_SECONDS = 1
"""Jobs this short fill the gaps between others. All longer ones take turns, so that no world crowds out another."""

Group = tuple[str | None, str, str, str]
"""The planted bug, the system and the world of a job. The last part is its workload, if that has a share of the time."""

Shares = Mapping[tuple[str, str], float]
"""Maps each world and workload to its share of a campaign's time."""

_RETRY = -1
"""The sweep number of jobs that must be retried. It is the lowest, so these jobs run first."""


class Queue:
    """The jobs that still have to run. Jobs with the same planted bug, system and world wait in one group."""

    def __init__(
        self,
        jobs: Sequence[Job] = (),
        shares: Shares | None = None,
        count_skipped: Callable[[Iterator[Job]], int] | None = None,
    ) -> None:
        """Queues the jobs, roughly in the given order. With `shares`, the group comes next that is furthest behind its share.

        `count_skipped` gets the jobs of this group, and says how many of them to drop first. It must leave one.
        """
        self._shares, self._count_skipped = shares, count_skipped
        self._begun, self._ended = Counter[Group](), Counter[Group]()
        self._seconds: dict[Group, float] = {}
        seeds = len({job.settings.seed for job in jobs})
        sweeps = min(SWEEPS_MAX, max(1, seeds // SWEEP_SEEDS))
        planted = {job.settings.planted_bug for job in jobs}
        turns = len(planted) - 1 if None in planted else 0
        begun: set[Group] = set()
        ordinary = 0
        self._groups: dict[Group, deque[tuple[int, int, Job, int]]] = {}
        """The waiting jobs of each group, each as (sweep, position in `jobs`, job, number of the attempt). Jobs with
        a lower sweep run first."""
        for place, job in enumerate(jobs):
            group = self._find_group(job)
            number = turns + place * sweeps // len(jobs)
            if job.settings.planted_bug is None:
                number = min(number, ordinary // TURN_JOBS)
                ordinary += 1
            elif turns and group not in begun:
                number = min(number, len(begun))
                begun.add(group)
            self._groups.setdefault(group, deque()).append((number, place, job, 1))

    @property
    def worlds(self) -> set[str]:
        """The worlds of the waiting jobs."""
        return {world for _, _, world, _ in self._groups}

    def retry(self, job: Job, attempt: int) -> None:
        """Puts a job back at the front of the queue."""
        group = self._find_group(job)
        self._begun[group] = max(self._ended[group], self._begun[group] - 1)
        self._groups.setdefault(group, deque()).appendleft((_RETRY, 0, job, attempt))

    def take(
        self, hosted: Container[str | None], *, worlds: Container[str] = WORLDS, eager: bool = False
    ) -> tuple[Job, int] | None:
        """Removes the next job and returns it with the number of the attempt.

        `hosted` contains the planted bugs that free workers have already loaded. In each sweep, jobs with these bugs
        come first. `worlds` are the worlds in which a job may start now. If `eager` is True, quick jobs
        come last.
        """

        def rank(group: Group) -> tuple[bool, float, bool, int]:
            (planted_bug, _, world, _), (number, place, _, _) = group, self._groups[group][0]
            turn = self._weigh_time(group) if self._shares and number != _RETRY else number
            is_quick = find_world(world).attempt_seconds <= QUICK_SECONDS
            return eager and is_quick, turn, planted_bug not in hosted, place

        waiting = sorted((group for group, jobs in self._groups.items() if jobs), key=rank)
        group = next((each for each in waiting if each[2] in worlds), None)
        if group is None:
            return None
        # If other jobs wait for memory, those of a slower world must not take their share.
        if self._shares and find_world(group[2]).attempt_seconds > find_world(waiting[0][2]).attempt_seconds:
            return None
        self._begun[group] += 1
        jobs = self._groups[group]
        if self._count_skipped and jobs[0][0] != _RETRY:
            for _ in range(self._count_skipped(job for _, _, job, _ in jobs)):
                jobs.popleft()
        _, _, job, attempt = jobs.popleft()
        return job, attempt

    def charge(self, job: Job, seconds: float) -> None:
        """Notes how long a job has taken."""
        self._ended[group := self._find_group(job)] += 1
        self._seconds[group] = self._seconds.get(group, 0) + seconds

    def more(self, like: Job, count: int) -> Iterator[Job]:
        """Removes up to `count` jobs from the front of a job's group and returns them. Stops at a job that is being retried."""
        jobs = self._groups.get(group := self._find_group(like))
        while jobs and count > 0 and jobs[0][3] == 1:
            self._begun[group] += 1
            yield jobs.popleft()[2]
            count -= 1

    def __bool__(self) -> bool:
        return any(self._groups.values())

    def drop(self, system: str | None = None, world: str | None = None) -> int:
        """Removes the jobs of a system in a world, and returns their number. By default, removes all jobs."""
        dropped = [
            group for group in self._groups if system in (None, group[1]) and world in (None, group[2])
        ]
        return sum(len(self._groups.pop(group)) for group in dropped)

    def _find_group(self, job: Job) -> Group:
        s = job.settings
        return s.planted_bug, s.system, s.world, s.workload if self._shares else ""

    def _weigh_time(self, group: Group) -> float:
        """Returns the time of a group's jobs so far, divided by its share. Running jobs count as much as the usual one."""
        assert self._shares
        known = [group] if self._ended[group] else [*self._ended]
        mean = (
            sum(self._seconds[each] for each in known) / sum(self._ended[each] for each in known)
            if known
            else 1
        )
        return self._begun[group] * mean / self._shares[group[2:]]
