"""Observes the replicas. Start with `watcher.py`, which polls them through *sources*.

sunder uses all means that the database has. The first one follows each heal:

| the database has          | the source                       | a convergence time has           |
|---------------------------|----------------------------------|----------------------------------|
| an inspector of its own   | its change log, and inspected.py | what that inspector can tell     |
| the method `read_replica` | replica_reads.py                 | bounds, the node and the key     |
| the method `digest`       | digests.py, member_digests.py    | bounds, and the node             |
| only ordinary reads       | answers.py                       | only the time until answers agree |

`control.py` proves that the client's methods show single nodes. `ledger.py` tells which writes a replica lacks.
`looks.py` reads single replicas for their checkers. `polls.py` keeps the replica reads for the report of a red run.
"""

from sunder.harness.common.errors import UsageError
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.digests import Digests
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.replicas.reader import find_readable_workload
from sunder.harness.core.replicas.replica_reads import ReplicaInspector
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.parts import Diagnostics, Replication
from sunder.history.recorder import Recorder


def open_inspector(
    cluster: RunningCluster, recorder: Recorder, promise: Promise, ledger: Ledger, *, uses_digests: bool
) -> Inspector:
    """Returns the inspector of a run. Raises UsageError if the client does not say which nodes store a key, but must."""
    database, digests = cluster.database, None
    own = Diagnostics.of(database).inspector
    if own is not Inspector or len(cluster.world.nodes) < 2:
        return own(cluster, recorder)
    if compares_digests(database) and uses_digests:
        digests = Digests(cluster, recorder, ledger, reads_may_repair=promise.reads_may_repair)
    if workload := find_readable_workload(cluster):
        copies = Replication.of(database).replicas
        if copies and copies < len(cluster.world.nodes) and not has_method(cluster.client, "replicas"):
            raise UsageError(
                f"only {copies} nodes store each key, so `read_replica` cannot tell which node lacks one: "
                "add the method `replicas(key)` to the client"
            )
        return ReplicaInspector(cluster, recorder, promise, ledger, digests, workload)
    return (
        ClientInspector(cluster, recorder, promise, ledger, digests)
        if digests
        else Inspector(cluster, recorder)
    )
