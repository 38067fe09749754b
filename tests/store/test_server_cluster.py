"""Three real nodes on the loopback interface, with clients, peers, unknown senders and signals."""

import json
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path

import msgspec
import pytest
from node_processes import NodeProcesses
from strangers import hello
from waiting import wait_for

from sunder.store import messages, versions
from sunder.store.changes import BODY_BYTES_MAX, Query, Report
from sunder.store.server.peers import frame_content

HEAD = "Host: x\r\nContent-Length: {}\r\n\r\n"


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcesses]:
    """Three nodes shared by all tests of this file. Each test uses its own keys and leaves the nodes intact."""
    with NodeProcesses(tmp_path_factory.mktemp("ring"), value_bytes_max=1_000) as ring:
        yield ring
        assert [name for name in "abc" if not ring.alive(name)] == []
        assert [line for name in "abc" for line in ring.log(name).splitlines() if "bug" in line] == []


def test_a_value_written_through_one_node_can_be_read_through_another(ring: NodeProcesses) -> None:
    assert ring.put("a", "greeting/1", b"hello").status == 204
    reply = ring.get("b", "greeting/1")
    assert (reply.status, reply.body) == (200, b"hello")


def test_nodes_report_their_quorums_and_the_messages_behind_their_changes(ring: NodeProcesses) -> None:
    def ask(name: str) -> Report:
        query = msgspec.json.encode(Query(60 * 10**9, ["b/steps/1"], with_steps=True))
        return msgspec.json.decode(ring.ask(name, "POST", "/admin/changes", query).body, type=Report)

    assert ring.put("a", "steps/1", b"x" * 500).status == 204
    [counted] = (each.step for each in ask("a").steps or () if each.step.key == b"b/steps/1")
    assert versions.decode(counted.record).versions[0].body == b"x" * BODY_BYTES_MAX
    *_, change = ask(max(counted.confirmed)).states["b/steps/1"]
    assert (change.source, change.incoming) == (("Write", "a"), change.record)


@pytest.mark.parametrize(
    ("content", "status"),
    [
        (b"\x00\xff\x13 garbage \r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(64), 400),
        (b"GET /ping HTTP/9.9\r\n\r\n", 400),
        (b"GET\r\n\r\n", 400),
        (f"PUT /kv/b/bad HTTP/1.1\r\n{HEAD.format('-5')}x".encode(), 400),
        (f"PUT /kv/b/bad HTTP/1.1\r\n{HEAD.format('five')}x".encode(), 400),
        (f"PUT /kv/b/bad HTTP/1.1\r\n{HEAD.format('9' * 40)}x".encode(), 400),
        (f"PUT /kv/b/bad HTTP/1.1\r\n{HEAD.format('1, 2')}x".encode(), 400),
        (f"PUT /kv/b/bad HTTP/1.1\r\n{HEAD.format(2_000)}{'x' * 2_000}".encode(), 413),
        (b"PUT /kv/b/bad HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\nx\r\n", 400),
        (
            b"PUT /kv/b/bad HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
            + 5 * (b"190\r\n" + 400 * b"x" + b"\r\n")
            + b"0\r\n\r\n",
            413,
        ),
        (b"GET /ping HTTP/1.1\r\nX-Long: " + b"x" * 20_000 + b"\r\n\r\n", 431),
        (b"GET /ping HTTP/1.1\r\n" + b"X-Many: 1\r\n" * 2_000 + b"\r\n", 431),
        (b"GET /" + b"x" * 20_000 + b" HTTP/1.1\r\n\r\n", 431),
        (b"GET /ping HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", 400),
    ],
)
def test_invalid_bytes_end_only_their_own_connection(
    ring: NodeProcesses, content: bytes, status: int
) -> None:
    answer = ring.say("a", content)
    assert answer.split(b" ", 2)[:2] == [b"HTTP/1.1", str(status).encode()]
    assert answer.count(b"Content-Length: ") == 1
    assert ring.ask("a", "GET", "/ping").status == 200
    assert ring.get("a", "bad").status == 404


def test_pipelined_requests_are_answered_in_order(ring: NodeProcesses) -> None:
    asked = b"".join(
        b"PUT /kv/b/pipe-%d HTTP/1.1\r\nContent-Length: 3\r\n\r\n%03dGET /kv/b/pipe-%d HTTP/1.1\r\n\r\n"
        % (i, i, i)
        for i in range(50)
    )
    answers = ring.say("b", asked + b"GET /ping HTTP/1.1\r\nConnection: close\r\n\r\n").split(b"HTTP/1.1 ")[
        1:
    ]
    assert [a[:3] for a in answers] == 50 * [b"204", b"200"] + [b"200"]
    assert [a[-3:] for a in answers[1:-1:2]] == [b"%03d" % i for i in range(50)]
    assert answers[-1].endswith(b"pong")


@pytest.mark.parametrize(
    "content",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">I", 0xFFFF_FFFF) + b"x",
        struct.pack(">I", 5) + b"hello",
        struct.pack(">I", 0),
        b"\x00" * 1_000,
    ],
)
def test_a_foreign_connection_to_the_peer_port_is_closed_and_logged(
    ring: NodeProcesses, content: bytes
) -> None:
    lines = ring.log("b").count("closed the connection from an unknown peer")
    ring.say("b", content, port="peer")
    ring.await_log("b", "closed the connection from an unknown peer")
    assert ring.log("b").count("closed the connection from an unknown peer") == lines + 1
    assert ring.put("b", "after-strangers", b"x").status == 204


@pytest.mark.parametrize(
    ("greeting", "complaint"),
    [
        (hello("a", "x"), "it expected to reach 'x'"),
        (hello("z", "b"), "its name 'z' is neither in `peers`"),
    ],
)
def test_a_node_that_is_no_member_is_named_in_the_log(
    ring: NodeProcesses, greeting: bytes, complaint: str
) -> None:
    ring.say("b", greeting, port="peer")
    ring.await_log("b", complaint)


def test_an_invalid_message_is_refused_and_the_next_one_is_accepted(ring: NodeProcesses) -> None:
    key = b"b/after-nonsense"
    record = versions.encode(versions.put(versions.EMPTY, (), 1, 1, b"x"))
    write = messages.encode(messages.Write(1, key, record, "", 0))
    ring.throw("b", hello("a", "b") + frame_content(b"abc") + frame_content(write), port="peer")
    ring.await_log("b", "refused a message from a: not a valid message")
    wait_for(lambda: ring.ask("b", "GET", "/admin/replica/b/after-nonsense").status == 200)
    assert "a" in json.loads(ring.ask("b", "GET", "/status").body)["notices"]["messages_refused"]


@pytest.mark.slow
def test_acknowledged_writes_survive_kill_9_of_all_nodes(tmp_path: Path) -> None:
    with NodeProcesses(tmp_path) as ring:
        assert {ring.put("abc"[i % 3], f"k{i}", b"%d" % i).status for i in range(60)} == {204}
        for name in "abc":
            ring.kill(name)
        for name in "abc":
            ring.launch(name)
        for name in "abc":
            ring.await_ping(name)
        assert [ring.get("a", f"k{i}").body for i in range(60)] == [b"%d" % i for i in range(60)]


@pytest.mark.slow
def test_sigterm_ends_nodes_in_order_while_clients_write(tmp_path: Path) -> None:
    statuses: list[int] = []

    def write(client: int) -> None:
        with suppress(OSError):  # the node has stopped
            for number in count():
                statuses.append(ring.put("b", f"{client}-{number}", b"x").status)

    # The nodes end first, and then the clients.
    with ThreadPoolExecutor(20) as clients, NodeProcesses(tmp_path) as ring:
        clients.map(write, range(20))
        assert ring.stop("a") == 0
        wait_for(lambda: len(statuses) > 300)  # b also writes hints for a
        assert [ring.stop("b"), ring.stop("c")] == [0, 0]
        assert [name for name in "abc" if " stopped" not in ring.log(name).splitlines()[-1]] == []
    assert set(statuses) <= {204, 503}
