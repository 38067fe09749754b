"""Plans of faults: written schedules, and runs in which all nodes recover between two series of faults."""

import re
from typing import Any

import pytest
from building import faults_of
from commands import ROOT

import sunder
from sunder import Result
from sunder.checkers.verdict import Valid
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.core.replicas.watcher import Watcher
from sunder.history.history import Operation
from sunder.nemeses.fault import Wipe, tag_of
from sunder.nemeses.target import is_late, nodes_in

DOCS = ROOT / "docs" / "reference"


SHORT: dict[str, Any] = {
    "workload": "register",
    "time": "10s",
    "nemesis_interval": "1s",
    "rate": 50,
    "seed": 5,
}


def settings(**more: Any) -> Settings:
    return resolve({**SHORT, **more})


def run(**more: Any) -> Result:
    return sunder.run(**{**SHORT, **more})


def made(result: Result, f: str) -> list[Operation]:
    return [o for o in result.history.nemesis if o.f == f]


def example() -> str:
    """The schedule in docs/reference/faults.md."""
    found = re.search(r"```yaml\n(- at: .*?)```", (DOCS / "faults.md").read_text(), re.DOTALL)
    assert found is not None
    return found[1]


@pytest.fixture(scope="module")
def scripted() -> Result:
    return run(faults=example(), workload="cart")


@pytest.mark.slow
def test_the_schedule_in_the_docs_injects_its_faults(scripted: Result) -> None:
    assert scripted.verdict is Valid.VALID
    assert scripted.history.header.families == ("partition", "kill", "stop", "pause", "clock")
    planned = [tag_of(e.fault) for e in faults_of(settings(faults=example(), workload="cart"), 5)]
    assert planned == [o.f for o in scripted.history.nemesis if o.index < scripted.history.phases["heal"]]


@pytest.mark.slow
def test_primary_replicas_are_resolved_when_the_fault_is_injected(scripted: Result) -> None:
    primaries = next(o.value for o in scripted.history.select_observations("primaries") if o.type == "ok")
    killed = made(scripted, "kill")[0]
    assert killed.invoke.value["nodes"] == primaries["cart0"]
    assert killed.complete is not None
    assert killed.complete.value["verified"]


@pytest.mark.slow
def test_a_replayed_schedule_gives_an_identical_history(scripted: Result) -> None:
    again = sunder.replay(scripted.schedule, faults=example())
    assert again.recorded.journal == scripted.recorded.journal
    assert again.recorded.trace == scripted.recorded.trace


WIPES = {"nemesis": "wipe,partition", "time": "30s", "nemesis_interval": "2s"}


HELD_UP = """
- {at: 1s, fault: kill, nodes: n1, for: 500ms}
- {at: 4s, fault: quiesce}
- {at: 5s, fault: kill, nodes: n2, for: 300ms}
"""


@pytest.mark.slow
def test_a_scheduled_fault_that_is_held_up_is_still_injected_under_load(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def for_long(watcher: Any) -> dict[str, object]:
        await watcher._world.sleep(20_000_000_000)
        return {}

    monkeypatch.setattr(Watcher, "_await_repairs", for_long)
    result = run(faults=HELD_UP, rate=15, time="6s")
    assert result.verdict is Valid.VALID
    late = made(result, "kill")[-1]
    assert late.invoke.time > 20e9
    assert any(isinstance(op.process, int) and op.invoke.time > 20e9 for op in result.history.client)


@pytest.mark.slow
def test_restarts_for_disk_checks_do_not_count_as_requested_kills() -> None:
    rot_and_kill = "- {at: 1s, fault: rot, nodes: n1, flips: 3}\n- {at: 2s, fault: quiesce}\n"
    result = run(faults=rot_and_kill + "- {at: 5s, fault: kill, nodes: n2}\n", time="6s")
    (check, _), (quiesce,) = made(result, "kill"), made(result, "quiesce")
    assert (check.parent, check.invoke.value["nodes"]) == (quiesce.index, ["n1"])
    assert result.verdict is Valid.VALID and quiesce.value["verified"]
    [judged] = [v for v in result.checks if v.checker == "faults"]
    assert judged.evidence["families"]["kill"]["requested"] == 1


def test_without_anti_entropy_only_one_node_is_destroyed() -> None:
    planned = faults_of(settings(**WIPES, options={"anti_entropy": False}), 5)
    assert len({e.fault.nodes for e in planned if isinstance(e.fault, Wipe)}) == 1


def test_a_partition_aims_at_no_key_if_every_node_has_every_key() -> None:
    few = settings(rounds=0, nemesis="partition", nodes=3, options={"n": 3}, time="200s")
    many = settings(rounds=0, nemesis="partition", nodes=5, options={"n": 3}, time="200s")
    assert not [e for e in faults_of(few, 5) if any(map(is_late, nodes_in(e.fault)))]
    assert [e for e in faults_of(many, 5) if any(map(is_late, nodes_in(e.fault)))]


ONE_BEHIND = """
- {at: 1s, fault: partition, shape: isolate, nodes: n3, for: 4s}
- {at: 5100ms, fault: wipe, nodes: n1, for: 200ms}
- {at: 5400ms, fault: quiesce}
- {at: 5500ms, fault: wipe, nodes: n2, for: 200ms}
"""
"""A schedule in which n3 misses writes that only n1 and n2 have. Then n1 and n2 are wiped. The writes survive only if
n3 receives them in between."""


@pytest.mark.slow
@pytest.mark.parametrize("waits", [True, False])
def test_acknowledged_writes_survive_only_if_destruction_waits_for_repairs(
    waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def at_once(*_: Any) -> dict[str, object]:
        return {}

    if not waits:
        monkeypatch.setattr(Watcher, "_await_repairs", at_once)
    alone = {
        "nodes": 3,
        "options": {
            "sloppy": False,
            "hinted_handoff": False,
            "read_repair": "off",
            "anti_entropy_interval": "3s",
        },
        "keys": 100,
    }
    result = run(faults=ONE_BEHIND, time="7s", **alone)
    lost = next(v for v in result.checks if v.checker == "lost_writes")
    assert (lost.valid is Valid.VALID) == waits, result.message
    assert [o.type for o in made(result, "wipe")] == ["ok", "ok"]
