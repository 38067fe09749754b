"""A store without a leader is stopped at the end of the round in which it has failed."""

import pytest
from gossip_store import CUT, NEVER_MS, WITHOUT, check, make_store

import sunder
from sunder.harness.reproduce.shrinking import edits
from sunder.harness.results.report.facts import list_main
from sunder.history.op import SETTLE
from sunder.nemeses.pacing import match_schedule

ROUNDS = CUT + "- {at: 1.6s, fault: settle}\n- {at: 1.8s, fault: pause, nodes: n2, for: 0.01s}\n"


def search(store, workload="register", **more):
    return check(store, ROUNDS, workload, **{"time_seconds": 2, "fail_fast": True} | more)


def losing(source="answers"):
    return make_store(source, defect="loses-a-write", keeps_siblings=True)


def has_stopped_after_first_round(result):
    last = result.history.nemesis[-1]
    return result.history.is_stopped and last.f == SETTLE and last.complete is not None


@pytest.mark.parametrize("source", [*WITHOUT])
def test_a_lost_write_stops_the_run_and_its_figures_say_so(source):
    result = search(losing(source))
    assert has_stopped_after_first_round(result) and result.anomalies[0].is_loss
    assert "these figures are partial" in dict(list_main(result))["data"]


def test_a_known_loss_does_not_stop_the_run():
    result = search(losing(), go_on_after=search(losing()).fingerprints)
    assert result.verdict == "invalid" and "final" in result.history.phases
    assert "partial" not in dict(list_main(result))["data"]


@pytest.mark.parametrize("defect", ["loses-deletes", "holds-back-deletes"])
def test_a_missing_delete_gets_its_time_before_it_stops_the_run(defect):
    async def write(self, key, value, context):  # values that expire get no reads after a round
        await self.ask("put", key, value, context)

    store = make_store("answers", "eventual", {"write": write}, defect=defect, keeps_siblings=True)
    result = check(
        store, ROUNDS.replace(CUT, ""), "deletes", time_seconds=2, keys=20, rate=60, fail_fast=True
    )
    kinds = {each.kind for each in result.anomalies}
    assert result.history.is_stopped is ("resurrected" in kinds) is (defect == "loses-deletes"), (
        result.message
    )


def test_a_late_write_does_not_stop_the_run():
    result = search(make_store("answers", "eventual", defect="holds-back-a-write", keeps_siblings=True))
    assert "final" in result.history.phases and not result.anomalies


def test_with_strict_quorums_a_missing_write_is_hardly_awaited():
    store = losing("replica reads")
    type(store).replication = sunder.Replication(strict_quorums=True, copies_min=1)
    result = search(store, recovery_time_seconds=30, waive=["copies"])
    assert has_stopped_after_first_round(result) and result.history.last_ns < 5e9


@pytest.mark.parametrize("source", [*WITHOUT])
def test_replicas_that_break_their_limit_stop_the_run(source):
    result = search(make_store(source, repair_from_ms=NEVER_MS))
    assert has_stopped_after_first_round(result) and [each.kind for each in result.anomalies] == ["slow"]


def test_an_attempt_stops_only_at_the_failure_that_it_looks_for():
    whole = search(losing(), fail_fast=False)
    other = search(losing(), fail_fast=False, schedule=whole.schedule, stops_at=["another"])
    same = search(losing(), fail_fast=False, schedule=whole.schedule, stops_at=whole.fingerprints)
    assert "final" in other.history.phases and has_stopped_after_first_round(same)

    played = edits.keep_played(whole.schedule, same.history)
    assert match_schedule(played, same.history) and len(played.events) < len(whole.schedule.events)
    again = search(losing(), fail_fast=False, schedule=played)
    assert again.history.is_stopped and again.fingerprints == same.fingerprints
