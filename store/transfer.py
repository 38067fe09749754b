"""Moves data when the ring changes.

New primary replicas fetch their token ranges. Former primary replicas hand over their token ranges and then delete
them. Both use anti-entropy (store/exchange.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from .invariants import CopyDeleted, Fetched

if TYPE_CHECKING:
    from .node import Node


class Transfer:
    """Fetches and hands over this node's data when the ring changes."""

    def __init__(self, node: Node) -> None:
        self._config, self._ring, self._replica = node.config, node.ring, node.replica
        self._runtime = node.runtime
        self._gossip, self._epochs, self._exchange = node.gossip, node.epochs, node.anti_entropy.exchange
        self._w_min = min([self._config.w, *(b.w for b in self._config.buckets.values() if b.w)])
        self.fetched: set[int] = set()
        """Token ranges that this node has fetched in the current change."""
        self.ahead = False
        """Whether this node has received requests from nodes that already have a newer ring."""

    async def fetch(self) -> str:
        """Fetches the ranges for which this node becomes a primary replica. Returns what the node is still waiting for, or "" if nothing.

        Asks enough old primary replicas to get every acknowledged write.
        """
        n, me = self._config.n, self._config.node
        ring = self._ring
        version, before = ring.version, len(self.fetched)
        for token_range in range(ring.token_ranges):
            groups = ring.joint(token_range, n)
            if not groups or me in groups[0] or me not in groups[1] or token_range in self.fetched:
                continue
            sources = [primary for primary in groups[0] if primary != ring.state.dead]
            if not await self._reconcile_range(token_range, sources, min(n - self._w_min + 1, len(sources))):
                return f"token range {token_range}, to be fetched from {', '.join(sources)}"
            if ring.version != version:
                return "a newer ring"
            self.fetched.add(token_range)
        if len(self.fetched) > before:
            self._runtime.check_invariant(Fetched())
        return ""

    async def hand_over(self) -> str:
        """Sends the ranges that this node no longer owns to their primary replicas, and deletes them here.

        Returns what the node is still waiting for, or "" if nothing.
        """
        n, me = self._config.n, self._config.node
        for token_range, kept in self._replica.ranges.items():
            primaries = self._ring.holders(token_range, n)
            if me in primaries or not kept.records:
                continue
            if not await self._reconcile_range(token_range, primaries, len(primaries)):
                return f"token range {token_range}, to be handed over to {', '.join(primaries)}"
            if self.ahead or self._ring.holders(token_range, n) != primaries:
                return "a newer ring"
            # Some records may have arrived since the exchange. They can be deleted too, because the primary replica that
            # sent them still has them.
            for key in list(kept.records):
                self._drop(key)
        return ""

    def forget(self) -> None:
        """Deletes all records of this node, because it is no longer a member."""
        for kept in self._replica.ranges.values():
            for key in list(kept.records):
                self._drop(key)

    def _drop(self, key: bytes) -> None:
        # If the range returns to this node later, the node must use new actor ids instead of continuing its old
        # counters.
        self._epochs.retire(self._replica.record(key).clock)
        self._replica.drop(key)
        self._runtime.check_invariant(CopyDeleted(key))

    async def _reconcile_range(self, token_range: int, peers: Iterable[str], need: int) -> bool:
        """Exchanges a range with every peer that seems up. Returns whether at least `need` exchanges succeeded."""
        reached = 0
        for peer in sorted(peers, key=lambda p: not self._gossip.up(p)):
            if reached >= need and not self._gossip.up(peer):
                break
            reached += await self._exchange(peer, [token_range])
        return reached >= need
