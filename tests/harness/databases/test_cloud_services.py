"""The clients of cloud services run against emulators on this machine, without containers."""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from building import program_of
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES, MissingDriver
from sunder.harness.worlds.nodes.programs import Programs
from sunder.history.alarms import Processes


async def pass_on(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with closing(target):
        while data := await source.read(65536):
            target.write(data)


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serves one connection to an HTTP proxy."""
    with closing(writer), suppress(OSError, EOFError):
        head = await reader.readuntil(b"\r\n\r\n")
        method, target = head.decode().split()[:2]
        host, port = (target if method == "CONNECT" else urlsplit(target).netloc).split(":")
        source, onward = await asyncio.open_connection(host, int(port))
        if method == "CONNECT":
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            onward.write(head)
        await asyncio.gather(pass_on(reader, onward), pass_on(source, writer))


class LocalWorld(VirtualWorld):
    """A world with one node, and with real time."""

    def __init__(self, cluster: sunder.Cluster) -> None:
        super().__init__(("n1",))
        self._loop = asyncio.new_event_loop()
        self._began = time.monotonic_ns()
        self._cluster = cluster
        # Use new names, because the emulator still has the data of earlier runs.
        cluster.suffix = f"-{self._began}"
        self._node = self.controls["n1"]

    def now_ns(self) -> int:
        return time.monotonic_ns() - self._began

    async def sleep(self, delay_ns: int) -> None:
        await asyncio.sleep(delay_ns / 1e9)

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            lambda reader, writer: self.spawn(serve(reader, writer), name="proxy"), "127.0.0.1"
        )
        self._node.endpoint = self._server.sockets[0].getsockname()
        ready = (
            Programs(self._cluster, sunder.Docker(), self._cluster.database)
            .build("n1", {"n1": "127.0.0.1"})
            .ready
        )
        async with asyncio.timeout(60):
            while await ready(*self._node.endpoint):
                await asyncio.sleep(0.1)
        await self._cluster.begin()

    async def stop(self) -> None:
        self._server.close()

    async def processes(self, *, recovered: bool) -> Processes:
        return Processes((), {})


@pytest.fixture(params=["dynamodb", "bigtable", "spanner"])
def service(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    try:
        kind: Any = DATABASES[request.param]
    except MissingDriver as missing:
        pytest.skip(str(missing))
    system = kind()
    if system.emulator_folder() is None:
        pytest.skip(f"{request.param}: {system.install}")
    program = program_of(system, "n1", {"n1": "127.0.0.1"})
    for path, content in program.files.items():
        (tmp_path / Path(path).name).write_bytes(content)
    [(folder, tree)] = program.trees.items()
    command = system.emulator.replace(folder, str(tree))
    with subprocess.Popen(["bash", "-c", command], cwd=tmp_path, stderr=subprocess.DEVNULL) as emulator:
        yield request.param
        emulator.terminate()


@pytest.mark.nightly
def test_updates_are_lost_only_if_the_client_overwrites(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sunder.Docker, "open", lambda _world, cluster, _folder: LocalWorld(cluster))
    busy = {
        "system": service,
        "nodes": 1,
        "nemesis": "none",
        "time": "3s",
        "rate": 100,
        "keys": 1,
        "recovery_time": "1s",
    }

    def judged(workload: str, **options: str) -> tuple[Valid, str]:
        ended = run_settings(resolve({**busy, "workload": workload, "options": options}))
        return ended.verdict, ended.message

    verdict, message = judged("counter")
    assert verdict is Valid.VALID, message
    verdict, message = judged("counter", updates="overwrite")
    assert verdict is Valid.INVALID, message
