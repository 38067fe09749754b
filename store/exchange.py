"""Anti-entropy between two replicas of a token range: find the records that differ, and repair both sides.

Theory of operation. Both nodes have a Merkle tree of the range (store/merkle.py). The requesting node drives the
exchange (store/reconcile.py). This file contains the side of the answering node. The messages are:

    Roots -> RootsDone         Which token ranges differ at all?
    Compare -> CompareDone     Which children of these tree nodes differ? Repeated level by level.
    Compare -> CompareDone     Once more after a pause: differences caused by writes in progress disappear.
    Entries -> EntriesDone     The requesting node lists its entries in the tree nodes that differ. The answering node
                               sends the records that are missing from this list, and says which listed ones it lacks.
    Repair -> RepairDone       The requesting node sends the records that the answering node lacks.

If a node fails, the exchange ends. Finished repairs remain, and a later exchange repairs the other differences.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import msgspec

from . import messages
from .knobs import Knob
from .merkle import WHOLE, TokenRange
from .quorum import Gather
from .ring import token
from .runtime import Future, Runtime
from .steps import Source
from .timing import when

if TYPE_CHECKING:
    from .node import Node

Reply = TypeVar("Reply")

ANSWER_NS = 3_000_000_000
"""How long to wait for an answer, not counting delays caused by the rate limit."""

FIRST_BITS = 4
"""Maximum number of Merkle tree levels that a search may descend with one message."""

PAGE_BYTES: Annotated[int, Knob(32, 128 << 10)] = 128 << 10
"""Maximum total size of the records in one message, unless a single record is larger."""

SLICE: Annotated[int, Knob(4, 4_096)] = 4_096
SLICE_PAUSE_NS = 1_000_000
"""The pause after every `SLICE` records of a long scan, so that requests are not delayed."""

SENDING_MAX: Annotated[int, Knob(1, 64)] = 64
"""Maximum number of unfinished answers. If there are more, the oldest one is dropped."""

HASH_BYTES = 3
"""How many bytes of a tree node's hash are sent. With 3 bytes, an exchange misses one difference in 16 million. The next
exchange compares other bytes, and finds it."""

DIGEST_BYTES = 4
"""How many bytes of an entry's hash are sent."""

SHIFTS = (0, 8, 16, 24, 32)
"""The bit positions at which the sent part of a hash can begin. Each exchange uses the next position."""


class Failed(Exception):
    """The exchange can't continue: the peer is silent, or its tree has changed."""


class Counters(msgspec.Struct):
    """What anti-entropy has done since the node started. Each exchange compares one token range with one peer."""

    exchanges: int = 0
    """The number of exchanges that this node began."""
    failed: int = 0
    """The number of exchanges that were not completed."""
    differing: int = 0
    """The number of exchanges that found a difference."""
    keys_sent: int = 0
    build_ns: int = 0
    """Duration of the latest Merkle tree build, pauses included."""


class RateLimit:
    """Limits the number of bytes sent per second. Callers that must wait are served in order."""

    def __init__(self, runtime: Runtime, bytes_per_second: int) -> None:
        self._runtime = runtime
        self._ns_per_byte = 1e9 / bytes_per_second
        self._free_ns = 0
        """The earliest time at which the next message may be sent."""

    def wait_ns(self) -> int:
        """Returns how long the next message must wait."""
        return max(self._free_ns - self._runtime.clock.mono_ns(), 0)

    async def take(self, amount: int) -> None:
        """Waits until a message of `amount` bytes may be sent. The larger it is, the longer the next one must wait."""
        wait_ns = self.wait_ns()
        now = self._runtime.clock.mono_ns()
        # After an idle time, as many bytes as the limit allows per second may be sent without waiting.
        self._free_ns = max(self._free_ns, now - 1_000_000_000) + int(amount * self._ns_per_byte)
        if wait_ns:
            await self._runtime.sleep(wait_ns)


class Exchange:
    """Answers the questions of other nodes. Also contains methods that both sides of an exchange use."""

    def __init__(self, node: Node) -> None:
        self.config, self.runtime, self.replica = node.config, node.runtime, node.replica
        self.eras, self.metrics = node.eras, node.metrics
        self._node, self._log = node, node.log
        self.version = self.config.hash_version
        self.counters = Counters()
        self._page_bytes = PAGE_BYTES
        bytes_per_second = self.config.anti_entropy_bytes_per_second
        self._rate_limit = RateLimit(self.runtime, bytes_per_second)
        self._answer_ns = ANSWER_NS + 2_000_000_000 * self._page_bytes // bytes_per_second
        self._sending: dict[tuple[str, int], list[bytes]] = {}
        """For each (requesting node, request id), the keys whose records must still be sent."""

    def handle_message(self, src: str, message: messages.ExchangeRequest) -> None:
        match message:
            case messages.Roots():
                self._answer(src, self._compare_roots(message))
            case messages.Compare():
                self._answer(src, messages.CompareDone(message.id, self._differing(message)))
            case messages.Entries():
                self.runtime.spawn(self._entries(src, message), name="exchange-entries")
            case messages.More():
                self.runtime.spawn(self._more(src, message.id, message.session, ()), name="exchange-more")
            case messages.Repair():
                self.runtime.spawn(self._handle_repair(src, message), name="exchange-repair")

    def _compare_roots(self, message: messages.Roots) -> messages.RootsDone:
        if message.version != self.version or len(message.roots) != 8 * len(message.ranges):
            return messages.RootsDone(message.id, self.version)
        differing: list[tuple[int, int, int]] = []
        busy: list[int] = []
        for i, r in enumerate(message.ranges):
            held = self.replica.ranges.get(r)
            if held is None or not held.ready:
                busy.append(r)
                continue
            tree = held.ensure_tree()
            if tree.root.to_bytes(8, "big") != message.roots[8 * i : 8 * i + 8]:
                differing.append((r, tree.depth, len(held.records)))
        return messages.RootsDone(message.id, self.version, tuple(differing), tuple(busy))

    def _differing(self, message: messages.Compare) -> messages.Gaps | None:
        """Returns which of the requesting node's hashes differ from this node's, or None if they can't be compared."""
        held = self.replica.ranges.get(message.token_range)
        depth, bits = message.depth, message.bits
        if held is None or bits > FIRST_BITS or depth + bits > held.ensure_tree().depth:
            return None
        try:
            nodes = numbers(message.nodes, 1 << depth)
            theirs = pieces(message.hashes, HASH_BYTES, len(nodes) << bits)
        except ValueError:
            return None
        level = held.ensure_tree().fold(depth + bits)
        own = [part(level[n], message.shift, HASH_BYTES) for n in descendants(nodes, bits)]
        return gaps(i for i, (a, b) in enumerate(zip(own, theirs, strict=True)) if a != b)

    async def _entries(self, src: str, message: messages.Entries) -> None:
        """Sends the first page of records that the requesting node lacks."""
        held = self.replica.ranges.get(message.token_range)
        try:
            if held is None:
                raise ValueError("this token range does not exist")
            await self.enter(message.token_range, message.era)
            theirs = _their_entries(message)
        except ValueError:
            self._answer(src, messages.EntriesDone(message.id, (), (), -1))
            return
        found = await self.scan(held, message.depth, theirs.keys())
        send: list[bytes] = []
        wanted: list[bool] = []
        for node, digests in theirs.items():
            own = {part(hash, message.shift, DIGEST_BYTES): key for hash, key in found.get(node, ())}
            wanted += [digest not in own for digest in digests]
            known = set(digests)
            send += [key for digest, key in own.items() if digest not in known]
        if len(self._sending) >= SENDING_MAX:
            del self._sending[next(iter(self._sending))]
        self._sending[src, message.id] = send[::-1]
        await self._more(src, message.id, message.id, gaps(i for i, flag in enumerate(wanted) if flag))

    async def _more(self, src: str, id: int, session: int, wanted: messages.Gaps) -> None:
        """Sends the next page of records that the requesting node lacks."""
        rest = self._sending.get((src, session))
        if rest is None:
            self._answer(src, messages.EntriesDone(id, (), (), -1))
            return
        items = self.next_page(rest)
        stamp = self.eras.stamp(items)
        if not rest:
            self._sending.pop((src, session), None)
        await self.settle()
        await self._send(src, messages.EntriesDone(id, wanted, items, len(rest), stamp))

    async def _handle_repair(self, src: str, message: messages.Repair) -> None:
        refused = await self.join(message.items, message.era, ("Repair", src))
        await self._send(src, messages.RepairDone(message.id, refused))

    # Methods for both sides of an exchange

    async def ask(self, peer: str, question: Any, expects: type[Reply]) -> Reply:
        """Sends a question and returns the peer's answer. Raises Failed if the peer does not answer in time."""
        timeout_ns = self._answer_ns + self._rate_limit.wait_ns()
        gather = Gather(self._node, 1, timeout_ns, expects, (peer,))
        await self._send(peer, msgspec.structs.replace(question, id=gather.id))
        answers: dict[str, Reply] = await gather.future
        if peer not in answers:
            raise Failed
        return answers[peer]

    async def enter(self, token_range: int, era: int) -> None:
        """Lets this node enter an era of a token range (store/eras.py). Waits until the new era is durable."""
        risen = self.eras.reach(token_range, era)
        if risen is not None:
            await risen

    async def join(self, items: Sequence[tuple[bytes, bytes]], era: int, source: Source) -> int:
        """Merges records, waits until they are durable and returns 0. If this node is already in a later era,
        refuses the records and returns that era."""
        refused = self.eras.overtook(era, items)
        if refused:
            return refused
        durable: dict[Future, None] = {}
        cause = "anti-entropy" if self._node.ring.state.phase == "settled" else "transfer"
        self.replica.changes.source = source
        for key, record in items:
            self.replica.changes.incoming = record
            future = self.replica.join(key, record, cause)
            if future is not None:
                durable[future] = None
        self.replica.changes.source = None
        for future in durable:
            await future
        return 0

    async def settle(self) -> None:
        """Waits until all records of this node are durable."""
        if (settled := self._log.settled) is not None:
            await settled

    def next_page(self, rest: list[bytes]) -> tuple[tuple[bytes, bytes], ...]:
        """Takes keys from the end of the list until a page is full. Returns their (key, record) pairs."""
        items: list[tuple[bytes, bytes]] = []
        size = 0
        while rest and size < self._page_bytes:
            key = rest[-1]
            record = self.replica.load(key)
            more = len(key) + len(record) + 16
            if items and size + more > self._page_bytes:
                break
            rest.pop()
            if record:
                items.append((key, record))
                size += more
        self.counters.keys_sent += len(items)
        return tuple(items)

    async def scan(
        self, held: TokenRange, depth: int, nodes: Container[int]
    ) -> dict[int, list[tuple[int, bytes]]]:
        """Returns the (hash, key) pairs of all entries in these tree nodes, by tree node."""
        found: dict[int, list[tuple[int, bytes]]] = {}
        ranges, shift, records = self.config.token_ranges, 64 - depth, held.records
        keys = list(records)
        for begin in range(0, len(keys), SLICE):
            if begin:
                await self.runtime.sleep(SLICE_PAUSE_NS)
            for key in keys[begin : begin + SLICE]:
                key_token = token(key)
                node = (key_token * ranges & WHOLE) >> shift
                if node in nodes:
                    record = records.get(key)
                    if record is not None:
                        found.setdefault(node, []).append((held.hash_of(key_token, record), key))
        return found

    def _answer(self, src: str, answer: messages.ExchangeAnswer) -> None:
        """Sends an answer once this node's records are durable."""
        when(self._log.settled, self._post, src, messages.encode(answer))

    def _post(self, dst: str, frame: bytes) -> None:
        self.metrics.anti_entropy_exchange_bytes += len(frame)
        self.runtime.net.send(dst, frame)

    async def _send(self, dst: str, message: messages.Message) -> None:
        """Sends a message as soon as the rate limit allows it."""
        frame = messages.encode(message)
        await self._rate_limit.take(len(frame))
        self._post(dst, frame)


def descendants(nodes: Sequence[int], bits: int) -> list[int]:
    """Returns the tree nodes that are `bits` levels below these nodes."""
    return [n for node in nodes for n in range(node << bits, node + 1 << bits)]


def _their_entries(message: messages.Entries) -> dict[int, list[bytes]]:
    """Returns the hashes in a message, grouped by tree node. Raises ValueError if the message is invalid."""
    nodes = numbers(message.nodes, 1 << message.depth)
    digests = iter(pieces(message.digests, DIGEST_BYTES, sum(message.counts)))
    return {node: list(islice(digests, n)) for node, n in zip(nodes, message.counts, strict=True)}


# Short encodings for messages


def gaps(numbers: Iterable[int]) -> messages.Gaps:
    """Encodes ascending numbers as the gaps between them, because small numbers take less space in MessagePack.

    >>> gaps([0, 5, 1000]), numbers(gaps([0, 5, 1000]), below=1024)
    ((0, 4, 994), [0, 5, 1000])
    """
    last = -1
    found: list[int] = []
    for number in numbers:
        found.append(number - last - 1)
        last = number
    return tuple(found)


def numbers(gaps: messages.Gaps, below: int) -> list[int]:
    """Decodes the result of `gaps`. Raises ValueError if a number is not less than `below`."""
    found: list[int] = []
    last = -1
    for gap in gaps:
        last += gap + 1
        found.append(last)
    if last >= below:
        raise ValueError(f"{last} is too large: it must be below {below}")
    return found


def part(hash: int, shift: int, size: int) -> bytes:
    """Returns `size` bytes of a hash, starting at bit `shift`. Messages contain only these bytes."""
    return (hash >> shift & (1 << 8 * size) - 1).to_bytes(size, "little")


def pieces(packed: bytes, size: int, count: int) -> list[bytes]:
    """Splits bytes into `count` pieces of `size` bytes. Raises ValueError if the total length is wrong."""
    if len(packed) != size * count:
        raise ValueError(f"expected {count} pieces of {size} bytes, got {len(packed)} bytes")
    return [packed[i : i + size] for i in range(0, len(packed), size)]
