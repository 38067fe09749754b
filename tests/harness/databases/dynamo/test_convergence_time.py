"""The convergence time of the built-in store counts from the heal, also while clients go on."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from commands import ROOT, printed

import sunder
from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.verdict import Valid
from sunder.harness.config.configuration import REGISTRIES
from sunder.harness.core.nemesis.effects import Effects
from sunder.harness.core.replicas import ledger
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.transport import Silence
from sunder.harness.databases.dynamo.inspector import DynamoInspector
from sunder.harness.databases.dynamo.probe import Probe
from sunder.harness.results.report.facts import list_main
from sunder.history.generator import SECOND
from sunder.history.op import Op
from sunder.store import changes
from sunder.store.hints import Hints
from sunder.store.write import Write

ONLY_HINTS = {"read_repair": "off", "anti_entropy": False}
NO_REPAIR = ONLY_HINTS | {"hinted_handoff": False}
KILL = "- {at: 0.5s, fault: kill, nodes: n1, for: 1s}\n"
HEALED_SECONDS = 1.5
EARLY_HEAL = "- {at: 0.3s, fault: pause, nodes: n2, for: 0.001s}\n"


def run(faults: str = KILL, options: dict[str, Any] = ONLY_HINTS, **more: Any) -> sunder.Result:
    settings = {"workload": "register", "keys": 200, "rate": 30, "time": "2s", "seed": 1} | more
    return sunder.run(faults=faults, options={"draw_constants": False} | options, **settings)


def measure(result: sunder.Result) -> Agreement:
    time = result.figures.convergence
    assert time is not None, result.message
    return time


@pytest.fixture
def delay_hints(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Lets no node deliver a hint until so many seconds after the heal."""
    deliver = Hints._deliver
    start = Hints.start

    def delay(seconds: float) -> None:
        def note_start(self: Any) -> None:
            self.due_ns = self._runtime.clock.mono_ns() + int((HEALED_SECONDS + seconds) * SECOND)
            start(self)

        async def deliver_late(self: Any, target: str) -> bool:
            await self._runtime.sleep(self.due_ns - self._runtime.clock.mono_ns())
            return await deliver(self, target)

        monkeypatch.setattr(Hints, "start", note_start)
        monkeypatch.setattr(Hints, "_deliver", deliver_late)

    return delay


@pytest.mark.parametrize(
    ("lag", "load"),
    [(0.5, "1.5s"), (3, "5s")]
    + [
        pytest.param(*each, marks=pytest.mark.nightly)
        for each in ((0.5, "5s"), (3, "1.5s"), (6, "1.5s"), (6, "9s"))
    ],
)
def test_a_planted_lag_is_reported_with_and_without_load(delay_hints: Any, lag: float, load: str) -> None:
    delay_hints(lag)
    result = run(time=load, convergence_max="10s")
    time = measure(result)
    assert (time.seconds, time.is_quiet) == (pytest.approx(lag, abs=0.1), False)
    assert time.note.startswith("n1 got k") and time.note.endswith(" last, by a hint")
    assert time.note in dict(list_main(result))["data"]
    assert result.verdict is Valid.VALID


def test_a_lag_beyond_the_limit_ends_the_run_and_is_no_other_anomaly(delay_hints: Any) -> None:
    delay_hints(20)
    result = run(convergence_max="4s")
    assert [each.kind for each in result.anomalies] == ["slow"]
    assert result.history.last_ns / SECOND < HEALED_SECONDS + 1.5 * 4


@pytest.mark.slow
def test_replicas_that_have_all_lost_a_write_agree(workdir: Path) -> None:
    printed(["run", "--plant", "exchange-overwrites", "--seed", "1"], 1)
    time = measure(sunder.check("runs/latest"))
    assert time.outcome == "lost-write" and time.note.startswith("all replicas lack a write of k")
    assert all(each.upper is not None for each in time.rounds)


@pytest.mark.parametrize(
    ("cause", "options", "more"),
    [
        ("anti-entropy", NO_REPAIR | {"anti_entropy": True}, {}),
        ("a read", NO_REPAIR | {"read_repair": "blocking"}, {"keys": 2, "time": "3s", "workload": "set"}),
        ("a client's write", NO_REPAIR, {"keys": 2, "time": "3s"}),
    ],
)
def test_the_last_replica_names_what_repaired_it(
    cause: str, options: dict[str, Any], more: dict[str, Any]
) -> None:
    assert measure(run(options=options, **more)).note.endswith(f" last, by {cause}")


def test_measuring_repairs_no_replica_and_changes_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    def describe(result: sunder.Result) -> list[Any]:
        seen = [*result.history.client, *result.history.select_observations("replica")]
        return [(op.f, op.key, op.node, op.value, op.end_ns) for op in seen]

    measured = run(options=NO_REPAIR | {"read_repair": "blocking"})
    time = measure(measured)
    assert time.seconds is None and time.note.startswith("n1 was still behind on k")
    monkeypatch.setattr(DynamoInspector, "follow_writes", Inspector.follow_writes)
    assert describe(run(options=NO_REPAIR | {"read_repair": "blocking"})) == describe(measured)


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "verdict"), [("1.5s", Valid.INVALID), ("3s", Valid.VALID)])
def test_a_heal_that_the_next_fault_cuts_short_has_only_a_lower_bound(
    delay_hints: Any, limit: str, verdict: Valid
) -> None:
    delay_hints(2.5)
    result = run(KILL + "- {at: 2.5s, fault: pause, nodes: n2, for: 1s}", time="4s", convergence_max=limit)
    time = measure(result)
    [cut], [_] = time.cut_short, time.rounds
    assert (cut.lower, cut.upper) == (pytest.approx(1, abs=0.05), None)
    assert result.verdict is verdict
    assert ("never seen to agree (the heal at 3.5 s)" in result.message) == (verdict is Valid.INVALID)


@pytest.mark.parametrize(
    "fault",
    [
        "{at: 1s, fault: skew, offsets: {n4: 50ms}, for: 2.5s}",
        "{at: 1.8s, fault: skew, offsets: {n4: 50ms}, for: 0.2s}",
    ],
    ids=["across-the-heal", "during-the-repair"],
)
def test_a_wrong_clock_neither_delays_nor_ends_a_measurement(delay_hints: Any, fault: str) -> None:
    delay_hints(1)
    time = measure(run(f"{KILL}- {fault}", time="4s"))
    assert ([each.upper for each in time.rounds], time.cut_short) == ([pytest.approx(1, abs=0.1)], ())


@pytest.mark.parametrize(("hint", "settled"), [([], True), ([["n1", "k0", [1]]], False)])
def test_a_read_after_a_round_is_settled_unless_its_key_has_a_hint(
    monkeypatch: pytest.MonkeyPatch, hint: list[Any], settled: bool
) -> None:
    async def hints(self: Probe) -> list[Any]:
        return hint

    monkeypatch.setattr(Probe, "hints", hints)
    faults = EARLY_HEAL + "- {at: 1s, fault: settle}\n- {at: 1.2s, fault: pause, nodes: n2, for: 0.001s}"
    result = run(faults, {}, keys=2, time="1.5s", recovery_time="1s")
    marked = {op.key for op in result.history.select("get") if op.invoke.meta.get("settled")}
    assert marked == ({"k0", "k1"} if settled else {"k1"})


def test_no_replica_is_late_for_a_write_that_was_never_acknowledged(monkeypatch: pytest.MonkeyPatch) -> None:
    send = Write._send_to_primaries

    def send_most(self: Any) -> None:
        if self._key != b"b/k0":
            send(self)

    monkeypatch.setattr(Write, "_send_to_primaries", send_most)
    faults = "- {at: 1.5s, fault: pause, nodes: n2, for: 0.01s}"
    result = run(faults, NO_REPAIR, keys=2, convergence_max="1s", recovery_time="2s")
    assert any(op.type == "info" for op in result.history.select("put") if op.key == "k0")
    assert measure(result).seconds == pytest.approx(0, abs=0.1)
    assert not any(each.fails for each in result.checks if each.checker == "convergence")


def test_a_wiped_node_is_late_for_keys_from_before_an_earlier_heal() -> None:
    faults = (
        "- {at: 1s, fault: pause, nodes: n2, for: 0.01s}\n- {at: 1.02s, fault: wipe, nodes: n1, for: 0.01s}"
    )
    time = measure(run(faults, NO_REPAIR, time="1.1s"))
    assert time.seconds is None and time.curve[0][1] > 2


def silence_n3(monkeypatch: pytest.MonkeyPatch, timeouts: float) -> list[str]:
    """Lets so many requests to n3 time out after the first heal. Returns the nodes that are asked for all records."""
    ask, asked = Probe.changes, list[str]()

    async def ask_or_fail(self: Probe, query: changes.Query) -> changes.Report:
        asked.extend(() if query.only_changes else [self.node])
        if self.node == "n3" and 1 < asked.count("n3") <= 1 + timeouts:
            raise Silence("timeout")
        return await ask(self, query)

    monkeypatch.setattr(Probe, "changes", ask_or_fail)
    return asked


def test_only_the_node_that_timed_out_is_asked_again(
    delay_hints: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_hints(0.5)
    asked = silence_n3(monkeypatch, 2)
    result = run(EARLY_HEAL + KILL, convergence_max="1s")
    assert (result.verdict, measure(result).seconds) == (Valid.VALID, pytest.approx(0.5, abs=0.1))
    assert (asked.count("n2"), asked.count("n3")) == (2, 4)
    assert [round(each.at_seconds, 1) for each in measure(result).rounds] == [0.3, 1.5]


@pytest.mark.slow
@pytest.mark.parametrize(("lag", "verdict"), [(0, Valid.UNKNOWN), (3, Valid.INVALID)])
def test_an_earlier_heal_does_not_prove_the_limit_for_one_that_a_silent_node_hides(
    delay_hints: Any, monkeypatch: pytest.MonkeyPatch, lag: float, verdict: Valid
) -> None:
    delay_hints(lag)
    silence_n3(monkeypatch, float("inf"))
    result = run(EARLY_HEAL + KILL, convergence_max="1s", recovery_time="4s")
    assert result.verdict is verdict
    assert ("Slow convergence" if lag else "n3 did not answer") in result.message


@pytest.mark.parametrize(("is_cut_off", "verdict"), [(True, Valid.VALID), (False, Valid.UNKNOWN)])
def test_a_node_that_clients_cannot_reach_is_not_blamed_for_its_silence(
    monkeypatch: pytest.MonkeyPatch, is_cut_off: bool, verdict: Valid
) -> None:
    silence_n3(monkeypatch, 11)
    cut_off = "- {at: 1s, fault: cut-off-clients, nodes: n3, for: 1.8s}\n" if is_cut_off else ""
    faults = EARLY_HEAL + KILL + cut_off + "- {at: 2.9s, fault: pause, nodes: n2, for: 0.01s}"
    assert run(faults, time="3s", convergence_max="1s").verdict is verdict


@pytest.mark.slow
def test_quiet_replicas_are_judged_if_the_last_heal_of_a_round_is_unverified(
    delay_hints: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_hints(3)
    is_unhindered: Any = Effects.is_unhindered
    monkeypatch.setattr(
        Effects, "is_unhindered", property(lambda self: is_unhindered.fget(self) and self.ended_ns < SECOND)
    )
    assert "Slow convergence" in run(EARLY_HEAL + KILL, convergence_max="1s").message


@pytest.mark.slow
def test_rot_that_shows_only_at_a_later_restart_is_followed() -> None:
    faults = "- {at: 2s, fault: rot, nodes: n1, flips: 20, for: 0.1s}\n- {at: 3s, fault: kill, nodes: n1, for: 0.01s}"
    result = run(faults, rate=40, time="3.2s", convergence_max="1s", recovery_time="2s")
    assert measure(result).note.startswith("n1 was still behind")


@pytest.mark.parametrize(("limit", "most"), [("KEYS_MAX", 4), ("ALL_WRITES_MAX", 8)])
def test_a_long_run_forgets_old_writes_and_takes_none_of_them_for_acknowledged(
    monkeypatch: pytest.MonkeyPatch, limit: str, most: int
) -> None:
    monkeypatch.setattr(ledger, limit, most)
    seen = ledger.Ledger(keeps_siblings=True)
    for id in range(1, 7):
        put, delete = Op(0, "invoke", "put", f"k{id}", id), Op(0, "invoke", "delete", f"k{id}")
        seen.note([put, put.complete_as("info" if id % 2 == 0 else "ok")])
        seen.note([delete, delete.complete_as("info" if id == 6 else "ok")])
    found = seen.find_acknowledged(SECOND, of_all_keys=True)
    assert [id for id in range(1, 7) if found.has_put(f"k{id}", id)] == [3, 5]
    assert [id for id in range(1, 7) if found.has_deletes(f"k{id}")] == [3, 4, 5]


def test_a_node_that_hands_a_key_over_excuses_no_other_replica(
    delay_hints: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_hints(1)
    report = changes.Changes.report

    def hand_over_and_report(self: Any, query: changes.Query) -> changes.Report:
        replica = self._node.replica
        for key, record in [*replica.items()]:
            replica.drop(key)
            replica.store(key, record, "transfer")
        return report(self, query)

    monkeypatch.setattr(changes.Changes, "report", hand_over_and_report)
    assert measure(run()).seconds == pytest.approx(1, abs=0.1)


def test_a_node_that_has_forgotten_its_changes_gives_wider_bounds(
    delay_hints: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_hints(1)
    monkeypatch.setattr(changes, "BYTES_MAX", 0)
    time = measure(run())
    assert 0 <= time.differed_seconds < 1 < (time.seconds or 0) + 0.05 < 1.4


@pytest.mark.slow
def test_a_slow_heal_is_checked_and_replayed_alike(delay_hints: Any, tmp_path: Path) -> None:
    delay_hints(2)
    result = run(time="4s", convergence_max="1s", runs=tmp_path)
    assert result.folder is not None and "Slow convergence" in result.message
    assert sunder.check(result.folder).message == sunder.replay(result.folder).message == result.message


def test_the_nightly_campaign_runs_each_standard_preset_and_both_campaigns_have_a_limit() -> None:
    nightly, short = (
        yaml.safe_load((ROOT / "examples" / name).read_text())
        for name in ("campaigns/nightly.yaml", "dynamo-campaign.yaml")
    )
    presets = [name for part in nightly["parts"] for name in part.get("presets", ())]
    assert sorted(presets) == sorted(REGISTRIES["preset"])
    assert nightly["parts"][0]["defaults"]["convergence_max"] and short["defaults"]["convergence_max"]
