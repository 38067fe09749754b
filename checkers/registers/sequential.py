"""Checks that registers are sequentially consistent: one order of all operations on all keys explains every read.

The order must agree with the order of each session, but not with real time. So reads may be stale. This is the same as
strong session serializability, if each operation is a transaction (checkers/registers/causal.py). With the guarantee
`ordered-sequential`, the writes of each key must also take effect in real time (checkers/consistency.py).

Source: Lamport, "How to make a multiprocessor computer that correctly executes multiprocess programs", 1979.
"""

from typing import Literal

import msgspec

from sunder.checkers.consistency import judge_order
from sunder.checkers.guarantees import RegisterGuarantee
from sunder.checkers.registers.causal import Causal, judge_as_transactions
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.registers.model import KINDS, register
from sunder.checkers.registers.overwrites import sessions_of
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Valid, Verdict, conclude
from sunder.history.history import History, Operation


class Sequential(Checker):
    name = "sequential"
    claim = "all clients see the same order of all operations"
    guarantee = bool | Literal["ordered-sequential"]
    also_reads = ("linearizability",)
    only_if_guaranteed = True
    judges_windows = True
    needs_final_reads = False
    spans_keys = True
    first_anomaly = "by-prefix"
    rank = Causal.rank
    sorts_anomalies = True

    def check(self, history: History) -> Verdict:
        # A linearizable history is sequentially consistent, and real time makes its order much easier to find.
        strict = Linearizability().check(history)
        scope = Scope.of_answers(history, "get", "put", "cas", "delete")
        if strict.valid is Valid.VALID:
            return conclude(history, self, evidence=strict.evidence, scope=scope)
        found, undecided, evidence = judge_as_transactions(history, "strong-session-serializable")
        reasons = [undecided] if undecided else []
        if not found and history.header.guarantees.get(self.name) == "ordered-sequential":
            found = _writes_out_of_order(history, reasons)
        return conclude(history, self, found, reasons, evidence=evidence, scope=scope)


def _writes_out_of_order(history: History, undecided: list[str]) -> list[Anomaly]:
    session = history.once(sessions_of)
    found: list[Anomaly] = []
    for key, ops in history.by_key(*KINDS).items():
        renamed = [
            Operation(msgspec.structs.replace(op.invoke, process=session(op)), op.complete) for op in ops
        ]
        judged = judge_order(register(key, renamed, RegisterGuarantee())[0], "ordered-sequential", f"{key}")
        found += filter(None, [judged.anomaly])
        undecided += [f"not judged: {judged.not_judged}"] if judged.gave_up else []
    return found
