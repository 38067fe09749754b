"""Finds a member that no longer works, although the others hide that from clients.

A follower that cannot append goes unnoticed while the others are a majority. So if members cannot be compared, the run ends
with writes during which a minority is paused (harness/core/participants/members.py). Such a write needs all other members.
"""

from collections.abc import Iterator

import msgspec

from sunder.checkers.health.episodes import Span
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.recovery import advise_restart
from sunder.checkers.health.symptoms import Kind, Symptom
from sunder.checkers.observations import read_observations
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Proof, anomaly, mark_met, mark_unmet
from sunder.history.history import History

OBLIGATION = "members"

OBSERVATION, UNTESTED = "majority-write", "members-untested"
"""The value of the first observation is a `MajorityWrite`. That of the second says why the run has none."""


class MajorityWrite(msgspec.Struct, frozen=True):
    """sunder has tried to write a canary while just a majority was running."""

    paused: tuple[str, ...]
    seconds: float
    error: str = ""
    """The last error, if no attempt has succeeded."""


def judge_members(history: History, excuses: Excuses) -> Anomaly | Proof | None:
    """Each member must have taken part in a write. Returns None if the run has not tested that."""
    writes, members = read_observations(history, OBSERVATION, MajorityWrite), history.header.serving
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
    if cover := excuses.excuse(Symptom((Kind.NO_FAILOVER,), Span(op.end_ns, op.end_ns))):
        return mark_unmet(OBLIGATION, f"{text}, which the {cover.episode} may explain")
    if not accepted and len(first.paused) > 1:  # `fails_over` promises only that one node may be away
        return mark_unmet(OBLIGATION, f"{text}. If a majority is not enough by design, waive {OBLIGATION}")
    who = (
        f"writes succeed only if they do not need {', '.join(unproved)}"
        if accepted
        else "no node can be spared"
    )
    message = f"Broken member: after the faults, {who}; {text}{advise_restart(history)}"
    steps = [(op, f"no write succeeded without {', '.join(write.paused)}") for op, write in failed]
    return anomaly("broken-member", None, message, steps, obligation=OBLIGATION)


def list_untested(history: History) -> Iterator[str]:
    for op in history.select_observations(UNTESTED):
        yield f"whether each member still works, because {op.value}"
