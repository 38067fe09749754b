"""Asks one question for each kind of failure. The answer is its decisive event.

| failure                | the decisive event                                                          |
|------------------------|-----------------------------------------------------------------------------|
| a crash or an alarm    | the report in the log of that very process, or its exit                     |
| no service             | the silence of a node, or an error that only one node repeats               |
| a lost or stale write  | the acknowledgement with too few copies, or the event that left too few     |
| any other wrong answer | the message in which a node made it, however many others have passed it on  |

The built-in store reports its own steps, so life/ asks more exact questions about it, also for siblings and convergence.

A question that the run cannot answer gives no event, and says why: a page that says less is better than one that
misleads. Questions read the fields of the anomaly and of the capture, and never a sentence that sunder has written.
"""

from collections.abc import Sequence
from dataclasses import replace

from sunder.harness.results.report.why import answers, copies, crashes, outages
from sunder.harness.results.report.why.case import Case, Finding
from sunder.harness.results.report.why.life.following import follow_failure
from sunder.history.capture import Event

NO_EVENT = "No single event of this run is decisive."


def find(case: Case, polls: Sequence[Event] = ()) -> Finding:
    """Returns what the run shows about the cause of its anomaly. `polls` has the changes of the built-in store's real nodes."""
    found = _ask(case, polls)
    is_decided = found.event is not None or found.is_hang or found.lacks
    return found if is_decided or not case.events else replace(found, lacks=[NO_EVENT])


def _ask(case: Case, polls: Sequence[Event]) -> Finding:
    anomaly = case.anomaly
    if anomaly.kind in outages.KINDS:
        return outages.find(case)
    if anomaly.node and anomaly.at_ns is not None:
        return crashes.find(case)
    life, mistake = follow_failure(case.run, anomaly, case.events, polls)
    if mistake and mistake.event is not None:
        event, others = case.events[mistake.event], [*mistake.others]
        return Finding(
            clues=mistake.clues,
            node=event.node,
            at_ns=event.at_ns,
            event=mistake.event,
            events=others,
            life=life,
        )
    if mistake or (life and life.rows):
        return Finding(clues=mistake.clues if mistake else (), at_ns=case.end_ns, life=life)
    return replace(_follow_bytes(case), life=life)


def _follow_bytes(case: Case) -> Finding:
    anomaly = case.anomaly
    answer = answers.find(case) if case.wrong else Finding(node=anomaly.node, at_ns=case.end_ns)
    return copies.find(case, answer) if case.write and case.events else answer
