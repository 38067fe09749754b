"""Finds what worked before the faults and never works again after them. This breaks the obligation `availability`.

All faults must have ended, and sunder must have kept trying for the whole recovery time. In two cases, the obligation
is only unmet, and not broken: a node that is still starting may just be slow, and a node whose data sunder destroyed
may need an operator.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from sunder.checkers.health.errors import is_fault_of_client, is_known
from sunder.checkers.health.excuses import Cover, Excuses
from sunder.checkers.health.formation import Formation
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.last_answers import is_served, list_last_answers
from sunder.checkers.verdict import OPERATIONS_MAX, Anomaly, Proof, Step, anomaly, mark_unmet
from sunder.history.durations import duration_seconds
from sunder.history.errors import UNANSWERED, ErrorClass, classify_text, generalize
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import SETTLE
from sunder.nemeses.harm import DISK_ERRORS
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.formation import Formed
from sunder.timeline.observations import SILENCE, Silence, read_observations
from sunder.timeline.operations import is_write, kind_of

OBLIGATION = "availability"
HUNG_NODE = "hung-node"

ATTEMPTS_MIN = 5
SECONDS_MIN = 5.0


class _Failure(NamedTuple):
    text: str
    error_class: ErrorClass
    span: Span
    """From the last success to the last attempt."""
    steps: list[Step]
    faults: list[Operation]
    """The faults before it."""
    kind: str = ""
    """The kind of operation that fails, if it is only one."""


def judge_recovery(history: History, excuses: Excuses) -> Anomaly | Proof | None:
    """Returns None if the cluster has recovered. If a fault may explain that it has not, the obligation stays open."""
    if "final" not in history.phases or history.select_observations("absent"):
        return None
    timeline, doubts = timeline_of(history), list[Proof]()
    healed_ns = max((op.end_ns for op in timeline.steps if op.f != SETTLE), default=0)
    for each in (
        *_find_failing_kinds(history, timeline.faults, healed_ns),
        *_find_decline(history, timeline.faults),
    ):
        if not (cover := excuse_lasting_failure(excuses, each.error_class, each.span)):
            context = [(fault, "the last fault before that") for fault in each.faults[-1:]]
            alike = (op for op in history.client if not each.kind or each.kind in _list_kinds(history, op))
            context += list_last_answers(history, alike, NEVER)
            message = f"Never recovered: {each.text}"
            return anomaly(
                "never-recovered",
                None,
                message,
                each.steps,
                context=context,
                context_max=OPERATIONS_MAX,
                obligation=OBLIGATION,
            )
        reason = f"{each.text}, which the {cover.episode} may explain{advise_restart(history)}"
        doubts.append(mark_unmet(OBLIGATION, reason))
    return next(iter(doubts), None)


def judge_silences(history: History, excuses: Excuses) -> Iterator[Anomaly | Proof]:
    """Judges each node that neither answered nor exited after a disk error.

    A later restart ends such a hang, but does not excuse it.
    """
    errors = timeline_of(history).select(DISK_ERRORS)
    for probe, silence in read_observations(history, SILENCE, Silence):
        causes = [each for each in errors if each.subject == silence.node and each.cause.index < probe.index]
        after = f" after the {causes[-1]}" if causes else ""
        text = f"{silence.node} has neither answered nor exited for {silence.seconds:.0f} s{after} ({silence.error})"
        last_ns = probe.end_ns - 1  # the next fault may begin at once
        cover = excuse_lasting_failure(excuses, "timeout", Span(0, last_ns)) or excuses.excuse(
            Incident((IncidentKind.SILENT_NODE,), Span(last_ns, last_ns))
        )
        if cover:
            yield mark_unmet(
                OBLIGATION, f"{text}, which the {cover.episode} may explain: read the node's log"
            )
        else:
            steps = [(probe, "all requests timed out")]
            context = [(each.cause, "the error") for each in causes[-1:]]
            own = (op for op in history.client if op.node == silence.node)
            context += list_last_answers(history, own, probe.end_ns, _has_any_answer, "answered")
            yield anomaly(
                HUNG_NODE,
                None,
                f"Hung node: {text}",
                steps,
                context=context,
                context_max=OPERATIONS_MAX,
                obligation=OBLIGATION,
                node=silence.node,
            )


def _has_any_answer(op: Operation) -> bool:
    """Whether the node has answered, even with an error."""
    return op.type == "ok" or (op.complete is not None and op.error_class not in UNANSWERED)


def excuse_lasting_failure(
    excuses: Excuses, error_class: ErrorClass, span: Span, node: str | None = None
) -> Cover | None:
    """Returns the cover that excuses failures that never ended, or None. `span` runs from the last success to the last attempt.

    Some harms excuse them if they occurred anywhere in the span. Others must still apply at the last attempt.
    """
    last = IncidentKind.LAST_TIMEOUT if error_class == "timeout" else IncidentKind.LAST_REFUSAL
    return excuses.excuse(Incident((IncidentKind.LASTING_FAILURE,), span, node)) or excuses.excuse(
        Incident((last,), Span(span.end_ns, span.end_ns), node)
    )


def advise_restart(history: History) -> str:
    """Returns advice to append to a message if some node has not been restarted since a disk error.

    Otherwise, returns "".
    """
    timeline = timeline_of(history)
    for each in reversed(timeline.select(DISK_ERRORS)):
        if timeline.find_start(each.subject, each.cause.end_ns + 1).begin_ns == NEVER:
            return (
                f". If a node needs a restart by design after the {each}, declare that in `tolerance`: "
                f"`needs_restart: [{', '.join((each.harm & DISK_ERRORS).words)}]`"
            )
    return ""


def _list_kinds(history: History, op: Operation) -> list[str]:
    """Returns the groups that an operation counts in: its kind, and for a `put` also its key.

    An excerpt of a history gets no groups by key, because it has too few operations on each key.
    """
    if op.parent is not None or op.f in ("acquire", "release"):  # a client may never have released its lock
        return []
    if op.f == "put" and not (op.key is None or history.is_excerpt or is_known(history.header, op)):
        return [op.f, f"{op.f} of {op.key}"]
    return [kind_of(op)]


def _find_failing_kinds(history: History, faults: list[Operation], healed_ns: int) -> Iterator[_Failure]:
    """Finds the kinds of operation that no node has served since the last heal, for all keys or for one."""
    served: dict[str, Operation] = {}
    failed: dict[str, list[Operation]] = {}
    for op in history.client:
        for kind in _list_kinds(history, op):
            if is_served(op) or is_fault_of_client(op):
                served[kind], failed[kind] = op, []
            elif kind in served:
                failed[kind].append(op)
    # All nodes must have been asked. After a failover, the only node that serves may be one that no client has asked.
    asked = {*history.header.serving}
    for kind, since in failed.items():
        # sunder's own clients use a new key, which may fail for a reason of its own.
        known = {generalize(op.error) for op in since if isinstance(op.process, int)}
        late = [op for op in since if op.end_ns > healed_ns and generalize(op.error) in known]
        if sum(map(history.weigh, late)) < ATTEMPTS_MIN or not {op.node for op in since} >= asked:
            continue
        last = served[kind]
        if (seconds := (late[-1].end_ns - max(healed_ns, last.end_ns)) / 1e9) >= _find_patience(history):
            earlier = [op for op in faults if op.invoke.time <= since[0].end_ns]
            text = (
                f"no {kind} succeeded after {last.end_ns / 1e9:.1f} s, although clients tried for {seconds:.0f} s "
                f"without any fault ({late[-1].error})"
            )
            steps = [(last, "the last one that was served"), (late[-1], "the last attempt")]
            yield _Failure(
                text, late[-1].error_class, Span(last.invoke.time, late[-1].end_ns), steps, earlier, kind
            )


def _find_patience(history: History) -> float:
    """Returns the seconds that the recovery may take."""
    with suppress(ValueError):
        return max(SECONDS_MIN, duration_seconds(str(history.header.config.get("recovery_time", "30s"))))
    return float("inf")


def _find_decline(history: History, faults: list[Operation]) -> Iterator[_Failure]:
    """Compares the canary test at the end of the run with the one before the faults.

    This also finds a single node that serves nothing.
    """
    probes = history.select_observations(Formation.name)
    with suppress(msgspec.ValidationError, ValueError):  # `formation` reports this
        before, *_, after = (msgspec.convert(op.value, Formed) for op in probes)
        # If nodes have roles, a former leader may by design not rejoin the cluster.
        is_certain = not after.saw or not (before.standbys or before.read_only)
        if after.waited_seconds and is_certain and (decline := after.decline(before)):
            text = f"{decline} for {after.waited_seconds:g} s, although this worked at the start"
            written_ns = {
                op.node: op.invoke.time for op in history.client if op.type == "ok" and is_write(op)
            }
            served_ns = min((written_ns.get(node, 0) for node in history.header.serving), default=0)
            steps = [(probes[0], before.summary()), (probes[-1], decline)]
            yield _Failure(text, classify_text(decline), Span(served_ns, probes[-1].end_ns), steps, faults)
