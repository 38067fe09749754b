"""Chooses this node's actor ids, which identify its writes in vector clocks.

Two writes must never get the same dot (actor, counter), or replicas would confuse the two writes. After a restart, a
node may have lost its latest counters. So it never continues a counter from before the restart, but uses new actor ids.

An actor id consists of 40 random bits, drawn at the node's start, and a 24-bit number. A running node also uses a new
actor id for a key if it may have lost its latest counter for that key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from .knobs import Knob
from .log import LIFE
from .replica import pack_payload, unpack_payload
from .versions import Entry

if TYPE_CHECKING:
    from .node import Node

EPOCH_BITS: Annotated[int, Knob(1, 24)] = 24
LIFE_BITS = 40
RETIRED_MAX: Annotated[int, Knob(1, 100_000)] = 100_000
"""Maximum number of retired actor ids to remember."""
GENERATION_MAX = (1 << 53) - 2
"""The highest generation that a node accepts from a peer. The node continues with the next higher number, which must
also fit into a message."""


class Epochs:
    def __init__(self, node: Node) -> None:
        self._runtime, self._log, self._gossip = node.runtime, node.log, node.gossip
        self._life = 0
        self._lives: set[int] = set()
        """The random 40-bit prefixes of this node's current actor ids."""
        self._retired: set[int] = set()
        """Actor ids that this node must not use for further writes."""
        self._next = 0
        self._drawn = 0
        self.generation = 0
        """The number of times that this node has started, according to its disk and its peers."""

    def restore(self, payload: bytes) -> None:
        """Restores a LIFE payload from the log."""
        self.generation = max(self.generation, int.from_bytes(unpack_payload(payload)[0], "big"))

    def payload(self) -> bytes:
        return pack_payload(LIFE, self.generation.to_bytes(8, "big"))

    async def start(self) -> None:
        """Begins a new generation, and waits until its number is stored durably."""
        self._draw_life()
        self.generation += 1
        await self._log.append(self.payload())

    def overtake_generation(self, generation: int) -> None:
        """Begins a new generation, because a peer remembers a later generation of this node than the node itself does.

        This happens when the node's disk has lost data.
        """
        if generation > GENERATION_MAX:
            return
        self.generation = generation + 1
        self._log.append(self.payload())
        self._gossip.begin(self.generation)

    def _draw_life(self) -> None:
        self._drawn += 1
        self._life = self._runtime.draw("life", self._drawn) >> (64 - LIFE_BITS)
        self._lives.add(self._life)
        self._next = 0

    def actor(self, clock: tuple[Entry, ...], context: dict[int, int]) -> int:
        """Returns the actor id for the next write to a key that has this clock.

        The caller must store the new record before its next `await`. If another write came in between, both writes
        could get the same (actor, counter).
        """
        for actor, counter, _ in reversed(clock):
            ours = actor >> EPOCH_BITS in self._lives and actor not in self._retired
            if ours and context.get(actor, 0) <= counter:
                return actor
        return self.fresh()

    def retire(self, clock: tuple[Entry, ...]) -> None:
        """Stops using the actor ids in a clock that is about to be deleted.

        If one of these ids were used again, two writes could get the same (actor, counter).
        """
        self._retired.update(actor for actor, _, _ in clock if actor >> EPOCH_BITS in self._lives)
        if len(self._retired) > RETIRED_MAX:
            # Forget the retired actor ids. The new random prefix ensures that none of them is used again.
            self._retired.clear()
            self._lives.clear()
            self._draw_life()

    def fresh(self) -> int:
        """Returns a new actor id."""
        if self._next >> EPOCH_BITS:
            self._draw_life()
        self._next += 1
        return (self._life << EPOCH_BITS) | (self._next - 1)

    @property
    def life(self) -> int:
        """The actor id for writes to `lww` buckets."""
        return self._life << EPOCH_BITS
