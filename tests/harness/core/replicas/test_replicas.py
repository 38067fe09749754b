"""sunder observes the replicas of a user's database before its own reads can repair them."""

from typing import Any

import pytest
from gossip_store import ARMED_MS, CUT, HEALED_MS, NEVER_MS, WITHOUT, GossipStore, Plain, check, make_store
from log_store import LogStore
from short_runs import DigestClient, run

import sunder
from sunder.checkers.figures.convergence import Agreement, read_agreement
from sunder.harness.core.kinds.soak.audits import Audits
from sunder.harness.core.replicas.looks import Looks
from sunder.harness.core.spec import live_judging
from sunder.harness.explain import explanation
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.results.report.charts import life_diagram
from sunder.history import capture
from sunder.history.history import History, Operation
from sunder.history.op import SETTLE, is_auditor
from sunder.timeline.observations import find_primaries, stage

SKEW = "- {at: 1s, fault: skew, offsets: {n1: 1ms}, for: 2s}\n"
NEXT_ROUND = "- {at: 1.6s, fault: settle}\n- {at: 1.8s, fault: pause, nodes: n2, for: 0.01s}\n"

POLLED = ["replica reads", "digests"]


def measure(result: sunder.Result) -> Agreement:
    time = read_agreement(result.history)
    assert time is not None, result.message
    return time


def find_hit_write(history: History) -> Operation:
    return next(op for op in history.select("put") if op.node == "n2" and op.invoke.time > ARMED_MS * 1e6)


def list_settled(result: sunder.Result) -> list[Operation]:
    return [op for op in result.history.select("get") if op.invoke.meta.get("settled")]


@pytest.mark.parametrize("source", POLLED)
@pytest.mark.parametrize(("lag", "load", "siblings"), [(0.5, 1.6, False), (3, 5.5, True), (6, 3, False)])
def test_a_lag_is_timed_from_the_heal(source: str, lag: float, load: float, siblings: bool) -> None:
    store = make_store(
        source, "eventual within 10 s", keeps_siblings=siblings, repair_from_ms=int(HEALED_MS + lag * 1000)
    )
    result = check(store, CUT + SKEW * (load > 3), time_seconds=load)
    time = measure(result)
    assert (time.source, time.after) == (source, "heal")
    assert time.differed_seconds <= lag <= (time.seconds or 0) + 0.02 <= lag + max(0.2, lag / 5)
    assert result.verdict == "valid", result.message
    last = max(time.rounds, key=lambda each: each.upper or 0).last
    assert last is not None and bool(last.key) == (source == "replica reads")
    assert source == "replica reads" or last.node == "n3"


def explain(result: sunder.Result) -> explanation.Explanation:
    evidence = explanation.Evidence(polls=capture.unpack(result.recorded.changes))
    return explanation.explain(RunData(result.history, result.anomalies), result.anomalies[0], (), evidence)


@pytest.mark.parametrize("siblings", [True, False])
def test_the_life_of_a_late_key_shows_where_the_time_went(siblings: bool) -> None:
    store = make_store(
        "replica reads", keeps_siblings=siblings, reads_repair=True, repair_from_ms=HEALED_MS + 3_000
    )
    found = explain(check(store))
    assert "during `partition" in found.clues[0] and "Most of the time went into one pause" in found.clues[1]
    assert found.node == "" and {row.kind for row in found.life.rows} >= {"change", "fault", "witness"}
    assert " s later" in life_diagram.draw(found.life)


def test_real_nodes_are_read_while_their_keys_change(monkeypatch: pytest.MonkeyPatch) -> None:
    def count_reads_before_the_heal() -> int:
        store = make_store("replica reads", repair_from_ms=HEALED_MS + 3_000)
        polls = capture.unpack(check(store).recorded.changes)
        return len({(each.node, each.target) for each in polls if 0 < each.at_ns < HEALED_MS * 1e6})

    monkeypatch.setattr(Looks, "note", lambda self, events: None)
    assert count_reads_before_the_heal() == 0
    monkeypatch.setattr(sunder.Simulator, "deterministic", False)
    assert count_reads_before_the_heal() > 20


@pytest.mark.parametrize("workload", ["deletes", "sessions", "set", "cart"])
def test_replica_reads_follow_every_workload_on_registers(workload: str) -> None:
    guarantee = "eventual, read your writes"
    store = make_store("replica reads", guarantee, keeps_siblings=True, repair_from_ms=HEALED_MS + 1_000)
    time = measure(check(store, CUT, workload, time_seconds=1.501, keys=20))
    assert time.source == "replica reads" and time.differed_seconds <= 1 <= (time.seconds or 0) + 0.02 < 1.2


@pytest.mark.parametrize("source", POLLED)
@pytest.mark.parametrize("faults", [CUT, CUT + NEXT_ROUND], ids=["at-the-end", "after-a-round"])
def test_reads_that_repair_do_not_hide_a_difference(source: str, faults: str) -> None:
    result = check(make_store(source, reads_repair=True, repair_from_ms=NEVER_MS), faults, time_seconds=2)
    assert "must agree within 2 s of the heal, but were never seen to agree" in result.message
    [timed, *_] = result.history.select_observations("convergence")
    assert all(isinstance(op.process, int) for op in result.history.client if op.index < timed.index)


@pytest.mark.parametrize(("guarantee", "verdict"), [("eventual", "unknown"), ("no lost writes", "valid")])
def test_without_a_limit_a_difference_before_the_reads_is_no_anomaly(guarantee: str, verdict: str) -> None:
    result = check(make_store("digests", guarantee, reads_repair=True, repair_from_ms=NEVER_MS))
    assert (result.verdict, measure(result).seconds) == (verdict, None)
    assert ("did not agree without sunder's reads" in result.message) == (verdict == "unknown")


@pytest.mark.parametrize("source", POLLED)
def test_writes_after_the_last_heal_must_converge_too(source: str) -> None:
    result = check(make_store(source, delay_ms=3_000, repair_from_ms=NEVER_MS), "[]")
    time = measure(result)
    assert (result.verdict, time.source, time.after, time.outcome) == ("invalid", source, "write", "never")


@pytest.mark.parametrize("source", [*WITHOUT])
@pytest.mark.parametrize("faults", [CUT, CUT + NEXT_ROUND], ids=["at-the-end", "after-a-round"])
def test_a_run_whose_replicas_stay_different_stops_at_the_proof(source: str, faults: str) -> None:
    store = make_store(source, "eventual within 4 s", repair_from_ms=NEVER_MS)
    result = check(store, faults, time_seconds=2, recovery_time_seconds=30)
    assert (result.verdict, result.figures.convergence.outcome) == ("invalid", "never")
    assert 4 < result.history.last_ns / 1e9 - HEALED_MS / 1000 < 1.5 * 4


@pytest.mark.parametrize("source", [*WITHOUT])
def test_a_lost_write_is_awaited_only_once_in_a_run(source: str) -> None:
    store = make_store(source, defect="loses-a-write", keeps_siblings=True)
    result = check(store, CUT + NEXT_ROUND, time_seconds=2, recovery_time_seconds=20)
    assert [each.checker for each in result.checks if each.fails] == ["lost_writes"]
    assert result.figures.convergence.outcome == "lost-write" and 20e9 < result.history.last_ns < 30e9


def test_digests_that_only_the_load_keeps_apart_are_timed_from_the_last_write() -> None:
    store = make_store("digests", "eventual within 1 s", delay_ms=300, repair_from_ms=NEVER_MS)
    result = check(store, "- {at: 0.5s, fault: pause, nodes: n2, for: 0.01s}", time_seconds=3, rate=60)
    time = measure(result)
    assert (result.verdict, time.after, time.seconds) == ("valid", "write", pytest.approx(0.33, abs=0.06))


def test_the_victim_of_a_linearizable_database_is_read_at_once() -> None:
    database = type("Digested", (LogStore,), {"client": DigestClient})(catch_up_ms=2_000)
    result = check(database, "- {at: 1s, fault: kill, nodes: n3, for: 0.5s}\n" + NEXT_ROUND, time_seconds=2)
    settle = next(op for op in result.history.nemesis if op.f == SETTLE)
    first = next(op for op in result.history.client if is_auditor(op.process))
    assert first.node == "n3" and first.invoke.time - settle.invoke.time < 1e7
    time = measure(result)
    assert (result.verdict, time.source, time.note) == ("valid", "digests", "n3 caught up last")


def test_only_the_replicas_of_a_key_are_compared_and_recorded() -> None:
    result = check(make_store("replica reads"), world=sunder.Simulator(nodes=5))
    assert result.verdict == "valid", result.message
    primaries = find_primaries(result.history)
    assert {len(nodes) for nodes in primaries.values()} == {3}
    for name in ("quiet", "read"):
        held = {(node, key) for node, op in stage(result.history, name).replicas.items() for key in op.value}
        assert held and all(node in primaries[key] for node, key in held)


def test_a_replica_that_differs_is_found_although_all_answers_agree() -> None:
    store = make_store("replica reads", "eventual", defect="n3-keeps-k0-empty", keeps_siblings=True)
    assert "Diverged replicas: copies of k0 still differ" in check(store, keys=3).message


@pytest.mark.parametrize(
    ("defect", "failed"), [("holds-back-a-write", "convergence"), ("loses-a-write", "lost_writes")]
)
def test_a_write_that_no_replica_has_is_slow_if_it_arrives_and_else_lost(defect: str, failed: str) -> None:
    store = make_store("replica reads", "eventual within 1 s", defect=defect, keeps_siblings=True)
    assert [each.checker for each in check(store).checks if each.fails] == [failed]


@pytest.mark.parametrize("workload", ["register", "set"])
def test_a_settled_read_waits_for_a_late_write(workload: str) -> None:
    store = make_store("answers", "eventual", defect="holds-back-a-write", keeps_siblings=True)
    history = (result := check(store, CUT + NEXT_ROUND, workload, time_seconds=2)).history
    late = find_hit_write(history)
    [read] = (op for op in list_settled(result) if op.key == late.key)
    assert late.invoke.value in read.value


def test_a_lost_write_is_awaited_for_the_recovery_time_and_then_read_through_every_node() -> None:
    store = make_store("answers", "eventual", defect="loses-a-write", keeps_siblings=True)
    history = (result := check(store, CUT + NEXT_ROUND, time_seconds=2)).history
    lost = find_hit_write(history)
    reads = [op for op in list_settled(result) if op.key == lost.key]
    assert {op.node for op in reads} == {"n1", "n2", "n3"} and reads[0].invoke.time > 6.5e9


def test_no_read_is_settled_while_the_nodes_differ_on_its_key() -> None:
    result = check(
        make_store("answers", "no lost writes", repair_from_ms=NEVER_MS), CUT + NEXT_ROUND, time_seconds=2
    )
    differing = {op.key for op in result.history.select("put") if 0.8e9 < op.invoke.time < 1.4e9}
    settled = {op.key for op in list_settled(result)}
    assert differing and settled and differing.isdisjoint(settled)


def test_a_dense_run_reads_every_key_that_a_round_has_written_except_idle_ones() -> None:
    result = run(make_store("answers"), [sunder.nemeses.PAUSE], dense=True, time_seconds=3, keys=30)
    settle = next(op for op in result.history.nemesis if op.f == SETTLE)
    writes = [op for op in result.history.select("put", "delete") if op.index < settle.index]
    written = {op.key for op in writes} - {op.key for op in writes if op.end > settle.index}
    audits = (op for op in result.history.select("get") if is_auditor(op.process) and op.index < settle.end)
    assert len(written) > 4 and written <= {op.key for op in audits}


@pytest.mark.slow
def test_the_audits_of_a_soak_wait_for_the_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_judging, "OPERATIONS_MIN", 0)
    store = make_store(
        "replica reads", "eventual within 5 s", reads_repair=True, repair_from_ms=HEALED_MS + 4_000
    )
    audits = []
    monkeypatch.setattr(Audits, "_read", lambda self, keys: note_time(self))

    async def note_time(participant: Audits) -> list[str]:
        audits.append(participant.session.world.now_ns() / 1e6)
        return []

    result = check(store, time_seconds=9, keys=8)
    assert result.history.header.windows and result.verdict == "valid", result.message
    assert audits and not [at for at in audits if HEALED_MS + 50 < at < HEALED_MS + 4_000]


def test_a_database_with_few_copies_must_name_the_replicas_of_a_key() -> None:
    client = type("Own", (Plain,), {"replicas": None})
    database = type(
        "Mine", (GossipStore,), {"client": client, "replication": sunder.Replication(replicas=2)}
    )()
    with pytest.raises(sunder.UsageError, match=r"add the method `replicas\(key\)`"):
        check(database)


@pytest.mark.parametrize("source", POLLED)
def test_replicas_must_also_agree_on_an_unacknowledged_write(source: str) -> None:
    store = make_store(source, defect="keeps-a-failed-write", reads_repair=True, repair_from_ms=NEVER_MS)
    assert "were never seen to agree" in check(store, "[]", keys=1000).message


async def find_nothing(self: Any, key: str) -> None: ...


@pytest.mark.parametrize(("changed", "nodes"), [({"read_replica": find_nothing}, 3), ({"replicas": None}, 5)])
def test_replica_reads_that_do_not_show_a_write_are_refused(changed: dict[str, Any], nodes: int) -> None:
    client = type("Own", (Plain,), changed)
    store = type("Mine", (GossipStore,), {"client": client, "guarantees": {"register": "eventual"}})()
    with pytest.raises(sunder.UsageError, match=r"`read_replica` does not show a write.*`replicas"):
        check(store, world=sunder.Simulator(nodes=nodes))
