"""In simulated time, a schedule is its run, and one that lacks an event is the same run up to that event."""

import secrets
import shutil
from itertools import takewhile
from pathlib import Path

import pytest
from commands import TESTS

from examples import FRESH
from sunder.harness.config import plugins
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.variation import draw_settings
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.shrinking import edits


def list_events(result: Result, end_ns: float) -> list[object]:
    """Leaves out the details of faults at failpoints: a schedule names the one that its run has had to choose."""
    early = takewhile(lambda each: each.time < end_ns, result.history.events)
    return [(each.f, each.type, each.time) if each.f.endswith("-at-failpoint") else each for each in early]


@pytest.mark.slow
@pytest.mark.parametrize("world", ["sim", "lockstep"])
def test_a_candidate_is_the_original_run_up_to_its_first_change(workdir: Path, world: str) -> None:
    asked = {
        "world": world,
        "dense": True,
        "jitter": True,
        "time": "1s",
        "nemesis": "kill,pause",
        "nodes": 3,
    }
    if world == "lockstep":
        system = plugins.system_in(
            shutil.copy(TESTS / "harness/worlds/lockstep/tiny_store.py", "own_store.py")
        )
        asked |= {"system": system, "nemesis": "pause,failpoint", "nodes": 1, "concurrency": 3, "keys": 2}
    seed = secrets.randbits(20) if FRESH else 1
    original = run_settings(drawn := draw_settings(resolve(asked | {"seed": seed})))
    whole = inputs.plan_replay(inputs.of_result(original), {}, world).schedule
    again = run_settings(drawn, whole)
    assert again.recorded.trace == original.recorded.trace, seed
    assert list_events(again, float("inf")) == list_events(original, float("inf")), seed
    gone = edits.in_order(whole)[len(whole.events) * 2 // 3]
    candidate = run_settings(drawn, edits.without(whole, [gone]))
    assert list_events(candidate, gone.time) == list_events(original, gone.time), seed


def test_fewer_observations_do_not_change_what_clients_see() -> None:
    """Shrinking tries its candidates in such lean runs."""
    whole = run_settings(asked := resolve({"preset": "register", "time": "2s", "seed": 3}))
    seen, seen_lean = (
        [
            (e.process, e.type, e.f, e.key, e.value, e.time)
            for e in each.history.events
            if isinstance(e.process, int)
        ]
        for each in (whole, run_settings(asked, whole.schedule, lean=True))
    )
    assert seen_lean == seen
