"""A run is a series of rounds: each has its faults, its recovery, its convergence time and its reads."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from commands import printed
from log_store import Client, EventualLogStore, LogStore
from short_runs import DigestClient, run

import sunder
from sunder.checkers.figures.convergence import Bounds
from sunder.harness.core.spec import live_judging
from sunder.history.op import SETTLE, is_auditor
from sunder.nemeses import KILL, PARTITION, PAUSE
from sunder.workloads import CAS_REGISTER
from sunder.workloads.keys import generation_of


def list_times(result: sunder.Result) -> Sequence[Bounds]:
    time = result.figures.convergence
    assert time is not None
    return time.rounds


def list_settles(result: sunder.Result) -> list[Any]:
    return [op for op in result.history.nemesis if op.f == SETTLE]


@pytest.fixture(scope="module")
def result() -> sunder.Result:
    return run(LogStore(), [KILL, PARTITION, PAUSE], time_seconds=30, nemesis_interval_seconds=1)


@pytest.mark.slow
def test_clients_rest_after_each_round_and_its_keys_are_read(result: sunder.Result) -> None:
    assert result.verdict == "valid", result
    *settles, _ = list_settles(result)
    assert len(settles) > 5
    for settle in settles:
        invoked = [e for e in result.history.between(settle.index, settle.end) if e.type == "invoke"]
        assert not any(isinstance(e.process, int) for e in invoked)
        assert len({e.key for e in invoked if is_auditor(e.process)}) >= settle.value["after"]["keys"] > 0


def test_the_victim_of_a_round_is_asked_first() -> None:
    result = run(
        LogStore(),
        "[{at: 1s, fault: kill, nodes: n3, for: 1s}, {at: 2.1s, fault: settle}, {at: 3s, fault: kill, nodes: n2, for: 1s}]",
    )
    assert next(op.node for op in result.history.client if is_auditor(op.process)) == "n3"


def test_some_rounds_are_quiet_and_some_faults_hit_a_recovery() -> None:
    plan = printed(["run", "--nemesis", "pause", "--time", "300s", "--seed", "1", "--dry-run"]).out
    assert "settle, quiet: true" in plan
    assert plan.count("fault: settle") < plan.count("fault: pause")


@pytest.mark.slow
def test_a_quiet_round_has_no_operations_during_its_faults() -> None:
    result = run(LogStore(), [PAUSE], time_seconds=30, nemesis_interval_seconds=0.5, rate=20)
    quiet = next(op for op in list_settles(result) if op.invoke.value.get("quiet"))
    fault = next(op for op in reversed(result.history.nemesis) if op.f == "pause" and op.index < quiet.index)
    during = result.history.between(fault.index, quiet.index)
    assert not any(isinstance(e.process, int) and e.type == "invoke" for e in during)


@pytest.mark.slow
def test_a_replay_has_the_same_rounds(result: sunder.Result) -> None:
    assert sunder.replay(result).history.events == result.history.events


def test_only_what_is_broken_is_healed() -> None:
    result = run(LogStore(), "[{at: 1s, fault: kill, nodes: n3, for: 1s}, {at: 3s, fault: pause, nodes: n2}]")
    late = [op for op in result.history.nemesis if op.index > result.history.phases["heal"]]
    assert [op.invoke.value for op in late] == [{"fault": "resume", "nodes": ["n2"]}]


@pytest.mark.parametrize(("rounds", "settles"), [(1, 0), (4, 3)])
def test_the_user_can_choose_the_number_of_rounds(rounds: int, settles: int) -> None:
    result = run(LogStore(), [PAUSE], rounds=rounds, nemesis_interval_seconds=1)
    assert (result.verdict, len(list_settles(result)), len(list_times(result))) == ("valid", settles, rounds)


def test_one_node_is_tested_although_nothing_succeeds_during_its_pauses() -> None:
    one = {"world": sunder.Simulator(nodes=1), "nemesis_interval_seconds": 1}
    result = run(LogStore(), [PAUSE], **one)
    assert result.verdict == "valid", result


@pytest.mark.slow
def test_a_member_that_is_stuck_for_a_while_is_seen_although_it_recovers() -> None:
    stuck = EventualLogStore(defect="stuck-for-a-minute")
    result = run(stuck, [KILL], nemesis_interval_seconds=1, recovery_time_seconds=40)
    assert result.verdict == "unknown"
    [said] = (each.text for each in result.obligations if each.name == "load")
    assert (
        said.startswith("the run ended early: after round 1, n") and "did not answer reads for 40 s" in said
    )


@pytest.mark.parametrize(("last_read_seconds", "verdict"), [(30, "invalid"), (55, "unknown")])
def test_a_stuck_node_gets_its_declared_time_once(last_read_seconds: int, verdict: str) -> None:
    timing = sunder.Timing(last_read_seconds=last_read_seconds)
    stuck = type("Stuck", (LogStore,), {"timing": timing})(defect="stuck-for-a-minute")
    more: Any = {"nemesis_interval_seconds": 1, "recovery_time_seconds": 10, "time_seconds": 4, "seed": 2}
    result = run(stuck, [KILL], world=sunder.Simulator(nodes=1), **more)
    assert result.verdict == verdict, result


def with_client(base: type[LogStore], **attributes: Any) -> LogStore:
    return type("Mine", (base,), {"client": type("Own", (Client,), attributes)})()


def test_a_kind_of_operation_that_never_succeeds_is_no_test() -> None:
    async def cas(self: Client, key: str, old: Any, new: Any) -> Any:
        return await self.ask("cas", key, [old, new])

    result = run(with_client(LogStore, cas=cas), [PAUSE], workload=CAS_REGISTER, time_seconds=6)
    assert result.verdict == "unknown" and "cas operations succeeded" in result.message


@pytest.mark.slow
def test_the_end_of_a_round_hides_no_outage() -> None:
    database = LogStore(defect="refuses-reads-after-restart")
    result = run(database, [KILL], nemesis_interval_seconds=2, outage_max_seconds=4, seed=2)
    assert [each.checker for each in result.checks if each.fails] == ["outages"]


def test_a_load_that_writes_only_during_faults_gets_all_its_rounds() -> None:
    database = with_client(LogStore, load=lambda _, now: "write" if now.faults else "read")
    result = run(database, [PARTITION], nemesis_interval_seconds=2, time_seconds=8)
    assert result.verdict == "valid" and len(list_settles(result)) > 1, result


@pytest.mark.slow
def test_rounds_begin_at_a_very_low_rate() -> None:
    result = run(LogStore(), [PAUSE], rate=0.15, time_seconds=100, recovery_time_seconds=1)
    assert result.verdict == "valid", result


@pytest.mark.slow
def test_nodes_that_never_serve_do_not_hold_up_the_rounds() -> None:
    async def open(self: Client, node: sunder.Node) -> None:
        vars(self)["is_standby"] = node.name != "n1"

    async def ask(self: Client, *words: Any) -> Any:
        if vars(self)["is_standby"]:
            raise sunder.Definite("standby")
        return await Client.ask(self, *words)

    five = {"world": sunder.Simulator(nodes=5), "nemesis_interval_seconds": 1}
    history = run(with_client(LogStore, open=open, ask=ask), [PAUSE], **five).history
    assert history.event(history.phases["heal"]).time < 30e9


# The convergence time


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.2, 3])
def test_each_round_has_its_convergence_time_within_close_bounds(seconds: float) -> None:
    late = EventualLogStore(reads="local", catch_up_ms=int(seconds * 1000))
    result = run(late, TWO_KILLS, time_seconds=4.001)
    assert result.verdict == "valid" and len(list_times(result)) >= 2, result
    for each in list_times(result):
        assert each.upper is not None and each.upper - each.lower <= 0.3, each
        assert each.lower - 0.01 <= seconds <= each.upper + 0.01, each


TWO_KILLS = """
- {at: 1s, fault: kill, nodes: n2, for: 1s}
- {at: 2s, fault: settle}
- {at: 3s, fault: kill, nodes: n3}
"""


@pytest.mark.slow
def test_the_limit_holds_for_each_round() -> None:
    schedule = TWO_KILLS.replace("kill, nodes: n3", "pause, nodes: n3")
    result = run(EventualLogStore(reads="local", catch_up_ms=11_000), schedule, time_seconds=4)
    [time] = list_times(result)
    assert (result.verdict, time.round, time.outcome) == ("invalid", 1, "never") and 10 < time.lower < 11


@pytest.mark.slow
def test_one_write_of_a_round_that_arrives_late_breaks_the_limit() -> None:
    late = EventualLogStore(reads="local", defect="applies-one-write-late")
    result = run(late, [PARTITION], rate=200, time_seconds=6, nemesis_interval_seconds=3, keys=1000)
    assert {each.checker for each in result.anomalies} == {"convergence"}


# Keys that last, and keys that retire


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_judging, "OPERATIONS_MIN", 0)


@pytest.mark.slow
@pytest.mark.usefixtures("windows")
def test_some_keys_last_so_that_a_bug_of_old_keys_shows() -> None:
    result = run(LogStore(defect="version-wraps"), time_seconds=40, rate=100)
    assert result.verdict == "invalid"
    assert all(generation_of(each.key) is None for each in result.anomalies)


@pytest.mark.slow
@pytest.mark.usefixtures("windows")
def test_retired_keys_are_compared_on_all_nodes() -> None:
    gap = "[{at: 5s, fault: partition, between: [[n1, n2], [n3]], for: 4s}]"
    result = run(
        EventualLogStore(reads="local", defect="skips-gap"),
        gap,
        time_seconds=30,
        rate=30,
        recovery_time_seconds=12,
    )
    assert {each.kind for each in result.anomalies} >= {"diverged"}


@pytest.mark.slow
@pytest.mark.usefixtures("windows")
def test_old_keys_are_read_right_after_a_restart() -> None:
    kill = "[{at: 7s, fault: kill, nodes: n1, for: 3s}]"
    assert run(LogStore(defect="serves-before-replay"), kill, time_seconds=20).verdict == "invalid"


@pytest.mark.slow
@pytest.mark.usefixtures("windows")
def test_no_key_retires_if_the_client_cannot_use_new_keys() -> None:
    result = run(LogStore(defect="fixed-rows"))
    assert result.verdict == "valid", result
    assert not any(generation_of(op.key) for op in result.history.client)
    [said] = (each.not_judged for each in result.checks if each.checker == "availability")
    assert said.startswith("keys that retire, because no read showed a write of the new key")


@pytest.mark.slow
@pytest.mark.parametrize("defect", ["none", "fixed-rows"])
def test_a_replay_proves_new_keys_as_its_run_did(defect: str) -> None:
    result = run(EventualLogStore(defect=defect), [KILL, PAUSE], time_seconds=4)
    assert sunder.replay(result).history.events == result.history.events


def test_a_key_that_the_client_names_keeps_its_name() -> None:
    database = with_client(EventualLogStore, load=lambda _, now: ("write", "urgent", now.number + 1))
    assert {op.key for op in run(database, time_seconds=2).history.client if isinstance(op.process, int)} == {
        "urgent"
    }


# Members and alarms


class Digested(LogStore):
    """Only digests show the copies, because n1 answers all reads."""

    client = DigestClient


RESTART = "[{at: 1s, fault: kill, nodes: n3, for: 1s}, {at: 2.1s, fault: settle}, {at: 4s, fault: pause, nodes: n2, for: 1s}]"


@pytest.mark.slow
def test_a_member_that_lags_after_a_round_is_measured_and_drawn(tmp_path: Path) -> None:
    result = run(Digested(catch_up_ms=3000), RESTART, runs=tmp_path, time_seconds=6)
    assert result.verdict == "valid", result
    progress = result.figures.members
    assert [each.seconds for each in progress["n1"]] == [0, 0]
    assert [each.seconds for each in progress["n3"]] == [pytest.approx(3, abs=0.5), 0]
    assert sum(2 < each.seconds <= 5 for own in progress.values() for each in own) == 1
    assert result.folder is not None
    assert "at worst, n3 caught up within 3" in (result.folder / "report.html").read_text()


def test_a_member_that_is_stuck_for_a_while_is_named_although_it_recovers() -> None:
    result = run(Digested(catch_up_ms=11_000), RESTART, time_seconds=6, recovery_time_seconds=10)
    [found] = result.anomalies
    assert (found.kind, found.key) == ("other-position", "n3")
    assert found.message.endswith("after round 1")
    [digests] = (each for each in result.checks if each.checker == "digests")
    assert len({*digests.evidence["digests"].values()}) == 1, "the members agree at the end"


@pytest.mark.slow
def test_a_member_may_lag_as_long_as_the_database_guarantees() -> None:
    class Eventual(Digested):
        guarantees = {"register": "no lost writes, converges within 20 s"}  # noqa: RUF012

    result = run(
        Eventual(reads="local", catch_up_ms=15_000), RESTART, time_seconds=6, recovery_time_seconds=10
    )
    assert result.verdict == "valid", result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "waived"),
    [
        (Digested(catch_up_ms=15_000), "digests"),
        (EventualLogStore(reads="local", catch_up_ms=15_000), "convergence"),
    ],
)
def test_a_difference_that_is_waived_does_not_end_the_run(database: LogStore, waived: str) -> None:
    result = run(database, RESTART, time_seconds=6, recovery_time_seconds=10, waive=[waived])
    assert result.verdict == "valid", result


@pytest.mark.slow
def test_a_member_without_a_digest_delays_only_one_round() -> None:
    class OnlyCopies(DigestClient):
        async def open(self, node: sunder.Node) -> None:
            self.node = node.name

        async def digest(self) -> Any:
            return None if self.node == "n1" else await super().digest()

    database = type("Partial", (LogStore,), {"client": OnlyCopies})()
    result = run(database, [PAUSE], time_seconds=6, nemesis_interval_seconds=1, recovery_time_seconds=10)
    first, *later = (op.end_ns - op.invoke.time for op in list_settles(result))
    assert (result.verdict, len(later) > 1, first > 10e9 > max(later)) == ("unknown", True, True)


@pytest.mark.slow
def test_in_a_soak_members_only_have_to_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_judging, "OPERATIONS_MIN", 0)
    result = run(Digested(catch_up_ms=2000), RESTART, time_seconds=6)
    assert result.verdict == "valid", result
    assert result.figures.members["n3"][0].seconds == pytest.approx(2, abs=0.6)
    assert (
        run(Digested(catch_up_ms=40_000), RESTART, time_seconds=6, recovery_time_seconds=5).verdict
        == "invalid"
    )


def test_fail_fast_stops_after_the_round_with_an_alarm() -> None:
    result = run(LogStore(defect="panics-after-restart"), RESTART, time_seconds=6, fail_fast=True)
    assert [each.kind for each in result.anomalies] == ["crash"]
    assert "pause" not in {op.f for op in result.history.nemesis}


@pytest.mark.slow
def test_fail_fast_goes_on_after_an_alarm_that_is_expected() -> None:
    class Expecting(LogStore):
        tolerance = sunder.Tolerance(expected_exits=(sunder.ExpectedExit("kill", "out of range"),))

    result = run(Expecting(defect="panics-after-restart"), RESTART, time_seconds=6, fail_fast=True)
    assert result.verdict == "valid", result
    assert "pause" in {op.f for op in result.history.nemesis}
