"""Finds write skew (Adya's G2) in databases whose transactions are not recorded step by step.

Two transactions insert one row each, after each checked that the other's row does not exist. Only one of them may
succeed. See Jepsen's adya workload.
"""

from itertools import combinations, permutations

from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Verdict, anomaly, conclude
from sunder.history.history import History


class WriteSkew(Checker):
    """Inserts with the same key form a pair. Only one insert of each pair may succeed."""

    name = "write_skew"
    claim = "transactions are serializable, so only one of two conflicting ones succeeds"
    keeps_anomalies = True
    guarantee = bool
    only_if_guaranteed = True
    first_anomaly = "by-write"

    def check(self, history: History) -> Verdict:
        pairs = history.by_key("insert")
        found: list[Anomaly] = []
        for key, ops in pairs.items():
            inserted = [op for op in ops if op.type == "ok"]
            if len(inserted) > 1:
                message = (
                    f"write skew: both rows of {key} were inserted, "
                    "although each transaction had checked that the other row did not exist; no serial order allows that"
                )
                steps = [
                    (
                        op,
                        f"one transaction: found no row {other.invoke.value}, "
                        f"inserted row {op.invoke.value}, committed",
                    )
                    for op, other in permutations(inserted[:2])
                ]
                found.append(anomaly("write-skew", key, message, steps))
        tested = sum(any(a.end > b.index for a, b in combinations(ops, 2)) for ops in pairs.values())
        evidence = {"pairs": len(pairs), "tested": tested}
        undecided = (
            "" if tested else "no two inserts of a pair ran at the same time, so write skew was impossible"
        )
        scope = Scope.of_answers(history, "insert").counting(tested, "pairs")
        return conclude(history, self, found, undecided, evidence=evidence, scope=scope)
