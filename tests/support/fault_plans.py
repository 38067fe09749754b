"""A short way to plan faults in tests."""

from sunder.nemeses.draw import Draw
from sunder.nemeses.plan import Injections, Scope, plan_parts
from sunder.nemeses.schedule import TimedFault


def scheme(families, scope, windows, interval_ns, draw, *, in_rounds=False):
    return plan_parts(Injections(families, scope, draw, in_rounds=in_rounds), windows, interval_ns)


def plan(
    families: tuple[str, ...],
    nodes: tuple[str, ...],
    time_ns: int,
    interval_ns: int,
    draw: Draw,
    *,
    destructible: tuple[str, ...] | None = None,
    spares: tuple[str, ...] = (),
    replaces: bool = False,
    begin_ns: int = 0,
) -> list[TimedFault]:
    """Plans the faults of a run with a single part. Each family has the same weight."""
    scope = Scope(
        nodes=nodes,
        spares=spares,
        destructible=None if destructible is None else lambda part: destructible,
        replaces=replaces,
    )
    return scheme(dict.fromkeys(families, 1), scope, [(begin_ns, time_ns)], interval_ns, draw)
