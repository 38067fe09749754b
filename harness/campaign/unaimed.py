"""The campaign of a user who has only named a database: every workload, with faults and settings that the seed chooses."""

import math
import os
from typing import Any

from sunder.harness.campaign import config
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES, find_world
from sunder.harness.config.settings import ALL
from sunder.harness.core import declaration
from sunder.harness.core.parts import Timing

BUDGET = "1h"

TIME_SECONDS_MIN = 40
TIME_INTERVALS = 4
"""A run lasts this many of the database's intervals between faults, so that a slow database gets several faults too."""

SIMULATED_JOBS_PER_SECOND = 2
"""More simulated runs than one core can do in a second."""

JOBS_MAX = 100_000


def make_plan(system: str, budget: str | None, **own: Any) -> config.Plan:
    """Returns a plan with more jobs than the budget allows. `own` is as in `config.read`.

    Raises UsageError if the database cannot run any workload.
    """
    configuration.must_exist("system", system)
    database, budget = DATABASES[system], budget or BUDGET
    seconds = max(TIME_SECONDS_MIN, TIME_INTERVALS * Timing.of(database).nemesis_interval_seconds)
    usual: dict[str, Any] = {"system": system, "nemesis": ALL, "vary": ALL, "time": f"{seconds:g}s"}
    if world := "ssh" if own.get("hosts") else configuration.find_implied_world(own):
        usual["world"] = world
    content = {"defaults": usual, "budget": budget}
    workloads, problems = list[str](), list[UsageError]()
    plan: config.Plan | None = None
    for workload in declaration.list_workloads(database):
        try:
            plan = config.plan(
                {**content, "workloads": workload, "seeds": 1}, name=system, source=system, **own
            )
        except UsageError as problem:  # for example, the database guarantees nothing for this workload
            problems.append(problem)
        else:
            workloads.append(workload)
    if plan is None:
        raise problems[0]
    is_simulated = find_world(plan.configurations[0].world).simulated
    jobs = (
        config.budget_of(budget)
        * (os.cpu_count() or 1)
        * (SIMULATED_JOBS_PER_SECOND if is_simulated else 1 / seconds)
    )
    seeds = math.ceil(min(jobs, JOBS_MAX) / len(workloads))
    return config.plan(
        {**content, "workloads": workloads, "seeds": f"{seeds} new"}, name=system, source=system, **own
    )
