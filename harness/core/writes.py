"""Follows the puts and deletes of a run, to tell which of them were acknowledged before a heal."""

from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Any

from sunder.harness.core.spec.inspector import Acknowledged
from sunder.history.generator import SECOND
from sunder.history.op import Op, Process

WRITES = ("put", "delete")

REMEMBERED_NS = 60 * SECOND
"""How long the time of an acknowledgement is remembered. After that, the write counts as acknowledged before any heal."""

REMEMBERED_MAX = 10_000
"""The most indefinite puts, and the most deleted keys, that are remembered. Older writes are no longer followed."""


class Writes:
    def __init__(self) -> None:
        self.has_any = False
        """Whether a write has been acknowledged."""
        self._running: dict[Process, Op] = {}
        self._indefinite = OrderedDict[tuple[Any, Any], None]()
        """The key and the id of the latest puts that may or may not have taken effect."""
        self._forgotten_id = -1
        """The highest id of an indefinite put that was forgotten. Any put up to this id may be indefinite."""
        self._latest = deque[tuple[int, Op]]()
        """The latest acknowledged writes, each with the time of its acknowledgement."""
        self._written_ns: dict[Any, int] = {}
        """When a write of each key was last acknowledged, for the keys that may not have reached all replicas."""
        self._deleted = OrderedDict[Any, bool]()
        """The keys that were deleted most recently, each with whether all its deletes were acknowledged."""

    def note(self, events: Sequence[Op]) -> None:
        for event in events:
            if event.f not in WRITES:
                continue
            if event.type == "invoke":
                self._running[event.process] = event
            elif (write := self._running.pop(event.process, None)) is None or event.type == "fail":
                continue
            else:
                self._note_end(write, event)

    def _note_end(self, write: Op, end: Op) -> None:
        is_acknowledged = end.type == "ok"
        if is_acknowledged:
            self._acknowledge(write, end.time)
        if write.f == "delete":
            self._deleted[write.key] = self._deleted.pop(write.key, True) and is_acknowledged
            if len(self._deleted) > REMEMBERED_MAX:
                self._deleted.popitem(last=False)
        elif not is_acknowledged and isinstance(write.value, int):
            self._indefinite[write.key, write.value] = None
            if len(self._indefinite) > REMEMBERED_MAX:
                (_, id), _ = self._indefinite.popitem(last=False)
                self._forgotten_id = max(self._forgotten_id, id)

    def _acknowledge(self, write: Op, now_ns: int) -> None:
        self.has_any, self._written_ns[write.key] = True, now_ns
        self._latest.append((now_ns, write))
        while self._latest[0][0] < now_ns - REMEMBERED_NS:
            self._latest.popleft()

    def note_agreement(self, healed_ns: int) -> None:
        """Notes that every replica has the writes that were acknowledged before this time."""
        self._written_ns = {key: at_ns for key, at_ns in self._written_ns.items() if at_ns > healed_ns}

    def find_acknowledged(self, healed_ns: int, *, of_all_keys: bool) -> Acknowledged:
        """Returns the writes that were acknowledged by this time."""
        others = [*self._running.values()]
        for at_ns, write in reversed(self._latest):
            if at_ns <= healed_ns:
                break
            others.append(write)
        puts = {(write.key, write.value) for write in others if write.f == "put"}
        deletes = {write.key for write in others if write.f == "delete"}

        def has_put(key: str, id: int) -> bool:
            return id > self._forgotten_id and (key, id) not in puts and (key, id) not in self._indefinite

        return Acknowledged(
            keys=None if of_all_keys else [*map(str, self._written_ns)],
            has_put=has_put,
            has_deletes=lambda key: self._deleted.get(key, False) and key not in deletes,
        )
