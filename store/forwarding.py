"""Forwards a write to a primary replica of its key, which then coordinates the write.

A write must not be applied twice. So it is never sent to a second primary replica, because the first one may still carry
it out after a timeout. To avoid such timeouts, a primary replica that has been silent for a while is pinged first. If it
does not answer the ping, the write goes to the next primary replica.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from . import messages
from .api import Problem, Request, encode_error
from .coordinator import Place, Quorum
from .messages import Forward, ForwardDone
from .quorum import Gather, ping

if TYPE_CHECKING:
    from .node import Node


class Forwarding:
    """Forwards writes to primary replicas (`forward`), and carries out the writes that other nodes forward to this
    one (`handle_message`)."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._runtime, self._gossip, self._metrics = node.runtime, node.gossip, node.metrics
        self._sloppy = node.coordinator.sloppy
        self._replica_timeout_ns = node.coordinator.replica_timeout_ns
        self._doubted: set[str] = set()
        """Primary replicas that did not answer a message. They are pinged before a write is forwarded to them."""

    async def forward(self, place: Place, request: Request, quorum: Quorum) -> bytes | Quorum:
        """Forwards a write to a primary replica, and returns the response.

        If no primary replica can be reached, the result depends on the kind of quorum. With sloppy quorums, the caller
        must coordinate the write itself: returns `quorum`, with its timeout reduced to the remaining time. With strict
        quorums, the write is impossible: raises Problem.
        """
        mono_ns = self._runtime.clock.mono_ns
        deadline_ns = mono_ns() + quorum.timeout_ns
        target = await self._reachable(place.primaries, deadline_ns)
        left_ns = max(deadline_ns - mono_ns(), 1)
        if target is None:
            if not self._sloppy:
                raise Problem(503, "no home replica of this key can be reached; nothing was written")
            return msgspec.structs.replace(quorum, timeout_ns=left_ns)
        self._metrics.forwards += 1
        gather = Gather(self._node, 1, left_ns, ForwardDone, (target,))
        self._runtime.net.send(target, messages.encode(Forward(gather.id, request)))
        answers: dict[str, Any] = await gather.future
        if target in answers:
            return answers[target].response
        self._gossip.suspect(target)
        self._doubted.add(target)
        return encode_error(503, f"{target} did not answer in time; the write may still take effect", got=0)

    async def _reachable(self, primaries: tuple[str, ...], deadline_ns: int) -> str | None:
        """Returns a primary replica that has sent a message recently or answers a ping. Returns None if there is none."""
        gossip = self._gossip
        suspects: list[str] = []
        for primary in primaries:
            if not gossip.up(primary):
                suspects.append(primary)
                continue
            # Ping each node in `_doubted`, because it did not answer earlier. A message from such a node proves little:
            # the link may be broken only in the other direction.
            if primary not in self._doubted and gossip.silent_ns(primary) < self._replica_timeout_ns:
                return primary
            if await self._ping((primary,), deadline_ns):
                self._doubted.discard(primary)
                return primary
            self._doubted.add(primary)
            gossip.suspect(primary)
        if self._sloppy or not suspects:
            return None
        # With a strict quorum, fallback nodes can't help. So try the primary replicas that seem down.
        return await self._ping(tuple(suspects), deadline_ns)

    async def _ping(self, primaries: tuple[str, ...], deadline_ns: int) -> str | None:
        left_ns = max(deadline_ns - self._runtime.clock.mono_ns(), 1)
        return await ping(self._node, primaries, min(self._replica_timeout_ns, left_ns))

    def handle_message(self, src: str, message: Forward) -> None:
        """Carries out a write that `src` forwarded, and answers."""
        self._runtime.spawn(self._coordinate(src, message), name="forwarded")

    async def _coordinate(self, src: str, message: Forward) -> None:
        response = await self._node.api.handle(message.request, forwarded=True)
        self._runtime.net.send(src, messages.encode(ForwardDone(message.id, response)))
