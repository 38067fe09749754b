"""A failure from containers that the simulator cannot show is replayed and shrunk in lockstep."""

import time

import pytest
from msgspec.structs import replace

import sunder
from sunder.harness.config.registry import find_world
from sunder.harness.core import execution
from sunder.harness.reproduce import inputs, replaying, shrinking
from sunder.harness.reproduce.shrinking.budget import Budget


@pytest.fixture(scope="module")
def red():
    """A red run that claims to come from containers, and a green one."""
    faults = "- {at: 0.5s, for: 1s, fault: partition, between: [[n1], [n2, n3]]}"
    usual = {"workload": "set", "nodes": 3, "time": "2s", "rate": 30, "seed": 1, "faults": faults}
    failed, passed = sunder.run(**usual, options={"mode": "lww"}, checkers=["set_full"]), sunder.run(**usual)
    assert (failed.verdict, passed.verdict) == ("invalid", "valid")
    source = inputs.of_result(failed)
    return replace(source, settings=replace(source.settings, world="docker")), failed, passed


@pytest.fixture
def worlds(red, monkeypatch):
    """Lets only lockstep show the failure, and lists the worlds of all attempts."""
    _, failed, passed = red
    seen = []

    def run(test, **_):
        seen.append(test.world.name)
        return failed if test.world.name == "lockstep" else passed

    monkeypatch.setattr(execution, "run", run)
    monkeypatch.setattr(find_world("lockstep"), "why_unavailable", classmethod(lambda _: ""))
    return seen


@pytest.mark.parametrize("world", [None, "sim"])
def test_shrinking_moves_on_to_lockstep(red, worlds, monkeypatch, world):
    out_of_time = shrinking.Shrunk(schedule=red[0].schedule, attempts=0)
    monkeypatch.setattr(shrinking, "_search", lambda replay, *_, **__: (replay.settings, out_of_time))
    settings, shrunk = shrinking.shrink(red[0], {}, red[0].list_failures(), 60, world)
    assert shrunk.result is red[1]
    assert (settings.world, worlds) == ("lockstep", ["sim"] * shrinking.SIMULATOR_SEEDS + ["lockstep"])


def test_a_replay_in_the_simulator_moves_on_to_lockstep(red, worlds, monkeypatch):
    monkeypatch.setattr(inputs, "of_result", lambda _: red[0])
    assert sunder.replay(red[1], world="sim").reproduced
    assert worlds == ["sim", "lockstep"]


def test_without_time_no_further_world_is_tried(red, worlds):
    _, shrunk = shrinking.shrink(red[0], {}, red[0].list_failures(), 0)
    assert (worlds, shrunk.result) == (["sim"], None)


def test_an_attempt_with_real_programs_is_cut_off_after_the_budget():
    budget, world, ended = (
        Budget(time.monotonic()),
        type("Quick", (find_world("docker"),), {"attempt_seconds": 0.01}),
        [],
    )
    for seconds in (0.05, 60):
        with budget.until(budget.end), budget.attempt(world):
            time.sleep(seconds)
            ended.append(seconds)
    assert ended == [0.05] and not budget.is_interrupted


def test_a_dense_run_in_lockstep_is_replayed_from_its_schedule_if_its_seed_now_plans_another_run(
    red, monkeypatch
):
    source, failed, passed = red
    settings = replace(source.settings, world="lockstep", dense=True)
    replay = inputs.Replay(replace(source, settings=settings), settings)
    monkeypatch.setattr(inputs.Replay, "repeats_from_seed", True)
    monkeypatch.setattr(replaying.Runner, "_execute", lambda _, schedule: failed if schedule else passed)
    assert replaying.Runner(replay).run(0) is failed
