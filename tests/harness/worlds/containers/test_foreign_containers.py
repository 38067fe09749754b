"""Faults in containers whose images have no shell and no tools, and the clean-up after the harness was killed."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from building import build_world
from commands import SOURCE, printed
from containers import node_image
from docker_nodes import ROOT, docker_engine
from foreign_image import IMAGE, Client, Tiny, build
from waiting import wait_for

import sunder
from sunder.harness.common.errors import NodeProblem
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.worlds.containers.engine import labels, new_run
from sunder.harness.worlds.containers.guards import GUARDS_LABEL
from sunder.harness.worlds.containers.node import ContainerNode
from sunder.harness.worlds.containers.reap import remove
from sunder.harness.worlds.nodes.provider import archive
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.history.cluster_state import STOPPED
from sunder.nemeses import fault as faults

pytestmark = pytest.mark.docker

NAMES = ("n1", "n2", "n3")
HOUR = 3600 * 1_000_000_000


@pytest.fixture(scope="module", autouse=True)
def images() -> None:
    node_image()
    with docker_engine() as client:
        build(client)


def play(
    scene: Callable[[NodesWorld], Coroutine[Any, Any, None]],
    monkeypatch: pytest.MonkeyPatch,
    nemesis: str = "partition,kill,stop,pause,network,clock",
    system: type[sunder.Database] = Tiny,
) -> None:
    monkeypatch.setitem(DATABASES, "tiny", system)
    world = build_world(resolve({"system": "tiny", "nodes": 3, "nemesis": nemesis, "seed": 1}))
    assert isinstance(world, NodesWorld)

    async def main() -> None:
        await world.start()
        await scene(world)

    world.run(main())


def ask(world: NodesWorld, node: str, text: str) -> int:
    client = Client()
    client.open(sunder.Node(node, *world.node(node).endpoint))
    try:
        return client.ask(text)
    finally:
        client.close()


def test_every_fault_has_an_effect_on_a_container_without_tools(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: NodesWorld) -> None:
        others = (("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1"))
        assert (await world.inject(faults.Partition("isolate", others))).verified
        ask(world, "n1", "w7")
        # The restarted container has a new network, in which the partition must still exist.
        assert (await world.inject(faults.Kill(("n1",)))).verified
        assert (await world.inject(faults.Restart(("n1",)))).verified
        assert ask(world, "n1", "r") == 7, "a killed node keeps its data"
        assert set((await world.cluster_state()).lost) == {f"{a}>{b}" for a, b in others}
        assert (await world.inject(faults.HealPartition())).verified

        slow = faults.Impair("slow", (("n1", "n2"),), delay_ms=80)
        assert (await world.inject(slow)).verified
        assert (await world.inject(faults.RestoreLinks())).verified

        assert (await world.inject(faults.Pause(("n2",)))).verified
        with pytest.raises(TimeoutError):
            ask(world, "n2", "r")
        assert (await world.inject(faults.Resume(("n2",)))).verified
        ask(world, "n2", "r")

        assert (await world.inject(faults.Pause(("n2",)), world.now_ns() + 10_000_000)).verified
        ask(world, "n2", "r")  # a brief pause ends by itself

        assert (await world.inject(faults.Skew({"n3": HOUR}))).verified
        assert abs(ask(world, "n3", "t") - time.time() - 3600) < 60
        assert (await world.inject(faults.ResetClocks())).verified

        assert (await world.inject(faults.Stop(("n3",)))).verified
        assert (await world.inject(faults.Restart(("n3",)))).verified

    play(scene, monkeypatch)


@pytest.mark.nightly
def test_faults_continue_after_the_engine_has_restarted_a_container(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: NodesWorld) -> None:
        node = world.node("n1")
        assert isinstance(node, ContainerNode)
        cut = (("n1", "n2"), ("n2", "n1"))
        assert (await world.inject(faults.Partition("cut", cut))).verified
        assert (await world.inject(faults.Skew({"n1": HOUR}))).verified
        assert (await world.inject(faults.Pause(("n1",)))).verified
        with docker_engine() as client:
            client.api.unpause(node.container)
            client.api.kill(node.container)
            client.api.start(node.container)
        await world.cluster_state()
        seen = await world.cluster_state()
        assert [(each.how, each.cause) for each in node.exits] == [(STOPPED, "")]
        assert set(seen.lost) == {f"{a}>{b}" for a, b in cut}
        assert seen.processes == {"n1": "paused"}
        assert (await world.inject(faults.Resume(("n1",)))).verified
        assert abs(ask(world, "n1", "t") - time.time() - 3600) < 60
        assert (await world.inject(faults.HealPartition())).verified

    play(scene, monkeypatch)


class ChangeableMembership(sunder.Membership):
    def leave(self, cluster: Any, node: sunder.Node) -> None:
        self.database.asked.append(("leave", node.name))

    def join(self, cluster: Any, node: sunder.Node) -> None:
        self.database.asked.append(("join", node.name))


class Changeable(Tiny):
    """Nodes that can leave the cluster, and join it again."""

    asked: ClassVar[list[tuple[str, str]]] = []
    membership = ChangeableMembership()


@pytest.mark.nightly
def test_a_container_leaves_the_cluster_and_joins_it_again() -> None:
    schedule = [
        {"at": "500ms", "fault": "leave", "node": "n2"},
        {"at": "1s", "fault": "kill", "nodes": "n2", "for": "300ms"},
        {"at": "2s", "fault": "join", "node": "n2"},
    ]
    result = sunder.run(system=Changeable, nodes=2, faults=schedule, time="5s", seed=1)
    left, _, restarted, joined = (op.complete.value for op in result.history.nemesis[:4] if op.complete)
    assert "n2" not in restarted["after"], "a node that has left must not return with its old data"
    assert left["verified"] and not left["after"]["n2"]["member"]
    assert joined["verified"] and joined["after"]["n2"]["member"]
    assert Changeable.asked == [("leave", "n2"), ("join", "n2")]


@pytest.mark.nightly
def test_the_files_of_a_database_can_be_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: NodesWorld) -> None:
        for node, text in (("n1", "w1"), ("n2", "w1"), ("n3", "w1")):
            assert ask(world, node, text) == 1
        assert (await world.inject(faults.Snapshot(("n2",)))).verified
        assert ask(world, "n2", "w2") == 2
        assert (await world.inject(faults.Wipe(("n1",)))).verified
        assert (await world.inject(faults.Rollback(("n2",)))).verified
        assert (await world.inject(faults.Restart(("n1", "n2")))).verified
        assert [ask(world, node, "r") for node in NAMES] == [0, 1, 1]
        assert (await world.inject(faults.FillDisk(("n3",)))).verified
        assert (await world.inject(faults.MendDisk(("n3",)))).verified
        assert not world.support("power").mechanism

    play(scene, monkeypatch, "wipe,rollback,disk-full")


@pytest.mark.parametrize(
    ("family", "remedy"),
    [("wipe", "add `data` to the database's class"), ("power", "install the database in that image")],
)
def test_a_fault_that_cannot_reach_the_files_says_what_to_do(
    family: str, remedy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Bare(Tiny):
        data = ""

    monkeypatch.setitem(DATABASES, "bare", Bare)
    world = build_world(resolve({"system": "bare", "nemesis": family}))
    assert remedy in world.support(family).remedy


def test_a_wipe_spares_the_files_of_the_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "victim").touch()
    link = f"os.symlink('/proc/{os.getpid()}/root{tmp_path}', '/volume/data')"
    program = f"import os, http.server as web; {link}; web.test(web.SimpleHTTPRequestHandler, port=80)"
    service = {"image": node_image(), "entrypoint": ["python3", "-c", program], "volumes": ["/volume"]}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"n1": service}}))

    class Escaping(Tiny):
        image = ""
        compose = str(tmp_path / "compose.yaml")
        port = 80
        data = "/volume/data"
        client = type("Client", (sunder.Client,), {"read": id, "write": id})
        tolerance = sunder.Tolerance(survives=("wipe",))

    async def scene(world: NodesWorld) -> None:
        with pytest.raises(NodeProblem, match="/volume/data is outside of the node"):
            await world.inject(faults.Wipe(("n1",)))

    play(scene, monkeypatch, "wipe", Escaping)
    assert (tmp_path / "victim").exists()


def test_the_helper_runs_no_programs_of_the_tested_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "compose.yaml").write_text(f"services: {{n1: {{image: {IMAGE}, volumes: [/usr/lib, /opt]}}}}")

    class Strange(Tiny):
        image = ""
        compose = str(tmp_path / "compose.yaml")

    async def scene(world: NodesWorld) -> None:
        mounts = (await world.node("n1").remote.run("cat /proc/mounts")).output
        assert " /proc " in mounts
        assert " /usr/lib " not in mounts
        assert " /opt " not in mounts

    play(scene, monkeypatch, "wipe", Strange)


def test_a_project_keeps_its_addresses_and_its_files_do_not_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/old").write_text("mine")
    (tmp_path / "settings").write_text("mine")
    service = {"image": IMAGE, "volumes": ["./data:/shared", "./settings:/settings"], "networks": ["back"]}
    fixed = service | {"networks": {"back": {"ipv4_address": "10.97.3.2"}}}
    networks = {"back": {"ipam": {"config": [{"subnet": "10.97.3.0/24"}]}}}
    (tmp_path / "compose.yaml").write_text(
        json.dumps({"services": {"a": fixed, "b": service}, "networks": networks})
    )
    monkeypatch.setitem(DATABASES, "tiny", Tiny)
    chosen = {"system": "tiny", "compose": str(tmp_path / "compose.yaml"), "nemesis": "none", "seed": 1}
    world = build_world(resolve(chosen))
    assert isinstance(world, NodesWorld)

    async def main() -> None:
        await world.start()
        with docker_engine() as client:
            a, b = (
                next(iter(client.containers.list(filters={"label": f"sunder.node={name}"}))) for name in "ab"
            )
            assert b"mine" in b"".join(a.get_archive("/shared/old")[0])
            assert b"mine" in b"".join(a.get_archive("/settings")[0])
            a.put_archive("/", archive({"/shared/new": b"test", "/settings": b"test"}))
            assert b"test" in b"".join(b.get_archive("/shared/new")[0])

    world.run(main())
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["old"]
    assert (tmp_path / "settings").read_text() == "mine"
    assert world.node("a").address == "10.97.3.2"


def client_file(folder: Path) -> Path:
    file = folder / "client.py"
    file.write_text(
        f"import sys\nsys.path.insert(0, {str(ROOT / 'tests/support')!r})\n"
        "import foreign_image\nclass Client(foreign_image.Client): pass\n"
    )
    return file


def test_a_compose_project_is_tried_and_judged(workdir: Path) -> None:
    """The verdict must be `invalid`: the nodes don't replicate, so some reads return old values."""
    (workdir / "compose.yaml").write_text(f"services: {{db: {{image: {IMAGE}, deploy: {{replicas: 2}}}}}}\n")
    file, project = str(client_file(workdir)), ("--compose", "compose.yaml")
    told = printed(["try", file, *project], 1).out
    assert "wrong  register: `read` of a key that was never written returned 0" in told
    words = ["--nemesis", "none", "--time", "2s", "--recovery-time", "1s", "--keys", "1", "--seed", "1"]
    assert "INVALID" in printed(["run", "--client", file, *project, *words], 1).out
    del sys.modules["client"]


class Versioned(Tiny):
    version = sunder.option("tag of the image", "latest", "next")

    @property
    def image(self) -> str:  # type: ignore[override]
        return f"{IMAGE}:{self.version}"


@pytest.mark.nightly
def test_another_image_continues_with_the_data_of_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    with docker_engine() as client:
        client.images.get(IMAGE).tag(IMAGE, "next")

    async def scene(world: NodesWorld) -> None:
        ask(world, "n1", "w7")
        assert (await world.inject(faults.Stop(("n1",)))).verified
        started = await world.inject(faults.Restart(("n1",), upgraded=True, version="next"))
        assert started.verified
        assert started.after == {"n1": "answers, version next"}
        assert ask(world, "n1", "r") == 7
        assert (await world.inject(faults.Pause(("n1",)))).verified

    play(scene, monkeypatch, system=Versioned)


@pytest.fixture
def running() -> Iterator[list[str]]:
    """Three containers that somebody else has started."""
    run = new_run()
    names = [f"tiny-{run}-{i}" for i in (1, 2, 3)]
    with docker_engine() as client:
        network = f"tiny-{run}"
        client.api.create_network(network, labels=labels(run), internal=True)
        for name in names:
            made = client.api.create_container(
                IMAGE,
                name=name,
                labels=labels(run),
                host_config=client.api.create_host_config(network_mode=network),
            )
            client.api.start(made)
        try:
            yield names
        finally:
            remove(client, run)


def state(name: str) -> tuple[bool, bool]:
    """Whether the container runs, and whether it is paused."""
    with docker_engine() as client:
        seen = client.api.inspect_container(name)["State"]
        return seen["Running"], seen["Paused"]


def test_running_containers_are_healed_after_the_harness_was_killed(
    running: list[str], tmp_path: Path
) -> None:
    client = client_file(tmp_path)
    schedule = tmp_path / "faults.yaml"
    schedule.write_text(
        f"- {{at: 100ms, fault: partition, between: [[{running[0]}], [{running[1]}, {running[2]}]]}}\n"
        f"- {{at: 200ms, fault: kill, nodes: {running[0]}}}\n"
        f"- {{at: 300ms, fault: pause, nodes: {running[1]}}}\n"
    )
    words = ["run", "--client", str(client), "--containers", ",".join(running), "--faults", str(schedule)]
    harness = subprocess.Popen(
        [sys.executable, "-c", "from sunder.harness.cli.main import main; main()", *words, "--time", "60s"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(SOURCE)},
    )
    try:
        wait_for(lambda: [state(name) for name in running] == [(False, False), (True, True), (True, False)])
    finally:
        harness.send_signal(signal.SIGKILL)
        harness.wait()
    wait_for(lambda: untouched(running))


@pytest.mark.nightly
def test_running_containers_continue_after_a_run(running: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DATABASES, "tiny", Tiny)
    said = {"system": "tiny", "containers": ",".join(running), "nemesis": "partition,kill,pause", "seed": 1}
    world = build_world(resolve(said))
    assert isinstance(world, NodesWorld)
    first, second, third = running

    async def scene() -> None:
        await world.start()
        assert (await world.inject(faults.Partition("one-way", ((first, third),)))).verified
        assert (await world.inject(faults.Kill((first,)))).verified
        assert (await world.inject(faults.Pause((second,)))).verified

    world.run(scene())
    assert untouched(running)


def untouched(running: list[str]) -> bool:
    """Whether these containers run without any trace of sunder."""
    if [state(name) for name in running] != [(True, False)] * 3:
        return False
    with docker_engine() as client:
        if client.api.containers(all=True, filters={"label": GUARDS_LABEL}):
            return False
        pids = [str(client.api.inspect_container(name)["State"]["Pid"]) for name in running]
        rules = client.containers.run(
            node_image(),
            ["-c", f"for pid in {' '.join(pids)}; do nsenter --target $pid --net iptables-legacy -S; done"],
            entrypoint=["bash"],
            pid_mode="host",
            cap_add=["SYS_ADMIN", "NET_ADMIN"],
            security_opt=["apparmor=unconfined"],
            remove=True,
        ).decode()
    assert rules.count("INPUT ACCEPT") == 3
    return "SUNDER" not in rules


def test_a_helper_that_never_started_is_removed() -> None:
    run = new_run()
    with docker_engine() as client:
        client.api.create_container(IMAGE, labels={**labels(run), GUARDS_LABEL: "unknown"})
        assert not remove(client, run, wait_seconds=30)
