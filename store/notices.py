"""Keeps a list of problems that an operator should fix. The log, `/status` and the metrics show it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .node import Node

REPEAT_NS = 10_000_000_000
"""Minimum time between two log lines about refused messages of the same peer."""


class Notices:
    """The peers and messages that this node refused."""

    def __init__(self, node: Node) -> None:
        self._runtime, self._metrics = node.runtime, node.metrics
        self.peers: dict[str, str] = {}
        """Maps each refused peer to the reason."""
        self._messages: dict[str, str] = {}
        self._logged_ns: dict[str, int] = {}

    def peer(self, peer: str, why: str) -> None:
        """Stores the reason why a connection with a peer was refused. After an accepted connection, `why` is "", which
        removes the earlier reason."""
        if not why:
            self.peers.pop(peer, None)
        elif self.peers.get(peer) != why:
            self.peers[peer] = why
            self._runtime.log(
                f"refused the connection with {peer}: {why}; correct the configuration of one of the two nodes"
            )

    def message(self, peer: str, why: str) -> None:
        """Stores the reason why one message of a peer was refused. The peer's other messages are still accepted."""
        self._metrics.messages_refused += 1
        self._messages[peer] = why
        now_ns = self._runtime.clock.mono_ns()
        if now_ns - self._logged_ns.get(peer, -REPEAT_NS) >= REPEAT_NS:
            self._logged_ns[peer] = now_ns
            self._runtime.log(f"refused a message from {peer}: {why}")

    def view(self) -> dict[str, object]:
        """Returns the notices as `/status` shows them: each peer, with the reason."""
        return {"peers_refused": self.peers, "messages_refused": self._messages}
