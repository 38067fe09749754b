"""A simulated cluster with spare nodes, to test membership changes."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from cluster import SECOND
from simulated import Scene

MEMBERS = ("n1", "n2", "n3", "n4", "n5")
SPARES = ("n6", "n7")
ALL = (*MEMBERS, *SPARES)


class Ringed(Scene):
    """Five members and two spare nodes."""

    async def ring(self, node: str) -> dict[str, Any]:
        return msgspec.json.decode((await self.ask(node, "GET", "/admin/ring")).body)

    async def change(self, node: str, kind: str, **body: str) -> int:
        return (await self.ask(node, "POST", f"/admin/{kind}", msgspec.json.encode(body))).status

    async def known(self, *nodes: str) -> set[tuple[int, str, tuple[str, ...]]]:
        """Returns all different views that these nodes have of the ring, as (epoch, phase, members)."""
        rings = [await self.ring(node) for node in nodes or ALL]
        return {(r["epoch"], r["phase"], tuple(r["nodes"])) for r in rings}

    async def settled(self, epoch: int, members: tuple[str, ...], *nodes: str, seconds: int = 30) -> None:
        """Waits until the nodes agree on this ring and no change is in progress."""
        await self.until(lambda: self.known(*nodes), {(epoch, "settled", members)}, seconds)

    async def phase(self, node: str, phase: str) -> None:
        """Waits until the node is in this phase. Phases are short, so it checks often."""
        for _ in range(20_000):
            if (await self.ring(node))["phase"] == phase:
                return
            await self.world.sleep(1_000_000)
        raise AssertionError(f"{node} did not reach the phase {phase}: {await self.ring(node)}")

    async def fill(self, count: int, *, via: str = "n1") -> None:
        for i in range(count):
            assert (await self.ask(via, "PUT", f"/kv/b/k{i}", b"v%d" % i)).status == 204

    async def unheld(self, count: int, nodes: tuple[str, ...], *, via: str = "n1") -> list[tuple[str, str]]:
        """Returns the wrong copies as (key, node): a primary replica that lacks the key, or another node that still has
        it."""
        held = {
            node: msgspec.json.decode((await self.ask(node, "GET", "/admin/replica/b")).body)
            for node in nodes
        }
        wrong: list[tuple[str, str]] = []
        for i in range(count):
            reply = await self.ask(via, "GET", f"/admin/preference-list/b/k{i}")
            primaries = msgspec.json.decode(reply.body)["homes"]
            wrong += [(f"k{i}", n) for n in nodes if (n in primaries) != (f"k{i}" in held[n])]
        return wrong


def play(scene: Callable[[Ringed], Awaitable[None]], seed: int = 1, **settings: Any) -> dict[str, str]:
    """Runs a test on five members and two spare nodes; returns the nodes' logs."""
    logs = Ringed(ALL, seed, members=MEMBERS, **settings).play(scene)
    assert "Traceback" not in "".join(logs.values()), logs
    return logs


__all__ = ["ALL", "MEMBERS", "SECOND", "SPARES", "Ringed", "play"]
