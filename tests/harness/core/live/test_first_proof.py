"""A search with `--fail-fast` ends at its first proof, and needs no windows for that."""

from collections import Counter
from typing import Any

import pytest
from failures import make_failure
from log_store import LogStore
from msgspec.structs import replace

import sunder
from sunder.checkers.registry import CHECKERS
from sunder.harness.campaign import config
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.planner import Planner
from sunder.harness.campaign.records import Outcome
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
    assert result.figures.convergence


@pytest.mark.slow
def test_a_search_does_not_wait_for_a_stuck_node_after_its_proof() -> None:
    class Stuck(LogStore):
        tolerance = sunder.Tolerance(protected=("n1",))

        def simulate(self, node: str, nodes: tuple[str, ...], runtime: Any) -> Any:
            if "starts" in runtime.disk.names():
                runtime.call_later(SECOND, runtime.log, "panic: the index is out of range")
            return super().simulate(node, nodes, runtime)

    # With this seed, the first round restarts a node exactly once. Only then is it stuck.
    result = search(Stuck(defect="stuck-for-a-minute"), faults=[KILL], seed=6)
    settle = next(op for op in result.history.nemesis if op.f == "settle")
    assert result.verdict == "invalid" and result.history.last_ns < settle.invoke.time + 5 * SECOND
    assert settle.complete is None


@pytest.mark.slow
def test_a_run_goes_on_if_the_final_reads_may_refute_its_anomaly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CHECKERS["linearizability"], "needs_final_reads", True)
    result = search(LogStore(reads="local"), time_seconds=2)
    assert result.verdict == "invalid" and "final" in result.history.phases
    assert not any(event.f == ENDED_EARLY for event in result.history.harness_events)


@pytest.mark.parametrize("world", ["lockstep", "docker", "sim"])
@pytest.mark.parametrize("dense", [True, False])
def test_each_job_fails_fast_but_not_at_a_muted_or_proved_bug(world: str, dense: bool) -> None:
    plan = config.plan({"worlds": world, "seeds": 1, "defaults": {"dense": dense}}, name="a", source="a.yaml")
    plan = replace(plan, notes={"lost": Note(muted=True, symptoms=("lost",))})
    [(label, settings)], failure = plan.labelled.items(), make_failure("dynamo", "cart", "stale")
    earlier = Outcome(
        configuration=label, settings=settings, verdict=sunder.Valid.INVALID, failures=((failure, ""),)
    )
    job = Planner(plan, 1, [earlier], Counter()).choose(())
    assert job is not None
    assert job.settings.fail_fast
    assert job.settings.go_on_after == ("cart/stale", "lost")
