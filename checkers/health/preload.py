"""Checks that the data of the setting `preload` is still there at the end of a run.

The harness reads the values back through each node that serves clients (harness/core/keys/preload.py), and records for each
node how many were intact, and which were not.
"""

import msgspec

from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Verdict, anomaly, conclude, ids, mark_met, mark_unmet
from sunder.history import plural
from sunder.history.history import History, Operation
from sunder.timeline.formation import serving
from sunder.timeline.observations import read_observations


class ReadBack(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one node returned. It is the value of the observation `preload`."""

    asked: int
    """The number of keys to read. If there are many keys, this is a sample."""
    intact: int = 0
    lost: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    error: str = ""
    """Why the other keys could not be read."""

    @property
    def unread(self) -> int:
        return self.asked - self.intact - len(self.lost) - len(self.changed)


class Preload(Checker):
    name = "preload"
    claim = "the data that was there before the test survives it"
    subject = "run"
    guarantee = bool
    rank = (
        Kind("lost", "Preloaded data is lost", Category.LOSS),
        Kind("changed", "Preloaded data is changed"),
    )

    def check(self, history: History) -> Verdict:
        reads = read_observations(history, self.name, ReadBack)
        found = [
            _damage(kind, op, keys, read.asked)
            for op, read in reads
            for kind, keys in (("lost", read.lost), ("changed", read.changed))
            if keys
        ]
        complete = [str(op.node) for op, read in reads if read.asked and not read.unread]
        # A node that answers no read at all may be a standby. Any other node that refuses reads may hide damage.
        partial = [
            (op, read)
            for op, read in reads
            if read.unread and (read.intact or not complete or op.node in serving(history))
        ]
        if partial:
            op, read = partial[0]
            why = f"{read.unread} of {plural.count(read.asked, 'preloaded value')} could not be read through {op.node}: {read.error}"
            proof = mark_unmet(self.name, why)
        elif complete:
            proof = mark_met(
                self.name,
                f"{plural.count(reads[0][1].asked, 'value was', 'values were')} read back through {', '.join(complete)}",
                Scope.of((op for op, _ in reads), nodes=complete).counting(reads[0][1].asked, "values"),
            )
        else:
            proof = mark_unmet(self.name, "the preloaded data was never read back")
        return conclude(history, self, found, proofs=[proof])


def _damage(kind: str, read: Operation, keys: tuple[str, ...], asked: int) -> Anomaly:
    what = "returned nothing" if kind == "lost" else "returned other data"
    message = (
        f"Preloaded data is {kind}: at the end of the run, {read.node} {what} for {len(keys)} of {plural.count(asked, 'value')} "
        f"({ids(keys)})"
    )
    return anomaly(kind, keys[0], message, [(read, f"{read.node} {what} for {ids(keys)}")])
