"""Checks that each node exits within its declared time after sunder asks it to stop.

Time in which another fault holds the node up, such as a pause, does not count against this limit.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.verdict import Anomaly, Proof, anomaly, mark_unmet
from sunder.history import plural
from sunder.history.history import History, Operation, Undecidable
from sunder.nemeses.process import Stop
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.steps import INJECTION, describe_failpoint, seen_after, seen_before

KILLED_LATE = "killed after its grace period"
"""The end of a node's entry in the evidence of a stop, if the node did not exit by itself."""

HUNG_STOP = "hung-stop"

OVERDUE = "overdue"
"""The evidence entry of a stop that maps each node that exceeded its declared time limit to an `Overdue`."""

_ADVICE = "If it may need longer, raise its declared time to stop"


class Overdue(msgspec.Struct, frozen=True):
    limit_ns: int
    asked_ns: int
    """When the time limit began: the node had received its signal, and sunder no longer held any of its threads."""
    killed_ns: int


class Request(NamedTuple):
    """One request from sunder to a running node to stop."""

    step: Operation
    node: str
    was_killed: bool


def list_requests(history: History) -> Iterator[Request]:
    for each in timeline_of(history).injected:
        step, node, seen = each.cause, str(each.subject), seen_after(each.cause)
        if Stop.family in each.similar_families and seen_before(step).get(node, "dead") != "dead":
            yield Request(step, node, KILLED_LATE in str(seen.get(INJECTION, seen.get(node))))


def judge_stops(history: History, excuses: Excuses) -> Iterator[Anomaly | Proof]:
    """Yields one finding for each node that exceeded its time limit for a stop.

    Raises Undecidable if the evidence is malformed.

    If other faults may have used up part of a node's time, sunder killed it too early to call it a hang. The node's
    obligation is then only unmet.
    """
    requests = [*list_requests(history)]
    for node in history.header.nodes:
        own = [each for each in requests if each.node == node]
        hung, doubts = list[tuple[Operation, str, int]](), list[str]()
        for step, late in ((each.step, late) for each in own if (late := _read_overdue(each))):
            held = Incident((IncidentKind.SLOW_STOP,), Span(late.asked_ns, late.killed_ns), node, test=step)
            hindered = held._replace(kinds=(IncidentKind.SLOW_STOP, IncidentKind.BLOCKED_STOP))
            text = (
                f"{node} still ran {late.limit_ns / 1e9:g} s after it was asked to stop at "
                f"{late.asked_ns / 1e9:.1f} s{describe_failpoint(step)}, so sunder killed it"
            )
            cover = excuses.find_unexplained_ns(hindered) < late.limit_ns and excuses.excuse(hindered)
            if not cover:
                hung.append((step, text, late.asked_ns + late.limit_ns))
            elif excuses.find_unexplained_ns(held):
                doubts.append(f"{text}. The {cover.episode} may explain that. {_ADVICE}")
        if hung:
            step, text, due_ns = hung[0]
            message = f"Hung stop: {text} ({sum(each.was_killed for each in own)} of its {plural.count(len(own), 'stop')}). {_ADVICE}"
            if all(each.was_killed for each in requests):
                message += ". No stop has worked, so also check that the signal reaches the server"
            yield anomaly(
                HUNG_STOP,
                None,
                message,
                [(step, f"{node} did not exit")],
                obligation=f"node:{node}",
                node=node,
                at_ns=due_ns,
            )
        elif doubts:
            yield mark_unmet(f"node:{node}", doubts[0])


def describe_kills(history: History) -> str:
    """Says how many stops needed a kill. Returns "" if none did."""
    outcomes = [each.was_killed for each in list_requests(history)]
    return (
        f"{sum(outcomes)} of {plural.count(len(outcomes), 'orderly stop')} needed a kill"
        if any(outcomes)
        else ""
    )


def _read_overdue(request: Request) -> Overdue | None:
    step, node, _ = request
    try:
        return msgspec.convert(seen_after(step).get(OVERDUE, {}), dict[str, Overdue]).get(node)
    except msgspec.ValidationError as problem:
        raise Undecidable(f"the stop (event {step.index}) is malformed: {problem}") from None
