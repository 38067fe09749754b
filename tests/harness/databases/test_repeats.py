"""In lockstep, a seed gives the same history, logs, system calls and data."""

from pathlib import Path

import pytest

import sunder
from sunder.harness.cli.commands.first_difference import compare
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.reproduce.determinism import digest
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import run_in_folder
from sunder.lockstep import TRACE
from sunder.timeline.steps import evidence

pytestmark = [pytest.mark.nightly, pytest.mark.filterwarnings("ignore")]  # those of drivers

BRIEF = [
    {"at": "0.3s", "fault": "pause", "nodes": "n1", "for": "0.2s"},
    {"at": "0.8s", "fault": "partition", "shape": "isolate", "nodes": "n2", "for": "0.2s"},
]
LIGHT = {"nodes": 3, "faults": [*BRIEF, {"at": "1.3s", "fault": "kill", "nodes": "n3", "for": "0.2s"}]}
HEAVY = {"nodes": 2, "faults": BRIEF}
"""For databases whose nodes need up to a minute of CPU for each start."""

CLUSTERS = {
    "rabbitmq": HEAVY,
    "etcd": LIGHT | {"workload": "watch"},
    "galera": HEAVY,
    "nats": LIGHT,
    "redis": LIGHT,
    "cassandra": HEAVY,
    "kafka": HEAVY | {"nodes": 3},
    "patroni": HEAVY,
    "zookeeper": LIGHT,
    "dynamo": LIGHT,
}
SHORT = {"world": "lockstep", "seed": 1, "time": "2s", "concurrency": 3, "rate": 30, "keys": 2}


@pytest.mark.parametrize("system", CLUSTERS)
def test_a_database_repeats(system: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(padding: str) -> sunder.Result:
        monkeypatch.setenv("PADDING", padding)  # it moves the objects in memory
        settings = resolve({"system": system, "runs": str(tmp_path), **SHORT, **CLUSTERS[system]})
        return run_in_folder(build_test(settings), Recording.begin(settings))

    monkeypatch.setattr(sunder.Lockstep, "discard_evidence", lambda *_: None)
    first = run("")
    assert first.verdict is not sunder.Valid.HARNESS_ERROR, first.message
    assert sum(op.type == "ok" for op in first.history.client) >= 10, first.message
    assert {"pause", "partition"} <= {op.f for op in first.history.nemesis if evidence(op).get("verified")}
    again = run("x" * 77)
    assert digest(again) == digest(first), "\n".join(compare(first.folder / TRACE, again.folder / TRACE))
