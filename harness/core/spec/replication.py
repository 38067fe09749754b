"""Says what the checkers of single replicas may demand of a database."""

from typing import Any

import msgspec

from sunder.checkers.guarantees import REPLICATION, ReplicationGuarantee
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.database import Database, defines
from sunder.harness.core.spec.declaration import is_leaderless
from sunder.harness.core.spec.parts import Diagnostics, Replication, Timing


def declare_replication(database: Database) -> dict[str, Any]:
    """Returns the entry for the guarantees of a run. A database whose replicas cannot be read has none."""
    if not (
        has_method(database.client, "read_replica")
        or defines(Diagnostics.of(database).inspector, "read_stored")
    ):
        return {}
    replication = Replication.of(database)
    # The default of `copies_min` only limits the faults. And a follower may store a write long before it shows it.
    is_counted = replication.strict_quorums or (
        defines(replication, "copies_min") and is_leaderless(database)
    )
    guarantee = ReplicationGuarantee(
        durable=replication.durable_replicas,
        copies=replication.copies_min if is_counted else 0,
        strict=replication.strict_quorums,
        grace_seconds=Timing.of(database).grace_seconds or None,
    )
    return {REPLICATION: msgspec.to_builtins(guarantee) or True}
