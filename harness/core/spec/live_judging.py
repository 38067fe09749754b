"""Decides whether a run is judged while it lasts. A second process then reads its growing history (judging/judge_process.py)."""

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from sunder.checkers.obligations import checker_of, waiver_of
from sunder.checkers.registry import find_checker
from sunder.harness.core.spec import guarantees
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.judging.resource_limits import free_bytes
from sunder.harness.judging.verdicts import prepare_header
from sunder.history.op import BACKUP, Header
from sunder.history.stored import EVENT_BYTES

if TYPE_CHECKING:
    from sunder.harness.core.spec.test import Test

OPERATIONS_MIN = 200_000
"""A run that plans more operations is judged while it lasts, if it can be."""

USUAL_RATE_MAX = 5_000
"""The operations a second to expect from `--rate max`."""


def is_long(test: Test) -> bool:
    """Whether a test is a soak: it plans more operations than a history in memory should have."""
    return test.rate * test.time_seconds > OPERATIONS_MIN


def is_judged_live(test: Test) -> bool:
    """Whether the run of this test is judged in windows while it lasts."""
    return is_long(test) and test.schedule is None and not explain_obstacle(test)


def has_judge(test: Test) -> bool:
    """Whether the run has a `LiveJudge`, with windows or without."""
    if test.stops_at and not is_long(test):
        return True
    if test.schedule is not None:
        # In simulated time, a replay polls the nodes as its original did, so that both have the same timing.
        polls_alike = test.fail_fast and test.world.deterministic and not is_long(test)
        return polls_alike or (test.schedule.fails_fast and not test.ends_with_clients)
    return is_judged_live(test) or (test.fail_fast and not is_long(test))


def explain_obstacle(test: Test) -> str:
    """Says why a test cannot be judged while it lasts, or returns ""."""
    from sunder.harness.judging.windows import can_judge_windows

    if not test.workload.generation_operations_max:
        return f"the workload {test.workload.name} cannot move to new keys"
    if whole := [name for name in _list_checkers(test) if not can_judge_windows(name)]:
        return f"the checker {whole[0]} needs the whole history"
    if BACKUP in test.families:
        return "a restore changes keys that have retired"
    return ""


def _list_checkers(test: Test) -> list[str]:
    """Returns the checkers whose verdicts count."""
    header = Header(
        workload=test.workload.name,
        system=test.database.name,
        guarantees=guarantees.collect(test.database, test.workload),
        waived=dict(Checks.of(test.database).waived),
    )
    header = prepare_header(header, test.checker_names, test.waive)
    counted = [name for name in header.obligations if waiver_of(name, header.waived) is None]
    return [*dict.fromkeys(map(checker_of, counted))]


def find_problems(test: Test) -> Iterator[str]:
    """Yields the reasons why a test cannot be judged as the user wants, or does not fit into the memory."""
    if test.go_on_after and (is_long(test) or not test.fail_fast) and test.schedule is None:
        yield "the setting go_on_after needs a short run with --fail-fast: leave it out"
    if test.schedule is not None or has_judge(test):
        return
    if test.fail_fast:
        yield f"--fail-fast judges a long run in windows, but {explain_obstacle(test)}: leave it out"
    elif _count_operations(test) > OPERATIONS_MIN and _estimate_bytes(test) > (free_bytes() or math.inf):
        yield (
            f"judging this run would need about {_estimate_bytes(test) / 1e9:,.0f} GB of memory, because "
            f"{explain_obstacle(test)}: lower --time or --rate (see `sunder docs soak`)"
        )


def describe_judging(test: Test) -> str:
    """Says how a long run is judged, and what this leaves out. Returns "" for an ordinary run."""
    if is_judged_live(test):
        checkers = [*map(find_checker, _list_checkers(test))]
        during = [each.name for each in checkers if each.judges_windows]
        said = [
            f"Most keys retire after a few seconds, and are judged during the run by {', '.join(during) or 'no checker'}."
        ]
        said += [
            f"The checker {each.name} sees no order across windows." for each in checkers if each.spans_keys
        ]
        said += [
            f"The checker {each.name} sees only the last keys."
            for each in checkers
            if each.subject == "replicas"
        ]
        last = "Faults and outages" if test.fail_fast else "Crashes, logs, faults and outages"
        return " ".join([*said, f"{last} are judged at the end."])
    if test.schedule is None and _count_operations(test) > OPERATIONS_MIN:
        return (
            f"This run is judged only at its end, and needs about {_estimate_bytes(test) / 1e9:.1f} GB of memory for that, "
            f"because {explain_obstacle(test)}."
        )
    return ""


def _count_operations(test: Test) -> float:
    return (USUAL_RATE_MAX if math.isinf(test.rate) else test.rate) * test.time_seconds


def _estimate_bytes(test: Test) -> float:
    return _count_operations(test) * 2 * EVENT_BYTES
