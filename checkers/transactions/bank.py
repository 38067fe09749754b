"""Checks that the total of all accounts never changes and no balance becomes negative (Jepsen's bank workload)."""

from typing import Any

import msgspec

from sunder.checkers.consistency import Judgement, bank, judge_order
from sunder.checkers.guarantees import CONSISTENCY_LEVELS, BankGuarantee, guarantee_of
from sunder.checkers.isolation_levels import STRICTEST
from sunder.checkers.isolation_levels import read_guarantee as guaranteed_level
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, Verdict, anomaly, conclude, explain_untested, garbled_answers
from sunder.history.history import History, Operation
from sunder.history.shape import Balances

ROUNDING = 1e-12
"""The largest rounding error of balances that are not whole numbers, relative to the largest balance."""


UNCLEAR = Judgement(not_judged="whether the transfers explain the balances")


class Bank(Checker):
    """The option `total` sets the expected total of all accounts.

    The default is the total of the first read that shows all balances. The option `{"negative": true}` allows negative
    balances.
    """

    name = "bank"
    claim = "transfers never change the total of all accounts"
    keeps_anomalies = True
    guarantee = bool | BankGuarantee
    levels = CONSISTENCY_LEVELS
    usual_level = "ordered-sequential"  # reads may be stale, but one order must explain all results
    also_reads = ("transactions",)
    only_if_guaranteed = True
    first_anomaly = "by-prefix"

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, BankGuarantee)
        if history.header.guarantees.get("transactions") and guaranteed_level(history).level == STRICTEST:
            guarantee = msgspec.structs.replace(guarantee, consistency="linearizable")
        total = guarantee.total
        reads = [op for op in history.select("balances") if op.type == "ok"]
        first: dict[Any, Operation] = {}
        """For each bank, the first read that shows all balances."""
        for op in reads:
            if op.value and None not in op.value.values():
                first.setdefault(op.key, op)
        found = [*garbled_answers(history, "balances")]
        for op in reads:
            balances: Balances = op.value
            if missing := [account for account, balance in balances.items() if balance is None]:
                message = f"account {missing[0]} had no balance: its row is missing (event {op.index})"
                found.append(anomaly("nil-balance", missing[0], message, [(op, f"found {balances}")]))
                continue
            steps = [(op, f"found {balances}: {_sum(balances)} in total")]
            expected: float | None = total
            if total is None and op.key in first:
                expected = _sum(first[op.key].value)
                steps.append((first[op.key], f"found {first[op.key].value}: {expected} in total"))
            rounding = _rounding(balances)
            if expected is not None and not abs(_sum(balances) - expected) <= rounding:  # also true for NaN
                message = f"the total of all accounts was {expected}, but a read (event {op.index}) found {_sum(balances)}"
                found.append(anomaly("wrong-total", None, message, steps))
            elif odd := [each for each in op.invoke.value or () if str(each) not in balances]:
                message = f"the answer of a read (event {op.index}) does not fit its request: it lacks account {odd[0]}"
                found.append(anomaly("nil-balance", odd[0], message, steps))
            elif not guarantee.negative and (
                below := [a for a, b in balances.items() if b and b < -rounding]
            ):
                message = f"account {below[0]} had a balance of {balances[below[0]]} (event {op.index})"
                found.append(anomaly("negative-balance", below[0], message, [(op, f"found {balances}")]))
        not_judged: list[str] = []
        if not found:
            for ops in history.by_key("transfer", "balances").values():
                of = bank(ops)
                order = judge_order(of, guarantee.consistency, "the bank") if of else UNCLEAR
                found += filter(None, [order.anomaly])
                not_judged.append(order.not_judged)
        transferred = any(op.type == "ok" for op in history.select("transfer"))
        changed = transferred or any(op.key in first and op.value != first[op.key].value for op in reads)
        undecided = explain_untested(read=first or (reads and total is not None), changed=changed)
        if not undecided and total is None and len(reads) == len(first):
            undecided = "only one read succeeded, so no totals were compared; repeat the test with more reads"
        scope = Scope.of(reads, "reads")
        return conclude(
            history,
            self,
            found,
            undecided,
            evidence={"reads": len(reads)},
            not_judged=not_judged,
            scope=scope,
        )


def _sum(balances: Balances) -> float:
    return sum(filter(None, balances.values()))


def _rounding(balances: Balances) -> float:
    """Returns the largest rounding error that these balances may have. Whole numbers have none."""
    found = [*filter(None, balances.values())]
    return ROUNDING * max(1.0, *map(abs, found)) if any(isinstance(b, float) for b in found) else 0
