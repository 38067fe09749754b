"""Removes old tombstones ("reaping") without bringing deleted keys back.

A primary replica asks *all* nodes to enter a new era of the token range (store/eras.py) and sends them its old
tombstones. Every node checks three conditions for each tombstone: the node has no other version of the key, no hint for
the key, and no open request for the key. If all nodes confirm this, the tombstone is removed everywhere. From then on,
messages from earlier eras are refused. If any node does not answer, nothing is removed. docs/decisions/tombstones.md has the
proof.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from . import expiry, messages, versions
from .invariants import TombstoneRemoved
from .knobs import Knob
from .messages import Reap, ReapAnswer, ReapAsk, Refused
from .pages import pages
from .quorum import Gather
from .timing import start_task, vary_interval, when
from .versions import Record

if TYPE_CHECKING:
    from .node import Node

MILLISECOND = 1_000_000
SLICE: Annotated[int, Knob(2, 2_000)] = 2_000
"""Number of records to check before a short pause, in which other work can run."""
PAUSE_NS = 5 * MILLISECOND
BURIALS: Annotated[int, Knob(1, 32)] = 32
"""Maximum number of keys whose expired values are replaced with tombstones at the same time."""
ASK_BYTES_MAX: Annotated[int, Knob(64, 1 << 20)] = 1 << 20


class Reaper:
    """Proposes tombstones for removal, and answers the proposals of other nodes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._c, self._eras = node.coordinator, node.eras
        config = node.config
        self._after_ns = config.reap_after_ms * MILLISECOND
        self._interval_ns = config.reap_interval_ms * MILLISECOND
        self._batch = config.reap_batch
        self._tombstones: dict[int, int] = {}
        self._stalled_since_ns: int | None = None
        """The time at which removals began to fail. None if they are not failing."""

    def start(self) -> None:
        self._c.runtime.spawn(self._work(), name="reaper")

    def tombstones(self) -> int:
        """Returns the number of keys that had only tombstones at the last scan."""
        return sum(self._tombstones.values())

    def stalled_ns(self) -> int:
        """Returns how long removals have been failing, or 0 if they work."""
        if self._stalled_since_ns is None:
            return 0
        return self._c.runtime.clock.mono_ns() - self._stalled_since_ns

    async def _work(self) -> None:
        runtime = self._c.runtime
        turn = 0
        while True:
            turn += 1
            await runtime.sleep(vary_interval(self._interval_ns, runtime.draw("reap-jitter", turn)))
            tried = done = False
            for token_range, held in self._c.replica.ranges.items():
                if not held.records:
                    self._tombstones.pop(token_range, None)
                    continue
                old = await self._find_old_tombstones(token_range)
                batches = pages(old, lambda entry: len(entry[0]) + len(entry[1]), ASK_BYTES_MAX, self._batch)
                for batch in batches:
                    tried = True
                    done |= await self._reap(token_range, batch)
            if done or not tried:
                self._stalled_since_ns = None
            elif self._stalled_since_ns is None:
                self._stalled_since_ns = runtime.clock.mono_ns()

    async def _find_old_tombstones(self, token_range: int) -> list[tuple[bytes, bytes]]:
        """Scans a token range: replaces expired values, and returns the tombstones that are old enough to
        remove."""
        c = self._c
        old: list[tuple[bytes, bytes]] = []
        expired: list[bytes] = []
        count = 0
        records = c.replica.ranges[token_range].records
        wall_ns = c.runtime.clock.wall_ns()
        # The second and third primary replicas wait two and three times as long, so that normally only the first one
        # removes tombstones.
        order = c.ring.order(token_range)[: c.config.n]
        turn = order.index(c.config.node) + 1 if c.config.node in order else 0
        for number, key in enumerate(list(records), 1):
            if not number % SLICE:
                await c.runtime.sleep(PAUSE_NS)
            encoded = records.get(key)
            if encoded is None:
                continue
            record = versions.decode_once(encoded)
            match versions.due(record, wall_ns):
                case versions.BURIED:
                    count += 1
                    if turn and _newest_ns(record) + turn * self._after_ns <= wall_ns:
                        old.append((key, encoded))
                case versions.EXPIRED if turn and expiry.is_responsible(c, key):
                    expired.append(key)
                case _:
                    pass
        self._tombstones[token_range] = count
        for begin in range(0, len(expired), BURIALS):
            batch = expired[begin : begin + BURIALS]
            for buried in [start_task(c.runtime, expiry.bury, c, key, name="bury") for key in batch]:
                await buried
        return old

    async def _reap(self, token_range: int, entries: list[tuple[bytes, bytes]]) -> bool:
        """Proposes tombstones for removal. Returns whether any were removed."""
        c = self._c
        everybody, ring = self._node.membership.steady(), self._node.ring.version
        if everybody is None or not all(map(c.gossip.up, everybody)):
            return False
        era = self._eras.floors[token_range] + 1
        clear = [entry for entry in entries if self._clear(*entry)]
        if not clear:
            return False
        await self._eras.raise_to(token_range, era)
        others = tuple(node for node in everybody if node != c.config.node)
        timeout_ns = c.config.request_timeout_ms * MILLISECOND
        gather = Gather(self._node, len(others), timeout_ns, ReapAnswer, others)
        frame = messages.encode(ReapAsk(gather.id, token_range, era, tuple(clear), ring))
        for node in others:
            c.runtime.net.send(node, frame)
        answers: dict[str, ReapAnswer] = await gather.future
        latest = max((answer.era for answer in answers.values()), default=0)
        if latest > self._eras.floors[token_range]:
            self._eras.raise_to(token_range, latest)
        agreed = set(range(len(clear))).intersection(*(answer.agreed for answer in answers.values()))
        if len(answers) < len(others) or not agreed or self._node.ring.version != ring:
            return False
        reap = Reap(token_range, era, tuple(clear[i] for i in sorted(agreed)))
        frame = messages.encode(reap)
        for node in others:
            c.runtime.net.send(node, frame)
        self._forget(reap)
        return True

    def _clear(self, key: bytes, record: bytes) -> bool:
        """Returns whether this node has no other version of the key and no unfinished write of it."""
        held = self._c.replica.load(key)
        return (not held or held == record) and not self.outstanding(key)

    def outstanding(self, key: bytes) -> bool:
        """Returns whether this node could still send an older version of the key to other nodes."""
        return self._eras.outstanding(key) or self._c.hints.holds(key)

    def handle_message(self, src: str, message: Refused | ReapAsk | Reap) -> None:
        match message:
            case Refused():
                self._eras.handle_refusal(src, message, self.outstanding)
            case ReapAsk():
                self._answer_ask(src, message)
            case Reap():
                self._forget(message)

    def _answer_ask(self, src: str, message: ReapAsk) -> None:
        floors = self._eras.floors
        if not message.token_range < len(floors):
            return
        floor = floors[message.token_range]
        agreed = tuple(i for i, entry in enumerate(message.entries) if self._clear(*entry))
        steady = self._node.membership.steady() is not None and message.ring == self._node.ring.version
        if message.era <= floor or not agreed or not steady:
            self._c.runtime.net.send(src, messages.encode(ReapAnswer(message.id, floor, ())))
            return
        durable = self._eras.raise_to(message.token_range, message.era)
        answer = ReapAnswer(message.id, message.era, agreed)
        when(durable, self._c.runtime.net.send, src, messages.encode(answer))

    def _forget(self, reap: Reap) -> None:
        c = self._c
        floors = self._eras.floors
        if not reap.token_range < len(floors) or reap.era > floors[reap.token_range]:
            # Keep the tombstones. This node agreed to their removal earlier, but its disk has lost that information
            # and may contain older values.
            c.runtime.log(
                "kept tombstones that other nodes have removed; this node's disk was probably restored from an old copy"
            )
            return
        for key, record in reap.entries:
            c.epochs.retire(versions.decode(record).clock)
            if c.replica.load(key) == record:
                c.replica.drop(key, "removal")
                c.metrics.reaped += 1
                c.runtime.check_invariant(TombstoneRemoved(key, record))


def _newest_ns(record: Record) -> int:
    if record.versions:
        return max(v.wall_ns for v in record.versions)
    return max((wall_ns for _, _, wall_ns in record.clock), default=0)
