"""The part of the checker `convergence` that follows each durable hint to its target node."""

from collections.abc import Iterable
from typing import Any

import msgspec

from sunder.checkers.registers.version_graph import Expiry, Graph, version_graphs
from sunder.checkers.verdict import Anomaly, Step, anomaly, ids
from sunder.history.history import History, Operation
from sunder.timeline.observations import Stage, stage

NAMED_MAX = 3
"""The maximum number of missing writes that one anomaly names."""


class HintCounts(msgspec.Struct):
    """Statistics about hints, which the verdict reports as evidence."""

    hints_seen: int = 0
    """The number of durable hints that were observed. Each hint is counted once."""
    hints_delivered: int = 0


_Holders = dict[str | None, Operation]
"""The nodes that kept a hint, each with the last observation of this hint."""


def find_lost_hints(
    history: History, counts: HintCounts, undecided: list[str], bound_seconds: float | None
) -> list[Anomaly]:
    """Finds durable hints that were not delivered."""
    quiet, graphs = stage(history, "quiet"), version_graphs(history)
    found: list[Anomaly] = []
    for (target, key), hints in _hints(history).items():
        counts.hints_seen += sum(map(len, hints.values()))
        snapshot = quiet.replicas.get(target)
        if snapshot is None:
            undecided.append(f"{target} was not observed after the heal, but a hint for it existed")
            continue
        graph = graphs.get(key) or Graph(key=key)
        arrived = _select_arrived_ids(history, graph, quiet, target, hints)
        lost: dict[Any, _Holders] = {}
        late: dict[Any, _Holders] = {}
        for id, holders in hints.items():
            if id in arrived:
                counts.hints_delivered += len(holders)
                continue
            ends = [quiet.hints.get(holder or "") for holder in holders]
            pending = next((end for end in ends if end is not None and end in holders.values()), None)
            if pending is not None:
                waited_seconds = (pending.invoke.time - find_healed_ns(history, pending.index)) / 1e9
                if bound_seconds is not None and waited_seconds > bound_seconds:
                    late[id] = holders
                else:
                    undecided.append(
                        f"a hint for {target} was still pending {waited_seconds:.1f} s after the heal"
                    )
            elif any(end is None or end.index > snapshot.index for end in ends):
                undecided.append(f"a hint for {target} may have been delivered after {target} was observed")
            else:
                lost[id] = holders
        if lost:
            values = "that value nor a newer one" if len(lost) == 1 else "these values nor newer ones"
            fate = f"the hint is gone, but {target} has neither {values}"
            found.append(_explain_hints("hint-lost", history, graph, quiet, target, lost, fate))
        if late:
            fate = f"it is still pending {bound_seconds:g} s after the heal"
            found.append(_explain_hints("undelivered", history, graph, quiet, target, late, fate))
    return found


def _hints(history: History) -> dict[tuple[str, Any], dict[Any, _Holders]]:
    """Returns the durable hints that were observed before the final reads, by target node, key and id."""
    last: dict[Any, Operation] = {}
    """Maps each hint to the last observation that shows it."""
    for snapshot in history.select_observations("hints"):
        if snapshot.meta.get("stage") != "read":
            last |= {
                (snapshot.node, target, key, tuple(held)): snapshot for target, key, held in snapshot.value
            }
    found: dict[tuple[str, Any], dict[Any, _Holders]] = {}
    for (node, target, key, held), snapshot in last.items():
        for id in held:
            holders = found.setdefault((target, key), {}).setdefault(id, {})
            holders[node] = max(snapshot, holders.get(node, snapshot), key=lambda o: o.index)
    return found


def _select_arrived_ids(
    history: History, graph: Graph, quiet: Stage, target: str, hinted: Iterable[Any]
) -> set[Any]:
    """Returns those of the hinted ids of a key that the node `target` may have received."""
    held, tombstone = quiet.holds(target, graph.key), quiet.has_tombstone(target, graph.key)
    expiry = history.once(Expiry)
    gone = expiry.find_expired_ids(graph)
    lww = str(history.header.guarantees.get("lost_writes") or "").startswith("lww")
    if lww and (held or tombstone or (expiry.forgets_tombstones and (graph.deletes or gone))):
        return set(hinted)
    # The node may have had a tombstone until a newer write replaced it. The history does not show this, so assume it if
    # the node holds a newer value.
    newest = max((graph.puts[v].index for v in held if v in graph.puts), default=-1)
    sure = tombstone or expiry.forgets_tombstones
    # Include values that may have arrived, but were then replaced or deleted, or expired.
    shown, deleted = graph.shown_by(held), graph.deleted
    return {
        id for id in hinted if id in shown or id in gone or (id in deleted and (sure or newest > deleted[id]))
    }


def find_healed_ns(history: History, before: int) -> int:
    """Returns the time of the last fault or heal before this event, or 0 if there was none."""
    times = [o.complete.time for o in history.nemesis if o.complete and o.complete.index < before]
    heal = history.phases.get("heal")
    if heal is not None:
        times.append(history.event(heal).time)
    return max(times, default=0)


def _explain_hints(
    kind: str,
    history: History,
    graph: Graph,
    quiet: Stage,
    target: str,
    missing: dict[Any, _Holders],
    fate: str,
) -> Anomaly:
    """Describes hints for one key that were not delivered to the node `target`."""
    id, holders = next(iter(missing.items()))
    holder, last = max(holders.items(), key=lambda item: item[1].index)
    key, held = graph.key, quiet.holds(target, graph.key)
    instead = (
        f"holds {ids(held)}, but neither {id} nor a newer value" if held else "holds nothing for the key"
    )
    lost = kind == "hint-lost"
    still = "no longer has the hint" if lost else "still has the hint, after the guaranteed time"
    steps: list[Step] = [
        (last, f"the last observation that shows the hint on {holder}: {id} for {target}"),
        (quiet.replicas[target], f"after the heal {target} {instead}"),
        (quiet.hints[holder or ""], f"{holder} {still}"),
    ]
    snapshots = [o for o in history.select_observations("hints") if o.node == holder and o.index > last.index]
    context: list[Step] = [
        (o, f"the first observation of {holder} without the hint") for o in snapshots[:1] if lost
    ]
    # Also show the other writes that the sentence names.
    named = [*missing][:NAMED_MAX]
    kept = f"its value was kept as a hint for {target}, but {target} does not have it"
    steps += [(graph.puts[v], kept) for v in named if v in graph.puts]
    steps += [
        (graph.puts[v], f"wrote the value that {target} holds instead") for v in held if v in graph.puts
    ]
    more = len(missing) - len(named)
    message = (
        f"{'Lost' if lost else 'Undelivered'} hint: {holder} kept {ids(named)}{f' and {more} more' if more else ''} "
        f"of {key} as a hint for {target} (event {last.index}); {fate}"
    )
    return anomaly(kind, key, message, steps, context=context)
