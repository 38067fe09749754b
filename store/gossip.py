"""Gossip and failure detection: finds out which nodes seem to be up.

Each node keeps a list with the (generation, heartbeat) of every node that it knows. It regularly sends this list to a
random peer, and the peer answers with its own list. A node's generation goes up each time the node starts, and is
stored on disk. A node that lost its disk learns the old generation from its peers.

A node can only guess whether a peer is down. The guess decides which nodes are asked first. A peer counts as up
again as soon as any message from it arrives.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from . import messages
from .timing import vary_interval

if TYPE_CHECKING:
    from .node import Node


class Gossip:
    def __init__(self, node: Node) -> None:
        config = node.config
        self._node = node
        self._name = config.node
        self._runtime = node.runtime
        self._metrics = node.metrics
        self._mono_ns = node.runtime.clock.mono_ns
        self._peers = tuple(sorted(p for p in config.peers if p != config.node))
        self._interval_ns = config.gossip_interval_ms * 1_000_000
        self._suspect_ns = config.suspect_after_ms * 1_000_000
        self._heartbeats: dict[str, tuple[int, int]] = {}
        self._heard_ns: dict[str, int] = {}
        """For each peer, the time at which this node last heard from it."""
        self._suspected: set[str] = set()
        """Peers that did not answer a request in time."""
        self._round = 0

    def begin(self, generation: int) -> None:
        """Starts this node's heartbeats in a new generation."""
        self._heartbeats[self._name] = (generation, 0)

    def follow(self, peers: tuple[str, ...]) -> None:
        """Replaces the list of peers after a change of the ring. New peers count as up."""
        self._peers = tuple(sorted(p for p in peers if p != self._name))
        now = self._mono_ns()
        self._heard_ns = {peer: self._heard_ns.get(peer, now) for peer in self._peers}
        self._suspected.intersection_update(self._peers)
        for peer in self._heartbeats.keys() - {*self._peers, self._name}:
            del self._heartbeats[peer]

    def start(self, generation: int) -> None:
        """Starts gossiping. At first, all peers count as up."""
        self._heard_ns = dict.fromkeys(self._peers, self._mono_ns())
        self.begin(generation)
        self._runtime.spawn(self._run_periodically(), name="gossip")

    async def _run_periodically(self) -> None:
        while True:
            await self._runtime.sleep(
                vary_interval(self._interval_ns, self._runtime.draw("gossip-jitter", self._round))
            )
            self._round += 1
            generation, beat = self._heartbeats[self._name]
            self._heartbeats[self._name] = (generation, beat + 1)
            if self._peers:
                peer = self._peers[self._runtime.draw("gossip-peer", self._round) % len(self._peers)]
                self._send(peer, answer=True)
                # In every round, also contact the peers that seem down, to notice when they are back.
                for suspect in self._peers:
                    if suspect != peer and not self.up(suspect):
                        self._send(suspect, answer=True)

    def _send(self, peer: str, *, answer: bool) -> None:
        self._runtime.net.send(
            peer, messages.encode(messages.Gossip(self._heartbeats, answer, self._node.ring.version))
        )

    def handle_message(self, src: str, message: messages.Gossip) -> None:
        now = self._mono_ns()
        for node, beat in message.heartbeats.items():
            if node in self._heard_ns and beat > self._heartbeats.get(node, (0, -1)):
                self._heartbeats[node] = beat
                self._heard_ns[node] = now
        own = message.heartbeats.get(self._name)
        if own is not None and own > self._heartbeats[self._name]:
            self._node.epochs.overtake_generation(own[0])
        if message.answer:
            self._send(src, answer=False)

    def heard_from(self, src: str) -> bool:
        """Called when a message from `src` arrives. Returns whether `src` seemed down before."""
        now = self._mono_ns()
        silent_ns = now - self._heard_ns.get(src, 0)
        self._heard_ns[src] = now
        if src in self._suspected:
            self._suspected.discard(src)
            return True
        return silent_ns >= self._suspect_ns and src != self._name

    def silent_ns(self, node: str) -> int:
        """Returns the time since this node last heard from `node`."""
        return self._mono_ns() - self._heard_ns.get(node, 0)

    def suspect(self, node: str) -> None:
        """Marks a node as down because it did not answer in time."""
        if node not in self._suspected:
            self._suspected.add(node)
            self._metrics.suspicions += 1

    def up(self, node: str) -> bool:
        if node == self._name:
            return True
        return node not in self._suspected and self.silent_ns(node) < self._suspect_ns

    def view(self) -> dict[str, dict[str, object]]:
        """Returns the peers as `/status` shows them."""
        return {
            peer: {"up": self.up(peer), "heartbeat": list(self._heartbeats.get(peer, (0, 0)))}
            for peer in self._peers
        }
