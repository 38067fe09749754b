"""Decides which job runs next."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Container, Iterator, Mapping, Sequence

from sunder.harness.campaign.jobs import Job
from sunder.harness.config.registry import WORLDS, find_world

ROUNDS_MAX = 8
ROUND_SEEDS = 16
"""The minimum number of seeds that run in a row with the same planted bug. A worker must restart to test another
planted bug, so fewer seeds would cause too many restarts. More seeds would delay the other planted bugs."""

TURN_JOBS = 4
"""The number of ordinary jobs between two jobs with a planted bug, at the start of a campaign. So even a campaign that ends
early has tested some planted bugs."""

Lane = tuple[str | None, str, str, str]
"""The planted bug, the system and the world of a job. The last part is its workload, if that has a share of the time."""

Shares = Mapping[tuple[str, str], float]
"""Maps each world and workload to its share of a campaign's time."""

_RETRY = -1
"""The round number of jobs that must be retried. It is the lowest, so these jobs run first."""


class Queue:
    """The jobs that still have to run. Each combination of planted bug, system and world has a queue of its own,
    called a lane.
    """

    def __init__(self, jobs: Sequence[Job] = (), shares: Shares | None = None) -> None:
        """Queues the jobs, roughly in the given order. With `shares`, the lane comes next that is furthest behind its share."""
        self._shares = shares
        self._begun, self._ended = Counter[Lane](), Counter[Lane]()
        self._seconds: dict[Lane, float] = {}
        seeds = len({job.settings.seed for job in jobs})
        rounds = min(ROUNDS_MAX, max(1, seeds // ROUND_SEEDS))
        planted = {job.settings.planted_bug for job in jobs}
        turns = len(planted) - 1 if None in planted else 0
        begun: set[Lane] = set()
        ordinary = 0
        self._lanes: dict[Lane, deque[tuple[int, int, Job, int]]] = {}
        """The waiting jobs of each lane, each as (round, position in `jobs`, job, number of the attempt). Jobs with
        a lower round run first."""
        for place, job in enumerate(jobs):
            lane = self._find_lane(job)
            number = turns + place * rounds // len(jobs)
            if job.settings.planted_bug is None:
                number = min(number, ordinary // TURN_JOBS)
                ordinary += 1
            elif turns and lane not in begun:
                number = min(number, len(begun))
                begun.add(lane)
            self._lanes.setdefault(lane, deque()).append((number, place, job, 1))

    @property
    def worlds(self) -> set[str]:
        """The worlds of the waiting jobs."""
        return {world for _, _, world, _ in self._lanes}

    def retry(self, job: Job, attempt: int) -> None:
        """Puts a job back at the front of the queue."""
        lane = self._find_lane(job)
        self._begun[lane] = max(self._ended[lane], self._begun[lane] - 1)
        self._lanes.setdefault(lane, deque()).appendleft((_RETRY, 0, job, attempt))

    def take(
        self, hosted: Container[str | None], *, worlds: Container[str] = WORLDS, eager: bool = False
    ) -> tuple[Job, int] | None:
        """Removes the next job and returns it with the number of the attempt.

        `hosted` contains the planted bugs that free workers have already loaded. In each round, jobs with these bugs
        come first. `worlds` are the worlds in which a job may start now. If `eager` is True, jobs in the simulator
        come last.
        """

        def rank(lane: Lane) -> tuple[bool, float, bool, int]:
            (planted_bug, _, world, _), (number, place, _, _) = lane, self._lanes[lane][0]
            turn = self._weigh_time(lane) if self._shares and number != _RETRY else number
            return not eager or find_world(world).simulated, turn, planted_bug not in hosted, place

        waiting = sorted((lane for lane, jobs in self._lanes.items() if jobs), key=rank)
        lane = next((each for each in waiting if each[2] in worlds), None)
        # If other jobs wait for memory, those in real time must not take their share.
        if lane is None or (self._shares and lane != waiting[0] and not find_world(lane[2]).deterministic):
            return None
        self._begun[lane] += 1
        _, _, job, attempt = self._lanes[lane].popleft()
        return job, attempt

    def charge(self, job: Job, seconds: float) -> None:
        """Notes how long a job has taken."""
        self._ended[lane := self._find_lane(job)] += 1
        self._seconds[lane] = self._seconds.get(lane, 0) + seconds

    def more(self, like: Job, count: int) -> Iterator[Job]:
        """Removes up to `count` jobs from the front of a job's lane and returns them. Stops at a job that is being retried."""
        jobs = self._lanes.get(lane := self._find_lane(like))
        while jobs and count > 0 and jobs[0][3] == 1:
            self._begun[lane] += 1
            yield jobs.popleft()[2]
            count -= 1

    def __bool__(self) -> bool:
        return any(self._lanes.values())

    def drop(self, system: str | None = None, world: str | None = None) -> int:
        """Removes the jobs of a system in a world, and returns their number. By default, removes all jobs."""
        dropped = [lane for lane in self._lanes if system in (None, lane[1]) and world in (None, lane[2])]
        return sum(len(self._lanes.pop(lane)) for lane in dropped)

    def _find_lane(self, job: Job) -> Lane:
        s = job.settings
        return s.planted_bug, s.system, s.world, s.workload if self._shares else ""

    def _weigh_time(self, lane: Lane) -> float:
        """Returns the time of a lane's jobs so far, divided by its share. Running jobs count as much as the usual one."""
        assert self._shares
        known = [lane] if self._ended[lane] else [*self._ended]
        mean = (
            sum(self._seconds[each] for each in known) / sum(self._ended[each] for each in known)
            if known
            else 1
        )
        return self._begun[lane] * mean / self._shares[lane[2:]]
