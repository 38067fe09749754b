"""Decides which job runs next."""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterator, Sequence

from sunder.harness.campaign.jobs import Job
from sunder.harness.config.registry import WORLDS, find_world

ROUNDS_MAX = 8
ROUND_SEEDS = 16
"""The minimum number of seeds that run in a row with the same planted bug. A worker must restart to test another
planted bug, so fewer seeds would cause too many restarts. More seeds would delay the other planted bugs."""

TURN_JOBS = 4
"""The number of ordinary jobs between two jobs with a planted bug, at the start of a night. So even a night that ends
early has tested some planted bugs."""

Lane = tuple[str | None, str, str]
"""The planted bug, the system and the world of a job."""

_RETRY = -1
"""The round number of jobs that must be retried. It is the lowest, so these jobs run first."""


class Queue:
    """The jobs that still have to run. Each combination of planted bug, system and world has a queue of its own,
    called a lane.
    """

    def __init__(self, jobs: Sequence[Job] = ()) -> None:
        """Queues the jobs, roughly in the given order."""
        seeds = len({job.settings.seed for job in jobs})
        rounds = min(ROUNDS_MAX, max(1, seeds // ROUND_SEEDS))
        planted = {job.settings.mutant for job in jobs}
        turns = len(planted) - 1 if None in planted else 0
        begun: set[Lane] = set()
        ordinary = 0
        self._lanes: dict[Lane, deque[tuple[int, int, Job, int]]] = {}
        """The waiting jobs of each lane, each as (round, position in `jobs`, job, number of the attempt). Jobs with
        a lower round run first."""
        for place, job in enumerate(jobs):
            lane = lane_of(job)
            number = turns + place * rounds // len(jobs)
            if job.settings.mutant is None:
                number = min(number, ordinary // TURN_JOBS)
                ordinary += 1
            elif turns and lane not in begun:
                number = min(number, len(begun))
                begun.add(lane)
            self._lanes.setdefault(lane, deque()).append((number, place, job, 1))

    @property
    def worlds(self) -> set[str]:
        """The worlds of the waiting jobs."""
        return {world for _, _, world in self._lanes}

    def retry(self, job: Job, attempt: int) -> None:
        """Puts a job back at the front of the queue."""
        self._lanes.setdefault(lane_of(job), deque()).appendleft((_RETRY, 0, job, attempt))

    def take(
        self, hosted: Container[str | None], *, worlds: Container[str] = WORLDS, eager: bool = False
    ) -> tuple[Job, int] | None:
        """Removes the next job and returns it with the number of the attempt.

        `hosted` contains the planted bugs that free workers have already loaded. In each round, jobs with these bugs
        come first. `worlds` are the worlds in which a job may start now. If `eager` is True, jobs in the simulator
        come last.
        """
        choices = [
            ((not eager or find_world(world).simulated, lane[0][0], mutant not in hosted, lane[0][1]), lane)
            for (mutant, _, world), lane in self._lanes.items()
            if lane and world in worlds
        ]
        if not choices:
            return None
        _, _, job, attempt = min(choices, key=lambda choice: choice[0])[1].popleft()
        return job, attempt

    def more(self, lane: Lane, count: int) -> Iterator[Job]:
        """Removes up to `count` jobs from the front of a lane and returns them. Stops at a job that is being retried."""
        jobs = self._lanes.get(lane)
        while jobs and count > 0 and jobs[0][3] == 1:
            yield jobs.popleft()[2]
            count -= 1

    def __bool__(self) -> bool:
        return any(self._lanes.values())

    def drop(self, system: str | None = None, world: str | None = None) -> int:
        """Removes the jobs of a system in a world, and returns their number. By default, removes all jobs."""
        dropped = [lane for lane in self._lanes if system in (None, lane[1]) and world in (None, lane[2])]
        return sum(len(self._lanes.pop(lane)) for lane in dropped)


def lane_of(job: Job) -> Lane:
    s = job.settings
    return s.mutant, s.system, s.world
