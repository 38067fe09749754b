"""Anti-entropy: regularly compares this node's data with that of the other primary replicas, and repairs differences.

There is one worker per peer. In each interval, it sends the peer the Merkle roots of all token ranges that both nodes
store. Then it repairs the ranges whose roots differ (DeCandia et al. 2007, section 4.7; store/reconcile.py). When a peer
comes back, the comparison starts immediately.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

from . import exchange, messages
from .exchange import SLICE_PAUSE_NS, Failed
from .knobs import Knob
from .merkle import TokenRange
from .reconcile import reconcile
from .timing import Sleeper, start_task, vary_interval

if TYPE_CHECKING:
    from .node import Node

RANGES_MAX: Annotated[int, Knob(4, 4_096)] = 4_096
"""Maximum number of Merkle roots in one message."""

LANES: Annotated[int, Knob(1, 8)] = 8
"""Maximum number of token ranges that are repaired with one peer at the same time."""

FIRST_ROUND_NS: Annotated[int, Knob(10_000_000, 2_000_000_000)] = 500_000_000
"""The time from the node's start to its first comparison."""


class AntiEntropy:
    """Compares this node's data with the data of its peers, and repairs differences."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._x = node.exchange
        self._config, self._runtime, self._gossip = node.config, node.runtime, node.gossip
        self._ranges = node.replica.ranges
        self.counters = node.exchange.counters
        self.exchanged_ns: dict[tuple[int, str], int] = {}
        """For each (token range, peer) pair, the time at which the last complete exchange began."""
        self._sleepers: dict[str, Sleeper] = {}
        self._returned: set[str] = set()
        """Peers that have just come back. Their workers skip the next pause."""

    def start(self) -> None:
        """Builds the Merkle trees and starts the workers."""
        self._runtime.spawn(self._build_all(), name="anti-entropy-build")
        self.follow(sorted(self._config.peers))

    def follow(self, peers: Sequence[str]) -> None:
        """Starts a worker for each new peer."""
        for peer in peers:
            if self._config.anti_entropy and peer != self._config.node and peer not in self._sleepers:
                self._sleepers[peer] = Sleeper(self._runtime)
                self._runtime.spawn(self._work(peer), name=f"anti-entropy-{peer}")

    def compare_now(self, peer: str) -> None:
        """Compares data with a peer immediately. Called when the peer has come back."""
        self._returned.add(peer)
        if peer in self._sleepers:
            self._sleepers[peer].wake()

    def _partners(self) -> Mapping[str, Sequence[int]]:
        """Returns, for each peer, the token ranges that both nodes store."""
        return self._node.ring.partners(self._config.node, self._config.n)

    def pairs(self) -> list[tuple[int, str]]:
        """Returns a (token range, peer) pair for each token range that this node shares with a peer."""
        return [(r, peer) for peer, ranges in self._partners().items() for r in ranges]

    async def _work(self, peer: str) -> None:
        """Regularly compares data with one peer."""
        number = 0
        await self._pause(peer, FIRST_ROUND_NS, number)
        while True:
            number += 1
            if self._gossip.up(peer):
                ranges = self._partners().get(peer, ())
                for r in ranges:
                    if self._ranges[r].crowded:
                        await self._build(self._ranges[r])
                for begin in range(0, len(ranges), RANGES_MAX):
                    await self.exchange(peer, ranges[begin : begin + RANGES_MAX])
            await self._pause(peer, self._config.anti_entropy_interval_ms * 1_000_000, number)

    async def _pause(self, peer: str, duration_ns: int, number: int) -> None:
        if peer not in self._returned:
            random = self._runtime.draw("anti-entropy-jitter", peer, number)
            await self._sleepers[peer].sleep(vary_interval(duration_ns, random))
        self._returned.discard(peer)

    async def exchange(self, peer: str, ranges: Sequence[int]) -> bool:
        """Compares token ranges with a peer and repairs both copies. Returns whether all ranges were repaired."""
        x, counters = self._x, self.counters
        start_ns = self._runtime.clock.mono_ns()
        asked = [r for r in ranges if self._ranges[r].ready]
        counters.exchanges += len(asked)
        roots = b"".join([self._ranges[r].ensure_tree().root.to_bytes(8, "big") for r in asked])
        settled = self._node.log.settled
        try:
            answer = await x.ask(peer, messages.Roots(0, x.version, tuple(asked), roots), messages.RootsDone)
            if settled is not None:
                await settled
        except Failed:
            counters.failed += len(asked)
            return False
        if answer.version != x.version:
            counters.failed += len(asked)
            return False
        differing = {r: (depth, keys) for r, depth, keys in answer.differing}
        unknown = {*answer.busy, *differing}
        for r in asked:
            if r not in unknown:
                self.exchanged_ns[r, peer] = start_ns
        complete = len(asked) == len(ranges) and not answer.busy
        rest = [r for r in asked if r in differing]

        async def work() -> bool:
            repaired = True
            while rest:
                r = rest.pop(0)
                if await reconcile(x, peer, r, *differing[r]):
                    self.exchanged_ns[r, peer] = start_ns
                else:
                    counters.failed += 1
                    repaired = False
                    if not self._gossip.up(peer):
                        rest.clear()
            return repaired

        workers = [start_task(self._runtime, work, name=f"reconcile-{peer}") for _ in rest[:LANES]]
        for done in workers:
            complete = await done and complete
        return complete

    async def _build_all(self) -> None:
        for held in self._ranges.values():
            if held.ready:
                held.ensure_tree()
            else:
                await self._build(held)

    async def _build(self, held: TokenRange) -> None:
        """Builds the Merkle tree of a range in small steps. Writes continue during this time."""
        if held.growing is not None:
            return
        began_ns = self._runtime.clock.mono_ns()
        tree = held.growing = held.new_tree()
        # These lists are a snapshot of the range. Later writes do not change them, but update the tree `growing`
        # directly.
        keys, records = list(held.records), list(held.records.values())
        for begin in range(0, len(keys), exchange.SLICE):
            if begin:
                await self._runtime.sleep(SLICE_PAUSE_NS)
            tree.add(keys[begin : begin + exchange.SLICE], records[begin : begin + exchange.SLICE])
        held.tree, held.growing = tree, None
        self.counters.build_ns = self._runtime.clock.mono_ns() - began_ns
