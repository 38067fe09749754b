"""Checks that no generated id is returned twice.

With the option `{"consistency": "linearizable"}`, ids are time stamps: an id must be greater than all ids that were returned
before its request began.
"""

import re
from bisect import bisect_left
from decimal import Decimal
from itertools import accumulate
from operator import itemgetter
from typing import Any

from sunder.checkers.consistency import not_judged_unless_linearizable
from sunder.checkers.guarantees import CONSISTENCY_LEVELS, UniqueIdsGuarantee, guarantee_of
from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Verdict, anomaly, conclude
from sunder.history.history import History, Operation


class UniqueIds(Checker):
    name = "unique_ids"
    claim = "no id is generated twice"
    keeps_anomalies = True
    guarantee = bool | UniqueIdsGuarantee
    levels = CONSISTENCY_LEVELS
    only_if_guaranteed = True
    first_anomaly = "by-prefix"
    rank = (Kind("duplicate", "Duplicate id"), Kind("went-back", "Time stamps went back"))
    sorts_anomalies = True

    def check(self, history: History) -> Verdict:
        first: dict[Any, Operation] = {}
        found: list[Anomaly] = []
        generated = 0
        for op in history.select("generate"):
            if op.type != "ok" or op.value is None:
                continue
            generated += 1
            if (other := first.setdefault(op.value, op)) is not op:
                message = f"id {op.value} was generated twice (events {other.index} and {op.index})"
                steps = [(other, "generated it first"), (op, "generated it again")]
                found.append(anomaly("duplicate", op.value, message, steps))
        stamped = [
            (op, stamp)
            for op in history.select("generate")
            if op.type == "ok" and (stamp := _stamp(op.value))
        ]
        backwards = _backwards(stamped)
        ordered = guarantee_of(history, self.name, UniqueIdsGuarantee).consistency == "linearizable"
        not_judged = (
            "" if ordered or not backwards else not_judged_unless_linearizable("the order of the ids")
        )
        undecided = "" if generated > 1 else f"{'only one' if generated else 'no'} id was generated"
        if ordered and len(stamped) < generated:
            undecided = undecided or "some ids are not numbers, so their order is unknown"
        evidence = {"generated": generated}
        anomalies = found + (backwards if ordered else [])
        scope = Scope.of_answers(history, "generate").counting(generated, "ids")
        return conclude(
            history,
            self,
            anomalies,
            not_judged=[not_judged],
            undecided=undecided,
            evidence=evidence,
            scope=scope,
        )


_NUMBER = re.compile(r"-?\d+(\.\d+)?(e[-+]?\d+)?", re.ASCII | re.IGNORECASE)


def _stamp(id: Any) -> tuple[Decimal, ...]:
    """Returns the numbers that a time stamp consists of, or () if `id` is not a time stamp. Some histories store time
    stamps as text.

    >>> _stamp(7), _stamp('"1766318400.0000000001"'), _stamp("[5 10]"), _stamp("a7")
    ((Decimal('7'),), (Decimal('1766318400.0000000001'),), (Decimal('5'), Decimal('10')), ())
    """
    parts = str(id).strip('"[]').split()
    return tuple(map(Decimal, parts)) if all(map(_NUMBER.fullmatch, parts)) else ()


def _backwards(stamped: list[tuple[Operation, tuple[Decimal, ...]]]) -> list[Anomaly]:
    """Finds ids that are not greater than an id that was returned before their request began."""
    ended = sorted(stamped, key=lambda each: each[0].end)
    highest = list(accumulate(ended, lambda a, b: max(a, b, key=itemgetter(1))))
    found: list[Anomaly] = []
    for op, stamp in ended:
        before = bisect_left(ended, op.index, key=lambda each: each[0].end)
        other, latest = highest[before - 1]
        if before and latest > stamp:
            message = f"Time stamps went back: {op.value} (event {op.index}) was returned after {other.value} (event {other.index})"
            steps = [(other, "was answered first"), (op, "began later, but got a smaller id")]
            found.append(anomaly("went-back", None, message, steps))
    return found
