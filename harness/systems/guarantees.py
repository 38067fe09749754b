"""What a user's database promises, in the form that checkers judge."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.guarantees import CONSISTENCY_LEVELS, HAVE_CONSISTENCY, TERMS
from sunder.checkers.models import MODELS
from sunder.checkers.transactions.levels import LEVELS
from sunder.harness.systems.properties import properties_of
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
    found: dict[str, Any] = {"availability": True, "formation": True}
    if not system.exits_by_design:
        found["crashes"] = True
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
