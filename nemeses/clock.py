"""Clock faults: wall clocks that jump, drift, or jump back and forth."""

from sunder.nemeses.base import Disruption, Heal, OfNodes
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


class ResetClocks(Heal, frozen=True, tag="reset-clocks"):
    """Sets all wall clocks to the correct time."""

    family, turn, proof = "clock", 6, "all clocks were right again"
    lanes, is_single = ("clocks",), True


class WrongClock(Disruption, frozen=True):
    family, heal, harm, lanes = "clock", ResetClocks, Harm.CLOCK, ResetClocks.lanes
    summary = "Makes wall clocks jump by up to two minutes, drift, or jump back and forth. Monotonic clocks stay correct."

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        """One fault in eight is a drift, one in eight is a strobe, and the remaining ones are jumps."""
        return {0: drift, 1: strobe}.get(draw("clock-kind", number) % 8, skew)(nodes, draw, number)


class Skew(WrongClock, frozen=True, tag="skew"):
    """Sets each node's wall clock to the true time plus an offset in nanoseconds, which may be negative."""

    effect = "clock"

    offsets_ns: dict[str, int]


class Drift(WrongClock, frozen=True, tag="drift"):
    """Makes each node's wall clock run faster by a number of parts per million. With a negative number, it runs slower."""

    effect = "clock drifts"

    rates_ppm: dict[str, int]

    def problem(self) -> str:
        possible = all(-MILLION < rate <= MILLION for rate in self.rates_ppm.values())
        return "" if possible else f"the drift must be more than {-MILLION} and at most {MILLION} ppm"


class Strobe(OfNodes, WrongClock, frozen=True, tag="strobe"):
    """Makes the wall clocks jump ahead by `step_ns` and back again. This happens once every `period_ns`."""

    effect = "clock jumps"

    step_ns: int
    period_ns: int

    def problem(self) -> str:
        possible = STROBE_NS_MIN <= self.period_ns <= STROBE_NS_MAX
        return "" if possible else "the period must be between 1ms and 4s"


ClockFault = Skew | Drift | Strobe | ResetClocks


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
