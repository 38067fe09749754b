"""The inspector of a user's database, which polls the nodes through the client."""

from collections.abc import Callable
from contextlib import ExitStack, closing

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.digests import Digests, EqualDigests, connect
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.spec.inspector import Acknowledged, Inspector, Moment, Source
from sunder.history.recorder import Recorder


class ClientInspector(Inspector):
    """It sees only the present state of the nodes, so its times have bounds. By itself, it has only their digests."""

    cluster: RunningCluster

    def __init__(
        self,
        cluster: RunningCluster,
        recorder: Recorder,
        promise: Promise,
        ledger: Ledger,
        digests: Digests | None,
    ) -> None:
        super().__init__(cluster, recorder)
        self.promise, self.ledger, self._digests = promise, ledger, digests
        self._sources: list[Source] = []

    async def watch(self, node: str, goes_on: Callable[[], bool]) -> None:
        """Tries the control of the digests at once, because no fault may be active yet."""
        cluster = self.cluster
        if (
            self._digests
            and node == cluster.world.nodes[0]
            and self.promise.reads_may_repair
            and cluster.test.families
        ):
            with ExitStack() as stack:
                connections = connect(cluster, self.list_members())
                await self._digests.control([stack.enter_context(closing(each)) for each in connections])

    @property
    def forbids_reads(self) -> bool:
        is_timing = any(not each.is_closed and each.written_ns is None for each in self._sources[:1])
        return self.promise.reads_may_repair and is_timing

    def follow_writes(self, moment: Moment, find_acknowledged: Callable[[], Acknowledged]) -> list[Source]:
        self._sources = self.open_sources(moment, find_acknowledged)
        return self._sources

    def open_sources(self, moment: Moment, find_acknowledged: Callable[[], Acknowledged]) -> list[Source]:
        return [EqualDigests(self._digests, self.list_members(), moment.at_ns)] if self._digests else []

    def list_members(self) -> tuple[str, ...]:
        return tuple(node for node in self.cluster.world.nodes if node not in self.cluster.unusable)
