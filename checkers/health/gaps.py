"""Finds the anomalies that a gap may have caused. A gap is a Linux feature that a program asked for and lockstep lacks.

A gap may explain the exit of the process that had just hit it, the alarms at that moment, and the outage that follows.
It may also explain an alarm or an outage that quotes the gap's error soon afterwards. It never explains lost or wrong
data. An anomaly that a gap explains leaves its obligation unmet, so the run is unknown and not valid.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from sunder.checkers.health import logs
from sunder.checkers.health.crashes import NEAR_NS
from sunder.checkers.kinds import Category
from sunder.checkers.verdict import Anomaly
from sunder.history.alarms import Exit, Gap, Match, Processes
from sunder.history.history import NEVER, History, Operation, Undecidable
from sunder.history.op import PROBE
from sunder.timeline.episodes import timeline_of
from sunder.timeline.observations import select_records

OF_ERRORS = ("assertion", "crash", "thread", "traceback", "uncaught")
"""The kinds of alarms that a failed system call can cause."""
LAST_WORDS_NS = 100_000_000
"""The maximum time from an error message in the log to an exit that counts as its result."""


class GapDoubt(NamedTuple):
    """Describes which anomalies one gap may have caused."""

    history: History
    gap: Gap
    alarms: list[Match]
    ended: Exit | None = None

    @property
    def text(self) -> str:
        return f"on {self.gap.node}, {self.gap.text} (try --world docker)"

    def has_last_words_of(self, ended: Exit) -> bool:
        if ended.cause or ended.node != self.gap.node:
            return False
        return any(0 <= ended.at_ns - (each.at_ns or 0) <= LAST_WORDS_NS for each in self.alarms)

    def explains(self, anomaly: Anomaly) -> bool:
        if anomaly.category is Category.OUTAGE:
            return self._explains_outage(self.history.at(anomaly.proof))
        if not anomaly.category.breaks_node or anomaly.node != self.gap.node:
            return False
        if anomaly.category is Category.CRASH and self.ended:
            return anomaly.at_ns == self.ended.at_ns
        return any(each.text in anomaly.quote for each in self.alarms)

    def _explains_outage(self, proof: Sequence[Operation]) -> bool:
        if self.ended is None:
            end_ns = max((op.end_ns for op in proof), default=NEVER)
            return (
                any(map(self._is_quoted_by, proof)) and self.gap.at_ns <= end_ns <= self.gap.last_ns + NEAR_NS
            )
        if self.ended.child:
            return False
        began_ns = min((op.end_ns for op in proof), default=NEVER)
        is_later = any(op.end_ns >= self.ended.running_ns for op in proof)
        return is_later and began_ns <= timeline_of(self.history).find_return_ns(
            self.gap.node, self.ended.at_ns
        )

    def _is_quoted_by(self, op: Operation) -> bool:
        """Whether a request or an observation has got the gap's error from the gap's node."""
        said = str(op.value) if op.process == PROBE else op.error
        return (op.node == self.gap.node or self.gap.node in said) and self.gap.is_quoted_in(said)


def list_doubts(history: History) -> Iterator[GapDoubt]:
    for probe in select_records(history, "processes"):
        with suppress(msgspec.ValidationError):  # a malformed record explains nothing
            seen = msgspec.convert(probe.value, Processes)
            quoted = [GapDoubt(history, gap, _list_quotes(history, gap)) for gap in reversed(seen.gaps or ())]
            for ended in seen.exits:
                if gap := ended.gap:
                    yield GapDoubt(history, gap, _list_alarms(history, gap, ended.at_ns), ended)
                yield from (each._replace(ended=ended) for each in quoted if each.has_last_words_of(ended))
            yield from quoted


def describe_gaps(history: History) -> str:
    """Describes the missing Linux features that programs asked for after the clients had started."""
    return "; ".join(dict.fromkeys(each.gap.text for each in list_doubts(history) if each.gap.last_ns > 0))


def _list_quotes(history: History, gap: Gap) -> list[Match]:
    return [each for each in _list_alarms(history, gap, gap.last_ns + NEAR_NS) if gap.is_quoted_in(each.text)]


def _list_alarms(history: History, gap: Gap, end_ns: int) -> list[Match]:
    with suppress(Undecidable):
        said = logs.read_scan(history).matches.get(gap.node, [])
        errors = (each for each in said if each.kind in OF_ERRORS or (each.kind == "last" and each.where))
        return [each for each in errors if gap.at_ns <= (each.at_ns or 0) <= end_ns]
    return []
