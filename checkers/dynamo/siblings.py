"""Checks the siblings in each reply. Siblings are concurrent values of one key.

No value may appear twice, or together with a newer value that replaced it. So there are never more siblings than
concurrent writes.

Each reply is judged separately, because a coordinator may answer before a newer write has reached its replicas. If a
key's vector clock lost entries, the store no longer knows which values were replaced, so wrong replies are counted but
not reported.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from sunder.checkers.health.restore import Restored, restores
from sunder.checkers.observations import keys_with_hints
from sunder.checkers.registers.resurrection import old_value
from sunder.checkers.registers.version_graph import Graph, Reply, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Findings, Step, Verdict, anomaly, conclude, duplicates
from sunder.history.history import History, Operation


class SiblingCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    replies: int = 0
    replies_with_siblings: int = 0
    siblings_max: int = 0
    keys_with_siblings: int = 0
    """The number of keys with several values at the end. This is an anomaly only if one of the values had been replaced."""
    truncated_anomalies: int = 0
    """The number of violations that are not reported, because the key's vector clock had lost entries."""


class Siblings(Checker):
    name = "siblings"
    claim = "a read returns several values only if they were written concurrently"
    guarantee = bool
    judges_windows = True
    needs_final_reads = False
    key_holds = "values"
    first_anomaly = "by-write"
    rank = ("duplicate", "false-concurrency", "unresolved")

    def check(self, history: History) -> Verdict:
        # While a hint is pending, old values are allowed.
        owing, restored = keys_with_hints(history), restores(history)
        counts, found = SiblingCounts(), Findings(self.rank)
        waiting: list[str] = []
        for graph in version_graphs(history).values():
            several = [reply for reply in graph.replies if len(reply.ids) > 1]
            counts.replies += len(graph.replies)
            counts.replies_with_siblings += len(several)
            counts.siblings_max = max([counts.siblings_max, *(len(r.ids) for r in several or graph.replies)])
            wrong = Findings(self.rank) if graph.truncated else found
            wrong.include(duplicates(((r.op, r.ids) for r in several), graph.puts, "sibling"))
            _find_false_concurrency(graph, several, restored, wrong)
            # If the final reads differ, a replica is merely lagging, and the checker `convergence` judges that.
            agreed = history.header.has_quorums or len({frozenset(r.ids) for r in graph.finals}) == 1
            if agreed and graph.final is not None and len(graph.final.value or ()) > 1:
                counts.keys_with_siblings += 1
                unresolved = _find_unresolved_siblings(graph, graph.final)
                if unresolved and graph.key in owing and not graph.truncated:
                    waiting.append(f"key {graph.key} has an old sibling, but a hint for it was pending")
                else:
                    wrong.include(unresolved)
            if graph.truncated:
                counts.truncated_anomalies += wrong.kinds.total()
        if not (waiting or counts.replies):
            waiting.append("no reply contained values")
        scope = Scope.of_answers(history, "get", "put").counting(counts.replies, "replies")
        return conclude(history, self, found, waiting, counts=counts, scope=scope)


def _find_false_concurrency(
    graph: Graph, replies: list[Reply], restored: Sequence[Restored], wrong: Findings
) -> None:
    """Finds replies that contain a value together with a newer value that replaced it."""
    covers, puts = graph.descent, graph.puts
    found: set[tuple[Any, Any]] = set()
    before: set[Any] = set()
    for reply in replies:
        if not (ancestors := covers.find_replaced(reply.ids, reply.ids)):
            continue
        here = set(reply.ids)
        new = here - before  # the others were in the previous reply, so they are already compared
        before = here
        for ancestor in ancestors:
            for write in here if ancestor in new else new:
                pair = write, ancestor
                if (
                    pair not in found
                    and covers(write, ancestor)
                    and not _is_forgotten(graph, *pair, restored)
                ):
                    found.add(pair)
                    witness = reply.op.index, puts[write].index, puts[ancestor].index
                    wrong.add("false-concurrency", witness, _explain_false_siblings, graph, reply, *pair)


def _is_forgotten(graph: Graph, write: Any, ancestor: Any, restored: Sequence[Restored]) -> bool:
    """Whether a restore may have undone the intermediate writes through which `write` replaced `ancestor`.

    A client keeps its context across a restore. The database then cannot know what an undone write had replaced.
    """
    covers = graph.descent
    return ancestor not in graph.contexts[write] and any(
        each.backup_begin < put.end
        and put.index < each.end
        and covers(write, value)
        and covers(value, ancestor)
        for each in restored
        if graph.puts[ancestor].index < each.backup_end and each.begin < graph.puts[write].end
        for value, put in graph.puts.items()
        if value not in (write, ancestor)
    )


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
    return anomaly("false-concurrency", graph.key, message, steps)


def _find_unresolved_siblings(graph: Graph, final: Operation) -> list[Anomaly]:
    """Finds values that the last read shows although an acknowledged write had already replaced them.

    If the read also shows the value of this write, `_find_false_concurrency` reports the old value.
    """
    known = [v for v in dict.fromkeys(final.value) if v in graph.puts]
    past = set(graph.descent.find_replaced(known, known))
    found: list[Anomaly] = []
    for v in known:
        write = graph.replacing_writes.get(v)
        if write is not None and write.end < final.index and v not in past:
            others: list[Step] = [(graph.puts[w], f"wrote another sibling of {v}") for w in known if w != v]
            found.append(old_value("unresolved", "Unresolved sibling", graph, final, v, write, others[:1]))
    return found
