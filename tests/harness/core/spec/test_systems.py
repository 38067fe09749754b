"""Tests databases that users describe: their clients, their guarantees, and how sunder tests them."""

import asyncio
import json
import logging
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar
from unittest.mock import AsyncMock, Mock

import pytest
import simulated_time
from building import guarantees_of, make_test, open_cluster, open_run, problems_of, program_of
from commands import python
from scenes import scene
from virtual_world import VirtualWorld
from waiting import wait_for

import sunder
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.config.configuration import flags, resolve
from sunder.harness.config.registry import DATABASES, database_of
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster import formation
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.running_world import Reply
from sunder.harness.databases import etcd, redis
from sunder.harness.worlds.nodes.programs import Programs
from sunder.history.journal import read_journal
from sunder.nemeses import KILL, WIPE
from sunder.workloads.connection import Definite, Indefinite, Siblings

ADDRESSES = {f"n{i}": f"10.0.0.{i}" for i in (1, 2, 3)}


def here(_: str) -> sunder.Node:
    return sunder.Node("n1", "here", 1)


class Conflict(Exception):
    pass


class Dictionary(sunder.Client):
    """A database in this process. Reads raise the exceptions in `trouble`, one at a time."""

    definite = (Conflict,)
    port = 1
    timeout_seconds = 600.0
    values: ClassVar[dict[str, Any]] = {}
    opened: ClassVar[list[str]] = []
    trouble: ClassVar[list[BaseException]] = []
    released: ClassVar = threading.Event()

    def open(self, node: sunder.Node) -> None:
        self.opened.append(node.address)
        if node.address == "nowhere":
            raise ConnectionRefusedError("nobody listens")

    def read(self, key: str) -> Any:
        if self.trouble:
            raise self.trouble.pop()
        return self.values.get(key)

    def write(self, key: str, value: int) -> None:
        self.values[key] = value

    async def cas(self, key: str, old: int, new: int) -> bool:
        await asyncio.sleep(0)
        if self.values.get(key) != old:
            return False
        self.values[key] = new
        return True

    def hang(self, key: str) -> None:
        self.released.wait()


Scene = Callable[[DriverConnection], Coroutine[Any, Any, None]]


def play(scene: Scene, address: str = "10.0.0.1") -> list[str]:
    """Runs a scene with a connection to an empty database. Returns the addresses to which the client has connected."""
    for each in (Dictionary.values, Dictionary.opened, Dictionary.trouble):
        each.clear()

    async def main() -> None:
        connection = DriverConnection(Dictionary, lambda _: sunder.Node("n1", address, 1))
        try:
            await scene(connection)
        finally:
            connection.close()

    asyncio.run(main())
    return Dictionary.opened


def test_plain_and_async_methods_are_operations() -> None:
    async def scene(db: DriverConnection) -> None:
        assert await db.get("k") == Siblings()
        await db.put("k", 1)
        assert await db.get("k") == Siblings((1,))
        assert await db.perform("cas", "k", [1, 2]) == [1, 2]
        with pytest.raises(Definite, match="`cas` changed nothing"):
            await db.perform("cas", "k", [1, 3])
        assert await db.perform("get", "k", None) == [2]

    assert play(scene) == ["10.0.0.1"]


@scene(play)
async def test_a_run_on_an_old_database_uses_new_keys(_: DriverConnection) -> None:
    class Lists(Dictionary):
        def txn(self, steps: list[list[Any]]) -> list[list[Any]]:
            return [[f, key, [key] if f == "r" else value] for f, key, value in steps]

    Dictionary.values["k"] = 7
    old = DriverConnection(Lists, here, workload="register", suffix="-2")
    assert await old.get("k") == Siblings()
    await old.put("k", 1)
    assert Dictionary.values == {"k": 7, "k-2": 1}
    lists = DriverConnection(Lists, here, workload="append", suffix="-2")
    assert await lists.perform("txn", "", [["r", "k", None]]) == [["r", "k", ["k-2"]]]
    old.close()
    lists.close()


def test_an_exception_leaves_the_outcome_open_and_the_client_connects_again() -> None:
    async def scene(db: DriverConnection) -> None:
        Dictionary.trouble.append(OSError("broken pipe"))
        with pytest.raises(Indefinite, match="OSError: broken pipe"):
            await db.perform("get", "k", None)
        assert await db.perform("get", "k", None) == []

    assert len(play(scene)) == 2


class Refused(Conflict, ConnectionError):
    pass


@pytest.mark.parametrize(("trouble", "connections"), [(Conflict, 1), (Refused, 2)])
def test_a_definite_exception_keeps_the_connection_unless_that_is_broken(
    trouble: type[Exception], connections: int
) -> None:
    async def scene(db: DriverConnection) -> None:
        Dictionary.trouble.append(trouble("try again"))
        with pytest.raises(Definite, match=f"{trouble.__name__}: try again"):
            await db.perform("get", "k", None)
        assert await db.perform("get", "k", None) == []

    assert len(play(scene)) == connections


def test_messages_of_drivers_do_not_flood_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    DriverConnection(Dictionary, here)
    assert logging.lastResort
    for path in ("/lib/python3/site-packages/kazoo/client.py", "/home/me/client.py"):
        record = logging.makeLogRecord(
            {"name": "any", "levelno": logging.WARNING, "msg": path, "pathname": path}
        )
        logging.lastResort.handle(record)
    assert capsys.readouterr().err == "/home/me/client.py\n"


def test_an_operation_without_a_connection_has_failed() -> None:
    async def scene(db: DriverConnection) -> None:
        with pytest.raises(Definite, match="no connection: ConnectionRefusedError: nobody listens"):
            await db.perform("put", "k", 1)

    play(scene, "nowhere")


class Misspelt(Dictionary):
    def open(self, node: sunder.Node) -> None:
        self.db = sunder.connect(node.address)  # type: ignore[attr-defined]


class WrongArguments(Dictionary):
    def open(self, node: sunder.Node) -> None:
        socket.create_connection((node.address, node.port), time_limit=1)  # type: ignore[call-arg]


class NotElected(Dictionary):
    leader: Any = None

    def open(self, node: sunder.Node) -> None:
        self.leader.connect()


WITH_OPTIONS = type("Mine", (sunder.Database,), {"client": Misspelt, "acks": sunder.option("", "all")})(
    acks="1"
).client


@pytest.mark.parametrize("kind", [Misspelt, WrongArguments, WITH_OPTIONS])
def test_a_mistake_in_open_is_reported_at_once(kind: type[sunder.Client]) -> None:
    connection = DriverConnection(kind, here)
    with pytest.raises(
        sunder.UsageError, match=r"`open` cannot work: .*Error: .* \(test_systems\.py, line \d+\)"
    ):
        asyncio.run(connection.ready())


def test_a_method_with_wrong_arguments_is_reported_at_once() -> None:
    class Client(Dictionary):
        def read(self) -> None:  # type: ignore[override]
            """Forgets the key."""

    connection = DriverConnection(Client, here)
    with pytest.raises(sunder.UsageError, match=r"`read` cannot work: TypeError: .* \(test_systems\.py\)"):
        asyncio.run(connection.answers())


@pytest.mark.parametrize(("kind", "address"), [(NotElected, "here"), (Dictionary, "nowhere")])
def test_a_database_that_is_still_starting_is_asked_again(kind: type[sunder.Client], address: str) -> None:
    connection = DriverConnection(kind, lambda _: sunder.Node("n1", address, 1))
    assert "no connection: " in asyncio.run(connection.ready())


@scene(play)
async def test_a_drain_continues_after_an_interruption(_: DriverConnection) -> None:
    class Queue(Dictionary):
        def dequeue(self, key: str) -> int | None:
            message = self.values["q"].pop()
            if message == 2:
                raise OSError("broken pipe")
            return message

    Dictionary.values["q"] = [None, 1, 2, 3, 4]
    kept: dict[Any, list[Any]] = {}
    first, second = (DriverConnection(Queue, here, drained=kept) for _ in range(2))
    with pytest.raises(Indefinite):
        await first.perform("drain", "q", None)
    assert await second.perform("drain", "q", None) == [4, 3, 1]
    second.close()


def test_a_hanging_call_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(db: DriverConnection) -> None:
        await db.perform("write", "k", 1)
        with monkeypatch.context() as impatient, pytest.raises(Indefinite, match=r"no answer in 0\.2 s"):
            impatient.setattr(Dictionary, "timeout_seconds", 0.2)
            await db.perform("hang", "k", None)
        assert await db.perform("get", "k", None) == [1]
        Dictionary.released.set()

    assert len(play(scene)) == 2


@pytest.mark.parametrize("trouble", [StopIteration(), SystemExit(3), KeyboardInterrupt(), CancelledError()])
@scene(play)
async def test_no_exception_of_a_driver_ends_the_run(db: DriverConnection, trouble: BaseException) -> None:
    Dictionary.trouble.append(trouble)
    with pytest.raises(Indefinite, match=type(trouble).__name__):
        await db.perform("get", "k", None)


class Shop(sunder.Database):
    """A shop's database.

    More about it.
    """

    client = Dictionary
    image = "shop:1"
    guarantees: ClassVar = {"register": {"consistency": "regular"}, "set": "linearisable"}


@pytest.mark.parametrize(
    ("base", "name", "meant"),
    [
        (Shop, "replica_agree", "replicas_agree"),
        (Shop, "guarantee", "guarantees"),
        (Shop, "setup", "set_up"),
        (Dictionary, "timeout_second", "timeout_seconds"),
    ],
)
def test_a_misspelt_name_is_refused_with_the_right_one(base: type, name: str, meant: str) -> None:
    with pytest.raises(sunder.UsageError, match=f"Mine has `{name}`, .* `{meant}`"):
        type("Mine", (base,), {name: True})
    with pytest.raises(sunder.UsageError, match=f"Mine has `{name}`"):
        type("Mine", (type("Mixin", (), {name: True}), base), {})
    type("Mine", (base,), {f"_{name}": True, "ports": (), "commands": (), "replica": 1})


def test_a_class_describes_a_system_completely() -> None:
    shop = Shop()
    assert (Shop.name, declaration.summarize(Shop), declaration.list_workloads(Shop)) == (
        "shop",
        "A shop's database.",
        ("register", "set", "cas-register"),
    )
    assert guarantees_of(shop)["linearizability"]["consistency"] == "regular"
    assert problems_of(shop) == []
    assert program_of(shop, "n1", {"n1": "10.0.0.1"}).image == "shop:1"


class Pair(Shop):
    def command(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> Mapping[str, str]:
        return {
            "log": f"echo log of {node.name} >>$OUT; sleep 60",
            "server's work": "echo work >>$OUT; exit 3",
        }


class Compiled(sunder.Database):
    """A single executable file. Needs no packages."""

    client = Dictionary

    def command(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> str:
        return f"./db --data {self.data}"

    def files(self, node: sunder.Node, nodes: Sequence[sunder.Node]) -> Mapping[str, Path]:
        return {"db": Path("db")}


def test_a_local_file_is_copied_to_the_nodes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="`files` of compiled failed: FileNotFoundError"):
        program_of(Compiled(), "n1", ADDRESSES)
    Path("db").write_bytes(b"a program")
    program = program_of(Compiled(), "n1", ADDRESSES)
    assert program.files == {"/run/sunder/db": b"a program"}


def test_programs_of_a_node_run_together_and_start_again_when_they_end(tmp_path: Path) -> None:
    out = tmp_path / "out"
    command = program_of(Pair(), "n1", {"n1": "10.0.0.1"}).command
    assert isinstance(command, str)
    with subprocess.Popen(
        ["bash", "-c", command],
        env={**os.environ, "OUT": str(out)},
        stdout=subprocess.PIPE,
        cwd=tmp_path,
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        said = process.stdout.readline()
        wait_for(lambda: out.exists() and out.read_text().count("work") >= 2)
        os.killpg(process.pid, signal.SIGKILL)
    assert said == b"server's work ended with status 3, and starts again\n"
    assert (tmp_path / "ended").read_text().startswith("3 server's work\n")
    assert sorted(out.read_text().splitlines()) == ["log of n1", "work", "work"]


def test_a_cluster_needs_enough_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sunder.Deployment, "nodes_min", 3)
    assert problems_of(Shop(), world=sunder.Docker(nodes=3)) == []
    assert problems_of(Shop(), world=sunder.Docker(nodes=2)) == ["shop needs at least 3 nodes: add --nodes 3"]


def test_a_server_without_replication_gets_one_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sunder.Deployment, "nodes_max", 1)
    monkeypatch.setitem(DATABASES.data, "shop", Shop)
    assert resolve({"system": "shop"}).nodes == 1
    assert problems_of(Shop(), world=sunder.Docker(nodes=2)) == ["shop cannot have 2 nodes: add --nodes 1"]


def test_a_guarantee_without_a_checker_is_refused() -> None:
    [problem] = problems_of(Shop(), "set")
    assert problem.startswith(
        "what shop guarantees for set is not clear: 'linearisable' is unknown; use eventual, "
    )
    assert ", linearizable, or the parameters" in problem


class Ledger(sunder.Database):
    class Transactions(sunder.Client):
        def txn(self, steps: Any) -> Any:
            return steps

    client = Transactions
    image = "ledger:1"
    port = 1
    guarantees: ClassVar = {"wr": "serializable"}


def obligations_of(database: type[sunder.Database], workload: str) -> set[str]:
    parts = open_run(open_cluster(database(), VirtualWorld(), workload))
    return {*read_journal(parts.session.journal.bytes()).header.obligations}


def test_no_attribute_removes_an_obligation_without_a_waiver() -> None:
    class Ordered(Shop):
        guarantees: ClassVar = {"cas-register": "sequential, no lost writes"}

    class Sharded(Ordered):
        replication = sunder.Replication(replicas=3)

    class LenientChecks(sunder.Checks):
        def guarantees_by_checker(self, workload: Any) -> dict[str, Any]:
            return {"sequential": True, "lost_writes": True, "logs": False}

    class Lenient(Ordered):
        checks = LenientChecks()

    class SilentChecks(sunder.Checks):
        def guarantees_by_checker(self, workload: Any) -> dict[str, Any]:
            return {"linearizability": False}

    class Silent(Ordered):
        checks = SilentChecks()

    usual = obligations_of(Ordered, "cas-register")
    assert {"sequential", "lost_writes", "formation", "log:n1", "node:n1"} <= usual
    assert obligations_of(Sharded, "cas-register") == usual == obligations_of(Lenient, "cas-register")
    assert "guarantees nothing about the data" in problems_of(Silent())[0]


def test_the_time_limit_is_never_a_definite_failure() -> None:
    class Slow(Dictionary):
        definite = (OSError,)  # TimeoutError is one of them
        timeout_seconds = 0.5

        async def open(self, node: sunder.Node) -> None: ...

        async def write(self, key: str, value: int) -> None:
            await asyncio.sleep(60)

    with pytest.raises(Indefinite, match=r"no answer in 0\.5 s"):
        simulated_time.run(DriverConnection(Slow, here).put("k", 1))


def test_one_method_can_perform_all_operations() -> None:
    class Generic(sunder.Client):
        def perform(self, f: str, key: str, value: Any) -> Any:
            return {"put": value, "cas": False, "get": 5}[f]

    async def scene() -> None:
        db = DriverConnection(Generic, here)
        assert await db.perform("put", "k", 5) == 5
        with pytest.raises(Definite, match="changed nothing"):
            await db.perform("cas", "k", [1, 2])
        with pytest.raises(UsageError, match="should return a list"):
            await db.perform("get", "k", None)

    asyncio.run(scene())


def test_a_client_in_the_main_script_needs_its_own_file_only_for_faults_on_clients() -> None:
    class Unprovided(sunder.RealWorld):
        def provide(self, test: sunder.Test, folder: Path) -> Any:
            return SimpleNamespace(stays_reachable=False)

    database = database_of(type("Client", (Dictionary,), {"__module__": "__main__"}))()
    RunningCluster.open(make_test(database, world=Unprovided()))
    with pytest.raises(UsageError, match="a file of its own"):
        RunningCluster.open(make_test(database, world=Unprovided(), faults=[sunder.nemeses.CLIENT]))


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("guarantees", {"apend": "serializable"}, "unknown workload 'apend': did you mean 'append'?"),
        ("guarantees", {"wr": {"isolation": "serializable"}}, "{'isolation': 'serializable'} is unknown"),
    ],
)
def test_unknown_names_in_a_system_are_reported(name: str, value: Any, problem: str) -> None:
    described = type("Described", (Ledger,), {name: value})
    assert any(problem in each for each in problems_of(described(), "wr"))


@pytest.mark.parametrize(
    ("base", "name", "value", "wanted"),
    [
        (sunder.Database, "port", "5432", "a whole number"),
        (sunder.Database, "packages", "tarantool", "a tuple"),
        (sunder.Database, "guarantees", "serializable", "a dict"),
        (sunder.Timing, "start_seconds", "5", "a number"),
        (sunder.Client, "definite", ("ValueError",), "list exception classes"),
        (sunder.Client, "definite", [ValueError], "a tuple"),
    ],
)
def test_attributes_of_a_wrong_type_are_refused(base: type, name: str, value: Any, wanted: str) -> None:
    with pytest.raises(UsageError, match=f"Mine has {name} = .*, but it must .*{wanted}"):
        type("Mine", (base,), {name: value})


@pytest.mark.parametrize(
    ("world", "advice"),
    [
        (sunder.Docker(), "add --compose FILE or --containers NAMES"),
        (sunder.Ssh(hosts="hosts.yaml"), "add `start` and `stop`"),
    ],
)
def test_a_client_alone_needs_nodes(world: Any, advice: str) -> None:
    assert advice in next(world.missing(database_of(Dictionary)()))


def test_the_data_of_a_service_is_safe() -> None:
    class Installed(Shop):
        start = "systemctl start shop"

    problem, *_ = problems_of(Installed(), world=sunder.Ssh(), faults=[KILL, WIPE])
    assert problem.startswith("wipe could destroy the data of a database that sunder did not install")


def test_a_client_may_list_its_options_in_a_dict() -> None:
    class Consul(sunder.Client):
        options = {  # noqa: RUF012  # pyright: ignore  users write this
            "reads": ("consistent", "stale"),
            "path": "kv",
            "waits": sunder.option("whether reads wait", True),
        }

        def read(self, key: str) -> str:
            return f"{self.path} {self.reads}"  # pyright: ignore  declared in the dict

    assert Consul().read("k") == "kv consistent"
    assert Consul.options["waits"].default is True
    assert database_of(Consul)(reads="stale").client().reads == "stale"
    with pytest.raises(UsageError, match="must be a dict"):
        type("Listed", (sunder.Client,), {"options": ["reads"]})
    for value in ((), set[str](), [None]):
        with pytest.raises(UsageError, match="must be a number, text, True or False, not"):
            type("Empty", (sunder.Client,), {"options": {"reads": value}})


def test_a_damaged_disk_may_lose_data_unless_the_class_says_otherwise() -> None:
    class Careful(Shop):
        tolerance = sunder.Tolerance(survives=("wipe",))

    class Cautious(Careful):
        tolerance = sunder.Tolerance(excluded_faults={"power": "it never syncs"})

    damages = {"wipe", "rollback", "rot", "fsync"}
    assert damages < set(declaration.list_refused_faults(Shop))
    assert damages - set(declaration.list_refused_faults(Careful)) == {"wipe"}
    assert set(declaration.list_refused_faults(Cautious)) - set(declaration.list_refused_faults(Careful)) == {
        "power"
    }


@pytest.fixture
def answering() -> Iterator[dict[str, Any]]:
    """A server that answers every request with the same JSON, and records the requests."""
    seen: dict[str, Any] = {"answer": {}}

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            seen["asked"] = self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            body = json.dumps(seen["answer"]).encode()
            self.send_response(400 if "code" in seen["answer"] else 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    seen["node"] = sunder.Node("n1", "127.0.0.1", server.server_port)
    yield seen
    server.shutdown()
    server.server_close()


HELD = {"kvs": [{"key": "ImsxIg==", "mod_revision": "7", "value": "NQ=="}]}


def test_etcd_replaces_only_the_revision_that_it_has_read(answering: dict[str, Any]) -> None:
    client = etcd.Client()
    client.open(answering["node"])
    answering["answer"] = HELD
    assert client.read("k1") == 5
    assert client.cas("k1", 5, 6) is False  # etcd leaves out `succeeded` if it is false
    path, asked = answering["asked"]
    assert path == "/v3/kv/txn"
    assert asked["compare"] == [{"key": "ImsxIg==", "target": "MOD", "result": "EQUAL", "mod_revision": "7"}]
    answering["answer"] = {"succeeded": True}
    assert client.cas("k2", None, 1) is True
    client.close()


@scene(play)
async def test_a_set_is_replaced_only_if_it_is_still_the_same(_: DriverConnection) -> None:
    db = DriverConnection(Dictionary, here, workload="set")
    first, second = '{"id":1,"elements":[1]}', '{"id":2,"elements":[1,2]}'
    assert await db.get("s") == Siblings((), "")
    await db.put("s", first, context="")
    assert await db.get("s") == Siblings((first,), first)
    await db.put("s", second, context=first)
    with pytest.raises(Definite):
        await db.put("s", second, context=first)
    db.close()


@pytest.mark.parametrize(("code", "certain"), [(3, True), (16, True), (2, False), (8, False), (14, False)])
def test_etcd_s_errors_are_definite_only_if_nothing_was_proposed(
    code: int, certain: bool, answering: dict[str, Any]
) -> None:
    client = etcd.Client()
    client.open(answering["node"])
    answering["answer"] = {"message": "no", "code": code}
    with pytest.raises(Exception, match=r"no \(code") as raised:
        client.write("k1", 1)
    assert isinstance(raised.value, client.definite) is certain
    client.close()


def test_the_first_redis_is_the_primary_and_most_sentinels_must_agree_to_replace_it() -> None:
    programs = [program_of(redis.Redis(), name, ADDRESSES) for name in ADDRESSES]
    replicas = [b"replicaof 10.0.0.1 6379" in each.files["/run/sunder/redis.conf"] for each in programs]
    assert replicas == [False, True, True]
    for each in programs:
        assert b"monitor main 10.0.0.1 6379 2" in each.files["/run/sunder/sentinel.conf"]


def test_a_database_needs_only_its_name() -> None:
    settings = resolve({"system": "etcd", "seed": 3})
    assert (settings.workload, settings.world) == ("register", "docker")
    assert {"partition", "kill", "pause"} <= set(settings.nemesis)
    assert not set(settings.nemesis) & set(declaration.list_refused_faults(etcd.Etcd))
    assert flags(settings) == ["--system", "etcd", "--seed", "3"]


@pytest.mark.parametrize(
    ("said", "problem"),
    [
        ({"system": "etcd", "workload": "bank"}, "use --workload register or set or cas-register"),
        (
            {"system": "redis", "nemesis": "membership"},
            "it has no `sunder.Membership` with `leave` and `join`",
        ),
        ({"compose": "compose.yaml"}, "add --world docker or lockstep, or leave --compose out"),
        ({"compose": "compose.yaml", "world": "docker"}, "they need a client: add --client FILE"),
    ],
)
def test_impossible_settings_for_a_system_are_refused_with_a_remedy(
    said: dict[str, Any], problem: str
) -> None:
    with pytest.raises(UsageError, match=problem):
        resolve(said)


@pytest.mark.parametrize(("error", "calls"), [(ConnectionError, 3), (NameError, 1)])
def test_set_up_is_repeated_until_the_cluster_accepts_it(error: type[Exception], calls: int) -> None:
    called: list[sunder.Cluster] = []

    class New(sunder.Database):
        client = sunder.Client
        port = 1

        def formed(self, cluster: sunder.Cluster) -> bool:
            return True

        def set_up(self, cluster: sunder.Cluster) -> None:
            called.append(cluster)
            if len(called) < 3:
                raise error("not yet")

    with nullcontext() if calls == 3 else pytest.raises(NodeProblem, match="`set_up` of new failed"):
        asyncio.run(open_cluster(New(), VirtualWorld(("n1",))).begin())
    assert len(called) == calls


def test_set_up_can_form_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with `rs.initiate` in MongoDB, there is no leader before `set_up` was called."""
    monkeypatch.setattr(formation, "UNFORMED_SECONDS", 0.05)
    calls: list[str] = []

    class Member(sunder.Client):
        def open(self, node: sunder.Node) -> None: ...

        def leader(self) -> bool:
            return calls == ["refused", "formed"]

    class Replicated(sunder.Database):
        client = Member
        port = 1

        async def set_up(self, cluster: sunder.Cluster) -> None:
            assert await cluster.run(cluster.nodes[0], "hostname") == "n1"
            calls.append("formed" if calls else "refused")
            if len(calls) == 1:
                raise ConnectionError("not yet")

    async def execute(command: Sequence[str]) -> Reply:
        return Reply(0, "n1")

    async def software(packages: Sequence[str]) -> dict[str, str]:
        return {}

    node: Any = SimpleNamespace(endpoint=("here", 1), address="here", execute=execute, software=software)
    asyncio.run(open_cluster(Replicated(), VirtualWorld(("n1",), controls={"n1": node})).begin())
    assert calls == ["refused", "formed"]


@pytest.mark.slow
def test_a_missing_driver_is_named_with_the_command_that_installs_it(tmp_path: Path) -> None:
    code = "import runpy, sys; sys.modules['kazoo'] = None; runpy.run_module('sunder', run_name='__main__')"
    ended = python("-c", code, "run", "--system", "zookeeper", at=tmp_path)
    assert "-m pip install 'kazoo" in " ".join(ended.stderr.split()) and "Traceback" not in ended.stderr


@pytest.mark.parametrize(
    ("files", "jars"),
    [
        (["db.jar"], "releases/0/./*"),
        (["lib/db.jar"], "releases/0/lib/*"),
        (["bin/java", "lib/jrt-fs.jar"], "/usr/share/java/*"),
    ],
)
def test_the_jars_of_a_release_replace_the_installed_ones_unless_it_is_a_java(
    tmp_path: Path, files: list[str], jars: str
) -> None:
    for name in files:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    database = etcd.Etcd(release=str(tmp_path))
    assert program_of(database, "n1", {"n1": "10.0.0.1"}).environment["CLASSPATH"].endswith(jars)


def test_a_database_from_maven_opens_no_jar_of_debian() -> None:
    class FromMaven(etcd.Etcd):
        packages, client = ("org.example:db:1.0",), etcd.Etcd.client

    assert "/usr/share" not in program_of(FromMaven(), "n1", {"n1": "10.0.0.1"}).environment["CLASSPATH"]


@pytest.mark.parametrize("is_used", [True, False])
def test_a_release_is_refused_unless_a_node_has_opened_one_of_its_jars(tmp_path: Path, is_used: bool) -> None:
    (tmp_path / "db.jar").touch()
    database, node = etcd.Etcd(release=str(tmp_path)), AsyncMock()
    jar = f"{tmp_path if is_used else '/usr/share/java'}/db.jar"
    node.remote.run.side_effect = [Mock(output="/usr/bin/java"), Mock(output=jar)]
    with nullcontext() if is_used else pytest.raises(UsageError, match="runs no program from"):
        asyncio.run(Programs(Mock(test=Mock(database=database)), Mock(), database).check_releases(node))


@pytest.mark.nightly  # only these tests have the drivers
@pytest.mark.parametrize(("program", "is_refused"), [("store_dir", True), ("store_dir sync_interval", False)])
def test_nats_refuses_a_setting_that_its_release_lacks(
    tmp_path: Path, program: str, is_refused: bool
) -> None:
    (tmp_path / "nats-server").write_text(program)
    database = DATABASES["nats"](release=str(tmp_path), sync_interval="always")
    assert any("sync_interval needs" in each for each in problems_of(database)) is is_refused
