"""One write: sends a record to the replicas of a key, and makes sure that each of them gets it eventually.

Theory of operation:

1. Store the record here if this node is a primary replica, and send it to the other primary replicas.
2. If a primary replica seems down, or does not answer within the replica timeout, send the record to the next
   fallback node in the preference list. That node stores the record as a *hint* and delivers it later
   (store/hints.py). This is a sloppy quorum.
3. Answer the client once W primary replicas are served. A primary replica is served once it has stored the record durably,
   or a fallback node has stored a durable hint for it. `pw` counts only primary replicas that confirmed it themselves.
4. Continue after the answer, until the deadline. At the deadline, store a hint on this node for each primary replica that
   is not served.

While a token range moves, W and pw apply to the old and to the new primary replicas separately. See DeCandia et
al. 2007, sections 4.5 and 4.6.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from .messages import WriteDone
from .runtime import Future
from .steps import Counted
from .timing import when

if TYPE_CHECKING:
    from .coordinator import Coordinator, Quorum


class Write:
    def __init__(
        self, coordinator: Coordinator, key: bytes, record: bytes, quorum: Quorum, *, again: bool = False
    ) -> None:
        """`again` is true if this record has been written before and is now sent to more nodes."""
        self._c = c = coordinator
        self._key = key
        self._record = record
        self._quorum = quorum
        node = c.config.node
        place = c.place(key)
        # `own` is a future that is set once this node's copy is durable. It is None if the copy is already durable, or
        # if this node keeps no copy.
        own: Future | None = None
        if place.holds:
            own = c.replica.join(key, record) if again else c.replica.store(key, record)
        self.ring = c.ring.version
        """The version of the ring that this write uses."""
        self._groups = place.groups
        self._primaries = place.holders
        self._fallbacks: Iterator[str] = iter(place.fallbacks)
        self._skipped: list[str] = []
        """Fallback nodes that were not asked because they seemed down. They are tried last."""
        self._fallback_for: dict[str, str] = {}
        """Maps each fallback node to the primary replica for which it stores a hint."""
        self._own_hints: set[str] = set()
        """Primary replicas for which this node stores a hint because no fallback node is left."""
        self._confirmed: set[str] = set()
        """Nodes that have durably stored the record, either for themselves or as a hint."""
        self._served: set[str] = set()
        """Primary replicas that count towards W. They have the record, or a fallback node has a hint for them."""
        self._covered: set[str] = set()
        """Primary replicas that have the record, or that will get it through a durable hint."""
        self._primaries_confirmed = 0
        """The number of primary replicas in `_confirmed`."""
        self._deadline_ns = c.runtime.clock.mono_ns() + quorum.timeout_ns
        self.future = c.runtime.future()
        """A future that completes with None once the quorum is reached. It fails with QuorumFailed if there is no quorum
        in time.
        """
        self._asked: set[str] = set()
        self._id = c.calls.open(self._on_answer, WriteDone, self._asked)
        self._closed = False
        c.eras.begin(key)
        self._timer = c.runtime.call_later(min(c.replica_timeout_ns, quorum.timeout_ns), self._timed_out)
        self._send_to_primaries()
        if place.holds:
            when(own, self._confirm, node, node)

    def _send_to_primaries(self) -> None:
        """Sends the record to the primary replicas, and to fallback nodes for those that seem down."""
        c, node = self._c, self._c.config.node
        down = [
            primary
            for primary in self._primaries
            if primary != node and c.sloppy and not c.gossip.up(primary)
        ]
        # With `pw`, primary replicas themselves must confirm. So send the record even to primary replicas that seem down.
        direct = [
            primary
            for primary in self._primaries
            if primary != node and (primary not in down or self._quorum.primaries)
        ]
        if direct:
            self._asked.update(direct)
            frame = c.eras.write(self._id, self._key, self._record, ring=self.ring)
            for primary in direct:
                c.runtime.net.send(primary, frame)
        for primary in down:
            self._use_fallback(primary)

    def _on_answer(self, src: str, message: WriteDone) -> None:
        self._confirm(src, self._fallback_for.get(src, src))

    def _confirm(self, node: str, primary: str) -> None:
        """Called when `node` has durably stored the record, either for itself or as a hint for `primary`."""
        confirmed = self._confirmed
        if node not in confirmed:
            confirmed.add(node)
            self._primaries_confirmed += node in self._primaries
        self._served.add(primary)
        self._covered.add(primary)
        quorum = self._quorum
        if not self.future.done():
            responders, primaries = self._count()
            if responders >= quorum.responders and primaries >= quorum.primaries:
                self.future.set_result(None)
                self._c.runtime.note(
                    Counted(
                        self._key,
                        self._record,
                        self._id,
                        sorted(confirmed),
                        quorum.responders,
                        self._primaries,
                    )
                )
        self._close_if_covered()

    def _count(self) -> tuple[int, int]:
        """Returns how many nodes count towards W, and how many towards pw.

        While the range moves, counts the old and the new primary replicas separately, and returns the lower counts.
        """
        if not self._groups:
            return len(self._served), self._primaries_confirmed
        return (
            min(sum(primary in self._served for primary in group) for group in self._groups),
            min(sum(primary in self._confirmed for primary in group) for group in self._groups),
        )

    def has_moved(self) -> bool:
        """Returns whether the nodes that store the key have changed since this write began."""
        place = self._c.place(self._key)
        return (place.holders, place.groups) != (self._primaries, self._groups)

    def _close_if_covered(self) -> None:
        if len(self._covered) == len(self._primaries) and self.future.done():
            self._close()

    def _close(self) -> None:
        if not self._closed:
            self._closed = True
            self._timer.cancel()
            self._c.calls.close(self._id)
            self._c.eras.end(self._key)

    def _use_fallback(self, primary: str) -> None:
        """Stores a hint for `primary` on the next fallback node, or on this node if it is a fallback node itself."""
        c = self._c
        node = c.config.node
        if node not in self._primaries and node not in self._fallback_for:
            self._fallback_for[node] = primary
            when(c.hints.store(primary, self._key, self._record), self._confirm, node, primary)
            return
        for fallback in self._fallbacks:
            if fallback == node:
                continue
            if c.gossip.up(fallback):
                self._send_hint(fallback, primary)
                return
            self._skipped.append(fallback)
        self._keep_hint(primary)
        # No further fallback node seems to be up. But a node that seems down may be up, so try `primary` itself and one of
        # the skipped fallback nodes.
        if primary not in self._asked:
            self._asked.add(primary)
            c.runtime.net.send(primary, c.eras.write(self._id, self._key, self._record, ring=self.ring))
        if self._skipped:
            self._send_hint(self._skipped.pop(0), primary)

    def _send_hint(self, fallback: str, primary: str) -> None:
        self._fallback_for[fallback] = primary
        self._asked.add(fallback)
        frame = self._c.eras.write(self._id, self._key, self._record, primary, self.ring)
        self._c.runtime.net.send(fallback, frame)

    def _keep_hint(self, primary: str) -> None:
        """Stores a hint on this node, as a last resort.

        The hint does not count towards W, because this node's own copy may already count.
        """
        if primary not in self._own_hints:
            self._own_hints.add(primary)
            when(self._c.hints.store(primary, self._key, self._record), self._kept_hint, primary)

    def _kept_hint(self, primary: str) -> None:
        self._covered.add(primary)
        self._close_if_covered()

    def _timed_out(self) -> None:
        """After the replica timeout, uses fallback nodes. At the deadline, gives up and stores the missing hints
        on this node."""
        c = self._c
        now = c.runtime.clock.mono_ns()
        over = now >= self._deadline_ns
        uncovered = [primary for primary in self._primaries if primary not in self._covered]
        fallbacks = {primary: fallback for fallback, primary in self._fallback_for.items()}
        for primary in uncovered:
            silent = fallbacks.get(primary, primary)
            if silent != c.config.node:
                c.gossip.suspect(silent)
            if c.sloppy:
                (self._keep_hint if over else self._use_fallback)(primary)
        if over and not self.future.done():
            self.future.set_exception(c.count_failure("put", self._quorum, *self._count()))
        if over or (self.future.done() and not c.sloppy):
            self._close()
        else:
            wait = min(c.replica_timeout_ns, max(self._deadline_ns - now, 1))
            self._timer = c.runtime.call_later(wait, self._timed_out)
