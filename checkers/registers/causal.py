"""Checks that registers are causally consistent: no client sees an effect without its cause.

Each get, put, delete and compare-and-set counts as a small transaction. The checker for transactions then judges them
at the level `causal`. This level also requires that all clients agree on which of several concurrent writes came last.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from sunder.checkers.kinds import Kind
from sunder.checkers.registers.overwrites import is_plain, sessions_of
from sunder.checkers.scope import Scope
from sunder.checkers.transactions import transaction
from sunder.checkers.transactions.isolation import Transactions
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Valid,
    Verdict,
    conclude,
    impossible_value,
    several_values,
)
from sunder.history.history import History, Operation, Undecidable
from sunder.timeline.operations import get_written_value

Steps = list[list[Any]]
"""The steps of a transaction, such as `["r", key, value]`."""


class Causal(Checker):
    name = "causal"
    claim = "every client sees causes before their effects"
    guarantee = bool
    only_if_guaranteed = True
    judges_windows = True
    needs_final_reads = False
    spans_keys = True
    first_anomaly = "by-prefix"
    rank = (Kind("siblings", "Several values"), Kind("phantom", "Phantom value"), *Transactions.rank)
    sorts_anomalies = True

    def check(self, history: History) -> Verdict:
        found, undecided, evidence = judge_as_transactions(history, "causal")
        scope = Scope.of_answers(history, "get", "put", "cas", "delete")
        return conclude(history, self, found, undecided, evidence=evidence, scope=scope)


def judge_as_transactions(history: History, level: str) -> tuple[list[Anomaly], str, dict[str, Any]]:
    """Judges registers at an isolation level. Returns the anomalies, why the history proves nothing, and the evidence."""
    verdict = Transactions().check(_as_transactions(history, level))
    undecided = verdict.reason if verdict.valid is Valid.UNKNOWN else ""
    if not any(op.type == "ok" and op.value for op in history.select("get", "cas")):
        undecided = undecided or "no read returned a value"
    return [*_impossible(history), *verdict.anomalies], undecided, verdict.evidence


def _impossible(history: History) -> Iterator[Anomaly]:
    """Finds reads that returned several values, or returned a value before it was written."""
    first: dict[tuple[Any, Any], Operation] = {}
    """The first write of each value."""
    for op in history.select("put", "cas", where=lambda op: op.possible):
        first.setdefault((op.key, get_written_value(op)), op)
    for op in history.select("get"):
        found = op.value if op.type == "ok" else None
        if found and len(found) > 1:
            yield several_values(op)
        elif found and (write := first.get((op.key, found[0]))) and write.index > op.end:
            yield impossible_value(op, op.key, found[0], write)


def _as_transactions(history: History, level: str) -> History:
    """Returns a copy of the history in which each operation on a register is a transaction. Events keep their indexes."""
    events = {event.index: event for event in history.events}
    session = history.once(sessions_of)
    last = {session(op): op.index for op in history.client}
    # A request inside a larger operation, such as the `put` of an `add`, is a transaction of its own.
    for outer in history.at({op.parent for op in history.client if op.parent is not None}):
        for event in filter(None, (outer.invoke, outer.complete)):
            events[event.index] = msgspec.structs.replace(
                event, process=f"{outer.process} (event {outer.index})"
            )
    for op, asked, answer in _steps(history):
        # An unanswered write may take effect after the client's next operations, so it gets a separate session.
        late = op.type == "info" and last[session(op)] != op.index
        process = f"{op.process} (event {op.index})" if late else session(op)
        for event in filter(None, (op.invoke, op.complete)):
            steps = answer if event.type == "ok" else asked
            events[event.index] = msgspec.structs.replace(
                event, process=process, f=transaction.F, key=None, value=steps
            )
    guarantees = {Transactions.name: {"level": level, "timed": False, "durable": False}}
    return history.with_events(
        events.values(), msgspec.structs.replace(history.header, guarantees=guarantees)
    )


def _steps(history: History) -> Iterator[tuple[Operation, Steps, Steps]]:
    """Yields each operation with the steps that the client requested, and the steps that the answer shows."""
    deletes, session = history.by_key("delete"), history.once(sessions_of)
    wrote: dict[tuple[Any, Any], Operation] = {}
    """The last successful write of each session to each key."""

    def read(op: Operation, found: Any) -> Steps:
        """Returns a list with the step for a read that returned `found`. The list is empty if it is unclear which
        delete emptied the key."""
        if found is not None:
            return [["r", op.key, found]]
        removed = [d for d in deletes.get(op.key, ()) if d.possible and d.index < op.end]
        if any(session(d) != session(op) or d.type != "ok" for d in removed):
            return []
        own = wrote.get((session(op), op.key))
        if removed and own is None:
            return []  # the delete itself was still running
        if removed and own is not None and own.f == "delete":
            found = _nothing(own)
        return [["r", op.key, found]]

    for op in history.select("get", "put", "delete", "cas", "append"):
        key, value = op.key, op.invoke.value
        if op.f == "append" or op.invoke.meta.get("ttl_seconds"):
            raise Undecidable(f"key {key} has appends or values that expire (event {op.index})")
        if op.invoke.meta.get("context") and (op.f == "put" or not history.once(is_plain)):
            raise Undecidable(
                f"key {key} can hold several values at once (event {op.index}); use the checker `sessions` for such keys"
            )
        match op.f:
            case "get":
                found = next(iter(op.value or ()), None) if op.type == "ok" else None
                if steps := read(op, found):
                    yield op, [["r", key, None]], steps
            case "cas":
                if op.possible:
                    before, after = value
                    yield op, [["r", key, None], ["w", key, after]], [*read(op, before), ["w", key, after]]
            case "delete":
                yield op, [["w", key, _nothing(op)]], [["w", key, _nothing(op)]]
            case _:
                yield op, [["w", key, value]], [["w", key, value]]
        if op.type == "ok" and op.f != "get":
            wrote[session(op), key] = op


def _nothing(delete: Operation) -> str:
    """Returns a value that represents the deleted key. Each delete has a different value, because transactions must not
    write the same value twice.
    """
    return f"nothing (event {delete.index})"
