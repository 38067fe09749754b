"""Judges the isolation of transactions: finds the anomalies of a history, and the isolation levels that they rule out."""

from collections import Counter
from collections.abc import Collection
from contextvars import copy_context
from functools import partial
from heapq import nsmallest
from typing import Literal

import msgspec

from sunder.checkers import isolation_levels as levels
from sunder.checkers.isolation_levels import LEVELS
from sunder.checkers.isolation_levels import Guarantee as Isolation
from sunder.checkers.scope import Scope
from sunder.checkers.search import patience
from sunder.checkers.transactions import dependencies, durability, explanation, registers, search
from sunder.checkers.transactions.selection import Selection, select, select_all
from sunder.checkers.verdict import ANOMALIES_MAX, Checker, OverBudget, Valid, Verdict, conclude
from sunder.history.history import History, TooLarge
from sunder.history.own_keys import is_own_key

SAMPLED = "; only the first of very many anomalies were examined (a --time above the default examines all)"


class Transactions(Checker):
    """Checks whether transactions keep the guaranteed isolation level.

    In a history's header, the guarantee is the name of a level (see `checkers/isolation_levels.py`), or true for the strictest level.
    """

    name = "transactions"
    claim = "concurrent transactions do not disturb each other"
    keeps_anomalies = True
    guarantee = bool | Literal[*LEVELS] | Isolation
    usual_level = None
    other_levels = {name: name for name in LEVELS}
    only_if_guaranteed = True
    judges_windows = True
    spans_keys = True
    first_anomaly = "by-prefix"
    rank = explanation.KINDS
    sorts_anomalies = True

    def check(self, history: History) -> Verdict:
        """Searches longer only after the usual search, so that a higher `--time` cannot lose a verdict."""
        guarantee, context = levels.read_guarantee(history), copy_context()
        context.run(patience.set, min(patience.get(), 1))
        usual = context.run(self._judge_history, history, guarantee)
        decided = {*usual.evidence["possible"], *usual.evidence["ruled_out"]}
        if patience.get() <= 1 or (
            usual.valid is Valid.VALID and decided.issuperset(_list_levels(guarantee))
        ):
            return usual
        try:
            return self._judge_history(history, guarantee)
        except OverBudget, TooLarge, MemoryError:
            if usual.valid is Valid.UNKNOWN:
                raise
            return usual

    def _judge_history(self, history: History, guarantee: levels.Guarantee) -> Verdict:
        """First tries a quick search, which may leave out parts of a badly broken history."""
        is_quick = patience.get() <= 1
        selected = _select(history, guarantee, is_quick=is_quick)
        if selected.inference.first_unclear:
            # An unclear initial value does not matter if all reads are possible with registers that begin empty.
            empty = self._judge_history(history, msgspec.structs.replace(guarantee, preloaded=False))
            if empty.valid is Valid.VALID:
                return empty
        is_partial = selected.inference.graph.is_partial
        if is_partial or (is_quick and search.has_too_many_edges(selected)):
            for nodes in search.list_samples(selected):
                verdict = self._conclude(history, guarantee, selected, nodes, is_sample=True)
                if verdict.anomalies:
                    return verdict
        if is_partial:
            selected = _select(history, guarantee, is_quick=False)
        return self._conclude(history, guarantee, selected, selected.in_cycles, is_sample=False)

    def _conclude(
        self,
        history: History,
        guarantee: levels.Guarantee,
        selected: Selection,
        nodes: list[int],
        *,
        is_sample: bool,
    ) -> Verdict:
        found, inference = selected.found, selected.inference
        circles = search.find_cycles(selected, nodes, guarantee, is_sample=is_sample)
        names = frozenset([*(f.name for f in inference.findings), *(c.anomaly for c in circles)])
        if inference.undecided or is_sample:  # a sample may lack the keys that are undecided
            more, unknown = list[dependencies.Finding](), tuple(levels.LEVELS)
        elif selected.impossible is None:
            more, unknown = registers.impossible(
                inference.transactions, names, guarantee.level, timed=guarantee.timed
            )
        else:
            more = registers.explain_violations(inference.transactions, selected.impossible, names)
            unknown = selected.unknown
        names |= {f.name for f in more}
        forbidden = levels.forbidden(guarantee.level)
        missing = durability.find_lost_commits(
            inference.transactions,
            inference.graph,
            overwrites="lost-update" not in forbidden,
            dirty_reads="G1a" not in forbidden,
        )
        lost = list(missing) if guarantee.durable else []
        out = levels.ruled_out(names)
        wrong = names & forbidden
        if guarantee.level != "strong-partition-serializable":
            # Report `-partition` anomalies only if there are no other anomalies. Otherwise, another anomaly, such as
            # one that ends with `-realtime`, usually shows the same violation.
            wrong = frozenset(name for name in wrong if not name.endswith("-partition")) or wrong
        shown_losses = nsmallest(
            ANOMALIES_MAX, lost, key=lambda f: (is_own_key(f.key), len({*f.transactions}))
        )
        anomalies = [
            *(explanation.direct(f, found) for f in shown_losses),
            *(explanation.direct(f, found) for f in inference.findings if f.name in wrong),
            *(explanation.circular(c, found) for c in circles if c.anomaly in wrong),
            *(explanation.direct(f, found) for f in more if f.name in wrong),
        ]
        anomalies.sort(key=lambda a: (explanation.rank(a.kind), len(a.witness)))
        counts = inference.counts + Counter(
            [*(f.name for f in (*more, *lost)), *(c.anomaly for c in circles)]
        )
        possible = [name for name in _list_levels(guarantee) if name not in (*out, *unknown)]
        evidence = {
            "summary": explanation.levels(possible, out, unknown)
            + (SAMPLED if is_sample else "")
            + ("" if selected.final or not guarantee.durable else "; durability not judged: no final reads"),
            "transactions": selected.transactions,
            "committed": selected.committed,
            "level": guarantee.level,
            "anomalies": dict(counts),
            "ruled_out": list(out),
            "possible": possible,
        }
        scope = Scope.of_answers(history, "txn").counting(selected.committed, "transactions")
        return conclude(
            history,
            self,
            anomalies,
            _explain_undecided(selected, guarantee.level, unknown),
            kinds=Counter({each.kind: counts[each.kind] for each in anomalies}),
            evidence=evidence,
            scope=scope,
        )


def _list_levels(guarantee: levels.Guarantee) -> list[str]:
    return [name for name in LEVELS if guarantee.timed or name not in levels.NEED_TIMES]


def _select(history: History, guarantee: levels.Guarantee, *, is_quick: bool) -> Selection:
    with_kernels = history.run_kernels(partial(select, guarantee=guarantee, is_quick=is_quick))
    return with_kernels or select_all(history, guarantee, is_quick=is_quick)


def _explain_undecided(selected: Selection, level: str, unknown: Collection[str]) -> str:
    for key, why in selected.inference.undecided.items():
        return f"key {key}: {why}"
    untried = selected.impossible is None and selected.inference.graph.untried
    if level in unknown or (untried and "G-single" in levels.forbidden(level)):
        return (
            f"no order of all writes was found that explains all reads at {level}, but the search stopped early "
            f"(at the limit {'TRANSACTIONS_TRIED_MAX' if untried else 'TRIED_MAX'}); to try more orders, "
            "run `sunder check` with a higher --time"
        )
    return "" if selected.tested else "no transaction read a key that was written, so nothing was tested"
