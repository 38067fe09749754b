"""Tests the order in which the jobs of a campaign run, and how errors of the machine are recognised."""

from __future__ import annotations

import itertools
import tracemalloc
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

import pytest
from msgspec.structs import replace

from sunder import Lockstep
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.scheduler import Scheduler, Slot
from sunder.harness.campaign.worker import Request
from sunder.harness.judging.result import Result


def planned(**content: Any) -> list[Job]:
    return list(config.plan(content, name="campaign", source="campaign.yaml").jobs().values())


def order(queue: Queue) -> list[tuple[str, int]]:
    """Returns the jobs in the order in which a single worker gets them, each as (name, seed).

    The name is the planted bug. If there is none, it consists of the workload and the world.
    """
    found: list[tuple[str, int]] = []
    hosted: set[str | None] = set()
    while (taken := queue.take(hosted)) is not None:
        s = taken[0].settings
        hosted = {s.planted_bug}
        assert s.seed is not None
        found.append((s.planted_bug or f"{s.workload} {s.world}", s.seed))
    return found


@pytest.mark.slow
def test_a_job_takes_less_than_a_kilobyte() -> None:
    tracemalloc.start()
    try:
        queue = Queue(planned(workloads=["cart", "set"], seeds=5_000))
        assert queue
        now, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert now < 10_000_000


def test_all_parts_progress_at_the_same_pace() -> None:
    jobs = planned(parts=[{"seeds": 4}, {"workloads": "set", "seeds": 2}])
    assert order(Queue(jobs)) == [
        ("cart sim", 1),
        ("set sim", 1),
        ("cart sim", 2),
        ("cart sim", 3),
        ("set sim", 2),
        ("cart sim", 4),
    ]


def test_planted_bugs_take_turns_in_rounds_of_seeds() -> None:
    jobs = planned(planted_bugs=["none", "no-dots"], presets="quiet", seeds=32)
    variants = [name for name, _ in order(Queue(jobs))]
    first_half = variants[:32]
    assert [first_half.count(name) for name in dict.fromkeys(first_half)] == [16, 16]
    assert [name for name, _ in itertools.groupby(variants)] == [*dict.fromkeys(first_half)] * 2


@pytest.mark.parametrize(
    ("parts", "ran"),
    [
        ([{"presets": "standard", "seeds": 2}, {"planted_bugs": ["no-dots", "w-one-short"], "seeds": 2}], 10),
        (
            [{"presets": "standard", "seeds": 500}, {"planted_bugs": ["no-dots", "w-one-short"], "seeds": 8}],
            10,
        ),
        ([{"workloads": ["cart", "set"], "seeds": 40}, {"planted_bugs": ["no-dots"], "seeds": 1}], 5),
        ([{"planted_bugs": "all", "seeds": 3}, {"workloads": ["cart"], "seeds": 450}], 450),
    ],
)
def test_a_campaign_that_ends_early_has_run_every_planted_bug_and_ordinary_jobs(
    parts: list[dict[str, Any]], ran: int
) -> None:
    jobs = planned(parts=parts)
    first = [name for name, _ in order(Queue(jobs))[:ran]]
    bugs = {job.settings.planted_bug for job in jobs} - {None}
    assert bugs <= set(first)
    assert sum(name not in bugs for name in first) >= ran // 2


def test_many_planted_bugs_do_not_delay_other_systems() -> None:
    parts = [{"planted_bugs": "all", "seeds": 50}, {"systems": ["txdb", "etcd", "redis"], "seeds": 2}]
    queue = Queue(planned(parts=parts))
    first = [taken[0] for _ in range(10) if (taken := queue.take(()))]
    assert Counter(job.settings.system for job in first if not job.settings.planted_bug) == {
        "txdb": 2,
        "etcd": 2,
        "redis": 2,
    }


def test_jobs_in_other_worlds_start_before_those_in_the_simulator() -> None:
    queue = Queue(planned(worlds=["sim", "docker"], seeds=2))
    taken = [
        queue.take({None}, worlds=w, eager=True) for w in ({"sim", "docker"}, {"sim"}, {"sim"}, {"docker"})
    ]
    assert [each and each[0].settings.world for each in taken] == ["docker", "sim", "sim", "docker"]
    assert queue.take({None}) is None


class Waiting(Scheduler):
    """Starts jobs that never end."""

    def submit(self, slot: Slot, requests: Sequence[Request]) -> Future[Any]:
        return Future()


def started(jobs: Sequence[Job], **options: Any) -> Counter[str]:
    """Returns how many of the jobs start at once in each world, if there are six workers."""
    waiting = Waiting(
        queue=Queue(jobs), execute="", attempts_max=1, free=[Slot(str(n)) for n in range(6)], **options
    )
    waiting.assign()
    return Counter(slot.world for slot in waiting.busy.values())


def test_clusters_run_at_the_same_time_while_there_is_memory() -> None:
    assert started(planned(worlds=["docker", "sim"], seeds=9), runs_max={"docker": 4, "sim": 9}) == {
        "docker": 4,
        "sim": 2,
    }


def test_only_one_job_at_a_time_uses_containers_that_were_already_running() -> None:
    running = [Job(replace(job.settings, containers=("db1",))) for job in planned(worlds="docker", seeds=9)]
    assert started(running, runs_max={"docker": 4, "sim": 9}) == {"docker": 1}


def test_jobs_in_lockstep_run_at_the_same_time_while_there_is_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Lockstep, "runs_max", lambda: 2)
    assert started(planned(systems="etcd", worlds=["lockstep"], seeds=9)) == {"lockstep": 2}


def test_a_retried_job_runs_next() -> None:
    jobs = planned(seeds=3)
    queue = Queue(jobs)
    taken = queue.take({None})
    assert taken is not None
    queue.retry(taken[0], 2)
    assert queue.take({None}) == (jobs[0], 2)
    assert queue.take({None}) == (jobs[1], 1)


def test_dropping_a_system_keeps_the_others() -> None:
    jobs = planned(systems=["etcd", "dynamo"], worlds="docker", seeds=2)
    queue = Queue(jobs)
    assert queue.drop("etcd", "docker") == 2
    assert [seed for _, seed in order(queue)] == [1, 2]


def test_jobs_run_in_the_order_of_the_list() -> None:
    listed = [Job(job.settings) for job in planned(workloads=["cart", "set"], seeds=2)]
    queue = Queue(listed[::-1])
    taken = [queue.take({None}) for _ in listed]
    assert [t[0] for t in taken if t is not None] == listed[::-1]


# How the cause of a harness error is recognised


@pytest.mark.parametrize(
    ("message", "error", "cause"),
    [
        ("The harness failed: NoEngine: No Docker engine answers: install one", "", "docker engine"),
        ("The harness failed: NoImage: The node image sunder-node:1 is not here: build it", "", "node image"),
        ("The harness failed: OSError: [Errno 28] No space left on device: 'x'", "", "disk full"),
        ("The worker was killed by SIGKILL.", "", "memory"),
        ("The worker was killed by SIGSEGV.", "", None),
        ("The harness failed: NodeProblem: host a does not hold: no", "", "hosts"),
        ("", "event 7, process nemesis: RemoteBroken: a node's shell ended during 'kill'", "hosts"),
        ("The harness failed: KeyError: 4", "OSError: No space left on device\nKeyError: 4", None),
    ],
)
def test_errors_of_the_machine_are_distinguished_from_bugs_of_the_harness(
    message: str, error: str, cause: str | None
) -> None:
    answer = Result(verdict=Valid.HARNESS_ERROR, message=message, error=error)
    assert causes.cause(answer) == cause


def test_a_verdict_on_the_store_has_no_cause_in_the_machine() -> None:
    answer = Result(verdict=Valid.INVALID, message="n1 said No space left on device")
    assert causes.cause(answer) is None


def test_a_world_is_given_up_after_consecutive_failures() -> None:
    streaks = causes.Streaks()
    told = [streaks.stops("docker", found) for found in (*["memory"] * 4, None, *["memory"] * 5)]
    assert told == [False] * 9 + [True]
    assert not streaks.stops("sim", "memory")
