"""An answer of a live client that does not fit its request is never valid, as in the case answer-lacks-steps."""

from itertools import count
from typing import Any

import pytest

import sunder
from sunder.checkers.running import run_checker
from sunder.harness.config.registry import DATABASES
from sunder.harness.databases.txdb import Txdb, TxdbClient
from sunder.history.op import Header
from sunder.history.text import parse

CHANGES = {
    "fewer steps": lambda steps: steps[:-1],
    "other keys": lambda steps: [[f, "other", value] for f, _, value in steps],
    "other values": lambda steps: [[f, key, value if f == "r" else -1] for f, key, value in steps],
}


@pytest.mark.slow
@pytest.mark.parametrize("method", ["txn", "perform"])
@pytest.mark.parametrize("change", CHANGES)
def test_one_transaction_with_another_answer_is_open(
    method: str, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    writes = count()

    async def answer(self: Any, *arguments: Any) -> Any:
        steps = await TxdbClient.perform(self, "txn", "", arguments[-1])
        return CHANGES[change](steps) if steps[0][0] != "r" and next(writes) == 30 else steps

    members = {method: answer, "open": TxdbClient.open, "timeout_seconds": 0, "workloads": ("append",)}
    database = type("Misfit", (Txdb,), {"client": type("Odd", (sunder.Client,), members)})
    result = sunder.run(
        system=database, world="sim", nodes=3, workload="append", nemesis="none", time="2s", seed=1
    )
    assert result.verdict == "unknown" and "could not read the answer" in result.message, result.message


def test_balances_that_lack_an_account_are_invalid_although_the_total_is_right() -> None:
    history = parse(
        '0 invoke balances ["a","b"]\n0 ok balances {"a":20}', Header(guarantees={"bank": {"total": 20}})
    )
    assert "does not fit its request: it lacks account b" in run_checker("bank", history).reason
