"""What the guarantees of a run mean for the observation of its replicas."""

from typing import NamedTuple, Self

from sunder.checkers.registers.overwrites import UNORDERED
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.client import has_leader
from sunder.history.op import Header
from sunder.history.values import as_mapping
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.several import parts_of


class Promise(NamedTuple):
    must_agree: bool
    limit_seconds: float | None
    """The longest convergence time that is allowed."""
    recovery_seconds: float
    """How long nodes may repair each other."""
    reads_may_repair: bool
    """Whether sunder's own reads must wait until it has observed the replicas.

    They need not if the database orders all operations, as Raft does. Its victims are then read at once, because that is
    when a stale answer is most likely.
    """
    losses: object
    """The guarantee of the checker `lost_writes`, or None."""
    has_strict_quorums: bool = False
    """Whether an acknowledged write is on its replicas already. One that they all lack is then in no hint either."""

    @classmethod
    def of(cls, cluster: RunningCluster, header: Header) -> Self:
        judged = {
            name: each for name, each in header.guarantees.items() if each and name not in header.waived
        }
        limit = as_mapping(judged.get("convergence")).get("seconds_max")
        recovery = as_mapping(judged.get("digests")).get("seconds_max") or cluster.test.recovery_time_seconds
        has_registers = any(isinstance(part, StoreWorkload) for part in parts_of(cluster.test.workload))
        is_weak = has_registers and not judged.keys() & {"linearizability", "sequential"}
        # Quorums without a leader can be linearizable too. They owe that to reads that repair.
        may_repair = is_weak or bool(limit and not has_leader(cluster.client))
        is_strict = bool(as_mapping(judged.get("replication")).get("strict"))
        return cls("convergence" in judged, limit, recovery, may_repair, judged.get("lost_writes"), is_strict)

    @property
    def judges_losses(self) -> bool:
        return self.losses not in (None, UNORDERED)
