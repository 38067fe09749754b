"""A fix may refuse the operations of a shrunk run, but only because of its faults."""

from pathlib import Path
from typing import Any

import pytest
from commands import printed

import sunder
from sunder.harness.databases.txdb import TxdbClient
from sunder.harness.reproduce.regression import replay_in_test

WRITE_WITHOUT_MAJORITY = {
    "format": "sunder-schedule",
    "version": 1,
    "name": "append",
    "world": "sim",
    "system": "txdb",
    "workload": "append",
    "seed": 1,
    "nodes": ["n1", "n2", "n3"],
    "concurrency": 1,
    "config": {"system": "txdb", "workload": "append", "nemesis": ["kill"], "nodes": 3},
    "faults": [{"time": 1_000_000_000, "fault": {"fault": "kill", "nodes": ["n2", "n3"]}}],
    "ops": [{"time": 4_000_000_000, "thread": 0, "f": "txn", "key": None, "value": [["append", "k0", 1]]}],
}


def run_regression_test() -> sunder.Result:
    return replay_in_test(WRITE_WITHOUT_MAJORITY, failed=5, times=5, unproved=(), broken=["transactions"])


def test_a_regression_test_passes_if_its_only_write_is_refused_during_the_fault() -> None:
    result = run_regression_test()
    assert result.verdict == "unknown" and not result.failures


@pytest.mark.parametrize("defect", ["refuses all writes", "cannot read after a refusal"])
def test_it_proves_nothing_if_more_is_refused(monkeypatch: pytest.MonkeyPatch, defect: str) -> None:
    perform = TxdbClient.perform

    async def refuse(client: TxdbClient, f: str, key: Any, value: Any) -> Any:
        if defect == "refuses all writes" and f == "txn" and value[0][0] == "append":
            raise sunder.Definite("no leader")
        answer = await perform(client, f, key, value)
        if defect == "cannot read after a refusal" and answer == [["r", "k0", None]]:
            raise sunder.Definite("no leader")
        return answer

    monkeypatch.setattr(TxdbClient, "perform", refuse)
    with pytest.raises(AssertionError, match="this test proves nothing"):
        run_regression_test()


@pytest.mark.nightly
def test_a_commit_without_a_majority_is_fixed_by_refusing_it(tmp_path: Path) -> None:
    latest = str(tmp_path / "latest")
    words = "run --preset append --mutant commit-without-majority --seed 2 --runs"
    printed([*words.split(), str(tmp_path)], 1)
    printed(["shrink", latest, "--runs", str(tmp_path)])
    said = printed(["fixed", latest]).out
    assert said.startswith("FIXED") and "\nrefused  in " in said
