"""Checks that two clients never hold the same lock at the same time, and that fencing tokens increase.

The operations must have an order in which acquires and releases of the lock alternate. An `acquire` may return a
fencing token, a number that must be greater than all earlier tokens of the lock.
"""

from bisect import bisect
from collections import Counter
from heapq import heappop, heappush
from itertools import accumulate
from typing import Any

from sunder.checkers.guarantees import LockGuarantee, guarantee_of
from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Verdict, anomaly, conclude
from sunder.history.grouping import group_by
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import Process

REFUSALS_MIN = 10
"""A free lock that is refused this often, and never granted again, was not released. A few refusals prove nothing."""


class Lock(Checker):
    """With the option `{"lease": true}`, a client may lose a lock before releasing it, so only the fencing tokens are judged."""

    name = "lock"
    claim = "at most one client holds a lock"
    keeps_anomalies = True
    guarantee = bool | LockGuarantee
    levels = ("linearizable",)
    only_if_guaranteed = True
    first_anomaly = "by-prefix"
    rank = (
        Kind("two-holders", "Two holders of a lock"),
        Kind("not-held", "Lock released but not held"),
        Kind("stale-token", "Stale fencing token"),
    )

    def check(self, history: History) -> Verdict:
        lease = guarantee_of(history, self.name, LockGuarantee).lease
        locks = history.by_key("acquire", "release")
        found: list[Anomaly] = []
        nested = {key: _find_nested_acquires(ops) for key, ops in locks.items()}
        if any(reentrant for _, reentrant in nested.values()):
            locks = {key: [op for op in ops if op.index not in nested[key][0]] for key, ops in locks.items()}
        for key, ops in locks.items():
            found += (stale := _tokens(key, ops))
            if not lease:
                found += _holders(key, ops, ordered=not stale)
        acquired = [_select_fenced_acquires(ops, with_token=lease) for ops in locks.values()]
        tested = any(len(several) > 1 for several in acquired)
        how = " with a fencing token" if lease else ""
        evidence = {"locks": len(locks), "acquired": sum(map(len, acquired))}
        undecided = "" if tested else f"no lock was acquired more than once{how}, so nothing was tested"
        undecided = undecided or next(filter(None, (_leak(key, ops) for key, ops in locks.items())), "")
        scope = Scope.of_answers(history, "acquire", "release")
        return conclude(history, self, found, undecided, evidence=evidence, scope=scope)


def _leak(key: Any, ops: list[Operation]) -> str:
    """Says that nobody got a lock any more, although nobody could hold it. This breaks no guarantee, but ends the test."""
    if any(op.f == "acquire" and op.type == "info" for op in ops):
        return ""  # an acquire without an answer may hold the lock forever
    done = [op for op in ops if op.type == "ok"]
    holder = next((op.process for op in reversed(done) if op.f == "acquire"), None)
    if [op.f for op in done if op.process == holder][-1:] == ["acquire"]:
        return ""
    free = max((op.end for op in done), default=-1)
    refused = [op for op in ops if op.f == "acquire" and op.index > free and op.error_class == "unchanged"]
    if len(refused) < REFUSALS_MIN:
        return ""
    return (
        f"{_name_lock(key)} was refused {len(refused)} times from {refused[0].invoke.time / 1e9:.0f} s on, and never granted "
        "again, although no client held it. Check that `release` frees it, and that `acquire` returns False only if the "
        "lock is held"
    )


def _find_nested_acquires(ops: list[Operation]) -> tuple[set[int], bool]:
    """Finds acquires by clients that already held the lock, and the matching releases.

    Also returns whether such a client released the lock as often as it had acquired it, because this shows that the
    lock is reentrant.
    """
    depth, nested, clients = Counter[Process](), set[int](), set[Process]()
    reentrant = False
    for op in ops:
        if op.type == "ok":
            if op.f == "release":
                depth[op.process] -= 1
                reentrant |= depth[op.process] == 0 and op.process in clients
            if depth[op.process] > 0:
                nested.add(op.index)
                clients.add(op.process)
            depth[op.process] += op.f == "acquire"
    return nested, reentrant


def _select_fenced_acquires(ops: list[Operation], *, with_token: bool) -> list[Operation]:
    acquires = [op for op in ops if op.f == "acquire" and op.type == "ok"]
    return [op for op in acquires if type(op.value) is int] if with_token else acquires


def _moments(ops: list[Operation], *, ordered: bool) -> list[tuple[int, int, int, Operation]]:
    """Returns each operation with the first and the last event at which it may have taken effect, and its token.

    If the tokens are `ordered`, an acquire took effect before all acquires with a higher token.
    """
    fenced = sorted(_select_fenced_acquires(ops, with_token=True), key=lambda op: op.value) if ordered else []
    begins = list(accumulate((op.index for op in fenced), max))
    ends = list(accumulate((op.end for op in reversed(fenced)), min))[::-1]
    spans = {op.index: (op.index, op.end, 0) for op in ops}
    for op, begin, end in zip(fenced, begins, ends, strict=True):
        spans[op.index] = begin, end, op.value
    return [(*spans[op.index], op) for op in ops if op.possible]


def _holders(key: Any, ops: list[Operation], *, ordered: bool) -> list[Anomaly]:
    """Finds clients that acquired a held lock, or released a free one. `ordered` says whether fencing tokens increase.

    Assumes that an operation took effect as late as possible. If this contradicts another operation, tries an earlier
    moment. For example, a client may acquire a held lock if the holder's release is already running.
    """
    found: list[Anomaly] = []
    holder: Operation | None = None
    running: dict[str, list[tuple[int, int, int, Operation]]] = {"acquire": [], "release": []}
    took_effect: set[int] = set()
    releases = group_by((op for op in ops if op.f == "release"), lambda op: op.process)

    def next_running(f: str) -> Operation | None:
        """Returns the running acquire or release that ends first, and marks it as done. Returns None if none is running."""
        while running[f]:
            *_, op = heappop(running[f])
            if op.index not in took_effect:
                took_effect.add(op.index)
                return op
        return None

    moments = _moments(ops, ordered=ordered)
    begins = [(begin, token, False, end, op) for begin, end, token, op in moments]
    ends = [(end, token, True, end, op) for _, end, token, op in moments if end != NEVER]
    for _, token, ended, end, op in sorted(begins + ends, key=lambda event: event[:3]):
        if not ended:
            heappush(running[op.f], (end, token, op.index, op))
        elif op.index not in took_effect:
            took_effect.add(op.index)
            if op.f == "release":
                if holder is None and next_running("acquire") is None:
                    was_shared = found and found[-1].kind == "two-holders"
                    why = (
                        "nobody held it any more; it had two holders just before"
                        if was_shared
                        else "nobody held it"
                    )
                    message = f"client {op.process} released {_name_lock(key)}, although {why}"
                    found.append(anomaly("not-held", key, message, [(op, "released the lock")]))
                holder = None
                continue
            if holder is not None and next_running("release") is None:
                message = (
                    f"clients {holder.process} and {op.process} held {_name_lock(key)} at the same time: "
                    f"client {op.process} acquired it before client {holder.process} released it"
                    if op.process != holder.process
                    else f"client {op.process} acquired {_name_lock(key)} twice without releasing it in between"
                )
                steps = [
                    (holder, "acquired the lock, and had not released it yet"),
                    (op, "acquired it as well"),
                ]
                own = releases.get(holder.process, [])
                at = bisect(own, holder.index, key=lambda each: each.index)
                later = [
                    (each, "began to release it only now") for each in own[at : at + 1] if each.index > op.end
                ]
                found.append(anomaly("two-holders", key, message, steps, context=later))
            holder = op
    return found


def _tokens(key: Any, ops: list[Operation]) -> list[Anomaly]:
    """Finds fencing tokens that are not greater than those of earlier holders."""
    found: list[Anomaly] = []
    acquires = _select_fenced_acquires(ops, with_token=True)
    ended = sorted(acquires, key=lambda op: op.end)
    highest: Operation | None = None
    done = 0
    grants: dict[int, Operation] = {}
    for op in acquires:
        while ended[done].end < op.index:
            if highest is None or ended[done].value > highest.value:
                highest = ended[done]
            done += 1
        if highest is not None and op.value <= highest.value:
            message = f"the fencing token of {_name_lock(key)} did not increase: it was {highest.value}, and then {op.value}"
            steps = [(highest, f"got token {highest.value}"), (op, f"got token {op.value} later")]
        elif (other := grants.setdefault(op.value, op)) is not op:
            message = f"two clients got the same fencing token {op.value} for {_name_lock(key)}"
            steps = [(other, f"got token {op.value}"), (op, f"got token {op.value} too")]
        else:
            continue
        found.append(anomaly("stale-token", key, message, steps))
    return found


def _name_lock(key: Any) -> str:
    return "the lock" if key is None else str(key) if str(key).startswith("lock") else f"lock {key}"
