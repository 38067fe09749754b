"""Faults in databases that already run on hosts, and in hosts that can be reached only over SSH."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from building import build_world
from ssh_hosts import Hosts, over_ssh

import sunder
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.worlds.hosts import reservations
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.history.alarms import CONTROL_LINE
from sunder.nemeses.fault import HealPartition, Kill, Partition, Pause, Restart, Skew

pytestmark = [pytest.mark.nightly, pytest.mark.docker, pytest.mark.ssh]

HOUR = 3600 * 1_000_000_000

SERVER = """
import os, socketserver, time
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.recv(9):
            self.request.sendall(b"%d %d" % (os.getpid(), time.time()))
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
Server(("", 7100), Handler).serve_forever()
"""

MANAGER = """
case $1 in
  start) pgrep -f /srv/server.py >/dev/null || setsid python3 /srv/server.py </dev/null >>/srv/log 2>&1 & ;;
  stop) pkill -f /srv/server.py; true ;;
esac
"""
"""A minimal service manager, for one service."""


class Client(sunder.Client):
    port = 7100

    def open(self, node: sunder.Node) -> None:
        self.connection = socket.create_connection((node.address, node.port), 2)
        self.ask()

    def read(self, key: str) -> int:
        return self.ask()[0]

    def write(self, key: str, value: int) -> None:
        self.ask()

    def ask(self) -> tuple[int, int]:
        """Returns the PID of the server and its wall clock in seconds."""
        self.connection.sendall(b"?")
        pid, seconds = self.connection.recv(64).split()
        return int(pid), int(seconds)


class Installed(sunder.Database):
    client = Client
    start = "bash /srv/manager start"
    stop = "bash /srv/manager stop"

    def set_up(self, cluster: sunder.Cluster) -> None:
        assert "pkill" in cluster.run(cluster.nodes[0], "cat", "/srv/manager")
        with pytest.raises(RuntimeError, match=r"failed on n2: .*No such file"):
            cluster.run(cluster.nodes[1], "cat", "/srv/lost")


@pytest.fixture
def serving(lent: Hosts, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """Three hosts on which the service runs."""
    monkeypatch.setitem(DATABASES, "installed", Installed)
    for index in range(3):
        for name, text in (("server.py", SERVER), ("manager", MANAGER)):
            lent.inside(index, f"cat >/srv/{name} <<'END'\n{text}\nEND")
        lent.inside(index, "bash /srv/manager start")
    yield lent
    for index in range(3):
        lent.inside(index, "bash /srv/manager stop")
    assert not reservations.release_hosts({host.address: host for host in lent.lent()}, "any")


def ask(world: NodesWorld, node: str) -> tuple[int, int]:
    client = Client()
    client.open(sunder.Node(node, *world.node(node).endpoint))
    try:
        return client.ask()
    finally:
        client.close()


def test_a_service_suffers_faults_and_runs_afterwards(serving: Hosts) -> None:
    said: dict[str, Any] = {
        "system": "installed",
        "world": "ssh",
        "hosts": str(serving.written(3)),
        "nodes": 3,
    }
    world = build_world(resolve({**said, "nemesis": "partition,kill,pause,clock", "seed": 1}))
    assert isinstance(world, NodesWorld)

    serving.inside(1, "echo before the test >>/srv/log")

    async def scene() -> None:
        await world.start()
        assert (await world.take_output("n2")).text == f"{CONTROL_LINE}\n"
        serving.inside(1, "echo during the test >>/srv/log")
        assert (await world.take_output("n2")).text == "during the test\n"
        assert (await world.inject(Partition("one-way", (("n1", "n2"),)))).verified
        assert (await world.inject(HealPartition())).verified
        before, now = ask(world, "n1")
        assert (await world.inject(Skew({"n1": HOUR}))).verified
        assert ask(world, "n1")[1] - now > 3500
        assert (await world.inject(Kill(("n1",)))).verified
        assert (await world.inject(Restart(("n1",)))).verified
        assert ask(world, "n1")[0] != before
        # The clock is still wrong after the restart, but a new process sees the true time for a moment.
        async with asyncio.timeout(60):
            while ask(world, "n1")[1] - now < 3500:
                await asyncio.sleep(0.1)
        assert (await world.inject(Pause(("n2",)))).verified
        assert (await world.inject(Kill(("n3",)))).verified
        exits = (await world.processes(recovered=False)).exits
        assert [(each.node, each.cause) for each in exits] == [
            (name, "sunder sent SIGKILL") for name in ("n1", "n3")
        ]

    world.run(scene())
    assert (world.output("n2").text, world.output("n2").problem) == (f"{CONTROL_LINE}\nduring the test", "")
    for index, address in enumerate(serving.addresses[:3]):
        # The manager returns before the service listens.
        serving.inside(index, "for i in $(seq 300); do ss -Hltn | grep -q :7100 && break; sleep 0.1; done")
        client = Client()
        client.open(sunder.Node("", address, 7100))
        client.close()


def test_hosts_that_only_ssh_reaches_run_nodes_too(
    lent: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def never(_host: Host, _address: str) -> bool:
        return False

    monkeypatch.setattr(Host, "is_at", never)
    world = over_ssh(("n1", "n2", "n3"), lent.lent(3), tmp_path)

    async def scene() -> None:
        await world.start()
        assert world.node("n1").endpoint[0] == "127.0.0.1"
        assert await world.scrape("n1")
        assert (await world.inject(Partition("one-way", (("n1", "n2"),)))).verified
        assert (await world.cluster_state()).lost == ("n1>n2",)
        assert (await world.inject(Kill(("n1",)))).verified
        assert (await world.inject(Restart(("n1",)))).verified

    world.run(scene())
