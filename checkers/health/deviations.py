"""Finds the anomalies that sunder may have caused, by stopping or starting a node in a way that the user did not ask for.

Such an action is called a deviation. It may explain a crash of the same node, until this node serves again. If it
killed the node, it may also explain later damage to the data, unless the user asked for kills anyway. An anomaly that
is explained in this way leaves its obligation unmet, so a deviation never makes a run valid.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from sunder.checkers.health.logs import last_fault
from sunder.checkers.verdict import Anomaly
from sunder.history.alarms import DEVIATION, Deviation
from sunder.history.history import NEVER, History
from sunder.nemeses.fault import select_families
from sunder.nemeses.process import Stop
from sunder.timeline.episodes import timeline_of
from sunder.timeline.observations import list_exits


class Doubt(NamedTuple):
    """Describes which anomalies one deviation may have caused."""

    deviation: Deviation
    damaged_from: int
    """The index of the event after which the deviation may have damaged data. NEVER if it cannot have done so."""
    faults: frozenset[int]
    """For each exit that the deviation explains, the index of the last fault before it.

    Crashes and alarms list that fault in their `context`, and are matched by it.
    """

    @property
    def text(self) -> str:
        return self.deviation.text

    def explains(self, anomaly: Anomaly) -> bool:
        if anomaly.category.breaks_node:
            return anomaly.node == self.deviation.node and not self.faults.isdisjoint(anomaly.context)
        return max(anomaly.proof, default=NEVER) > self.damaged_from


def list_doubts(history: History) -> Iterator[Doubt]:
    has_hard_crashes = select_families(lambda family: family.crashes_hard, history.header.families)
    for probe in history.select_observations(DEVIATION):
        with suppress(msgspec.ValidationError):  # a malformed deviation explains nothing
            deviation = msgspec.convert(probe.value, Deviation)
            if deviation.has_killed and has_hard_crashes:
                yield Doubt(deviation, NEVER, frozenset())
                continue
            end_ns = timeline_of(history).find_return_ns(deviation.node, probe.end_ns)
            faults = frozenset(
                fault.index
                for each in list_exits(history)
                if each.node == deviation.node and not each.cause
                if probe.end_ns <= each.at_ns and each.running_ns <= end_ns
                for fault, _ in last_fault(history, each.at_ns)
            )
            # An operation that has begun during the stop may get its answer after the kill.
            stopped = (
                each.cause for each in timeline_of(history).injected if Stop.family in each.similar_families
            )
            last_stop = max((op.index for op in stopped if op.index < probe.index), default=NEVER)
            yield Doubt(deviation, last_stop if deviation.has_killed else NEVER, faults)
