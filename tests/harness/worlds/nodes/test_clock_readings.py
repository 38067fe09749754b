"""Verification of clock faults on real nodes, from readings of the clock."""

from unittest.mock import AsyncMock

import pytest
import simulated_time
from msgspec.structs import replace

from sunder.harness.worlds.clocks import ClockFaults, ClockReading, ClockReport, shows_clock_fault
from sunder.machine.wallclock import TRUE, Deviation
from sunder.nemeses.fault import Drift, ResetClocks, Skew, Strobe

SECOND = 1_000_000_000
MS = 1_000_000
MICRO = 1_000


def seen(settings: Deviation, *readings: tuple[int, int], within_ns: int = 500) -> ClockReport:
    """Creates readings of a clock. Each of the `readings` is (time, error of the clock)."""
    return ClockReport(
        tuple(ClockReading(at_ns, off_ns, within_ns) for at_ns, off_ns in readings), settings=settings
    )


def at(settings: Deviation, *moments: int, off_by: int = 0, within_ns: int = 500) -> ClockReport:
    """Creates readings of a clock with these settings at these times. Each reading is wrong by `off_by`."""
    return seen(settings, *((m, settings.at(m) + off_by) for m in moments), within_ns=within_ns)


RIGHT = at(TRUE, 0)
JUMPED = TRUE.jump_to(-SECOND, 10)
DRIFTING = TRUE.drifting(1_000, 10)
STROBING = TRUE.strobing(SECOND, 80 * MS, 10)
EIGHTHS = tuple(10 + i * 10 * MS + 100 for i in range(9))


def test_a_jump_is_verified_if_the_clock_had_another_offset_before() -> None:
    jump = Skew({"n": -SECOND})
    assert shows_clock_fault(jump, {"n": RIGHT}, {"n": at(JUMPED, 20)})
    assert not shows_clock_fault(jump, {"n": at(JUMPED, 15)}, {"n": at(JUMPED, 20)})
    assert not shows_clock_fault(jump, {"n": RIGHT}, {"n": at(JUMPED, 20, off_by=50 * MICRO)})
    assert not shows_clock_fault(jump, {"n": RIGHT}, {"n": RIGHT})
    assert not shows_clock_fault(Skew({}), {}, {})


def test_a_jump_of_a_drifting_and_strobing_clock_is_verified() -> None:
    jump, both = Skew({"n": 7}), DRIFTING.strobing(SECOND, 80 * MS, 10).jump_to(7, 30)
    for moment in (40, 50 * MS, 90 * MS):
        assert shows_clock_fault(jump, {"n": at(JUMPED, 5)}, {"n": at(both, moment)})
    assert not shows_clock_fault(jump, {"n": at(JUMPED, 5)}, {"n": at(both, 40, off_by=SECOND // 2)})


def test_a_drift_is_verified_by_the_difference_of_two_readings() -> None:
    drift = Drift({"n": 1_000})
    assert shows_clock_fault(drift, {"n": RIGHT}, {"n": at(DRIFTING, 20, 200 * MS)})
    # A clock may jump back and forth (strobe) while it drifts.
    stepping = DRIFTING.strobing(SECOND, 300 * MS, 10)
    assert shows_clock_fault(drift, {"n": RIGHT}, {"n": at(stepping, 20, 200 * MS)})
    still = seen(DRIFTING, (20, 0), (200 * MS, 0))
    assert not shows_clock_fault(drift, {"n": RIGHT}, {"n": still})
    backwards = seen(DRIFTING, (20, 0), (200 * MS, -200 * MICRO))
    assert not shows_clock_fault(drift, {"n": RIGHT}, {"n": backwards})
    assert not shows_clock_fault(drift, {"n": at(DRIFTING, 15)}, {"n": at(DRIFTING, 20, 200 * MS)})


def test_a_drift_smaller_than_the_uncertainty_is_not_verified() -> None:
    vague = at(DRIFTING, 20, 200 * MS, within_ns=40 * MICRO)
    assert not shows_clock_fault(Drift({"n": 1_000}), {"n": RIGHT}, {"n": vague})


def test_a_strobe_is_verified_if_the_readings_show_exactly_its_two_values() -> None:
    strobe = Strobe(("n",), SECOND, 80 * MS)
    assert shows_clock_fault(strobe, {"n": RIGHT}, {"n": at(STROBING, *EIGHTHS)})
    assert not shows_clock_fault(strobe, {"n": RIGHT}, {"n": at(STROBING, *EIGHTHS[:4])})
    assert not shows_clock_fault(strobe, {"n": RIGHT}, {"n": at(STROBING, *EIGHTHS, off_by=SECOND // 3)})
    assert not shows_clock_fault(strobe, {"n": at(STROBING, 20)}, {"n": at(STROBING, *EIGHTHS)})


@pytest.mark.parametrize("left", [JUMPED, DRIFTING, STROBING])
def test_a_reset_is_verified_if_the_clock_is_right_and_steady(left: Deviation) -> None:
    assert shows_clock_fault(ResetClocks(), {"n": at(left, 20)}, {"n": at(TRUE, 30)})
    assert not shows_clock_fault(ResetClocks(), {"n": at(left, 20)}, {"n": at(left, 20)})


@pytest.mark.parametrize("unreachable", [{}, {7: "it is traced already"}])
def test_a_fault_is_verified_only_if_it_reaches_every_process(unreachable: dict[int, str]) -> None:
    after = {"n1": at(JUMPED, 20), "n2": replace(at(JUMPED, 20), unreachable=unreachable)}
    clocks = ClockFaults("", int, AsyncMock(side_effect=[dict.fromkeys(after, RIGHT), after]), AsyncMock())
    evidence = simulated_time.run(clocks.inject(Skew(dict.fromkeys(after, -SECOND)), after))
    assert evidence.verified == (not unreachable)
