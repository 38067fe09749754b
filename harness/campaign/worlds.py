"""Prepares the worlds of a campaign before its first job, so that neither its budget nor a job pays for building an image."""

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from sunder.harness.campaign.config import Plan
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import WORLDS


def prepare_worlds(plan: Plan, tell: Callable[[str], None]) -> Plan:
    """Builds what the jobs need. Returns the plan without the optional systems and worlds for which that has failed.

    Raises MachineProblem if the user has asked for such jobs, or if no job is left.
    """
    for each in {(s.system, s.world, s.options, s.compose): s for s in plan.configurations}.values():
        if each not in plan.configurations:
            continue
        try:
            with suppress(UsageError):  # the jobs report a mistake
                (test := make_test(each)).world.prepare(test.database)
        except MachineProblem as problem:
            rest = _leave_out(plan, each.system, each.world)
            if not rest.configurations or any(
                (s.system, s.world) == (each.system, each.world) for s in rest.configurations
            ):
                raise
            tell(f"no job of {each.system} runs {WORLDS[each.world].where}: {problem}")
            plan = rest
    return plan


def _leave_out(plan: Plan, system: str, world: str) -> Plan:
    """Removes a system's jobs in one world from the optional parts, and from a plan whose worlds sunder has chosen."""
    parts = [
        replace(
            part,
            configurations=tuple(s for s in part.configurations if (s.system, s.world) != (system, world)),
        )
        if part.optional or plan.shares
        else part
        for part in plan.parts
    ]
    shares = {key: share for key, share in plan.shares.items() if key.world != world}
    return replace(
        plan,
        parts=tuple(part for part in parts if part.configurations),
        omitted_worlds=tuple(dict.fromkeys((*plan.omitted_worlds, world))),
        shares={key: share / sum(shares.values()) for key, share in shares.items()},
    )
