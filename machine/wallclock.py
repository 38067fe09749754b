"""Calculates how wrong a node's wall clock is at a given time.

The simulator and the harness use this arithmetic for clock faults. On real nodes, harness/worlds/nodes/agents/clock.py
does the same in machine code.
"""

import msgspec

MILLION = 1_000_000


class Deviation(msgspec.Struct, frozen=True):
    """The difference between a node's wall clock and the true time. Times are nanoseconds of the node's monotonic clock."""

    offset_ns: int = 0
    """The clock's error at the time `anchor_ns`, without the periodic jumps (the strobe)."""
    rate_ppm: int = 0
    """The drift of the clock since `anchor_ns`, in parts per million. It is positive if the clock runs too fast."""
    anchor_ns: int = 0
    step_ns: int = 0
    """The additional error in the first half of every period (the strobe). In the second half, it is 0."""
    period_ns: int = 0
    phase_ns: int = 0

    def steady_ns(self, now_ns: int) -> int:
        """Returns the clock's error at the time `now_ns`, without the periodic jumps (the strobe)."""
        return self.offset_ns + (now_ns - self.anchor_ns) * self.rate_ppm // MILLION

    def strobe_is_on(self, now_ns: int) -> bool:
        return bool(self.period_ns) and (now_ns - self.phase_ns) % self.period_ns < self.period_ns // 2

    def at(self, now_ns: int) -> int:
        """Returns the clock's error at the time `now_ns`."""
        return self.steady_ns(now_ns) + (self.step_ns if self.strobe_is_on(now_ns) else 0)

    def jump_to(self, offset_ns: int, now_ns: int) -> Deviation:
        """Makes the clock jump to this offset. A drift or strobe that is already active continues."""
        return msgspec.structs.replace(self, offset_ns=offset_ns, anchor_ns=now_ns)

    def drifting(self, rate_ppm: int, now_ns: int) -> Deviation:
        """Changes the clock's drift. The clock does not jump. Raises ValueError if the clock would run backwards."""
        if rate_ppm <= -MILLION:
            raise ValueError(
                f"A drift of {rate_ppm} ppm would make the clock run backwards: choose more than {-MILLION}."
            )
        return msgspec.structs.replace(
            self, offset_ns=self.steady_ns(now_ns), rate_ppm=rate_ppm, anchor_ns=now_ns
        )

    def strobing(self, step_ns: int, period_ns: int, now_ns: int) -> Deviation:
        """Makes the clock jump back and forth: `step_ns` is added in the first half of every period.

        Raises ValueError if the period is shorter than 2 ns.
        """
        if period_ns < 2:
            raise ValueError(f"A strobe needs a period of at least 2 ns, not {period_ns}.")
        return msgspec.structs.replace(self, step_ns=step_ns, period_ns=period_ns, phase_ns=now_ns)


TRUE = Deviation()
"""A clock that shows the true time."""
