"""Lets the seed choose how often threads stall, how often they are preempted, and how programs in Go run."""

from sunder.harness.core.spec.test import Test
from sunder.lockstep import GoMode
from sunder.machine.draws import Draws
from sunder.nemeses.failpoint import AtFailpoint

PREEMPTING_SEEDS, PREEMPTION_CALLS = 4, 1_000
"""By default, one seed in 4 stops a thread between two instructions after one of 1,000 system calls."""

THOROUGH_SEEDS = 8
"""A search pays for all orders of threads only with one of this many seeds."""

STALL_TURNS = (2_000, 400, 80)
"""A thread stalls in one of this many turns, and the seed chooses. Computing takes no time, so requests would hardly ever
overlap without stalls."""

OVERLOADED_SEEDS = 3


def is_overloaded(seed: int) -> bool:
    """Only `sunder exec` asks. In a cluster, such long stalls would be faults that no history records."""
    return seed % OVERLOADED_SEEDS == 0


def draw_stall_share(seed: int) -> float:
    return 1 / STALL_TURNS[Draws(seed)("stalls") % len(STALL_TURNS)]


def draw_preemption_share(seed: int, seeds: int = PREEMPTING_SEEDS) -> float:
    return 1 / PREEMPTION_CALLS if Draws(seed).one_in(seeds, "preempts") else 0


def choose_preemption_share(test: Test) -> float:
    if calls := getattr(test.world, "preempt", 0):
        return 1 / calls
    return draw_preemption_share(test.seed, THOROUGH_SEEDS if test.dense else PREEMPTING_SEEDS)


def choose_go_mode(test: Test) -> GoMode:
    if not test.dense or choose_preemption_share(test):
        return "full"
    # On a single core, a thread that is held in a function holds up all goroutines, so that none gets ahead.
    return "lean" if AtFailpoint.family in test.families and Draws(test.seed).one_in(2, "cores") else "serial"
