"""Eras let a node refuse messages that were sent before a tombstone was removed (docs/decisions/tombstones.md).

Without eras, a delayed write could bring a deleted key back after the tombstone was removed.

Each token range has an era: a durable counter that only goes up. Every `Write` contains the sender's era, and a node
in a later era refuses it. Every `Read` also contains an era, which the receiver enters before it answers. Before a
tombstone is removed (store/reaper.py), all nodes must enter a new era. At that moment, each node must also confirm that
it has no unfinished write of the key. After all nodes have confirmed this, no older copy can arrive anywhere.

What a node does with a message from era q depends on its own era:

    message   q is earlier           q is the same      q is later
    -------   --------------------   ----------------   --------------------------
    Write     refuse                 store              store
    Refused   send the write again   send it again      enter q, then send again
    Read      answer                 answer             enter q, then answer
    ReapAsk   disagree               disagree           enter q, then agree
    Reap      remove tombstones      remove tombstones  keep tombstones

In the last case (`Reap` from a later era), the node agreed to the removal earlier but has lost this information,
because its disk was restored from an old copy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from . import messages
from .log import ERA
from .replica import pack_payload, unpack_payload
from .ring import token
from .runtime import Future
from .timing import when

if TYPE_CHECKING:
    from .node import Node


class Eras:
    """The eras of this node, and the keys of its open requests."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._net, self._log = node.runtime.net, node.log
        self._calls, self._metrics = node.calls, node.metrics
        self._token_ranges = token_ranges = node.config.token_ranges
        self.floors = [0] * token_ranges
        """The current era of each token range. Messages from earlier eras are refused."""
        self.stamps = [0] * token_ranges
        """The last durable era of each token range. Only durable eras are sent to other nodes."""
        self._rising: dict[int, Future] = {}
        self._open: Counter[bytes] = Counter()
        """Number of open requests by key."""

    def restore(self, payload: bytes) -> None:
        """Restores an ERA payload from the log."""
        token_range, era = (int.from_bytes(part, "big") for part in unpack_payload(payload))
        if era > self.stamps[token_range]:
            self.floors[token_range] = self.stamps[token_range] = era

    def payloads(self) -> Iterator[bytes]:
        """Returns the log payloads with the current eras of all token ranges."""
        return (_payload(token_range, era) for token_range, era in enumerate(self.floors) if era)

    def raise_to(self, token_range: int, era: int) -> Future:
        """Enters an era. Returns a future that is set once the new era is durable."""
        if era > self.floors[token_range]:
            self.floors[token_range] = era
            durable = self._rising[token_range] = self._log.append(_payload(token_range, era))
            when(durable, self._risen, token_range, era)
        return self._rising[token_range]

    def _risen(self, token_range: int, era: int) -> None:
        self.stamps[token_range] = max(era, self.stamps[token_range])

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
        """Returns the era to send with these (key, record) pairs. All pairs must belong to the same token range."""
        return self.stamps[token(items[0][0]) * self._token_ranges >> 64] if items else 0

    def overtook(self, era: int, items: Sequence[tuple[bytes, bytes]]) -> int:
        """Returns 0 if this node may store (key, record) pairs that were sent in `era`.

        Otherwise, returns this node's later era.
        """
        floor = self.floors[token(items[0][0]) * self._token_ranges >> 64] if items else 0
        if era >= floor:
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
        """Refuses a write that was sent in an earlier era: sends it back to `src`. Returns whether it was refused."""
        floor = self.floors[token(message.key) * self._token_ranges >> 64]
        if message.era >= floor:
            return False
        self._metrics.stale_writes_refused += 1
        back = messages.Refused(
            message.id, message.key, message.record, message.hint_for, floor, message.ring
        )
        self._net.send(src, messages.encode(back))
        return True

    def ahead(self, key: bytes, era: int) -> Future | None:
        """Like `reach`, but takes a key instead of its token range."""
        return self.reach(token(key) * self._token_ranges >> 64, era)

    def reach(self, token_range: int, era: int) -> Future | None:
        """Enters an era, unless this node has already done so. Returns a future that is set once the era is
        durable, or None if it already is."""
        return None if era <= self.stamps[token_range] else self.raise_to(token_range, era)

    def handle_refusal(
        self, src: str, message: messages.Refused, outstanding: Callable[[bytes], bool]
    ) -> None:
        """Handles a write that `src` refused because `src` is in a later era.

        Enters this era too. Then sends the write again, if its request is still open.
        """
        token_range = token(message.key) * self._token_ranges >> 64
        when(self.reach(token_range, message.era), self._send_again, src, message, outstanding)

    def _send_again(self, src: str, message: messages.Refused, outstanding: Callable[[bytes], bool]) -> None:
        if message.id in self._calls and outstanding(message.key):
            frame = self.write(message.id, message.key, message.record, message.hint_for, message.ring)
            self._net.send(src, frame)


def _payload(token_range: int, era: int) -> bytes:
    return pack_payload(ERA, token_range.to_bytes(4, "big"), era.to_bytes(8, "big"))
