"""Guesses which parts of a schedule are enough for an anomaly. Most bugs need only a few operations and one fault."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.reproduce.shrinking.edits import cut, without
from sunder.nemeses import pacing
from sunder.nemeses.fault import Disruption, Rollback, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

END_NS = 4_000_000_000
"""The maximum time between the last event of a guess and its final reads."""

HEALED_NS = 1_000_000_000
"""If no round ends after the witness, a guess ends this long after it."""

CONCURRENT_NS = 100_000_000
"""Two operations count as concurrent if they start within this time of each other."""


class Guesses:
    """Parts of a schedule around the witness of an anomaly, the most likely first. There are none without a witness."""

    def __init__(self, schedule: Schedule, anomaly: Anomaly) -> None:
        self.schedule, self.key = schedule, anomaly.key
        self.witness = [o for o in schedule.ops if o.order in anomaly.proof]
        self.needs_final_reads = len(self.witness) < len(anomaly.proof)
        self.first_ns = min((o.time for o in self.witness), default=0)
        self.last_ns = max((o.time for o in self.witness), default=0)

    def of_witness(self) -> Iterator[Schedule]:
        """Yields the operations of the witness with one fault, with none, and with all that can have mattered."""
        if not self.witness:
            return
        if all(o.f == "txn" for o in self.witness) and not self.needs_final_reads:
            # Transactions disturb each other only if they overlap. So remove all pauses between them.
            yield pacing.change_events(self._keep(self.witness, []), lambda event: {"time": 0, "after": ()})
        singles = self._list_single_faults()
        for faults in (*singles[:1], [], *singles[1:], self._list_faults()):
            yield self._keep(self.witness, faults)

    def of_neighbours(self) -> Iterator[Schedule]:
        """Yields the witness with the operations on its key, and with those of its time, which may have undone a write."""
        if not self.witness:
            return
        if of_key := [o for o in self.schedule.ops if o.key == self.key]:
            for faults in (*self._list_single_faults(), []):
                yield self._keep(of_key, faults)
        begin_ns, end_ns = self.first_ns - CONCURRENT_NS, self.last_ns + CONCURRENT_NS
        close = [o for o in self.schedule.ops if begin_ns <= o.time <= end_ns]
        yield self._keep(close, [])
        for ops in filter(None, (of_key, close)):
            yield self._keep(ops, self._list_faults())

    def _list_faults(self) -> list[TimedFault]:
        return [f for f in self.schedule.faults if f.time <= self.last_ns or self.needs_final_reads]

    def _list_single_faults(self) -> list[list[TimedFault]]:
        """Returns the last two faults before the witness ends, and the next one. Skips rollbacks, which need a snapshot."""
        alone = [
            f
            for f in self._list_faults()
            if isinstance(f.fault, Disruption) and not isinstance(f.fault, Rollback)
        ]
        before, after = (
            [f for f in alone if f.time <= self.last_ns],
            [f for f in alone if f.time > self.last_ns],
        )
        return [[f] for f in sorted((*before[-2:], *after[:1]), key=lambda f: abs(f.time - self.last_ns))]

    def _keep(self, ops: Sequence[TimedOp], faults: Sequence[TimedFault]) -> Schedule:
        """Returns a schedule with only these events. Its `end` is 0 if the anomaly shows without final reads."""
        end_ns = min(max(e.time for e in (*ops, *faults)) + END_NS, self.schedule.end)
        part = replace(
            self.schedule,
            ops=tuple(ops),
            faults=tuple(faults),
            keys=(self.key,) if isinstance(self.key, str) else self.schedule.keys,
            end=end_ns if self.needs_final_reads else 0,
        )
        return pacing.reconnect_events(part, self.schedule)


def select_rounds(schedule: Schedule, anomaly: Anomaly) -> Iterator[Schedule]:
    """Yields the rounds of the witness: first alone, and then with more and more earlier rounds."""
    if not anomaly.witness:
        return
    ends = [each.time for each in schedule.faults if isinstance(each.fault, Settle)]
    # The witness may have events that no schedule lists, such as a crash or the reads after a round.
    first_ns, last_ns = (
        max((each.time for each in schedule.events if each.order <= order), default=0)
        for order in (min(anomaly.witness), max(anomaly.witness))
    )
    end_ns = min((end for end in ends if end >= last_ns), default=last_ns + HEALED_NS)
    begins = [end for end in reversed(ends) if end < first_ns]
    spans = [(begin_ns, end_ns) for begin_ns in (*begins[:1], *begins[2:3], 0)]
    # Often, the damage is done in the first round of the witness, and only the last read proves it.
    # Without the earlier rounds, another node may lead. So try that round with them too.
    first = [(begin_ns, end) for end in ends if first_ns <= end < end_ns for begin_ns in (spans[0][0], 0)][:2]
    for begin_ns, end_ns in dict.fromkeys((*first, *spans)):
        later = without(schedule, [each for each in schedule.events if 0 < each.time <= begin_ns])
        if len((part := cut(later, end_ns, begin_ns)).events) < len(schedule.events):
            yield part
