"""Says what a job could have reached, and how often it did. A campaign adds these counts, and remembers its failpoints."""

import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.expected import disruptions
from sunder.checkers.health.faults import CANDIDATES, description, family_of, seen_after
from sunder.checkers.health.maintenance import group_attempts
from sunder.checkers.obligations import decide
from sunder.harness.common.options import Phrase
from sunder.harness.config.configuration import list_variables
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world, options_of_system
from sunder.harness.config.settings import ALL, SIZES, Settings
from sunder.harness.config.variation import list_choices, list_families
from sunder.harness.core.spec.planning import list_targets
from sunder.harness.judging.result import Result
from sunder.history.op import BACKUP, MAINTENANCE
from sunder.models.draws import Draws
from sunder.nemeses.dense import SEPARATIONS
from sunder.nemeses.target import LEADER

FAULT, OPERATION, FAILPOINT, SETTING = "fault", "maintenance", "failpoint", "setting"
AVOIDED = "avoided"

KINDS = {
    FAULT: "Faults",
    OPERATION: "Maintenance",
    FAILPOINT: "Failpoints",
    LEADER: "Leaders that were hit",
    SETTING: "Settings",
    AVOIDED: "Avoided to get past a failure",
    "": "Coverage goals",
}
"""The word before the colon in the name of a coverage goal, with the title of its group."""

REQUIRED = (FAULT, OPERATION)
"""A single run leaves most of these out, so the campaign as a whole must prove each of them."""

PREFERRED_MAX = 12
"""A job prefers this many of the failpoints that all campaigns have hit least."""

FILLING_JOBS = range(8, 48)
"""These jobs of a campaign add a missing fault. Later ones do not, so that a fault without any effect cannot spoil them all."""


def add_missing_fault(settings: Settings, database: Path) -> Settings:
    """Returns the settings with a family that this campaign has not reached yet, if the seed is to choose the faults.

    Chance alone often leaves one out of a short campaign, which is then unknown. The simulator has enough jobs anyway.
    """
    if ALL not in settings.nemesis or find_world(settings.world).simulated or not database.is_file():
        return settings
    current = "WHERE campaign = (SELECT max(id) FROM campaign)"
    [[jobs]] = _query(database, f"SELECT count(*) FROM result {current}")
    if jobs not in FILLING_JOBS:
        return settings
    never = {name for [name] in _query(database, f"SELECT name FROM coverage {current} AND NOT reached")}
    missing = [each for each in list_families(settings) if f"{FAULT}: {each}" in never]
    chosen = sorted(missing, key=Draws(settings.seed or 0, "missing"))[:1]
    return replace(settings, nemesis=tuple(dict.fromkeys([*chosen, *settings.nemesis])))


def prefer_new_failpoints(settings: Settings, database: Path) -> Settings:
    """Returns the settings with failpoints that earlier jobs of the campaign have seen, and have hit least."""
    if FAILPOINT not in settings.nemesis or settings.failpoints or not database.is_file():
        return settings
    question = (
        "SELECT name, total(reached) FROM coverage WHERE name LIKE ? AND length(name) < 200 GROUP BY name"
    )
    hits = {split_name(str(name))[1]: count for name, count in _query(database, question, f"{FAILPOINT}: _%")}
    draw = Draws(settings.seed or 0, "points")
    order = sorted(hits, key=lambda name: draw(name) * (1 + hits[name]) ** 2)
    return replace(settings, failpoints=tuple(map(Phrase, order[:PREFERRED_MAX])) or None)


def _query(database: Path, question: str, *values: str) -> list[Any]:
    address = f"{database.absolute().as_uri()}?mode=ro"
    with closing(sqlite3.connect(address, uri=True, timeout=60)) as connection:
        return connection.execute(question, values).fetchall()


def measure_coverage(asked: Settings, drawn: Settings, result: Result) -> dict[str, int]:
    """Returns the coverage goals of a job with the settings `asked`, and how often this run reached each.

    These are the rare states of the simulator, the `sometimes` of the client and of the database, the maintenance
    operations, the failpoints at which faults were injected, and everything among which the seed has chosen the settings `drawn`.
    """
    evidence = [verdict.evidence for verdict in result.checks if verdict.checker in ("properties", "logs")]
    found: dict[str, int] = {
        **result.recorded.coverage,
        **{name: False for each in evidence for name in each.get("never", ())},
        **{name: True for each in evidence for name in each.get("happened", ())},
    }
    families: dict[str, Any] = next(
        (each.evidence.get("families", {}) for each in result.checks if each.checker == "faults"),
        dict[str, Any](),
    )
    met = {each.name.removeprefix("fault:") for each in result.obligations if each.status == "met"}
    if "restore" in met:  # the checker `faults` does not run if this is the only family
        backups = sum(family_of(op) == BACKUP and op.type == "ok" for op in disruptions(result.history))
        met.add(BACKUP)
        families = {BACKUP: {"verified": backups}, **families}
    for name in list_families(asked) if ALL in asked.nemesis else (each for each in families if each in met):
        if name != MAINTENANCE:
            found[f"{FAULT}: {name}"] = families[name]["verified"] if name in met else 0
    if MAINTENANCE in (list_families(asked) if ALL in asked.nemesis else drawn.nemesis):
        attempts = group_attempts(result.history)
        for name in list_targets(make_test(drawn)):
            found[f"{OPERATION}: {name}"] = sum(each.has_worked for each in attempts.get(name, ()))
    steps = result.history.nemesis
    found |= {f"{FAILPOINT}: {name}": 0 for op in steps for name in seen_after(op).get(CANDIDATES, ())}
    found |= Counter(f"{FAILPOINT}: {name}" for name in families.get(FAILPOINT, {}).get("failpoints", ()))
    aimed = (description(op).get("nodes", ()) for op in steps if op.invoke.meta.get("aim") == LEADER)
    found |= Counter(f"{LEADER}: {nodes[0]}" for nodes in aimed if len(nodes) == 1)
    for name, values in list_choices(asked).items():
        used = _get_value(drawn, name)
        found |= {
            f"{SETTING}: {name}={_write(each)}": each == used and result.history.answered for each in values
        }
    return {name: int(count) for name, count in found.items()}


def list_drawn(asked: Settings, drawn: Settings) -> tuple[str, ...]:
    """Returns the families that the seed has chosen, and the value of each setting that may vary, such as `nodes=5`."""
    families = [each for each in drawn.nemesis if each not in asked.nemesis]
    # Most jobs have one of these, and either often does the same harm.
    if any(each in SEPARATIONS for each in families):
        families.append(" or ".join(SEPARATIONS))
    settings = [
        f"{name}={_write(_get_value(drawn, name))}" for name in list_variables(asked.system) if asked.vary
    ]
    if drawn.synced_start != asked.synced_start:
        settings.append("synced_start=False")
    if drawn.weather != asked.weather:
        settings.append("weather=True")
    return (*families, *settings)


def _get_value(settings: Settings, name: str) -> object:
    if name in SIZES:
        return getattr(settings, name)
    return dict(settings.options).get(name, (options_of_system(settings.system) or {})[name].default)


def judge_job(asked: Settings, result: Result) -> Result:
    """Returns the result of a run as that of a job. Its seed may choose a family in vain, if another one has an effect.

    The family stays among the job's gaps, so another job must prove it.
    """
    if result.verdict != "unknown":
        return result
    families = {
        "restore" if each == BACKUP else f"fault:{each}": each for each in result.history.header.families
    }
    drawn = {name for name, each in families.items() if ALL in asked.nemesis and each not in asked.nemesis}
    met, gaps = [each.name for each in result.obligations if each.status == "met"], list_gaps(result)
    if not (gaps and drawn.issuperset(gaps)) or families.keys().isdisjoint(met):
        return result
    excused = {**result.history.header.waived, **dict.fromkeys(gaps, "other jobs must prove it")}
    verdict = decide(met, result.checks, excused).verdict
    idle = " and ".join(families[each] for each in gaps)
    message = f"{verdict}: all checks passed, but {idle} had no effect. This run alone is unknown, so other jobs must make up for that"
    return replace(result, verdict=verdict, message=message)


def list_proved(result: Result) -> tuple[str, ...]:
    """Returns the obligations that a job proves for the other jobs of its configuration."""
    met = (each.name for each in result.obligations if each.status == "met")
    return tuple(met) if result.verdict in ("valid", "invalid") else ()


def list_gaps(result: Result) -> tuple[str, ...]:
    """Returns the open obligations of an invalid job, or of an unknown one whose seed has merely not tested them."""
    untested = {(p.obligation, p.text) for verdict in result.checks for p in verdict.proofs if p.is_untested}
    left = {each.name: each.text for each in result.obligations if each.status == "open"}
    is_by_chance = result.verdict == "unknown" and left.items() <= untested
    return tuple(left) if is_by_chance or result.verdict == "invalid" else ()


def _write(value: object) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def split_name(goal: str) -> tuple[str, str]:
    """Returns the kind of a coverage goal, and the rest of its name.

    >>> split_name("fault: kill"), split_name("a snapshot was sent")
    (('fault', 'kill'), ('', 'a snapshot was sent'))
    """
    kind, colon, name = goal.partition(": ")
    return (kind, name) if colon and kind in KINDS else ("", goal)
