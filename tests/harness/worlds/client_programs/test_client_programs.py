"""A client can be a program in any language, which speaks JSON lines."""

import asyncio
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from commands import ROOT, environment, refused
from containers import needs_compose, node_image
from docker_nodes import docker_engine
from waiting import wait_for

import sunder
from sunder.checkers.models import MODELS
from sunder.harness.config import plugins
from sunder.harness.config.registry import DATABASES, database_of
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.properties import properties_of
from sunder.harness.core.trials import smoke_test
from sunder.harness.plugins.api.accepted import read_statements
from sunder.harness.plugins.api.signatures import find_signatures
from sunder.harness.worlds.client_programs.protocol import Answer, interpret
from sunder.harness.worlds.containers.engine import RUN_LABEL, new_run
from sunder.harness.worlds.containers.image import with_packages
from sunder.harness.worlds.nodes.client_processes import ClientProcesses, ProcessClient, Surroundings
from sunder.harness.worlds.nodes.provider import archive
from sunder.nemeses.client import KillClients, PauseClients, ResumeClients
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Delivery
from sunder.workloads.workload import Options

PROGRAM = Path(__file__).with_name("memory_client.py")
EXAMPLES = ROOT / "examples" / "clients"
NODES = (sunder.Node("n1", "10.0.0.1", 7), sunder.Node("n2", "10.0.0.2", 7))


@pytest.fixture(autouse=True)
def own_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(plugins.VARIABLE, "")
    monkeypatch.setattr(DATABASES, "data", DATABASES.data.copy())


def command(**hello: Any) -> str:
    return shlex.join([sys.executable, "-S", str(PROGRAM), json.dumps({"timeout_seconds": 60, **hello})])


def declare(**hello: Any) -> Any:
    return type("Client", (sunder.ClientProgram,), {"command": command(**hello)})


def play(
    scene: Callable[[DriverConnection, ClientProcesses], Awaitable[None]],
    folder: Path,
    client: Any = None,
    workload: str = "",
) -> None:
    """Runs a scene with a connection of client 3."""
    client = client or declare()
    launcher = client.make_launcher(Surroundings(folder, "", lambda: NODES))

    async def main() -> None:
        with closing(ClientProcesses(client, launcher, 10)) as processes:
            hosted = processes.host(client, "load")
            with closing(DriverConnection(hosted, lambda _: NODES[1], number=3, workload=workload)) as own:
                await scene(own, processes)

    asyncio.run(main())


async def read(connection: DriverConnection, key: str | dict[str, Any]) -> Any:
    """A dict is the answer that the program shall give."""
    return (await connection.perform("get", key if isinstance(key, str) else json.dumps(key), None))[0]


@pytest.mark.slow
def test_a_program_can_run_every_workload_that_a_class_can(tmp_path: Path) -> None:
    client = declare()
    names = declaration.list_workloads(database_of(client))
    assert set(WORKLOADS) - {*names, *MODELS} <= {"api", "cart", "deletes", "sessions", "template"} | {
        name for name, each in WORKLOADS.items() if not type(each).__module__.startswith("sunder.")
    }
    for name in names:

        async def scene(connection: DriverConnection, _: ClientProcesses, name: str = name) -> None:
            await smoke_test.perform(lambda _: connection, WORKLOADS[name], Options(keys=3), {})

        play(scene, tmp_path, client, name)


def test_open_names_the_nodes_the_client_and_its_options(tmp_path: Path) -> None:
    client = database_of(declare(options={"reads": ["quorum", "local"]}))(reads="local").client

    async def scene(connection: DriverConnection, _: ClientProcesses) -> None:
        assert json.loads(await read(connection, "opened")) == {
            "node": {"name": "n2", "address": "10.0.0.2", "port": 7},
            "nodes": [each._asdict() for each in NODES],
            "number": 3,
            "options": {"reads": "local"},
        }

    play(scene, tmp_path, client)


@pytest.mark.parametrize(
    ("answer", "raised", "message"),
    [
        ({"type": "fail", "error": "read-only"}, sunder.Definite, "^read-only$"),
        ({"type": "fail", "error": "refused", "disconnected": True}, sunder.Definite, "no connection"),
        ({"type": "fail", "compacted": 7}, sunder.Compacted, "position 7"),
        ({"type": "info", "error": "timed out"}, sunder.Indefinite, "timed out$"),
        ({"type": "ok", "value": 1, "id": 1}, sunder.UsageError, "request 2 .* with the id 1"),
        ({"type": "ok", "error": "timed out"}, sunder.UsageError, "both `ok` and the error"),
        ({"type": "ok", "vaule": 1}, sunder.UsageError, "unknown field `vaule`"),
        ("chatter", sunder.UsageError, "wrote `connected!` instead of the answer to `read`"),
    ],
)
def test_an_answer_without_a_value(answer: Any, raised: Any, message: str, tmp_path: Path) -> None:
    async def scene(connection: DriverConnection, _: ClientProcesses) -> None:
        with pytest.raises(raised, match=message):
            await read(connection, answer)

    play(scene, tmp_path)


def test_a_program_classifies_its_errors(tmp_path: Path) -> None:
    async def scene(connection: DriverConnection, _: ClientProcesses) -> None:
        for answer, error_class in (
            ({"type": "fail", "error": "E1", "error_class": "wrong-role"}, "wrong-role"),
            ({"type": "info", "error": "E2", "error_class": "unavailable"}, "unavailable"),
            ({"type": "info", "error": "status 504", "error_class": None}, "timeout"),
            ({"type": "fail", "error": "E3", "error_class": "damage", "disconnected": True}, "damage"),
            (
                {"type": "fail", "error": "E4", "error_class": "unavailable", "disconnected": True},
                "no-connection",
            ),
            ("crash", "client-exited"),
        ):
            with pytest.raises((sunder.Definite, sunder.Indefinite)) as raised:
                await read(connection, answer)
            assert raised.value.error_class == error_class
        with pytest.raises(sunder.UsageError, match="error_class"):
            await read(connection, {"type": "fail", "error_class": "unchanged"})

    play(scene, tmp_path)


def test_a_conditional_write_must_say_whether_it_has_written() -> None:
    with pytest.raises(sunder.UsageError, match="answer true or false"):
        interpret("cas", msgspec.convert({"id": 1, "type": "ok"}, Answer))


def test_another_process_replaces_one_that_has_crashed(tmp_path: Path) -> None:
    async def scene(connection: DriverConnection, _: ClientProcesses) -> None:
        first = await read(connection, "pid")
        with pytest.raises(sunder.Indefinite, match=r"has exited: see clients\.log"):
            await read(connection, "crash")
        assert await read(connection, "pid") != first

    play(scene, tmp_path)
    assert "panic: at the disco" in (tmp_path / "clients.log").read_text()


def test_the_next_client_gets_the_process_of_a_closed_one(tmp_path: Path) -> None:
    async def scene(_: DriverConnection, processes: ClientProcesses) -> None:
        pids = set[int]()
        for node in NODES:
            client: Any = processes.host(sunder.Client, "checks")()
            client.open(node)
            pids.add(client.read("pid"))
            assert not (await processes.inject(KillClients((*range(10),)), time.monotonic_ns)).verified
            client.close()
        assert len(pids) == 1

    play(scene, tmp_path)


def test_siblings_streams_and_positions(tmp_path: Path) -> None:
    write = {"name": "write", "arguments": ["key", "value", "context", "w"]}

    async def scene(connection: DriverConnection, processes: ClientProcesses) -> None:
        siblings = json.dumps({"type": "ok", "siblings": [1, "2"], "context": {"n1": 4}})
        assert await connection.get(siblings) == sunder.Siblings((1, 2), {"n1": 4})
        changes = json.dumps({"type": "ok", "value": [[3, 7]], "position": 9})
        change, progress = await connection.read_stream(changes, 0, Delivery(stream=1))
        assert (change, progress, type(progress)) == ([3, 7], 9, sunder.Position)
        client: Any = processes.host(sunder.Client, "checks")()
        client.open(NODES[0])
        sent = json.loads(client.write("echo", 5, [4], w=2))
        assert sent == {"f": "write", "key": "echo", "value": 5, "context": [4], "w": 2}
        stream = client.stream("echo", 6)
        assert [json.loads(next(stream))["restart"] for _ in range(2)] == [True, False]
        client.close()

    play(scene, tmp_path, declare(operations=["read", write, "watch", "stream"]))


def test_a_program_reads_single_replicas(tmp_path: Path) -> None:
    write = {"name": "write", "arguments": ["key", "value", "context"]}

    async def scene(connection: DriverConnection, processes: ClientProcesses) -> None:
        stored = json.dumps({"type": "ok", "siblings": [1, "2"], "truncated": True})
        assert await connection.read_replica(stored) == sunder.Siblings((1, 2), truncated=True)
        assert await connection.list_replicas(json.dumps({"type": "ok", "value": ["n1", "n3"]})) == [
            "n1",
            "n3",
        ]

    play(scene, tmp_path, declare(operations=["read", write, "read_replica", "replicas"]))


def test_a_program_declares_properties_maintenance_and_an_api() -> None:
    put = {"name": "put", "use": "api", "arguments": ["key", "ttl"], "values": {"ttl": [1, 60]}}
    compact = {"name": "compact", "use": "maintenance", "on": "leader"}
    client = declare(operations=["leader", put, compact, {"name": "term", "use": "grows"}], port=7)
    database = database_of(client)
    assert [each.name for each in find_signatures(client)] == ["put"]
    assert {name: each.kind for name, each in properties_of(client).items()} == {"term": "grows"}
    assert declaration.list_maintenance(database)["compact"].target == "leader"
    assert (declaration.list_workloads(database), declaration.knows_leader(database), database().port) == (
        ("api",),
        True,
        7,
    )


def test_a_program_accepts_statements_and_marks_conditions() -> None:
    claim = {"name": "claim", "use": "api", "arguments": ["key"], "conditional": True}
    client = declare(operations=[claim], accepted={"claim fails: busy": "it sheds load"})
    assert [each.conditions for each in find_signatures(client)] == [("claim",)]
    assert read_statements(client) == ("claim fails: busy",)


def test_faults_reach_a_program_behind_a_wrapper(tmp_path: Path) -> None:
    wrapped = shlex.join(["sh", "-c", f"{command()}; true"])

    async def scene(connection: DriverConnection, processes: ClientProcesses) -> None:
        pid = await read(connection, "pid")
        stat = Path(f"/proc/{pid}/stat")
        assert (await processes.inject(PauseClients((3,)), time.monotonic_ns)).verified
        wait_for(lambda: ") T " in stat.read_text())
        assert (await processes.inject(ResumeClients(), time.monotonic_ns)).verified
        assert await read(connection, "pid") == pid
        assert (await processes.inject(KillClients((3,)), time.monotonic_ns)).verified
        with pytest.raises(sunder.Indefinite, match="the client was killed"):
            await read(connection, "pid")

    play(scene, tmp_path, type("Client", (sunder.ClientProgram,), {"command": wrapped}))


KILLED_CONTROLLER = """
import os, signal, sys, time
from pathlib import Path
from sunder.harness.worlds.client_programs.local import LocalPrograms
from sunder.harness.worlds.nodes.client_processes import Surroundings, read_local_state
launcher = LocalPrograms(sys.argv[1:], None, Surroundings(Path.cwd(), "", list))
running, paused = launcher.start(), launcher.start()
os.killpg(paused.pid, signal.SIGSTOP)
while read_local_state(paused.pid, os.getpid()) != "paused":
    time.sleep(0.01)
print(running.pid, paused.pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_no_program_outlives_a_killed_controller(tmp_path: Path) -> None:
    words = [sys.executable, "-c", KILLED_CONTROLLER, *shlex.split(command())]
    ended = subprocess.run(
        words, cwd=tmp_path, env=environment(), capture_output=True, check=False, start_new_session=True
    )
    running, paused = map(int, ended.stdout.split())

    def is_gone(pid: int) -> bool:
        try:
            return ") Z " in Path(f"/proc/{pid}/stat").read_text()
        except OSError:
            return True

    wait_for(lambda: is_gone(running) and is_gone(paused))


@pytest.mark.parametrize(
    ("client", "message"),
    [
        ("./missing", "build it first"),
        ("sh -c 'echo no such flag >&2'", "did not list its operations (no such flag)"),
        ("echo hello", "wrote `hello` instead of the list of its operations"),
        (command(operations=["raed"]), "did you mean 'read'?"),
        (command(operations=[{"name": "open", "arguments": []}]), "cannot have an operation 'open'"),
        (command(operations=[{"name": "push", "arguments": ["id"]}]), "cannot have the argument 'id'"),
    ],
    ids=range(6),
)
def test_a_wrong_program_gets_one_sentence(client: str, message: str) -> None:
    assert message in " ".join(refused(["run", "--client", client]).split())


def test_printed_commands_and_workers_get_the_same_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    shutil.copy(PROGRAM, "kv.py")
    command = shlex.join(["env", "AT=a:1", sys.executable, "./kv.py"])
    assert plugins.system_in(command) == "kv"
    assert plugins.words("kv") == ["--client", command]
    assert [(name, len(digest)) for name, digest in plugins.hash_plugins().items()] == [("kv.py", 64)]
    monkeypatch.chdir("/")
    del DATABASES["kv"]
    plugins.load_all()
    assert "register" in declaration.list_workloads(DATABASES["kv"])


# The examples, against a Redis with replicas


@pytest.fixture(scope="module")
def go_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not shutil.which("go"):
        pytest.skip("no Go here: apt-get install golang")
    built = tmp_path_factory.mktemp("go") / "client"
    variables = {**os.environ, "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "-o", built, EXAMPLES / "client.go"], env=variables, check=True)
    return built


@pytest.fixture
def go_image(go_client: Path) -> Iterator[str]:
    """An image that has nothing but the client."""
    with docker_engine() as engine:
        content = archive({"client": go_client.read_bytes()})
        engine.api.import_image_from_data(content, "sunder-test-client", "1", ['ENTRYPOINT ["/client"]'])
        yield "image:sunder-test-client:1"
        engine.api.remove_image("sunder-test-client:1")


FAULTS = """
- {at: 0.5s, fault: partition, between: [[redis1, redis2], [redis3]], for: 3s}
- {at: 2s, fault: kill-clients, clients: [1]}
- {at: 2.5s, fault: cut-off-clients, nodes: redis1, for: 0.5s}
"""


@pytest.mark.docker
@needs_compose
@pytest.mark.parametrize(
    ("language", "world"),
    [
        ("go_image", "lockstep"),
        pytest.param("go_image", "docker", marks=pytest.mark.nightly),
        pytest.param("javascript", "lockstep", marks=pytest.mark.nightly),
    ],
)
def test_each_example_proves_the_same_stale_read(
    language: str, world: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    if language == "javascript" and not shutil.which("node"):
        pytest.skip("no Node.js here: apt-get install nodejs")
    client = (
        f"node {EXAMPLES / 'client.js'}" if language == "javascript" else request.getfixturevalue(language)
    )
    node_image()
    with docker_engine() as engine:
        monkeypatch.setenv("REDIS", with_packages(engine, ["redis-server"]))
    compose = str(EXAMPLES / "compose.yaml")
    result = sunder.run(client=client, compose=compose, world=world, faults=FAULTS, time="4s", keys=2, seed=1)
    assert {failure[:2] for failure in result.failures} == {("linearizability", "stale-read")}, result
    assert re.search(r"via redis[23]  get of", str(result))
    if world == "lockstep":
        during = [op for op in result.history.client if op.invoke.time > 2.55e9 and op.node == "redis1"]
        assert during and all(op.end_ns > 3e9 for op in during if op.type == "ok")
    # A very slow machine leaves out the second fault.
    assert all(
        op.value["verified"] for op in result.history.events if (op.type, op.f) == ("ok", "kill-clients")
    )


@pytest.mark.docker
def test_faults_reach_a_program_in_a_container(go_image: str, tmp_path: Path) -> None:
    node_image()
    client: Any = DATABASES[plugins.system_in(go_image)].client
    run = new_run()
    launcher = client.make_launcher(Surroundings(tmp_path, run, list))

    async def main() -> None:
        with closing(ClientProcesses(client, launcher, 10)) as processes:
            taken = [processes.take(number) for number in (3, 4)]
            try:
                for fault, after in (
                    (PauseClients((3,)), {"client 3": "paused"}),
                    (KillClients((4,)), {"client 4": "dead"}),
                    (ResumeClients(), {"client 3": "running", "client 4": "dead"}),
                ):
                    evidence = await processes.inject(fault, time.monotonic_ns)
                    assert (evidence.verified, evidence.after) == (True, after)
            finally:
                launcher.disconnect()
                for process in taken:
                    processes.give_back(process)

    asyncio.run(main())
    with docker_engine() as engine:
        assert not engine.api.containers(all=True, filters={"label": f"{RUN_LABEL}={run}"})


def test_a_process_that_comes_back_after_the_run_is_ended() -> None:
    processes, late = ClientProcesses(ProcessClient, Mock(), concurrency=1), Mock(last_signal=None)
    processes.close()
    processes.give_back(late)
    late.end.assert_called_once()
