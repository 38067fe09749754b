"""Finds the decisive event of a failure. Each kind of failure has its own analysis.

| failure                | the decisive event                                                          |
|------------------------|-----------------------------------------------------------------------------|
| a crash or an alarm    | the report in the log of that very process, or its exit                     |
| no service             | the silence of a node, or an error that only one node repeats               |
| a lost or stale write  | the acknowledgement with too few copies, or the event that left too few     |
| wrong siblings         | the first write to a disk that contradicts the history                      |
| any other wrong answer | the message in which a node made it, however many others have passed it on  |

The built-in store records its internal steps. So life/ can analyze it in more detail, including siblings and
convergence.

If the run has too little evidence, an analysis returns no event and says why. A page that says less is better than one
that misleads. The analyses read the fields of the anomaly and of the capture. They never parse sunder's own messages.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

import msgspec

from sunder.checkers.registers.sessions import Sessions
from sunder.checkers.verdict import Anomaly
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.explain import answers, copies, crashes, outages
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.life.following import follow_failure
from sunder.harness.explain.replicas.following import follow_from_outside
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

    `polls` has the changes that real nodes of the built-in store have reported. `lines` has the lines of the log files,
    for a run without a capture.
    """
    case = Case(run, anomaly, events, lines)
    if outages.applies(anomaly):
        found = outages.find(case)
    elif anomaly.node and anomaly.at_ns is not None:
        found = _add_earlier_failure(case, crashes.find(case), others)
    else:
        found = _follow_value(case, polls)
    if case.is_partial:
        return case, replace(found, lacks=[*found.lacks, PARTIAL])
    is_decided = found.event is not None or found.is_hang or found.clues or found.lacks
    return case, found if is_decided or not events else replace(found, lacks=[NO_EVENT])


def _add_earlier_failure(case: Case, crash: Finding, others: Sequence[Anomaly]) -> Finding:
    """Adds the decisive event of a wrong answer that preceded the crash. A node often crashes because it detects such damage."""
    answered = (each for each in others if not each.node and not outages.applies(each))
    cases = (Case(case.run, each, case.events) for each in islice(answered, OTHERS_MAX))
    findings = [_follow_value(each) for each in cases if each.wrong]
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


def _follow_value(case: Case, polls: Sequence[Event] = ()) -> Finding:
    """Analyzes a wrong value: from the recorded steps for the built-in store, and otherwise from the captured bytes."""
    life, mistake = follow_failure(case.run, case.anomaly, () if case.is_partial else case.events, polls)
    if mistake and mistake.event is not None:
        return replace(case.blame(mistake.event, mistake.clues, mistake.others), life=life)
    if mistake or (life and (life.rows or life.unknown)):
        lacks = [life.unknown] if life and life.unknown else []
        return Finding(clues=mistake.clues if mistake else (), at_ns=case.end_ns, lacks=lacks, life=life)
    if not life and _has_wrong_replica(case):
        return _follow_from_outside(case)
    answer = answers.find(case) if case.wrong else Finding(node=case.anomaly.node, at_ns=case.end_ns)
    return replace(copies.find(case, answer) if case.write and case.events else answer, life=life)


def _has_wrong_replica(case: Case) -> bool:
    """Whether a store with siblings holds wrong data. Then the read that has noticed it is not to blame."""
    header = case.run.history.header
    keeps_siblings = header.guarantees.get("lost_writes") == "causal" and not header.has_quorums
    return keeps_siblings and case.anomaly.checker != Sessions.name


def _follow_from_outside(case: Case) -> Finding:
    life, mistake = (None, None) if case.is_partial else follow_from_outside(case)
    undecided = Finding(at_ns=case.end_ns)
    if case.write and case.events and (found := copies.find(case, undecided)).event is not None:
        # The story of the writes and syncs explains this better than the lanes.
        return replace(found, life=life and msgspec.structs.replace(life, rows=[], unknown=""))
    if mistake and mistake.event is not None:
        return replace(case.blame(mistake.event, mistake.clues), life=life)
    return replace(undecided, lacks=[life.unknown] if life else [], life=life)
