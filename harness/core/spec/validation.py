"""Finds out whether a test is possible, before any node starts."""

from collections.abc import Iterator

from sunder.checkers.health.errors import is_too_general
from sunder.checkers.health.failover import HALF_ALIVE
from sunder.checkers.health.resources import RESOURCES
from sunder.checkers.registry import find_checker
from sunder.harness.common.errors import refuse_unknown
from sunder.harness.core.spec import declaration, guarantees, live_judging
from sunder.harness.core.spec.client import Node, has_leader
from sunder.harness.core.spec.database import defines
from sunder.harness.core.spec.declared_lines import Declared
from sunder.harness.core.spec.fault import CUSTOM_FAULTS, command_that_heals
from sunder.harness.core.spec.guarantees import Checks, list_levels
from sunder.harness.core.spec.live_judging import is_long
from sunder.harness.core.spec.parts import Backups, Deployment, Replication, Tolerance
from sunder.harness.core.spec.planning import list_targets
from sunder.harness.core.spec.test import Test
from sunder.history.op import BACKUP, FIRST_START, MAINTENANCE
from sunder.machine.disk.file_systems import RULES
from sunder.nemeses.fault import DESTRUCTIVE, FAMILIES, FAMILY, ErrorAtFailpoint, select_families, tag_of
from sunder.nemeses.harm import DISK_ERRORS
from sunder.nemeses.membership import MEMBERS_MIN
from sunder.workloads import REGISTER, WORKLOADS, large_values
from sunder.workloads.large_values import BYTES_MAX, SECTOR_BYTES
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.several import Several, overlap, parts_of
from sunder.workloads.workload import Options

START_ORDERS = ("together", "first-alone", "one-by-one")


def find_problems(test: Test) -> Iterator[str]:
    """Yields the reasons why a test cannot run, each with what to do.

    Callers should stop at the first one, because the later checks may then raise errors.
    """
    yield from _of_workload(test)
    yield from find_mistakes(test)
    yield from test.database.problems()
    yield from test.world.problems(test)
    yield from _of_faults(test)
    yield from _of_limits(test)
    if test.rounds > 1 and not test.can_have_rounds:
        yield "this run is one round: leave out the setting rounds; a written schedule can end a round with the step `settle`"
    yield from live_judging.find_problems(test)


def _of_workload(test: Test) -> Iterator[str]:
    database, workload = test.database, test.workload
    if isinstance(workload, Several) and (both := overlap(workload, Options(keys=test.keys))):
        yield f"these workloads cannot run together, because both use {both!r}: choose others, such as --workload register,queue"
    for part in parts_of(workload):
        yield from part.find_problems(test)
    listed = declaration.list_workloads(database)
    if not all(part.name in listed or declaration.can_run(database, part) for part in parts_of(workload)):
        yield f"{database.name} cannot run the workload {workload.name}: use --workload {' or '.join(listed)}"
    if test.hold_seconds and not isinstance(workload, PassThrough):
        yield f"the setting hold has no effect in the workload {workload.name}: leave it out, or use --workload lock"
    if test.large_values and Tolerance.of(database).value_bytes_max == 0:
        yield f"{database.name} declares `value_bytes_max: 0`: leave out the setting large_values"
    is_own = test.world.is_disposable and not test.world.finds_running_nodes(database)
    if test.lacks_value_limit and (test.world.simulated or not (is_own and Deployment.of(database).isolated)):
        yield (
            f"sunder tries large values only on processes that it can throw away, so it must know the limit of {database.name}: "
            "declare it, as in `tolerance: {value_bytes_max: 100000}`"
        )
    if test.large_values and not any(
        large_values.suits(each, database.client) for each in parts_of(workload)
    ):
        yield f"the setting large_values has no effect in the workload {workload.name}: leave it out, or use --workload register"


def find_mistakes(test: Test) -> Iterator[str]:
    """Yields the mistakes in the class of the database."""
    database, name = test.database, test.database.name
    yield from Declared.of(test).problems()
    for words in filter(is_too_general, (*database.client.known_errors, *test.known_errors)):
        yield f"the known error {words!r} would excuse unrelated errors: add words that only this error has"
    if problem := guarantees.problem_of_exits(database):
        yield problem
    for kind, names, known in (
        ("workload", list_levels(database), WORKLOADS),
        ("fault", Tolerance.of(database).excluded_faults, (*FAMILIES, tag_of(ErrorAtFailpoint), FIRST_START)),
        ("harm", Tolerance.of(database).needs_restart, DISK_ERRORS.words),
        ("state", Tolerance.of(database).no_failover_if, HALF_ALIVE),
        ("fault", Tolerance.of(database).survives, DESTRUCTIVE),
        ("fault", [each.fault for each in Tolerance.of(database).expected_exits], FAMILY),
    ):
        yield from (
            f"{name} names an {refuse_unknown(kind, each, known)}" for each in names if each not in known
        )
    size = Tolerance.of(database).value_bytes_max
    if size and not SECTOR_BYTES <= size <= BYTES_MAX:
        yield f"{name} cannot have value_bytes_max = {size}: choose from {SECTOR_BYTES} to {BYTES_MAX}, or leave it out"
    if Deployment.of(database).start_order not in START_ORDERS:
        yield f"{name} has an {refuse_unknown('start_order', Deployment.of(database).start_order, START_ORDERS)}"
    if not (Replication.of(database).standbys_serve or has_leader(database.client)):
        yield "with `standbys_serve=False`, sunder must know the leader: add a method `leader` to the client"
    if database.guarantees and (base := _find_base_with_own_checks(type(database))):
        yield f"{name} has `guarantees`, but {base.__name__} does not read them: write `guarantees_by_checker` of `sunder.Checks` instead"
    try:
        declared = Checks.of(database).guarantees_by_checker(test.workload)
    except ValueError as problem:
        yield f"what {name} guarantees for {test.workload.name} is not clear: {problem}"
        return
    judges_data = any(declared[checker] for checker in declared if find_checker(checker).subject != "run")
    if not (judges_data or test.checkers):
        yield (
            f"{name} guarantees nothing about the data of {test.workload.name}: choose another workload, name a "
            "checker in --checkers, or return one from `guarantees_by_checker`"
        )


def _find_base_with_own_checks(kind: type) -> type | None:
    """Returns the class that has replaced `guarantees_by_checker`, if only a class derived from it has set `guarantees`."""
    declares = next(each for each in kind.__mro__ if "guarantees" in vars(each))
    for owner in kind.__mro__:
        checks = (each for each in vars(owner).values() if isinstance(each, Checks))
        if any(defines(each, "guarantees_by_checker") for each in checks):
            return None if issubclass(owner, declares) else owner
    return None


def _of_faults(test: Test) -> Iterator[str]:  # noqa: PLR0912  a flat list of independent rules
    database, world, families = test.database, test.world, set(test.families)
    refused = declaration.list_refused_faults(database)
    if test.first_crashes and not world.sees_calls:
        yield "only lockstep can crash a node in its first start: add --world lockstep"
    for name in (name for name in (FIRST_START, "kill") if test.first_crashes and name in refused):
        yield f"{database.name} cannot be tested with {name} ({refused[name]}): leave out the crash in its first start"
    if excluded := [f"{family} ({refused[family]})" for family in test.needed_families if family in refused]:
        yield f"{database.name} cannot be tested with {', '.join(excluded)}: leave it out of --nemesis"
    if "new-address" in test.needed_families and (problem := world.address_problem(database)):
        yield problem
    if BACKUP in families and not defines(Backups.of(database), "restore"):
        yield f"{database.name} does not say how to restore a backup: add a `sunder.Backups` to its class, or leave out backup"
    if MAINTENANCE in families and not list_targets(test):
        yield f"{database.name} declares no maintenance for these nodes: mark a method with `@sunder.maintenance`, or leave out maintenance"
    if MAINTENANCE in families and not declaration.knows_leader(database):
        for name in [name for name, each in declaration.list_maintenance(database).items() if each.target]:
            yield f"the maintenance operation {name} needs to know the leader: add a method `leader` to the client"
    if {BACKUP, "membership"} <= families and not declaration.can_rejoin(database):
        yield "a backup cannot be restored after spare nodes have joined: remove `backup` or `membership`"
    if world.finds_running_nodes(database) or not Deployment.of(database).isolated:
        for name in [family for family in test.families if family in CUSTOM_FAULTS]:
            if name == BACKUP:
                yield "sunder restores backups only on nodes that it starts: leave out backup"
            elif command_that_heals(name, Node("", "", 0)) is None:
                yield (
                    f"the fault {name} is ended by Python code, which cannot run if sunder is killed: "
                    "if the nodes were already running before the test, write `heal` as a shell command"
                )
    if world.nodes == 1 and families.intersection(select_families(lambda family: family.affects == "links")):
        yield "one node has no links that could fail: add nodes, or leave partition and network out of --nemesis"
    if "membership" in families and declaration.can_rejoin(database) and world.nodes == 1:
        yield "the only node cannot leave its cluster: add nodes, or leave membership out of --nemesis"
    if "membership" in families and not (
        declaration.can_rejoin(database) or world.spares or world.nodes > MEMBERS_MIN
    ):
        yield f"membership needs a node that can join or leave: add --set spares=1, or use more than {MEMBERS_MIN} nodes"
    if test.script is not None and test.creeping_rot:
        yield "the schedule in `faults` sets the time of every fault: leave creeping-rot out"
    if test.dense:
        yield from _of_dense_rounds(test)
    if test.plays and (reason := explain_no_plays(test) if test.dense else "they are dense rounds"):
        yield f"this run cannot have plays, because {reason}: {'leave them out' if test.dense else 'add --dense'}"
    if test.file_system not in RULES:
        yield f"there is no file system {test.file_system!r}: choose one of {', '.join(RULES)}"
    if test.creeping_rot and families != {"rot", "kill"}:
        yield "creeping-rot needs the faults rot and kill: add --nemesis rot,kill"


def explain_no_plays(test: Test) -> str:
    """Says why the rounds of a test cannot be plays, or returns ""."""
    if not test.periods_ns:
        return "the database has a leader, or orders all operations"
    if not {"get", "put", "delete"} <= {*test.workload.operations} or len(parts_of(test.workload)) > 1:
        return "they need the workload register"
    if test.database.client.load is not None:
        return "the client chooses its own operations with `load`"
    if test.outage_max_seconds:
        return "they send too few requests to measure outages"
    return "" if len(test.nodes) > 1 else "they need several nodes"


def _of_dense_rounds(test: Test) -> Iterator[str]:
    if test.rounds or not test.can_have_rounds:
        yield "--dense plans its own rounds: leave it out, or choose random faults with --set rounds=0"
    if test.outage_max_seconds or is_long(test):
        yield "--dense sends few requests between its faults: add --no-dense to soaks, and to runs with --outage-max"


def _of_limits(test: Test) -> Iterator[str]:
    database = test.database
    if test.reseed and test.reseed[-1][0] >= test.time_seconds:
        yield f"another seed has no effect from {test.time_seconds:g} s on, because clients stop then: choose an earlier time"
    for name in test.limits.by_resource():
        if name not in (*test.world.measures, "latency"):
            what = f"the {RESOURCES[name].title} of a node {test.world.where}"
            yield f"{what} cannot be measured: leave out the setting {name}_max, or use --world docker"
    if test.preload_mb and not all(hasattr(database.client, f) for f in REGISTER.methods):
        yield "the setting preload needs the methods `write(key, value)` and `read(key)`, which must handle text: add them to the client"
    if test.convergence_max_seconds and "convergence" not in Checks.of(database).guarantees_by_checker(
        test.workload
    ):
        yield f"the workload {test.workload.name} has no read with which replicas could be compared: leave out --convergence-max"
