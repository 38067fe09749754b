"""On real nodes, faults are injected at their planned times, and are proved beside each other."""

from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from building import run_load
from slow_world import Timed, prepare

import sunder
from sunder.harness.reproduce import long_runs
from sunder.history.cluster_state import ClusterState
from sunder.history.generator import MS, SECOND
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.nemeses import PAUSE
from sunder.nemeses.fault import Evidence, Pause, Resume
from sunder.nemeses.schedule import Schedule, TimedFault


def play(world: Timed, faults: str | Schedule) -> History:
    chosen = {"script": sunder.FaultScript(faults)} if isinstance(faults, str) else {"schedule": faults}
    parts = prepare(world, concurrency=2, **chosen)

    async def main() -> None:
        await run_load(parts)
        await parts.nemesis.probes.idle()

    world.run(main())
    assert not parts.session.errors
    return read_journal(parts.session.journal.bytes())


BOTH = """
- {at: 1s, fault: kill, nodes: n1, for: 1s}
- {at: 3s, fault: partition, shape: isolate, nodes: n2, for: 1s}
"""
ON_TIME = [("kill", 1), ("restart", 2), ("partition", 3), ("heal-partition", 4)]


def test_a_slow_restart_does_not_delay_a_partition_and_is_still_proved() -> None:
    world = Timed(after={"restart": 5})
    history = play(world, BOTH)
    assert world.injections == ON_TIME
    assert [(op.f, op.type, op.end_ns // SECOND, op.parent) for op in history.nemesis] == [
        ("kill", "ok", 1, None),
        ("restart", "ok", 7, None),
        ("partition", "ok", 3, None),
        ("heal-partition", "ok", 4, None),
    ]


def test_steps_are_recorded_in_the_order_in_which_they_complete() -> None:
    history = play(Timed(after={"restart": 1.5, "partition": 1}), BOTH)
    restart, partition = history.nemesis[1:3]
    assert restart.index < partition.index < restart.end < partition.end


@pytest.mark.parametrize(("original_seconds", "times"), [(5, [1, 2, 3, 4]), (0, [1, 2, 7, 8])])
def test_a_replay_overlaps_only_the_steps_that_overlapped(original_seconds: int, times: list[int]) -> None:
    history, world = play(Timed(after={"restart": original_seconds}), BOTH), Timed(after={"restart": 5})
    faults = Schedule.from_history(history.with_events(history.events, with_clients(history))).faults
    play(world, Schedule(concurrency=2, faults=faults))
    assert [seconds for _, seconds in world.injections] == times


def test_the_stretch_of_a_long_run_may_begin_while_a_step_is_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_runs, "EVENTS_MAX", 20)
    monkeypatch.setattr(long_runs, "FAULTS_BEFORE_NS", 0)
    history, path = play(Timed(after={"restart": 5}), BOTH), tmp_path / "history.jsonl"
    path.write_bytes(
        b"".join(msgspec.json.encode(each) + b"\n" for each in (history.header, *history.events))
    )
    witness = next(event.index for event in history.events if event.time > 2.6 * SECOND)
    result: Any = SimpleNamespace(anomalies=[SimpleNamespace(proof=[witness])])
    assert [op.f for op in long_runs.read_excerpt(path, result).nemesis] == ["partition", "heal-partition"]


def with_clients(history: History) -> Any:
    return msgspec.structs.replace(history.header, config={"concurrency": 2})


def test_a_kill_waits_for_the_proof_of_a_partition_because_it_would_spoil_it() -> None:
    world = Timed(after={"partition": 0.5})
    play(world, "[{at: 1s, fault: partition, shape: isolate, nodes: n2}, {at: 1.1s, fault: kill, nodes: n1}]")
    assert world.injections == [("partition", 1), ("kill", 1.5)]


def test_a_fault_that_is_injected_late_keeps_its_length() -> None:
    world = Timed(before={"pause": 0.4})
    play(world, "- {at: 1s, fault: pause, nodes: n1, for: 0.5s}")
    assert world.injections == [("pause", 1.4), ("resume", 1.9)]


def test_a_fault_does_not_overtake_a_heal_that_waits() -> None:
    world = Timed(before={"partition": 0.6})
    partition = "{at: 1s, fault: partition, shape: isolate, nodes: n2, for: 1s}"
    play(world, f"[{partition}, {{at: 2.1s, fault: pause, nodes: n1, for: 1s}}]")
    assert world.injections == [("partition", 1.6), ("heal-partition", 2.6), ("pause", 2.6), ("resume", 3.6)]


def test_the_machine_of_a_node_ends_a_brief_pause() -> None:
    world = Timed()
    play(world, "- {at: 1s, fault: pause, nodes: n1, for: 7ms}")
    assert [name for name, _ in world.injections] == ["pause for 7 ms", "resume"]


def test_a_pause_is_not_brief_if_the_next_step_heals_an_earlier_one() -> None:
    world, pause, resume = Timed(), Pause(("leader",)), Resume(("leader",))
    steps = {1000: pause, 2000: pause, 2001: resume, 3000: resume}
    history = play(world, Schedule(faults=tuple(TimedFault(ms * MS, step) for ms, step in steps.items())))
    assert history.nemesis[0].invoke.value != history.nemesis[1].invoke.value
    assert [name for name, _ in world.injections] == ["pause", "pause", "resume", "resume"]


def test_a_pause_is_not_brief_if_its_heal_awaits_a_write() -> None:
    world, heal = Timed(), TimedFault(SECOND + MS, Resume(("n1",)), awaits_write_ns=SECOND)
    play(world, Schedule(faults=(TimedFault(SECOND, Pause(("n1",))), heal)))
    assert [name for name, _ in world.injections] == ["pause", "resume"]


def test_a_look_that_a_step_has_disturbed_is_repeated() -> None:
    class Slow(Timed):
        async def cluster_state(self) -> ClusterState:
            began_ns = self.now_ns()
            await self.sleep(400 * MS)
            return ClusterState(silent=(str(began_ns // MS),))

    history = play(Slow(after={"restart": 1.2}), BOTH)
    [observation] = [
        observation
        for observation in history.select_observations("cluster-state")
        if observation.meta.get("fault") == history.nemesis[2].index
    ]
    assert observation.value["silent"] == ["3400"]


@pytest.mark.slow
def test_rounds_grow_with_the_measured_failover_and_keep_their_faults() -> None:
    def list_pauses(failover_seconds: float, **more: Any) -> list[float]:
        world = Timed()
        parts = prepare(world, failover_seconds, faults=[PAUSE], time_seconds=20, seed=1, **more)

        async def main() -> None:
            load = parts.load
            await load.start()
            while await load.run_round():
                step = parts.nemesis.begin_settle()
                await parts.nemesis.heal_all()
                parts.nemesis.end_settle(step, Evidence(True, "", 0, 0))
            await load.finish()

        world.run(main())
        return [end - begin for (name, begin), (_, end) in pairwise(world.injections) if name == "pause"]

    quick, slow = list_pauses(0.1), list_pauses(0.75)
    assert len(quick) == len(slow) > 10
    assert slow[0] == pytest.approx(quick[0], abs=0.01)
    assert slow[-2] / quick[-2] == pytest.approx(1.5, abs=0.15)
    chosen = [list_pauses(seconds, nemesis_interval_seconds=1.1) for seconds in (0.1, 0.75)]
    assert chosen[1] == pytest.approx(chosen[0], abs=0.01)
