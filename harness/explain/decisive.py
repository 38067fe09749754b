"""Finds the decisive event of a failure. Each kind of failure has its own analysis.

| failure                | the decisive event                                                          |
|------------------------|-----------------------------------------------------------------------------|
| a crash or an alarm    | the report in the log of that very process, or its exit                     |
| no service             | the silence of a node, or an error that only one node repeats               |
| wrong data on replicas | the first record of a replica that contradicts the history                  |
| a lost or stale write  | the acknowledgement with too few copies, or the event that left too few     |
| any other wrong answer | the message in which a node made it, however many others have passed it on  |

If the run has too little evidence, an analysis returns no event and says why. A page that says less is better than one
that misleads. The analyses read the fields of the anomaly and of the capture. They never parse sunder's own messages.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

from sunder.checkers.verdict import Anomaly
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.explain import crashes, outages
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.life.following import follow_value
from sunder.harness.explain.run.run_data import RunData
from sunder.history.capture import Event

NO_EVENT = "No single event of this run is decisive."
EARLIER = "Another anomaly of this run began earlier, and may be the cause:"
PARTIAL = (
    "An earlier release has saved this run. Its capture does not show what was destroyed on the disks, and gives no stack. "
    "`sunder replay` makes a run with a full capture."
)
OTHERS_MAX = 3


def examine(
    run: RunData,
    anomaly: Anomaly,
    others: Sequence[Anomaly],
    events: Sequence[Event],
    polls: Sequence[Event],
    lines: Sequence[Line],
) -> tuple[Case, Finding]:
    """Returns what a run shows about the cause of an anomaly. `others` are the other anomalies that make the run invalid.

    `polls` has what real nodes have answered to the inspector. `lines` has the lines of the log files,
    for a run without a capture.
    """
    case = Case(run, anomaly, events, lines)
    if outages.applies(anomaly):
        found = outages.find(case)
    elif anomaly.node and anomaly.at_ns is not None:
        found = _add_earlier_failure(case, crashes.find(case), others)
    else:
        found = follow_value(case, polls)
    if case.is_partial:
        return case, replace(found, lacks=[*found.lacks, PARTIAL])
    is_decided = found.event is not None or found.is_hang or found.clues or found.lacks
    return case, found if is_decided or not events else replace(found, lacks=[NO_EVENT])


def _add_earlier_failure(case: Case, crash: Finding, others: Sequence[Anomaly]) -> Finding:
    """Adds the decisive event of a wrong answer that preceded the crash. A node often crashes because it detects such damage."""
    answered = (each for each in others if not each.node and not outages.applies(each))
    cases = (Case(case.run, each, case.events) for each in islice(answered, OTHERS_MAX))
    findings = [follow_value(each) for each in cases if each.wrong]
    earlier = [
        each for each in findings if each.event is not None and each.clues and each.at_ns < crash.at_ns
    ]
    if (first := min(earlier, key=lambda each: each.at_ns, default=None)) is None or first.event is None:
        return crash
    return replace(
        crash,
        clues=[*crash.clues, f"{EARLIER} {first.clues[0]}", *first.clues[1:]],
        events=[*crash.events, first.event, *first.events],
        remarks={**crash.remarks, **first.remarks, first.event: "decisive for the earlier anomaly"},
    )
