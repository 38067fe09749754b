"""What a user's database promises, in the form that checkers judge."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

import msgspec

from sunder.checkers.faults import BACKUP
from sunder.checkers.guarantees import (
    CONSISTENCY_LEVELS,
    HAVE_CONSISTENCY,
    SESSION_KINDS,
    TERMS,
    CrashGuarantee,
    ExpectedExit,
)
from sunder.checkers.models import MODELS
from sunder.checkers.overwrites import IN_REAL_TIME, IN_SESSIONS, UNORDERED
from sunder.checkers.transactions.levels import LEVELS
from sunder.harness.config.problems import duration_seconds
from sunder.harness.systems.driver import takes_context
from sunder.harness.systems.properties import properties_of
from sunder.harness.systems.system import System as AnySystem
from sunder.nemeses.fault import FAMILIES, FAMILY
from sunder.workloads import WORKLOADS
from sunder.workloads.several import Several
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.systems.custom import System

PROMISED = {"register": "linearizability", "set": "set_full"}
"""The checker that judges the database's promise, for each workload where this is not the first checker."""

REGISTERS = ("register", "cas-register")

ONE_VALUE = ("causal", "sequential", "ordered-sequential", "regular", "linearizable")
"""The levels of registers that always hold a single value."""

REGISTER_LEVELS = ("no-lost-writes", "converges", "eventual", *SESSION_KINDS, "session", *ONE_VALUE)
"""What a register can promise (docs/your-database.md)."""

SYNONYMS = {
    "convergence": "converges",
    "convergent": "converges",
    "eventually-consistent": "eventual",
    "sessions": "session",
    "session-guarantees": "session",
    "read-my-writes": "read-your-writes",
    "linearizability": "linearizable",
}


def of(system: System) -> dict[str, Any]:
    """Returns the promises that checkers judge. Raises ValueError if the promise for this workload is not valid."""
    workload = WORKLOADS[system.settings.workload]
    if isinstance(workload, Several):
        several = [pair for part in workload.parts for pair in of(system.only(part.name)).items()]
        return (
            dict(several) | {checker: terms for checker, terms in several if terms} | {"availability": True}
        )
    found: dict[str, Any] = {
        "availability": system.client_type().load is None or {"operations": _needed(workload)},
        "formation": True,
        **of_nodes(system, system.settings.families),
    }
    found |= _convergence(system, promised=system.replicas_agree)
    kinds: dict[str, dict[str, str]] = {}
    for name, each in properties_of(system.client_type()).items():
        kinds.setdefault(each.kind, {})[name] = each.sentence
    if kinds:
        found["properties"] = kinds
    if workload.name in MODELS:
        return found | {"linearizability": {"model": workload.name}}
    if workload.name in REGISTERS and not isinstance(system.promised().get(workload.name), dict | bool):
        return found | _register(system)
    checker = PROMISED.get(workload.name, workload.checkers[0])
    found[checker] = _terms(system, checker)
    if workload.name == "set" and system.promised().keys().isdisjoint({"set", "register"}):
        found["linearizability"] = True  # the whole set is one value in a register
    return found


def _needed(workload: Workload) -> list[str]:
    """Returns the operations that a client's own `load` must choose. The final reads make up for the others."""
    optional = ("delete", "assign", "dequeue", "drain", workload.final_f)
    return [f for f in workload.operations if f not in optional]


def of_nodes(system: AnySystem, families: Sequence[str]) -> dict[str, Any]:
    """Returns what every system promises about its processes and logs in a run with these faults."""
    own = [name for name in families if name in FAMILY and name not in FAMILIES]
    terms = CrashGuarantee(
        expected=tuple(each for each in system.expected_exits if each.fault in families),
        stopping_faults=tuple(name for name in own if FAMILY[name].affects == "processes"),
    )
    return {"logs": True, "crashes": msgspec.to_builtins(terms) or True}


def problem_of_exits(system: System) -> str:
    """Says what is wrong with the exits that a user's class expects, or returns ""."""
    example = '`expected_exits = (sunder.ExpectedExit("disk-full", "No space left"),)`'
    if hasattr(system, "exits_by_design"):
        return f"`exits_by_design` no longer excuses exits: name the fault and the log's text in {system.name}, such as {example}"
    try:
        checked = msgspec.convert(msgspec.to_builtins(system.expected_exits), tuple[ExpectedExit, ...])
    except (msgspec.ValidationError, TypeError):
        checked = None
    if checked != system.expected_exits:
        needs = "a fault, a text of at least 4 characters, and at most 120 `after_seconds`"
        return f"each expected exit of {system.name} needs {needs}: write {example}"
    return ""


def needs_short_lived_keys(system: System) -> bool:
    """Whether the final reads must show lost writes of registers, although they show only the last write of each key.

    This includes runs with backups, because clients overwrite the keys that a restore has lost.
    """
    if {*system.settings.workload.split(",")}.isdisjoint(REGISTERS):
        return False
    return BACKUP in system.settings.families or "lost_writes" in (
        *of(system),
        *(system.settings.checkers or ()),
    )


def _convergence(system: System, *, promised: bool, seconds_max: float | None = None) -> dict[str, Any]:
    """Returns the guarantee for `convergence`. Without a promise or a limit, differences are only measured."""
    seconds_max = system.settings.convergence_max_seconds or seconds_max
    if not system.compares_replicas:
        return {}
    limit = {"seconds_max": seconds_max} if seconds_max else {}
    return {"convergence": {"after": "replication", **limit} if promised or limit else False}


def _register(system: System) -> dict[str, Any]:
    """Returns the guarantees of a register. Raises ValueError if its promise is not valid."""
    siblings = takes_context(system.client_type(), "write")
    given = system.promised().get(system.settings.workload, "eventual" if siblings else "linearizable")
    levels, seconds_max = register_levels(given)
    if siblings and system.settings.workload != "register":
        raise ValueError("`write` takes a context, so the database keeps siblings: use --workload register")
    if siblings and (single := [level for level in ONE_VALUE if level in levels]):
        raise ValueError(
            f"a {single[0]} register has one value, but `write` takes a context, so the database keeps siblings: "
            "promise `eventual`, and perhaps `session`"
        )
    converges = system.replicas_agree or bool(levels & {"converges", "eventual"})
    found = _convergence(system, promised=converges, seconds_max=seconds_max)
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


def register_levels(promise: Any) -> tuple[set[str], float | None]:
    """Returns the levels in the promise of a register, and its limit for the convergence time in seconds.

    Raises ValueError if the promise is not valid.

    >>> levels, seconds = register_levels("No lost writes, converges within 10 s")
    >>> sorted(levels), seconds
    (['converges', 'no-lost-writes'], 10.0)
    """
    parts = cast("list[Any]", promise) if isinstance(promise, list | tuple | set) else [promise]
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


def _terms(system: System, checker: str) -> Any:
    # If the user has declared no promise, reads of counters and banks may be stale, but one order of all operations
    # must explain all results.
    usual = "ordered-sequential" if checker in ("counter", "bank") else True
    given = system.promised().get(system.settings.workload, usual)
    named: dict[str, Any] = {"linearizable": True, "fifo": {"order": "fifo"}}
    if checker in HAVE_CONSISTENCY:
        named |= {level: {"consistency": level} for level in CONSISTENCY_LEVELS}
    terms = named.get(given, given) if isinstance(given, str) else given
    levels = {"transactions": tuple(LEVELS), "queue": ("fifo",)}.get(checker, ("linearizable",))
    if system.lacks_promise(system.settings.workload):
        level = (
            f'add `promises = {{"{system.settings.workload}": LEVEL}}` to a class derived from sunder.System'
        )
        raise ValueError(f"{level}, with one of {', '.join(levels)}")
    if terms is False:
        raise ValueError(
            f'False would judge nothing; to leave it out, add `waived = {{"{checker}": REASON}}`'
        )
    if isinstance(terms, dict) and isinstance(usual, str):
        # Other terms must not weaken the usual level.
        own: dict[str, Any] = {"consistency": usual} | cast("dict[str, Any]", terms)
        # Before an eventual counter has converged, any read may miss acknowledged additions.
        terms = {"reads": "final"} | own if (checker, own["consistency"]) == ("counter", "eventual") else own
    try:
        return msgspec.to_builtins(msgspec.convert(terms, TERMS[checker]))
    except msgspec.ValidationError:
        raise ValueError(
            f"{given!r} is unknown; use {', '.join(levels)}, or the terms of the checker {checker} (see `sunder docs checkers`)"
        ) from None
