"""Containers are removed after Ctrl-C, SIGTERM and errors, and by the next run after SIGKILL."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import docker.errors
import pytest
from commands import TESTS, printed
from containers import contained, node_image, run_id
from docker_nodes import docker_engine, held, stub_store, stub_world
from waiting import wait_for

from sunder.harness.common.own_processes import is_alive, unique_id
from sunder.harness.worlds.containers import provider
from sunder.harness.worlds.containers.engine import RUN_LABEL, NoEngine
from sunder.harness.worlds.containers.reap import reap_containers, remove

RUNS = """
import sys
from pathlib import Path

sys.path.insert(0, sys.argv[4])
from containers import contained, run_id

folder, code, tag = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
world = contained(("n1", "n2"), tag, folder, code=code)
print(run_id(world), flush=True)

async def main():
    await world.start()
    print("started", flush=True)
    await world.sleep(60_000_000_000)

try:
    world.run(main())
except KeyboardInterrupt:
    print("interrupted", flush=True)
    raise SystemExit(130)
"""


class Owner:
    """A process that runs a world for a minute."""

    def __init__(self, folder: Path) -> None:
        tag = node_image()
        self.folder = folder
        command = [
            sys.executable,
            "-c",
            RUNS,
            str(folder),
            str(stub_store(folder)),
            tag,
            str(TESTS / "support"),
        ]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.run_id = self.line()
        assert self.run_id, self.process.communicate()[1]

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def end(self, by: int) -> int:
        self.process.send_signal(by)
        return self.process.wait(600)

    def close(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()
        with docker_engine() as client:
            remove(client, self.run_id)


@pytest.fixture
def owned(tmp_path: Path) -> Iterator[Owner]:
    made = Owner(tmp_path)
    yield made
    made.close()


@pytest.mark.docker
def test_a_signal_removes_everything(owned: Owner) -> None:
    assert owned.line() == "started"
    assert len(held(owned.run_id)) == 3
    assert owned.end(signal.SIGTERM) == 130
    assert owned.line() == "interrupted"
    assert held(owned.run_id) == []
    assert (owned.folder / "nodes" / "n1.log").read_text().startswith("up\n")


@pytest.mark.docker
def test_ctrl_c_during_the_start_removes_everything(owned: Owner) -> None:
    wait_for(lambda: held(owned.run_id))
    assert owned.end(signal.SIGINT) == 130
    assert held(owned.run_id) == []


@pytest.mark.docker
def test_a_second_ctrl_c_removes_everything_too(owned: Owner) -> None:
    assert owned.line() == "started"
    owned.process.send_signal(signal.SIGINT)
    time.sleep(0.1)
    assert owned.end(signal.SIGINT) == 130
    assert held(owned.run_id) == []


@pytest.mark.alone
@pytest.mark.docker
def test_reap_removes_what_a_killed_run_left_and_nothing_else(owned: Owner, tmp_path: Path) -> None:
    world = stub_world(tmp_path / "living", "n1")

    async def play() -> None:
        assert owned.line() == "started"
        # The other run is still active, so the start of a new run must not remove its containers.
        await world.start()
        assert len(held(owned.run_id)) == 3
        owned.end(signal.SIGKILL)
        left = held(owned.run_id)
        assert len(left) == 3
        with docker_engine() as client:
            client.api.pause(f"sunder-{owned.run_id}-n1")
            reaped = reap_containers(client)
        # Another test may have removed some of them first.
        taken = {name for _, name in reaped.removed}
        assert set(left) <= taken or not set(left) & taken
        assert held(owned.run_id) == []
        assert len(held(run_id(world))) == 2
        assert reaped.living >= 1

    world.run(play())


class StuckApi:
    """A fake Docker engine with a container and a network of two dead runs. It cannot remove the network."""

    def __init__(self) -> None:
        self.ids = ["container"]

    def containers(self, filters: dict[str, Any], **_: object) -> list[Any]:
        marks = {RUN_LABEL: "2"}
        if filters["label"] not in (RUN_LABEL, f"{RUN_LABEL}=2"):
            return []
        return [{"Id": each, "Names": ["/n1"], "Labels": marks} for each in self.ids]

    def networks(self, filters: dict[str, Any]) -> list[Any]:
        marks = {RUN_LABEL: "1"}
        if filters["label"] not in (RUN_LABEL, f"{RUN_LABEL}=1"):
            return []
        return [{"Id": "stuck-network", "Name": "sunder-1", "Labels": marks}]

    def volumes(self, **_: object) -> dict[str, Any]:
        return {"Volumes": None}

    def images(self, *_: object, **__: object) -> list[Any]:
        return []

    def inspect_container(self, _: str) -> dict[str, Any]:
        return {"State": {}, "Config": {"Labels": {}}}

    def remove_container(self, reference: str, **_: object) -> None:
        self.ids.remove(reference)

    def remove_network(self, _: str) -> None:
        raise docker.errors.APIError("has active endpoints")


def test_what_the_engine_cannot_remove_stops_neither_reap_nor_the_next_run() -> None:
    reaped = reap_containers(cast("Any", SimpleNamespace(api=StuckApi())), wait_seconds=0.0)
    assert reaped.removed == (("container", "n1"),)
    assert reaped.left == ("network stuck-networ",)


@pytest.mark.docker
def test_a_new_run_removes_what_a_killed_one_left(owned: Owner, tmp_path: Path) -> None:
    assert owned.line() == "started"
    owned.end(signal.SIGKILL)
    world = stub_world(tmp_path / "next", "n1")

    async def play() -> None:
        await world.start()
        assert held(owned.run_id) == []
        raise LookupError("an error must not prevent the clean-up")

    with pytest.raises(LookupError):
        world.run(play())
    assert held(run_id(world)) == []


@pytest.mark.alone
@pytest.mark.docker
def test_containers_that_should_keep_running_are_removed_only_on_request(tmp_path: Path) -> None:
    program = RUNS.replace("code=code)", "code=code, leave_running=True)").replace(
        "await world.sleep(60_000_000_000)", ""
    )
    arguments = [str(tmp_path), str(stub_store(tmp_path)), node_image(), str(TESTS / "support")]
    command = [sys.executable, "-c", program, *arguments]
    left = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[0]
    with docker_engine() as client:
        try:
            assert len(held(left)) == 3
            reap_containers(client, all=False)
            assert len(held(left)) == 3
            assert printed(["reap", "0123456789"]).out == "nothing was left behind\n"
            assert len(held(left)) == 3
            assert f"sunder-{left}" in printed(["reap", "--dry-run"]).out
            printed(["reap", left])
            assert held(left) == []
        finally:
            remove(client, left)


@pytest.mark.docker
def test_two_runs_at_once_use_different_networks(tmp_path: Path) -> None:
    worlds = [stub_world(tmp_path / name, "n1") for name in ("one", "two")]

    async def play() -> set[str]:
        await asyncio.gather(*(world.start() for world in worlds))
        try:
            return {world.node("n1").address for world in worlds}
        finally:
            await worlds[1].stop()

    assert len(worlds[0].run(play())) == 2


def test_a_process_id_is_alive_as_long_as_its_process() -> None:
    assert is_alive(unique_id())
    boot, namespace, pid, start = unique_id().split("/")
    assert not is_alive(f"{boot}/{namespace}/{pid}/{int(start) + 1}"), "the PID was reused"
    assert not is_alive(f"another-boot/{namespace}/{pid}/{start}")
    assert is_alive(f"{boot}/1/{pid}/{start}"), "processes in another PID namespace are invisible"
    with subprocess.Popen(["sleep", "60"]) as child:
        label = unique_id(child.pid)
        assert is_alive(label)
        child.kill()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert not is_alive(label), "a zombie is not alive"


def test_a_world_without_an_engine_fails_without_a_clean_up(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    world = contained(("n1",), "none", tmp_path, code=stub_store(tmp_path))
    with pytest.raises(NoEngine, match=r"^No Docker engine answers at unix://.*: .*install one"):
        world.run(world.start())


ROUTES = """\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0
eth0\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
tun0\t0000000A\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0
"""


def test_free_subnets_do_not_overlap_with_routes(monkeypatch: pytest.MonkeyPatch) -> None:
    reads = Path.read_text

    def read(path: Path, *arguments: Any, **options: Any) -> str:
        return ROUTES if str(path) == "/proc/net/route" else reads(path, *arguments, **options)

    monkeypatch.setattr(Path, "read_text", read)
    offered = list(provider.free_subnets())
    assert {str(subnet).split(".")[0] for subnet in offered} == {"172", "192"}
    assert len(offered) == len(set(offered)) == 512
