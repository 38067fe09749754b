"""Checks linearizability: each operation must seem to take effect at one moment between its start and its end.

Keys are judged one by one, because a history is linearizable if each of its keys is. An unanswered operation may take
effect late or never. `checkers/search.py` searches for a valid order of the operations. Each key is a register
(checkers/registers/model.py), unless the user supplies a model of another object (checkers/models.py).

Source: Herlihy and Wing, "Linearizability", 1990.
"""

from typing import TYPE_CHECKING, Any

from sunder.checkers import models
from sunder.checkers.guarantees import RegisterGuarantee, guarantee_of
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers import versions
from sunder.checkers.registers.model import (
    ANY,
    KINDS,
    LOST_WRITE,
    STALE_READ,
    Register,
    RegularRegister,
    access,
    describe_unordered_calls,
    register,
    stale_read,
)
from sunder.checkers.scope import Scope
from sunder.checkers.search import Result, search, shrink
from sunder.checkers.verdict import Anomaly, Checker, OverBudget, Verdict, conclude, explain_untested
from sunder.history.history import History, Operation, Undecidable

if TYPE_CHECKING:
    from sunder.checkers.registers.zones import Undecided

QUICK_STATES_MAX = 20_000
"""The number of states to visit for a register in a small history, before compiled kernels are tried."""


class Linearizability(Checker):
    name = "linearizability"
    claim = "each read returns the latest value, as if there were only one copy"
    guarantee = bool | RegisterGuarantee
    levels = ("linearizable",)
    only_if_guaranteed = True
    judges_windows = True
    needs_final_reads = False
    key_holds = "object"
    first_anomaly = "by-prefix"
    rank = (
        LOST_WRITE,
        Kind("siblings", "Several values"),
        Kind("phantom", "Phantom value"),
        Kind("failed-but-visible", "Failed put is visible"),
        STALE_READ,
        Kind("impossible-result", "Not linearizable"),
        "wrong-version",
    )

    @classmethod
    def categorize(cls, anomaly: Anomaly) -> Category:
        return Category.LOSS if anomaly.newer_value == "gone" else super().categorize(anomaly)

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, RegisterGuarantee)

        def judge_with_kernels(history: History) -> Undecided:
            from sunder.checkers.registers.zones import find_undecided_keys  # noqa: PLC0415  loads numpy

            return find_undecided_keys(history, guarantee)

        left = None
        if history.suits_columns and not guarantee.model:
            left = history.run_kernels(judge_with_kernels, small=True)
        if left is None:
            objects = history.by_key(*(() if guarantee.model else KINDS))
            several = [_count_checkable(ops, guarantee) for ops in objects.values()]
            number, reads = len(objects), sum(several)
            changed = any(
                found and _has_changed(ops, guarantee)
                for found, ops in zip(several, objects.values(), strict=True)
            )
        else:
            objects, number, reads, changed = left.operations, left.registers, left.reads, left.changed
        first_try = None if guarantee.model or left is not None else QUICK_STATES_MAX
        found, undecided, exhausted = _judge_all(objects, guarantee, first_try)
        if exhausted and first_try is not None:
            # checkers/registers/zones.py judges most registers without a search, but loading numpy takes time. So use it only if
            # the first search has reached its limit.
            left = history.run_kernels(judge_with_kernels, small=True)
            objects = objects if left is None else left.operations
            found, undecided, _ = _judge_all(objects, guarantee)
        if guarantee.versions and not found:
            found += versions.wrong_versions(history, exact=guarantee.versions == "exact")
        if (
            not undecided
            and guarantee.unread == "unknown"
            and (why := explain_untested(read=reads, changed=changed))
        ):
            undecided.append(why)
        scope = Scope.of_answers(history, *(() if guarantee.model else KINDS))
        return conclude(
            history, self, found, undecided, evidence={"objects": number, "reads": reads}, scope=scope
        )


def _judge_all(
    objects: dict[Any, list[Operation]], guarantee: RegisterGuarantee, states_max: int | None = None
) -> tuple[list[Anomaly], list[str], bool]:
    """Returns the anomalies of all objects, the reasons why some are undecided, and whether a search reached its limit."""
    found: list[Anomaly] = []
    undecided: list[str] = []
    exhausted = False
    judge = _judge_model if guarantee.model else _judge_register
    try:
        for key, ops in objects.items():
            if not guarantee.model and any(op.invoke.meta.get("ttl_seconds") for op in ops):
                undecided.append(f"values of key {key} expire, which this checker does not support")
                continue
            result = judge(key, ops, guarantee, found, states_max)
            if result.exhausted:
                exhausted = True
                undecided.append(
                    f"key {key}: the search for an order reached its limit after {result.visited - 1:,} states; "
                    "to search longer, run `sunder check` with a higher --time"
                )
                if states_max is not None:
                    break
    except OverBudget as problem:  # keep the anomalies found so far
        undecided.append(str(problem))
    return found, undecided, exhausted


def _count_checkable(ops: list[Operation], guarantee: RegisterGuarantee) -> int:
    """Counts the operations whose answers can contradict the answers of other operations."""
    if guarantee.model:
        return sum(op.type == "ok" and op.value not in (None, op.invoke.value) for op in ops)
    reads = (op for op in ops if op.f in ("get", "cas") and op.type != "info")
    return sum(not access(op, guarantee).writes_only for op in reads)


def _has_changed(ops: list[Operation], guarantee: RegisterGuarantee) -> bool:
    """Whether any write succeeded, or any operation found a state other than the initial one.

    Also true if no operation can change the state of the user's model.
    """
    if guarantee.model:

        def changes(op: Operation) -> bool:
            of = models.Modelled(guarantee.model, None, [op])
            try:
                return of.step(of.initial, of.calls[0].what) != (of.initial,)
            except Undecidable:
                return True  # the model rejects this call in the initial state, but the call may change another state

        tried = (Operation(op.invoke) for op in ops if op.type != "ok")
        return any(changes(op) for op in ops if op.type == "ok") or not any(map(changes, tried))
    found = (access(op, guarantee) for op in ops if op.type == "ok")
    return any(
        not what.reads_only or what.expects not in (ANY, guarantee.first(ops[0].key)) for what in found
    )


def _judge_model(
    key: Any, ops: list[Operation], guarantee: RegisterGuarantee, found: list[Anomaly], states_max: int | None
) -> Result:
    of = models.Modelled(guarantee.model, key, ops)
    result = search(of, states_max)
    if result.impossible is not None:
        found.append(models.explain_model(of, result, shrink(of, result.impossible, search)))
    return result


def _judge_register(
    key: Any, ops: list[Operation], guarantee: RegisterGuarantee, found: list[Anomaly], states_max: int | None
) -> Result:
    regular = guarantee.consistency == "regular"
    of, impossible_values = register(key, ops, guarantee)
    found += impossible_values

    def judge(of: Register, states_max: int | None) -> Result:
        return search(RegularRegister(of) if regular else of, states_max)

    result = judge(of, states_max)
    if result.impossible is not None:
        # Later anomalies are not reported, because they may only be consequences of the first one.
        impossible = next(c for c in of.calls if c.op is result.impossible.op)
        # The worst anomaly is a final read that misses a write, so report it if there is one. Only a write proves this,
        # because other reads may be stale themselves.
        last = next((c for c in reversed(of.calls) if c.reads_only and c.op.invoke.meta.get("final")), None)
        found.append(
            (last and stale_read(of, last, regular=True))
            or stale_read(of, impossible, regular=regular)
            or describe_unordered_calls(of, shrink(of, impossible, judge), impossible, regular=regular)
        )
    return result
