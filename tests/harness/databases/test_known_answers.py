"""Each database that sunder supports gets the expected verdict. `.ci/night databases` runs these tests."""

from __future__ import annotations

import gc
from typing import Any

import pytest
from containers import node_image

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES

# Some drivers use deprecated functions, or leave connections open.
pytestmark = [pytest.mark.nightly, pytest.mark.docker, pytest.mark.filterwarnings("ignore")]

ONE_DEAD = [{"at": "10s", "fault": "kill", "nodes": "n2", "for": "30s"}]
"""n2 is dead for 30 seconds. This is enough time for the other nodes to take over its data."""

WRONG_CLOCK = [{"at": "5s", "fault": "skew", "offsets": {"n1": "30s"}, "for": "40s"}]

PRIMARY_ALONE = [{"at": "10s", "fault": "partition", "shape": "isolate", "nodes": "n1", "for": "20s"}]
"""A partition that isolates the primary n1. The others replace it, but it acknowledges writes until the partition ends."""

PRIMARY_PAUSED = [{"at": "5s", "fault": "pause", "nodes": "leader", "for": "5s"}]
"""The primary is paused, and the other nodes replace it. When it continues, it still answers clients."""

LEADER_ISOLATED = [{"at": "10s", "fault": "partition", "shape": "isolate", "nodes": "leader", "for": "30s"}]
"""The leader is isolated. It accepts commits until it notices this. Then the other nodes elect a new leader."""

ONE_BY_ONE = [
    {"at": "3s", "fault": "kill", "nodes": "leader", "for": "4s"},
    {"at": "17s", "fault": "partition", "shape": "isolate", "nodes": "leader", "for": "5s"},
    {"at": "30s", "fault": "pause", "nodes": "leader", "for": "5s"},
]
"""The leader fails in three ways, but the nodes can catch up in between. Otherwise, ZooKeeper 3.8.0 can lose writes."""

COMES_BACK = [{"at": "10s", "fault": "leave", "node": "n2", "for": "20s"}]
"""n2 leaves the cluster, and joins it again with an empty disk. If it does not, the verdict is unknown."""


@pytest.fixture(scope="module", autouse=True)
def image() -> None:
    node_image()


@pytest.mark.parametrize(
    ("system", "settings", "verdict"),
    [
        ("etcd", {"workload": "set", "nemesis": "kill,partition,pause"}, Valid.VALID),
        ("redis", {"workload": "set", "faults": PRIMARY_ALONE}, Valid.INVALID),
        ("redis", {"faults": PRIMARY_PAUSED, "time": "25s"}, Valid.INVALID),
        ("zookeeper", {"faults": ONE_BY_ONE, "time": "40s"}, Valid.VALID),
        ("nats", {"nemesis": "kill"}, Valid.VALID),
        ("nats", {"nemesis": "power"}, Valid.INVALID),
        ("rabbitmq", {"nemesis": "kill"}, Valid.VALID),
        ("galera", {"nemesis": "none"}, Valid.INVALID),
        ("galera", {"nemesis": "none", "options": {"lock": "for-update"}}, Valid.VALID),
        ("patroni", {"faults": LEADER_ISOLATED}, Valid.VALID),
        ("patroni", {"faults": LEADER_ISOLATED, "options": {"synchronous_mode": "false"}}, Valid.INVALID),
        ("kafka", {"nemesis": "kill"}, Valid.VALID),
        ("kafka", {"faults": PRIMARY_ALONE, "options": {"acks": "1"}}, Valid.INVALID),
        ("cassandra", {"nemesis": "clock", "nemesis_interval": "5s"}, Valid.INVALID),
        (
            "cassandra",
            {
                "workload": "set",
                "faults": [*WRONG_CLOCK, *ONE_DEAD],
                "options": {"reads": "SERIAL"},
                "rate": 20,
            },
            Valid.VALID,
        ),
        ("etcd", {"faults": COMES_BACK}, Valid.VALID),
        ("nats", {"faults": COMES_BACK}, Valid.VALID),
        ("rabbitmq", {"faults": COMES_BACK}, Valid.VALID),
        ("cassandra", {"faults": COMES_BACK, "rate": 20}, Valid.VALID),
        ("zookeeper", {"faults": COMES_BACK}, Valid.VALID),
        ("kafka", {"faults": COMES_BACK}, Valid.VALID),
        ("patroni", {"faults": [COMES_BACK[0] | {"for": "40s"}]}, Valid.VALID),  # a failover takes 20 s
        ("dynamodb", {"workload": "append", "nemesis": "partition"}, Valid.VALID),
        ("bigtable", {"workload": "counter", "nemesis": "partition"}, Valid.VALID),
        ("spanner", {"workload": "append", "nemesis": "partition"}, Valid.VALID),
        ("hbase", {"faults": ONE_DEAD, "nodes": 4}, Valid.VALID),
    ],
    ids=lambda each: each if isinstance(each, str) else None,
)
def test_a_database_gets_its_known_verdict(system: str, settings: dict[str, Any], verdict: Valid) -> None:
    try:
        DATABASES[system]
    except UsageError as missing:
        pytest.skip(str(missing))
    chosen = resolve({"system": system, "world": "docker", "nodes": 3, "time": "60s", "seed": 1, **settings})
    ended = run_settings(chosen)
    if "IsLocalMemberLearner" in ended.message:  # until etcd #21966 is fixed, a member that leaves may panic
        ended = run_settings(chosen)
    gc.collect()  # otherwise, a later test gets the warnings about connections that a driver has left open
    assert ended.verdict is verdict, ended.message
