"""Finds out which writes of a plain register are certainly older than others.

In a plain register, every write overwrites the value. The database decides which of two concurrent writes wins, so
checkers of weak consistency levels may rely only on this partial order:

- A write is newer than all values that its session had written or read before, and than everything that they are newer
  than (Lamport, "Time, clocks, and the ordering of events in a distributed system", 1978).
- If the database guarantees it, a write is also newer than all writes that were acknowledged before it began.

Stores that keep siblings need no such order, because each write names what it replaces (checkers/registers/version_graph.py).
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from typing import Any, Self

from sunder.checkers.guarantees import RegisterGuarantee, guarantee_of
from sunder.checkers.verdict import Anomaly, Step, impossible_value, several_values, value_text
from sunder.history.errors import DEFECTS, UNSENT
from sunder.history.history import History, Operation, Undecidable
from sunder.timeline.operations import get_written_value

WRITES = ("put", "delete", "cas")

MAY_RECONNECT = (*UNSENT, *DEFECTS, "client-killed", "client-exited")
"""After a refusal of these classes, the client may have a new connection."""

IN_REAL_TIME, BY_TIMESTAMPS = "register", "register-skewed"
IN_SESSIONS, UNORDERED = "register-causal", "register-unordered"
"""The guarantees of `lost_writes` for plain registers. `BY_TIMESTAMPS` is real time, as far as wall clocks show it."""

Source = Operation | None
"""The write of a value. None stands for the initial value of the register."""


def order_of(history: History) -> str:
    """Returns the guarantee of `lost_writes`. If the header names none, the operations show which one fits."""
    declared = history.header.guarantees.get("lost_writes")
    if declared and isinstance(declared, str):
        return declared
    if history.header.has_quorums or history.header.guarantees.get("siblings"):
        return "causal"
    return "causal" if any(op.invoke.meta.get("context") for op in history.select("put")) else IN_REAL_TIME


def is_plain(history: History) -> bool:
    """Whether every write overwrites the register, so that there are no siblings."""
    return order_of(history) in (IN_REAL_TIME, BY_TIMESTAMPS, IN_SESSIONS, UNORDERED)


def sessions_of(history: History) -> Callable[[Operation], Any]:
    """Returns a function that names the session of an operation.

    A user's client forgets everything when it connects again. So in these runs, a session ends with its connection. In
    all other histories, each process is one session.
    """
    if history.header.has_quorums or not history.phases:
        return lambda op: op.process
    names: dict[int, Any] = {}
    connected: dict[Any, tuple[str | None, Any]] = {}
    """The node and the session of each process that has a connection."""
    known = set[Any]()
    for op in history.client:
        node, name = connected.pop(op.process, (None, None))
        if name is None or node != op.node:
            name = f"{op.process} (since event {op.index})" if op.process in known else op.process
        known.add(op.process)
        names[op.index] = name
        refused = op.type == "fail" and op.f in WRITES and op.error_class not in MAY_RECONNECT
        if (op.type == "ok" or refused) and not op.invoke.meta.get("final"):
            connected[op.process] = op.node, name
    return lambda op: names[op.index]


def get_found_value(op: Operation) -> Any:
    """Returns the value that a successful get or compare-and-set found in the register."""
    return op.invoke.value[0] if op.f == "cas" else next(iter(op.value or ()), None)


def write_text(write: Operation) -> str:
    """Names a write in a sentence, such as "`put 7` to k1 (event 12)"."""
    if write.f == "delete":
        return f"the delete of {write.key} (event {write.index})"
    return f"`{write.f} {value_text(get_written_value(write))}` to {write.key} (event {write.index})"


class Overwrites:
    """The operations on one plain register, and the order of its writes."""

    def __init__(
        self, ops: Sequence[Operation], session: Callable[[Operation], Any], initial: Any, *, timed: bool
    ) -> None:
        """With `timed`, real time orders the writes too."""
        self.key = ops[0].key
        self.reads = [op for op in ops if op.f in ("get", "cas") and op.type == "ok"]
        self.acknowledged = [op for op in ops if op.f in WRITES and op.type == "ok"]
        self.finals = [op for op in ops if op.f == "get" and op.invoke.meta.get("final")]
        """The final reads, including those that failed."""
        self._initial = initial
        self._timed = timed
        self._writes: dict[Any, list[Operation]] = {}
        self._failed: dict[Any, Operation] = {}
        for op in ops:
            if op.f in WRITES and op.possible:
                self._writes.setdefault(get_written_value(op), []).append(op)
            elif op.f in WRITES:
                self._failed.setdefault(get_written_value(op), op)
        self._knew: dict[int, list[tuple[Operation, Operation]]] = {}
        """For each write: the previous write of its session, and the writes that the session has read since then. Each
        comes with the operation through which the session knew it."""
        known: dict[Any, list[tuple[Operation, Operation]]] = {}
        for op in ops:
            if op.f in ("get", "cas") and op.type == "ok" and (source := self.only_source(op)):
                known.setdefault(session(op), []).append((source, op))
            if op.f in WRITES and op.possible:
                self._knew[op.index] = [*known.get(session(op), ())]
                if op.type == "ok":
                    known[session(op)] = [(op, op)]

    def in_real_time(self) -> Self:
        """Returns the same register with real time ordering its writes too."""
        timed = copy(self)
        timed._timed = True
        return timed

    def sources(self, value: Any, before: int) -> Iterator[Source]:
        """Yields the writes that may explain a value at this event, the latest first."""
        writes = self._writes.get(value, ())
        for at in reversed(range(bisect_left(writes, before, key=lambda write: write.index))):
            yield writes[at]
        if value == self._initial:
            yield None

    def only_source(self, read: Operation) -> Operation | None:
        """Returns the write whose value a read found, unless something else can explain the value too."""
        sources = self.sources(get_found_value(read), read.end)
        first = next(sources, None)
        return first if next(sources, first) is first else None

    def impossible_values(self) -> Iterator[Anomaly]:
        """Finds reads that no write explains. Reports each value once."""
        reported = set[Any]()
        for read in self.reads:
            value = get_found_value(read)
            if value in reported:
                continue
            if read.f == "get" and len(read.value or ()) > 1:
                yield several_values(read)
            elif next(self.sources(value, read.end), read) is read:
                later = self._writes.get(value)
                yield impossible_value(read, self.key, value, later[0] if later else self._failed.get(value))
            else:
                continue
            reported.add(value)

    def prove_outdated(self, value: Any, before: int, write: Operation) -> list[Step] | None:
        """Returns the proof that a value which was read before this event is older than `write`, or None if it may be as
        new. If several writes can explain the value, the proof is that for the latest one."""
        proof: list[Step] | None = None
        for source in self.sources(value, before):
            steps = self._older(source, write)
            if steps is None:
                return None
            proof = steps if proof is None else proof
        return proof

    def _older(self, source: Source, write: Operation) -> list[Step] | None:
        if source is None:
            return []
        did = (
            "deleted the value" if source.f == "delete" else f"wrote {value_text(get_written_value(source))}"
        )
        if self._timed and source.end < write.index:
            return [(source, f"{did}, and was acknowledged before the newer write began")]
        if source.index >= write.index:
            return None
        # Search backwards from the write. Only writes that began after the source can have known it.
        paths: dict[int, tuple[Step, ...]] = {write.index: ()}
        todo = [write]
        for later in todo:
            for earlier, through in self._knew.get(later.index, ()):
                if earlier.index < source.index or earlier.index in paths:
                    continue
                path = paths[later.index]
                if through is not earlier and through is not later:
                    path += (
                        (through, f"returned {get_found_value(through)} before its client wrote the key"),
                    )
                if earlier is source:
                    return [(source, did), *path]
                paths[earlier.index] = (*path, (earlier, "is newer than the values that its client knew"))
                todo.append(earlier)
        return None

    def find_lost_writes(self, values: Sequence[Any], before: int) -> Iterator[Operation]:
        """Yields the acknowledged writes that are newer than all these values, in order."""
        for write in self.acknowledged if values else ():
            if all(self.prove_outdated(value, before, write) is not None for value in values):
                yield write


def registers_of(history: History) -> dict[Any, Overwrites]:
    """Returns each register that clients used. Raises Undecidable if values change without a write."""
    session, timed = history.once(sessions_of), order_of(history) != IN_SESSIONS
    guarantee = guarantee_of(history, "linearizability", RegisterGuarantee)
    for op in history.select("append", "put"):
        if op.f == "append" or op.invoke.meta.get("ttl_seconds"):
            raise Undecidable(f"key {op.key} has appends or values that expire (event {op.index})")
    return {
        key: Overwrites(ops, session, guarantee.first(key), timed=timed)
        for key, ops in history.by_key("get", *WRITES).items()
    }
