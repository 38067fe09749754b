"""Clock faults in the simulator: jumps, drifts and strobes, alone and combined."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scenes import scene
from sim_toy import SECOND, ask, in_simulator, play, world

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.machine.wallclock import TRUE, Deviation
from sunder.nemeses.fault import Action, Drift, Evidence, ResetClocks, Skew, Strobe

MS = 1_000_000
MOMENTS = st.integers(0, 10**16)


def injected(*faults: Action) -> list[Evidence]:
    w = world()

    async def scene() -> list[Evidence]:
        return [await w.inject(fault) for fault in faults]

    return play(w, scene)


def readings(evidence: Evidence) -> dict[str, set[int]]:
    """Returns all clock errors that each node showed after a fault."""
    after: dict[str, Any] = evidence.after
    return {node: {*seen.get("looks_ns", ()), seen["offset_ns"]} for node, seen in after.items()}


@given(st.integers(-(10**12), 10**12), st.integers(-999_999, 10**6), st.integers(-(10**12), 10**12), MOMENTS)
def test_a_drift_begins_without_a_jump(offset_ns: int, ppm: int, step_ns: int, now_ns: int) -> None:
    before = TRUE.jump_to(offset_ns, 5).strobing(step_ns, 7 * MS, 3).drifting(1234, now_ns // 2)
    assert before.drifting(ppm, now_ns).at(now_ns) == before.at(now_ns)


def test_a_strobe_adds_its_step_in_the_first_half_of_each_period() -> None:
    clock = TRUE.strobing(SECOND, 10, 100)
    assert [clock.at(100 + n) for n in range(0, 21, 5)] == [SECOND, 0, SECOND, 0, SECOND]


def test_clocks_that_run_backwards_and_too_short_strobes_are_rejected() -> None:
    with pytest.raises(ValueError, match="run backwards"):
        TRUE.drifting(-1_000_000, 0)
    with pytest.raises(ValueError, match="at least 2 ns"):
        TRUE.strobing(1, 1, 0)


def test_a_drift_continues_after_a_jump() -> None:
    clock = Deviation().drifting(1_000_000, 0).jump_to(-SECOND, 10 * SECOND)
    assert [clock.at(10 * SECOND), clock.at(12 * SECOND)] == [-SECOND, SECOND]


@scene(in_simulator)
async def test_a_drift_affects_the_wall_clock_but_not_the_monotonic_clock(w: SimWorld) -> None:
    async def read(path: str) -> int:
        return int(await ask(w, "n1", path))

    wall, mono = await read("/wall"), await read("/mono")
    evidence = await w.inject(Drift({"n1": -250_000}))
    assert evidence.verified
    assert readings(evidence)["n1"] == {0, -50 * MS}
    await w.sleep(4 * SECOND)
    true_ns = await read("/mono") - mono
    told_ns = await read("/wall") - wall
    assert 4 * SECOND < true_ns < 5 * SECOND
    assert true_ns - 1.1 * SECOND < told_ns < true_ns - 0.9 * SECOND


def test_the_evidence_of_a_strobe_contains_both_values() -> None:
    _skewed, strobed = injected(Skew({"n2": -SECOND}), Strobe(("n1", "n2"), 3 * SECOND, 200 * MS))
    assert strobed.verified
    assert readings(strobed) == {"n1": {0, 3 * SECOND}, "n2": {-SECOND, 2 * SECOND}}


def test_a_clock_fault_that_changes_nothing_is_not_verified() -> None:
    for fault in (Drift({"n1": 500}), Strobe(("n1",), SECOND, 100 * MS)):
        assert [each.verified for each in injected(fault, fault)] == [True, False]
    assert not injected(Drift({"n1": 0}))[0].verified
    assert not injected(Drift({}))[0].verified
    assert not injected(Strobe(("n1",), 0, 100 * MS))[0].verified


def test_a_reset_ends_jumps_drifts_and_strobes() -> None:
    *_, reset = injected(
        Skew({"n1": SECOND}), Drift({"n2": 1000}), Strobe(("n3",), SECOND, SECOND), ResetClocks()
    )
    assert reset.verified
    assert readings(reset) == {"n1": {0}, "n2": {0}, "n3": {0}}
