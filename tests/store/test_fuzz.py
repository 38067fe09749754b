"""Invalid input never stops a node, never causes an exception, and never changes other keys.

Simulated nodes receive it through `Node.http` and `Node.handle_frame`, real processes through their sockets.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any
from unittest import mock

import garbage
import pytest
from cluster import SECOND
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from node_processes import NodeProcesses
from simulated import Scene
from strangers import hello

from examples import FEW
from sunder.harness.core.spec.transport import Silence
from sunder.store import messages, validation
from sunder.store.node import Node
from sunder.store.runtime import BadMessage
from sunder.store.server.peers import frame_content

NODES = ("a", "b", "c")
KEYS = [f"/kv/{garbage.KEPT}/k{i}" for i in range(4)]

throws = st.lists(
    st.tuples(st.sampled_from(NODES), st.just("http"), garbage.requests)
    | st.tuples(st.sampled_from(NODES), st.just("peer"), garbage.frames),
    min_size=1,
    max_size=20,
)
ordinarily = settings(max_examples=FEW, suppress_health_check=[*HealthCheck])


def _throw_in_the_simulator(thrown: list[tuple[str, str, bytes]]) -> None:
    async def holdings(c: Scene) -> list[Any]:
        pages = [(await c.ask(node, "GET", f"/admin/replica/{garbage.KEPT}")).body for node in NODES]
        return [*pages, *[(await c.ask("a", "GET", key)).body for key in KEYS]]

    async def scene(c: Scene) -> None:
        for number, key in enumerate(KEYS):
            for _ in range(1 + number % 2):
                assert (await c.ask("b", "PUT", key, b"%d" % number)).status == 204
        await c.world.sleep(SECOND // 4)
        before = await holdings(c)
        for node, way, content in thrown:
            if way == "http":
                try:
                    response = await c.world.transport(node, client="stranger").request(content, 5 * SECOND)
                except Silence:
                    raise AssertionError(f"{node} did not answer {content!r}") from None
                assert response.startswith(b"HTTP/1.1 ")
                assert not response.startswith(b"HTTP/1.1 500")
            else:
                _received(c.nodes[node], content)
        await c.world.sleep(SECOND // 4)
        assert await holdings(c) == before
        for node in NODES:
            # Invalid requests may have changed this key, but it must remain readable and writable.
            for method in ("GET", "PUT", "GET"):
                assert (await c.ask(node, method, "/kv/other/k", b"x")).status in (200, 204, 300, 404, 409)
        assert (await c.ask("c", "PUT", KEYS[0], b"still")).status == 204

    with mock.patch(
        "sunder.harness.worlds.simulator.simulation._no_garbage_collection", nullcontext
    ):  # this is the slowest check
        logs = Scene(NODES, siblings_max=5).play(scene)
    for name, log in logs.items():
        assert "bug in" not in log and "failed:" not in log, f"{name}:\n{log}"


def _received(node: Node, frame: bytes) -> None:
    src = "b" if node.config.node == "a" else "a"
    node.handle_frame(src, frame)


_PUT = b"PUT /kv/other/k HTTP/1.1\r\n"
_UNFINISHED = (
    _PUT + b"Content-Length: 1\r\n\r\nx" + _PUT + b"Transfer-Encoding: chunked\r\n\r\na0\r\n\r\n\r\nx"
)


@pytest.mark.slow
@given(throws)
@example([("a", "http", _UNFINISHED)])
@ordinarily
def test_garbage_changes_no_key_and_crashes_no_node(thrown: list[tuple[str, str, bytes]]) -> None:
    _throw_in_the_simulator(thrown)


def test_a_heartbeat_with_the_highest_number_is_refused() -> None:
    outdone = messages.encode(messages.Gossip({"a": ((1 << 64) - 1, (1 << 64) - 1)}, False))
    with pytest.raises(BadMessage):
        validation.decode(outdone, NODES)


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcesses]:
    with NodeProcesses(tmp_path_factory.mktemp("fuzz")) as ring:
        for i in range(20):
            assert ring.ask("a", "PUT", f"/kv/{garbage.KEPT}/k{i}", b"%d" % i).status == 204
        yield ring
        for name in "abc":
            assert ring.stop(name) == 0
            assert "bug" not in ring.log(name)


@pytest.fixture(scope="module")
def before(ring: NodeProcesses) -> dict[str, Any]:
    held = ring.everything(garbage.KEPT)
    while any(len(keys) < 20 for keys in held.values()):
        held = ring.everything(garbage.KEPT)  # the write did not wait for the third replica
    return held


def _throw_at_processes(
    ring: NodeProcesses, before: dict[str, Any], thrown: list[tuple[str, str, bytes]]
) -> None:
    for name, way, content in thrown:
        if way == "http":
            ring.throw(name, content)
        else:
            parts = [hello("b" if name == "a" else "a", name), frame_content(content)]
            # Send the content in three ways: with the greeting of a peer, with the greeting of an unknown node, or
            # without one.
            ring.throw(
                name, b"".join(parts[len(content) % 2 :]) if len(content) % 3 else content, port="peer"
            )
    assert [ring.alive(name) for name in "abc"] == [True] * 3
    assert ring.everything(garbage.KEPT) == before


@pytest.mark.slow
@given(thrown=throws)
@ordinarily
def test_garbage_over_sockets_changes_no_key_and_ends_no_process(
    ring: NodeProcesses, before: dict[str, Any], thrown: list[tuple[str, str, bytes]]
) -> None:
    _throw_at_processes(ring, before, thrown)
