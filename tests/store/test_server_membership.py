"""Membership changes with real processes and new addresses."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from node_processes import START_SECONDS_MAX, NodeProcesses, free_ports


class Growing(NodeProcesses):
    """Three nodes know each other from the start; a fourth one, unknown to them, starts later."""

    def __enter__(self) -> Growing:
        self.everybody = {name: f"127.0.0.1:{port}" for name, port in self.peer_ports.items()}
        self.first = {name: self.everybody[name] for name in "abc"}
        for name in "abc":
            self.launch(name, peers=self.first)
        for name in "abc":
            self.await_ping(name)
        return self

    def ring(self, name: str) -> dict[str, Any]:
        return msgspec.json.decode(self.ask(name, "GET", "/admin/ring").body)

    def members(self, name: str) -> tuple[str, tuple[str, ...]]:
        known = self.ring(name)
        return known["phase"], tuple(known["nodes"])

    def change(self, via: str, kind: str, **body: str) -> int:
        return self.ask(via, "POST", f"/admin/{kind}", msgspec.json.encode(body)).status

    def until(self, poll: Callable[[], object], expected: object) -> None:
        patience = time.monotonic() + START_SECONDS_MAX
        while (seen := poll()) != expected:
            assert time.monotonic() < patience, f"{seen}; {self.log('a')}\n{self.log('d')}"
            time.sleep(0.05)


@pytest.mark.slow
def test_an_unconfigured_node_joins_and_another_one_leaves_without_losses(tmp_path: Path) -> None:
    with Growing(tmp_path, "abcd") as ring:
        for i in range(40):
            assert ring.put("a", f"k{i}", b"%d" % i).status == 204
        ring.start("d", join=True)
        ring.until(
            lambda: "its name 'd' is neither in `peers`" in ring.log("a"), True
        )  # only an operator can add a node
        assert ring.change("b", "join", name="d", address="nowhere") == 409
        # A request to add a node is refused if the node's name or address is wrong.
        assert ring.change("b", "join", name="d", address=ring.everybody["a"]) == 409
        for name, at in (("d", free_ports(1)[0]), ("g", ring.peer_ports["d"])):
            body = msgspec.json.encode({"name": name, "address": f"127.0.0.1:{at}"})
            reply = ring.ask("b", "POST", "/admin/join", body)
            assert reply.status == 503
            assert f"no answer from {name} at 127.0.0.1:{at}; start {name} first" in str(reply.body)
        assert ring.members("b") == ("settled", ("a", "b", "c"))
        assert ring.change("b", "join", name="d", address=ring.everybody["d"]) == 202
        for name in "abcd":
            ring.until(partial(ring.members, name), ("settled", ("a", "b", "c", "d")))
        assert ring.change("d", "leave", name="a") == 202
        for name in "abcd":
            ring.until(partial(ring.members, name), ("settled", ("b", "c", "d")))
        assert ring.stop("a") == 0
        assert "left" in ring.log("a")
        for i in range(40):
            for name in "bcd":
                assert ring.get(name, f"k{i}").body == b"%d" % i
        held = {name: ring.ask(name, "GET", "/admin/replica/b").body for name in "bcd"}
        assert held["b"] == held["c"] == held["d"]
        # A node that has the ring on its disk needs no other addresses.
        ring.kill("d")
        ring.start("d", join=True, peers={"d": ring.everybody["d"], "b": ring.everybody["b"]})
        ring.until(lambda: ring.members("d"), ("settled", ("b", "c", "d")))
        assert ring.put("d", "k0", b"again").status == 204
