"""Checks that the nodes formed one cluster. Otherwise a run tests single nodes, and its faults prove little.

The best evidence is a canary: before the first fault, the harness writes a new key through one node, and reads it through
each node (harness/core/cluster/formation.py). Some clients cannot use a new key, such as those of one fixed queue. Then the
workload's own values must have passed from node to node. At the end of the run, the harness writes canaries again, because
a node may accept connections but serve nothing after a fault.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any

import msgspec

from sunder.checkers.registry import find_checker
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, Proof, Verdict, conclude, mark_met, mark_unmet, mark_untested
from sunder.history.history import History, Operation
from sunder.timeline.formation import (
    FORMATION,
    Formed,
    connections_of,
    list_standbys,
    read_first_formation,
)

NEVER_FORMED = "never_formed"
"""The evidence with this name lists the nodes that never joined the cluster. No anomaly of such a run proves a bug."""

UNSHARED_MIN = 4
"""Replaces VALUES_MIN if no value at all has passed from one node to another."""

VALUES_MIN = 20
"""A node is not part of the cluster if it returned this many values, and none of them was written through another node."""


class Formation(Checker):
    name = FORMATION
    claim = "the nodes form one cluster before the first fault"
    subject = "run"
    guarantee = bool

    def check(self, history: History) -> Verdict:
        proof = _proof(history)
        outsiders = [] if proof.is_met else _list_outsiders(history)
        return conclude(
            history,
            self,
            proofs=[proof],
            evidence={NEVER_FORMED: outsiders} if outsiders else {},
            not_judged=[_standbys(history), _bypassed(history)],
        )


def has_never_formed(verdict: Verdict | None) -> bool:
    return verdict is not None and NEVER_FORMED in verdict.evidence


def _list_outsiders(history: History) -> list[str]:
    if formed := read_first_formation(history):
        return [*formed.outsiders] or ([] if formed.saw else _by_workload(history)[1])
    return []


def _standbys(history: History) -> str:
    nodes = ", ".join(list_standbys(history))
    return nodes and f"the final data of {nodes}, which refused reads as standbys"


def _bypassed(history: History) -> str:
    formed = read_first_formation(history)
    nodes = ", ".join(formed.bypassed) if formed else ""
    return nodes and f"whether reads reach {nodes}, because the driver chooses its nodes itself"


def _proof(history: History) -> Proof:
    name = Formation.name
    if method := connections_of(history).unsent:
        return mark_unmet(
            name,
            f"`{method}` of a new client answered without sending a packet, so this answer came from the client's own "
            "memory. Let it ask the node, and turn off caches and buffers of the driver",
        )
    if len(history.header.serving) == 1:
        return mark_met(
            name,
            "the database has only one node",
            Scope.of_run(history, 1, "members", history.header.serving),
        )
    try:
        [formed, *later] = [msgspec.convert(op.value, Formed) for op in history.select_observations(name)]
    except ValueError, msgspec.ValidationError:
        return mark_unmet(
            name, "the history does not show whether the cluster had formed; `read_every_node` may be off"
        )
    if problem := formed.problem():
        return mark_unmet(name, problem)
    if formed.saw and later and (decline := later[-1].decline(formed)):
        return mark_unmet(
            name, f"the cluster did not form again after the faults: {decline}. Read the nodes' logs"
        )
    # A canary proves nothing about queues and other objects that the workload uses beside it.
    linked, alone = _by_workload(history)
    weaker = f"no canary could be written ({formed.canary_error})"
    if alone:
        return mark_unmet(
            name,
            f"the cluster never formed: {', '.join(alone)} never returned data that came through another node. "
            "Check how the nodes find each other",
        )
    if len(formed.saw) == 1 and not _shows_standbys(history, formed, later):
        return mark_untested(  # another job of a campaign may have a failover
            name,
            f"only {formed.writer} ever served clients, so nothing shows that {', '.join(formed.standbys)} joined it. "
            "Let `leader` return the name of the leader on every node, or inject a fault that makes another node take over",
        )
    if formed.unanswered and not linked:
        return mark_unmet(name, f"no node accepted a write before the first fault ({formed.canary_error})")
    if formed.saw:
        reached = [node for node in formed.saw if node not in formed.bypassed]
        scope = Scope.of(history.select_observations(name), "checks", reached)
        return mark_met(name, formed.summary() + ("; this held again at the end" if later else ""), scope)
    scope = Scope.of(history.select_observations(name), "checks", linked or history.header.serving)
    if linked:
        return mark_met(name, f"{weaker}, but {', '.join(linked)} shared data of the workload", scope)
    return mark_met(
        name,
        f"{weaker}, so it is only known that all nodes accepted connections",
        scope,
        not_judged="whether the nodes form one cluster, because the client cannot write a key of sunder's choice",
    )


def _shows_standbys(history: History, formed: Formed, later: list[Formed]) -> bool:
    """Whether nodes that refuse reads belong to the cluster: they name its leader, or one of them has taken over."""
    served = {op.node for op in history.client if op.type == "ok"} | {each.writer for each in later}
    following = {node for each in (formed, *later) for node in each.following}  # a standby may start slowly
    return following >= {*formed.standbys} or not served.isdisjoint(formed.standbys)


def _by_workload(history: History) -> tuple[list[str], list[str]]:
    """Returns the nodes that shared values with other nodes, and those that returned many values, but only their own."""
    origins: dict[Any, str] = {}
    """Maps each value to the node at which it appeared first."""
    own, linked = Counter[str](), set[str]()
    written, foreign_before = Counter[str](), Counter[str]()
    counted = set[Any]()
    first: dict[str | None, Any] = {}
    """The first balances that each node returned. All nodes begin with the same ones, even if they share nothing."""
    # In a sample of operations, a value may seem to come from the node that only read it first.
    end = history.complete_ranges[0][1] + 1 if history.complete_ranges else len(history)
    for op in takewhile(lambda op: op.index < end, history.client):
        if op.type != "ok" or (op.f == "balances" and first.setdefault(op.node, op.value) == op.value):
            continue
        for value, is_read in _values(op) if op.node else ():
            if value not in origins:
                written[str(op.node)] += 1
            origin = origins.setdefault(value, str(op.node))
            if is_read and origin == op.node:
                # Count a value only if other nodes received new values in the meantime. After a failover, only the new
                # leader serves, and that is correct.
                foreign = written.total() - written[origin]
                own[origin] += value not in counted and foreign > foreign_before[origin]
                foreign_before[origin] = foreign
                counted.add(value)
            elif is_read:
                linked |= {origin, str(op.node)}
    for name in [name for name, declared in history.header.guarantees.items() if declared]:
        linked.update(find_checker(name).list_linked_nodes(history))
    enough = VALUES_MIN if linked else UNSHARED_MIN
    alone = [node for node in sorted(own.keys() - linked) if own[node] >= enough]
    return sorted(linked), alone


def _values(op: Operation) -> Iterator[tuple[Any, bool]]:
    """Yields the messages, records and balances of a successful operation, each with whether it has read the value."""
    if op.f in ("enqueue", "send"):
        yield repr(op.invoke.value), False
    elif op.f in ("dequeue", "balances") and op.value is not None:
        yield repr(op.value), True
    elif op.f == "poll":
        with suppress(msgspec.ValidationError):
            records = msgspec.convert(op.value, list[tuple[Any, Any, Any]])
            yield from ((repr(record), True) for _, _, record in records)
