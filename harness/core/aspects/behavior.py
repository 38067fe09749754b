"""How a database differs from what sunder assumes: a few nodes that start within seconds, and all have every key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, ClassVar

from sunder.harness.core.inspector import Inspector

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster


class Behavior:
    """How fast the database is, and how it spreads its data. The defaults suit most databases."""

    start_seconds: ClassVar[float] = 300.0
    """The maximum time from the start of the nodes until all of them serve clients."""
    formation_seconds: ClassVar[float] = 20.0
    """The maximum time until a write through one node is seen through all nodes that serve reads, before the first fault."""
    restart_seconds: ClassVar[float] = 60.0
    """The maximum time until a restarted node serves clients again."""
    last_read_seconds: ClassVar[float] = 30.0
    """The maximum time from the recovery until all keys are readable."""
    nemesis_interval_seconds: ClassVar[float] = 5.0
    """The default time between bursts of faults. Slow databases need a longer time to recover."""

    replicas_agree: ClassVar[bool] = False
    """Whether every node that answers a read returns the latest data, once clients have stopped writing. Differences
    count as bugs only if this is True, or if a register guarantees to converge."""
    standbys_serve: ClassVar[bool] = True
    """Whether nodes that do not lead accept connections. If this is False, a node without an open port counts as ready
    while another node leads. The client then needs a method `leader`."""
    read_every_node: ClassVar[bool] = True
    """Whether clients read through every node, to prove that the cluster has formed and that the replicas agree.
    Otherwise convergence is not judged, and the obligation `formation` stays open, unless an `inspector` replaces these reads."""
    protected: ClassVar[tuple[str, ...]] = ()
    """The nodes that random faults must not stop or damage. Partitions and slow links still affect them."""
    replicas: int | None = None
    """The number of nodes that store each key. None if every node has every key."""
    copies_min: int = 2
    """The minimum number of nodes that store an acknowledged write. Destructive faults hit fewer nodes than this."""
    converges: bool = False
    """Whether the replicas become equal without reads, so that the `inspector` can wait for this between faults."""
    logs_only_bugs: ClassVar[bool] = False
    """Whether every traceback and every disk error in a log is an alarm. Most databases also log harmless ones."""
    inspector: ClassVar[type[Inspector]] = Inspector
    """The class that looks inside the nodes, if they can report their state."""

    def find_leader(self, cluster: Cluster) -> str:
        """Returns the name of the leader at once, or "" if none is known. By default, the clients' `leader` says it."""
        return cluster.leader.name if cluster.leader else ""

    def problems(self) -> Iterator[str]:
        """Yields the reasons why the database cannot run `self.test`. Each of them should say what to do."""
        yield from ()
