"""Series of faults: rolling restarts, crash loops, and crashes in stages."""

from collections.abc import Sequence

from sunder.nemeses.base import Family, some
from sunder.nemeses.draw import Draw, between, log_uniform, shuffle_items
from sunder.nemeses.fault import Action, undo
from sunder.nemeses.process import Kill, Restart, Stop
from sunder.nemeses.schedule import TimedFault

LOOP = (2, 4)
"""The limits for the number of crashes in a loop."""

STAGES_NODES_MIN = 3

DELAYS_NS = 50_000_000, 3_000_000_000
"""The limits for the time between the restarts of two nodes."""


def rolling_restart(
    nodes: tuple[str, ...],
    down_ns: int,
    up_ns: int,
    *,
    upgraded: bool = False,
    version: str = "",
    kills: bool = False,
    new_address: bool = False,
) -> list[TimedFault]:
    """Stops one node after another. Each node starts again after `down_ns`. The next node stops `up_ns` later.

    With `upgraded`, the nodes start with another version. With `kills`, each node is then also killed and started again.

    >>> [(s.time, type(s.fault).__name__, s.fault.nodes) for s in rolling_restart(("a", "b"), 3, 1)]
    [(0, 'Stop', ('a',)), (3, 'Restart', ('a',)), (4, 'Stop', ('b',)), (7, 'Restart', ('b',))]
    """
    pairs: list[tuple[Action, Action]] = []
    for node in nodes:
        pairs.append((Stop((node,)), Restart((node,), upgraded, version, new_address)))
        pairs += [(Kill((node,)), Restart((node,)))] if kills else []
    return _in_turn(pairs, down_ns, up_ns)


def crash_in_stages(
    first: Family,
    crash: Family,
    nodes: tuple[str, ...],
    times_ns: tuple[int, int],
    draw: Draw,
    number: int,
) -> list[TimedFault]:
    """One node falls behind, and then all others die. The node that is behind comes back first.

    `times_ns` has the time for which the others go on without it, and the time for which no node runs.
    """
    behind, *rest = shuffle_items(nodes, draw, "stages-order", number)
    others, (lag_ns, down_ns) = tuple(sorted(rest)), times_ns
    back_ns = lag_ns + down_ns
    delay_ns = log_uniform(*DELAYS_NS, draw, "stages-delay", number)
    away = first.hit((behind,), draw, number)
    return [
        TimedFault(0, away),
        TimedFault(lag_ns, crash.hit(others, draw, number)),
        TimedFault(back_ns, undo(away)),
        *restart_in_turn(others, back_ns + delay_ns, draw, number),
    ]


def restart_in_turn(
    nodes: tuple[str, ...], at_ns: int, draw: Draw, number: int, delays_ns: tuple[int, int] = DELAYS_NS
) -> list[TimedFault]:
    """Starts nodes in a random order, with random delays. The last restart names all of them, so it waits for all."""
    *early, _ = shuffle_items(nodes, draw, "restart-order", number)
    series: list[TimedFault] = []
    for node in early:
        series.append(TimedFault(at_ns, Restart((node,))))
        at_ns += log_uniform(*delays_ns, draw, "restart-delay", number, node)
    return [*series, TimedFault(at_ns, Restart(nodes))]


def _in_turn(pairs: Sequence[tuple[Action, Action]], down_ns: int, up_ns: int) -> list[TimedFault]:
    """Injects and heals one fault after another. Each fault lasts `down_ns`. The pauses last `up_ns`."""
    series: list[TimedFault] = []
    for turn, (disruption, heal) in enumerate(pairs):
        begin_ns = turn * (down_ns + up_ns)
        series += [TimedFault(begin_ns, disruption), TimedFault(begin_ns + down_ns, heal)]
    return series


def random_series(
    family: str, nodes: tuple[str, ...], hold_ns: int, draw: Draw, number: int
) -> list[TimedFault]:
    """Chooses a series of faults: a rolling restart for one in three faults of the family `stop`, and a crash loop for
    one in four of the family `kill`.

    In all other cases, returns an empty list. The plan then uses a single fault.
    """
    if family == "stop" and draw("stop-rolling", number) % 3 == 0:
        return rolling_restart(shuffle_items(nodes, draw, "stop-order", number), hold_ns // 4, hold_ns // 8)
    if family == "kill" and draw("kill-loop", number) % 4 == 0:
        times = between(*LOOP, draw, "kill-times", number)
        hit = some(nodes, draw, "kill", number, all_too=True)
        return _in_turn([(Kill(hit), Restart(hit))] * times, hold_ns // 6, hold_ns // 3)
    return []
