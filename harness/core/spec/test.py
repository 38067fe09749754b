"""`sunder.Test`: everything that is decided before the first node starts."""

import math
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field, fields
from typing import Any, ClassVar, Protocol, cast

from sunder.checkers.guarantees import ResourceGuarantee
from sunder.checkers.health.failover import HALF_ALIVE
from sunder.checkers.health.recovery import SECONDS_MIN
from sunder.checkers.verdict import Checker
from sunder.harness.common.dates import choose_date, read_date
from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.declaration import (
    PERIODS,
    describe_requests,
    find_replacement_family,
    is_leaderless,
)
from sunder.harness.core.spec.fault import Fault
from sunder.harness.core.spec.parameters import Parameters
from sunder.harness.core.spec.parts import Replication, Timing, Tolerance
from sunder.harness.core.spec.world import World
from sunder.history.op import MAINTENANCE
from sunder.machine.draws import Draws
from sunder.nemeses.base import Family
from sunder.nemeses.draw import Draw
from sunder.nemeses.fault import select_families
from sunder.nemeses.first_start import FirstStartFault, choose_crashes
from sunder.nemeses.harm import Harm
from sunder.nemeses.process import Restart
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.workloads.workload import Options, Workload


class Script(Protocol):
    """Faults at times that the user has chosen."""

    @property
    def families(self) -> tuple[str, ...]:
        """The names of the families of its faults."""
        ...

    def plan(self, nodes: tuple[str, ...], draw: Draw) -> list[TimedFault]:
        """Returns the faults and heals in order of time. `draw` chooses the nodes for targets such as `minority`."""
        ...


JITTER_NS_MAX = 100_000_000

FAILOVER_ELECTIONS = 4
"""The usual time for a failover, in election timeouts."""

PERIOD_USUAL, PERIOD_MAX = 1, 30
"""In election timeouts: the period of a store that declares no short one, and the longest that a run outlasts."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Test(Parameters):
    """A database in a world, with the operations and the faults that it must survive. Pass it to `sunder.run`.

    A test can be run many times. Use `dataclasses.replace` to change it. Each field means the same as the option of
    `sunder run` with a similar name.
    """

    __test__: ClassVar[bool] = False  # pytest would take this class for a group of tests

    database: Database
    """The database under test. The test keeps a copy, whose attribute `test` refers back to it."""
    world: World
    """Where the nodes run, and how many there are."""
    workload: Workload
    """The operations that clients send, such as `sunder.workloads.REGISTER`."""
    faults: Sequence[Family | type[Fault]] = ()
    """The kinds of faults that are injected at random times, such as `sunder.nemeses.KILL` or a `sunder.Fault` of your own."""
    script: Script | None = None
    """Faults at fixed times instead of random ones, such as `sunder.FaultScript("- {at: 3s, fault: kill, nodes: n1}")`."""
    checkers: Sequence[type[Checker]] = ()
    """The checkers that judge the data, such as `sunder.CHECKERS["sessions"]` or a `sunder.Checker` of your own.
    By default, they follow from what the database guarantees."""
    nemesis_interval_seconds: float | None = None
    """The mean time between bursts of faults. By default, the database chooses it."""

    seed: int = field(default_factory=lambda: secrets.randbits(31))
    """Decides every random choice."""
    date: str = field(default_factory=choose_date)
    """The time in UTC at which the clocks begin in lockstep, such as `2027-01-15`. By default, the coming midnight."""

    schedule: Schedule | None = None
    """The recorded operations and faults of an earlier run, which this test repeats."""
    lean: bool = False
    """Whether to skip everything that the verdict on the clients' operations does not need."""
    stops_at: Sequence[str] = ()
    """The fingerprints or symptoms that the run is looking for. It stops as soon as it has proved one, and at no other."""
    keeps_nodes: bool = True
    """Whether containers stay for the user if `fail_fast` has stopped the run."""
    is_impatient: bool = False
    """Whether all waits for service are short. Such a run may accuse a slow node, so it is only a hint for shrinking."""
    reached: frozenset[str] | None = None
    """The functions that earlier jobs of a campaign have reached. With them, the run records which others it reaches."""
    tried_bytes_max: int | None = None
    """The limit for large values that the trial has found."""
    trial_problem: str = ""
    """Why the trial has ended before its largest size."""
    trial_saw_damage: bool = False
    """Whether the trial ended because an acknowledged value came back damaged, and not because a value was refused."""
    is_control_start: bool = False
    """Whether this run only checks that the cluster starts without the crashes in a first start.

    It ends right after the start.
    """
    name: str = ""
    """The name in the history. By default, it is made from the names of the database and the workload."""
    config: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """The same test as plain data. The history keeps it, so that the run can be repeated."""

    def __post_init__(self) -> None:
        for name in (each.name for each in fields(self) if each.default == ()):
            if not isinstance(getattr(self, name), list | tuple):
                raise UsageError(f"{name} needs a list: write {name}=[...]")
        try:
            read_date(self.date)
        except ValueError as problem:
            raise UsageError(f"date cannot be {self.date!r}: {problem}") from None
        for name in ("database", "world", "workload", "faults", "checkers"):
            value: Any = getattr(self, name)
            for each in cast("Sequence[Any]", value) if isinstance(value, list | tuple) else (value,):
                if isinstance(each, str) or (isinstance(each, type) and name not in ("faults", "checkers")):
                    what = f"the text {each!r}" if isinstance(each, str) else f"the class {each.__name__}"
                    raise UsageError(f"{name} has {what}, but needs an object: see `help(sunder.Test)`")
        if cast("Any", self.rate) == "max":
            object.__setattr__(self, "rate", math.inf)
        object.__setattr__(self, "database", _bind(self.database, self))
        object.__setattr__(self, "workload", self.workload.adapt(describe_requests(self.database)))

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the nodes that clients use. The spare nodes come last."""
        return (*self.world.name_nodes(self.database), *self.world.name_spares())

    @property
    def supporting_nodes(self) -> tuple[str, ...]:
        """The names of the nodes that get faults but no clients, such as coordinators and proxies."""
        return self.world.name_supporting_nodes(self.database)

    @property
    def all_nodes(self) -> tuple[str, ...]:
        return (*self.nodes, *self.supporting_nodes)

    @property
    def watched(self) -> tuple[str, ...]:
        """The names of all nodes and services whose exits and logs are judged."""
        return (*self.all_nodes, *self.world.name_other_services(self.database))

    @property
    def families(self) -> tuple[str, ...]:
        """The names of the families of faults."""
        chosen = (each.name for each in self.faults)
        return tuple(dict.fromkeys([*chosen, *(self.script.families if self.script else ())]))

    @property
    def replacement_family(self) -> str:
        """The family of faults that replaces a broken node, or "" if this run replaces none."""
        return self._find_replacement_family() if self.replace_broken_nodes else ""

    @property
    def can_replace_nodes(self) -> bool:
        """Whether `replace_broken_nodes` would have an effect."""
        has_rounds = self.script is not None or self.has_own_rounds or self.rounds > 1
        return has_rounds and bool(self._find_replacement_family())

    def _find_replacement_family(self) -> str:
        is_safe = not self.unrestricted and len(self.nodes) > 2
        is_possible = is_safe and self.world.is_disposable and self.world.can_empty_disks(self.database)
        return find_replacement_family(self.database) if is_possible else ""

    @property
    def uses_file_system(self) -> bool:
        """Whether real nodes may lose power after the cluster has formed."""
        if self.world.simulated:
            return False
        if self.schedule:
            return any(
                Harm.UNSYNCED_LOST in each.fault.harm and not each.fault.instant
                for each in self.schedule.faults
            )
        return "power" in self.needed_families

    @property
    def draws_hard_crashes(self) -> bool:
        """Whether the seed chooses the faults, and may end a node without warning."""
        return not self.schedule and bool(select_families(lambda family: family.crashes_hard, self.families))

    @property
    def possible_families(self) -> tuple[str, ...]:
        """The families whose faults may occur: the chosen ones, and the one that replaces a broken node."""
        return tuple(dict.fromkeys(filter(None, (*self.families, self.replacement_family))))

    @property
    def needed_families(self) -> tuple[str, ...]:
        """The families that the world and the database must support. A power loss at a failpoint also needs `power`."""
        written = [*(self.schedule.faults if self.schedule else ()), *self._plan_script()]
        families = [*self.possible_families, *(each.family for each in self.first_crashes)]
        if any(Harm.UNSYNCED_LOST in each.fault.harm for each in written):
            families.append("power")
        if any(isinstance(each.fault, Restart) and each.fault.new_address for each in written):
            families.append("new-address")
        return tuple(dict.fromkeys(families))

    @property
    def first_crashes(self) -> list[FirstStartFault]:
        """The crashes that come before the run, in order."""
        if self.schedule or self.script:
            written = self.schedule.faults if self.schedule else self._plan_script()
            return [each.fault for each in written if isinstance(each.fault, FirstStartFault)]
        if not self.crashed_start:
            return []
        nodes = [
            n for n in self.world.name_nodes(self.database) if n not in Tolerance.of(self.database).protected
        ]
        return (
            choose_crashes(nodes, Draws(self.seed), may_lose_power="power" in self.families) if nodes else []
        )

    def _plan_script(self) -> list[TimedFault]:
        # A saved run may name nodes of a compose file that is not loaded yet. The script's own check reports wrong names.
        with suppress(UsageError):
            return self.script.plan(self.all_nodes, Draws(self.seed)) if self.script else []
        return []

    @property
    def checker_names(self) -> tuple[str, ...]:
        return tuple(checker().name for checker in self.checkers)

    @property
    def workload_options(self) -> Options:
        """What the workload needs to know about this test."""
        replicas = Replication.of(self.database).replicas or self.world.nodes
        client = self.database.client
        streams = has_method(client, "stream")
        return Options(
            keys=self.keys,
            rate=self.rate,
            n=replicas,
            hold_seconds=self.hold_seconds,
            streams=streams,
            requests=describe_requests(self.database),
            of_client=self.workload.read_client(client),
            streams_deletes=streams and has_method(client, "delete"),
        )

    @property
    def limits(self) -> ResourceGuarantee:
        memory, disk = (mb and mb * 10**6 for mb in (self.memory_max_mb, self.disk_max_mb))
        return ResourceGuarantee(memory, disk, self.files_max, self.latency_max_seconds)

    @property
    def time_ns(self) -> int:
        return int(self.time_seconds * 1e9)

    @property
    def can_have_rounds(self) -> bool:
        """Whether the run can be divided into several rounds."""
        return self.script is None and not self.creeping_rot

    @property
    def has_own_rounds(self) -> bool:
        """Whether the rounds follow from the bursts of faults, and not from a fixed number of `rounds`."""
        return not self.rounds and self.can_have_rounds and bool({*self.families} - {MAINTENANCE})

    @property
    def interval_ns(self) -> int:
        """The mean time between bursts of faults. Even a short run in rounds gets a few bursts."""
        interval_ns = int(
            (self.nemesis_interval_seconds or Timing.of(self.database).nemesis_interval_seconds) * 1e9
        )
        return min(interval_ns, self.time_ns // 2) if self.has_own_rounds else interval_ns

    @property
    def election_ns(self) -> int:
        """The election timeout, which is the unit of the times in dense rounds.

        It scales with the interval between faults.
        """
        timing = Timing.of(self.database)
        usual_seconds = timing.nemesis_interval_seconds
        scale = (self.nemesis_interval_seconds or usual_seconds) / usual_seconds
        return max(1_000_000, int((timing.election_seconds or usual_seconds / 5) * scale * 1e9))

    @property
    def periods_ns(self) -> tuple[int, ...]:
        """The times that long absences should outlast. Empty if the database has a leader."""
        if not is_leaderless(self.database):
            return ()
        declared = (getattr(Timing.of(self.database), each) for each in PERIODS)
        periods = (int(each * 1e9) for each in declared if each)
        short = (each for each in periods if each <= PERIOD_MAX * self.election_ns)
        return tuple(sorted(short)) or (PERIOD_USUAL * self.election_ns,)

    @property
    def value_bytes_max(self) -> int:
        """The limit for large values, or 0 if this test has none."""
        return self._find_value_limit() or 0

    @property
    def lacks_value_limit(self) -> bool:
        """Whether a trial must first find the limit for large values.

        A replay repeats a trial that has seen damage, because the database may have been mended since.
        """
        is_known = self.tried_bytes_max is not None or Tolerance.of(self.database).value_bytes_max is not None
        saw_damage = self.large_values and self.schedule is not None and self.schedule.trial_saw_damage
        return self._find_value_limit() is None or (saw_damage and not is_known)

    def _find_value_limit(self) -> int | None:
        recorded = self.schedule.value_bytes_max if self.schedule else None
        known = recorded, Tolerance.of(self.database).value_bytes_max, self.tried_bytes_max
        return next((each for each in known if each is not None), None) if self.large_values else 0

    @property
    def jitter_ns(self) -> int:
        """The longest delay that jitter adds, or 0.

        It is so short that several delays in a row trigger no timeout of a node or a client.
        """
        timeout_ns = int((self.database.client.timeout_seconds or 1) * 1e9)  # 0 says that it is unknown
        return min(self.election_ns // 8, timeout_ns // 16, JITTER_NS_MAX) if self.jitter else 0

    @property
    def failover_wait_ns(self) -> int:
        """How long a node is kept away while the others accept no write.

        That is a little longer than they are allowed for a failover, or 0 if they need not fail over.
        """
        return self.recovery_ns * 5 // 4 if self.tests_failover else 0

    @property
    def tests_failover(self) -> bool:
        """Whether the others must serve within the recovery time while one node is away."""
        return self.dense and Tolerance.of(self.database).fails_over and len(self.nodes) > 2

    @property
    def half_alive_states(self) -> tuple[str, ...]:
        """The states, such as a hung disk, in which a node still runs but the others must take over from it."""
        excepted = Tolerance.of(self.database).no_failover_if
        return tuple(each for each in HALF_ALIVE if self.tests_failover and each not in excepted)

    @property
    def recovery_ns(self) -> int:
        return int(self.recovery_time_seconds * 1e9)

    @property
    def short_wait_ns(self) -> int:
        """A wait that is long enough for an ordinary failover."""
        return max(round(SECONDS_MIN * 1e9), FAILOVER_ELECTIONS * self.election_ns)

    @property
    def observes(self) -> bool:
        """Whether to record the state of the nodes during the run.

        On real nodes this is always done, because leaving it out would change the timing of the other requests.
        """
        return not (self.lean and self.world.simulated)

    @property
    def ends_with_clients(self) -> bool:
        """Whether the run ends as soon as the clients have finished. In a simulation, the later phases cost little."""
        return self.lean and not self.world.simulated and not self.workload.list_participants()


def _bind(database: Database, test: Test) -> Database:
    """Returns a new copy of a database for a test, so that no state is left from an earlier run."""
    unbound: Database = vars(database).get("_unbound", database)
    bound = copy(unbound)
    vars(bound).update(test=test, _unbound=unbound)
    return bound
