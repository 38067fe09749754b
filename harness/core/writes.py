"""Follows the puts and deletes of a run, to tell which of them were acknowledged before a heal."""

from collections import deque
from collections.abc import Sequence
from typing import Any

from sunder.harness.core.spec.inspector import Acknowledged
from sunder.history.generator import SECOND
from sunder.history.op import Op, Process

WRITES = ("put", "delete")

REMEMBERED_NS = 60 * SECOND
"""How long the time of an acknowledgement is remembered. Then the write counts as acknowledged before any heal."""


class Writes:
    def __init__(self) -> None:
        self.has_any = False
        """Whether a write has been acknowledged."""
        self._running: dict[Process, Op] = {}
        self._indefinite: list[Op] = []
        self._latest = deque[tuple[int, Op]]()
        """The latest acknowledged writes, each with the time of its acknowledgement."""
        self._written_ns: dict[Any, int] = {}
        """When a write of each key was last acknowledged, for the keys that may not have reached all replicas."""
        self._deleted = set[Any]()

    def note(self, events: Sequence[Op]) -> None:
        for event in events:
            if event.f not in WRITES:
                continue
            if event.type == "invoke":
                self._running[event.process] = event
            elif (write := self._running.pop(event.process, None)) is None or event.type == "fail":
                continue
            elif event.type == "info":
                self._indefinite.append(write)
            else:
                self._acknowledge(write, event.time)

    def _acknowledge(self, write: Op, now_ns: int) -> None:
        self.has_any, self._written_ns[write.key] = True, now_ns
        if write.f == "delete":
            self._deleted.add(write.key)
        self._latest.append((now_ns, write))
        while self._latest[0][0] < now_ns - REMEMBERED_NS:
            self._latest.popleft()

    def note_agreement(self, healed_ns: int) -> None:
        """Notes that every replica has the writes that were acknowledged before this time."""
        self._written_ns = {key: at_ns for key, at_ns in self._written_ns.items() if at_ns > healed_ns}

    def find_acknowledged(self, healed_ns: int, *, of_all_keys: bool) -> Acknowledged:
        """Returns the writes that were acknowledged by this time."""
        others = [*self._running.values(), *self._indefinite]
        for at_ns, write in reversed(self._latest):
            if at_ns <= healed_ns:
                break
            others.append(write)
        return Acknowledged(
            keys=None if of_all_keys else [*map(str, self._written_ns)],
            excepted={(write.key, write.value) for write in others if write.f == "put"},
            deleted=self._deleted - {write.key for write in others if write.f == "delete"},
        )
