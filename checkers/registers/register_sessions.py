"""Checks the session guarantees of plain registers, whose writes overwrite each other (checkers/registers/overwrites.py).

A read violates a guarantee if it returns a value that is certainly older than a write that its session must see:

| guarantee | the session must see |
|---|---|
| read your writes | its own writes |
| monotonic reads | the writes that it has read |
| monotonic writes | the earlier writes of a session, once it has read a later one, even of another key |
| writes follow reads | what a session had read, once it has read a later write of that session |
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from sunder.checkers.registers.overwrites import (
    WRITES,
    get_found_value,
    registers_of,
    sessions_of,
    write_text,
)
from sunder.checkers.verdict import Anomaly, Findings, Step, anomaly, value_text
from sunder.history.history import History, Operation

LABELS = {
    "read-your-writes": "Client does not see its own write",
    "monotonic-reads": "Client reads an older value than before",
    "monotonic-writes": "Writes of one client out of order",
    "writes-follow-reads": "Write visible without the value that its client had read",
    "stale-read": "Stale read",
}
"""Maps each kind of anomaly to the first words of its description."""

RECENT_MAX = 16
"""The number of different values of a key that each session must remember."""


class _Known(NamedTuple):
    """A write, and the operation through which a session knows it: the write itself, or a read."""

    write: Operation
    through: Operation


class RegisterSessions:
    """Goes through all operations in order, and judges each read."""

    def __init__(self, history: History, kinds: Collection[str], wrong: Findings) -> None:
        self.reads = 0
        self.reads_judged = 0
        """The number of reads that had to show at least one write."""
        self._history = history
        self._kinds = kinds
        self._wrong = wrong
        self._registers = history.once(registers_of)
        self._session = history.once(sessions_of)
        self._wrote: dict[tuple[Any, Any], list[_Known]] = {}
        self._read: dict[tuple[Any, Any], list[_Known]] = {}
        """What each session has written to each key, and what it has read there."""
        self._seen: dict[Any, dict[Any, _Known]] = {}
        """For each session: the latest write of each other session that it has read."""
        self._reported = set[tuple[str, Any, int]]()

    def run(self) -> None:
        # A read may return a write that began later. So collect what all sessions knew before any read is judged.
        done = [*self._history.select("get", *WRITES, where=lambda op: op.type == "ok")]
        for op in done:
            where = self._session(op), op.key
            if op.f in ("get", "cas") and (source := self._registers[op.key].only_source(op)):
                read = self._read.setdefault(where, [])
                if not read or read[-1].write is not source:
                    read.append(_Known(source, op))
            if op.f in WRITES:
                self._wrote.setdefault(where, []).append(_Known(op, op))
        for op in done:
            if op.f in ("get", "cas"):
                self._judge(op)

    def _judge(self, read: Operation) -> None:
        register, session = self._registers[read.key], self._session(read)
        source = register.only_source(read)
        owed = [each for each in self._find_owed_writes(read) if each[0] in self._kinds]
        self.reads += 1
        self.reads_judged += bool(owed)
        for kind, known, link in owed:
            proof = register.prove_outdated(get_found_value(read), read.end, known.write)
            if proof is None and kind == "monotonic-reads":
                proof = self._read_before(read, source, known)
            if proof is not None and (kind, session, known.write.index) not in self._reported:
                self._reported.add((kind, session, known.write.index))
                self._wrong.add(kind, [read.index], _explain, kind, read, known, link, proof)
        if source is not None and (writer := self._session(source)) != session:
            seen = self._seen.setdefault(session, {})
            if writer not in seen or seen[writer].write.index < source.index:
                seen[writer] = _Known(source, read)

    def _find_owed_writes(self, read: Operation) -> Iterator[tuple[str, _Known, _Known | None]]:
        """Yields the writes that a read must show, each with its guarantee. If another session knew the write, also
        yields the later write of that session, which the reader has seen."""
        session = self._session(read)
        for known in _before(self._wrote.get((session, read.key), []), read, 1):
            yield "read-your-writes", known, None
        for known in _before(self._read.get((session, read.key), []), read, RECENT_MAX):
            yield "monotonic-reads", known, None
        for writer, link in self._seen.get(session, {}).items():
            for known in _before(self._wrote.get((writer, read.key), []), link.write, 1):
                yield "monotonic-writes", known, link
            for known in _before(self._read.get((writer, read.key), []), link.write, RECENT_MAX):
                yield "writes-follow-reads", known, link

    def _read_before(self, read: Operation, source: Operation | None, other: _Known) -> list[Step] | None:
        """Returns the proof that the session has read the same value before, and another one in between. Whichever of
        the two is older, one read has gone back."""
        earlier = _before(self._read[self._session(read), read.key], other.through, RECENT_MAX)
        same = next((known for known in earlier if known.write is source), None)
        if same is None or other.write is source:
            return None
        return [
            (same.through, f"returned {get_found_value(read)} first"),
            (same.write, f"wrote {get_found_value(read)} once"),
        ]


def _before(known: list[_Known], op: Operation, most: int) -> list[_Known]:
    """Returns the last entries from before an operation of the same session, the latest first."""
    end = bisect_left(known, op.index, key=lambda each: each.through.index)
    return known[max(0, end - most) : end][::-1]


def _explain(kind: str, read: Operation, known: _Known, link: _Known | None, proof: list[Step]) -> Anomaly:
    value, missed = value_text(get_found_value(read)), write_text(known.write)
    did = "made" if known.through is known.write else "read"
    message = (
        f"{LABELS[kind]}: {read.f} of {read.key} by client {read.process} (event {read.index}) returned {value} "
        f"and missed {missed}, which "
    )
    steps: list[Step] = [(read, f"returned {value}"), (known.write, "the write that the read misses")]
    if known.through is not known.write:
        steps.append((known.through, f"returned {value_text(get_found_value(known.through))}"))
    if link is None:
        message += f"the same client had {did} before"
    else:
        message += (
            f"client {link.write.process} had {did} before {write_text(link.write)}; "
            f"client {read.process} had already seen this later write (event {link.through.index})"
        )
        steps += [(link.write, "the later write"), (link.through, "shows the later write")]
    return anomaly(kind, read.key, message, [*steps, *proof])
