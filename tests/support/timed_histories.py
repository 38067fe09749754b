"""Builds small histories of three nodes. Each function takes times in seconds, and `tell` sorts the events by time."""

from typing import Any

from msgspec.structs import replace

from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.nemeses.fault import FAULTS, Disruption

S, NODES = 10**9, ("n1", "n2", "n3")


def ns(seconds: float) -> int:
    return round(seconds * S)


def step(
    at: float, f: str, *nodes: str, takes: float = 0, seen: Any = None, meta: Any = None, **about: Any
) -> list[Op]:
    """Returns a step of the nemesis. `seen` is added to its evidence."""
    family = about.pop("family", None) or FAULTS[f].family
    meta = {"family": family, "heal": not issubclass(FAULTS[f], Disruption), **(meta or {})}
    asked = Op(
        "nemesis",
        "invoke",
        f,
        f"{f} {at}",
        {**about, "nodes": [*nodes]} if nodes else about,
        meta=meta,
        time=ns(at),
    )
    return [asked, replace(asked, type="ok", value={"verified": True, **(seen or {})}, time=ns(at + takes))]


def start(at: float, *nodes: str, takes: float = 0) -> list[Op]:
    return step(at, "restart", *nodes, takes=takes, seen={"before": dict.fromkeys(nodes, "dead")})


def call(
    at: float, f: str = "put", error: str = "", client: int = 0, takes: float = 0, **more: Any
) -> list[Op]:
    asked = Op(client, "invoke", f, time=ns(at), **{"key": "k", "node": NODES[client % 3], **more})
    return [asked, replace(asked, type="fail" if error else "ok", error=error or None, time=ns(at + takes))]


def probe(at: float, f: str, value: Any, **more: Any) -> list[Op]:
    return [Op("probe", each, f, value=value, time=ns(at), **more) for each in ("invoke", "ok")]


def tell(*steps: list[Op], **header: Any) -> History:
    events = sorted((event for each in steps for event in each), key=lambda event: event.time)
    usual = {"nodes": NODES, "keeps_books": True, "config": {"concurrency": 3}}
    return History(Header(**usual | header), events)


def phase(at: float, name: str) -> list[Op]:
    return [Op("nemesis", "info", "phase", value=name, time=ns(at))]


def ending(events: list[Op], **fields: Any) -> list[Op]:
    """Changes the completion of an operation."""
    return [*events[:-1], replace(events[-1], **fields)]
