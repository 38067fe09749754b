"""Locates the witness of an anomaly in the schedule of its run. The passes use this to guess which events matter."""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.explain.life.subject import read_lag
from sunder.history.history import NEVER, History
from sunder.nemeses import pacing
from sunder.nemeses.schedule import Schedule
from sunder.timeline.observations import STORED


class Witness(msgspec.Struct, frozen=True):
    """The events that prove an anomaly, and the history that has them."""

    anomaly: Anomaly
    """Its `witness` and `context` name events by their `order` in the schedule, and not by their index in the history."""
    history: History
    end_ns: int
    """When the last of these events had ended. It is 0 if the anomaly names no events."""
    heal_ns: int
    """When the run healed its last faults. It is NEVER if the run stopped before that."""
    lagging_key: str | None = None
    """If replicas were too slow to agree: the key that came last. The anomaly itself names none."""
    has_look: bool = False
    """Whether it has a look at a replica. Such looks end with the last round."""

    @classmethod
    def of(cls, anomaly: Anomaly, history: History, followed: Schedule | None) -> Witness:
        """`followed` is the schedule that the run followed. It is None if the schedule was made from this history.

        An operation that is part of a larger one, such as a call in a transaction, is replaced by the larger one.
        """
        operations = history.at(anomaly.witness)
        parents = {o.index: o.parent for o in operations if o.parent is not None}
        played = (pacing.match_schedule(followed, history) if followed else None) or {}
        orders = {o.index: event.order for queue in played.values() for event, o in queue}
        beyond = (
            max(orders.values(), default=-1) + 1
        )  # for events that no schedule lists, such as final reads

        def renumber(indices: Iterable[int]) -> tuple[int, ...]:
            return tuple(orders.get(index, beyond + index) for index in (parents.get(i, i) for i in indices))

        lag = read_lag(operations)
        return cls(
            replace(anomaly, witness=renumber(anomaly.witness), context=renumber(anomaly.context)),
            history,
            end_ns=max(((o.complete or o.invoke).time for o in operations), default=0),
            heal_ns=history.event(history.phases["heal"]).time if "heal" in history.phases else NEVER,
            lagging_key=lag.last.key if lag and lag.last else None,
            has_look=any(o.f == STORED for o in operations),
        )
