"""What sunder derives from the class of a database: its options, its workloads, and the faults that it allows."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeAlias

from sunder.checkers.registry import find_checker
from sunder.harness.common.options import Option
from sunder.harness.core.spec.client import Client, has_leader
from sunder.harness.core.spec.maintenance import Operation, find_operations
from sunder.harness.core.spec.parts import RELEASE_OPTIONS, Choices, Membership, Replication, Tolerance
from sunder.workloads import WORKLOADS

if TYPE_CHECKING:
    from sunder.harness.core.spec.database import Database
    from sunder.harness.core.spec.test import Test

Declared: TypeAlias = "Database | type[Database]"

DAMAGES = ("wipe", "rollback", "rot", "fsync")
"""The fault families that destroy synced data. Most databases need an operator to repair such damage."""

DIRECTORY = "/var/lib/sunder"
"""The default data directory. In containers it is in memory."""


def bind(database: Database, test: Test) -> Database:
    """Returns a new copy of a database for a test, so that no state is left from an earlier run."""
    unbound: Database = vars(database).get("_unbound", database)
    bound = copy(unbound)
    vars(bound).update(test=test, _unbound=unbound)
    return bound


def defines(thing: object, method: str) -> bool:
    """Whether a database or a part, or its class, has replaced the default of a method."""
    kind = thing if isinstance(thing, type) else type(thing)
    owners = [each for each in kind.__mro__ if method in vars(each)]
    return len(owners) > 1 or (thing is not kind and method in vars(thing))


def summarize(kind: type[Database]) -> str:
    """Returns one line for `sunder run --list`."""
    return (kind.__doc__ or kind.__name__).strip().splitlines()[0]


def has_program(database: Declared) -> bool:
    """Whether the class says which program its nodes run."""
    return bool(database.packages) or defines(database, "command")


def list_options(kind: type[Database]) -> Mapping[str, Option]:
    """Returns the options that users can choose, by name: those of the class, and those of its client."""
    choices = Choices.of(kind)
    releases = {} if kind.image or kind.compose else RELEASE_OPTIONS
    return choices.complete or {**releases, **choices.declared, **kind.client.options}


def list_client_options(database: Database) -> dict[str, Any]:
    """Returns the chosen options, except those of the database that would replace a method of the client."""
    client, chosen = type(database).client, Choices.of(database).chosen
    methods = {name for name in chosen if hasattr(Client, name) or callable(getattr(client, name, None))}
    return {name: value for name, value in chosen.items() if name in client.options or name not in methods}


def list_workloads(database: Declared) -> tuple[str, ...]:
    """Returns the workloads that the database can run, the default first."""
    client = database.client
    if client.workloads:
        return client.workloads
    found = [name for name, workload in WORKLOADS.items() if workload.accepts(client)]
    found.sort(key=lambda name: (lacks_guarantee(database, name), -WORKLOADS[name].priority))
    return tuple(found)


def list_maintenance(database: Declared) -> dict[str, Operation]:
    """Returns the maintenance operations of the database and of its client, by name."""
    kind = database if isinstance(database, type) else type(database)
    return find_operations(kind, of_client=False) | find_operations(database.client, of_client=True)


def list_levels(database: Declared) -> Mapping[str, Any]:
    """Returns the guaranteed level for each workload. Those of the client take precedence."""
    return {**database.guarantees, **database.client.guarantees}


def lacks_guarantee(database: Declared, workload: str) -> bool:
    """Whether the class must name an isolation level before this workload can be judged."""
    return (
        workload not in list_levels(database)
        and find_checker(WORKLOADS[workload].checkers[0]).usual_level is None
    )


def knows_leader(database: Declared) -> bool:
    """Whether the database can say which node leads."""
    return defines(Replication.of(database), "find_leader") or has_leader(database.client)


def can_rejoin(database: Declared) -> bool:
    """Whether a node that has left the cluster can join it again."""
    return defines(Membership.of(database), "join")


def list_refused_faults(database: Declared) -> dict[str, str]:
    """Returns the families of faults with which the database cannot be tested, each with the reason."""
    tolerance = Tolerance.of(database)
    changes = can_rejoin(database) or defines(Membership.of(database), "change_members")
    damage = (
        f"a damaged disk may lose acknowledged data; if {database.name} prevents this, "
        "name the fault in `sunder.Tolerance(survives=...)`"
    )
    refused = {
        **({} if changes else {"membership": "it has no `sunder.Membership` with `leave` and `join`"}),
        **dict.fromkeys(DAMAGES, damage),
        **tolerance.excluded_faults,
    }
    return {family: why for family, why in refused.items() if family not in tolerance.survives}


def own_classes(module: ModuleType, base: type[Any]) -> list[type[Any]]:
    """Returns the classes in a module that derive from `base`, except imported ones."""
    return [
        each
        for each in vars(module).values()
        if isinstance(each, type) and base in each.__mro__ and each.__module__ == module.__name__
    ]
