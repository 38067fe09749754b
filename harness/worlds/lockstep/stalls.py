"""Lets the seed choose how often threads stall, and how often they are preempted."""

from sunder.models.draws import Draws

PREEMPTING_SEEDS, PREEMPTION_CALLS = 4, 1_000
"""By default, one seed in 4 stops a thread between two instructions after one of 1,000 system calls."""

STALL_TURNS = (2_000, 400, 80)
"""A thread stalls in one of this many turns, and the seed chooses. Computing takes no time, so requests would hardly ever
overlap without stalls."""


def draw_stall_share(seed: int) -> float:
    return 1 / STALL_TURNS[Draws(seed)("stalls") % len(STALL_TURNS)]


def draw_preemption_share(seed: int) -> float:
    return 1 / PREEMPTION_CALLS if Draws(seed).one_in(PREEMPTING_SEEDS, "preempts") else 0
