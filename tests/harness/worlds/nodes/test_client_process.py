"""Clients run in their own processes if a run has faults on clients."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from containers import node_image
from waiting import wait_for

import sunder
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.worlds.nodes.forked_clients import fork_clients
from sunder.history.generator import draws
from sunder.nemeses.client import CutOffClients, KillClients, PauseClients, ResumeClients, random_fault
from sunder.nemeses.fault import Evidence
from sunder.workloads.connection import Definite, Indefinite


class Busy(Exception):
    pass


class Holder(sunder.Client):
    definite = (Busy,)
    timeout_seconds = 60.0
    step = 1

    async def open(self, node: sunder.Node) -> None:
        self.node = node

    def read(self, key: str) -> int:
        if key == "busy":
            raise Busy("try later")
        if key == "broken":
            raise KeyError(key)
        return {"pid": os.getpid(), "step": self.step, "number": self.number}[key]


Inject = Callable[[Any], Awaitable[Evidence]]


def play(scene: Callable[[DriverConnection, Inject], Awaitable[None]]) -> None:
    """Runs a scene with a connection of client 3, and a function that injects faults."""

    async def main() -> None:
        processes = fork_clients(Holder, {"step": 2}, 10)
        processes.launcher.begin()
        connection = DriverConnection(
            processes.host(Holder, "load"), lambda _: sunder.Node("n1", "here", 1), number=13
        )
        with closing(processes):
            await processes.warm_up()
            await scene(connection, lambda fault: processes.inject(fault, time.monotonic_ns))

    asyncio.run(main())


async def read(connection: DriverConnection, key: str) -> int:
    return (await connection.perform("get", key, None))[0]


@pytest.mark.slow
def test_a_client_in_a_process_answers_as_usual() -> None:
    async def scene(connection: DriverConnection, _: Inject) -> None:
        assert await read(connection, "pid") != os.getpid()
        assert await read(connection, "step") == 2  # an option of the run
        assert await read(connection, "number") == 13  # client 3 of the second workload
        with pytest.raises(Definite, match=r"^Busy: try later$"):
            await read(connection, "busy")
        with pytest.raises(Indefinite, match=r"^KeyError: 'broken'$"):
            await read(connection, "broken")

    play(scene)


@pytest.mark.slow
def test_a_paused_client_waits_and_a_killed_one_is_replaced() -> None:
    async def scene(connection: DriverConnection, inject: Inject) -> None:
        assert not (await inject(PauseClients((0,)))).verified, "this client does not run"
        await read(connection, "pid")
        paused = await inject(PauseClients((3, 4)))
        assert (paused.verified, paused.after) == (True, {"client 3": "paused", "client 4": "dead"})
        reading = asyncio.create_task(read(connection, "step"))
        await asyncio.wait([reading], timeout=0.1)  # a longer wait gives the same result
        assert not reading.done()
        resumed = await inject(ResumeClients())
        assert (resumed.verified, resumed.after) == (True, {"client 3": "running"})
        assert await reading == 2

        first = await read(connection, "pid")
        killed = await inject(KillClients((3,)))
        assert (killed.verified, killed.after) == (True, {"client 3": "dead"})
        with pytest.raises(Indefinite, match="the client was killed"):
            await read(connection, "pid")
        assert await read(connection, "pid") != first

    play(scene)


@pytest.mark.slow
def test_no_process_of_a_client_outlives_the_run() -> None:
    pids: list[int] = []

    async def scene(connection: DriverConnection, inject: Inject) -> None:
        pids.append(await read(connection, "pid"))
        await inject(PauseClients((3,)))

    play(scene)
    wait_for(lambda: not os.path.exists(f"/proc/{pids[0]}"), 60)


def test_random_faults_never_hit_all_clients() -> None:
    chosen = [random_fault(("n1", "n2", "n3"), 10, draws(1), number) for number in range(100)]
    hit = {len(each.clients) for each in chosen if not isinstance(each, CutOffClients)}
    assert hit == {1, 2, 3, 4, 5}
    counts = Counter(type(each) for each in chosen)
    assert counts[PauseClients] > counts[KillClients] > 10 < counts[CutOffClients]


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize("workload", ["watch", "api"])
def test_any_workload_runs_with_faults_on_clients_and_replays(workload: str, tmp_path: Path) -> None:
    """These workloads have single calls, streams, and several connections for one client."""
    node_image()
    first = sunder.run(
        system="etcd",
        world="docker",
        workload=workload,
        nemesis="client",
        time="24s" if workload == "api" else "8s",  # a kill can cost a pair of operations its turn
        rate=40,
        seed=1,
        runs=tmp_path,
    )
    for result in (first, sunder.replay(first)):
        assert result.verdict is sunder.Valid.VALID, result
        assert "client" in result.history.header.families
