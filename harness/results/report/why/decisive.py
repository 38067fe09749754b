"""Asks one question for each kind of failure. The answer is its decisive event.

| failure                | the decisive event                                                          |
|------------------------|-----------------------------------------------------------------------------|
| a crash or an alarm    | the report in the log of that very process, or its exit                     |
| no service             | the silence of a node, or an error that only one node repeats               |
| a lost or stale write  | the acknowledgement with too few copies, or the event that left too few     |
| any other wrong answer | the message in which a node made it, however many others have passed it on  |

A question that the run cannot answer gives no event, and says why: a page that says less is better than one that
misleads. Questions read the fields of the anomaly and of the capture, and never a sentence that sunder has written.
"""

from dataclasses import replace

from sunder.harness.results.report.why import answers, copies, crashes, outages
from sunder.harness.results.report.why.case import Case, Finding

NO_EVENT = "No single event of this run is decisive."


def find(case: Case) -> Finding:
    """Returns what the run shows about the cause of its anomaly."""
    found = _ask(case)
    is_decided = found.event is not None or found.is_hang or found.lacks
    return found if is_decided or not case.events else replace(found, lacks=[NO_EVENT])


def _ask(case: Case) -> Finding:
    anomaly = case.anomaly
    if anomaly.kind in outages.KINDS:
        return outages.find(case)
    if anomaly.node and anomaly.at_ns is not None:
        return crashes.find(case)
    answer = answers.find(case) if case.wrong else Finding(node=anomaly.node, at_ns=case.end_ns)
    return copies.find(case, answer) if case.write and case.events else answer
