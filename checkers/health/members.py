"""Finds a member that no longer works, although clients do not notice because the other members form a majority.

For example, a follower may be unable to append to its log. So if the members' data cannot be compared, the run ends
with writes during which sunder pauses a minority (harness/core/cluster/majorities.py). Such a write succeeds only if
all other members work.
"""

from collections.abc import Iterator

from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.recovery import advise_restart, excuse_lasting_failure
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Proof, anomaly, mark_met, mark_unmet
from sunder.history.history import History
from sunder.timeline.episodes import Span
from sunder.timeline.observations import list_majority_writes

OBLIGATION = "members"

UNTESTED = "members-untested"
"""The observation that says why a run has not tested its members."""


def judge_members(history: History, excuses: Excuses) -> Anomaly | Proof | None:
    """Checks that each member was needed for at least one successful write. Returns None if the run has no such test."""
    writes, members = list_majority_writes(history), history.header.serving
    if not writes:
        return None
    accepted = [write for _, write in writes if not write.error]
    unproved = [node for node in members if all(node in write.paused for write in accepted)]
    if not unproved:
        scope = Scope.of((op for op, _ in writes), "writes", members)
        return mark_met(OBLIGATION, "each member was needed for a write that succeeded", scope)
    if len(writes) < len(members) or len(accepted) == len(writes):
        return mark_unmet(OBLIGATION, f"the run ended before {', '.join(unproved)} had been tested")
    failed = [(op, write) for op, write in writes if write.error]
    op, first = failed[0]
    text = f"while {', '.join(first.paused)} was paused, no write succeeded for {first.seconds:.0f} s ({first.error})"
    # The history does not show when a member last worked, or whether it refuses or hangs. So ask about the whole run.
    causes = [excuse_lasting_failure(excuses, "timeout", Span(0, op.end_ns), node) for node in unproved]
    absence = excuses.excuse(Incident((IncidentKind.SECOND_ABSENCE,), Span(op.end_ns, op.end_ns)))
    if cover := absence or (causes[0] if all(causes) else None):
        return mark_unmet(
            OBLIGATION, f"{text}, which the {cover.episode} may explain{advise_restart(history)}"
        )
    if not accepted and len(first.paused) > 1:  # `fails_over` promises only that one node may be away
        return mark_unmet(OBLIGATION, f"{text}. If a majority is not enough by design, waive {OBLIGATION}")
    if accepted:
        message = f"Broken member: after the faults, writes succeed only if they do not need {', '.join(unproved)}; {text}"
    else:
        message = f"No failover: after the faults, no node can be spared; {text}. If a failover may take longer, raise --recovery-time"
    message += advise_restart(history)
    steps = [(op, f"no write succeeded without {', '.join(write.paused)}") for op, write in failed]
    broken = unproved[0] if accepted and len(unproved) == 1 else None
    return anomaly(
        "broken-member" if accepted else "no-failover",
        None,
        message,
        steps,
        obligation=OBLIGATION,
        node=broken,
    )


def list_untested(history: History) -> Iterator[str]:
    for op in history.select_observations(UNTESTED):
        yield f"whether each member still works, because {op.value}"
