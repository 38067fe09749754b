"""A search with `--fail-fast` ends at its first proof, and needs no windows for that."""

from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any
from unittest.mock import Mock

import pytest
from log_store import LogStore

import sunder
from sunder.checkers.registry import CHECKERS
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.scheduler import Scheduler, Slot
from sunder.harness.campaign.worker import Request, Shrinking, work
from sunder.harness.config.configuration import resolve
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.results.tally import read_agreement
from sunder.history.generator import SECOND
from sunder.history.op import ENDED_EARLY
from sunder.nemeses import KILL, PARTITION
from sunder.workloads import REGISTER


def search(database: sunder.Database, **more: Any) -> sunder.Result:
    usual = {"faults": [PARTITION], "seed": 1, "time_seconds": 5, "dense": True, "fail_fast": True}
    world = sunder.Simulator(nodes=3)
    return sunder.run(sunder.Test(database=database, world=world, workload=REGISTER, **usual | more))


@pytest.mark.slow
def test_a_search_stops_at_a_wrong_answer_unless_it_shall_go_on() -> None:
    stopped = search(LogStore(reads="local"))
    assert stopped.verdict == "invalid" and [*stopped.history.phases] == ["safety"]
    assert stopped.schedule.ops
    kinds = search(LogStore(reads="local"), fail_fast=False).fingerprints
    whole = search(LogStore(reads="local"), go_on_after=kinds)
    assert whole.verdict == "invalid" and "final" in whole.history.phases


@pytest.mark.slow
def test_a_search_without_a_failure_is_judged_as_usual() -> None:
    result = search(LogStore())
    assert result.verdict == "valid" and not result.history.is_excerpt, result


@pytest.mark.slow
def test_a_search_keeps_the_figures_of_the_rounds_before_its_proof() -> None:
    result = search(LogStore(defect="panics-after-restart"), faults=[KILL])
    assert {each.kind for each in result.anomalies} == {"crash"} and "heal" not in result.history.phases
    assert read_agreement(result.checks)


@pytest.mark.slow
def test_a_search_does_not_wait_for_a_stuck_node_after_its_proof() -> None:
    class Stuck(LogStore):
        tolerance = sunder.Tolerance(protected=("n1",))

        def simulate(self, node: str, nodes: tuple[str, ...], runtime: Any) -> Any:
            if "starts" in runtime.disk.names():
                runtime.call_later(SECOND, runtime.log, "panic: the index is out of range")
            return super().simulate(node, nodes, runtime)

    result = search(Stuck(defect="stuck-for-a-minute"), faults=[KILL])
    settle = next(op for op in result.history.nemesis if op.f == "settle")
    assert result.verdict == "invalid" and result.history.last_ns < settle.invoke.time + 5 * SECOND
    assert settle.complete is None


@pytest.mark.slow
def test_a_run_goes_on_if_the_final_reads_may_refute_its_anomaly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CHECKERS["linearizability"], "needs_final_reads", True)
    result = search(LogStore(reads="local"), time_seconds=2)
    assert result.verdict == "invalid" and "final" in result.history.phases
    assert not any(event.f == ENDED_EARLY for event in result.history.harness_events)


@pytest.mark.parametrize(("world", "fails_fast"), [("lockstep", True), ("docker", None), ("sim", None)])
def test_only_a_job_in_lockstep_fails_fast_and_not_at_a_muted_bug(
    world: str, fails_fast: bool | None
) -> None:
    execute, settings = Mock(side_effect=RuntimeError), resolve({"world": world, "dense": True, "seed": 1})
    work(Request(settings=settings, shrinking=Shrinking(muted=frozenset({"lost/"}))), execute)
    [used] = execute.call_args.args
    assert (used.fail_fast, used.go_on_after) == (fails_fast, fails_fast and ("lost/",))


def test_later_jobs_go_on_after_a_symptom_that_an_earlier_one_has_proved() -> None:
    execute = Mock(side_effect=RuntimeError)

    class Failing(Scheduler):
        def submit(self, slot: Slot, requests: Sequence[Request]) -> Future[Any]:
            done, future = work(requests[0], execute), Future[Any]()
            future.set_result([done.change_result(verdict=sunder.Valid.INVALID, fingerprints=("cart/lost",))])
            return future

    jobs = [Job(resolve({"world": "lockstep", "dense": True, "seed": seed})) for seed in (1, 2)]
    assert len([*Failing(queue=Queue(jobs), free=[Slot("")]).results()]) == 2
    assert [call.args[0].go_on_after for call in execute.call_args_list] == [
        None,
        (name_symptom("cart/lost"),),
    ]
