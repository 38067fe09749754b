"""Lists how a dense run differs from a steady one, apart from its rounds (`Test.has_dense_rounds`)."""

from typing import NamedTuple


class Pace(NamedTuple):
    """How a run spends its time. A dense run gives up thorough checks after each fault, and injects more faults."""

    served_max: int
    """The upper limit for the number of operations that must succeed before and after the faults of a round."""
    is_thorough: bool
    """Whether many keys are read and compared after each round. Otherwise, only the end of the run reads all of them."""
    rejoin_elections: int
    """For how many election timeouts sunder retries the reads from a victim that refuses them after a round."""
    renews_keys: bool
    """Whether a fault begins a new generation of keys."""
    spreads_faults: bool
    """Whether faults avoid the most recent victims.

    They then also ignore a leader that is away, even if it has not lost its role yet.
    """
    saves_cpu: bool
    """Whether to skip work that seldom finds a bug: repeated digests, idle client processes, and rare thread interleavings."""


STEADY = Pace(
    served_max=100,
    is_thorough=True,
    rejoin_elections=0,
    renews_keys=True,
    spreads_faults=False,
    saves_cpu=False,
)
DENSE = Pace(
    served_max=5,
    is_thorough=False,
    rejoin_elections=2,
    renews_keys=False,
    spreads_faults=True,
    saves_cpu=True,
)
