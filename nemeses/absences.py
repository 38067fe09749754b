"""Absences in a store without a leader: how long a node stays away.

Such a store reacts to an absence only after its *periods*: the time between two repairs, the window for hints, and the
grace period of tombstones. A fault that is shorter than all of them tests none.
"""

from collections.abc import Sequence

from sunder.nemeses.draw import Draw, choose, log_uniform

NOTICE = 3
"""How long a store may need to notice that a node is away, in the unit of dense rounds. Only then do its periods begin."""

PERIOD_FACTORS = 1, 4
"""A long time lasts between so many periods."""


def draw_long_time(periods_ns: Sequence[int], draw: Draw, *identity: object) -> int:
    """Returns a time that outlasts one of the periods."""
    period_ns = choose(periods_ns, draw, "period", *identity)
    low, high = PERIOD_FACTORS
    return log_uniform(low * period_ns, high * period_ns - 1, draw, *identity)
