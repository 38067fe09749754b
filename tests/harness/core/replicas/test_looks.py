"""sunder reads single replicas while a run lasts, and demands of them only what the database has declared."""

import pytest
from gossip_store import CUT, GossipStore, Plain, check

import sunder

KILL = "- {at: 1.4s, fault: kill, nodes: n2, for: 0.1s}\n"
ALONE = "- {at: 1.3s, fault: partition, between: [[n1, n3], [n2]], for: 0.5s}\n"


def run(faults, **replication):
    """The store keeps its data in memory, and acknowledges each write with one copy."""
    parts = {"client": Plain, "guarantees": {"register": "eventual"}}
    kind = type("Mine", (GossipStore,), parts | {"replication": sunder.Replication(**replication)})
    return check(kind(), faults, time_seconds=2)


@pytest.mark.parametrize(
    ("faults", "replication", "fingerprint"),
    [
        (CUT, {"copies_min": 2}, "copies/too-few-copies"),
        (ALONE + KILL, {"durable_replicas": True}, "restarts/forgotten-write"),
    ],
)
def test_a_replica_owes_only_what_is_declared(faults, replication, fingerprint):
    assert [each.rpartition("/")[0] for each in run(faults, **replication).fingerprints] == [fingerprint]
    result = run(faults)
    assert result.verdict == "valid" and "replicas" in result.message, result.message


def test_the_built_in_store_is_read_in_the_simulator_at_a_small_cost():
    result = sunder.run(workload="register", nodes=3, time="2s", seed=1, faults=KILL, waive="invariants")
    assert all(name in result.message for name in ("replicas", "restarts", "copies")), result.message
    assert len(result.history.select_observations("stored")) < 40
