"""Sorts what a campaign has not tested into what it owes, and what its budget has left out.

A campaign owes all that the user has listed. If sunder chooses the jobs, the budget decides how many workloads and faults
get their turn. Such a campaign owes what it has tried often enough, because then more time would not help: the fault
probably misses the database. It names the rest as left out. The planner repeats a fault without effect at once, so few
faults stay in between.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.coverage import FAULT, name_obligation
from sunder.harness.campaign.records import Outcome, Started
from sunder.harness.common.wording import join_items
from sunder.harness.config.registry import find_world
from sunder.history.op import MAINTENANCE

TRIES, WORKLOAD_TRIES = 4, 2
"""A goal is owed after this many jobs have missed it. A correct database seldom leaves a whole job unknown."""

NAMED_MAX = 3

WORLDS, WORKLOADS, FAULTS, OBLIGATIONS = "worlds", "workloads", "faults", "obligations"


class Missed(NamedTuple):
    """What a campaign has not tested."""

    gaps: list[str]
    """The reasons why it is unknown."""
    left_out: dict[str, list[str]]
    """The names of all else, by their kind."""


def find_missed(started: Started, jobs: Sequence[Outcome], coverage: Mapping[str, Counter[str]]) -> Missed:
    """`coverage` has the sums of all jobs."""
    owes_all = bool(started.planned) or not any(each.verdict is Valid.VALID for each in jobs)
    gaps, left_out = list[str](), defaultdict[str, list[str]](list)
    left_out[WORLDS], left_out[WORKLOADS] = [*started.omitted_worlds], [*started.omitted]
    for name, tries, gap in _list_workloads(started, jobs):
        if owes_all or tries >= WORKLOAD_TRIES:
            gaps.append(gap)
        else:
            left_out[WORKLOADS].append(name)

    def sort(kind: str, tries: Mapping[str, int]) -> list[str]:
        """Returns the goals that are owed, and leaves out the others."""
        owed = [name for name, times in tries.items() if owes_all or times >= TRIES]
        left_out[kind] += [name for name in tries if name not in owed]
        return owed

    never = [f"{FAULT} {name}" for name in sort(FAULTS, _count_idle_faults(started, jobs, coverage[FAULT]))]
    operations = (name for name, hits in coverage[MAINTENANCE].items() if not hits)
    with_maintenance = sum(MAINTENANCE in each.settings.nemesis for each in jobs)
    never += [
        f"{MAINTENANCE} {name}" for name in sort(MAINTENANCE, dict.fromkeys(operations, with_maintenance))
    ]
    if never:
        gaps.append(f"never reached, or without effect: {join_items(never, NAMED_MAX)}")
    unproved = _count_open_obligations(jobs)
    for name in left_out[FAULTS]:
        del unproved[name_obligation(name)]
    if owed := sort(OBLIGATIONS, unproved):
        gaps.append(f"no job proves {join_items(sorted(owed), NAMED_MAX)}")
    return Missed(gaps, {kind: names for kind, names in left_out.items() if names})


def _list_workloads(started: Started, jobs: Sequence[Outcome]) -> Iterator[tuple[str, int, str]]:
    """Yields the name, the number of jobs and the gap of each workload or configuration that is not tested.

    Each workload needs a valid job, and each configuration needs at least one job. If a configuration has had several
    jobs, they must not all be unknown.
    """
    counts = Counter(each.configuration for each in jobs)
    tries = Counter((each.settings.system, each.settings.workload) for each in jobs)
    judged = {each.configuration for each in jobs if each.verdict is not Valid.UNKNOWN}
    passed = {(j.settings.system, j.settings.workload) for j in jobs if j.verdict is Valid.VALID}
    has_worlds = len({each.world for each in started.configurations.values()}) > 1
    played = {each.workload for each in started.configurations.values() if each.plays}
    for label, each in started.configurations.items():
        name = "plays" if each.plays else each.workload
        name += " in mixed rounds" if each.workload in played and not each.plays else ""
        name += f" {find_world(each.world).where}" if has_worlds else ""
        if not counts[label]:
            yield name, 0, f"no job has ended for {label}"
        elif (key := (each.system, each.workload)) not in passed:
            yield each.workload, tries[key], f"no job has passed with the workload {each.workload}"
            passed.add(key)
        elif counts[label] > 1 and label not in judged:
            yield name, counts[label], f"all jobs stayed unknown for {label}"


def _count_idle_faults(started: Started, jobs: Sequence[Outcome], hits: Counter[str]) -> dict[str, int]:
    """Returns the number of jobs with each family that has had no effect. One that the user has named is always owed."""
    ran = {each.configuration for each in jobs}
    named = {name for label, each in started.configurations.items() if label in ran for name in each.nemesis}
    tries = Counter(name for each in jobs for name in each.settings.nemesis)
    return {name: TRIES if name in named else tries[name] for name, times in hits.items() if not times}


def _count_open_obligations(jobs: Sequence[Outcome]) -> Counter[str]:
    """Returns how many jobs have left each obligation open that no other job has met.

    A muted bug that ends the jobs early could otherwise hide that these were never tested.
    """
    proved = {(job.settings.system, name) for job in jobs for name in job.proved}
    return Counter(name for job in jobs for name in job.gaps if (job.settings.system, name) not in proved)
