"""A workload owns its guarantees, its canaries and its checks in `sunder try`. The core asks for none by name."""

import asyncio
from typing import Any, ClassVar

import pytest
from building import open_cluster
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.spec import guarantees
from sunder.harness.core.trials import smoke_test
from sunder.history.generator import Ask
from sunder.workloads import LOCK, SET, WORKLOADS
from sunder.workloads.workload import Options

NODE = sunder.Node("n1", "here", 1)


class Memory(sunder.Client):
    """All nodes share one dict."""

    data: ClassVar[dict[str, Any]] = {}

    async def read(self, key: str) -> Any:
        return self.data.get(key)

    async def write(self, key: str, value: Any) -> None:
        self.data[key] = value

    async def cas(self, key: str, old: Any, new: Any) -> bool:
        return False

    async def vote(self, key: str, value: Any) -> None:
        self.data[key] = "voted"


class Shared(sunder.Database):
    client = Memory
    image = "shared:1"
    port = 1


class Votes(sunder.Workload):
    name, description, checkers, final_f = "life-cycle", "Votes.", ("convergence",), "get"
    methods = ("read", "write", "cas")  # pyright: ignore[reportIncompatibleMethodOverride, reportAssignmentType]
    canary_operations = (
        sunder.CanaryOperations(name, lambda key, turn: Ask("vote", key, turn), lambda key: Ask("get", key)),
    )
    declared: ClassVar[dict[str, Any]] = {"convergence": True}

    def declare(self, database: sunder.Declaration) -> dict[str, Any]:
        return self.declared


@pytest.fixture(autouse=True)
def votes(monkeypatch: pytest.MonkeyPatch) -> None:
    Memory.data.clear()
    monkeypatch.setitem(WORKLOADS, Votes.name, Votes())


@pytest.mark.parametrize("own", [True, False, {"seconds_max": 5}])
def test_a_workload_gets_the_convergence_that_it_declares(own: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Votes, "declared", {"convergence": own})
    test = sunder.Test(database=Shared(), world=sunder.Docker(nodes=3), workload=Votes())
    assert [guarantees.derive(test.database, test.workload)["convergence"] for _ in range(2)] == [own, own]


def test_the_canary_operations_of_a_workload_prove_that_the_cluster_has_formed() -> None:
    cluster = open_cluster(Shared(), VirtualWorld(), Votes.name)
    asyncio.run(cluster.begin())
    assert cluster.formation.first is not None
    assert cluster.formation.first.saw == ("n1", "n2", "n3")
    assert {*Memory.data.values()} == {"voted"}


def test_a_put_stays_a_write_although_the_workload_needs_cas() -> None:
    async def main() -> None:
        connection = DriverConnection(Memory, lambda _: NODE, workload=Votes.name)
        await connection.put("k", 6, context=(await connection.get("k")).context)

    asyncio.run(main())
    assert Memory.data == {"k": 6}


def try_out(client: type[sunder.Client], workload: sunder.Workload) -> None:
    def connect(_number: int) -> DriverConnection:
        return DriverConnection(client, lambda _: NODE, workload=workload.name)

    asyncio.run(smoke_test.perform(connect, workload, Options(), {}))


class OneLock(sunder.Client):
    async def acquire(self, key: str) -> bool:
        is_free, Memory.data["held"] = not Memory.data.get("held"), True
        return is_free

    async def release(self, key: str) -> None:
        Memory.data["held"] = False


def test_try_accepts_a_client_with_one_fixed_lock() -> None:
    try_out(OneLock, LOCK)


def test_try_does_not_take_a_bug_of_the_client_for_a_refusal() -> None:
    class Raising(OneLock):
        indefinite = (OSError,)

        async def acquire(self, key: str) -> bool:
            return await super().acquire(key) or {}["owner"]

    with pytest.raises(RuntimeError, match="KeyError: 'owner'"):
        try_out(Raising, LOCK)


def test_try_accepts_a_set_that_keeps_siblings_and_has_no_cas() -> None:
    class Keeping(sunder.Client):
        async def read(self, key: str) -> sunder.Siblings:
            return sunder.Siblings(Memory.data.get(key, ()), context="all")

        async def write(self, key: str, value: Any, context: Any) -> None:
            Memory.data[key] = (value,)

    try_out(Keeping, SET)
