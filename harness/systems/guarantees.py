"""What a user's database promises, in the form that checkers judge."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.guarantees import (
    CONSISTENCY_LEVELS,
    HAVE_CONSISTENCY,
    TERMS,
    CrashGuarantee,
    ExpectedExit,
)
from sunder.checkers.models import MODELS
from sunder.checkers.transactions.levels import LEVELS
from sunder.harness.systems.properties import properties_of
from sunder.harness.systems.system import System as AnySystem
from sunder.nemeses.fault import FAMILIES, FAMILY
from sunder.workloads import WORKLOADS
from sunder.workloads.several import Several

if TYPE_CHECKING:
    from sunder.harness.systems.custom import System

PROMISED = {"register": "linearizability", "set": "set_full"}
"""The checker that judges the database's promise, for each workload where this is not the first checker."""


def of(system: System) -> dict[str, Any]:
    """Returns the promises that checkers judge. Raises ValueError if the promise for this workload is not valid."""
    workload = WORKLOADS[system.settings.workload]
    if isinstance(workload, Several):
        several = [of(system.only(part.name)) for part in workload.parts]
        return {checker: terms for each in several for checker, terms in each.items()}
    found: dict[str, Any] = {"availability": True, **of_nodes(system, system.settings.families)}
    if system.compares_replicas:  # without the promise, differences are only measured
        found["convergence"] = {"after": "replication"} if system.replicas_agree else False
    kinds: dict[str, dict[str, str]] = {}
    for name, each in properties_of(system.client_type()).items():
        kinds.setdefault(each.kind, {})[name] = each.sentence
    if kinds:
        found["properties"] = kinds
    if workload.name in MODELS:
        return found | {"linearizability": {"model": workload.name}}
    checker = PROMISED.get(workload.name, workload.checkers[0])
    found[checker] = _terms(system, checker)
    if workload.name == "set" and system.promises.keys().isdisjoint({"set", "register"}):
        found["linearizability"] = True  # the whole set is one value in a register
    return found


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


def _terms(system: System, checker: str) -> Any:
    # If the user has declared no promise, reads of counters and banks may be stale, but one order of all operations
    # must explain all results.
    usual = "ordered-sequential" if checker in ("counter", "bank") else True
    given = system.promises.get(system.settings.workload, usual)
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
    try:
        return msgspec.to_builtins(msgspec.convert(terms, TERMS[checker]))
    except msgspec.ValidationError:
        raise ValueError(
            f"{given!r} is unknown; use {', '.join(levels)}, or the terms of the checker {checker} (see `sunder docs checkers`)"
        ) from None
