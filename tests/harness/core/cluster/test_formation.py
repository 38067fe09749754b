"""Before the first fault, a write through one node must be seen through each node that serves reads."""

from pathlib import Path
from typing import Any, ClassVar

import pytest
import simulated_time
from building import open_cluster
from commands import printed
from containers import node_image
from timed_histories import call, ending, probe, tell
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.health.formation import Formation
from sunder.checkers.verdict import Proof
from sunder.harness.common import exits
from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import database_of
from sunder.harness.core.cluster import formation
from sunder.history.history import History
from sunder.history.op import PROBE, Header, Op
from sunder.timeline.formation import Formed

NODES = ("n1", "n2", "n3")


class ReadOnly(Exception):
    """The node is a replica."""


class Client(sunder.Client):
    """Only n2 accepts writes. `n3` is the data of the third node, or what it raises."""

    port = 1
    definite = (ReadOnly,)
    shared: ClassVar[dict[str, Any]] = {}
    n3: ClassVar[Any] = shared

    async def open(self, node: sunder.Node) -> None:
        self.node = node.name

    async def read(self, key: str) -> Any:
        data = self.n3 if self.node == "n3" else self.shared
        if isinstance(data, Exception):
            raise data
        return data.get(key)

    async def write(self, key: str, value: Any) -> None:
        if self.node != "n2":
            raise ReadOnly
        self.shared[key] = value

    add = write

    async def cas(self, key: str, old: Any, new: Any) -> None:
        await self.write(key, new)

    async def watch(self, key: str, position: int) -> list[Any]:
        return [[1, value] for value in [await self.read(key)] if value]

    async def txn(self, steps: list[Any]) -> list[Any]:
        [[f, key, value]] = steps
        if f != "r":
            await self.write(key, [value] if f == "append" else value)
        return [[f, key, await self.read(key) if f == "r" else value]]


def formed(n3: Any, monkeypatch: pytest.MonkeyPatch, workload: str = "register") -> Formed:
    monkeypatch.setattr(Client, "n3", n3)
    monkeypatch.setattr(formation, "REFUSAL_S", 0)
    kind = database_of(Client)
    kind.timing = sunder.Timing(formation_seconds=0.15)  # pyright: ignore[reportAttributeAccessIssue]
    cluster = open_cluster(kind(), VirtualWorld(), workload)
    simulated_time.run(cluster.begin())
    assert cluster.formation.first is not None
    return cluster.formation.first


@pytest.mark.parametrize("workload", ["register", "set", "counter", "watch", "append", "wr", "lock"])
def test_a_node_that_never_joined_is_named(workload: str, monkeypatch: pytest.MonkeyPatch) -> None:
    Client.shared.clear()
    assert (
        formed(Client.shared, monkeypatch, workload).summary()
        == "a write through n2 was seen through n1, n2, n3"
    )
    assert not Client.shared.keys() & {f"k{number}" for number in range(100_000)}
    Client.shared.clear()
    with pytest.raises(UsageError, match="a write through n2 was not seen through n3"):
        formed({}, monkeypatch, workload)


def test_a_node_may_refuse_reads_but_must_not_be_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    Client.shared.clear()
    standby = formed(ReadOnly(), monkeypatch)
    assert (standby.problem(), standby.standbys) == ("", ("n3",))
    Client.shared.clear()
    assert "n3 answered no read" in formed(ConnectionResetError(), monkeypatch).problem()


@pytest.mark.parametrize(("step", "reason"), [(1, ""), (0, "the cluster never formed: n1, n2, n3 never")])
def test_without_a_canary_messages_must_pass_from_node_to_node(step: int, reason: str) -> None:
    events = [
        Op(PROBE, "invoke", "formation"),
        Op(PROBE, "ok", "formation", value={"canary_error": "one queue"}),
    ]
    for message in range(60):
        for f, node in (("enqueue", NODES[message % 3]), ("dequeue", NODES[(message + step) % 3])):
            events += [Op(0, kind, f, "queue", message, node=node) for kind in ("invoke", "ok")]
    for length in (len(events), 2 + 4 * 15):
        found = Formation().check(History(Header(nodes=NODES), events[:length])).reason
        assert found.startswith(reason) and bool(found) == bool(reason)


@pytest.mark.parametrize(
    ("seen", "reason"),
    [
        ({"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"], "following": ["n2", "n3"]}, ""),
        ({"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"]}, "only n1 ever served clients"),
        ({"canary_error": "TimeoutError", "unanswered": True}, "no node accepted a write"),
    ],
)
def test_nodes_that_answer_nothing_have_not_shown_that_they_joined(seen: dict[str, Any], reason: str) -> None:
    events = [Op(PROBE, "invoke", "formation"), Op(PROBE, "ok", "formation", value=seen)]
    found = Formation().check(History(Header(nodes=NODES), events)).reason
    assert found.startswith(reason) and bool(found) == bool(reason)


def test_a_standby_that_starts_slowly_may_name_its_leader_at_the_end() -> None:
    first = {"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"]}
    events = [
        Op(PROBE, kind, "formation", value=seen)
        for seen in (first, {**first, "following": ["n2", "n3"]})
        for kind in ("invoke", "ok")
    ]
    assert Formation().check(History(Header(nodes=NODES), events)).reason == ""


def prove(first: dict[str, Any], *later: list[Op]) -> Proof:
    [proof] = Formation().check(tell(probe(0, "formation", first), *later)).proofs
    return proof


def test_standbys_have_joined_if_one_of_them_takes_over() -> None:
    first = {"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"]}
    assert prove(first, call(1, node="n2")).is_met
    assert prove(
        first, probe(9, "formation", {"writer": "n2", "saw": ["n2"], "standbys": ["n1", "n3"]})
    ).is_met
    assert prove(first, call(1, node="n1"), call(2, error="standby", node="n2")).is_untested


def test_a_node_may_refuse_writes_at_the_end_only_if_nodes_had_roles_before() -> None:
    last = probe(9, "formation", {"writer": "n1", "saw": NODES, "read_only": {"n3": "replica"}})
    assert prove({"writer": "n1", "saw": ["n1", "n2"], "standbys": ["n3"]}, last).is_met
    assert "n3 refused all writes (replica)" in prove({"writer": "n1", "saw": NODES}, last).text


def gives(node: str, value: int, error: str = "") -> list[Op]:
    return call(1, "enqueue", error, node=node, value=value)


def gets(node: str, value: Any, f: str = "dequeue") -> list[Op]:
    return ending(call(1, f, node=node), value=value)


def keeps(*values: int) -> list[list[Op]]:
    """n1 returns its own messages, while n2 takes others."""
    return [each for at, value in enumerate(values) for each in (gives("n2", 100 + at), gets("n1", value))]


SHARED = "no canary could be written (no key), but n1, n2 shared data of the workload"
UNSHARED = "no canary could be written (no key), so it is only known that all nodes accepted connections"
ALONE = "the cluster never formed: n1 never returned data that came through another node"
OLD, NEW = [5, 5], [4, 6]

WORKLOADS = {
    "a message passes": (SHARED, [gives("n1", 1), gets("n2", 1)]),
    "a record passes": (SHARED, [call(1, "send", node="n1", value=1), gets("n2", [[0, 7, 1]], "poll")]),
    "a refused message is sent again": (UNSHARED, [gives("n1", 1, "full"), gives("n2", 1), gets("n2", 1)]),
    "both queues are empty": (UNSHARED, [gets("n1", None), gets("n2", None)]),
    "both have the first balances": (UNSHARED, [gets(node, OLD, "balances") for node in ("n1", "n2")] * 2),
    "both have them after an error": (
        UNSHARED,
        [
            each
            for node in ("n1", "n2")
            for each in (call(1, "balances", "busy", node=node), gets(node, OLD, "balances"))
        ],
    ),
    "both have new balances": (
        SHARED,
        [gets(node, each, "balances") for each in (OLD, NEW) for node in ("n1", "n2")],
    ),
    "a node returns four of its own": (ALONE, keeps(1, 2, 3, 4)),
    "a node returns four while no other takes any": (UNSHARED, [gets("n1", each) for each in range(4)]),
    "a node only takes messages": (
        UNSHARED,
        [gives(node, 9 * at + int(node[1])) for at in range(5) for node in NODES],
    ),
    "a node returns three, and one of them again": (UNSHARED, keeps(1, 2, 3, 3)),
}


@pytest.mark.parametrize("name", WORKLOADS)
def test_without_a_canary_only_a_value_from_another_node_links_two_nodes(name: str) -> None:
    text, steps = WORKLOADS[name]
    proof = prove({"canary_error": "no key"}, *steps)
    assert proof.text.partition(". ")[0] == text
    assert (proof.scope and proof.scope.nodes) == {SHARED: ("n1", "n2"), UNSHARED: NODES, ALONE: None}[text]


def test_shared_data_makes_up_for_a_canary_that_got_no_answer() -> None:
    first = {"canary_error": "no key", "unanswered": True}
    assert prove(first, gives("n1", 1), gets("n2", 1)).text == SHARED
    assert prove(first).text == "no node accepted a write before the first fault (no key)"


def test_after_a_failover_other_nodes_may_refuse_requests_but_not_more_of_them() -> None:
    before = Formed("n1", ("n1", "n2"), standbys=("n3",), read_only={"n2": "replica"})
    assert not Formed("n3", ("n2", "n3"), standbys=("n1",), read_only={"n2": "replica"}).decline(before)
    assert Formed("n3", ("n3",), standbys=("n1", "n2")).decline(before) == "n1, n2 refused all reads"


SERVER = """
import os, socket, sys, time, urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

first, values = sys.argv[1], {}

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if first == "-":
            self.answer(values.get(self.path, b""))
        else:
            self.answer(urllib.request.urlopen(f"http://{first}:8000{self.path}", timeout=0.3).read())

    def do_PUT(self):
        value = self.rfile.read(int(self.headers["Content-Length"]))
        if first == "-":
            values[self.path] = value
        else:
            urllib.request.urlopen(urllib.request.Request(f"http://{first}:8000{self.path}", value, method="PUT"), timeout=0.3)
        self.answer(b"")

    def answer(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_): ...

class Server(ThreadingHTTPServer):
    def handle_error(self, *_): ...

if "ordered" in sys.argv:
    time.sleep(1) if first == "-" else socket.create_connection((first, 8000))
Server(("", 8000), Handler).serve_forever()
"""
"""Forwards all requests to the first node, unless its argument is `-`."""

CLIENT = """
from urllib.request import Request, urlopen

import sunder


class Client(sunder.Client):
    port = 8000

    def open(self, node):
        self.url = f"http://{node.address}:{node.port}/"

    def read(self, key):
        return urlopen(self.url + key, timeout=2).read() or None

    def write(self, key, value):
        urlopen(Request(self.url + key, str(value).encode(), method="PUT"), timeout=2)
"""

SYSTEM = f"""

class Forwarding(sunder.Database):
    packages = ("python3",)
    deployment = sunder.Deployment(start_order="first-alone")
    timing = sunder.Timing(formation_seconds=2)

    def command(self, node, nodes):
        return f"python3 server.py {{nodes[0].address if node.name == 'n2' else '-'}} ordered"

    def files(self, node, nodes):
        return {{"server.py": {SERVER!r}}}
"""


@pytest.mark.nightly
@pytest.mark.usefixtures("workdir")
def test_nodes_start_in_order_and_try_names_the_one_that_never_joined(tmp_path: Path) -> None:
    file = tmp_path / "forwarding.py"
    file.write_text(CLIENT + SYSTEM)
    out = " ".join(printed(["try", str(file), "--world", "lockstep"], exits.USAGE).err.split())
    assert "the cluster never formed: a write through n1 was not seen through n3 within" in out


@pytest.mark.nightly
@pytest.mark.docker
def test_a_partition_also_cuts_a_second_network(tmp_path: Path) -> None:
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "two_networks.py").write_text(CLIENT)
    node = (
        f"image: '{node_image()}', volumes: ['./server.py:/server.py:ro'], entrypoint: [python3, /server.py"
    )
    (tmp_path / "compose.yaml").write_text(
        f"services:\n  a: {{{node}, '-'], networks: {{front: {{}}, back: {{aliases: [behind]}}}}}}\n"
        f"  b: {{{node}, behind], networks: [front, back]}}\nnetworks: {{front: {{}}, back: {{}}}}\n"
    )
    result = sunder.run(
        client=str(tmp_path / "two_networks.py"),
        compose=str(tmp_path / "compose.yaml"),
        faults=[{"at": "500ms", "fault": "partition", "between": [["a"], ["b"]], "for": "2s"}],
        time="3s",
        rate=20,
        seed=1,
    )
    proofs = {proof.obligation: proof for check in result.checks for proof in check.proofs}
    assert proofs["formation"].text.startswith("a write through a was seen through a, b;")
    assert proofs["fault:partition"].is_met and proofs["heal:partition"].is_met, result
    assert any(op.node == "b" and op.type != "ok" for op in result.history.client)
