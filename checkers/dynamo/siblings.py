"""Checks the siblings in each reply. Siblings are concurrent values of one key.

No value may appear twice, or together with a newer value that replaced it. So there are never more siblings than
concurrent writes. The accounts of the keys find such values, and say which of them a truncated vector clock explains
(checkers/registers/truncation.py). This checker explains the others.
"""

from typing import Any

import msgspec

from sunder.checkers.dynamo.resurrection import has_whole_clock, old_value
from sunder.checkers.figures.account import Account, accounts_of
from sunder.checkers.figures.counts import SiblingCounts
from sunder.checkers.guarantees import SiblingGuarantee, guarantee_of
from sunder.checkers.kinds import Kind
from sunder.checkers.registers.version_graph import Graph, Reply
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Findings,
    Proof,
    Step,
    Verdict,
    anomaly,
    conclude,
    duplicates,
    mark_unmet,
)
from sunder.history.history import History, Operation
from sunder.history.op import BUILT_IN

EXCUSED_VALUES_MIN, EXCUSED_SHARE_MIN = 8, 0.25
"""A truncation explains that an old value returns now and then, from a replica that has lagged. It does not explain
this many values, if they are in this share of the answers after it."""


class ReplyCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    replies: int
    replies_with_siblings: int
    siblings_max: int
    keys_with_siblings: int
    """The number of keys with several values at the end. This is an anomaly only if one of the values had been replaced."""
    truncated_anomalies: int
    """The number of replaced values that are not reported, because a truncated vector clock explains them."""


class Siblings(Checker):
    name = "siblings"
    claim = "a read returns several values only if they were written concurrently"
    kinds = {"siblings": claim, "excuse": "few answers need the excuse of a {}"}
    guarantee = bool | SiblingGuarantee
    judges_windows = True
    needs_final_reads = False
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (
        Kind("duplicate", "Duplicate sibling"),
        Kind("false-concurrency", "False siblings"),
        Kind("unresolved", "Unresolved sibling"),
        Kind("too-many", "Too many siblings"),
    )

    @classmethod
    def is_final(cls, history: History, anomaly: Anomaly) -> bool:
        return has_whole_clock(history, anomaly.key)

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, SiblingGuarantee)
        accounts, found = accounts_of(history).values(), Findings(self)
        for account in accounts:
            _explain_account(account, guarantee.siblings_max, found)
        total = sum((each.siblings.counts for each in accounts), SiblingCounts())
        undecided = [
            f"key {each.graph.key} has an old sibling, but a hint for it was pending"
            for each in accounts
            if each.siblings.is_waiting
        ]
        if not total.answers:
            undecided.append("no reply contained values")
        counts = ReplyCounts(
            replies=total.answers,
            replies_with_siblings=sum(len(each.siblings.several) for each in accounts),
            siblings_max=total.most,
            keys_with_siblings=total.keys,
            truncated_anomalies=total.excused,
        )
        scope = Scope.of_answers(history, "get", "put").counting(total.answers, "replies")
        # The simulator sees the entries of the built-in store only. There, `invariants` judges each truncation.
        is_watched = history.header.simulated and history.header.system == BUILT_IN
        proofs = [] if is_watched and guarantee.clock_entries else _doubt_the_excuse(total)
        return conclude(history, self, found, undecided, counts=counts, scope=scope, proofs=proofs)


def _doubt_the_excuse(total: SiblingCounts) -> list[Proof]:
    """Answers do not show which entries a clock has dropped. So a run must not need the excuse often.

    This is an obligation of its own, so that a user who waives it still gets all other anomalies.
    """
    text = (
        f"{total.answers_excused:,} of the {total.answers_truncated:,} answers after a truncation of a vector "
        f"clock show a replaced value, with up to {total.most} siblings; a truncation excuses that, so the run "
        "proves nothing about siblings: check which entries the database drops, or let its clocks keep more"
    )
    return [mark_unmet("excuse:truncation", text)] if _is_excused_too_often(total) else []


def _is_excused_too_often(total: SiblingCounts) -> bool:
    is_routine = total.answers_excused >= EXCUSED_SHARE_MIN * total.answers_truncated
    return 2 * total.answers_excused > total.answers or (is_routine and total.excused >= EXCUSED_VALUES_MIN)


def _explain_account(account: Account, siblings_max: int | None, found: Findings) -> None:
    graph, audit = account.graph, account.siblings
    found.include(duplicates(((each.op, each.ids) for each in audit.several), graph.puts, "sibling"))
    for reply, write, ancestor in audit.false_pairs:
        witness = reply.op.index, graph.puts[write].index, graph.puts[ancestor].index
        found.add("false-concurrency", witness, _explain_false_siblings, graph, reply, write, ancestor)
    found.include(_explain_unresolved(graph, id, *each) for id, each in audit.left.items())
    if siblings_max and (crowded := [each for each in audit.several if len(each.ids) > siblings_max]):
        found.include([_explain_too_many(graph, crowded[0], siblings_max)])


def _explain_false_siblings(graph: Graph, reply: Reply, write: Any, ancestor: Any) -> Anomaly:
    w, v = graph.puts[write], graph.puts[ancestor]
    steps: list[Step] = [
        (reply.op, f"returned {ancestor} and {write} as siblings"),
        (
            w,
            f"replaced {ancestor}"
            if ancestor in graph.contexts[write]
            else f"replaced {ancestor} through other writes",
        ),
        (v, f"wrote {ancestor}, which {write} replaced"),
    ]
    message = (
        f"False siblings: {reply.op.f} of {graph.key} (event {reply.op.index}) returned both {ancestor} and {write}, "
        f"although {write} had replaced {ancestor}"
    )
    if graph.is_truncated_for(reply.op):
        message += f"; the vector clock was truncated, but the entry of {ancestor} was not among the oldest of a full clock"
    return anomaly("false-concurrency", graph.key, message, steps)


def _explain_unresolved(graph: Graph, id: Any, reply: Reply, write: Operation) -> Anomaly:
    """Describes a value that a read shows although the acknowledged `write` had already replaced it."""
    others: list[Step] = [
        (graph.puts[each], f"wrote another sibling of {id}")
        for each in reply.ids
        if each != id and each in graph.puts
    ]
    return old_value("unresolved", "Unresolved sibling", graph, reply.op, id, write, others[:1])


def _explain_too_many(graph: Graph, reply: Reply, siblings_max: int) -> Anomaly:
    op, count = reply.op, len(reply.ids)
    message = (
        f"Too many siblings: {op.f} of {op.key} (event {op.index}) returned {count} values, "
        f"but the database guarantees at most {siblings_max}"
    )
    puts = ((graph.puts[id], f"wrote {id}") for id in reply.ids[: siblings_max + 1] if id in graph.puts)
    return anomaly("too-many", op.key, message, [(op, f"returned {count} values"), *puts])
