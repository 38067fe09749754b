"""What sunder derives from the class of a database: its options, its workloads, and the faults that it allows."""

from contextlib import suppress
from inspect import getattr_static

from sunder.checkers.registry import find_checker
from sunder.harness.core.spec.client import has_leader, has_method, takes
from sunder.harness.core.spec.database import Database, defines
from sunder.harness.core.spec.guarantees import Checks, list_levels
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.maintenance import Operation, find_operations
from sunder.harness.core.spec.parts import Diagnostics, Membership, Replication, Timing, Tolerance
from sunder.nemeses.fault import DESTRUCTIVE, FAMILIES, FAMILY
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import METHODS
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.registers import register_levels
from sunder.workloads.workload import KEYWORDS, Requests, Workload

Declared = Database | type[Database]

PERIODS = {
    "repair_seconds": "the time between repairs",
    "hint_window_seconds": "the hint window",
    "grace_seconds": "the grace period",
}
"""The fields of `Timing` after which a store without a leader acts by itself, each in words."""

LEADERLESS_WORKLOADS = ("deletes", "sessions")
"""The workloads that test how replicas reconcile. With a leader, `register` finds the same bugs."""

SIBLING_WORKLOADS = ("cart", "set")
"""The workloads that merge siblings. They store text, which a client for `register` need not handle (text_trial.py)."""


def summarize(kind: type[Database]) -> str:
    """Returns one line for `sunder run --list`."""
    return (kind.__doc__ or kind.__name__).strip().splitlines()[0]


def list_workloads(database: Declared) -> tuple[str, ...]:
    """Returns the workloads of `sunder try` and of the default campaign, the default first."""
    return (*_list_basic_workloads(database), *list_optional_workloads(database))


def _list_basic_workloads(database: Declared) -> tuple[str, ...]:
    client = database.client
    if client.workloads:
        return client.workloads
    found = [
        name
        for name, workload in WORKLOADS.items()
        if workload.accepts(client) and name not in ("cart", *LEADERLESS_WORKLOADS)
    ]
    return tuple(sorted(found, key=lambda name: (lacks_guarantee(database, name), -WORKLOADS[name].priority)))


def list_optional_workloads(database: Declared) -> tuple[str, ...]:
    """Returns the further workloads of a store without a leader, or with siblings.

    Their users have not asked for them. So it is no error if the guarantee is too weak for one, or if the database cannot
    store its values.
    """
    client, basic = database.client, _list_basic_workloads(database)
    # A `load`, or a method that chooses the checkers, was written for certain workloads.
    is_tailored = client.load is not None or defines(Checks.of(database), "guarantees_by_checker")
    if client.workloads or is_tailored or "register" not in basic:
        return ()
    has_siblings = takes(client, "write", "context")
    found = [name for name in LEADERLESS_WORKLOADS if WORKLOADS[name].accepts(client)]
    if has_siblings:
        return (*found, *(name for name in SIBLING_WORKLOADS if name not in basic))
    return tuple(found) if is_leaderless(database) else ()


def can_run(database: Declared, workload: Workload) -> bool:
    """Whether a user may choose this workload."""
    client = database.client
    if takes(client, "write", "context") and not isinstance(workload, PassThrough):
        return True  # contexts take the place of `cas`
    return workload.name in client.workloads if client.workloads else workload.accepts(client)


def describe_requests(database: Database) -> Requests:
    """Returns what the client can send to single keys, and the checkers can judge."""
    client, contexts = database.client, takes(database.client, "write", "context")
    is_inspected = Diagnostics.of(database).inspector is not Inspector
    is_built_in = is_inspected and not Replication.of(database).read_every_node
    # The checkers of plain registers know no values that expire.
    keywords = {
        f: tuple(
            name
            for name in names
            if takes(client, METHODS.get(f, f), name) and (contexts or name != "ttl_seconds")
        )
        for f, names in KEYWORDS.items()
    }
    sessions = list_levels(database).get("sessions")
    return Requests(
        contexts=contexts,
        # Without a context, a delete would also remove siblings that its client has not read.
        deletes=has_method(client, "delete") and takes(client, "delete", "context") == contexts,
        keywords=keywords,
        weak_quorums=is_built_in or (contexts and isinstance(sessions, dict) and "n" in sessions),
        # Clients of the built-in store keep their keys, and get the values with every answer, so they nearly always know some.
        reads_for_context=not is_built_in,
    )


def list_maintenance(database: Declared) -> dict[str, Operation]:
    """Returns the maintenance operations of the database and of its client, by name."""
    kind = database if isinstance(database, type) else type(database)
    return find_operations(kind, of_client=False) | find_operations(database.client, of_client=True)


def lacks_guarantee(database: Declared, workload: str) -> bool:
    """Whether the class must name an isolation level before this workload can be judged."""
    return (
        workload not in list_levels(database)
        and find_checker(WORKLOADS[workload].checkers[0]).usual_level is None
    )


def knows_leader(database: Declared) -> bool:
    """Whether the database can say which node leads."""
    return defines(Replication.of(database), "find_leader") or has_leader(database.client)


def is_leaderless(database: Declared) -> bool:
    """Whether any replica may coordinate a write, as in Dynamo.

    A database that orders all operations has a leader even if it cannot name it, unless it declares periods of repair.
    """
    if knows_leader(database):
        return False
    # A period may follow an option, and then has no value in the class.
    has_periods = any(getattr_static(Timing.of(database), each) for each in PERIODS)
    if has_periods or takes(database.client, "write", "context"):
        return True
    with suppress(ValueError):  # the test reports a wrong guarantee
        levels, _, _ = register_levels(list_levels(database).get("register", "linearizable"))
        return levels.isdisjoint(("linearizable", "sequential", "ordered-sequential"))
    return False


def can_rejoin(database: Declared) -> bool:
    """Whether a node that has left the cluster can join it again."""
    return defines(Membership.of(database), "join")


def find_replacement_family(database: Database) -> str:
    """Returns the family of faults that can give a node an empty disk without harm to the guarantees, or ""."""
    refused = list_refused_faults(database)
    if Replication.of(database).copies_min < 2:
        return ""
    if can_rejoin(database) and "membership" not in refused:
        return "membership"
    # A database that computes its own guarantees may claim more in a run that has not asked for wipes, so do not wipe
    # it.
    return "" if "wipe" in refused or defines(Checks.of(database), "guarantees_by_checker") else "wipe"


def list_refused_faults(database: Declared) -> dict[str, str]:
    """Returns the families of faults with which the database cannot be tested, each with the reason."""
    tolerance = Tolerance.of(database)
    # A database that does not survive a kill does not survive the crashes that end a process in the same way.
    excluded, alike = tolerance.excluded_faults, {name: FAMILY[name].faults[0].ends_like for name in FAMILIES}
    changes = can_rejoin(database) or defines(Membership.of(database), "change_members")
    damage = (
        f"a damaged disk may lose acknowledged data; if {database.name} prevents this, "
        "name the fault in `sunder.Tolerance(survives=...)`"
    )
    refused = {
        **({} if changes else {"membership": "it has no `sunder.Membership` with `leave` and `join`"}),
        **dict.fromkeys(DESTRUCTIVE, damage),
        **{name: excluded[like] for name, like in alike.items() if like in excluded},
        **excluded,
    }
    return {family: why for family, why in refused.items() if family not in tolerance.survives}
