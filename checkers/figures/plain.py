"""The account of a plain register, in which every write overwrites the value: the fate of each write."""

from collections.abc import Iterator
from typing import Any

from sunder.checkers.figures.counts import Fate
from sunder.checkers.figures.ending import Ending, View
from sunder.checkers.registers.overwrites import (
    BY_TIMESTAMPS,
    IN_SESSIONS,
    UNORDERED,
    Overwrites,
    get_found_value,
    order_of,
    registers_of,
)
from sunder.checkers.registers.version_graph import Reply
from sunder.history.history import History, Operation
from sunder.timeline.clocks import Clocks
from sunder.timeline.operations import get_written_value


class PlainAccount:
    """What became of the writes of one register."""

    def __init__(self, history: History, register: Overwrites) -> None:
        self._history, self.register = history, register
        answers = [Reply(op, (get_found_value(op),)) for op in register.reads]
        self.has_final_read = any(read.type == "ok" for read in register.finals)
        ending = history.once(Ending)
        readable, *others = ending.list_views(register.key, answers, final_tried=bool(register.finals))
        stored = [each for each in others if self.has_final_read and each.replies[0].op.f == "replica"]
        views = readable, *stored, *ending.list_settled(answers)
        proofs = (each for each in views if each.can_prove_loss and self._find_wrongly_missing(each))
        self.view = next(proofs, readable)
        """The first view that proves a loss which nothing allows, or else what clients can read."""
        self.missing = self._find_missing(self.view)
        """The acknowledged writes that began after all surviving writes had ended."""
        self.wrongly_missing = self._find_wrongly_missing(self.view) if self.missing else []
        """Those of them whose loss the guarantee forbids."""
        is_open = self.wrongly_missing or (register.acknowledged and not self.has_final_read)
        self.doubt = self.view.doubt if is_open else ""
        """Says why the history proves neither that the guarantee is broken, nor that it holds."""

    def _find_missing(self, view: View) -> list[Operation]:
        lost = self.register.in_real_time().find_lost_writes(_list_left(view), view.end)
        return [op for op in lost if op.end < view.until]

    def _find_wrongly_missing(self, view: View) -> list[Operation]:
        return [write for write in self._find_missing(view) if not self._find_cause(write, view)]

    def find_cause(self, write: Operation) -> str:
        """Says why the guarantee allows that a write is missing. Returns "" if it does not."""
        return self._find_cause(write, self.view)

    def _find_cause(self, write: Operation, view: View) -> str:
        order, register, left = self._history.once(order_of), self.register, _list_left(view)
        if order == UNORDERED:
            return "the database guarantees only that its replicas converge"
        proofs = (register.prove_outdated(each, view.end, write) for each in left)
        if order == IN_SESSIONS and None in proofs:
            return "the guarantee lets a write lose against an older one that its client had not seen"
        winners = (each for value in left for each in register.sources(value, view.end) if each)
        return self._history.once(Clocks).explain_loss(write, winners) if order == BY_TIMESTAMPS else ""

    def list_fates(self) -> Iterator[tuple[Operation, Fate]]:
        """Yields each acknowledged write with its fate."""
        view, left = self.view, _list_left(self.view)
        missing = {write.index for write in self.missing}
        sources = (next(self.register.sources(value, view.end), None) for value in left)
        kept = {write.index for write in sources if write is not None}
        for write in self.register.acknowledged:
            if not left or write.end > view.until:
                yield write, Fate.NOT_JUDGED
            elif write.index in missing:
                yield write, Fate.LOST if view.can_prove_loss else Fate.NOT_JUDGED
            elif write.index in kept:
                yield write, Fate.KEPT
            else:
                is_deleted = left == [None] and get_written_value(write) is not None
                yield write, Fate.DELETED if is_deleted else Fate.REPLACED


def _list_left(view: View) -> list[Any]:
    """Returns the values that a view shows. None stands for an empty register."""
    return [*dict.fromkeys(value for each in view.replies for value in each.ids or (None,))]


def plain_accounts_of(history: History) -> dict[Any, PlainAccount]:
    """Returns the account of each register. Raises Undecidable if values change without a write."""
    return history.once(_open_accounts)


def _open_accounts(history: History) -> dict[Any, PlainAccount]:
    return {key: PlainAccount(history, each) for key, each in history.once(registers_of).items()}
