"""Injects clock faults, and verifies them from readings of the nodes' clocks. All worlds share this code."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from sunder.machine.wallclock import MILLION, TRUE, Deviation
from sunder.nemeses.clock import STROBE_NS_MAX, ClockFault, Drift, ResetClocks, Skew, Strobe
from sunder.nemeses.fault import Evidence

WATCH_NS = 200_000_000
"""How long to watch a clock to measure its drift."""
READINGS = 9
"""How many readings to compare if a clock jumps back and forth. They are spread over one period of the jumps."""
RETRIES = 2
SLACK_NS = 10_000
"""A safety margin for the uncertainty of clock readings."""
CLOCK_POLL_NS = 5_000_000
"""The time between two readings of a simulated clock."""


class ClockReading(NamedTuple):
    """One reading of a node's clock. `off_ns` is the measured error of the clock."""

    at_ns: int
    """The time of the reading, on the node's monotonic clock."""
    off_ns: int
    within_ns: int
    """The uncertainty of `off_ns`."""


class ClockReport(msgspec.Struct, frozen=True):
    """What the clock program on one node (nodes/agents/clock.py) reports. `settings` are the clock errors that the
    program injects at the moment.
    """

    readings: tuple[ClockReading, ...]
    processes: tuple[int, ...] = ()
    """The processes whose clock was changed."""
    unreachable: dict[int, str] = {}
    """The processes whose clock cannot be changed, each with the reason."""
    settings: Deviation = TRUE
    hits: int = 0
    """The number of processes with a changed clock. In the simulator, the number of readings of the changed clock."""


def simulate_report(error: Deviation, now_ns: int, *, hits: int) -> ClockReport:
    """Calculates what a simulated clock would have shown during the last seconds with its current error."""
    moments = range(now_ns - STROBE_NS_MAX, now_ns + 1, CLOCK_POLL_NS)
    readings = tuple(ClockReading(at_ns, error.at(at_ns), 0) for at_ns in moments)
    return ClockReport(readings, settings=error, hits=hits)


@dataclass(eq=False)
class ClockFaults:
    """Changes the wall clocks of the nodes of one world."""

    mechanism: str
    now_ns: Callable[[], int]
    read: Callable[[Iterable[str]], Awaitable[dict[str, ClockReport]]]
    """Reads the clocks of these nodes."""
    change: Callable[[dict[str, Deviation]], Awaitable[object]]
    """Sets the error of each node's clock."""

    async def inject(self, fault: ClockFault, names: Collection[str]) -> Evidence:
        """Changes the clocks of these nodes, and reads them before and after."""
        before = {name: latest(seen) for name, seen in (await self.read(names)).items()}
        injected_ns = self.now_ns()
        await self.change(
            {
                name: with_fault(seen.settings, fault, name, seen.readings[-1].at_ns)
                for name, seen in before.items()
            }
        )
        after = await read_after(fault, before, self.read)
        return Evidence(
            verified=shows_clock_fault(fault, before, after)
            and not any(each.unreachable for each in after.values()),
            mechanism=self.mechanism,
            injected_ns=injected_ns,
            verified_ns=self.now_ns(),
            before={name: clock_summary(seen) for name, seen in before.items()},
            after={name: clock_summary(seen) for name, seen in after.items()},
            fired=sum(seen.hits for seen in before.values()),
        )


async def read_after(
    fault: ClockFault,
    before: Mapping[str, ClockReport],
    read: Callable[[Iterable[str]], Awaitable[dict[str, ClockReport]]],
) -> dict[str, ClockReport]:
    """Reads the clocks after an injection.

    Tries again a few times if the clocks do not show the fault, because the machine may be busy.
    """
    match fault:
        case Drift():
            times, watch_ns = 2, WATCH_NS
        case Strobe(period_ns=period_ns):
            times, watch_ns = READINGS, max(period_ns, WATCH_NS)
        case Skew() | ResetClocks():
            times, watch_ns = 1, 0
    after: dict[str, ClockReport] = {}
    for _ in range(1 + RETRIES):
        await asyncio.sleep(watch_ns / 1e9)
        after = {name: latest(seen, times, watch_ns) for name, seen in (await read(before)).items()}
        if shows_clock_fault(fault, before, after):
            break
    return after


def with_fault(settings: Deviation, fault: ClockFault, name: str, now_ns: int) -> Deviation:
    """Adds a clock fault to the current errors of a node's clock. Returns the result."""
    match fault:
        case Skew(offsets_ns):
            return settings.jump_to(offsets_ns[name], now_ns)
        case Drift(rates_ppm):
            return settings.drifting(rates_ppm[name], now_ns)
        case Strobe(step_ns=step_ns, period_ns=period_ns):
            return settings.strobing(step_ns, period_ns, now_ns)
        case ResetClocks():
            return TRUE


def latest(seen: ClockReport, times: int = 1, watch_ns: int = 0) -> ClockReport:
    """Returns a copy of the report with fewer readings: `times` of them, spread over the last `watch_ns` nanoseconds."""
    last = seen.readings[-1]
    recent = [reading for reading in seen.readings if last.at_ns - reading.at_ns <= watch_ns]
    chosen = recent[:: max(1, (len(recent) - 1) // max(1, times - 1))] if times > 1 else ()
    return msgspec.structs.replace(seen, readings=tuple(dict.fromkeys([*chosen, last])))


def shows_clock_fault(
    fault: ClockFault, before: Mapping[str, ClockReport], after: Mapping[str, ClockReport]
) -> bool:
    """Whether the clocks show the fault now, but did not show it before the injection."""
    match fault:
        case Skew(offsets_ns):
            there = all(_is_off(seen, offsets_ns[name]) for name, seen in after.items())
            return there and any(not _is_off(seen, offsets_ns[name]) for name, seen in before.items())
        case Drift(rates_ppm):
            drifts = all(_drifts(seen, rates_ppm[name]) for name, seen in after.items())
            return drifts and any(seen.settings.rate_ppm != rates_ppm[n] for n, seen in before.items())
        case Strobe(_, step_ns, period_ns):
            wanted = (step_ns, period_ns)
            new = any((s.settings.step_ns, s.settings.period_ns) != wanted for s in before.values())
            return new and all(_strobes(seen, step_ns) for seen in after.values())
        case ResetClocks():
            return all(
                _is_off(seen, 0) and not (seen.settings.rate_ppm or seen.settings.step_ns)
                for seen in after.values()
            )


def _uncertainty_ns(*readings: ClockReading) -> int:
    """Returns the total uncertainty of these readings, with a margin for strong drifts."""
    return 3 * sum(reading.within_ns for reading in readings) + SLACK_NS


def _is_off(seen: ClockReport, by_ns: int) -> bool:
    """Whether the clock was wrong by `by_ns` at the last reading. Ignores errors that come from a drift or a strobe."""
    reading, settings = seen.readings[-1], seen.settings
    without_drift_ns = reading.off_ns - (reading.at_ns - settings.anchor_ns) * settings.rate_ppm // MILLION
    expected = {by_ns, by_ns + settings.step_ns}
    return any(abs(without_drift_ns - each_ns) <= _uncertainty_ns(reading) for each_ns in expected)


def _drifts(seen: ClockReport, rate_ppm: int) -> bool:
    first, last = seen.readings[0], seen.readings[-1]
    expected_ns = (last.at_ns - first.at_ns) * rate_ppm // MILLION
    uncertainty_ns, step_ns = _uncertainty_ns(first, last), seen.settings.step_ns
    rest_ns = last.off_ns - first.off_ns - expected_ns
    return abs(expected_ns) > 2 * uncertainty_ns and any(
        abs(rest_ns - jump_ns) <= uncertainty_ns for jump_ns in (0, step_ns, -step_ns)
    )


def _strobes(seen: ClockReport, step_ns: int) -> bool:
    found: set[int] = set()
    for reading in seen.readings:
        rest_ns = reading.off_ns - seen.settings.steady_ns(reading.at_ns)
        found |= {each for each in (0, step_ns) if abs(rest_ns - each) <= _uncertainty_ns(reading)} or {
            rest_ns
        }
    return step_ns != 0 and found == {0, step_ns}


def clock_summary(seen: ClockReport) -> object:
    offsets = [reading.off_ns for reading in seen.readings]
    return {
        "offset_ns": offsets[-1],
        "within_ns": seen.readings[-1].within_ns,
        **({"looks_ns": offsets} if len(offsets) > 1 else {}),
        "processes": list(seen.processes),
        **({"not changed": seen.unreachable} if seen.unreachable else {}),
    }
