"""The requesting side of anti-entropy: compares a token range with a peer, and repairs both replicas.

store/exchange.py describes the messages. A `Reconciliation` descends in both Merkle trees to the tree nodes
that differ, waits for writes in progress, and then exchanges the missing records.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from . import messages
from .exchange import (
    DIGEST_BYTES,
    FIRST_BITS,
    HASH_BYTES,
    SHIFTS,
    Exchange,
    Failed,
    descendants,
    gaps,
    numbers,
    part,
)
from .knobs import Knob
from .pages import pages

CONFIRM_NS: Annotated[int, Knob(1_000_000, 500_000_000)] = 100_000_000
"""Pause before differences are compared again, so that writes in progress can arrive."""

CONFIRMATIONS_MAX = 3
"""The maximum number of times that a difference is checked again."""

DIRECT_MAX: Annotated[int, Knob(0, 16)] = 16
"""The maximum number of entries that are compared directly, without searching the tree."""

PER_NODE: Annotated[int, Knob(1, 4)] = 4
"""The approximate number of entries in a tree node at which the search stops."""

STEP_BITS: Annotated[int, Knob(1, 4)] = 2
"""The number of tree levels that the search descends with each message. The first message descends `FIRST_BITS` levels
instead."""
NODES_MAX: Annotated[int, Knob(2, 4_096)] = 4_096
"""Maximum number of tree nodes in one message."""
ENTRIES_MAX: Annotated[int, Knob(2, 16_384)] = 16_384
"""Maximum number of entries in one message, unless a single tree node has more."""


async def reconcile(x: Exchange, peer: str, token_range: int, their_depth: int, their_keys: int) -> bool:
    """Repairs a token range whose Merkle root differs from the peer's.

    Returns True if all differences were repaired durably.
    """
    x.counters.differing += 1
    try:
        return await Reconciliation(x, peer, token_range).run(their_depth, their_keys)
    except (Failed, ValueError):
        return False


class Reconciliation:
    """Repairs one token range together with one peer. All methods raise Failed or ValueError if the repair can't
    continue."""

    def __init__(self, exchange: Exchange, peer: str, token_range: int) -> None:
        self._x = exchange
        self._peer = peer
        self._token_range = token_range
        self._held = exchange.replica.ranges[token_range]
        self._shift = SHIFTS[exchange.counters.differing % len(SHIFTS)]
        """Selects the bits of each hash that are compared. The next exchange compares other bits, so that it finds
        differences that a collision hides from this one."""

    async def run(self, their_depth: int, their_keys: int) -> bool:
        if not their_keys:
            return await self._give(list(self._held.records))
        depth, nodes = await self._descend(their_depth, their_keys)
        nodes = await self._confirm(depth, nodes)
        return not nodes or await self._repair(depth, nodes)

    async def _descend(self, their_depth: int, their_keys: int) -> tuple[int, list[int]]:
        """Finds the tree nodes that differ. Returns their depth and their numbers."""
        keys = len(self._held.records)
        if keys <= DIRECT_MAX:
            return 0, [0]
        enough = (max(keys, their_keys) // PER_NODE).bit_length()
        goal = min(self._held.ensure_tree().depth, their_depth, enough)
        depth, nodes = 0, [0]
        while depth < goal and nodes:
            bits = min(STEP_BITS if depth else FIRST_BITS, goal - depth)
            nodes = await self._compare(depth, bits, nodes)
            depth += bits
        return depth, nodes

    async def _confirm(self, depth: int, nodes: list[int]) -> list[int]:
        """Compares these tree nodes again after a pause. Repeats this until no more differences disappear.

        Returns the nodes that still differ.
        """
        for _ in range(CONFIRMATIONS_MAX):
            before = len(nodes)
            if before:
                await self._x.runtime.sleep(CONFIRM_NS)
                nodes = await self._compare(depth, 0, nodes)
            if len(nodes) == before:
                break
        return nodes

    async def _compare(self, depth: int, bits: int, nodes: list[int]) -> list[int]:
        """Compares the descendants that are `bits` levels below the given tree nodes. Returns those that differ."""
        differing: list[int] = []
        for begin in range(0, len(nodes), NODES_MAX):
            page = nodes[begin : begin + NODES_MAX]
            tree = self._held.ensure_tree()
            if depth + bits > tree.depth:
                raise Failed
            level = tree.fold(depth + bits)
            below = descendants(page, bits)
            hashes = b"".join([part(level[n], self._shift, HASH_BYTES) for n in below])
            question = messages.Compare(0, self._token_range, depth, bits, self._shift, gaps(page), hashes)
            answer = await self._x.ask(self._peer, question, messages.CompareDone)
            if answer.differing is None:
                raise Failed
            differing += [below[i] for i in numbers(answer.differing, len(below))]
        return differing

    async def _repair(self, depth: int, nodes: list[int]) -> bool:
        """Exchanges the records that differ in these tree nodes. Returns True if all of them could be sent."""
        held = self._held
        # If the peer's tree is shallow, each of its nodes has too many entries for one message. So use deeper nodes
        # instead.
        finer = max(
            0, min(held.ensure_tree().depth, depth + (len(held.records) >> depth).bit_length() - 3) - depth
        )
        depth += finer
        nodes = descendants(nodes, finer)
        found = await self._x.scan(held, depth, set(nodes))
        complete = True
        split = pages(nodes, lambda node: len(found.get(node, ())), ENTRIES_MAX, NODES_MAX)
        for page in split:
            entries = [entry for n in page for entry in found.get(n, ())]
            question = messages.Entries(
                id=0,
                token_range=self._token_range,
                depth=depth,
                shift=self._shift,
                nodes=gaps(page),
                counts=tuple([len(found.get(n, ())) for n in page]),
                digests=b"".join([part(hash, self._shift, DIGEST_BYTES) for hash, _ in entries]),
                era=self._x.eras.floors[self._token_range],
            )
            answer = await self._x.ask(self._peer, question, messages.EntriesDone)
            session = answer.id
            received = await self._take(answer)
            wanted = numbers(answer.wanted, len(entries))
            while answer.left:
                answer = await self._x.ask(self._peer, messages.More(0, session), messages.EntriesDone)
                received |= await self._take(answer)
            # Don't send a received record back, unless this node has added something to it.
            give = [entries[i][1] for i in wanted if entries[i][1] not in received]
            merged = [key for key, record in received.items() if self._x.replica.load(key) != record]
            complete = await self._give(give + merged) and complete
        return complete

    async def _take(self, answer: messages.EntriesDone) -> dict[bytes, bytes]:
        """Stores the records that the peer sent, and returns them."""
        if answer.left < 0 or await self._x.join(answer.items, answer.era, ("EntriesDone", self._peer)):
            raise Failed
        return dict(answer.items)

    async def _give(self, keys: Sequence[bytes]) -> bool:
        """Sends records to the peer. Returns whether the peer stored all of them."""
        rest = list(dict.fromkeys(keys))[::-1]
        while rest:
            items = self._x.next_page(rest)
            if items:
                repair = messages.Repair(0, items, self._x.eras.stamp(items))
                await self._x.settle()
                done = await self._x.ask(self._peer, repair, messages.RepairDone)
                if done.era:
                    # The peer is in a later era. Enter that era too, so that the next exchange can succeed.
                    await self._x.enter(self._token_range, done.era)
                    return False
        return True
