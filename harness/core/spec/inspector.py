"""`sunder.Inspector`: looks inside the nodes of a database that can report its own state."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.running_world import Unsupported
from sunder.history.recorder import Recorder

OBSERVE_EVERY_NS = 499_999_999
"""The time between two observations. It is not a round number, because scheduled faults often start at round times. If an
observation and a fault had the same time, a replay could change their order.
"""


class Inspector:
    """Asks the nodes for what clients cannot see, such as the data of each replica. A run calls the methods in this order.

    Record the answers with `self.recorder.observe(name, value, key, node)`, so that checkers can judge them. Methods that
    are `async` here must stay so. This class itself sees nothing.
    """

    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self.cluster = cluster
        self.recorder = recorder

    async def watch(self, node: str, goes_on: Callable[[], bool]) -> None:
        """Records the state of a node regularly, while `goes_on` returns True: until the recovery has ended."""

    async def find_replicas(self, keys: Sequence[str]) -> Mapping[str, Sequence[str]] | None:
        """Returns the nodes that store each key, for faults that aim at `primaries of KEY`. None if they are unknown."""
        return None

    async def await_repairs(self, limit_ns: int) -> Mapping[str, object]:
        """Waits until every replica has all earlier writes, for the step `quiesce`. Called only if the database `converges`.

        Returns what is still missing after `limit_ns`, by kind. All values are empty if nothing is missing.
        """
        raise Unsupported("this database cannot show whether its replicas agree")

    @property
    def sees_differences(self) -> bool:
        return type(self).find_differences is not Inspector.find_differences

    async def find_differences(self) -> Collection[str] | None:
        """Returns the parts of the data, such as token ranges, whose replicas differ now. None if that is unknown.

        This measures the convergence time after each round. It is called often, so it should record nothing.
        """
        return None

    async def is_settled(self) -> bool:
        """Whether the nodes have finished their repairs. The recovery lasts until this is True twice in a row."""
        return True

    def after_recovery(self) -> None:
        """Called when the recovery has ended, even if the nodes have not settled."""

    async def before_final_reads(self, keys: Sequence[str]) -> None:
        """Records what the nodes store. This comes first, because reads may repair replicas and hide differences."""

    async def after_final_reads(self) -> None:
        """Records what the reads have changed."""
