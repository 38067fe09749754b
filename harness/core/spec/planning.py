"""Plans the faults of a test from its seed."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.parts import Replication, Tolerance
from sunder.harness.core.spec.test import Test
from sunder.history.generator import SECOND
from sunder.history.op import MAINTENANCE
from sunder.machine.draws import Draws
from sunder.nemeses.fault import DESTRUCTIVE, Action, Disruption, Replace, Rot
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.maintenance import add_maintenance, choose_operations
from sunder.nemeses.plan import (
    Injections,
    Scope,
    budget,
    creeping,
    divide_into_rounds,
    parts,
    plan_parts,
)
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import FOLLOWER, nodes_in

FOREVER = 1e9
"""A time in seconds that no run reaches."""

Seeds = Iterator[tuple[int, float]]
"""Yields each seed of a run, and the time in seconds at which the next one replaces it."""


def plan_faults(
    test: Test,
    seed: int | None = None,
    begin_ns: int = 0,
    injections: Callable[[tuple[str, ...], Scope, Draws], Injections] | None = None,
    maintenance_ns: int = SECOND,
) -> list[TimedFault]:
    """Returns the faults and heals of a test, in order of time.

    If the run continues with another `seed`, this seed chooses the faults after `begin_ns`. A kind of round may bring its
    own `injections`, and its own unit for the times between maintenance operations.
    """
    database, draw = test.database, Draws(test.seed if seed is None else seed)
    names, spares = test.world.name_nodes(database), test.world.name_spares()
    interval_ns = test.interval_ns
    if test.script is not None:
        return [event for event in test.script.plan(test.all_nodes, draw) if event.time < test.time_ns]
    if test.creeping_rot:
        return creeping(names, test.time_ns, interval_ns, draw)
    destructive = bool(set(DESTRUCTIVE) & set(test.families))
    # If every node stores every key, aiming faults at the replicas of a key makes no difference.
    is_sharded = (Replication.of(database).replicas or test.world.nodes) < test.world.nodes
    unprotected = tuple(name for name in names if name not in Tolerance.of(database).protected)
    scope = Scope(
        nodes=names,
        protected=Tolerance.of(database).protected,
        excluded=(*Tolerance.of(database).excluded_faults,),
        sees_calls=test.world.sees_calls,
        half_alive_states=test.half_alive_states,
        spares=spares,
        supporting=test.supporting_nodes,
        clients=test.concurrency,
        # The first seed chooses these nodes, so that they stay the same if the run continues with another seed.
        destructible=None
        if test.unrestricted
        else lambda part: budget(unprotected, Replication.of(database).copies_min, Draws(test.seed), part),
        # Replacing a node destroys its data, so do not combine it with other destructive faults.
        replaces=Replication.of(database).copies_min > 1 and not destructive,
        rejoins=declaration.can_rejoin(database),
        leader=declaration.knows_leader(database),
        periods_ns=test.periods_ns,
        keys=tuple(test.workload.keys(test.workload_options)) if is_sharded else (),
    )
    in_parts = destructive and not test.unrestricted and Replication.of(database).converges
    windows = parts(test.time_ns, interval_ns) if in_parts else [(0, test.time_ns)]
    families = tuple(family for family in test.families if family != MAINTENANCE)
    windows = [(max(begin, begin_ns), end) for begin, end in windows]
    injections = injections or partial(Injections, in_rounds=test.has_own_rounds)
    planned = plan_parts(injections(families, scope, draw), windows, interval_ns)
    if MAINTENANCE in test.families:
        operations, end_ns = list_targets(test), test.time_ns
        if test.has_own_rounds and planned:
            operations, end_ns = choose_operations(operations, draw), planned[-1].time
        planned = add_maintenance(planned, operations, names, (begin_ns, end_ns), draw, maintenance_ns)
    return divide_into_rounds(planned, test.rounds, test.time_ns)


def list_targets(test: Test) -> dict[str, str]:
    """Returns the maintenance operations that are possible in a test, each with its target."""
    declared, has_followers = declaration.list_maintenance(test.database).items(), len(test.nodes) > 1
    return {name: each.target for name, each in declared if has_followers or each.target != FOLLOWER}


def families_in(planned: Iterable[TimedFault]) -> set[str]:
    """Returns the families of these planned faults, which the run must show to have had an effect.

    Crashes during a first start do not count.
    """
    faults = (event.fault for event in planned if not isinstance(event.fault, FirstStartFault))
    return {fault.family for fault in faults if isinstance(fault, Disruption)}


def list_seeds(test: Test) -> Seeds:
    """Yields the seeds of a run, each with the time at which the next one replaces it.

    A schedule already contains the operations of all seeds, so its replay has only one seed.
    """
    seed = test.seed
    for seconds, later in test.reseed if test.schedule is None else ():
        yield seed, seconds
        seed = later
    yield seed, FOREVER


class Budget:
    """Limits the number of nodes that can lose data before all replicas agree again. A `limit` of None allows all."""

    def __init__(self, limit: int | None) -> None:
        self._limit = limit
        self.spent: set[str] = set()
        self.rotten: set[str] = set()
        """Nodes whose disks may have damage that no read has found yet."""

    @classmethod
    def of(cls, test: Test) -> Budget:
        return cls(
            None if test.unrestricted or test.creeping_rot else Replication.of(test.database).copies_min - 1
        )

    def refusal(self, fault: Action) -> str:
        """Returns an error message if the fault could destroy too many copies of the data.

        Otherwise, counts the fault and returns empty text.
        """
        spent = self.spent | set(_find_destroyed_nodes(fault))
        if self._limit is not None and len(spent) > max(self._limit, len(self.spent)):
            return (
                f"too many nodes could lose acknowledged writes before all replicas agree again ({', '.join(sorted(spent))}; "
                f"the limit is {self._limit}): put `quiesce` before this fault, or add --set unrestricted=true"
            )
        self.spent = spent
        if isinstance(fault, Rot):
            self.rotten.update(fault.nodes)
        return ""

    def renew(self) -> None:
        """Starts counting destructive faults from zero. Call this when all replicas agree."""
        self.spent.clear()
        self.rotten.clear()


def _find_destroyed_nodes(fault: Action) -> tuple[str, ...]:
    """Returns the nodes on which the fault may destroy acknowledged writes."""
    if isinstance(fault, Replace):  # a node that replaces itself gets its data from the other members
        return (fault.dead,) if fault.dead != fault.node else ()
    return nodes_in(fault) if fault.destructive else ()
