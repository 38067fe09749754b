"""Checks that one order of all operations on an object explains every answer.

How the order must agree with time depends on the consistency level that the system guarantees:

| level | the order must agree with |
|---|---|
| `linearizable` | real time: each operation takes effect between its start and its end |
| `ordered-sequential` | the order of each client's operations, and the real time of writes; reads may be stale |
| `sequential` | the order of each client's operations |
| `serializable` | nothing, but there must be an order |
| `eventual` | nothing; this file does not judge it |

Every history that is possible at the first level is possible at all levels.

Sources: Lamport, "How to make a multiprocessor computer that correctly executes multiprocess programs", 1979; Lev-Ari et
al., "Composing ordered sequential consistency", 2017.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from sunder.checkers.guarantees import Consistency
from sunder.checkers.search import Call, Object, Result, shrink
from sunder.checkers.verdict import OPERATIONS_MAX, Anomaly, Step, anomaly
from sunder.history.history import NEVER, Operation

READS = ("get", "read", "balances")

STATES_MAX = 20_000
"""The maximum number of states to visit for one object, in addition to one state for each call."""

CALLS_MAX = 20_000
"""The maximum number of calls to judge."""

CHAINS_MAX = 2_000_000
"""The maximum number of states times clients, because the search examines every client in each state. An operation
without an answer counts as a separate client."""


class Judgement(NamedTuple):
    anomaly: Anomaly | None = None
    not_judged: str = ""
    """What was not judged, or "" if everything was."""
    gave_up: bool = False
    """Whether the search ended before it had judged the guaranteed level."""


def not_judged_unless_linearizable(what: str) -> str:
    return f"{what}; `sunder check --isolation linearizable` judges this"


def judge_order(of: Object, level: Consistency, what: str) -> Judgement:
    """Looks for an order of the object's calls. `what` names the object, such as "the counter"."""
    if level == "eventual":
        return Judgement(not_judged=not_judged_unless_linearizable(f"stale reads of {what}"))
    if len(of.calls) > CALLS_MAX:
        return Judgement(None, f"the order of the operations on {what}, because there are too many", True)
    found = search_order(of, STATES_MAX, level="linearizable")
    if not found.exhausted and found.impossible is None:
        return Judgement()
    if level != "linearizable":
        found = search_order(of, STATES_MAX, level=level)
    if found.impossible is not None:
        calls = shrink(of, found.impossible, partial(search_order, level=level))
        return Judgement(_explain_impossible_call(found.impossible, calls, level))
    if found.exhausted:
        return Judgement(
            None, f"the order of the operations on {what}, because too many orders are possible", True
        )
    return Judgement(not_judged=not_judged_unless_linearizable(f"stale reads of {what}"))


def _explain_impossible_call(impossible: Call, calls: list[Call], level: Consistency) -> Anomaly:
    op = impossible.op
    where = "" if op.key is None else f" of {op.key}"
    real_time = "" if level != "linearizable" else " in real time"
    message = (
        f"Impossible answer: {op.f}{where} (event {op.index}) returned {op.value}, and no order of the operations"
        f"{real_time} explains this"
    )
    others = [c for c in reversed(calls) if c is not impossible]
    steps: list[Step] = [(op, f"returned {op.value}")]
    steps += [(c.op, f"returned {c.op.value}" if _reads(c) else "changes the result") for c in others]
    return anomaly("impossible-answer", op.key, message, steps[:OPERATIONS_MAX])


class _Chain(NamedTuple):
    """Calls that must take effect one after the other."""

    calls: tuple[Call, ...]
    optional: bool = False
    """Whether the calls may have had no effect."""


def _chains(calls: list[Call], level: str) -> list[_Chain]:
    sessions: dict[Any, list[Call]] = {}
    found: list[_Chain] = []
    for call in calls:
        if call.end == NEVER or call.optional:
            if not _reads(call):
                found.append(_Chain((call,), optional=True))
        elif level == "serializable":
            found.append(_Chain((call,)))
        else:
            sessions.setdefault(call.op.process, []).append(call)
    return [_Chain(tuple(each)) for each in sessions.values()] + found


def _reads(call: Call) -> bool:
    return call.op.f in READS


def _first(chains: list[_Chain], now: list[int]) -> Call | None:
    """Of the calls that must still take effect, returns the one that ends first."""
    waiting = [
        chain.calls[at]
        for chain, at in zip(chains, now, strict=True)
        if not chain.optional and at < len(chain.calls)
    ]
    return min(waiting, key=lambda call: call.end, default=None)


def search_order(of: Object, states_max: int, *, level: str) -> Result:  # noqa: PLR0912  a hot loop, in which calls would cost time
    """Searches for an order that explains all answers. Visits at most `states_max` states, plus one for each call.

    Reads take effect as soon as a state explains them, because this never excludes a valid order. If there is no order,
    the result names the first call that no partial order can explain.
    """
    chains = _chains(sorted(of.calls, key=lambda call: call.start), level)
    required = [i for i, chain in enumerate(chains) if not chain.optional]
    strict = level == "linearizable"
    ordered = strict or level == "ordered-sequential"
    states_max = min(states_max + len(of.calls), CHAINS_MAX // max(1, len(chains)))
    if states_max < sum(not _reads(call) for i in required for call in chains[i].calls):
        return Result(exhausted=True)  # a complete order visits a state for each write
    # Each entry has the state after a call, the positions in all chains before this call, and the chain of this call.
    # There may be thousands of chains, so the positions after the call are computed only when the state is visited.
    todo: list[tuple[Any, list[int], int | None]] = [(of.initial, [0] * len(chains), None)]
    seen: set[tuple[tuple[int, ...], Any]] = set()
    best: Call | None = None
    visited = 0
    while todo:
        state, before, taken = todo.pop()
        now = before.copy()
        if taken is not None:
            now[taken] += 1
        if (reached := (tuple(now), state)) in seen:
            continue
        seen.add(reached)
        visited += 1
        if visited > states_max:
            return Result(exhausted=True, visited=visited)
        first = _first(chains, now)
        more = True
        while more and first is not None:
            more = False
            for i in required:
                each = chains[i].calls
                while now[i] < len(each) and _reads(call := each[now[i]]):
                    late = strict and call.start > first.end
                    if late or [*of.step(state, call.what)] != [state]:
                        break
                    now[i] += 1
                    more = True
            first = _first(chains, now) if more else first
        if first is None:
            return Result(visited=visited)
        if best is None or first.end > best.end:
            best = first
        options: list[tuple[int, int, Any]] = []
        for i, chain in enumerate(chains):
            if now[i] == len(chain.calls):
                continue
            call = chain.calls[now[i]]
            if call.start > first.end and (strict or (ordered and not _reads(call))):
                continue  # `first` ended before this call began
            end = NEVER if chain.optional else call.end
            options += [(end, i, new) for new in of.step(state, call.what)]
        options.sort(key=lambda option: -option[0])
        todo += [(new, now, i) for _, i, new in options]
    return Result(best, visited=visited)


Balances = tuple[int, ...]


def _call(op: Operation, *what: Any, reads_only: bool = False) -> Call:
    return Call(op, op.index, op.end, what, reads_only=reads_only)


class CounterObject(Object):
    def __init__(self, ops: Iterable[Operation], initial: int) -> None:
        self.initial = initial
        super().__init__(
            _call(op, op.f, op.value if op.f == "read" else op.invoke.value, reads_only=op.f == "read")
            for op in ops
            if op.type == "ok" or (op.f == "add" and op.possible)
        )

    def step(self, state: int, what: tuple[str, int]) -> Sequence[int]:
        f, value = what
        if f == "add":
            return (state + value,)
        return (state,) if value == state else ()


class BankObject(Object):
    """The state is a pair: whether the balances are known, and the balances of all accounts.

    Until the first read, the second item contains only the changes of the balances.
    """

    def __init__(self, calls: Iterable[Call], accounts: int) -> None:
        super().__init__(calls)
        self.initial = (False, (0,) * accounts)

    def step(self, state: tuple[bool, Balances], what: tuple[str, Balances]) -> Sequence[Any]:
        (known, balances), (f, value) = state, what
        if f == "transfer":
            return (
                (known, tuple(balance + change for balance, change in zip(balances, value, strict=True))),
            )
        return ((True, value),) if value == balances or not known else ()


def bank(ops: Sequence[Operation]) -> BankObject | None:
    """Returns the bank as an object, or None if a balance or an amount is missing or not a whole number, or if an
    operation uses an unknown account."""
    reads = [op for op in ops if op.f == "balances" and op.type == "ok"]
    if not reads:
        return None
    accounts = dict[str, None].fromkeys(reads[0].value)
    first = min(read.end for read in reads)
    calls: list[Call] = []
    for op in ops:
        if op.f == "balances" and op.type == "ok":
            value: Any = op.value
            balances = tuple(value.get(account) for account in accounts)
            if value.keys() != accounts.keys() or not _whole(balances):
                return None
            # The first read makes the balances known, so it changes the state.
            calls.append(_call(op, op.f, balances, reads_only=op.index > first))
        elif op.f == "transfer" and op.possible:
            order = cast("dict[str, Any]", op.invoke.value or {})
            if not _whole([order.get("amount")]):
                return None
            source, target = _name(order.get("from")), _name(order.get("to"))
            names = [_name(account) for account in accounts]
            if source not in names or target not in names:
                return None
            moves = [(name == target) - (name == source) for name in names]
            calls.append(_call(op, op.f, tuple(order["amount"] * way for way in moves)))
    return BankObject(calls, len(accounts))


def _name(account: Any) -> str:
    """Returns the name of an account as text, because files may contain it as a number in one place and as text in
    another."""
    return str(account).strip(':"')


def _whole(values: Iterable[Any]) -> bool:
    return all(type(value) is int for value in values)
