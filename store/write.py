"""One write: sends a record to the replicas of a key, and makes sure that each of them gets it eventually.

Theory of operation:

1. Store the record here if this node is a home replica, and send it to the other home replicas.
2. If a home replica seems down, or does not answer within the replica timeout, send the record to the next
   fallback node in the preference list. That node stores the record as a *hint* and delivers it later
   (store/hints.py). This is a sloppy quorum.
3. Answer the client once W home replicas are served. A home replica is served once it has stored the record durably,
   or a fallback node has stored a durable hint for it. `pw` counts only home replicas that confirmed it themselves.
4. Continue after the answer, until the deadline. At the deadline, store a hint on this node for each home replica that
   is not served.

While a token range moves, W and pw apply to the old and to the new home replicas separately. See DeCandia et
al. 2007, sections 4.5 and 4.6.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from sunder.store.messages import WriteDone
from sunder.store.runtime import Future
from sunder.store.timing import when

if TYPE_CHECKING:
    from sunder.store.coordinator import Coordinator, Quorum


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
        self._homes = place.holders
        self._fallbacks: Iterator[str] = iter(place.fallbacks)
        self._skipped: list[str] = []
        """Fallback nodes that were not asked because they seemed down. They are tried last."""
        self._fallback_for: dict[str, str] = {}
        """Maps each fallback node to the home replica for which it stores a hint."""
        self._own_hints: set[str] = set()
        """Home replicas for which this node stores a hint because no fallback node is left."""
        self._confirmed: set[str] = set()
        """Nodes that have durably stored the record, either for themselves or as a hint."""
        self._served: set[str] = set()
        """Home replicas that count towards W. They have the record, or a fallback node has a hint for them."""
        self._covered: set[str] = set()
        """Home replicas that have the record, or that will get it through a durable hint."""
        self._primaries = 0
        """The number of home replicas in `_confirmed`."""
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
        self._send_to_homes()
        if place.holds:
            when(own, self._confirm, node, node)

    def _send_to_homes(self) -> None:
        """Sends the record to the home replicas, and to fallback nodes for those that seem down."""
        c, node = self._c, self._c.config.node
        down = [home for home in self._homes if home != node and c.sloppy and not c.gossip.up(home)]
        # With `pw`, home replicas themselves must confirm. So send the record even to home replicas that seem down.
        direct = [
            home for home in self._homes if home != node and (home not in down or self._quorum.primaries)
        ]
        if direct:
            self._asked.update(direct)
            frame = c.eras.write(self._id, self._key, self._record, ring=self.ring)
            for home in direct:
                c.runtime.net.send(home, frame)
        for home in down:
            self._use_fallback(home)

    def _on_answer(self, src: str, message: WriteDone) -> None:
        self._confirm(src, self._fallback_for.get(src, src))

    def _confirm(self, node: str, home: str) -> None:
        """Called when `node` has durably stored the record, either for itself or as a hint for `home`."""
        confirmed = self._confirmed
        if node not in confirmed:
            confirmed.add(node)
            self._primaries += node in self._homes
        self._served.add(home)
        self._covered.add(home)
        quorum = self._quorum
        if not self.future.done():
            responders, primaries = self._count()
            if responders >= quorum.responders and primaries >= quorum.primaries:
                self.future.set_result(None)
        self._close_if_covered()

    def _count(self) -> tuple[int, int]:
        """Returns how many nodes count towards W, and how many towards pw.

        While the range moves, counts the old and the new home replicas separately, and returns the lower counts.
        """
        if not self._groups:
            return len(self._served), self._primaries
        return (
            min(sum(home in self._served for home in group) for group in self._groups),
            min(sum(home in self._confirmed for home in group) for group in self._groups),
        )

    def has_moved(self) -> bool:
        """Returns whether the nodes that store the key have changed since this write began."""
        place = self._c.place(self._key)
        return (place.holders, place.groups) != (self._homes, self._groups)

    def _close_if_covered(self) -> None:
        if len(self._covered) == len(self._homes) and self.future.done():
            self._close()

    def _close(self) -> None:
        if not self._closed:
            self._closed = True
            self._timer.cancel()
            self._c.calls.close(self._id)
            self._c.eras.end(self._key)

    def _use_fallback(self, home: str) -> None:
        """Stores a hint for `home` on the next fallback node, or on this node if it is a fallback node itself."""
        c = self._c
        node = c.config.node
        if node not in self._homes and node not in self._fallback_for:
            self._fallback_for[node] = home
            when(c.hints.store(home, self._key, self._record), self._confirm, node, home)
            return
        for fallback in self._fallbacks:
            if fallback == node:
                continue
            if c.gossip.up(fallback):
                self._send_hint(fallback, home)
                return
            self._skipped.append(fallback)
        self._keep_hint(home)
        # No further fallback node seems to be up. But a node that seems down may be up, so try `home` itself and one of
        # the skipped fallback nodes.
        if home not in self._asked:
            self._asked.add(home)
            c.runtime.net.send(home, c.eras.write(self._id, self._key, self._record, ring=self.ring))
        if self._skipped:
            self._send_hint(self._skipped.pop(0), home)

    def _send_hint(self, fallback: str, home: str) -> None:
        self._fallback_for[fallback] = home
        self._asked.add(fallback)
        frame = self._c.eras.write(self._id, self._key, self._record, home, self.ring)
        self._c.runtime.net.send(fallback, frame)

    def _keep_hint(self, home: str) -> None:
        """Stores a hint on this node, as a last resort.

        The hint does not count towards W, because this node's own copy may already count.
        """
        if home not in self._own_hints:
            self._own_hints.add(home)
            when(self._c.hints.store(home, self._key, self._record), self._kept_hint, home)

    def _kept_hint(self, home: str) -> None:
        self._covered.add(home)
        self._close_if_covered()

    def _timed_out(self) -> None:
        """After the replica timeout, uses fallback nodes. At the deadline, gives up and stores the missing hints
        on this node."""
        c = self._c
        now = c.runtime.clock.mono_ns()
        over = now >= self._deadline_ns
        uncovered = [home for home in self._homes if home not in self._covered]
        fallbacks = {home: fallback for fallback, home in self._fallback_for.items()}
        for home in uncovered:
            silent = fallbacks.get(home, home)
            if silent != c.config.node:
                c.gossip.suspect(silent)
            if c.sloppy:
                (self._keep_hint if over else self._use_fallback)(home)
        if over and not self.future.done():
            self.future.set_exception(c.count_failure("put", self._quorum, *self._count()))
        if over or (self.future.done() and not c.sloppy):
            self._close()
        else:
            wait = min(c.replica_timeout_ns, max(self._deadline_ns - now, 1))
            self._timer = c.runtime.call_later(wait, self._timed_out)
