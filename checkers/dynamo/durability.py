"""Checks that each acknowledged write has as many copies as its client asked for.

Copies are counted after hinted handoff, but before read repair can create more of them.

A write is acknowledged once it has W copies, including hints on other nodes. Once all hints are delivered, at least W
primary replicas must hold the write or a newer value.
"""

from typing import Any

import msgspec

from sunder.checkers.guarantees import DurabilityGuarantee, guarantee_of
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Findings,
    Step,
    Verdict,
    anomaly,
    conclude,
    is_guaranteed,
)
from sunder.history.history import History, Operation
from sunder.timeline.observations import find_primaries, silent_hint_holders, stage


class DurabilityCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    acknowledged: int = 0
    judged: int = 0


class Durability(Checker):
    name = "durability"
    claim = "each acknowledged write is on as many nodes as its client asked for"
    subject = "replicas"
    guarantee = bool | DurabilityGuarantee
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (Kind("too-few-copies", "Too few copies", Category.DIVERGENCE),)

    def check(self, history: History) -> Verdict:
        primaries, quiet = find_primaries(history), stage(history, "quiet")
        waiting = quiet.keys_with_hints
        silent = bool(silent_hint_holders(history))
        asked = guarantee_of(history, self.name, DurabilityGuarantee)
        measured = "" if is_guaranteed(history, self.name) else " (which this system does not guarantee)"
        counts, found = DurabilityCounts(), Findings(self)
        for key, graph in version_graphs(history).items():
            acknowledged = graph.acknowledged
            if not acknowledged or graph.expiring:
                continue
            counts.acknowledged += len(acknowledged)
            nodes = primaries.get(key) or []
            if silent or key in waiting or not nodes or any(n not in quiet.replicas for n in nodes):
                continue
            holds = {n: graph.shown_by(quiet.holds(n, key)) for n in nodes}
            counts.judged += len(acknowledged)
            kept = acknowledged.keys() - graph.deleted.keys()
            for id in set[Any]().union(*(kept - shown for shown in holds.values())):
                put = acknowledged[id]
                wanted = min(_copies_wanted(put, asked), len(nodes))
                has = {n: id in holds[n] for n in nodes}
                if sum(has.values()) < wanted:
                    found.add(
                        "too-few-copies",
                        [put.index],
                        _explain,
                        history,
                        put,
                        has,
                        wanted,
                        measured,
                        key=put.key,
                    )
        undecided = ""
        if not counts.acknowledged:
            undecided = "no put of a lasting value was acknowledged, so none could be judged"
        elif not counts.judged:
            undecided = "no acknowledged put could be judged, because some primary replicas were not observed after handoff"
        scope = Scope.of_answers(history, "put").counting(counts.judged, "writes")
        return conclude(history, self, found, undecided, counts=counts, scope=scope)


def _copies_wanted(put: Operation, asked: DurabilityGuarantee) -> int:
    """Returns the number of copies that a put asked for: the larger of W and PW."""
    w, pw = put.invoke.meta.get("w"), put.invoke.meta.get("pw")
    return max(asked.w if w is None else w, asked.pw if pw is None else pw)


def _explain(history: History, put: Operation, has: dict[str, bool], wanted: int, measured: str) -> Anomaly:
    """Describes a put with too few copies. `has` maps each primary replica to whether it holds the value or a newer one."""
    quiet = stage(history, "quiet")
    id, have = put.invoke.value, [node for node in has if has[node]]
    verb = "have" if len(have) > 1 else "has"
    where = f"only {', '.join(have)} still {verb} it" if have else "no primary replica has it"
    message = f"Too few copies: `put {id}` to {put.key} (event {put.index}) was acknowledged with W={wanted}{measured}, but {where}"
    copies = "one copy" if wanted == 1 else f"{wanted} copies"
    steps: list[Step] = [
        (put, f"acknowledged: W={wanted} needs {copies} on {', '.join(has)}, and no hint is left to deliver")
    ]
    for node, there in has.items():
        newer = "" if id in quiet.holds(node, put.key) else "a value that replaced "
        shows = f"has {newer}{id}" if there else f"lacks {id}, and no value here has replaced it"
        steps.append((quiet.replicas[node], f"{node} {shows}"))
    hints: list[Step] = [
        (
            snapshot,
            f"{snapshot.node} keeps {id} as a hint for {target}; later the hint is gone, but {target} does not have {id}",
        )
        for snapshot in history.select_observations("hints")
        for target, key, held in snapshot.value
        if key == put.key and id in held and not has.get(target, True)
    ]
    return anomaly("too-few-copies", put.key, message, steps, context=hints[-1:])
