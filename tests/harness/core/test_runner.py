"""Complete runs: their phases, the guarantees to judge, failures and replays."""

import dataclasses
import itertools
from typing import Any

import msgspec
import pytest
from building import declared_by, faults_of, open_run

import sunder
from sunder import Result
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.nemesis import nemesis
from sunder.harness.core.nemesis.probes import RECENT_NS, Probes
from sunder.harness.core.runner import run_rounds
from sunder.harness.databases.dynamo.probe import Probe
from sunder.harness.judging.verdicts import judge
from sunder.harness.worlds.nodes.remote import RemoteBroken
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.history.op import LEFT_OUT, Header, Op
from sunder.history.recorder import Recorder
from sunder.history.text import parse
from sunder.nemeses.fault import FAMILY_OF, Action, Disruption, Evidence
from sunder.workloads import WORKLOADS
from sunder.workloads.requests import ContextInvoker

SHORT: dict[str, Any] = {
    "workload": "register",
    "time": "4s",
    "nemesis_interval": "1s",
    "rate": 50,
    "seed": 5,
}


def settings(**more: Any) -> Settings:
    return resolve({**SHORT, **more})


def run(**more: Any) -> Result:
    return sunder.run(**{**SHORT, **more})


def guarantees(**more: Any) -> dict[str, Any]:
    return declared_by(settings(**more))


@pytest.fixture(scope="module")
def result() -> Result:
    return run()


def test_a_run_goes_through_safety_heal_recovery_and_final_in_this_order(result: Result) -> None:
    assert list(result.history.phases) == ["safety", "heal", "recovery", "final"]
    assert sorted(result.history.phases.values()) == list(result.history.phases.values())


def test_every_node_is_inspected_before_and_after_the_final_reads(result: Result) -> None:
    history = result.history
    quiet = [o.index for o in history.select_observations("replica", "quiet")]
    reads = [o.index for o in history.client if o.invoke.meta.get("final")]
    after = [o.index for o in history.select_observations("replica", "read")]
    assert len(quiet) == len(after) == 5
    assert max(quiet) < min(reads)
    assert max(reads) < min(after)
    assert {o.key for o in history.client if o.invoke.meta.get("final") and o.type == "ok"} == {
        *(f"k{i}" for i in range(10)),
        "k0-after-heal",
    }


@pytest.mark.slow
@pytest.mark.parametrize(("interval", "valid"), [("1s", Valid.INVALID), ("20s", Valid.UNKNOWN)])
def test_different_digests_are_judged_only_after_enough_time(
    interval: str, valid: Valid, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = Probe.digest

    async def stale(probe: Probe) -> dict[str, str]:
        digests = await digest(probe)
        return digests if probe.node != "n1" else dict.fromkeys(digests, "stale")

    monkeypatch.setattr(Probe, "digest", stale)
    options = {"anti_entropy_interval": interval}
    result = run(nemesis="kill", time="2s", recovery_time="10s", options=options)
    [found] = [v for v in result.checks if v.checker == "convergence"]
    assert found.valid is valid, found
    assert ("digests-differ" in [a.kind for a in found.anomalies]) is (valid is Valid.INVALID)
    assert ("only the digests are known to differ" in str(found.anomalies)) is (valid is Valid.INVALID)


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["cart", "sessions", "deletes"])
def test_every_kind_of_operation_is_tried_after_the_heal(workload: str) -> None:
    history = run(workload=workload, nemesis="kill", time="3s").history
    heal = history.phases["heal"]
    after = {o.f for o in history.client if o.index > heal and o.parent is None and o.type == "ok"}
    assert after >= set(WORKLOADS[workload].operations)


def test_hints_are_read_before_replicas(result: Result) -> None:
    observations = [o for o in result.history.observations if o.meta.get("stage") == "quiet"]
    assert [o.f for o in observations] == ["hints"] * 5 + ["replica"] * 5


@pytest.mark.slow
def test_a_run_that_continues_with_another_seed_is_the_same_until_then() -> None:
    first, second, third = (run(reseed=reseed) for reseed in (None, "2s:1", "2s:2"))

    def begin(result: Result, seconds: float) -> list[Op]:
        return [event for event in result.history.events if event.time < seconds * 1e9]

    assert begin(first, 2) == begin(second, 2) == begin(third, 2)
    differ = [begin(first, 4), begin(second, 4), begin(third, 4)]
    assert all(one != other for one, other in itertools.combinations(differ, 2))
    assert {o.f for o in second.history.nemesis if o.invoke.time > 2e9} & set(FAMILY_OF)
    assert sunder.replay(second.schedule).recorded.journal == second.recorded.journal


def test_the_faults_of_a_run_are_those_that_a_dry_run_prints(result: Result) -> None:
    planned = [msgspec.json.decode(msgspec.json.encode(t.fault)) for t in faults_of(settings(), 5)]
    done = [o.invoke for o in result.history.nemesis if o.index < result.history.phases["heal"]]
    assert [op.value for op in done[: len(planned)]] == planned
    assert all(op.meta.get("heal") for op in done[len(planned) :]), (
        "the last step `settle` heals what is left"
    )


@pytest.mark.slow
def test_the_cluster_state_is_recorded_around_every_fault_and_regularly() -> None:
    history = run(nemesis="partition").history
    observations = history.select_observations("cluster-state")
    for fault in (op for op in history.nemesis if op.f != "settle"):
        *before, after = [o for o in observations if o.meta.get("fault") == fault.index]
        assert [o.meta["when"] for o in before] == ["before"] * len(before)
        assert after.meta["when"] == "after"
        assert fault.complete is not None
        assert all(fault.index < o.index < fault.complete.index for o in (*before, after))
        last = max(o.invoke.time for o in observations if o.index < after.index)
        assert fault.invoke.time - last <= RECENT_NS
        cut = {f"{a}>{b}" for a, b in fault.invoke.value.get("blocked", [])}
        assert set(after.value.get("lost", ())) == cut
    assert len([o for o in observations if o.meta["when"] == "now"]) >= 3


@pytest.mark.slow
def test_recording_the_cluster_state_does_not_change_a_simulated_run(monkeypatch: pytest.MonkeyPatch) -> None:
    watched = run(nemesis="partition,clock")

    async def unseen(*_: object, **__: object) -> None: ...

    monkeypatch.setattr(Probes, "_probe", unseen)
    unwatched = run(nemesis="partition,clock")
    assert watched.recorded.trace == unwatched.recorded.trace
    assert [(o.time, o.process, o.f, o.value) for o in watched.history.events if o.f != "cluster-state"] == [
        (o.time, o.process, o.f, o.value) for o in unwatched.history.events
    ]


@pytest.mark.slow
def test_losses_of_the_set_in_lww_mode_are_only_measured() -> None:
    result = sunder.run(preset="lww", seed=1)
    measured = next(v for v in result.checks if v.checker == "set_full")
    assert not measured.judged
    assert measured.valid is Valid.INVALID
    assert result.verdict is Valid.VALID


@pytest.mark.slow
@pytest.mark.parametrize("at_the_end", [False, True])
def test_an_exception_of_a_client_makes_the_run_a_harness_error(
    monkeypatch: pytest.MonkeyPatch, at_the_end: bool
) -> None:
    class Broken(ContextInvoker):
        async def invoke(self, op: Op, recorder: Recorder) -> Op:
            if op.meta.get("final") if at_the_end else op.f == "put" and op.value > 150:
                raise ValueError("a bug of the workload")
            return await super().invoke(op, recorder)

    broken = msgspec.structs.replace(WORKLOADS["register"], invoker_type=Broken)  # pyright: ignore
    monkeypatch.setitem(WORKLOADS, "register", broken)
    result = run()
    assert result.verdict is Valid.HARNESS_ERROR
    assert "a bug of the workload" in result.message
    assert ["ValueError", "test_runner.py, invoke"] in [
        each.meta.get("raised") for each in result.history.events
    ]
    assert at_the_end or {v.checker: v.valid for v in result.checks}["lost_writes"] is Valid.VALID


def test_a_run_that_ends_before_any_fault_took_effect_is_unknown() -> None:
    result = run(time="1s", nemesis_interval="60s", rounds=1)
    assert result.verdict is Valid.UNKNOWN
    assert "not tested" in result.message


def test_an_incomplete_history_is_never_valid(result: Result) -> None:
    events = [e for e in result.history.events if e.index < result.history.phases["heal"]]
    assert judge(History(result.history.header, events)).verdict is Valid.UNKNOWN


@pytest.mark.parametrize(
    ("options", "faults", "after"),
    [
        ("read_repair=off,hinted_handoff=no", "partition,kill", "anti-entropy"),
        ("anti_entropy=no", "partition,kill", "full-read"),
        ("anti_entropy=no,read_repair=off", "partition,pause", "handoff"),
        ("anti_entropy=no,read_repair=off", "partition,kill", "delivery"),
        ("anti_entropy=no,read_repair=off,hinted_handoff=no", "partition", "delivery"),
    ],
)
def test_convergence_is_guaranteed_after_the_available_repair(options: str, faults: str, after: str) -> None:
    assert guarantees(options=options, nemesis=faults)["convergence"]["after"] == after


def test_lww_mode_guarantees_less_with_different_clocks() -> None:
    assert guarantees(options={"mode": "lww"}, nemesis="kill")["lost_writes"] == "lww"
    assert guarantees(options={"mode": "lww"}, nemesis="clock")["lost_writes"] == "lww-skewed"
    assert "siblings" not in guarantees(options={"mode": "lww"})


@pytest.mark.parametrize(
    ("more", "guaranteed"),
    [
        ({}, False),  # R + W > N, but a sloppy quorum may use fallback nodes
        ({"options": {"sloppy": False}}, True),
        ({"options": {"hinted_handoff": False}}, True),
        ({"options": {"sloppy": False, "r": 1}}, False),
        ({"options": {"pr": 2, "pw": 2}}, True),
        ({"options": {"pr": 1, "pw": 2}}, False),
        ({"workload": "sessions"}, True),  # this workload judges only requests whose quorums overlap
        ({"options": {"sloppy": False, "mode": "lww"}}, False),
    ],
)
def test_sessions_are_guaranteed_if_quorums_overlap(more: dict[str, object], guaranteed: bool) -> None:
    assert ("sessions" in guarantees(**more)) is guaranteed


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [0, 1])
def test_slow_injections_make_a_run_longer_and_drop_no_fault(
    monkeypatch: pytest.MonkeyPatch, rounds: int
) -> None:
    made = SimWorld.inject

    async def slowly(world: SimWorld, fault: Action) -> Evidence:
        await world.sleep(1_500_000_000)
        return await made(world, fault)

    monkeypatch.setattr(SimWorld, "inject", slowly)
    asked = settings(nemesis="kill,pause", rounds=rounds)
    parts = open_run(RunningCluster.open(build_test(asked)))
    parts.test = dataclasses.replace(
        parts.test, world=sunder.Docker()
    )  # the simulator stands in for containers
    parts.session = dataclasses.replace(parts.session, test=parts.test)
    history = read_journal(parts.lifespan.record(run_rounds(parts)).journal)
    begun = [op.invoke.time for op in history.nemesis if not op.invoke.meta.get("heal")]
    planned = [t for t in faults_of(asked, 5) if isinstance(t.fault, Disruption)]
    assert len(begun) == len(planned) > 1 and not any(e.f == LEFT_OUT for e in history.events)
    last_invoked_ns = max(op.invoke.time for op in history.client if isinstance(op.process, int))
    assert max(asked.time_seconds * 1e9, *begun) < last_invoked_ns


async def breaks(*_: object) -> None:
    raise RemoteBroken("the connection to rack2 broke: see to its cable")


@pytest.mark.parametrize("broken", ["start", "inject"])
def test_an_error_of_the_machines_is_one_line_and_no_anomaly(
    monkeypatch: pytest.MonkeyPatch, broken: str
) -> None:
    monkeypatch.setattr(SimWorld, broken, breaks)
    if broken == "inject":
        # Leave out the heals, because they also call `inject` and would fail too.
        monkeypatch.setattr(nemesis.faults, "healers", lambda *_: [])
    verdict = run(nemesis="kill").checks[0]
    assert verdict.valid is Valid.HARNESS_ERROR
    assert "the connection to rack2 broke: see to its cable" in verdict.reason
    assert "\n" not in verdict.evidence["traceback"]


def test_anomalies_are_only_measured_after_an_error_of_the_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    found = Verdict(checker="availability", valid=Valid.INVALID)
    monkeypatch.setattr(SimWorld, "start", breaks)
    monkeypatch.setattr("sunder.checkers.running.check_all", lambda *_, **__: [found])
    result = run(nemesis="kill")
    assert result.verdict is Valid.HARNESS_ERROR
    assert [v.judged for v in result.checks if v.checker == "availability"] == [False]


def test_anomalies_after_a_failed_fault_injection_are_only_measured() -> None:
    """The program that injects disk faults crashed and took the node down, so the store is not to blame."""
    text = """
        0       invoke get key=k0
        0       ok     get [] key=k0
        nemesis invoke power-loss {"fault":"power-loss","nodes":["n1"]} family="power"
        nemesis info   power-loss error="NodeProblem:its-layer-has-died" harness_error=true
        nemesis info   phase "heal"
        reader  invoke get key=k0 final=true
        reader  fail   get key=k0 final=true
    """
    header = Header(workload="register", guarantees={"availability": True})
    for asked, expected in (
        (text, Valid.HARNESS_ERROR),
        (text.replace("harness_error=true", ""), Valid.INVALID),
    ):
        decision = judge(parse(asked, header))
        assert decision.verdict is expected, decision.message
        assert {v.checker: v.valid for v in decision.checks}["availability"] is Valid.INVALID


@pytest.mark.parametrize(
    "guarantees", [{"linearizability": True}, {"availability": True}, {"lost_writes": "causal"}]
)
@pytest.mark.parametrize("names", [None, ["linearizability", "lost_writes"]])
def test_a_run_without_successful_operations_is_never_valid(
    guarantees: dict[str, Any], names: list[str] | None
) -> None:
    failed = "".join(f"0 invoke put {i} key=x context=[]\n0 fail put {i} key=x\n" for i in range(2, 30))
    text = f"""
        nemesis info phase safety
        0 invoke put 1 key=x context=[]
        0 ok     put 1 key=x
        {failed}
        nemesis info phase heal
        nemesis info phase final
        reader invoke get key=x final=true
        reader ok     get [1] key=x final=true
    """
    for system in ("etcd", "dynamo"):
        history = parse(text, Header(system=system, workload="register", guarantees=guarantees))
        decision = judge(history, names)
        assert decision.verdict is Valid.UNKNOWN, decision


@pytest.mark.parametrize(
    ("workload", "faults"),
    [
        ("cart", "- {at: 50ms, fault: kill, nodes: all}"),
        ("register", "- {at: 50ms, fault: pause, nodes: all}"),
        ("register", "- {at: 1s, fault: partition, between: [[n1], [n2], [n3], [n4], [n5]], for: 1s}"),
    ],
)
def test_a_run_in_which_no_node_worked_under_the_fault_is_unknown(workload: str, faults: str) -> None:
    result = run(workload=workload, faults=faults, time="3s")
    assert result.verdict is Valid.UNKNOWN, result.message
    assert "so too little was tested" in result.message
