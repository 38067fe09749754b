"""Each shipped database gets the expected verdict on real nodes. test_published_bugs.py has Galera, and more of the others."""

import gc
from typing import Any

import pytest
from containers import node_image
from ssh_hosts import Hosts

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.judging.result import Result
from sunder.harness.worlds.nodes.programs import JAVA
from sunder.timeline.steps import evidence

# Some drivers use deprecated functions, or leave connections open.
pytestmark = [pytest.mark.nightly, pytest.mark.docker, pytest.mark.filterwarnings("ignore")]


def hit(fault: str, nodes: str, at_s: int, for_s: int) -> dict[str, str]:
    shape = {"shape": "isolate"} if fault == "partition" else {}
    return {"fault": fault, "nodes": nodes, "at": f"{at_s}s", "for": f"{for_s}s", **shape}


COMES_BACK = {"at": "3s", "fault": "leave", "node": "n2", "for": "10s"}
"""n2 leaves the cluster, and joins it again with an empty disk. If it does not, the verdict is unknown."""

RESTARTS_TOO = {"faults": [hit("kill", "n3", 2, 1), COMES_BACK | {"at": "35s"}], "time": "55s"}

ONE_BY_ONE = [hit("partition", "n1", 2, 4), hit("kill", "n2", 8, 4), hit("pause", "n3", 14, 4)]
"""Two nodes are always healthy, and have time to elect a leader."""

CLOUD = {"nemesis": "partition", "time": "15s", "nemesis_interval": "3s", "rate": 20}
OVERWRITES = {
    "workload": "counter",
    "nemesis": "none",
    "time": "3s",
    "keys": 1,
    "options": {"updates": "overwrite"},
}


def run(system: str, settings: dict[str, Any]) -> Result:
    node_image()
    usual = {"system": system, "world": "docker", "nodes": 3, "time": "25s", "rate": 50, "seed": 1}
    ended = run_settings(resolve(usual | settings))
    gc.collect()  # otherwise, a later test gets the warnings about connections that a driver has left open
    return ended


VALID = {
    "etcd": {"workload": "set", "faults": ONE_BY_ONE, "time": "20s"},
    "nats": {"faults": [COMES_BACK | {"for": "25s"}], "time": "40s"},  # a failover may take 10 s
    "rabbitmq": RESTARTS_TOO,
    "cassandra": RESTARTS_TOO | {"rate": 20},
    "zookeeper": {"faults": [hit("kill", "leader", 1, 3), COMES_BACK | {"at": "12s"}], "time": "30s"},
    "kafka": RESTARTS_TOO,
    "patroni": {"faults": [COMES_BACK | {"at": "10s", "for": "40s"}], "time": "60s"},  # a failover takes 20 s
    "dynamodb": CLOUD | {"workload": "append"},
    "bigtable": CLOUD | {"workload": "counter"},
    "spanner": CLOUD | {"workload": "append"},
    "hbase": {"faults": [hit("kill", "n2", 3, 30)], "nodes": 4, "time": "45s", "rate": 20},
}

INVALID = {
    "redis": {"faults": [hit("pause", "leader", 3, 5)], "time": "15s", "rate": 100},
    "patroni": {
        "faults": [hit("partition", "leader", 3, 30)],
        "options": {"synchronous_mode": "false"},
        "time": "40s",
    },
    "kafka": {"faults": [hit("partition", "n1", 5, 20)], "options": {"acks": "1"}, "time": "35s"},
    "cassandra": {
        "faults": [{"at": "1s", "fault": "skew", "offsets": {"n1": "30s"}, "for": "8s"}],
        "time": "10s",
        "keys": 3,
    },
    **dict.fromkeys(("dynamodb", "bigtable", "spanner"), OVERWRITES),
}


@pytest.mark.parametrize("system", VALID)
def test_a_database_keeps_its_guarantees(system: str) -> None:
    ended = run(system, VALID[system])
    assert ended.verdict is Valid.VALID, ended.message


@pytest.mark.parametrize("system", INVALID)
def test_an_unsafe_setting_loses_data(system: str) -> None:
    ended = run(system, INVALID[system])
    assert ended.verdict is Valid.INVALID, ended.message
    assert {each.partition("/")[0] for each in ended.fingerprints} - {"crashes", "logs", "availability"}


@pytest.mark.parametrize("workload", ["set", "cas-register"])
def test_the_transactions_of_cassandra_are_valid(workload: str) -> None:
    ended = run("cassandra", {"workload": workload, "nemesis": "none", "time": "8s", "rate": 10})
    assert ended.verdict is Valid.VALID, ended.message


def test_short_periods_and_repairs_bring_no_deleted_value_of_cassandra_back() -> None:
    steps = {1: "repair", 24: "flush", 30: "compact", 46: "full-repair", 58: "repair"}
    faults = [
        {"at": f"{at}s", "fault": "maintenance", "operation": each, "nodes": "n1"}
        for at, each in steps.items()
    ]
    options = {"gc_grace_seconds": 10, "max_hint_window_seconds": 2, "segment_mb": 1, "flush_ms": 1000}
    load = {"workload": "deletes", "time": "62s", "rate": 15, "keys": 60}
    ended = run("cassandra", load | {"faults": [*faults, hit("partition", "n3", 14, 22)], "options": options})
    assert ended.verdict is Valid.VALID, ended.message


def test_cassandra_starts_if_java_refuses_security_managers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Java 21 does so by default, and Debian 13 has no older one."""
    monkeypatch.setitem(JAVA, "JAVA_TOOL_OPTIONS", "-Djava.security.manager=disallow")
    ended = run("cassandra", {"nodes": 1, "nemesis": "none", "time": "3s", "rate": 10})
    assert ended.verdict is Valid.VALID, ended.message


def test_the_periods_of_cassandra_follow_its_options() -> None:
    from sunder.harness.databases.cassandra import Cassandra  # only the night installs its driver

    timing = Cassandra(gc_grace_seconds=7, max_hint_window_seconds=3).timing
    assert (timing.grace_seconds, timing.hint_window_seconds) == (7, 3)


def test_a_member_of_etcd_leaves_and_joins_again() -> None:
    """Until etcd #21966 is fixed, a member that leaves may panic."""
    ended = run("etcd", {"faults": [COMES_BACK]})
    assert ended.verdict is Valid.VALID or "IsLocalMemberLearner" in ended.message, ended.message
    assert {each.partition("/")[0] for each in ended.fingerprints} <= {"crashes", "logs"}, ended.message


@pytest.mark.ssh
def test_etcd_over_ssh_is_linearizable_too(lent: Hosts) -> None:
    faults = [
        *ONE_BY_ONE[:2],
        {"at": "14s", "fault": "pause-clients", "clients": [0, 1], "for": "1s"},
        hit("cut-off-clients", "n1", 16, 1),
        {"at": "18s", "fault": "kill-clients", "clients": [2, 3]},
    ]
    ended = run(
        "etcd",
        {
            "workload": "register",
            "faults": faults,
            "time": "20s",
            "world": "ssh",
            "hosts": str(lent.written()),
        },
    )
    assert ended.verdict is Valid.VALID, ended.message
    # A restart does not wait for a slow node when the next fault is due. The verdict shows that the node came back.
    injected = [event for event in ended.history.nemesis if event.type == "ok" and event.f != "restart"]
    assert {event.f for event in injected} >= {each["fault"] for each in faults}
    assert [(event.f, evidence(event)) for event in injected if not evidence(event)["verified"]] == []
