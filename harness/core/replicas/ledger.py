"""Remembers the latest writes of each key, to tell which acknowledged ones a replica lacks.

With siblings, a replica has a write if it holds its value, or a value that replaced it. In a plain register, it has a
write unless it holds a value that is certainly older. Both rules need only the history, and no clock of the database.

A write that *every* replica lacks is called missing. It may wait in a hint, or it may be lost, so it is no difference.

Weak spots: a write that a client may have deleted, or that may have expired, is not followed. In a plain register, a
value from after the heal counts as newer than all earlier ones, although a wrong clock may make it lose.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

from sunder.harness.core.spec.inspector import Acknowledged
from sunder.history.generator import NEVER
from sunder.history.op import NEMESIS, PROBE, Op, Process

KEYS_MAX, WRITES_MAX, ALL_WRITES_MAX = 10_000, 200, 100_000
"""The most keys that are remembered, the most writes of each, and of all. Older ones are not followed."""

READS = frozenset({"get", "read", "balances", "poll", "watch"})
"""The operations that change no data."""

Holdings = Mapping[str, Collection[Any]]
"""The ids of the values that each replica of a key holds."""


@dataclass(slots=True)
class _Write:
    """A put or a delete that may have taken effect."""

    id: Any
    is_delete: bool
    expires: bool
    context: Sequence[Any]
    began_ns: int
    effective_ns: int = NEVER
    """When it ended, or when a read first returned its value."""
    acknowledged_ns: int = NEVER
    certain_ns: int = NEVER
    """When it was acknowledged or first read. A write that has timed out may take effect at any time until then."""


class Shortfall(NamedTuple):
    """What the replicas of a key lack."""

    behind: Collection[str] = ()
    """The replicas that lack a write which another one has."""
    missing: Collection[Any] = ()
    """The ids of the writes that all of them lack."""


class Ledger:
    """Follows the writes of a run. `note` must get all events of its history."""

    def __init__(self, *, keeps_siblings: bool) -> None:
        self.keeps_siblings = keeps_siblings
        self.written_ns = -1
        """When an operation that changes data last ended."""
        self.has_acknowledged = False
        """Whether a put or a delete has been acknowledged."""
        self.agreed_ns = -1
        """All writes that were acknowledged by this time have reached their replicas, or were awaited in vain."""
        self.unsure: dict[Any, None] = {}
        """The keys with an unacknowledged write, until their replicas are seen to be equal while no client writes."""
        self.answers: dict[Any, Sequence[Any]] = {}
        """The ids that the latest successful read of each key has returned."""
        self._keys = OrderedDict[Any, dict[Any, _Write]]()
        """The writes of each key by id, in the order in which they began. The key with the latest write comes last."""
        self._count = 0
        """The number of these writes."""
        self._running: dict[tuple[Process, str], _Write | None] = {}
        """The operations in progress that change data, by process and name."""
        self._awaited_ns: dict[Any, int] = {}
        """For some keys, when the run last gave up waiting for their missing writes."""

    def __contains__(self, key: Any) -> bool:
        return key in self._keys

    @property
    def is_writing(self) -> bool:
        return bool(self._running)

    def has_rested_since(self, time_ns: int) -> bool:
        """Whether no write has been in progress since this time."""
        return self.written_ns <= time_ns and not self.is_writing

    def note(self, events: Sequence[Op]) -> None:
        for event in events:
            if event.f in READS:
                if event.f == "get" and event.type == "ok" and event.key in self._keys:
                    self._note_answer(event)
            elif event.process in (NEMESIS, PROBE):
                continue
            elif event.type == "invoke":
                is_followed = event.f in ("put", "delete")
                self._running[event.process, event.f] = self._begin(event) if is_followed else None
            else:
                self.written_ns = event.time
                if (write := self._running.pop((event.process, event.f), None)) is not None:
                    self._end(write, event)

    def _begin(self, op: Op) -> _Write:
        is_delete = op.f == "delete"
        id = ("delete", op.index) if is_delete else op.value
        write = _Write(id, is_delete, bool(op.meta.get("ttl_seconds")), op.meta.get("context") or (), op.time)
        writes = self._keys.setdefault(op.key, {})
        self._keys.move_to_end(op.key)
        self._count += id not in writes
        writes[id] = write
        if len(writes) > WRITES_MAX:
            del writes[next(iter(writes))]
            self._count -= 1
        if len(self._keys) > KEYS_MAX or self._count > ALL_WRITES_MAX:
            oldest, forgotten = self._keys.popitem(last=False)
            self._count -= len(forgotten)
            self.answers.pop(oldest, None)
            self.unsure.pop(oldest, None)
        return write

    def _end(self, write: _Write, end: Op) -> None:
        write.effective_ns = min(write.effective_ns, end.time)
        if end.type == "ok":
            write.acknowledged_ns, self.has_acknowledged = end.time, True
            write.certain_ns = min(write.certain_ns, end.time)
        elif end.type == "fail":
            self._count -= self._keys.get(end.key, {}).pop(write.id, None) is not None
        elif end.key in self._keys:
            self.unsure[end.key] = None

    def _note_answer(self, read: Op) -> None:
        writes = self._keys[read.key]
        self.answers[read.key] = ids = read.value or ()
        for id in ids:
            if id in writes:
                writes[id].effective_ns = min(writes[id].effective_ns, read.time)
                writes[id].certain_ns = min(writes[id].certain_ns, read.time)

    def list_keys(self, after_ns: int, by_ns: int) -> list[Any]:
        """Returns the keys with a write that was acknowledged between these times, the latest key first."""
        return [
            key
            for key, writes in reversed(self._keys.items())
            if any(after_ns < write.acknowledged_ns <= by_ns for write in reversed(writes.values()))
        ]

    def list_latest(self, keys_max: int) -> dict[Any, int]:
        """Returns the keys with the latest writes, each with the time at which its last write ended, or NEVER."""
        latest = islice(reversed(self._keys.items()), keys_max)
        return {key: next(reversed(writes.values())).effective_ns for key, writes in latest if writes}

    def find_acknowledged(self, by_ns: int, *, of_all_keys: bool) -> Acknowledged:
        """Returns the writes that were acknowledged by this time. A forgotten write is not among them."""

        def has_put(key: str, id: int) -> bool:
            write = self._keys.get(key, {}).get(id)
            return write is not None and write.acknowledged_ns <= by_ns

        def has_deletes(key: str) -> bool:
            times_ns = [each.acknowledged_ns for each in self._keys.get(key, {}).values() if each.is_delete]
            return max(times_ns, default=NEVER) <= by_ns

        return Acknowledged(
            keys=None if of_all_keys else [*map(str, self.list_keys(self.agreed_ns, by_ns))],
            has_put=has_put,
            has_deletes=has_deletes,
            find_lacking=lambda key, ids: {*self.compare(key, {"": ids}, by_ns).missing},
        )

    def compare(self, key: Any, held: Holdings, by_ns: int, *, is_truncated: bool = False) -> Shortfall:
        """Returns what the replicas of a key lack of the writes that were acknowledged by this time.

        If the key's vector clock `is_truncated`, a replica may keep values that were replaced.
        """
        writes = self._keys.get(key, {})
        owed = [write for write in writes.values() if write.acknowledged_ns <= by_ns]
        if not (owed and held):
            return Shortfall()
        if self.keeps_siblings:
            return _compare_siblings(writes, owed, held, is_truncated=is_truncated)
        return _compare_registers(writes, owed, held, by_ns)

    def select_late(self, key: Any, missing: Iterable[Any], since_ns: int = -1) -> set[Any]:
        """Returns the missing writes that may still arrive. The run has already waited for those before `since_ns`."""
        writes, since_ns = self._keys.get(key, {}), max(since_ns, self._awaited_ns.get(key, -1))
        return {id for id in missing if id in writes and writes[id].acknowledged_ns > since_ns}

    def may_lack_write(self, key: Any, ids: Collection[Any]) -> bool:
        """Whether an answer may lack an acknowledged write that has not been awaited yet. It errs only towards True."""
        return bool(self.select_late(key, self._find_lacking(key, ids)))

    def has_awaited(self, key: Any, ids: Collection[Any]) -> bool:
        """Whether an answer lacks acknowledged writes, and the run has already waited in vain for all of them."""
        missing = self._find_lacking(key, ids)
        return bool(missing) and not self.select_late(key, missing)

    def _find_lacking(self, key: Any, ids: Collection[Any]) -> set[Any]:
        """Returns the acknowledged writes that an answer may lack. It lacks a delete if it shows a value that this removed."""
        writes, lacking = self._keys.get(key, {}), {*self.compare(key, {"": ids}, NEVER - 1).missing}
        shown = _close_over(writes, ids)
        unseen = {id for id, write in writes.items() if write.acknowledged_ns != NEVER and id not in shown}
        return lacking if _close_over(writes, unseen).isdisjoint(ids) else lacking | unseen

    def note_wait(self, keys: Iterable[Any], now_ns: int) -> None:
        """Notes that the run has waited in vain for the missing writes of these keys."""
        self._awaited_ns |= dict.fromkeys(keys, now_ns)

    def find_shown(self, key: Any, ids: Iterable[Any]) -> set[Any]:
        """Returns these ids, and those of all writes that they are known to have replaced."""
        return _close_over(self._keys.get(key, {}), ids)


def _close_over(writes: dict[Any, _Write], ids: Iterable[Any]) -> set[Any]:
    found = set(ids)
    for write in reversed(writes.values()):  # a context names only earlier writes
        if write.id in found:
            found.update(write.context)
    return found


def _compare_siblings(
    writes: dict[Any, _Write], owed: Sequence[_Write], held: Holdings, *, is_truncated: bool
) -> Shortfall:
    gone = _close_over(writes, (write.id for write in writes.values() if write.is_delete or write.expires))
    wanted = {write.id for write in owed} - gone
    lacking = {node: wanted - _close_over(writes, ids) for node, ids in held.items()}
    missing = wanted.intersection(*lacking.values())
    # A replica that keeps a replaced value lacks the write that replaced it. Only this shows a lack of a delete.
    replaced = _close_over(writes, () if is_truncated else (id for write in owed for id in write.context))
    replaced -= replaced.intersection(*held.values())
    behind = [node for node, ids in held.items() if lacking[node] - missing or not replaced.isdisjoint(ids)]
    return Shortfall(behind, missing)


def _compare_registers(
    writes: dict[Any, _Write], owed: Sequence[_Write], held: Holdings, by_ns: int
) -> Shortfall:
    latest = owed[-1]
    are_equal = len({frozenset(ids) for ids in held.values()}) == 1
    # If all replicas hold a write that has timed out, it may have come late and won. If they differ, some are behind anyway.
    find_time_ns = attrgetter("certain_ns" if are_equal else "effective_ns")
    last_delete = max((write for write in writes.values() if write.is_delete), key=find_time_ns, default=None)
    may_be_empty = any(write.expires for write in writes.values())
    sources = {
        node: writes.get(next(iter(ids))) if ids else last_delete
        for node, ids in held.items()
        if ids or not may_be_empty
    }
    outdated = [
        node for node, each in sources.items() if each is None or find_time_ns(each) < latest.began_ns
    ]
    if are_equal:
        return Shortfall(missing=[latest.id] if outdated else [])
    if outdated:
        return Shortfall(outdated)
    # Of concurrent writes, any may win. But while replicas hold different ones, some replica lacks the winner.
    rivals = {node: each for node, each in sources.items() if each and each.acknowledged_ns <= by_ns}
    likeliest = max(rivals.values(), key=attrgetter("acknowledged_ns"), default=None)
    return Shortfall([node for node, each in rivals.items() if each is not likeliest])
