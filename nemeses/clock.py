"""Clock faults: wall clocks that jump, drift, or jump back and forth."""

from sunder.nemeses.base import Base, OfNodes, family
from sunder.nemeses.draw import Draw, between, shuffle_items
from sunder.nemeses.harm import Harm

MILLION = 1_000_000

SKEW_MS_MIN = 50
SKEW_MS_MAX = 120_000

DRIFT_PPM_MIN = 1_000
DRIFT_PPM_MAX = 512_000
"""The strongest drift, in parts per million. With this drift, a clock runs about 50 percent too fast or too slow."""

STROBE_MS_MIN = 50
STROBE_MS_MAX = 1_000
"""The longest period of a random strobe, in milliseconds."""

STROBE_NS_MIN, STROBE_NS_MAX = 1_000_000, 4_000_000_000
"""The shortest and longest possible period of a strobe."""


class ResetClocks(Base, frozen=True, tag="reset-clocks"):
    """Sets all wall clocks to the correct time."""

    family = "clock"


class Skew(Base, frozen=True, tag="skew"):
    """Sets each node's wall clock to the true time plus an offset in nanoseconds, which may be negative."""

    family, heal, effect = "clock", ResetClocks, "clock"
    harm = Harm.CLOCK

    offsets_ns: dict[str, int]


class Drift(Base, frozen=True, tag="drift"):
    """Makes each node's wall clock run faster by a number of parts per million. With a negative number, it runs slower."""

    family, heal, effect = "clock", ResetClocks, "clock drifts"
    harm = Harm.CLOCK

    rates_ppm: dict[str, int]

    def problem(self) -> str:
        possible = all(-MILLION < rate <= MILLION for rate in self.rates_ppm.values())
        return "" if possible else f"the drift must be more than {-MILLION} and at most {MILLION} ppm"


class Strobe(OfNodes, frozen=True, tag="strobe"):
    """Makes the wall clocks jump ahead by `step_ns` and back again. This happens once every `period_ns`."""

    family, heal, effect = "clock", ResetClocks, "clock jumps"
    harm = Harm.CLOCK

    step_ns: int
    period_ns: int

    def problem(self) -> str:
        possible = STROBE_NS_MIN <= self.period_ns <= STROBE_NS_MAX
        return "" if possible else "the period must be between 1ms and 4s"


ClockFault = Skew | Drift | Strobe | ResetClocks


@family("clocks")
def clock(nodes: tuple[str, ...], draw: Draw, number: int) -> Skew | Drift | Strobe:
    """Makes wall clocks jump by up to two minutes, drift, or jump back and forth.

    One fault in eight is a drift, one in eight is a strobe, and the remaining ones are jumps.
    """
    match draw("clock-kind", number) % 8:
        case 0:
            return drift(nodes, draw, number)
        case 1:
            return strobe(nodes, draw, number)
        case _:
            return skew(nodes, draw, number)


def skew(nodes: tuple[str, ...], draw: Draw, number: int) -> Skew:
    """Makes some clocks jump by 50 ms to two minutes, forwards or backwards. Small and large jumps are equally likely."""
    return Skew({node: _size_ns(draw, number, node) for node in _some(nodes, draw, number)})


def drift(nodes: tuple[str, ...], draw: Draw, number: int) -> Drift:
    """Makes some clocks run faster or slower by 0.1 to 50 percent. Weak and strong drifts are equally likely."""
    rates: dict[str, int] = {}
    for node in _some(nodes, draw, number):
        doublings = between(0, 9, draw, "drift-rate", number, node)
        rates[node] = _draw_sign(min(DRIFT_PPM_MAX, DRIFT_PPM_MIN << doublings), draw, number, node)
    return Drift(rates)


def strobe(nodes: tuple[str, ...], draw: Draw, number: int) -> Strobe:
    """Makes some clocks jump by 50 ms to two minutes and back, one to twenty times per second."""
    some = _some(nodes, draw, number)
    period_ms = between(STROBE_MS_MIN, STROBE_MS_MAX, draw, "strobe-period", number)
    return Strobe(some, _size_ns(draw, number, some[0]), period_ms * 1_000_000)


def _some(nodes: tuple[str, ...], draw: Draw, number: int) -> tuple[str, ...]:
    """Chooses at least one node, but never all nodes, because only differences between clocks matter."""
    count = between(1, max(1, len(nodes) - 1), draw, "skew-count", number)
    return tuple(sorted(shuffle_items(nodes, draw, "skew-nodes", number)[:count]))


def _size_ns(draw: Draw, number: int, node: str) -> int:
    doublings = between(0, 11, draw, "skew-size", number, node)
    return _draw_sign(min(SKEW_MS_MAX, SKEW_MS_MIN << doublings) * 1_000_000, draw, number, node)


def _draw_sign(size: int, draw: Draw, number: int, node: str) -> int:
    return size if draw("skew-sign", number, node) % 2 else -size
