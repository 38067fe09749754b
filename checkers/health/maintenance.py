"""Proves that the maintenance operations of a run took place, such as compactions.

The nemesis only starts these operations. Each attempt ends with an observation `maintenance`. An attempt may fail,
because faults are injected during it. But an operation that never works has tested nothing.
"""

from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Proof, how_often, mark_met, mark_unmet, mark_untested
from sunder.history.history import History
from sunder.history.op import MAINTENANCE, NEMESIS
from sunder.timeline.maintenance import group_attempts, list_failed

OBLIGATION = f"fault:{MAINTENANCE}"

ATTEMPTS_MAX = 2
"""An operation that has failed this often without a fault, and has never succeeded, keeps the obligation open."""

MISTAKES = (
    "ImportError",
    "ModuleNotFoundError",
    "NameError",
    "AttributeError",
    "NotImplementedError",
    "TypeError",
)
"""Exceptions that show a mistake in the user's code, and not in the database."""


def prove_maintenance(history: History) -> Proof:
    """Returns the proof of `fault:maintenance`.

    At least one operation must have worked. An operation that never worked must not have raised one of MISTAKES, nor
    have failed ATTEMPTS_MAX times without a fault. If the user wrote the schedule, each of its operations must have
    started.
    """
    attempts, failed = group_attempts(history), list_failed(history)
    refused = [
        op
        for op in history.harness_operations
        if op.process == NEMESIS and op.invoke.meta.get("family") == MAINTENANCE
        if op.type == "fail"
    ]
    if refused and (history.header.config.get("faults") or not attempts):
        first = refused[0]
        return mark_untested(
            OBLIGATION, f"the operation at {first.end_ns / 1e9:.1f} s did not begin: {first.error}"
        )
    if not attempts:
        return mark_untested(OBLIGATION, "no maintenance operation was begun: make the run longer")
    for name, own in failed.items():
        errors = [each.error for each in own if each.error]
        mistake = next((error for error in errors if error.startswith(MISTAKES)), "")
        unexplained = sum(each.was_calm and bool(each.error) for each in own)
        if mistake or unexplained >= ATTEMPTS_MAX or len(failed) == len(attempts):
            why = mistake or [*errors[-1:], "it had nothing to do"][0]
            mark = mark_unmet if mistake or unexplained else mark_untested
            return mark(OBLIGATION, f"{name} was tried {how_often(len(own))}, and never worked: {why}")
    counts = (
        f"{name} {sum(each.has_worked for each in own)} of {len(own)}" for name, own in attempts.items()
    )
    return mark_met(
        OBLIGATION,
        f"operations that worked: {', '.join(counts)}",
        Scope.of(history.select_observations(MAINTENANCE), "attempts"),
    )
