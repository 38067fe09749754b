"""All checkers by name."""

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from sunder.checkers.verdict import Checker
from sunder.registry import Registry

BUILT_IN = """
    registers.lost_writes dynamo.siblings registers.resurrection dynamo.convergence dynamo.durability
    registers.sessions registers.causal registers.sequential registers.linearizability
    collections.set_full collections.cart collections.counter transactions.isolation:transactions transactions.bank
    collections.queue collections.partitioned_log registers.watch registers.lock transactions.write_skew
    collections.unique_ids dynamo.invariants health.availability health.outages registers.staleness health.logs
    health.crashes health.properties health.formation health.digests health.preload health.resources health.faults
    health.restore
""".split()  # noqa: SIM905  easier to read than a line for each
"""The modules of the built-in checkers. For example, `set_full` has the class `SetFull`. Worse anomalies come first."""


def _locate(entry: str) -> tuple[str, str]:
    """Returns the name and the place of a built-in checker. The name is that of the module, unless it follows a colon."""
    name = re.split("[.:]", entry)[-1]
    return name, f"sunder.checkers.{entry.partition(':')[0]}:{name.title().replace('_', '')}"


CHECKERS = Registry[type[Checker]]("checker", dict(map(_locate, BUILT_IN)))
"""All checkers by name, as in `sunder check --checkers NAME`."""


def find_checker(name: str) -> type[Checker]:
    """Returns a checker for its traits. If it is in a plugin that is not loaded, returns one with the default traits."""
    return CHECKERS.get(name) or type("Missing", (Checker,), {"name": name})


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
