"""What the inspectors that use the client's methods have in common."""

from typing import NamedTuple, Self

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.spec.client import has_leader
from sunder.harness.core.spec.inspector import Backlog, Inspector
from sunder.history.op import Header
from sunder.history.recorder import Recorder
from sunder.history.values import as_mapping
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.several import parts_of


class Promise(NamedTuple):
    """What the guarantees of a run mean for the observation of its replicas."""

    must_agree: bool
    limit_seconds: float | None
    """The longest convergence time that is allowed."""
    reads_may_repair: bool
    """Whether sunder's own reads must wait until it has observed the replicas.

    They need not if the database orders all operations, as Raft does. Its victims are then read at once, because that is
    when a stale answer is most likely.
    """
    losses: object
    """The guarantee of the checker `lost_writes`, or None."""

    @classmethod
    def of(cls, cluster: RunningCluster, header: Header) -> Self:
        judged = {
            name: each for name, each in header.guarantees.items() if each and name not in header.waived
        }
        limit = as_mapping(judged.get("convergence")).get("seconds_max")
        has_registers = any(isinstance(part, StoreWorkload) for part in parts_of(cluster.test.workload))
        is_weak = has_registers and not judged.keys() & {"linearizability", "sequential"}
        # Quorums without a leader can be linearizable too. They owe that to reads that repair.
        may_repair = is_weak or bool(limit and not has_leader(cluster.client))
        return cls("convergence" in judged, limit, may_repair, judged.get("lost_writes"))


class ClientInspector(Inspector):
    """Polls the nodes through the client. It sees only their present state, so its times have bounds."""

    cluster: RunningCluster

    def __init__(self, cluster: RunningCluster, recorder: Recorder, promise: Promise, ledger: Ledger) -> None:
        super().__init__(cluster, recorder)
        self.promise, self.ledger = promise, ledger
        self.backlog: Backlog | None = None
        """The backlog that is being followed."""

    @property
    def forbids_reads(self) -> bool:
        return self.promise.reads_may_repair and self.backlog is not None and self.backlog.written_ns is None

    def list_members(self) -> tuple[str, ...]:
        return tuple(node for node in self.cluster.world.nodes if node not in self.cluster.unusable)
