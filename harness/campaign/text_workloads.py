"""Keeps `cart` and `set` out of a default campaign, unless `sunder try` shows that the database can store their text."""

from collections.abc import Callable

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.config import Plan
from sunder.harness.common.errors import FailedStart, MachineProblem, NoProgress, UsageError
from sunder.harness.config.build import build_test, make_trial
from sunder.harness.config.registry import DATABASES, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.core.trials.smoke_test import list_tried
from sunder.harness.core.trials.text_trial import needs_text_trial
from sunder.harness.judging.resource_limits import TimeIsUp, at_most


def needs_trial(settings: Settings) -> bool:
    return needs_text_trial(DATABASES[settings.system], settings.workload)


def leave_out_unfit(plan: Plan, seconds_max: float, tell: Callable[[str], None]) -> Plan:
    """Returns the plan without the workloads whose text has not passed its trial within this time.

    If the trial is invalid, it becomes the next job. A plan whose jobs the user has listed stays as it is.
    """
    found = plan.configurations if plan.shares else ()
    unfit = {each.workload for each in found if needs_trial(each)}
    others = [each for each in found if each.workload not in unfit]
    if not (unfit and others):
        return plan
    trial = make_trial(replace(others[0], nemesis=()))
    tried, reason, has_failed = _try_workloads(trial, seconds_max)
    if has_failed:
        plan = replace(plan, first_jobs=(*plan.first_jobs, trial))
    if not (unfit := unfit.difference(tried)):
        return plan
    tell(
        f"no job runs {' or '.join(sorted(unfit))}, because no trial shows that text can be stored: {reason}"
    )
    parts = [
        replace(
            part, configurations=tuple(each for each in part.configurations if each.workload not in unfit)
        )
        for part in plan.parts
    ]
    shares = {key: share for key, share in plan.shares.items() if key.workload not in unfit}
    return replace(
        plan,
        parts=tuple(part for part in parts if part.configurations),
        shares={key: share / sum(shares.values()) for key, share in shares.items()},
        omitted=tuple(sorted({*plan.omitted, *unfit})),
    )


def _try_workloads(trial: Settings, seconds_max: float) -> tuple[list[str], str, bool]:
    """Returns the workloads that `sunder try` does not leave out, what to tell the user about the others, and whether the
    trial is invalid.
    """
    if reason := find_world(trial.world).why_unavailable():  # the jobs may run on a cluster
        return [], reason, False
    try:
        with at_most(max(1, seconds_max)):
            result = execution.run(build_test(trial))
    except TimeIsUp:
        return [], "the trial needs a longer --budget", False
    except (UsageError, MachineProblem, FailedStart, NoProgress) as problem:
        return [], str(problem), False
    reason = "`sunder try` says why" if result.verdict is Valid.UNKNOWN else result.reason
    return list_tried(result.history), reason, result.verdict is Valid.INVALID
