"""The account of a plain register, in which every write overwrites the value: the fate of each write."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sunder.checkers.figures.counts import Fate
from sunder.checkers.figures.ending import Ending
from sunder.checkers.registers.overwrites import Overwrites, get_found_value, registers_of
from sunder.history.history import NEVER, History, Operation
from sunder.timeline.operations import get_written_value


class PlainAccount:
    """What became of the writes of one register."""

    def __init__(self, register: Overwrites, ending: Ending) -> None:
        self.register = register
        finals = [read for read in register.finals if read.type == "ok"]
        audit = None if register.finals else ending.find_audit(register.reads)
        self.has_final_read = bool(finals)
        self.views = [audit.read] if audit else finals
        """The final reads, or the read after a round that stands in for them if the run ended before them."""
        self._judged_until = audit.read.index if audit else NEVER if finals else -1
        later = (op for op in register.reads if op.end > self._judged_until) if audit else ()
        self._left = {*map(get_found_value, (*self.views, *later))}
        self.missing = self._find_missing(register.in_real_time())
        """The acknowledged writes that began after all surviving writes had ended."""
        is_open = self.missing or (register.acknowledged and not finals)
        self.doubt = ending.doubt(register.key, finals) if is_open else ""
        """Says why the history proves neither that a write is lost, nor that none is."""
        self.lost = self.missing if (audit and audit.is_settled) or not self.doubt else []
        """The writes that are certainly lost, whether the guarantee allows that or not."""

    def _find_missing(self, order: Overwrites) -> list[Operation]:
        return [op for op in order.find_lost_writes([*self._left], NEVER) if op.end < self._judged_until]

    def list_wrongly_missing(self) -> list[Operation]:
        """Returns the missing writes that are newer than all survivors in the order that the database guarantees."""
        return self._find_missing(self.register) if self.missing else []

    def list_fates(self) -> Iterator[tuple[Operation, Fate]]:
        """Yields each acknowledged write with its fate."""
        missing = {write.index for write in self.missing}
        sources = (next(self.register.sources(value, NEVER), None) for value in self._left)
        kept = {write.index for write in sources if write is not None}
        for write in self.register.acknowledged:
            if write.end > self._judged_until:
                yield write, Fate.NOT_JUDGED
            elif write.index in missing:
                yield write, Fate.LOST if self.lost else Fate.NOT_JUDGED
            elif write.index in kept:
                yield write, Fate.KEPT
            else:
                is_deleted = self._left == {None} and get_written_value(write) is not None
                yield write, Fate.DELETED if is_deleted else Fate.REPLACED


def plain_accounts_of(history: History) -> dict[Any, PlainAccount]:
    """Returns the account of each register. Raises Undecidable if values change without a write."""
    return history.once(_open_accounts)


def _open_accounts(history: History) -> dict[Any, PlainAccount]:
    ending = history.once(Ending)
    return {key: PlainAccount(each, ending) for key, each in history.once(registers_of).items()}
