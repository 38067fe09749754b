"""Plans a test from its settings and its seed: the faults, the clients, and the nodes."""

import secrets
from collections.abc import Iterable

import msgspec

from sunder.harness.common import options
from sunder.harness.config.fault_text import duration_text
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.common.errors import UsageError, unknown
from sunder.harness.config import fault_schedule
from sunder.harness.core.nemesis import Budget
from sunder.harness.core.test import Test
from sunder.harness.databases.dynamo import rare_branches
from sunder.harness.config.registry import SYSTEMS, fitting
from sunder.harness.common.draws import Draws
from sunder.nemeses.fault import DESTRUCTIVE, Disruption, Quiesce, Replace, Restart
from sunder.nemeses.nemesis import NEMESES
from sunder.nemeses.plan import SERIES_MAX, Scope, budget, creeping, parts, scheme, swarm
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.nemeses.target import LEADER, group_of, key_of, nodes_in
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options


def plan(settings: Settings, schedule: Schedule | None = None, *, lean: bool = False) -> Test:
    """Returns the test that these settings describe. Without a seed, chooses one.

    If there is a schedule, the test repeats the schedule's operations and faults, and uses its seed. `lean` saves time
    (see `Test`).
    """
    if schedule is not None:
        settings = msgspec.structs.replace(with_constants_of(settings, schedule), seed=schedule.seed)
    seed = secrets.randbits(31) if settings.seed is None else settings.seed
    settings = msgspec.structs.replace(settings, seed=seed)
    faults, families = faults_of(settings, seed), settings.families
    if settings.swarm:  # a swarm leaves out some families, so only the remaining ones must have an effect
        strike = disruptive_families([*faults, *(schedule.faults if schedule is not None else ())])
        families = tuple(name for name in families if name in strike)
    return Test(
        settings=settings,
        workload=WORKLOADS[settings.workload],
        load=workload_options(settings),
        faults=tuple(faults),
        families=families,
        schedule=schedule,
        lean=lean,
    )


def node_names(settings: Settings) -> tuple[str, ...]:
    return SYSTEMS[settings.system](settings).nodes or tuple(f"n{i + 1}" for i in range(settings.nodes))


def spare_names(settings: Settings) -> tuple[str, ...]:
    """Returns the nodes that run from the start, but are not members of the ring at first."""
    return tuple(f"n{settings.nodes + i + 1}" for i in range(settings.spares))


def workload_options(settings: Settings) -> Options:
    replicas = SYSTEMS[settings.system](settings).replicas or settings.nodes
    return Options(keys=settings.keys, rate=settings.rate, n=replicas, hold_seconds=settings.hold_seconds)


def weights_of(settings: Settings, seed: int) -> dict[str, int]:
    """Returns how often each fault family strikes, relative to the others.

    With the setting `swarm`, some families are left out at random.
    """
    return swarm(settings.nemesis, Draws(seed)) if settings.swarm else dict.fromkeys(settings.nemesis, 1)


def faults_of(settings: Settings, seed: int, begin_ns: int = 0) -> list[TimedFault]:
    """Returns the faults of a run with this seed, in order of time. Random faults begin after `begin_ns`."""
    names, spares, draw = node_names(settings), spare_names(settings), Draws(seed)
    # The run's first seed chooses the nodes for destructive faults. So these nodes stay the same if the run continues
    # with another seed.
    first = seed if settings.seed is None else settings.seed
    time_ns, interval_ns = (
        int(seconds * 1e9) for seconds in (settings.time_seconds, settings.nemesis_interval_seconds)
    )
    if settings.faults is not None:
        planned = fault_schedule.planned(fault_schedule.parse(settings.faults), (*names, *spares), draw)
        return [event for event in planned if event.time < time_ns]
    if settings.creeping_rot:
        return creeping(names, time_ns, interval_ns, draw)
    destructive = bool(set(DESTRUCTIVE) & set(settings.families))
    system = SYSTEMS[settings.system](settings)
    # If every node is a home replica, aiming faults at home replicas makes no difference.
    some_are_homes = system.replicas is not None and system.replicas < settings.nodes
    unprotected = tuple(name for name in names if name not in system.protected)
    scope = Scope(
        nodes=names,
        protected=system.protected,
        spares=spares,
        clients=settings.concurrency,
        destructible=None
        if settings.unrestricted
        else lambda part: budget(unprotected, system.copies_min, Draws(first), part),
        # Replacing a node destroys its data, so do not combine it with other destructive faults.
        replaces=system.copies_min > 1 and not destructive,
        rejoins=system.rejoins(),
        leader=system.leader_now is not None,
        keys=tuple(WORKLOADS[settings.workload].keys(workload_options(settings))) if some_are_homes else (),
    )
    in_parts = destructive and not settings.unrestricted and system.converges
    windows = parts(time_ns, interval_ns) if in_parts else [(0, time_ns)]
    drawn = scheme(
        weights_of(settings, first),
        scope,
        [(max(begin, begin_ns), end) for begin, end in windows],
        interval_ns,
        draw,
        varied=settings.swarm,
    )
    for event in drawn if NEMESES.keys() & set(settings.nemesis) else ():
        if isinstance(event.fault, Disruption) and event.fault.family not in settings.families:
            raise UsageError(
                f"the nemesis {', '.join(settings.nemesis)} injects {event.fault.family}, which is missing from its `families`:"
                " add it there"
            )
    return drawn


def disruptive_families(planned: Iterable[TimedFault]) -> set[str]:
    return {event.fault.family for event in planned if isinstance(event.fault, Disruption)}


def with_families_of(settings: Settings, schedule: Schedule) -> Settings:
    """Adds the fault families of a schedule to the settings, so that the run heals and judges these faults too.

    The settings lack some of these families if users have added faults to the schedule by hand.
    """
    more = sorted(disruptive_families(schedule.faults) - set(settings.families))
    return msgspec.structs.replace(settings, nemesis=(*settings.nemesis, *more)) if more else settings


def with_constants_of(settings: Settings, schedule: Schedule) -> Settings:
    """Returns the settings, with the store's constants from the recorded run.

    Without these constants, the replay would choose new ones from the seed. Raises UsageError if the schedule is damaged.
    """
    if settings.system != BUILT_IN:
        return settings
    try:
        constants = rare_branches.recorded_constants(schedule.config)
    except msgspec.ValidationError as problem:
        raise UsageError(f"the schedule's constants cannot be read: {problem}: correct them") from None
    constants = options.read(rare_branches.constant_options(), constants, "constant")
    own = {name: value for name, value in settings.options if "." not in name}
    recorded = fitting(constants.items(), settings.system, settings.world)
    pairs = {**own, **dict(recorded), "draw_constants": False}.items()
    return msgspec.structs.replace(settings, options=tuple(sorted(pairs)))


def budget_of(settings: Settings) -> Budget:
    """Returns the limit on how many nodes may lose data before all replicas agree again."""
    if settings.unrestricted or settings.creeping_rot:
        return Budget(None)
    return Budget(SYSTEMS[settings.system](settings).copies_min - 1)


def check_schedule(settings: Settings) -> None:
    """Raises UsageError if the fault schedule in `settings.faults` does not fit the other settings.

    For example, it may name unknown nodes, or destroy too many copies of the data.
    """
    assert settings.faults is not None
    keys = WORKLOADS[settings.workload].keys(workload_options(settings))
    nodes = (*node_names(settings), *spare_names(settings))
    system = SYSTEMS[settings.system](settings)
    has_leader = system.leader_now is not None
    budget = budget_of(settings)
    entries = fault_schedule.parse(settings.faults)
    if set(fault_schedule.families(entries)) != set(settings.nemesis):
        raise UsageError(
            f"the schedule contains {', '.join(fault_schedule.families(entries)) or 'no faults'}: leave nemesis out, because it"
            " follows from the schedule"
        )
    for entry in entries:
        if entry.at_ns >= settings.time_seconds * 1e9:
            raise entry.wrong(
                f"the run ends at {settings.time_seconds:g}s, before the fault at {duration_text(entry.at_ns)}: use a longer `time`"
            )
    for event in fault_schedule.planned(entries, nodes, Draws(settings.seed or 0)):
        entry = entries[event.order // SERIES_MAX]
        for name in nodes_in(event.fault):
            if (key := key_of(name)) and key not in keys:
                raise entry.wrong(f"{unknown('key', key, keys)}; the workload {settings.workload} uses these")
            if not has_leader and (name == LEADER or group_of(name)):
                raise entry.wrong(
                    f"{settings.system} does not say which node leads: name a node, or add a method `leader` to its client"
                )
        fault = event.fault
        if (
            isinstance(fault, Restart)
            and fault.upgraded
            and (problem := system.upgrade_problem(fault.version))
        ):
            raise entry.wrong(problem)
        if isinstance(fault, Replace) and fault.dead == fault.node and not system.rejoins():
            raise entry.wrong("a node of this system cannot replace itself: name another node")
        if refusal := budget.refusal(event.fault):
            raise entry.wrong(refusal)
        if isinstance(event.fault, Quiesce):
            budget.renew()
