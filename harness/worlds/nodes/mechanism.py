"""Defines mechanisms, which inject faults into real nodes."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from string.templatelib import Template
from typing import Any, ClassVar

from sunder.harness.common.tasks import from_each
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.history.cluster_state import Clock
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Evidence


@dataclass(eq=False)
class Mechanism:
    """Injects some families of faults into real nodes. A run sets up only the mechanisms that it needs."""

    families: ClassVar[tuple[str, ...]]
    capabilities: ClassVar[tuple[str, ...]] = ()
    """The Linux capabilities that containers need besides NET_ADMIN, without the prefix CAP_."""
    devices: ClassVar[tuple[str, ...]] = ()
    """The device files that containers need."""
    probe: ClassVar[Template]
    """A bash script that finds out what works on a machine. It may create empty iptables chains."""

    nodes: Mapping[str, RunningNode]
    now_ns: Callable[[], int]
    seed: int
    supported: dict[str, Support] = field(default_factory=dict[str, Support])
    """For each family of faults, whether all nodes support it. Empty before `set_up`."""

    def __post_init__(self) -> None:
        """Subclasses override this method to create their state. It must exist in this class too, because otherwise the
        generated constructor would not call it.
        """

    @property
    def blocked(self) -> frozenset[Link]:
        """The links that this mechanism has cut. Probes on them are expected to fail."""
        return frozenset()

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        """Reads the output of `probe`. Returns which families of faults work on the machine."""
        raise NotImplementedError

    async def set_up(self) -> None:
        """Prepares every node before the system under test starts. Raises NodeProblem if this fails."""
        script = t"( {self.probe}\n) 2>/dev/null"
        replies = await from_each(self.nodes.values(), lambda node: node.remote.run(script))
        self.supported = common({name: self.supports(reply.output) for name, reply in replies.items()})

    async def inject(self, fault: Any) -> Evidence:
        """Injects a fault of one of the `families`. Raises NodeProblem if this fails."""
        raise NotImplementedError

    async def put_back(self, node: RunningNode) -> None:
        """Makes sure that active faults continue after a node has restarted. Raises NodeProblem if this fails."""

    async def follow_addresses(self) -> None:
        """Makes sure that active faults continue after nodes have got new addresses. Raises NodeProblem if this fails."""

    async def clocks(self) -> dict[str, Clock]:
        """Returns the difference between each node's clock and the clock of the node's machine."""
        return {}


def common(supports: Mapping[str, Mapping[str, Support]]) -> dict[str, Support]:
    """Combines the results of several machines. A family of faults is supported if every machine supports it."""
    found: dict[str, Support] = {}
    for name, families in supports.items():
        for family, support in families.items():
            is_clear = support.mechanism or name in support.remedy
            named = support if is_clear else Support(family, remedy=f"{name}: {support.remedy}")
            if family not in found or found[family].mechanism:
                found[family] = named
    return found
