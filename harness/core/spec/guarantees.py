"""What a database guarantees, in the form that checkers judge."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.guarantees import CrashGuarantee, ExpectedExit
from sunder.harness.core.spec.client import has_method, takes
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.parts import Diagnostics, Part, Replication, Tolerance
from sunder.harness.core.spec.properties import properties_of
from sunder.history.values import as_mapping
from sunder.nemeses.fault import FAMILIES, FAMILY, Custom, list_similar_families
from sunder.workloads.several import Several, parts_of
from sunder.workloads.workload import Declaration, Workload

if TYPE_CHECKING:
    from sunder.harness.core.spec.database import Database

WHOLE_READS = ("get", "read", "txn", "balances")
"""The final reads that change nothing and return all data of a key. Only their answers can be compared."""

LIMITS = {"convergence": "seconds_max", "siblings": "siblings_max"}
"""The parameter of each checker that a workload may guarantee for its own keys only."""


class Checks(Part):
    """Which checkers judge the database, and which obligations do not count."""

    waived: Mapping[str, str] = {}
    """Obligations that shall not count, each with the reason. The console and the report list them."""

    def guarantees_by_checker(self, workload: Workload) -> dict[str, Any]:
        """Returns what each checker must judge (`sunder docs checkers`). By default, this follows from `guarantees`.

        Nodes, logs and availability are always judged.
        """
        return derive(self.database, workload)


def collect(database: Database, workload: Workload) -> dict[str, Any]:
    """Returns all guarantees of a run: those that the database declares, and those that only a waiver can remove."""
    declared, test = Checks.of(database).guarantees_by_checker(workload), database.test
    always = {"availability": True, **of_nodes(database, test.possible_families)}
    if Replication.of(database).read_every_node or not (
        test.world.simulated or Diagnostics.of(database).inspector is not Inspector
    ):
        always["formation"] = True
    if compares_digests(database):
        # A member may lag as long as the database guarantees.
        lag = as_mapping(declared.get("convergence")).get("seconds_max")
        always["digests"] = {"seconds_max": max(test.recovery_time_seconds, lag or 0)}
    if Tolerance.of(database).fails_over and (test.tests_failover or test.possible_families):
        load = as_mapping(declared.get("availability"))
        failover = {
            "failover_seconds_max": test.recovery_time_seconds if test.tests_failover else 0,
            "failover_if": [*test.half_alive_states],
        }
        declared = declared | {"availability": load | failover if test.tests_failover else failover | load}
    return declared | {name: each for name, each in always.items() if not declared.get(name)}


def derive(database: Database, workload: Workload) -> dict[str, Any]:
    """Returns the guarantees that checkers judge. Raises ValueError if the guarantee for this workload is not valid."""
    if isinstance(workload, Several):
        return _combine([derive(database, part) for part in workload.parts]) | {"availability": True}
    found: dict[str, Any] = {
        "availability": database.client.load is None or {"operations": _list_needed_operations(workload)},
        "formation": True,
        **of_nodes(database, database.test.possible_families),
    }
    declared = describe_to(workload, database)
    seconds_max = database.test.convergence_max_seconds
    if declared.compares_replicas:  # without a guarantee or a limit, differences are only measured
        found["convergence"] = bool(declared.replicas_agree or seconds_max) and {"after": "replication"}
    kinds: dict[str, dict[str, str]] = {}
    for name, each in properties_of(database.client).items():
        kinds.setdefault(each.kind, {})[name] = each.description
    if kinds:
        found["properties"] = kinds
    found |= workload.declare(declared)
    if seconds_max and isinstance(found.get("convergence"), dict):
        found["convergence"] = found["convergence"] | {"seconds_max": seconds_max}
    return found


def _combine(parts: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Returns the guarantees of workloads that run together. A checker judges the keys of all, so the widest limit holds."""
    pairs = [pair for part in parts for pair in part.items()]
    found = dict(pairs) | {checker: parameters for checker, parameters in pairs if parameters}
    for checker, name in LIMITS.items():
        limits = [as_mapping(own).get(name) for part in parts if (own := part.get(checker))]
        if any(limits) and isinstance(found[checker], dict):
            others = {key: value for key, value in found[checker].items() if key != name}
            found[checker] = others | ({} if None in limits else {name: max(filter(None, limits))}) or True
    return found


def describe_to(workload: Workload, database: Database) -> Declaration:
    """Returns what a workload needs to know about a database, to say what its checkers must judge."""
    return Declaration(
        client=database.client,
        nodes=database.test.world.nodes,
        levels=list_levels(database),
        keeps_siblings=takes(database.client, "write", "context"),
        replicas_agree=Replication.of(database).replicas_agree,
        compares_replicas=compares_replicas(database, workload),
        orders_by_clocks="clock" in Tolerance.of(database).excluded_faults,
    )


def list_levels(database: Database | type[Database]) -> Mapping[str, Any]:
    """Returns the guaranteed level for each workload. Those of the client take precedence."""
    return {**database.guarantees, **database.client.guarantees}


def _list_needed_operations(workload: Workload) -> list[str]:
    """Returns the operations that a client's own `load` must choose.

    It may leave out the others, because the final reads cover them.
    """
    optional = ("delete", "assign", "dequeue", "drain", workload.final_f)
    return [f for f in workload.operations if f not in optional]


def of_nodes(database: Database, families: Sequence[str]) -> dict[str, Any]:
    """Returns what every system guarantees about its processes and logs in a run with these faults."""
    own = [name for name in families if name in FAMILY and name not in FAMILIES]
    parameters = CrashGuarantee(
        expected=list_expected_exits(database, families),
        stopping_faults=tuple(name for name in own if FAMILY[name].affects == "processes"),
    )
    return {"logs": True, "crashes": msgspec.to_builtins(parameters) or True}


def list_expected_exits(database: Database, families: Sequence[str]) -> tuple[ExpectedExit, ...]:
    """Returns the exits that a database expects under these faults, or under others that end a process in the same way."""
    alike = {*families}
    for family in filter(None, map(FAMILY.get, families)):
        alike |= {each.ends_like for each in family.faults}
        if not family.faults:
            alike |= list_similar_families(Custom, family.name, family.harm)
    return tuple(each for each in Tolerance.of(database).expected_exits if each.fault in alike)


def problem_of_exits(database: Database) -> str:
    """Says what is wrong with the exits that a user's class expects, or returns ""."""
    example = '`expected_exits=(sunder.ExpectedExit("disk-full", "No space left"),)`'
    try:
        checked = msgspec.convert(
            msgspec.to_builtins(Tolerance.of(database).expected_exits), tuple[ExpectedExit, ...]
        )
    except msgspec.ValidationError, TypeError:
        checked = None
    if checked != Tolerance.of(database).expected_exits:
        needs = "a fault, a text of at least 4 characters, and at most 120 `after_seconds`"
        return f"each expected exit of {database.name} needs {needs}: write {example}"
    return ""


def compares_replicas(database: Database, workload: Workload) -> bool:
    """Whether all keys are read through every node after the heal, until the replicas agree."""
    parts = parts_of(workload) if Replication.of(database).read_every_node else ()
    return any(not part.has_model and part.final_f in WHOLE_READS for part in parts)


def compares_digests(database: Database) -> bool:
    """Whether the members are compared by the client's method `digest` after the recovery."""
    return has_method(database.client, "digest") and database.test.world.nodes > 1
