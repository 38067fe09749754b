"""Decides whether some order of all writes explains the reads, at one isolation level.

A register shows only its last write, so the order of older writes has to be inferred. The search starts with what is
certain: who read from whom, and the order of sessions or real time. Then it applies two rules until nothing new follows.
Assume that A and B wrote the same key, and that T read the value of A:

- If T must have seen B's write, then B came before A, because T did not read the value of B.
- If B came after A, then T came before B, for the same reason.

A cycle proves that the level is impossible. If there is no cycle, the search chooses an order for the remaining writes. If
this order explains every read, the level is possible. Otherwise, the search tries other orders, up to a limit.

`constraints.py` contains the graph to which the search adds edges.

Sources: Biswas and Enea, "On the Complexity of Checking Transactional Consistency" (OOPSLA 2019); Møldrup and Pavlogiannis,
"AWDIT: An Optimal Weak Database Isolation Tester" (PLDI 2025).
"""

from collections.abc import Collection, Iterator, Sequence
from contextvars import copy_context
from typing import Any, NamedTuple, cast

import numpy as np

from sunder.checkers.isolation_levels import LEVELS, NEED_TIMES, forbidden
from sunder.checkers.search import patience
from sunder.checkers.transactions.constraints import (
    Constraints,
    Edges,
    Ints,
    Order,
    Rule,
    Uses,
    among,
    edges_between,
)
from sunder.checkers.transactions.precedence import UNSET
from sunder.checkers.transactions.serial import serial_order
from sunder.history.history import NEVER

TRIED_MAX = 500_000
"""Limits how many orders of the writes the search tries. The limit is this number divided by the number of
transactions, but at least TRIES_MIN. The option `--time` raises this limit."""

TRIES_MIN = 20

REFUTED_SHARE = 0.02
"""The share of these tries that other levels get once the guarantee is refuted. They cannot change the verdict."""

DEPTH_MAX = 100
"""The maximum depth of the search: the number of assumptions about the order of writes that it combines."""

GUESSES_MAX = 20
"""The maximum number of attempts in which the search assumes a stricter order than the level requires. This assumption
usually saves time. Once the guarantee is refuted, other levels get REFUTED_SHARE of these attempts, but at least
GUESSES_MIN."""

GUESSES_MIN = 2

ASSUMING_MIN = 1_000
"""The search assumes a stricter order (see GUESSES_MAX) only if the history has at least this many transactions."""

NEAR = 500
"""Some transactions prove that a stronger level is impossible. To find a proof for a weaker level, the search first
examines these transactions, and this many before and after them."""

OTHERS_MAX = 50_000
"""If a history of registers has more transactions than this, only the guaranteed level and weaker ones are examined. The
other levels stay undecided, unless one serial order explains all reads."""

RULES: dict[str, Rule] = {
    "read-uncommitted": Rule(sees="nothing"),
    "read-committed": Rule(sees="values"),
    "read-atomic": Rule(sees="sources"),
    "causal": Rule("process", sees="causes"),
    "parallel-snapshot-isolation": Rule(sees="older"),
    "snapshot-isolation": Rule(moments=2),
    "strong-snapshot-isolation": Rule("realtime", moments=2),
    "serializable": Rule(),
    "strong-session-serializable": Rule("process"),
    "strong-partition-serializable": Rule("partition"),
    "strict-serializable": Rule("realtime"),
}


class Decision(NamedTuple):
    """The result of a search. `possible` is None if the search could not decide. If `possible` is False, no order explains
    the transactions in `proof`. `in_cycles` lists all transactions that contradict each other.
    """

    possible: bool | None
    proof: Any = ()
    in_cycles: Any = ()


def impossible(
    uses: Uses, guaranteed: str, *, timed: bool, fast: bool = False, known: Collection[str] = ()
) -> tuple[dict[str, Ints], tuple[str, ...]]:
    """Returns the impossible levels, each with transactions that prove it, and the undecided levels.

    Leaves out the levels in `known`.
    """
    if not uses.lists and serial_order(uses, uses.invoked, uses.end, fast=fast) is not None:
        return {}, ()
    selective = (
        not uses.lists and len(uses.invoked) > OTHERS_MAX and forbidden(guaranteed) >= forbidden("causal")
    )
    # Begin with the strongest level. The rules of the weakest levels miss some dirty writes, but the proofs of stronger
    # levels help to find them.
    possible, unknown = set[str](), list[str]()
    proofs: dict[str, Ints] = {}
    left: Any = np.arange(len(uses.invoked))
    """The transactions that may contradict each other."""
    some = uses
    for level in reversed(LEVELS):
        if level not in RULES or level in known or level in possible or (level in NEED_TIMES and not timed):
            continue
        needed = forbidden(level) <= forbidden(guaranteed) and guaranteed not in unknown
        if not needed and (unknown or selective):
            unknown.append(level)
            continue
        if uses.lists and proofs and len(left) == len(uses.invoked):
            contradictory, group = _contradictory(uses, timed=timed, fast=fast)
            if len(contradictory):
                left, some = contradictory, uses.within(contradictory, group)
        known_proofs: list[Any] = [np.searchsorted(left, p) for p in proofs.values() if among(p, left).all()]
        context, is_refuted = copy_context(), guaranteed in known or guaranteed in proofs
        if is_refuted:
            context.run(patience.set, patience.get() * REFUTED_SHARE)
        is_thorough = (needed and not is_refuted) or patience.get() > 1
        found = context.run(
            decide, some, RULES[level], timed=timed, fast=fast, proofs=known_proofs, is_thorough=is_thorough
        )
        if found.possible is None:
            unknown.append(level)
        elif found.possible:
            possible |= {name for name in LEVELS if forbidden(name) <= forbidden(level)}
        else:
            proofs[level] = left[found.proof]
    if "serializable" in unknown:
        unknown.append("repeatable-read")  # it differs from `serializable` only for reads of ranges
    return proofs, tuple(unknown)


def _contradictory(uses: Uses, *, timed: bool, fast: bool) -> tuple[Ints, Ints]:
    """Returns the transactions that are part of a cycle at the strictest level, and the strongly connected component of
    each one.

    All other transactions have an order that is possible at every level. This is true only for lists, because their
    reads show the order of the versions.
    """
    strictest = RULES["strict-serializable" if timed else "strong-session-serializable"]
    known = Constraints(uses, strictest, fast=fast)
    return known.adding(known.after(*uses.replaced.T), known.before(*uses.missed.T)).groups()


def decide(
    uses: Uses, rule: Rule, *, timed: bool, fast: bool, proofs: Sequence[Ints], is_thorough: bool
) -> Decision:
    """Decides whether a history is possible at one isolation level.

    `proofs` lists groups of transactions that have no valid order at some stronger level.

    In histories of registers, the order of the writes is unknown. Most transactions respect a stricter order than the
    level requires, such as real time. So the search first assumes this stricter order, which settles the order of most
    writes. If some transactions contradict the assumption, the search is repeated without assuming it for them.
    A search of a large history without any assumption may take minutes, so it needs `is_thorough`.
    """
    for proof in proofs:
        if search(uses.only(proof), rule).possible is False:
            return Decision(False, proof)
    # A weaker level may need a longer proof. Search for it near the known proof, because the transactions of a proof
    # usually ran at about the same time.
    for proof in proofs[-1:] if len(uses.invoked) > 2 * NEAR else ():
        in_order = np.argsort(uses.invoked)
        place = np.flatnonzero(np.isin(in_order, proof))
        near = np.sort(in_order[max(0, place.min() - NEAR) : place.max() + NEAR])
        answer = search(uses.only(near), rule, fast=fast)
        if answer.possible is False:
            return Decision(False, near[answer.proof])
    order: Order = "realtime" if timed else "process"
    exempt = np.zeros(len(uses.invoked), bool)
    exempt[[t for proof in proofs for t in proof]] = True
    if rule.sees == "older" and not uses.lists:
        # First ignore the reads of the transactions in `exempt`, and find an order of all writes. Then check whether this
        # order also explains the ignored reads.
        invoked, end = np.where(exempt, UNSET, uses.invoked), np.where(exempt, NEVER, uses.end)
        found = serial_order(uses.without_reads(exempt), invoked, end, fast=fast)
        if found is not None and Constraints(uses, rule, fast=fast, assumed=(order, ~exempt)).explained_by(
            np.argsort(found)
        ):
            return Decision(True)
    needed = rule.sees in ("older", "everything") and rule.order != order and not uses.lists
    if not needed or len(exempt) < ASSUMING_MIN:
        return search(uses, rule, fast=fast)
    for _ in range(max(GUESSES_MIN, int(GUESSES_MAX * min(patience.get(), 1)))):
        answer = search(uses, rule, fast=fast, assumed=(order, ~exempt))
        if answer.possible is None:
            break
        if answer.possible:
            return answer
        alone = search(uses.only(answer.proof), rule)
        if alone.possible is False:
            return Decision(False, answer.proof[alone.proof])
        exempt[answer.proof] = True
        exempt[np.setdiff1d(answer.in_cycles, uses.writer)] = True  # one stale replica has many readers
    return search(uses, rule, fast=fast) if is_thorough else Decision(None)


def search(uses: Uses, rule: Rule, *, fast: bool = False, assumed: tuple[Order, Any] = ("", ())) -> Decision:
    """Looks for an order of all writes. `assumed` is explained at `Constraints`."""
    visible = Constraints(uses, rule, fast=fast, assumed=assumed)
    ww = visible.after(*uses.replaced.T)
    match rule.sees:
        case "nothing" | "values":
            return _acyclic(visible.adding(ww), visible.edges)
        case "sources":
            return _acyclic(visible.adding(ww, _beside_sources(uses)), visible.edges)
        case "causes":
            if visible.cyclic:
                return _acyclic(visible, visible.edges)
            answer = _acyclic(visible.adding(ww, visible.infer_edges()), visible.edges)
            return answer if visible.chained or not answer.possible else Decision(None)
        case "older":
            known = visible.adding(ww)
        case "everything":
            known = visible.adding(ww, visible.before(*uses.missed.T))
            # Many histories do not need the rules, so first try without them.
            if not known.cyclic and not len(known.run()[0]):
                return Decision(True)
    tries = int(TRIED_MAX * patience.get()) // max(len(uses.invoked), 1)
    return _saturate(known, iter(range(max(TRIES_MIN, tries))))


def _beside_sources(uses: Uses) -> Edges:
    """Orders two transactions if a third one read values of both.

    For example, a transaction read x from A and y from B, and B also wrote x. If B had come after A, the
    transaction would have read B's x. So B came before A.
    """
    one, beside = _pairs(uses.reader, len(uses.invoked))
    other = uses.source[beside]
    if (uses.place != UNSET).any():
        one, other = np.tile(one, 2), np.concatenate([other, _newest_appender(uses, one, beside)])
    wrote = among(
        other.astype(np.int64) * uses.keys + uses.read_key[one],
        uses.writer.astype(np.int64) * uses.keys + uses.written_key,
    )
    wrong = wrote & (other != UNSET) & (other != uses.source[one])
    by, other, reader = uses.source[one][wrong], other[wrong], uses.reader[one][wrong]
    return edges_between(other, np.where(by == UNSET, other, by), other, reader)


def _newest_appender(uses: Uses, one: Any, beside: Any) -> Any:
    """`one[i]` and `beside[i]` are reads of the same transaction. Looks at the writers of all elements that `beside[i]`
    showed, and returns the one that appended last to the key of `one[i]`, or UNSET.

    If the read `one[i]` shows the append of this transaction, it also shows the appends of the others.
    """
    listed, last = uses.list_shown_appends()
    # One row for each append that a read showed, and each write of the same transaction.
    position = np.full(len(uses.writer), UNSET)
    position[listed] = np.arange(len(listed))
    shown, write = _pairs(uses.writer, len(uses.invoked))
    shown, write = position[shown[position[shown] != UNSET]], write[position[shown] != UNSET]
    name = uses.written_key[write].astype(np.int64) * len(listed) + shown
    rows = np.argsort(name)
    name, list_key, write = name[rows], uses.written_key[listed[shown[rows]]], write[rows]
    # The rows of each pair of keys are now together, in the order of the list. Find the newest write up to each row.
    keys = uses.written_key[write].astype(np.int64) * uses.keys + list_key
    age = np.where(uses.place[write] == UNSET, uses.place.max() + 1, uses.place[write])
    by_age = np.lexsort((age, keys))
    newest = by_age[np.maximum.accumulate(np.argsort(by_age))]
    key = uses.read_key[one].astype(np.int64)
    row = cast("Any", np.searchsorted(name, key * len(listed) + last[beside], side="right")) - 1
    found = (last[beside] != UNSET) & (row >= 0) & (keys[row] == key * uses.keys + uses.read_key[beside])
    return np.where(found, uses.writer[write[newest[row]]], np.int32(UNSET))


def _pairs(transaction: Ints, transactions: int) -> tuple[Any, Any]:
    """Returns all pairs of rows that belong to the same transaction, including each row with itself."""
    rows = np.argsort(transaction, kind="stable")
    at = np.searchsorted(transaction[rows], np.arange(transactions + 1))
    count = np.diff(at)[transaction[rows]]
    one = np.repeat(rows, count)
    offset = np.arange(len(one)) - np.repeat(np.cumsum(count) - count, count)
    return one, rows[at[transaction[one]] + offset]


def _acyclic(known: Constraints, causes: Edges) -> Decision:
    return Decision(False, known.proof(causes)) if known.cyclic else Decision(True)


def _saturate(known: Constraints, tries: Iterator[int], depth: int = 0) -> Decision:
    """Applies the rules until they give no new edges. Then looks for an order of the remaining writes."""
    while not known.cyclic:
        new = known.infer_edges()
        if not len(new):
            return _complete(known, tries, depth)
        known = known.adding(new)
    return Decision(False, known.proof(known.edges), known.in_cycles)


def _complete(known: Constraints, tries: Iterator[int], depth: int) -> Decision:
    """Chooses an order for the remaining writes. If this order does not explain all reads, tries other orders."""
    early, place = known.run()
    replacing = known.replacing(place)
    if known.rule.sees == "older":
        early = replacing
    if known.explained_by(place) if known.rule.sees == "older" else not len(early):
        return Decision(True)
    # Look for pairs whose order is still open: first in `early`, then among the pairs that share a transaction with a
    # pair in `early`, then among all pairs.
    for pairs in (early, replacing[among(replacing, early[:, 1]).any(axis=1)], replacing):
        undecided = pairs[known.are_open(pairs)]
        if len(undecided):
            return _try_orders(known, undecided, tries, depth)
    return Decision(None)


def _try_orders(known: Constraints, pairs: Any, tries: Iterator[int], depth: int) -> Decision:
    """Tries different orders for pairs of writes whose order the rules do not determine."""
    if depth == DEPTH_MAX or next(tries, None) is None:
        return Decision(None)

    def assuming(order: Any) -> Decision:
        return _saturate(known.adding(known.after(*order.T)), tries, depth + 1)

    if len(pairs) > 1:
        # The order of one pair rarely matters for another pair. So first reverse all pairs at once. If this causes
        # a contradiction, leave out the pairs that are part of it, and try again.
        reverse = pairs[:, ::-1]
        while len(reverse):
            answer = assuming(reverse)
            if answer.possible:
                return answer
            # If the transactions in the proof contradict each other even without the reversed pairs, trying other
            # orders of the pairs is useless.
            if answer.possible is False and not depth and 2 * len(answer.proof) < len(known.uses.invoked):
                alone = search(known.uses.only(answer.proof), known.rule)
                if alone.possible is False:
                    return Decision(False, answer.proof[alone.proof])
            contradictory = among(reverse, answer.in_cycles).all(axis=1)
            if answer.possible is None or not contradictory.any():
                break
            reverse = reverse[~contradictory]
    proofs: list[Any] = [pairs[0]]
    for order in (pairs[:1, ::-1], pairs[:1]):
        answer = assuming(order)
        # If the proof does not contain both transactions of the pair, their order did not cause the contradiction, so
        # there is no need to try the other order.
        if answer.possible is not False or not among(pairs[0], answer.proof).all():
            return answer
        proofs.append(answer.proof)
    return Decision(False, np.unique(np.concatenate(proofs)))
