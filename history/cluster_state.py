"""Describes what was wrong with nodes and links at one moment."""

from typing import Any, Literal

import msgspec

Process = Literal["paused", "dead", "unknown"]

OUT_OF_MEMORY = "killed for lack of memory"
STOPPED = "stopped by another program"
POD_DELETED = "the pod was deleted"
UNSEEN = "only the service manager knows the exit status"

EXITED = "its process has exited"
"""The reason why a node does not serve clients if its process has exited and nothing will restart it."""

STARTING = "did not answer before the next fault"
"""The evidence of a restart contains this text for each node that did not answer before the next fault was due."""


class Clock(msgspec.Struct, frozen=True):
    """The error of a node's wall clock.

    `offset_ns` tells how far the clock is ahead of the harness's clock. A negative number means that it is behind. The
    error of this measurement is at most `within_ns`.
    """

    offset_ns: int
    within_ns: int = 0


class ClusterState(msgspec.Struct, frozen=True, omit_defaults=True):
    """What was wrong with nodes and links. A link `n1>n2` carries what n1 sends to n2. Links are tested between the machines, even if the
    nodes' processes are dead."""

    processes: dict[str, Process] = {}
    """The state of each process that is not running normally. It is `unknown` if the machine did not answer."""
    silent: tuple[str, ...] = ()
    """Nodes whose process runs but does not answer `GET /ping`."""
    clocks: dict[str, Clock] = {}
    """Clocks that are wrong by more than the error of the measurement."""
    lost: tuple[str, ...] = ()
    """Links on which no packet arrived."""
    slow: dict[str, int] = {}
    """Maps each link slower than SLOW_NS to its delay in one direction, in nanoseconds."""
    lossy: dict[str, tuple[int, int]] = {}
    """Maps each link that lost packets to (received packets, sent packets)."""
    unseen: tuple[str, ...] = ()
    """Links that could not be tested."""

    def carries(self, source: str, destination: str) -> bool:
        """Whether packets arrived on this link."""
        link = f"{source}>{destination}"
        return link not in self.lost and link not in self.unseen


SLOW_NS = 20_000_000
"""A link with a longer delay than this is listed as slow. A healthy link takes less than a millisecond, but busy machines
may delay packets."""


def read_state(value: Any) -> ClusterState | None:
    """Decodes the value of an observation. Returns None if it is not a valid state.

    >>> read_state({"lost": ["n1>n2"], "clocks": {"n3": {"offset_ns": -5}}}).clocks
    {'n3': Clock(offset_ns=-5, within_ns=0)}
    >>> read_state({"lost": 7}) is None
    True
    """
    try:
        return msgspec.convert(value, ClusterState)
    except msgspec.ValidationError:
        return None
