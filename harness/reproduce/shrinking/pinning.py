"""Makes a rare failure frequent: finds the few random choices that cause it, and pins them (nemeses/pins.py).

A pinned choice keeps its value from the failing run, while a new seed decides all other choices.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from sunder.harness.reproduce.shrinking.passes import remove_most
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.nemeses.pins import CLIENTS, Choice, Pins

STREAK = 3
"""A failure is frequent if this many attempts in a row show it. Without pins, one attempt in between may pass."""


@dataclass
class Pinner:
    """Begins with all choices pinned, and unpins more and more of them. So its result is valid whenever it stops."""

    s: Shrinker
    is_rare: bool = False
    """Whether new seeds have missed the failure, and no pins have helped so far."""

    def run(self) -> None:
        """Adds pins to the best schedule, unless new seeds show its failure anyway."""
        best = self.s.best
        if self._consider(None, "all choices"):
            return
        self.is_rare = True
        # The choices that matter mostly lie between two consecutive faults, or just after one. So cut the run there.
        steps = [ns for each in best.faults for ns in (each.time, each.time + self.s.test.election_ns // 4)]
        times = sorted({0, *steps, *(each.time for each in best.ops[-1:]), best.length_ns})
        bisect_left(times, True, key=lambda ns: self._change("the later choices", end_ns=ns))
        if self._pins.end_ns == 0:  # only the start of the cluster matters, which is always pinned
            return
        self._unpin(self._pins.choices)
        earlier = [ns for ns in reversed(times) if 0 < ns < self._pins.end_ns]
        bisect_left(earlier, True, key=lambda ns: self._change("the earlier choices", begin_ns=ns))
        self._unpin([(kind, node) for kind, _ in self._pins.choices for node in (*best.nodes, CLIENTS)])

    @property
    def _pins(self) -> Pins:
        return self.s.best.pins or Pins()

    def _unpin(self, choices: Sequence[Choice]) -> None:
        def drop(gone: Sequence[Choice]) -> bool:
            left = (each for each in choices if each not in gone and self._pins.has(*each))
            return self._change("some choices", choices=tuple(left))

        remove_most(choices, drop)

    def _change(self, what: str, **fields: object) -> bool:
        return self._consider(replace(self._pins, **fields), what)

    def _consider(self, pins: Pins | None, what: str) -> bool:
        s, candidate = self.s, replace(self.s.best, pins=pins)
        hits, spare = 0, int(pins is None)
        while hits < STREAK and spare >= 0:
            s.budget.check()
            if s.run(candidate, f"a new seed for {what}", s.budget.attempts):
                hits += 1
            else:
                spare -= 1
        if hits == STREAK:
            s.best, self.is_rare = candidate, False
        return hits == STREAK
