"""Finds what worked before the faults, and never again. That breaks the obligation `availability`.

All faults must have ended, and sunder must have tried for the whole time that the recovery may take. A node that is
still starting may only be slow, and one whose data sunder has destroyed may need an operator. Both stay open.
"""

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from sunder.checkers.health.episodes import Span, timeline_of
from sunder.checkers.health.errors import is_answer, is_fault_of_client, is_known
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.formation import Formation, Formed
from sunder.checkers.health.operations import is_write, kind_of
from sunder.checkers.health.symptoms import Kind, Symptom
from sunder.checkers.verdict import Anomaly, Step, anomaly
from sunder.history.durations import duration_seconds
from sunder.history.errors import ErrorClass, classify_text, generalize
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import SETTLE
from sunder.nemeses.harm import DISK_ERRORS

ATTEMPTS_MIN = 5
SECONDS_MIN = 5.0


def find_lasting_failures(history: History, excuses: Excuses) -> list[Anomaly]:
    """Returns one anomaly if the cluster did not recover, and otherwise none."""
    if "final" not in history.phases or history.select_observations("absent"):
        return []
    timeline = timeline_of(history)
    healed_ns = max((op.end_ns for op in timeline.steps if op.f != SETTLE), default=0)
    found = [
        *_find_failing_kinds(history, timeline.faults, healed_ns),
        *_find_decline(history, timeline.faults),
    ]
    return [each for symptom, each in found if not excuses.excuse(symptom)][:1]


def advise_restart(history: History) -> str:
    """Returns a sentence to add to a message, if some node has run on since an error of its disk. Otherwise, returns ""."""
    timeline = timeline_of(history)
    for each in reversed(timeline.select(DISK_ERRORS)):
        if timeline.find_start(each.subject, each.cause.end_ns + 1).begin_ns == NEVER:
            return (
                f". If a node needs a restart by design after the {each}, declare that in `tolerance`: "
                f"`needs_restart: [{', '.join((each.harm & DISK_ERRORS).words)}]`"
            )
    return ""


def _describe_failure(error_class: ErrorClass, served_ns: int, failed_ns: int) -> Symptom:
    """The cause must lie after the last success."""
    return Symptom(
        (Kind.LASTING_HANG if error_class == "timeout" else Kind.LASTING_REFUSAL,), Span(served_ns, failed_ns)
    )


def _list_kinds(history: History, op: Operation) -> list[str]:
    """Returns what an operation stands for: its kind, and for a write also its key. An excerpt has too few of each key."""
    if op.parent is not None or op.f in ("acquire", "release"):  # a client may never have released its lock
        return []
    if op.f == "put" and not (op.key is None or history.is_excerpt or is_known(history.header, op)):
        return [op.f, f"{op.f} of {op.key}"]
    return [kind_of(op)]


def _find_failing_kinds(
    history: History, faults: list[Operation], healed_ns: int
) -> Iterator[tuple[Symptom, Anomaly]]:
    """Finds the kinds of operation that no node has served since the last heal, for all keys or for one."""
    served: dict[str, Operation] = {}
    failed: dict[str, list[Operation]] = {}
    for op in history.client:
        for kind in _list_kinds(history, op):
            if op.type == "ok" or is_answer(op) or is_fault_of_client(op):
                served[kind], failed[kind] = op, []
            elif kind in served:
                failed[kind].append(op)
    # After a failover, a node that no client has asked may be the only one that serves.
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
            yield (
                _describe_failure(late[-1].error_class, last.invoke.time, late[-1].end_ns),
                _describe(
                    text, [(last, "the last one that was served"), (late[-1], "the last attempt")], earlier
                ),
            )


def _find_patience(history: History) -> float:
    """Returns the seconds that the recovery may take."""
    with suppress(ValueError):
        return max(SECONDS_MIN, duration_seconds(str(history.header.config.get("recovery_time", "30s"))))
    return float("inf")


def _find_decline(history: History, faults: list[Operation]) -> Iterator[tuple[Symptom, Anomaly]]:
    """Compares the canaries of the end with those before the faults. This also finds a single node that serves nothing."""
    probes = history.select_observations(Formation.name)
    with suppress(msgspec.ValidationError, ValueError):  # `formation` reports this
        before, *_, after = (msgspec.convert(op.value, Formed) for op in probes)
        # Where nodes have roles, a former leader may stay out by design.
        is_certain = not after.saw or not (before.standbys or before.read_only)
        if after.waited_seconds and is_certain and (decline := after.decline(before)):
            text = f"{decline} for {after.waited_seconds:g} s, although this worked at the start"
            written_ns = {
                op.node: op.invoke.time for op in history.client if op.type == "ok" and is_write(op)
            }
            served_ns = min((written_ns.get(node, 0) for node in history.header.serving), default=0)
            yield (
                _describe_failure(classify_text(decline), served_ns, probes[-1].end_ns),
                _describe(text, [(probes[0], before.summary()), (probes[-1], decline)], faults),
            )


def _describe(text: str, steps: list[Step], faults: list[Operation]) -> Anomaly:
    context = [(fault, "the last fault before that") for fault in faults[-1:]]
    return anomaly(
        "never-recovered", None, f"Never recovered: {text}", steps, context=context, obligation="availability"
    )
