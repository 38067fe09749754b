"""Lists the coverage goals that a job could have reached, and counts how often it reached each.

A campaign adds up these counts.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.concerns import list_concerns
from sunder.checkers.obligations import Status, decide, describe_allowed
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import AVOIDED, Coverage
from sunder.harness.config.configuration import get_variable
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import ALL, Settings
from sunder.harness.config.variation import list_choices, list_families
from sunder.harness.core.spec.parameters import HARDSHIPS
from sunder.harness.core.spec.planning import list_targets
from sunder.harness.judging.result import Result
from sunder.history.history import History
from sunder.history.op import BACKUP, MAINTENANCE
from sunder.nemeses.target import LEADER
from sunder.timeline.episodes import timeline_of
from sunder.timeline.maintenance import group_attempts
from sunder.timeline.steps import CANDIDATES, UNCONFIRMED, description, family_of, seen_after

FAULT, FAILPOINT, SETTING, GOAL = "fault", "failpoint", "setting", "goal"

POWER = "power"

KINDS = {
    FAULT: "Faults",
    MAINTENANCE: "Maintenance",
    FAILPOINT: "Failpoints",
    LEADER: "Leaders that were hit",
    "situation": "Situations",  # only in the logs of sunder 0.1
    SETTING: "Settings",
    AVOIDED: "Workarounds for known failures",
    GOAL: "Coverage goals",
}
"""The kinds of goals, with their titles. GOAL has the rare states of the simulator, every `sometimes`, and the hardships."""

REQUIRED = (FAULT, MAINTENANCE)
"""A single run leaves most of these out, so the campaign as a whole must prove each of them."""


def measure(asked: Settings, drawn: Settings, result: Result) -> Coverage:
    """Returns the coverage goals of a job, and how often its run reached each.

    `asked` are the settings as configured. `drawn` are the same settings after the seed has made its choices.
    """
    evidence = [verdict.evidence for verdict in result.checks if verdict.checker in ("properties", "logs")]
    faults = (each.evidence.get("families", {}) for each in result.checks if each.checker == "faults")
    families: dict[str, Any] = next(faults, dict[str, Any]())
    steps = result.history.nemesis
    aimed = (description(op).get("nodes", ()) for op in steps if op.invoke.meta.get("aim") == LEADER)
    goals = (each.goal for field, each in HARDSHIPS.items() if getattr(drawn, field) == each.value)
    found: Coverage = {
        FAULT: _count_faults(asked, result, families),
        FAILPOINT: {name: 0 for op in steps for name in seen_after(op).get(CANDIDATES, ())}
        | Counter(iter(families.get(FAILPOINT, {}).get("failpoints", ()))),
        LEADER: Counter(nodes[0] for nodes in aimed if len(nodes) == 1),
        SETTING: {
            name_choice(name, each): int(each == get_variable(drawn, name) and result.history.answered)
            for name, values in list_choices(asked).items()
            for each in values
        },
        GOAL: {name: int(has_happened) for name, has_happened in result.recorded.coverage.items()}
        | {name: 0 for each in evidence for name in each.get("never", ())}
        | {name: 1 for each in evidence for name in each.get("happened", ())}
        | {goal.name: int(goal.is_reached(result.history)) for goal in goals if goal},
    }
    if MAINTENANCE in (list_families(asked) if ALL in asked.nemesis else drawn.nemesis):
        attempts, targets = group_attempts(result.history), list_targets(make_test(drawn))
        found[MAINTENANCE] = {name: sum(a.has_worked for a in attempts.get(name, ())) for name in targets}
    if result.verdict is Valid.UNKNOWN:  # an unknown run proves nothing, so its faults do not count
        found |= {kind: dict.fromkeys(found.get(kind, ()), 0) for kind in REQUIRED}
    return {kind: dict(counts) for kind, counts in found.items() if counts}


def _count_faults(asked: Settings, result: Result, families: dict[str, Any]) -> dict[str, int]:
    statuses = {each.name: each.status for each in result.obligations}
    # The checker `faults` does not run if backups are the only family.
    backups = sum(family_of(op) == BACKUP and op.type == "ok" for op in timeline_of(result.history).faults)
    counts: dict[str, int] = {}
    for name in list_families(asked) if ALL in asked.nemesis else result.history.header.families:
        status = statuses.get(name_obligation(name))
        if name != MAINTENANCE and status is not Status.WAIVED and (status or ALL in asked.nemesis):
            counts[name] = families.get(name, {}).get("verified", backups) if status is Status.MET else 0
    return counts


def name_obligation(family: str) -> str:
    return "restore" if family == BACKUP else f"fault:{family}"


def explain_unreached_data(history: History) -> str:
    """Returns why a power loss could not reach the data of the database, or ""."""
    losses = (
        seen_after(op) for op in history.nemesis if family_of(op) == POWER and not op.invoke.meta.get("heal")
    )
    outside = (each.text for _, each in list_concerns(history) if each.kind == "storage")
    return next(outside, "") or next((str(each[UNCONFIRMED]) for each in losses if UNCONFIRMED in each), "")


def add_up(parts: Iterable[Coverage]) -> dict[str, Counter[str]]:
    """Returns the sums. They include the goals that were never reached."""
    sums = defaultdict[str, Counter[str]](Counter)
    for part in parts:
        for kind, counts in part.items():
            sums[kind].update(counts)  # unlike `+`, this keeps zeros
    return {kind: sums[kind] for kind in KINDS}


def name_choice(name: str, value: object) -> str:
    return f"{name}={value:g}" if isinstance(value, float) else f"{name}={value}"


def list_gaps(result: Result) -> tuple[str, ...]:
    """Returns the obligations that a job leaves for other jobs to prove.

    These are the open obligations of an invalid job. An unknown job has such gaps only if each of its open obligations
    is open merely because this seed did not test it.
    """
    unmet = [each for v in result.checks if not v.anomalies for each in v.proofs if not each.is_met]
    untested = {each.obligation for each in unmet} - {
        each.obligation for each in unmet if not each.is_untested
    }
    left = [each.name for each in result.obligations if each.status is Status.OPEN]
    is_by_chance = result.verdict is Valid.UNKNOWN and untested.issuperset(left)
    return tuple(left) if is_by_chance or result.verdict is Valid.INVALID else ()


def excuse_idle_families(asked: Settings, result: Result) -> Result:
    """Returns the result of a run, judged as one job of a campaign.

    A single run is unknown if one of its fault families had no effect. A job is excused if the seed chose that family,
    and another family did have an effect. The idle family stays among the job's gaps, so another job must prove it.
    """
    if result.verdict is not Valid.UNKNOWN:
        return result
    families = {name_obligation(each): each for each in result.history.header.families}
    drawn = {name for name, each in families.items() if ALL in asked.nemesis and each not in asked.nemesis}
    met, gaps = [each.name for each in result.obligations if each.status is Status.MET], list_gaps(result)
    if not (gaps and drawn.issuperset(gaps)) or families.keys().isdisjoint(met):
        return result
    excused = {**result.history.header.waived, **dict.fromkeys(gaps, "other jobs must prove it")}
    if decide(met, result.checks, excused, figures=result.figures).verdict is not Valid.VALID:
        return result
    idle = " and ".join(families[each] for each in gaps)
    message = (
        f"{Valid.VALID}: all checks passed{describe_allowed(result.figures, excused)}, but {idle} had no effect. "
        "This run alone is unknown, so other jobs must make up for that"
    )
    return replace(result, verdict=Valid.VALID, message=message)
