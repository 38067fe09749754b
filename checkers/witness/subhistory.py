"""Copies a few operations of a history into a new history, as if no other operation had happened (docs/decisions/witnesses.md).

If a write is left out, its value disappears from the other operations too. To avoid false anomalies, the new history
also keeps operations outside the witness that could justify the results in the witness, such as deletes. If A replaced
B and B replaced C, then A replaces C directly when B is left out.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, cast

import msgspec

from sunder.checkers.registers.version_graph import Graph
from sunder.checkers.verdict import Anomaly, Checker
from sunder.history.compiled import NoColumns
from sunder.history.history import NEVER, History, Operation, get_guarantee_options
from sunder.history.op import NEMESIS, PROBE, Op
from sunder.timeline.operations import get_written_value

OUTSIDE_MAX = 500
"""The maximum number of operations outside the witness that a sub-history may contain. They are included because they
could justify the results in the witness. If more are needed, no sub-history is made."""

KEY_MAX = 20_000
"""The maximum number of operations on a key in a large history. Keys with more operations are not examined."""

PRESENCE = frozenset(
    {
        "duplicate",
        "false-concurrency",
        "unresolved",
        "resurrected",
        "diverged",
        "phantom",
        "failed-but-visible",
    }
)
"""Kinds of anomaly about values that a reply should not contain. All other kinds are about missing values."""


class TooLargeToCut(Exception):
    """A sub-history would need more operations than allowed."""


def weigh_events(events: Iterable[Op]) -> int:
    """Estimates the cost of judging these events. Ten elements of an answer count as one event."""
    return sum(1 + _count_elements(each) // 10 for each in events)


def _count_elements(event: Op) -> int:
    value: Any = event.value
    answers: list[Any] = [step[-1] for step in value] if event.f == "txn" and value else [value]
    return sum(len(cast("list[Any]", each)) for each in answers if isinstance(each, list))


class Source:
    """A history, prepared so that many sub-histories can be extracted quickly."""

    def __init__(self, history: History) -> None:
        self.history = history
        self._keys: dict[Any, Key] = {}

    @cached_property
    def phases(self) -> list[Op]:
        remarks = self.history.harness_events
        return [e for e in remarks if e.process == NEMESIS and e.type == "info" and e.f == "phase"]

    @cached_property
    def primaries(self) -> Operation | None:
        """Returns the last observation that names the primary replicas of the keys."""
        return next(iter(self.history.select_observations("primaries")[-1:]), None)

    def key(self, key: Any) -> Key:
        if key not in self._keys:
            self._keys[key] = _key(key, self._of(key))
        return self._keys[key]

    def _of(self, key: Any) -> Sequence[Operation]:
        """Returns the clients' operations on a key, in order."""
        if not self.history.suits_kernels:
            return self.history.once(History.by_key).get(key, ())

        try:
            table = self.history.columns
        except NoColumns:
            return self.history.once(History.by_key).get(key, ())
        if key not in table.keys:
            return ()
        rows = (table.key == table.keys.index(key)).nonzero()[0]
        if len(rows) > KEY_MAX:
            raise TooLargeToCut(f"the key has {len(rows)} operations, too many to scan")
        return [self.history.operation(int(row)) for row in rows]


class Key(Graph, kw_only=True):
    """All client operations on one key, and the values that each put replaced."""

    operations: Sequence[Operation]

    def first(self, id: Any, kept: Collection[Any]) -> list[Any]:
        """Returns the ids in `kept` that `id` replaced, directly or through ids that are not in `kept`."""
        if id not in self.contexts:
            return []
        floor = min((self.puts[v].index for v in kept if v in self.puts), default=NEVER)
        found: dict[Any, None] = {}
        seen = {id}
        todo = [id]
        while todo:
            for v in self.contexts.get(todo.pop(), ()):
                if v in kept:
                    found[v] = None
                elif v not in seen and self.puts[v].index > floor:
                    seen.add(v)
                    todo.append(v)
        return list(found)


def _key(key: Any, operations: Sequence[Operation]) -> Key:
    found = Key(key=key, operations=operations)
    for op in operations:
        # If an id was put twice, only the first put counts. Checkers do not judge such keys anyway.
        if op.f in ("put", "delete") and not (op.f == "put" and op.invoke.value in found.puts):
            found.add(op)
        elif op.f == "add":
            found.puts.setdefault(op.invoke.value, op)
        elif op.f == "remove" and op.possible:
            found.deletes.append(op)
    return found


class Cut:
    """Makes the sub-histories of one anomaly, each with some of the operations of its witness."""

    def __init__(self, source: Source, checker: Checker, anomaly: Anomaly) -> None:
        self._source = source
        self._values = checker.key_holds
        self._kind = anomaly.kind
        self._presence = anomaly.kind in PRESENCE
        self._behind = checker.name == "sessions"
        self.operations = source.history.at(anomaly.witness)
        self._all = {op.index for op in self.operations}
        self._needed = self._all.difference(anomaly.context)
        clients = [op for op in self.operations if op.process not in (NEMESIS, PROBE)]
        keys = [op.key for op in clients] + [anomaly.key]
        self.keys: dict[Any, Key] = {key: source.key(key) for key in keys if key is not None}
        self._faults = [
            op
            for op in source.history.nemesis
            if op.f not in {o.f for o in self.operations} and op.complete is not None
        ]
        self._deletes: list[Operation] = []
        if self._values == "values" and not self._presence:
            # These deletes only have to explain missing values, so treat them as unanswered. With last-write-wins, keep
            # their answers, because the checker must know when each delete ended.
            guaranteed = str(source.history.header.guarantees.get("lost_writes") or "")
            lww = checker.name == "lost_writes" and guaranteed.startswith("lww")
            self._deletes = self._excuses() if lww else [*map(_drop_answer, self._excuses())]

    def _excuses(self) -> list[Operation]:
        """Returns the deletes that are not in the witness, but may have removed a put of the witness."""
        found: list[Operation] = []
        for key in self.keys.values():
            mine = [id for id, put in key.puts.items() if put.index in self._all]
            found += [
                d
                for d in key.deletes
                if d.index not in self._all and key.descent.find_missing(mine, key.covers(d)) != mine
            ]
        return _few(found, "delete operations outside the witness may have removed its values")

    def only(self, kept: Collection[int]) -> History:
        """Returns the sub-history with only these operations of the witness."""
        here = [op for op in self.operations if op.index in kept]
        events: list[Op] = [*self._source.phases]
        match self._values:
            case "values":
                if any(op.invoke.meta.get("ttl_seconds") for op in here):
                    whole = self._source.history
                    events.append(Op(NEMESIS, "info", "log", time=whole.last_ns, index=len(whole)))
                here = [
                    *self._rewrite_operations(here),
                    *self._select_primaries(here),
                    *self._deletes,
                    *self._faults,
                ]
            case "object":
                here = self._object(here)
            case "counter":
                here += self._less()
            case _:
                here += self._faults
        events += [e for op in here for e in (op.invoke, op.complete) if e is not None]
        return History(self._source.history.header, sorted(events, key=lambda e: e.index))

    # Siblings, sets and carts.

    def _rewrite_operations(self, here: list[Operation]) -> Iterator[Operation]:
        """Yields copies of the operations in `here`. Removes all values that none of them wrote."""
        kept: dict[Any, set[Any]] = {key: set() for key in self.keys}
        for op in here:
            if op.f in ("put", "add") and self.keys[op.key].puts[op.invoke.value].index == op.index:
                kept[op.key].add(op.invoke.value)
        for op in here:
            invoke, complete, of = op.invoke, op.complete, self.keys.get(op.key)
            if op.process == PROBE:
                complete = complete and self._trim_probe(op, complete, kept)
            elif of is not None:
                mine = kept[op.key]
                if invoke.meta.get("context"):
                    context: dict[Any, None] = {}
                    for v in invoke.meta["context"]:
                        if v not in of.puts or v in mine:
                            context[v] = None
                        elif of.puts[v].index < op.index:
                            context |= dict.fromkeys(of.first(v, mine))
                    invoke = _with_meta(invoke, context=list(context))
                if complete is not None and complete.type == "ok":
                    if op.f in ("get", "read"):
                        # If a put is left out, the final reads must show the older values that it had replaced.
                        behind = self._behind or bool(invoke.meta.get("final"))
                        shown = self._answer(of, mine, complete.value, op.end, behind)
                        complete = msgspec.structs.replace(complete, value=shown)
                    elif "returned" in complete.meta:
                        shown = self._answer(of, mine, complete.meta["returned"], op.end, self._behind)
                        complete = _with_meta(complete, returned=shown)
            yield Operation(invoke, complete, op.parent)

    def _answer(self, of: Key, kept: set[Any], ids: Any, end: int, behind_too: bool) -> list[Any]:
        """Returns an answer without the puts that are not in `kept`.

        If `behind_too` is true, the newest kept ids that these puts had replaced take their place.
        """
        stay = [v for v in ids or () if v in kept or v not in of.puts]
        gone = [v for v in ids or () if v in of.puts and v not in kept and of.puts[v].index < end]
        if self._presence or not behind_too or not gone:
            return stay
        behind = {w for v in gone for w in of.first(v, kept) if w in of.contexts}
        extra = sorted(behind - of.closure(stay), key=lambda v: of.puts[v].index)
        replaced = of.descent.find_replaced(extra, extra)
        return stay + [v for v in extra if v not in replaced]

    def _trim_probe(self, op: Operation, complete: Op, kept: dict[Any, set[Any]]) -> Op:
        """Removes from a node's observation all keys and puts that are not in the new history."""
        if complete.type != "ok":
            return complete
        value: Any = complete.value
        match op.f:
            case "replica":
                held = {
                    key: self._answer(of, kept[key], value[key], op.end, True)
                    for key, of in self.keys.items()
                    if key in value
                }
                complete = msgspec.structs.replace(complete, value=held)
                if "deleted" in complete.meta:
                    deleted = [k for k in complete.meta["deleted"] or () if k in self.keys]
                    complete = _with_meta(complete, deleted=deleted)
                return complete
            case "hints":
                waiting = [
                    [target, key, mine]
                    for target, key, ids in value
                    if key in self.keys
                    and (mine := [v for v in ids if v in kept[key] or v not in self.keys[key].puts])
                ]
                return msgspec.structs.replace(complete, value=waiting)
            case _:
                return complete

    def _select_primaries(self, here: list[Operation]) -> list[Operation]:
        """Returns a list with the observation that names the primary replicas. The list is empty if the witness already
        contains this observation.

        For the anomaly `diverged`, the observation names only the replicas that operations in `here` observed.
        """
        primaries = self._source.primaries
        if primaries is None or primaries.index in self._all or not self.keys:
            return []
        assert primaries.complete is not None, primaries
        known_primaries: dict[Any, list[str]] = {
            k: v for k, v in primaries.complete.value.items() if k in self.keys
        }
        if self._kind == "diverged":
            seen = {op.node for op in here if op.f == "replica"}
            known_primaries = {k: [node for node in v if node in seen] for k, v in known_primaries.items()}
        return [
            Operation(primaries.invoke, msgspec.structs.replace(primaries.complete, value=known_primaries))
        ]

    # Registers and other objects.

    def _object(self, here: list[Operation]) -> list[Operation]:
        """Adds the writes that may explain the results of the operations in `here`.

        If such a write is a needed part of the witness that was left out of `here`, it is added as if it had no answer.
        A compare-and-set of the witness keeps its condition, which may prove that it came before a concurrent write.
        """
        kept, others, readers = {op.index for op in here}, dict[int, Operation](), [*here]
        for op in readers:
            for w in self._writers(op):
                if w.index in kept or w.index in others or not w.possible or w.index >= op.end:
                    continue
                if w.index not in self._all:
                    others[w.index] = without_condition(w)
                    continue
                others[w.index] = _drop_answer(w) if w.index in self._needed else w
                readers.append(w)
        return here + _few([*others.values()], "other writes may explain its reads")

    def _writers(self, read: Operation) -> list[Operation]:
        """Returns the writes that may explain what `read` found.

        If clients append to the key, or if `read` is a failed compare-and-set, any write of the key may explain it.
        """
        everybody = self.keys[read.key].operations
        if get_guarantee_options(self._source.history, "linearizability").get("model"):
            return list(everybody)
        if read.f == "cas" and read.type == "fail":
            return [w for w in everybody if w.f in _WRITES]
        found = _found_values(read)
        grows = found and any(w.f == "append" for w in everybody)
        return [w for w in everybody if w.f in _WRITES and (grows or get_written_value(w) in found)]

    # Counters.

    def _less(self) -> list[Operation]:
        """Returns the adds of negative numbers that are not in the witness. They may explain why a counter is too low."""
        if self._kind != "too-low":
            raise TooLargeToCut("the highest possible value depends on all adds")
        adds = [op for of in self.keys.values() for op in of.operations if op.f == "add" and op.possible]
        less = [op for op in adds if op.index not in self._all and op.invoke.value < 0]
        return _few(less, "adds outside the witness may have lowered the counter")


def _few(operations: list[Operation], what: str) -> list[Operation]:
    if len(operations) > OUTSIDE_MAX:
        raise TooLargeToCut(f"{len(operations)} {what}")
    return operations


_WRITES = ("put", "delete", "cas", "append")


def _found_values(op: Operation) -> list[Any]:
    """Returns the values that an operation found in a register. None means an empty register."""
    if op.f == "get" and op.type == "ok":
        return list(op.value or ()) or [None]
    return [op.invoke.value[0]] if op.f == "cas" and op.possible else []


def without_condition(write: Operation) -> Operation:
    """Returns the write without its condition. A compare-and-set becomes a put."""
    if write.f != "cas":
        return write
    put = msgspec.structs.replace(write.invoke, f="put", value=write.invoke.value[1])
    done = write.complete and msgspec.structs.replace(write.complete, f="put")
    return Operation(put, done, write.parent)


def _drop_answer(op: Operation) -> Operation:
    """Returns the operation as if it had never been answered."""
    done = op.complete
    return Operation(op.invoke, done and msgspec.structs.replace(done, type="info"), op.parent)


def _with_meta(event: Op, **meta: Any) -> Op:
    return msgspec.structs.replace(event, meta={**event.meta, **meta})
