"""For random transactions on registers, the checker gives the same result as a search through all orders."""

from collections.abc import Callable
from itertools import pairwise, permutations, product
from typing import Any

import isolation_oracle as oracle
import msgspec
import random_transactions
from test_isolation import anomalies, compare

from sunder.checkers import isolation_levels as levels
from sunder.checkers.transactions import registers
from sunder.checkers.transactions.transaction import Transaction

State = dict[str, Any]


def random_registers(seed: int) -> list[Transaction]:
    """Returns random transactions on registers. They are made from transactions on lists: an append becomes a write, and a
    read returns only the last element."""
    found: list[Transaction] = []
    for each in random_transactions.history(seed):
        steps = [
            msgspec.structs.replace(s, f="w")
            if s.f == "append"
            else msgspec.structs.replace(s, value=s.value[-1] if s.value else None)
            for s in each.steps
        ]
        found.append(msgspec.structs.replace(each, steps=tuple(steps)))
    return found


def run(transaction: Transaction, state: State) -> State | None:
    state = dict(state)
    for step in transaction.steps:
        if step.f == "w":
            state[step.key] = step.value
        elif step.known and state.get(step.key) != step.value:
            return None
    return state


def sees(found: list[Transaction], what: str) -> bool:
    """Whether the writes to each register can be ordered so that every transaction saw all writes that it had to see.

    `what` says which writes a transaction had to see:

    * `values`: only the writes whose values it read.
    * `sources`: all writes of the transactions that it read from.
    * `causes`: also everything that those transactions, and earlier transactions of its client, had seen.
    * `older`: all writes of the transactions that it read from, and everything that came before these writes.
    """
    sessions = what == "causes"
    for chosen in oracle.committed(found):
        last = {(s.key, n): s.value for n, t in enumerate(chosen) for s in t.steps if s.f == "w"}
        by = {(key, value): n for (key, n), value in last.items()}
        reads = [
            (n, s.key, s.value)
            for n, t in enumerate(chosen)
            for i, s in enumerate(t.steps)
            if s.f == "r"
            and s.known
            and (s.key, s.value) not in {(w.key, w.value) for w in t.steps[:i] if w.f == "w"}
        ]
        if any(value is not None and (key, value) not in by for _, key, value in reads):
            continue
        if what != "values" and any(run(t, dict(first_reads(t))) is None for t in chosen):
            continue
        wr = {(by[key, value], n) for n, key, value in reads if value is not None}
        session = {
            (a, b)
            for a, b in permutations(range(len(chosen)), 2)
            if oracle.before(chosen[a], chosen[b], "process")
        }
        seen = {"values": set(), "sources": wr, "causes": oracle.closed(wr | session)}
        keys = sorted({key for key, _ in last})
        for orders in product(*(permutations([n for k, n in last if k == key]) for key in keys)):
            place = {
                (key, n): i for key, order in zip(keys, orders, strict=True) for i, n in enumerate(order)
            }
            ww = {pair for order in orders for pair in pairwise(order)}
            edges = oracle.closed(ww | wr | (session if sessions else set()))
            if all(a != b for a, b in edges) and not any(
                (other, n) in seen.get(what, edges)
                and (value is None or place[key, other] > place[key, by[key, value]])
                for n, key, value in reads
                for k, other in last
                if k == key
            ):
                return True
    return False


def first_reads(transaction: Transaction) -> list[tuple[str, Any]]:
    """Returns what the transaction read from each register before writing to it."""
    found: dict[str, Any] = {}
    written: set[str] = set()
    for step in transaction.steps:
        if step.f == "w":
            written.add(step.key)
        elif step.key not in written:
            found.setdefault(step.key, step.value)
    return list(found.items())


LEVELS: dict[str, Callable[[list[Transaction]], bool]] = {
    "read-committed": lambda found: sees(found, "values"),
    "read-atomic": lambda found: sees(found, "sources"),
    "causal": lambda found: sees(found, "causes"),
    "parallel-snapshot-isolation": lambda found: sees(found, "older"),
    **oracle.IN_ONE_ORDER,
}


def ruled_out(found: list[Transaction]) -> tuple[str, ...]:
    """Returns the isolation levels that the transactions violate, according to the checker."""
    names = anomalies(found)
    more, _ = registers.impossible(found, names, "strict-serializable", timed=True)
    return levels.ruled_out(names.union(f.name for f in more))


def test_the_checker_rules_out_levels_without_a_valid_order() -> None:
    compare(random_registers, ruled_out, LEVELS, 600)
