"""What a database guarantees, in the form that checkers judge."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

import msgspec

from sunder.checkers.guarantees import (
    CONSISTENCY_LEVELS,
    SESSION_KINDS,
    CrashGuarantee,
    ExpectedExit,
)
from sunder.checkers.health.faults import CRASH_AT_POINT
from sunder.checkers.isolation_levels import LEVELS
from sunder.checkers.models import MODELS
from sunder.checkers.registers.overwrites import IN_REAL_TIME, IN_SESSIONS, UNORDERED
from sunder.checkers.registry import CHECKERS
from sunder.harness.common.errors import duration_seconds
from sunder.harness.core import declaration
from sunder.harness.core.client import has_method, takes
from sunder.harness.core.inspector import Inspector
from sunder.harness.core.parts import Diagnostics, Part, Replication, Tolerance
from sunder.harness.core.properties import properties_of
from sunder.nemeses.fault import FAMILIES, FAMILY
from sunder.workloads.several import Several, parts_of
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.core.database import Database

CHECKER_OF = {"register": "linearizability", "set": "set_full"}
"""The checker that judges the database's guarantee, for each workload where this is not the first checker."""

REGISTERS = ("register", "cas-register")

WHOLE_READS = ("get", "read", "txn", "balances")
"""The final reads that change nothing and return all data of a key. Only their answers can be compared."""

ONE_VALUE = ("causal", "sequential", "ordered-sequential", "regular", "linearizable")
"""The levels of registers that always hold a single value."""

REGISTER_LEVELS = ("no-lost-writes", "converges", "eventual", *SESSION_KINDS, "session", *ONE_VALUE)
"""What a register can guarantee (docs/guides/your-database.md)."""

SYNONYMS = {
    "convergence": "converges",
    "convergent": "converges",
    "eventually-consistent": "eventual",
    "sessions": "session",
    "session-guarantees": "session",
    "read-my-writes": "read-your-writes",
    "linearizability": "linearizable",
}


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
    if not workload.has_clients:
        return declared | of_nodes(database, test.families)
    always = {"availability": True, **of_nodes(database, test.families)}
    if Replication.of(database).read_every_node or not (
        test.world.simulated or Diagnostics.of(database).inspector is not Inspector
    ):
        always["formation"] = True
    if compares_digests(database):
        convergence = declared.get("convergence")  # a member may lag as long as the database guarantees
        lag = (
            cast("dict[str, Any]", convergence).get("seconds_max") if isinstance(convergence, dict) else None
        )
        always["digests"] = {"seconds_max": max(test.recovery_time_seconds, lag or 0)}
    return declared | {name: each for name, each in always.items() if not declared.get(name)}


def derive(database: Database, workload: Workload) -> dict[str, Any]:
    """Returns the guarantees that checkers judge. Raises ValueError if the guarantee for this workload is not valid."""
    if isinstance(workload, Several):
        several = [pair for part in workload.parts for pair in derive(database, part).items()]
        return (
            dict(several)
            | {checker: parameters for checker, parameters in several if parameters}
            | {"availability": True}
        )
    found: dict[str, Any] = {
        "availability": database.client.load is None or {"operations": _list_needed_operations(workload)},
        "formation": True,
        **of_nodes(database, database.test.families),
    }
    found |= _convergence(database, workload, guaranteed=Replication.of(database).replicas_agree)
    kinds: dict[str, dict[str, str]] = {}
    for name, each in properties_of(database.client).items():
        kinds.setdefault(each.kind, {})[name] = each.description
    if kinds:
        found["properties"] = kinds
    if (own := workload.declare(database, declaration.list_levels(database).get(workload.name))) is not None:
        return found | own
    if workload.name in MODELS:
        return found | {"linearizability": {"model": workload.name}}
    if workload.name in REGISTERS and not isinstance(
        declaration.list_levels(database).get(workload.name), dict | bool
    ):
        return found | _register(database, workload)
    checker = CHECKER_OF.get(workload.name, workload.checkers[0])
    found[checker] = _build_guarantee(database, workload, checker)
    if workload.name == "set" and declaration.list_levels(database).keys().isdisjoint({"set", "register"}):
        found["linearizability"] = True  # the whole set is one value in a register
    return found


def _list_needed_operations(workload: Workload) -> list[str]:
    """Returns the operations that a client's own `load` must choose. The final reads make up for the others."""
    optional = ("delete", "assign", "dequeue", "drain", workload.final_f)
    return [f for f in workload.operations if f not in optional]


def of_nodes(database: Database, families: Sequence[str]) -> dict[str, Any]:
    """Returns what every system guarantees about its processes and logs in a run with these faults."""
    own = [name for name in families if name in FAMILY and name not in FAMILIES]
    alike = {*families, *(CRASH_AT_POINT.values() if "point" in families else ())}
    parameters = CrashGuarantee(
        expected=tuple(each for each in Tolerance.of(database).expected_exits if each.fault in alike),
        stopping_faults=tuple(name for name in own if FAMILY[name].affects == "processes"),
    )
    return {"logs": True, "crashes": msgspec.to_builtins(parameters) or True}


def problem_of_exits(database: Database) -> str:
    """Says what is wrong with the exits that a user's class expects, or returns ""."""
    example = '`expected_exits=(sunder.ExpectedExit("disk-full", "No space left"),)`'
    try:
        checked = msgspec.convert(
            msgspec.to_builtins(Tolerance.of(database).expected_exits), tuple[ExpectedExit, ...]
        )
    except (msgspec.ValidationError, TypeError):
        checked = None
    if checked != Tolerance.of(database).expected_exits:
        needs = "a fault, a text of at least 4 characters, and at most 120 `after_seconds`"
        return f"each expected exit of {database.name} needs {needs}: write {example}"
    return ""


def compares_replicas(database: Database, workload: Workload) -> bool:
    """Whether all keys are read through every node after the heal, until the replicas agree."""
    parts = parts_of(workload) if Replication.of(database).read_every_node else ()
    return any(part.name not in MODELS and part.final_f in WHOLE_READS for part in parts)


def compares_digests(database: Database) -> bool:
    """Whether the members are compared by the client's method `digest` after the recovery."""
    return has_method(database.client, "digest") and database.test.world.nodes > 1


def _convergence(
    database: Database, workload: Workload, *, guaranteed: bool, seconds_max: float | None = None
) -> dict[str, Any]:
    """Returns the guarantee for `convergence`. Without a guarantee or a limit, differences are only measured."""
    seconds_max = database.test.convergence_max_seconds or seconds_max
    if not compares_replicas(database, workload):
        return {}
    limit = {"seconds_max": seconds_max} if seconds_max else {}
    return {"convergence": {"after": "replication", **limit} if guaranteed or limit else False}


def _register(database: Database, workload: Workload) -> dict[str, Any]:
    """Returns the guarantees of a register. Raises ValueError if its guarantee is not valid."""
    siblings = takes(database.client, "write", "context")
    given = declaration.list_levels(database).get(workload.name, "eventual" if siblings else "linearizable")
    levels, seconds_max = register_levels(given)
    if siblings and workload.name != "register":
        raise ValueError("`write` takes a context, so the database keeps siblings: use --workload register")
    if siblings and (single := [level for level in ONE_VALUE if level in levels]):
        raise ValueError(
            f"a {single[0]} register has one value, but `write` takes a context, so the database keeps siblings: "
            "guarantee `eventual`, and perhaps `session`"
        )
    converges = Replication.of(database).replicas_agree or bool(levels & {"converges", "eventual"})
    found = _convergence(database, workload, guaranteed=converges, seconds_max=seconds_max)
    if levels & {"regular", "linearizable"}:
        found["linearizability"] = "linearizable" in levels or {"consistency": "regular"}
    if levels & {"sequential", "ordered-sequential"}:
        found["sequential"] = "ordered-sequential" if "ordered-sequential" in levels else True
    if "causal" in levels:
        found["causal"] = True
    if kinds := [kind for kind in SESSION_KINDS if levels & {kind, "session"}]:
        found["sessions"] = {"kinds": kinds}
    if siblings:
        found |= {"lost_writes": "causal", "siblings": True} | ({"resurrection": True} if converges else {})
    elif levels & {"no-lost-writes", "ordered-sequential"}:
        found["lost_writes"] = IN_REAL_TIME
    elif "linearizability" not in found:
        found["lost_writes"] = UNORDERED if levels == {"converges"} else IN_SESSIONS
    return found


def register_levels(guarantee: Any) -> tuple[set[str], float | None]:
    """Returns the levels in the guarantee of a register, and its limit for the convergence time in seconds.

    Raises ValueError if the guarantee is not valid.

    >>> levels, seconds = register_levels("No lost writes, converges within 10 s")
    >>> sorted(levels), seconds
    (['converges', 'no-lost-writes'], 10.0)
    """
    parts = cast("list[Any]", guarantee) if isinstance(guarantee, list | tuple | set) else [guarantee]
    levels, seconds_max = set[str](), None
    for part in re.split(r",(?: *and\b)?|\band\b", ",".join(map(str, parts)).lower()):
        words, limited, time = part.partition("within")
        level = "-".join(re.findall(r"[^\s_-]+", words)).removesuffix("-consistency")
        level = SYNONYMS.get(level, level)
        if level not in REGISTER_LEVELS:
            raise ValueError(
                f"{part.strip()!r} is unknown; use one or more of {', '.join(REGISTER_LEVELS)}, "
                'as in "no lost writes, converges within 10 s"'
            )
        if limited:
            seconds_max = duration_seconds(re.sub(r"\s", "", re.sub(r"seconds?", "s", time)))
            if level not in ("converges", "eventual") or not 0 < seconds_max <= 86_400:
                raise ValueError(
                    f'{part.strip()!r} is no possible limit; write one as in "converges within 10 s"'
                )
        levels.add(level)
    return levels, seconds_max


def _build_guarantee(database: Database, workload: Workload, checker: str) -> Any:
    # If the user has declared no guarantee, reads of counters and banks may be stale, but one order of all operations
    # must explain all results.
    usual = "ordered-sequential" if checker in ("counter", "bank") else True
    given = declaration.list_levels(database).get(workload.name, usual)
    named: dict[str, Any] = {"linearizable": True, "fifo": {"order": "fifo"}}
    if CHECKERS[checker].levels[1:]:
        named |= {level: {"consistency": level} for level in CONSISTENCY_LEVELS}
    parameters = named.get(given, given) if isinstance(given, str) else given
    levels = {"transactions": tuple(LEVELS), "queue": ("fifo",)}.get(checker, ("linearizable",))
    if declaration.lacks_guarantee(database, workload.name):
        level = f'add `guarantees = {{"{workload.name}": LEVEL}}` to a class derived from sunder.Database'
        raise ValueError(f"{level}, with one of {', '.join(levels)}")
    if parameters is False:
        raise ValueError(
            f'False would judge nothing; to leave it out, add `checks = sunder.Checks(waived={{"{checker}": REASON}})`'
        )
    if isinstance(parameters, dict) and isinstance(usual, str):
        # Other parameters must not weaken the usual level.
        own: dict[str, Any] = {"consistency": usual} | cast("dict[str, Any]", parameters)
        # Before an eventual counter has converged, any read may miss acknowledged additions.
        parameters = (
            {"reads": "final"} | own if (checker, own["consistency"]) == ("counter", "eventual") else own
        )
    try:
        return msgspec.to_builtins(msgspec.convert(parameters, CHECKERS[checker].guarantee or Any))
    except msgspec.ValidationError:
        raise ValueError(
            f"{given!r} is unknown; use {', '.join(levels)}, or the parameters of the checker {checker} (see `sunder docs checkers`)"
        ) from None
