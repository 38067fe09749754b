"""Runs scenes on simulated nodes of the built-in store."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Self

from cluster import Cluster

from sunder.harness.databases.dynamo.invariants.monitor import StoreWatcher
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.store import messages
from sunder.store.config import Config
from sunder.store.messages import Message
from sunder.store.node import Node

NODES = ("n1", "n2", "n3", "n4", "n5")


class Scene(Cluster):
    """A simulated cluster that gives tests access to its nodes. `settings` are the settings of every node."""

    world: SimWorld

    def __init__(
        self,
        names: tuple[str, ...] = NODES,
        seed: int = 1,
        make: Callable[[Config, Any], Node] = Node,
        **settings: Any,
    ) -> None:
        self.nodes: dict[str, Any] = {}

        def build(name: str, runtime: Any) -> Node:
            self.nodes[name] = make(Config(node=name, peers=dict.fromkeys(names, ""), **settings), runtime)
            return self.nodes[name]

        super().__init__(SimWorld(names, seed, build, watch=StoreWatcher))

    def valve(self, node: str) -> Valve:
        """Returns the network of a node that `with_valve` has made."""
        return self.nodes[node].runtime.net

    def holders(self, key: str) -> list[str]:
        """The nodes that have a record of the key."""
        return sorted(n for n, node in self.nodes.items() if node.replica.load(f"b/{key}".encode()))

    async def reaped(self, key: str, seconds: int = 6, left: Sequence[str] = ()) -> None:
        """Waits until only the nodes in `left` have a record of the key."""

        async def poll() -> list[str]:
            return self.holders(key)

        await self.until(poll, [*left], seconds)

    def play(self, scene: Callable[[Self], Awaitable[None]]) -> dict[str, str]:
        """Starts the nodes, runs the scene and stops the nodes. Returns their logs. Fails if a task or callback of a
        node has raised an exception, because the node itself only logs it."""

        async def main() -> None:
            await self.world.start()
            try:
                await scene(self)
            finally:
                await self.world.stop()

        self.world.run(main())
        assert self.world.errors == []
        logs = self.world.logs()
        for log in logs.values():
            # A node may fail to start on a broken disk. The simulator logs that with a traceback.
            assert log.count("Traceback") <= log.count("could not start: DiskError"), log
        return logs


def play(scene: Callable[[Scene], Awaitable[None]], **settings: Any) -> dict[str, str]:
    """Runs a scene on nodes with these settings. Returns their logs."""
    return Scene(**settings).play(scene)


Which = Callable[[str, Message], bool]
"""Selects messages by their destination and content."""


class Valve:
    """The network of a node. It holds back selected messages until the test releases them."""

    def __init__(self, net: Any) -> None:
        self._net = net
        self.keeps: Which = lambda _dst, _message: False
        self.kept: list[tuple[str, bytes]] = []

    def send(self, dst: str, frame: bytes) -> None:
        if self.keeps(dst, messages.decode(frame)):
            self.kept.append((dst, frame))
        else:
            self._net.send(dst, frame)

    def let_go(self) -> int:
        """Releases the messages that were held back. Returns their number."""
        kept, self.kept = self.kept, []
        self.keeps = lambda _dst, _message: False
        for dst, frame in kept:
            self._net.send(dst, frame)
        return len(kept)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._net, name)


def with_valve(config: Config, runtime: Any) -> Node:
    """Makes a node whose network is a `Valve`."""
    runtime.net = Valve(runtime.net)
    return Node(config, runtime)
