"""Reads and writes the fields of faults, as users write them in YAML."""

import typing
from collections.abc import Mapping
from decimal import Decimal
from functools import cache
from typing import Any, cast, get_origin

import msgspec

from sunder.harness.common.options import Form, Option, form_of
from sunder.history.durations import duration_seconds
from sunder.machine.wallclock import MILLION
from sunder.nemeses.base import Link
from sunder.nemeses.custom import Custom
from sunder.nemeses.fault import FAULTS, Action, tag_of
from sunder.nemeses.target import LINKS

DESCRIPTIONS = ("shape", "kind")
"""Fields that only describe a fault. Users may leave them out."""

SECONDS_MAX = 1e9


class RollingRestart(msgspec.Struct, frozen=True, tag="rolling-restart"):
    """A series of faults: all nodes restart, one after another."""

    nodes: tuple[str, ...] = ("all",)
    down_ns: int = 1_000_000_000
    up_ns: int = 1_000_000_000
    new_address: bool = False


class RollingUpgrade(RollingRestart, frozen=True, tag="rolling-upgrade"):
    """A series of faults: all nodes restart with another version, one after another."""

    version: str = ""
    """The version with which the nodes restart. For the built-in store, its option `upgrade_to` sets the version
    instead.
    """
    kills: bool = False
    """Whether each node is also killed once after its upgrade."""


SERIES = {str(struct.__struct_config__.tag): struct for struct in (RollingRestart, RollingUpgrade)}


@cache
def words(fault: str) -> Mapping[str, Option]:
    """Returns the fields of a fault or a series of faults. The keys are the names of the fields in YAML files."""
    struct = {**FAULTS, **SERIES}[fault]
    hints = typing.get_type_hints(struct)
    found: dict[str, Option] = {}
    for field in msgspec.structs.fields(struct):
        name = field.name.removesuffix("_ns").removesuffix("_ms")
        default = "custom" if field.name in DESCRIPTIONS else field.default
        found[name] = Option(
            description="",
            name=name,
            field=field.name,
            form=_form(field.name, hints[field.name]),
            default=default,
        )
    return found


def _form(field: str, hint: Any) -> Form:
    if field in LINKS:
        return Form(_links, lambda links: [f"{a}>{b}" for a, b in links])
    if field == "nodes":
        return NODES
    if get_origin(hint) is dict:
        one = _form(field, int)
        return Form(
            lambda value: {node: one.read(each) for node, each in _mapping(value).items()},
            lambda value: {node: one.write(each) for node, each in value.items()},
        )
    if field.endswith("_ns"):
        return Form(signed_ns, duration_text)
    if field.endswith("_ms"):
        return Form(lambda value: duration_ns(value) // MILLION, lambda ms: duration_text(ms * MILLION))
    return form_of(hint)


def duration_text(ns: int) -> str:
    """Returns a duration as text, exact to the nanosecond.

    >>> duration_text(2_500_000_000), duration_text(-7), duration_text(0)
    ('2.5s', '-0.000000007s', '0s')
    """
    return f"{Decimal(ns).scaleb(-9).normalize():f}s"


def signed_ns(value: Any) -> int:
    """Converts a duration, such as `1.5s` or `-20ms`, to nanoseconds. Raises ValueError if it cannot be read.

    >>> signed_ns("1.5s"), signed_ns("-20ms"), signed_ns(3)
    (1500000000, -20000000, 3000000000)
    """
    seconds = duration_seconds(value)
    if abs(seconds) > SECONDS_MAX:
        raise ValueError("it is too long: write a duration such as 10s")
    return round(seconds * 1e9)


def duration_ns(value: Any) -> int:
    """Like `signed_ns`, but raises ValueError for a negative duration."""
    ns = signed_ns(value)
    if ns < 0:
        raise ValueError("write a duration that is not negative, such as 500ms")
    return ns


def _mapping(value: Any) -> dict[str, Any]:
    if not isinstance(value, dict) or not value:
        raise ValueError("write a value for each node, such as {n1: 2s, n3: -500ms}")
    return {str(node): one for node, one in cast("dict[Any, Any]", value).items()}


def _links(value: Any) -> tuple[Link, ...]:
    """Reads links, such as `[n1>n2, n3>n1]`."""
    links: list[Link] = []
    for one in cast("list[Any]", value) if isinstance(value, list) else [value]:
        source, _, destination = (part.strip() for part in str(one).partition(">"))
        if not source or not destination:
            raise ValueError(f"write links such as [n1>n2, n3>n1], not {one!r}")
        links.append((source, destination))
    return tuple(dict.fromkeys(links))


def _nodes(value: Any) -> tuple[str, ...]:
    """Reads a node, a list of nodes, or a target such as `minority`."""
    names = cast("list[Any]", value) if isinstance(value, list) else [value]
    if not names or not all(isinstance(name, str) and name for name in names):
        raise ValueError(
            "write one or more nodes, such as n1, [n1, n2], all, minority, random 2, leader or primaries of k0"
        )
    return tuple(dict.fromkeys(names))


NODES = Form(_nodes, list[str])


def fields_of(fault: Action) -> dict[str, Any]:
    """Returns all fields of a fault except its time, as users write them."""
    if isinstance(fault, Custom):
        return {"fault": fault.family, "nodes": [*fault.nodes], **dict(fault.values)}
    changed = {
        word.name: word.form.write(value)
        for word in words(tag_of(fault)).values()
        if (value := getattr(fault, word.field)) != word.default
    }
    return {"fault": tag_of(fault), **changed}
