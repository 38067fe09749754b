"""Follows which entries the vector clocks have lost. Only these entries can explain that a replaced value is a sibling."""

from sunder.store import versions
from sunder.store.invariants import Acknowledged, ClockShortened
from sunder.store.versions import Record, Version


class Truncations:
    def __init__(self) -> None:
        self._dropped: dict[bytes, set[int]] = {}
        """For each key, the actors whose entries a clock has lost."""
        self._contexts: dict[bytes, dict[Version, dict[int, int]]] = {}
        """For each key with a truncated clock, the contexts with which its latest values were written."""

    def note_truncation(self, clock: ClockShortened) -> None:
        self._dropped.setdefault(clock.key, set()).update(actor for actor, _, _ in clock.dropped)

    def note_write(self, write: Acknowledged, value: Version) -> None:
        key, record, token = write.key, write.record, write.request.headers.get("x-causal-context")
        if record.truncated and token:
            known = self._contexts.get(key, {})
            self._contexts[key] = {each: known[each] for each in record.versions if each in known}
            self._contexts[key][value] = versions.counters(versions.decode_context(token, key))

    def list_needless_siblings(self, key: bytes, record: Record) -> list[Version]:
        """Returns the values of a record that another one has replaced, although no clock has lost their entries."""
        known, dropped = self._contexts.get(key), self._dropped.get(key, ())
        contexts = [known[each] for each in record.versions if each in known] if known else ()
        return [
            each
            for each in (record.versions if contexts else ())
            if not each.deleted
            and each.actor not in dropped
            and any(each.counter <= context.get(each.actor, 0) for context in contexts)
        ]
