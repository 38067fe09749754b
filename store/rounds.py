"""Rounds let a node refuse messages that were sent before a tombstone was removed (docs/decisions/009).

Without rounds, a delayed write could bring a deleted key back after the tombstone was removed.

Each token range has a round: a durable counter that only goes up. Every `Write` contains the sender's round, and a node
in a later round refuses it. Every `Read` also contains a round, which the receiver enters before it answers. Before a
tombstone is removed (store/reaper.py), all nodes must enter a new round. At that moment, each node must also confirm that
it has no unfinished write of the key. After all nodes have confirmed this, no older copy can arrive anywhere.

What a node does with a message from round q depends on its own round:

    message   q is earlier           q is the same      q is later
    -------   --------------------   ----------------   --------------------------
    Write     refuse                 store              store
    Refused   send the write again   send it again      enter q, then send again
    Read      answer                 answer             enter q, then answer
    ReapAsk   disagree               disagree           enter q, then agree
    Reap      remove tombstones      remove tombstones  keep tombstones

In the last case (`Reap` from a later round), the node agreed to the removal earlier but has lost this information,
because its disk was restored from an old copy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from sunder.store import messages
from sunder.store.log import ROUND
from sunder.store.replica import pack_payload, unpack_payload
from sunder.store.ring import token
from sunder.store.runtime import Future
from sunder.store.timing import when

if TYPE_CHECKING:
    from sunder.store.node import Node


class Rounds:
    """The rounds of this node, and the keys of its open requests."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._net, self._log = node.runtime.net, node.log
        self._calls, self._metrics = node.calls, node.metrics
        self._token_ranges = token_ranges = node.config.token_ranges
        self.floors = [0] * token_ranges
        """The current round of each token range. Messages from earlier rounds are refused."""
        self.stamps = [0] * token_ranges
        """The last durable round of each token range. Only durable rounds are sent to other nodes."""
        self._rising: dict[int, Future] = {}
        self._open: Counter[bytes] = Counter()
        """Number of open requests by key."""

    def restore(self, payload: bytes) -> None:
        """Restores a ROUND payload from the log."""
        token_range, round = (int.from_bytes(part, "big") for part in unpack_payload(payload))
        if round > self.stamps[token_range]:
            self.floors[token_range] = self.stamps[token_range] = round

    def payloads(self) -> Iterator[bytes]:
        """Returns the log payloads with the current rounds of all token ranges."""
        return (_payload(token_range, round) for token_range, round in enumerate(self.floors) if round)

    def raise_to(self, token_range: int, round: int) -> Future:
        """Enters a round. Returns a future that is set once the new round is durable."""
        if round > self.floors[token_range]:
            self.floors[token_range] = round
            durable = self._rising[token_range] = self._log.append(_payload(token_range, round))
            when(durable, self._risen, token_range, round)
        return self._rising[token_range]

    def _risen(self, token_range: int, round: int) -> None:
        self.stamps[token_range] = max(round, self.stamps[token_range])

    def write(self, id: int, key: bytes, record: bytes, hint_for: str = "", ring: int | None = None) -> bytes:
        """Encodes a Write message. `ring` is the version of the ring, by default the current one."""
        stamp = self.stamps[token(key) * self._token_ranges >> 64]
        ring = self._node.ring.version if ring is None else ring
        return messages.encode(messages.Write(id, key, record, hint_for, stamp, ring))

    def read(self, id: int, key: bytes, ring: int) -> bytes:
        """Encodes a Read message."""
        floor = self.floors[token(key) * self._token_ranges >> 64]
        return messages.encode(messages.Read(id, key, floor, ring))

    def stamp(self, items: Sequence[tuple[bytes, bytes]]) -> int:
        """Returns the round to send with these (key, record) pairs. All pairs must belong to the same token range."""
        return self.stamps[token(items[0][0]) * self._token_ranges >> 64] if items else 0

    def overtook(self, round: int, items: Sequence[tuple[bytes, bytes]]) -> int:
        """Returns 0 if this node may store (key, record) pairs that were sent in `round`.

        Otherwise, returns this node's later round.
        """
        floor = self.floors[token(items[0][0]) * self._token_ranges >> 64] if items else 0
        if round >= floor:
            return 0
        self._metrics.stale_writes_refused += 1
        return floor

    def begin(self, key: bytes) -> None:
        """Called when this node opens a request for the key. Tombstones of the key are not removed until `end` is
        called."""
        self._open[key] += 1

    def end(self, key: bytes) -> None:
        """Called when this node closes a request for the key."""
        self._open[key] -= 1
        if not self._open[key]:
            del self._open[key]

    def outstanding(self, key: bytes) -> bool:
        """Returns whether this node has an open request for the key."""
        return key in self._open

    def refuses(self, src: str, message: messages.Write) -> bool:
        """Refuses a write that was sent in an earlier round: sends it back to `src`. Returns whether it was refused."""
        floor = self.floors[token(message.key) * self._token_ranges >> 64]
        if message.round >= floor:
            return False
        self._metrics.stale_writes_refused += 1
        back = messages.Refused(
            message.id, message.key, message.record, message.hint_for, floor, message.ring
        )
        self._net.send(src, messages.encode(back))
        return True

    def ahead(self, key: bytes, round: int) -> Future | None:
        """Like `reach`, but takes a key instead of its token range."""
        return self.reach(token(key) * self._token_ranges >> 64, round)

    def reach(self, token_range: int, round: int) -> Future | None:
        """Enters a round, unless this node has already done so. Returns a future that is set once the round is
        durable, or None if it already is."""
        return None if round <= self.stamps[token_range] else self.raise_to(token_range, round)

    def handle_refusal(
        self, src: str, message: messages.Refused, outstanding: Callable[[bytes], bool]
    ) -> None:
        """Handles a write that `src` refused because `src` is in a later round.

        Enters this round too. Then sends the write again, if its request is still open.
        """
        token_range = token(message.key) * self._token_ranges >> 64
        when(self.reach(token_range, message.round), self._send_again, src, message, outstanding)

    def _send_again(self, src: str, message: messages.Refused, outstanding: Callable[[bytes], bool]) -> None:
        if message.id in self._calls and outstanding(message.key):
            frame = self.write(message.id, message.key, message.record, message.hint_for, message.ring)
            self._net.send(src, frame)


def _payload(token_range: int, round: int) -> bytes:
    return pack_payload(ROUND, token_range.to_bytes(4, "big"), round.to_bytes(8, "big"))
