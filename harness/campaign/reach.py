"""Says what a job could have reached, and what it did reach. A night lists what none of its jobs has reached."""

from sunder.checkers.health.maintenance import group_attempts
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import options_of_system
from sunder.harness.config.settings import ALL, SIZES, Settings
from sunder.harness.config.variation import list_choices, list_families
from sunder.harness.core.plan import list_targets
from sunder.harness.judging.result import Result
from sunder.history.op import MAINTENANCE

FAULT, OPERATION, POINT, SETTING = "fault", "maintenance", "point", "setting"

KINDS = {FAULT: "Faults", OPERATION: "Maintenance", POINT: "Points", SETTING: "Settings", "": "Situations"}
"""The word before the colon in the name of a situation, with the title of its group."""

REQUIRED = (FAULT, OPERATION)
"""A single run leaves most of these out, so the night as a whole must prove each of them."""


def list_situations(asked: Settings, drawn: Settings, result: Result) -> dict[str, bool]:
    """Returns the situations that a job with the settings `asked` can be in, and whether this run was in each.

    These are the rare situations of the simulator, the `sometimes` of the client and of the database, the maintenance
    operations, the points at which faults struck, and everything among which the seed has chosen the settings `drawn`.
    """
    evidence = [verdict.evidence for verdict in result.checks if verdict.checker in ("properties", "logs")]
    found = {
        **result.recorded.situations,
        **{name: False for each in evidence for name in each.get("never", ())},
        **{name: True for each in evidence for name in each.get("happened", ())},
    }
    if ALL in asked.nemesis:
        met = {each.name.removeprefix("fault:") for each in result.obligations if each.status == "met"}
        met |= {"backup"} if "restore" in met else set()
        found |= {f"{FAULT}: {name}": name in met for name in list_families(asked) if name != MAINTENANCE}
    if MAINTENANCE in drawn.nemesis:
        attempts = group_attempts(result.history)
        for name in list_targets(make_test(drawn)):
            found[f"{OPERATION}: {name}"] = any(each.has_worked for each in attempts.get(name, ()))
    for faults in (verdict.evidence for verdict in result.checks if verdict.checker == "faults"):
        points = faults.get("families", {}).get(POINT, {}).get("points", ())
        found |= {f"{POINT}: {name}": True for name in points}
    options = options_of_system(drawn.system) or {}
    for name, values in list_choices(asked).items():
        used = getattr(drawn, name) if name in SIZES else dict(drawn.options).get(name, options[name].default)
        found |= {
            f"{SETTING}: {name}={_write(each)}": each == used and result.history.answered for each in values
        }
    return found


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


def split_name(situation: str) -> tuple[str, str]:
    """Returns the kind of a situation, and the rest of its name.

    >>> split_name("fault: kill"), split_name("a snapshot was sent")
    (('fault', 'kill'), ('', 'a snapshot was sent'))
    """
    kind, colon, name = situation.partition(": ")
    return (kind, name) if colon and kind in KINDS else ("", situation)
