"""A leader that was paused and replaced may still answer. Only a fault that is aimed at the leader shows this."""

from collections.abc import Mapping
from typing import Any

import pytest

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.databases import txdb
from sunder.store.txdb.node import Node, Request
from sunder.store.txdb.replication import NoLeader
from sunder.store.txdb.transaction import ABSENT, Version

AGENT_NS = 300_000_000


class Careless(Node):
    """A node that answers reads from its own memory while it believes that it is the primary. It copies no data from
    other nodes.

    It asks an agent whether it is still the primary, but only from time to time.
    """

    primary = False
    memory: Mapping[str, Version]

    async def start(self) -> None:
        await super().start()
        self._runtime.spawn(self._agent(), name="agent")

    async def _agent(self) -> None:
        while True:
            self.primary = self.leads
            await self._runtime.sleep(AGENT_NS)

    async def _run(self, name: str, asked: Request) -> Any:
        if name != "get":
            return await super()._run(name, asked)
        if not self.primary:
            raise NoLeader
        if self.leads:
            self.memory = self._data.versions
        value = self.memory.get(asked.key, ABSENT).value
        return [] if value is None else [value]


def pausing(nodes: str) -> Settings:
    pauses = [{"at": f"{at}s", "fault": "pause", "nodes": nodes, "for": "3s"} for at in (2, 7)]
    return resolve(
        {
            "system": "txdb",
            "workload": "cas-register",
            "nodes": 3,
            "keys": 2,
            "faults": pauses,
            "time": "12s",
            "seed": 1,
        }
    )


@pytest.mark.slow
def test_a_replaced_leader_that_still_answers_is_found_by_pausing_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(txdb, "TxdbNode", Careless)
    assert run_settings(pausing("minority without leader")).verdict is Valid.VALID
    found = run_settings(pausing("leader"))
    assert found.verdict is Valid.INVALID
    assert "Stale read" in found.message
    again = run_settings(pausing("leader"), found.schedule)
    assert again.recorded.journal == found.recorded.journal, "a replay pauses the same nodes"
