"""etcd and Redis get the expected verdicts on real nodes."""

from __future__ import annotations

from typing import Any

import pytest
from containers import node_image
from ssh_hosts import Hosts

from sunder.checkers.health.faults import evidence
from sunder.checkers.verdict import Valid, Verdict
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.judging.result import Result

pytestmark = pytest.mark.docker

PRIMARY_ALONE = [{"at": "2s", "fault": "partition", "between": [["n1"], ["n2", "n3"]], "for": "9s"}]
"""A partition that isolates the primary n1. The sentinels replace it, but it acknowledges writes until the partition ends."""

ONE_AT_A_TIME = [
    {"at": "2s", "fault": "partition", "between": [["n1"], ["n2", "n3"]], "for": "4s"},
    {"at": "8s", "fault": "kill", "nodes": "n2", "for": "4s"},
    {"at": "14s", "fault": "pause", "nodes": "n3", "for": "4s"},
]
"""Faults that always leave two healthy nodes. These have time to elect a leader, even on a busy machine."""


@pytest.fixture(scope="module", autouse=True)
def image() -> None:
    node_image()


def outcome(system: str, workload: str, **more: Any) -> Result:
    said = {"system": system, "world": "docker", "workload": workload, "nodes": 3, "seed": 1}
    return run_settings(resolve({**said, "time": "12s", "recovery-time": "5s", **more}))


def of(outcome: Result, checker: str) -> Verdict:
    return next(v for v in outcome.checks if v.checker == checker)


@pytest.mark.nightly
def test_etcd_is_linearizable_under_partitions_kills_and_pauses() -> None:
    ended = outcome("etcd", "set", faults=ONE_AT_A_TIME, time="20s")
    assert ended.verdict is Valid.VALID, ended.message
    assert of(ended, "set_full").valid is Valid.VALID
    # The run must contain successful and failed operations, and faults with an effect.
    judged = of(ended, "linearizability")
    assert judged.valid is Valid.VALID
    assert judged.evidence["reads"] > 100
    assert any(o.type == "fail" for o in ended.history.client)


CLIENTS = [
    {"at": "14s", "fault": "pause-clients", "clients": [0, 1], "for": "1s"},
    {"at": "16s", "fault": "cut-off-clients", "nodes": "n1", "for": "1s"},
    {"at": "18s", "fault": "kill-clients", "clients": [2, 3]},
]


@pytest.mark.nightly
@pytest.mark.ssh
def test_etcd_over_ssh_is_linearizable_too(lent: Hosts) -> None:
    hosts, faults = str(lent.written()), [*ONE_AT_A_TIME[:2], *CLIENTS]
    ended = outcome("etcd", "register", faults=faults, time="20s", world="ssh", hosts=hosts)
    assert ended.verdict is Valid.VALID, ended.message
    # A restart does not wait for a slow node when the next fault is due. The verdict shows that the node came back.
    injected = [event for event in ended.history.nemesis if event.type == "ok" and event.f != "restart"]
    assert {event.f for event in injected} >= {each["fault"] for each in faults}
    assert [(event.f, evidence(event)) for event in injected if not evidence(event)["verified"]] == []


@pytest.mark.nightly
def test_redis_loses_acknowledged_elements_under_partitions() -> None:
    ended = outcome("redis", "set", faults=PRIMARY_ALONE)
    assert ended.verdict is Valid.INVALID, ended.message
    lost = of(ended, "set_full")
    assert lost.evidence["kinds"].keys() == {"lost"}
    assert "is missing from the last read" in lost.anomalies[0].message
    stale = of(ended, "linearizability").anomalies[0]
    assert all(witness_lines(stale, ended.history))
