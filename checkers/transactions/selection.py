"""Selects the transactions that have to be judged in plain Python.

In a small history, these are all transactions. In a large history, compiled kernels find the isolation levels that the
history violates, and select a few transactions that prove it.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.isolation_levels import Guarantee
from sunder.checkers.transactions.dependencies import Inference, find_suspects
from sunder.checkers.transactions.transaction import Transaction, transactions
from sunder.history.compiled import NoColumns
from sunder.history.history import History

if TYPE_CHECKING:
    from sunder.checkers.transactions.constraints import Uses
    from sunder.history.columns import Int64

STEPS_MAX = 10_000
"""A quick selection takes the suspicious keys only until they have so many steps."""

_WEAK = ("read-atomic", "causal")
"""The levels at which a transaction must have seen the writers of all elements that it read, but nothing older."""


class Selection(msgspec.Struct, frozen=True):
    found: list[Transaction]
    inference: Inference
    in_cycles: list[int]
    """The transactions in `found` that may be part of a cycle."""
    transactions: int
    """The number of transactions in the whole history."""
    committed: int
    """The number of transactions in the whole history that certainly committed."""
    tested: bool
    """Whether committed transactions read a key that committed transactions wrote."""
    final: bool
    """Whether there are final reads, which show whether commits were lost."""
    impossible: dict[str, list[int]] | None = None
    """Maps each level that the kernels ruled out to its proof: transactions in `found` that have no valid order. None
    if the kernels did not run."""
    unknown: tuple[str, ...] = ()
    """The undecided levels, for which neither a violation nor a valid order was found."""
    likeliest: Sequence[int] = ()
    """The transactions of `in_cycles` with which a search should begin."""


def select_all(history: History, guarantee: Guarantee, *, is_quick: bool) -> Selection:
    found = transactions(history)
    inference = Inference(found, guarantee=guarantee, is_quick=is_quick)
    read = {step.key for t in found if t.status == "ok" for step in t.steps if step.f == "r"}
    written = {step.key for t in inference.committed for step in found[t].steps if step.f != "r"}
    final = any(t.final for t in found)
    suspects, likeliest = find_suspects(inference.graph, found, inference.committed)
    return Selection(
        found,
        inference,
        suspects,
        len(found),
        len(inference.committed),
        bool(read & written),
        final,
        likeliest=likeliest,
    )


def select(history: History, guarantee: Guarantee, *, is_quick: bool) -> Selection:
    """Uses compiled kernels to select the transactions. Raises NoColumns if the kernels cannot read them."""
    import numpy as np  # noqa: PLC0415  only large histories need it

    from sunder.checkers.transactions import kernels  # noqa: PLC0415  loads numba
    from sunder.history.columns import FINAL, NOTHING  # noqa: PLC0415  loads numpy
    from sunder.history.steps import APPEND, READ, read_transactions  # noqa: PLC0415  loads numba

    if guarantee.initial is not None and not isinstance(guarantee.initial, int):
        raise NoColumns("registers begin with a value that is not an integer")
    table = history.once(read_transactions)
    count, steps, outcome = len(table.rows), table.steps, history.columns.kind[table.rows]
    suspicious, unclear, committed, versions = kernels.examine_keys(
        (table.text, steps, table.keys, table.longest, table.lists),
        outcome,
        NOTHING if guarantee.initial is None else int(guarantee.initial),
        guarantee.preloaded,
    )
    if guarantee.preloaded and table.lists:
        if suspicious[steps.key[steps.kind == READ]].all():
            raise NoColumns("the lists may have had elements before the test")
        # Either all lists had elements before the test, or none. At least one list is not suspicious, which proves that
        # it began empty. So all lists began empty.
        guarantee = msgspec.structs.replace(guarantee, preloaded=False)
    elif guarantee.preloaded:
        keys = kernels.unclear_at_first(history, table, versions, stale=guarantee.may_be_stale)
        suspicious[keys] = unclear[keys] = True

    def judge_keys(keys: Any, more: Int64) -> tuple[Int64, list[Transaction], Inference]:
        """Judges these keys in plain Python.

        Selects the transactions that use these keys or are in `more`. Returns their numbers, the transactions
        themselves, and the result.
        """
        chosen = np.union1d(steps.transaction[keys[steps.key]], more)
        found = transactions(history.part(table.rows[chosen]))
        labels: set[Any] = set()
        for step in np.unique(steps.key, return_index=True)[1][keys]:
            t = steps.transaction[step]
            place = step - np.searchsorted(steps.transaction, t)
            transaction = found[int(np.searchsorted(chosen, t))]
            labels.add(transaction.steps[int(place)].key)
        known = np.flatnonzero(committed[chosen]).tolist()
        return chosen, found, Inference(found, labels, known, guarantee, is_quick=is_quick)

    def collect_uses(kept: Any) -> tuple[Int64, Uses]:
        """Returns the transactions that the mask `kept` selects, and how they used each key."""
        rows, uses = kernels.uses(history, table, kept, versions, unclear)
        if table.lists and unclear.any():
            uses = _with_appends(uses, rows, judge_keys(unclear, np.empty(0, np.int64)))
        return rows, uses

    impossible, unknown = _impossible(collect_uses, committed, outcome, guarantee)
    proofs: Any = np.unique(np.concatenate([np.empty(0, np.int64), *impossible.values()]))
    users = np.unique(
        np.stack([steps.key, steps.transaction])[:, np.isin(steps.transaction, proofs)], axis=1
    )[0]
    chosen: Any
    needed = np.bincount(users, minlength=table.keys) > 1
    keys = suspicious | needed
    if guarantee.durable:
        keys |= kernels.perhaps_lost(history, table, versions, committed, unclear)
    left_out = keys & ~needed & _select_late(keys, steps.key) & is_quick
    if keys.any() or len(proofs):
        chosen, found, inference = judge_keys(keys & ~left_out, proofs)
        inference.graph.is_partial |= bool(left_out.any())
        committed[chosen[inference.committed]] = True
        # A proof may leave out the writers of later elements, which connect a reader to the writer of an earlier one.
        for edge in inference.graph.find_seen_writes(
            {t for level in _WEAK for t in chosen.searchsorted(impossible.get(level, [])).tolist()}
        ):
            inference.graph.add(*edge)
    else:
        chosen, found, inference = proofs, list[Transaction](), Inference([])
    done = committed[steps.transaction]
    read, written = done & (steps.kind == READ), done & (steps.kind >= APPEND)
    return Selection(
        found=found,
        inference=inference,
        in_cycles=chosen.searchsorted(proofs).tolist(),
        transactions=count,
        committed=int(committed.sum()),
        tested=bool(np.isin(steps.key[read], steps.key[written]).any()),
        final=bool((history.columns.flags[table.rows] & FINAL).any()),
        impossible={level: chosen.searchsorted(proof).tolist() for level, proof in impossible.items()},
        unknown=unknown,
    )


def _select_late(keys: Any, key_of_step: Any) -> Any:
    """Returns the mask of the keys before which those of the mask `keys` have more than STEPS_MAX steps."""
    import numpy as np  # noqa: PLC0415  loading it takes time

    steps: Any = np.bincount(key_of_step, minlength=len(keys)) * keys
    return steps.cumsum() - steps > STEPS_MAX


def _impossible(
    used: Callable[[Any], tuple[Int64, Uses]], committed: Any, outcome: Any, guarantee: Guarantee
) -> tuple[dict[str, Int64], tuple[str, ...]]:
    """Returns the impossible levels, each with transactions that prove it, and the undecided levels.

    `used(mask)` returns the rows of the transactions that the mask selects, and how these transactions used each key.
    """
    from sunder.checkers.transactions import arbitration  # noqa: PLC0415  loads numpy
    from sunder.history.columns import OK  # noqa: PLC0415  loads numpy

    rows, uses = used(committed)
    found, unknown = arbitration.impossible(uses, guarantee.level, timed=guarantee.timed, fast=True)
    impossible = {level: rows[proof] for level, proof in found.items()}
    # At read-uncommitted, a transaction may read an aborted write, so a read does not prove that the writer committed.
    # If the proof needs a transaction that was not acknowledged, look for a proof with acknowledged ones only.
    if (outcome[impossible.get("read-uncommitted", [])] != OK).any():
        del impossible["read-uncommitted"]
        rows, uses = used(outcome == OK)
        answer = arbitration.search(uses, arbitration.RULES["read-uncommitted"], fast=True)
        if answer.possible is False:
            impossible["read-uncommitted"] = rows[answer.proof]
    return impossible, unknown


def _with_appends(uses: Uses, rows: Int64, judged: tuple[Int64, list[Transaction], Inference]) -> Uses:
    """Adds to `uses` the order of appends to lists whose reads contradict each other.

    The order ends at the first difference between the reads. `rows` lists the transactions in `uses`. `judged` is the
    result of judging these lists in plain Python.
    """
    import numpy as np  # noqa: PLC0415  loading it takes time

    chosen, _, inference = judged
    edges = [(a, b, why) for a, later in inference.graph.edges.items() for b, why in later.items()]
    pairs = [(a, b) for a, b, why in edges if any(each.kind == "ww" for each in why)]
    replaced = chosen[np.array(pairs, np.int64).reshape(-1, 2)]
    replaced = replaced[np.isin(replaced, rows).all(axis=1)]
    both = np.concatenate([uses.replaced, np.searchsorted(rows, replaced)])
    return uses._replace(replaced=both.astype(np.int32))
