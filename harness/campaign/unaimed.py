"""The campaign of a user who has only named a database: every workload, with faults and settings that the seed chooses.

Most jobs run dense rounds in the fastest world. A share runs in the next one, for what the fastest leaves out: lockstep
leaves out the real kernel and its TCP, and the simulator leaves out the built-in store's server.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import filterfalse, groupby
from typing import Any, NamedTuple

from msgspec.structs import replace

from sunder.harness.campaign import config
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.own_processes import count_cores
from sunder.harness.config import configuration
from sunder.harness.config.build import run_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import DATABASES, WORLDS, find_world
from sunder.harness.config.settings import ALL, Settings
from sunder.harness.config.variation import list_choices, list_families
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.validation import explain_no_plays
from sunder.harness.judging.resource_limits import TimeIsUp, at_most
from sunder.nemeses.plays import estimate_play_ns
from sunder.workloads import WORKLOADS

BUDGET = "1h"

ELECTIONS = 40
"""The length of a job, in election timeouts. A longer one spends less on its start, and a shorter one lets the campaign try
more settings."""

JOBS_WANTED = 12
"""A job in simulated time lasts between half and twice ELECTIONS.

Its length is chosen so that each workload gets about this many jobs, or more.
"""

PLAYS_SHARE = 0.6
"""Without a leader, plays get this share of the time."""

PLAYS, LOCKSTEP_PLAYS = 3, 8
"""About how many plays a job has. Short jobs try more settings, and give a verdict sooner, but in lockstep the start and the
end of each cost about as much as three plays."""

REAL_SHARE, REAL_SEEDS_MIN = 0.1, 3
"""The share of the budget for jobs in real time, if the other jobs run in simulated time.

Each of their workloads should get at least REAL_SEEDS_MIN seeds, because one seed alone often misses a fault.
"""
SERVER_SHARE, SERVER_SECONDS_MIN = 1 / 3, 40
"""The share for jobs in lockstep, if the other jobs run in the simulator, and the least that a workload gets on each core.

With less time, its first job might not end, which would leave the campaign unknown.
"""

SERVER_FAMILIES = "partition", "power"
"""The server owns the connections and the files, so each of its jobs breaks both."""

REAL_SLOWDOWN = 2
"""With its start and its checks, a job in real time takes about this many times its planned length."""

HEAVY_COST, HEAVY_SECONDS_MIN = 50, 300
"""A workload is heavy if its calls per operation, times the seconds of a short run, reach HEAVY_COST.

One of its jobs in simulated time then takes minutes. It is tested only if its share of the campaign is at least
HEAVY_SECONDS_MIN of core time.
"""


class _Second(NamedTuple):
    """The jobs of a campaign in its slower world."""

    configurations: Sequence[Settings]
    """The most important one comes first."""
    share: float
    seconds_min: float
    """The time that a workload needs for enough seeds."""
    purpose: str


def make_plan(
    system: str,
    budget: str | None,
    world: str | None,
    tell: Callable[[str], None],
    *,
    smoke_test_seconds: float = 0,
    header: Mapping[str, Any] = {},
    **own: Any,
) -> config.Plan:
    """Returns a plan that only the budget ends. `own` is as in `config.read`, and `header` has keys of a
    campaign file, such as `workers`.

    Without a `world`, chooses the worlds and tells why. A run of at most `smoke_test_seconds` shows whether simulated time
    suits the database, unless that is its default. Raises UsageError if the database cannot run any workload.
    """
    configuration.must_exist("system", system)
    budget = budget or BUDGET
    budget_seconds = config.budget_of(budget)
    core_seconds = budget_seconds * count_cores()
    # A project may simulate time by default. Its campaign still needs the real world.
    default = find_world(configuration.defaults(None, None, system).get("world", ""))
    real = default.confirmed_in
    if real:  # the project has found out already that simulated time suits it
        smoke_test_seconds = 0
    implied = "ssh" if own.get("hosts") else configuration.find_implied_world(own)
    usual = _list_configurations(system, world or implied or real, own)
    invalid = list[Settings]()
    faster = [] if world else _simulate_time(usual[0], own, tell, smoke_test_seconds, invalid.append)
    chosen = _leave_out_heavy(faster or usual, core_seconds, tell)
    shares, servers = _divide(chosen, 1), list[Settings]()
    if faster:
        seconds = REAL_SEEDS_MIN * REAL_SLOWDOWN * _plan_seconds(usual[0])
        second = _Second(usual, REAL_SHARE, seconds, "the real kernel and its TCP")
        shares = _share_with(chosen, second, core_seconds, tell)
    elif not world and (servers := _list_servers(usual[0], own)):
        second = _Second(servers, SERVER_SHARE, SERVER_SECONDS_MIN * count_cores(), "the real server")
        shares = _share_with(chosen, second, core_seconds, tell)
    if "plays" not in header.get("defaults", {}):
        shares = _add_plays(shares)
    parts = [
        _write_part(each, header.get("defaults", {}), share * budget_seconds, is_server=each in servers)
        for each, share in shares
    ]
    defaults = {"system": system, "nemesis": ALL, "vary": ALL, **header.get("defaults", {})}
    content = {**header, "defaults": defaults, "budget": budget, "parts": parts}
    plan = config.plan(content, name=system, source=system, **own)
    omitted = tuple(sorted({each.workload for each in usual} - {each.workload for each, _ in shares}))
    by_name = {config.Search.of(each): share for each, share in shares}
    worlds = tuple({each.world for each in (*usual, *servers)} - {each.world for each, _ in shares})
    return replace(plan, omitted=omitted, omitted_worlds=worlds, shares=by_name, first_jobs=tuple(invalid))


def _share_with(
    main: Sequence[Settings], second: _Second, core_seconds: float, tell: Callable[[str], None]
) -> list[tuple[Settings, float]]:
    """Divides the time between two worlds, if the second one can run here and its share is enough for a few jobs."""
    fast, slow = find_world(main[0].world), find_world(second.configurations[0].world)
    few = second.configurations[: int(second.share * core_seconds / second.seconds_min)]
    if reason := slow.why_unavailable() if few else "the budget is too short":
        tell(f"all jobs run {fast.where}, and none {slow.where}: {reason}")
        return _divide(main, 1)
    tell(
        f"most jobs run {fast.where}, and {100 * second.share:.0f} % of the time goes to jobs {slow.where}, for {second.purpose}"
    )
    return _divide(main, 1 - second.share) + [(each, second.share / len(few)) for each in few]


def _add_plays(shares: Sequence[tuple[Settings, float]]) -> list[tuple[Settings, float]]:
    """Gives most of the time of each world to plays, if one of its workloads can have them."""
    found = list[tuple[Settings, float]]()
    for _, group in groupby(shares, key=lambda each: each[0].world):
        own = [*group]
        if playable := [each for each, _ in own if not explain_no_plays(make_test(each))]:
            found.append((replace(playable[0], plays=True), PLAYS_SHARE * sum(share for _, share in own)))
            own = [(each, (1 - PLAYS_SHARE) * share) for each, share in own]
        found += own
    return found


def _list_servers(usual: Settings, own: Mapping[str, Any]) -> list[Settings]:
    """Returns the configurations for the real server of a simulated database. The most important workloads come first."""
    world = next(each for each in WORLDS.values() if each.deterministic and not each.simulated)
    if not find_world(usual.world).simulated:
        return []
    try:
        found = _list_configurations(usual.system, world.name, own)
    except UsageError:  # it has no server
        return []
    return sorted(filterfalse(_is_heavy, found), key=lambda each: -WORKLOADS[each.workload].campaign_weight)


def _list_configurations(system: str, world: str | None, own: Mapping[str, Any]) -> list[Settings]:
    """Returns the settings for each workload that can run in this world. Raises UsageError if there is none."""
    usual = {"system": system, "nemesis": ALL, **({"world": world} if world else {})}
    found, problems = list[Settings](), list[UsageError]()
    for workload in declaration.list_workloads(DATABASES[system]):
        content = {"defaults": usual, "workloads": workload, "seeds": 1}
        try:
            found += config.plan(content, name=system, source=system, **own).configurations
        except UsageError as problem:  # for example, the database guarantees nothing for this workload
            problems.append(problem)
    if not found:
        raise problems[0]
    return found


def _simulate_time(
    usual: Settings,
    own: Mapping[str, Any],
    tell: Callable[[str], None],
    smoke_test_seconds: float,
    on_invalid: Callable[[Settings], None],
) -> list[Settings]:
    """Returns the configurations for a world with simulated time that can replace the usual world.

    Returns an empty list if no such world works here.
    """
    world = next((each for each in WORLDS.values() if each.confirmed_in == usual.world), None)
    test = make_test(usual)
    if world is None or test.world.finds_running_nodes(test.database):
        return []
    try:
        if not (reason := world.why_unavailable()):
            found = _list_configurations(usual.system, world.name, own)
            if not (
                smoke_test_seconds > 0 and (reason := try_short_run(found[0], smoke_test_seconds, on_invalid))
            ):
                return found
    except (UsageError, MachineProblem) as problem:
        reason = str(problem)
    if not test.world.why_unavailable():  # otherwise, no job runs at all
        tell(
            f"all jobs run {test.world.where}, which is much slower, because none can run {world.where}: {reason}"
        )
    return []


def try_short_run(
    settings: Settings, seconds_max: float | None, on_invalid: Callable[[Settings], None] = lambda _: None
) -> str:
    """Makes a short run without faults. If it is invalid, passes its settings to `on_invalid`.

    Returns its message if it ends in a harness error or no operation is answered, or else "". A run that only takes too
    long counts as fine.
    """
    calm = replace(settings, nemesis=(), faults=None, rounds=0, preload_mb=0, time_seconds=1, rate=30, seed=1)
    try:
        with at_most(seconds_max):
            result = run_settings(calm, lean=True)
    except TimeIsUp:
        return ""
    if result.verdict == "invalid":
        on_invalid(calm)
    return "" if result.verdict != "harness-error" and result.history.answered else result.message


def _leave_out_heavy(
    configurations: Sequence[Settings], core_seconds: float, tell: Callable[[str], None]
) -> Sequence[Settings]:
    """Leaves out the workloads of which a single job would take much of a short campaign, unless there are no others."""
    heavy = {
        each.workload: HEAVY_SECONDS_MIN / share / count_cores()
        for each, share in _divide(configurations, 1)
        if share * core_seconds < HEAVY_SECONDS_MIN and _is_heavy(each)
    }
    if len(heavy) == len(configurations):
        return configurations
    for name, seconds in heavy.items():
        tell(
            f"the workload {name} is not tested, because its jobs take minutes: it needs --budget {math.ceil(seconds / 60)}m"
        )
    return [each for each in configurations if each.workload not in heavy]


def _divide(configurations: Sequence[Settings], share: float) -> list[tuple[Settings, float]]:
    """Divides a share of the time by the weights of the workloads."""
    total = sum(WORKLOADS[each.workload].campaign_weight for each in configurations)
    return [(each, share * WORKLOADS[each.workload].campaign_weight / total) for each in configurations]


def _write_part(
    settings: Settings, chosen: Mapping[str, Any], share_seconds: float, *, is_server: bool
) -> dict[str, Any]:
    """Returns a part of a campaign file for these settings.

    It does not override the settings that the user has `chosen`.
    """
    measures_outages = settings.outage_max_seconds or "outage_max" in chosen  # dense rounds cannot do that
    seconds = _plan_seconds(settings, share_seconds)
    own: dict[str, Any] = {"time": f"{seconds:g}s", "dense": None if measures_outages else True}
    own |= {"plays": True} if settings.plays else {}
    if is_server:  # the simulator tests the larger clusters, which cost twice as much here
        sizes = list_choices(replace(settings, vary=("nodes",))).get("nodes", [settings.nodes])
        own["nodes"] = min(sizes)
        own["nemesis"] = [ALL, *(each for each in list_families(settings) if each in SERVER_FAMILIES)]
    defaults = {key: value for key, value in own.items() if key not in chosen}
    return {"workloads": settings.workload, "worlds": settings.world, "defaults": defaults}


def _plan_seconds(settings: Settings, share_seconds: float = math.inf) -> float:
    """Returns the length of a job in seconds.

    In real time, a job mostly waits, so all workloads get the same length. In simulated time, each call costs CPU time,
    so workloads with more calls per operation get shorter jobs. `share_seconds` is the workload's part of the budget.
    """
    test = make_test(settings)
    election_seconds = test.election_ns / 1e9
    if test.plays:
        count = LOCKSTEP_PLAYS if test.world.deterministic and not test.world.simulated else PLAYS
        return round(count * estimate_play_ns(test.election_ns, test.periods_ns) / 1e9, 3)
    if not test.world.deterministic:
        return ELECTIONS * election_seconds
    seconds = ELECTIONS / min(3, test.workload.calls_per_operation) * election_seconds
    if test.periods_ns and not test.world.simulated:
        return round(2 * seconds, 3)  # the seed shortens it, and it must outlast a few periods
    factor = share_seconds / (JOBS_WANTED * test.world.attempt_seconds)
    return round(seconds * min(max(factor, 0.5), 2), 3)


def _is_heavy(settings: Settings) -> bool:
    test = make_test(settings)
    cost = test.workload.calls_per_operation * test.world.attempt_seconds
    return test.world.deterministic and cost >= HEAVY_COST
