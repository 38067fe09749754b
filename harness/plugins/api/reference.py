"""Runs the same calls on two databases, and lets the second run judge how their answers differ (`sunder diff`)."""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import encode_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
from sunder.harness.plugins.api.accepted import format_reasons, read_reasons
from sunder.harness.plugins.api.case_draws import draw_serial_case
from sunder.harness.plugins.api.cases import CASE, Answer, Case, SerialRun
from sunder.harness.plugins.api.checker import read_cases
from sunder.harness.plugins.api.differences import OBLIGATION
from sunder.history import plural
from sunder.machine.draws import Draws
from sunder.nemeses.schedule import Schedule, TimedOp

FILE = "differences.yaml"
"""The file in the run folder that accepts all kinds of differences of this run."""

FIRST_CASE = 1_000
"""The samples of every run have the numbers below this one."""


def plan_reference(reference: Settings, tested: Settings, count: int) -> Schedule:
    """Returns the schedule for the reference. Raises UsageError if the two clients have different operations."""
    signatures, own = (make_test(each).workload_options.of_client for each in (reference, tested))
    if odd := sorted({each.name for each in signatures} ^ {each.name for each in own}):
        raise UsageError(
            f"only one of the two databases has the operation {odd[0]}: give both the same client"
        )
    draw = Draws(reference.seed or 0)
    return _make_schedule(
        reference, (draw_serial_case(signatures, draw, FIRST_CASE + i) for i in range(count))
    )


def plan_comparison(tested: Settings, reference: Result) -> Schedule:
    """Returns a schedule whose cases carry the answers of the reference. So a replay needs no reference."""
    cases, known = read_cases(reference.history)
    found: list[Case] = []
    for each in cases:
        case, answers = each.seen.case, each.seen.answers
        first = SerialRun({i: Answer(a.type, a.value, is_sent=a.is_sent) for i, a in answers.items()})
        runs = known.list_runs(case).get(tuple(range(len(case.calls))), [])
        if len(answers) == len(case.calls) and all(answer.type != "info" for answer in answers.values()):
            found.append(msgspec.structs.replace(case, reference=(first, *runs)))
    return _make_schedule(tested, found)


def _make_schedule(settings: Settings, cases: Iterable[Case]) -> Schedule:
    ops = (
        TimedOp(0, 0, CASE, f"c{i}", msgspec.to_builtins(case, str_keys=True), order=i)
        for i, case in enumerate(cases)
    )
    return Schedule(
        name=settings.title,
        world=settings.world,
        system=settings.system,
        workload=settings.workload,
        seed=settings.seed or 0,
        nodes=make_test(settings).nodes,
        config=encode_settings(settings),
        ops=tuple(ops),
    )


def read_accepted(path: Path) -> tuple[str, ...]:
    """Returns the obligations that a file of accepted kinds waives. Raises UsageError if a kind has no reason."""
    return tuple(f"{OBLIGATION}:{kind}" for kind in read_reasons(path))


def format_kinds(result: Result) -> str:
    """Returns a file that accepts all kinds of differences of a run. Returns "" if there are none."""
    kinds = dict[str, int]()
    for verdict in result.checks:
        kinds |= verdict.evidence.get("differences", {}) if verdict.checker == "api" else {}
    return format_reasons((kind, f"seen in {plural.count(n, 'case')}") for kind, n in kinds.items())
