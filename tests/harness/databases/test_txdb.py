"""Tests the checkers with txdb, which is valid at its own isolation level and invalid at the next stronger one."""

from typing import Any

import pytest

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.core.spec import declaration
from sunder.harness.databases.txdb import Txdb


def run(seed: int, checker: str, **settings: Any) -> Verdict:
    """Runs a short test, and returns the verdict of one checker."""
    usual = {"workload": "append", "time": "3s", "nemesis": "partition", "nemesis_interval": "1s"}
    outcome = run_settings(resolve({**usual, "seed": seed, **settings}))
    return next(verdict for verdict in outcome.checks if verdict.checker == checker)


ABOVE: dict[str, tuple[str, ...]] = {
    "read-uncommitted": ("read-committed",),
    "read-committed": ("repeatable-read", "snapshot-isolation"),
    "snapshot": ("serializable",),
    "repeatable-read": ("strict-serializable",),
    "serializable": ("strict-serializable",),
    "strict-serializable": (),
}
"""For each isolation level, the next stronger ones."""


@pytest.mark.parametrize("isolation", ABOVE)
def test_each_isolation_level_holds_and_the_next_one_does_not(isolation: str) -> None:
    ruled_out: set[str] = set()
    for seed in range(3):
        verdict = run(seed, "transactions", options={"isolation": isolation})
        assert (verdict.judged, verdict.valid) == (True, Valid.VALID), f"seed {seed}: {verdict.reason}"
        ruled_out |= {*verdict.evidence["ruled_out"]}
        if {*ABOVE[isolation]} <= ruled_out:
            break
    assert {*ABOVE[isolation]} <= ruled_out


@pytest.mark.slow
def test_a_guarantee_that_the_isolation_level_does_not_keep_is_invalid() -> None:
    verdict = run(
        3,
        "transactions",
        options={"isolation": "snapshot", "guaranteed_isolation": "serializable"},
        time="8s",
    )
    assert (verdict.valid, verdict.anomalies[0].kind) == (Valid.INVALID, "G2-item")


CLOCKS = [
    {"at": "0s", "fault": "skew", "offsets": {"n1": "90ms", "n2": "-90ms", "n3": "-40ms", "n4": "-90ms"}}
]


@pytest.mark.parametrize(
    ("options", "anomaly"),
    [
        ({"clock_uncertainty": "100ms"}, ""),
        ({"clock_uncertainty": "10ms"}, "stale-read"),  # the clocks differ by more than 10 ms
        ({"clock_uncertainty": "100ms", "commit_wait": False}, "stale-read"),
    ],
)
def test_reads_by_clock_are_linearizable_if_the_clocks_and_the_commits_keep_to_the_uncertainty(
    options: dict[str, Any], anomaly: str
) -> None:
    settings = {"workload": "cas-register", "time": "4s", "seed": 0, "faults": CLOCKS, "options": options}
    ended = run_settings(resolve(settings))
    found = next(verdict for verdict in ended.checks if verdict.checker == "linearizability")
    assert (found.judged, found.valid) == (True, Valid.INVALID if anomaly else Valid.VALID)
    assert [each.kind for each in found.anomalies[:1]] == ([anomaly] if anomaly else [])


@pytest.mark.nightly
@pytest.mark.parametrize("workload", declaration.list_workloads(Txdb))
def test_every_workload_is_valid_under_faults_and_finds_anomalies_of_weak_isolation(workload: str) -> None:
    settings = {
        "system": "txdb",
        "workload": workload,
        "time": "8s",
        "nemesis": "partition,kill,pause,clock",
    }
    names = {"cas-register": "linearizability", "set": "linearizability", "log": "partitioned_log"}
    checker = names.get(workload, workload.replace("-", "_"))
    checker = "transactions" if workload in ("append", "wr", "long-fork") else checker
    assert run(0, checker, **settings).valid is Valid.VALID
    weak = {
        **settings,
        "options": {"isolation": "read-committed", "guaranteed_isolation": "strict-serializable"},
    }
    assert Valid.INVALID in (run(seed, checker, **weak).valid for seed in range(4))
