"""All checkers by name."""

import re
from collections.abc import Iterable
from typing import Any, cast

import msgspec

from sunder.checkers.verdict import Checker, make_plain_checker
from sunder.registry import Registry

BUILT_IN = """
    dynamo.lost_writes dynamo.durability dynamo.restarts collections.set_full collections.cart
    dynamo.siblings dynamo.resurrection dynamo.replicas dynamo.copies dynamo.convergence
    registers.sessions registers.causal registers.sequential registers.linearizability
    collections.counter transactions.isolation:transactions transactions.bank
    collections.queue collections.partitioned_log registers.watch registers.lock transactions.write_skew
    collections.unique_ids dynamo.invariants health.availability health.outages registers.staleness health.logs
    health.crashes health.properties health.formation health.digests health.preload health.resources health.faults
    health.restore health.concerns
""".split()  # noqa: SIM905  easier to read than a line for each
"""The modules of the built-in checkers. For example, `set_full` has the class `SetFull`. Worse anomalies come first."""


def _locate(entry: str) -> tuple[str, str]:
    """Returns the name and the place of a built-in checker. The name is that of the module, unless it follows a colon."""
    name = re.split("[.:]", entry)[-1]
    return name, f"sunder.checkers.{entry.partition(':')[0]}:{name.title().replace('_', '')}"


CHECKERS = Registry[type[Checker]]("checker", dict(map(_locate, BUILT_IN)))
"""All checkers by name, as in `sunder check --checkers NAME`."""


def find_checker(name: str) -> type[Checker]:
    """Returns a checker's class, to read its attributes. If its plugin is not loaded, returns a class with the defaults."""
    return CHECKERS.get(name) or make_plain_checker(name)


def also_read(checkers: Iterable[str]) -> set[str]:
    """Returns the guarantees that these checkers read in addition to their own."""
    return {name for checker in checkers for name in find_checker(checker).also_reads}


def explain_malformed(checker: str, guarantee: Any) -> str:
    """Says what is wrong with a guarantee for this checker, or returns ""."""
    try:
        msgspec.convert(guarantee, find_checker(checker).guarantee or Any)
    except msgspec.ValidationError as problem:
        message = str(problem).replace("`", "").replace(" - at $", " at ")
        shown = msgspec.json.encode(guarantee).decode()[:60]
        return f"the header declares {checker} as {shown}, which is not valid: {message}"
    return ""


def read_level(checker: str, level: Any) -> Any:
    """Returns a checker's guarantee for an entry of `Database.guarantees`: the name of a level, parameters, or None.

    Raises ValueError if the entry is not valid.

    >>> read_level("counter", "eventual")["reads"], read_level("queue", "fifo")["order"], read_level("lock", None)
    ('final', 'fifo', True)
    """
    kind = CHECKERS[checker]
    consistent = {name: {"consistency": name} for name in kind.levels} if kind.levels[1:] else {}
    named: dict[str, Any] = {"linearizable": True, **consistent, **kind.other_levels}
    chosen = kind.usual_level if level is None else level
    parameters: Any = named.get(chosen, chosen) if isinstance(chosen, str) else chosen
    if parameters is False:
        raise ValueError(
            f'False would judge nothing; to leave it out, add `checks = sunder.Checks(waived={{"{checker}": REASON}})`'
        )
    # Parameters must not weaken the usual level.
    if isinstance(parameters, dict) and isinstance(kind.usual_level, str):
        own = cast("dict[str, Any]", parameters)
        name = str(own.get("consistency", kind.usual_level))
        parameters = {**named[name], **own} if name in consistent else own
    try:
        return msgspec.to_builtins(msgspec.convert(parameters, kind.guarantee or Any))
    except msgspec.ValidationError:
        known = f"{list_level_names(checker)}, or the parameters of the checker {checker}"
        raise ValueError(f"{chosen!r} is unknown; use {known} (see `sunder docs checkers`)") from None


def list_level_names(checker: str) -> str:
    """Returns the levels that `read_level` knows for a checker, as text."""
    kind = CHECKERS[checker]
    return ", ".join(dict.fromkeys((*kind.levels, *kind.other_levels))) or "linearizable"
