"""Reads what the attribute `load` of a client says about the order and the shares of operations."""

from collections.abc import Callable, Iterable
from itertools import accumulate, islice
from typing import Any, NamedTuple, cast

import msgspec

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.core.spec.client import Client, describe
from sunder.history.generator import (
    MS,
    SECOND,
    Ask,
    Context,
    Generator,
    Pending,
    choose_operations,
    draws,
    sequence,
)
from sunder.workloads.connection import METHODS
from sunder.workloads.workload import Options, Workload

SAMPLE = 200
"""sunder generates this many operations to find out which kinds of operations a workload has."""

REST_NS = 10 * MS
"""The time until `load` is called again after it has returned None."""


class Now(NamedTuple):
    """The state of a run, which a client's method `load` receives."""

    seconds: float
    """The time since the clients started."""
    faults: frozenset[str]
    """The families of the active faults, such as `partition`."""
    number: int
    """The number of operations so far."""


def shape_load(
    workload: Workload, options: Options, client: Client, faults: Callable[[], Iterable[str]]
) -> Generator:
    """Returns the generator of a workload, with the operations that the client's `load` asks for.

    `faults` returns the families of the active faults. Raises UsageError if `load` asks for an unknown operation.
    """
    generator, load = workload.generator(options), client.load
    if load is None:
        return generator
    asked = {ask.f for ask in islice(sequence(workload.generator(options), draws(0)), SAMPLE)}
    known = {METHODS.get(f, f): f for f in asked} | {f: f for f in asked}

    def resolve_name(name: Any) -> str:
        if name not in known:
            raise refuse_unknown(f"operation of {workload.name} in `load`", name, known)
        return known[name]

    def choose(ctx: Context, number: int) -> str | Ask | Pending:
        now = Now(ctx.time / SECOND, frozenset(faults()), number)
        try:
            found = load(now) if callable(load) else load
            if isinstance(found, dict):
                found = _draw_name(cast("dict[str, int]", found), ctx.draw("load", number))
        except Exception as problem:
            raise UsageError(f"`load` cannot work: {describe(problem)}") from problem
        if found is None:
            return Pending(ctx.time + REST_NS, steady=True)
        if isinstance(found, str):
            return resolve_name(found)
        operation = list(cast("tuple[Any, ...]", found)) if isinstance(found, tuple) else []
        if len(operation) not in (2, 3):
            raise UsageError(
                f"`load` returned {found!r}, but should return the name of an operation, a dict with shares such as "
                '{"read": 3, "write": 1}, an operation such as ("write", "k1", 5), or None to wait'
            )
        return Ask(resolve_name(operation[0]), *operation[1:])

    if isinstance(load, dict):
        for name in cast("dict[str, int]", load):
            resolve_name(name)
    return choose_operations(generator, choose, _expecting)


def _expecting(ask: Ask, write: Ask | None) -> Ask:
    """Lets a compare-and-set expect the value of the write before it. Otherwise, most of them could never succeed."""
    match ask, write:
        case Ask(f="cas", value=[_, new]), Ask(f="cas", value=[_, latest]) | Ask(value=latest):
            return msgspec.structs.replace(ask, value=[latest, new])
        case _:
            return ask


def _draw_name(shares: dict[str, int], bits: int) -> str | None:
    """Chooses a name with a probability in proportion to its share. Returns None if there are no shares."""
    total = sum(shares.values())
    if not total:
        return None
    at = bits % 1_000_000 / 1_000_000 * total
    return next(name for name, end in zip(shares, accumulate(shares.values()), strict=True) if at < end)
