"""Runs scenes in which the node n1 is cut off, and the test plays its peers."""

from itertools import count
from typing import Any

from cluster import SECOND
from scenes import Scene as Script
from simulated import Scene, with_valve

from sunder.nemeses.fault import Kill, Restart
from sunder.store import messages as m
from sunder.store import versions
from sunder.store.config import Config
from sunder.store.node import Node

MS = SECOND // 1_000
FIRST = versions.put(versions.EMPTY, (), 1, 0, b"v")
VALUE = versions.encode(FIRST)
TOMBSTONE = versions.encode(versions.put(FIRST, FIRST.clock, 1, 0, b"", deleted=True))
SIBLING = versions.encode(versions.put(versions.EMPTY, (), 2, 0, b"w"))
NEVER_MS = 10**9


def cut_off(config: Config, runtime: Any) -> Node:
    node = with_valve(config, runtime)
    runtime.net.keeps = lambda _dst, _message: True
    return node


class Peers(Scene):
    @property
    def node(self) -> Node:
        return self.nodes["n1"]

    def find_key(self, place: int = 0) -> tuple[bytes, tuple[str, ...]]:
        """Returns a key in whose preference list n1 has this place, and the other nodes of that list."""
        key = next(key for n in count() if self.node.ring.preference(key := b"b/%d" % n)[place] == "n1")
        return key, tuple(each for each in self.node.ring.preference(key) if each != "n1")

    async def listen(self, ms: int = 50) -> list[tuple[str, Any]]:
        """Lets time pass. Returns what n1 has sent since the last call, each with its receiver."""
        await self.world.sleep(ms * MS)
        kept, self.valve("n1").kept = self.valve("n1").kept, []
        return [(dst, m.decode(frame)) for dst, frame in kept]

    async def send(self, message: m.Message, src: str = "n2") -> list[Any]:
        """Returns the messages of n1 to the sender."""
        self.node.handle_frame(src, m.encode(message))
        return [each for dst, each in await self.listen() if dst == src]

    def request(self, method: str, key: bytes, query: str = "") -> Any:
        return self.world.spawn(self.ask("n1", method, f"/kv/{key.decode()}?{query}", b"v"), name="client")

    async def restart(self) -> None:
        await self.world.inject(Kill(("n1",)))
        await self.world.inject(Restart(("n1",)))


def play(script: Script, **settings: Any) -> None:
    quiet: Any = {"gossip_interval_ms": NEVER_MS, "suspect_after_ms": NEVER_MS, "anti_entropy": False}
    Peers(**{"make": cut_off} | quiet | settings).play(script)
