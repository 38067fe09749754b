"""Checks that no acknowledged write is lost.

At the end, the value of each acknowledged write must still be there, unless it was replaced or deleted.

The final reads and the last observation of each replica show which values are left. If every primary replica was
observed after the last read, only the observations count. A write is lost only if no node shows it, so stale reads are
allowed.

What may replace a write depends on the store. If it keeps siblings, only a write that names it in its context may
(checkers/registers/version_graph.py). In a plain register, every write may, unless it is certainly older (overwrites.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from sunder.checkers.guarantees import Losses
from sunder.checkers.health.episodes import timeline_of
from sunder.checkers.health.operations import get_written_value
from sunder.checkers.observations import STAGES, Stage, find_primaries, silent_hint_holders, stage
from sunder.checkers.registers.overwrites import (
    UNORDERED,
    Overwrites,
    is_plain,
    order_of,
    registers_of,
    write_text,
)
from sunder.checkers.registers.overwrites import get_found_value as value_found
from sunder.checkers.registers.version_graph import Expiry, Graph, Reply, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Findings,
    Step,
    Verdict,
    anomaly,
    cap_list,
    conclude,
    impossible_value,
    value_text,
)
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import READER


class LossCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    acknowledged: int = 0
    lost_total: int = 0
    clobbered_in_order: int = 0
    """The number of lost writes that are newer than all writes that survived. Only used with last-write-wins."""


class RegisterLossCounts(LossCounts):
    """Statistics about plain registers."""

    keys_judged: int = 0
    """The number of keys with an acknowledged write and a final read. Only the last writes of a key can be missed."""


class LostWrites(Checker):
    name = "lost_writes"
    claim = "every acknowledged write is still there, or was replaced by a later one"
    guarantee = bool | Losses
    also_reads = ("convergence", "linearizability")
    finds = "loss"
    judges_windows = True
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (
        "phantom",
        "failed-but-visible",
        "vanished",
        "rolled-back",
        "clobbered",
        "clobbered-in-order",
        "siblings",
    )

    def check(self, history: History) -> Verdict:
        if history.once(is_plain):
            return self._check_registers(history)
        mode = history.once(order_of)
        state, expiry = _FinalState(history), history.once(Expiry)
        counts, found = LossCounts(), Findings(self.rank)
        missing: list[Any] = []
        undecided: list[str] = []
        for graph in _all_graphs(history, state):
            counts.acknowledged += len(graph.acknowledged)
            _find_impossible_values(graph, state, found)
            lost = _find_lost_puts(graph, state, expiry)
            if mode != "causal":
                lost = _lost_to_older(graph, state, expiry, lost)
                counts.clobbered_in_order += len(lost)
            if not lost or mode == "lww-skewed":
                continue
            if doubt := state.doubt(graph.key, [reply.op for reply in graph.finals]):
                undecided.append(f"key {graph.key}: {doubt}")
                continue
            counts.lost_total += len(lost)
            missing += (_find_causal_losses if mode == "causal" else _find_lww_losses)(
                graph, state, lost, found
            )
        if not (undecided or counts.acknowledged):
            undecided.append("no put was acknowledged, so none could be lost")
        scope = Scope.of_answers(history, "put", "cas", "delete").counting(counts.acknowledged, "writes")
        return conclude(
            history, self, found, undecided, counts=counts, evidence=cap_list("lost", missing), scope=scope
        )

    def _check_registers(self, history: History) -> Verdict:
        state, counts, found = _FinalState(history), RegisterLossCounts(), Findings(self.rank)
        unordered = history.once(order_of) == UNORDERED
        missing: list[Any] = []
        undecided: list[str] = []
        for key, register in history.once(registers_of).items():
            counts.acknowledged += len(register.acknowledged)
            found.include(register.impossible_values())
            finals = [read for read in register.finals if read.type == "ok"]
            counts.keys_judged += bool(finals and register.acknowledged)
            lost = [*register.find_lost_writes([*{*map(value_found, finals)}], NEVER)]
            if unordered:
                counts.clobbered_in_order += len(lost)
            elif (lost or (register.acknowledged and not finals)) and (doubt := state.doubt(key, finals)):
                undecided.append(f"key {key}: {doubt}")
            elif lost:
                counts.lost_total += len(lost)
                missing += [get_written_value(write) for write in lost if write.f != "delete"]
                kind = "vanished" if value_found(finals[-1]) is None else "rolled-back"
                found.add(kind, [lost[0].index], _explain_overwritten, register, kind, lost, finals, key=key)
        if not (undecided or counts.acknowledged):
            undecided.append("no write was acknowledged, so none could be lost")
        allowed = f"acknowledged writes that are gone ({counts.clobbered_in_order:,}); guarantee `no lost writes` to judge this"
        scope = Scope.of_answers(history, "put", "cas", "delete").counting(counts.acknowledged, "writes")
        return conclude(
            history,
            self,
            found,
            undecided,
            counts=counts,
            evidence=cap_list("lost", missing),
            not_judged=[allowed] if counts.clobbered_in_order else [],
            scope=scope,
        )


def _explain_overwritten(
    register: Overwrites, kind: str, lost: list[Operation], finals: list[Operation]
) -> Anomaly:
    """Describes the first lost write of a plain register."""
    write, final = lost[0], finals[-1]
    left = value_found(final)
    nodes = ", ".join(sorted({read.node for read in finals if read.node}))
    through, where = f" by {write.node}" if write.node else "", f" through {nodes}" if nodes else ""
    fate = "find no value" if left is None else f"return the older value {value_text(left)}"
    later = (
        f", and so {'is' if len(lost) == 2 else 'are'} {plural.count(len(lost) - 1, 'later one')}"
        if len(lost) > 1
        else ""
    )
    message = f"Lost write: {write_text(write)} was acknowledged{through}, but is gone{later}; the final reads{where} {fate}"
    steps: list[Step] = [
        (write, "acknowledged, so it must stay until a newer write replaces it"),
        (final, f"final state: {value_text(left)}"),
        *(register.prove_outdated(left, NEVER, write) or ()),
    ]
    saw = [read for read in register.reads if register.only_source(read) is write]
    context: list[Step] = [
        (read, f"the last read that returned {get_written_value(write)}") for read in saw[-1:]
    ]
    return anomaly(kind, register.key, message, steps, context=context)


def lacks_writes(history: History) -> Callable[[Any, Sequence[Any]], bool]:
    """Returns a function that takes a key and the values that a get has returned after the end of this history. It tells
    whether an acknowledged write is missing. The harness uses it to wait for writes that are only late."""
    if history.once(is_plain):
        registers = history.once(registers_of)
        return lambda key, ids: (
            key in registers and any(registers[key].find_lost_writes([*ids] or [None], NEVER))
        )
    graphs = version_graphs(history)
    return lambda key, ids: key in graphs and bool(_find_uncovered_puts(graphs[key], set(ids), set()))


def _all_graphs(history: History, state: _FinalState) -> Iterable[Graph]:
    """Returns the graph of every key that a client used or a node holds."""
    graphs = dict(version_graphs(history))
    for seen in state.stages:
        for snapshot in seen.replicas.values():
            for key in snapshot.value:
                graphs.setdefault(key, Graph(key=key))
    return graphs.values()


class _FinalState:
    """What was observed on the nodes after the heal."""

    def __init__(self, history: History) -> None:
        self._history = history
        self.stages = [stage(history, name) for name in STAGES]
        # The last stage in which any node was observed.
        self.last = next((s for s in reversed(self.stages) if s.replicas or s.hints), Stage({}, {}))
        self.primaries = find_primaries(history)
        hints = {node: snapshot for seen in self.stages for node, snapshot in seen.hints.items()}
        self.pending = {key for snapshot in hints.values() for _, key, _ in snapshot.value}
        self.unseen = silent_hint_holders(history)
        self._stores: set[str] = set() if history.header.has_quorums else _final_nodes(history)

    @property
    def first_fault(self) -> int:
        """The event at which the first fault began that may have taken effect, or NEVER."""
        return next((op.index for op in timeline_of(self._history).faults), NEVER)

    def snapshots(self, graph: Graph) -> Iterator[Reply]:
        """Returns the operations that show which values are left: the final reads, latest first, and then the last
        observations of the nodes. Leaves out the reads if all primary replicas were observed later."""
        last = max((read.end for read in graph.finals), default=-1)
        seen = [self.last.replicas.get(node) for node in self.primaries.get(graph.key, ())]
        if not seen or any(snapshot is None or snapshot.index < last for snapshot in seen):
            yield from reversed(graph.finals)
        for node, snapshot in self.last.replicas.items():
            yield Reply(snapshot, tuple(self.last.holds(node, graph.key)))

    def visible(self, graph: Graph) -> set[Any]:
        """Returns the ids of the values that still exist at the end."""
        return {id for snapshot in self.snapshots(graph) for id in snapshot.ids}

    def sightings(self, graph: Graph) -> list[Reply]:
        """Returns each operation that showed values of the key, with the ids of these values. Replies to clients come
        first, then observations of nodes.
        """
        seen = [
            Reply(o, tuple(s.holds(node, graph.key))) for s in self.stages for node, o in s.replicas.items()
        ]
        return graph.replies + seen

    def doubt(self, key: Any, finals: Sequence[Operation]) -> str:
        """Says why a write that seems lost may still exist. `finals` are the successful final reads of the key."""
        if finals and (unread := sorted(self._stores - {read.node for read in finals})):
            return f"a write is missing, but {', '.join(unread)} answered no final read and may still have it"
        if key in self.pending:
            return "a hint was still pending at the last observation"
        if self.unseen:
            return f"{', '.join(self.unseen)} never answered when asked for hints"
        known = self.primaries.get(key)
        if not finals and (not known or any(primary not in self.last.replicas for primary in known)):
            return "no final read succeeded, and not every primary replica was observed"
        return ""

    def final_operations(self, graph: Graph) -> list[Operation]:
        """Returns the operations that show the final state of a key about which there is no `doubt`."""
        snapshots = [snapshot.op for snapshot in self.snapshots(graph)]
        if snapshots[0].f == "get":
            return snapshots[:1]
        return [snapshot for snapshot in snapshots if snapshot.node in self.primaries.get(graph.key, ())]


def _final_nodes(history: History) -> set[str]:
    """Returns the nodes of a user's database whose answers decide whether a write is lost.

    These are the nodes that have answered reads of clients, and that were absent at the end or were asked for every key.
    """
    served = {op.node for op in history.select("get") if op.type == "ok" and op.node}
    asked = {op.node for op in history.select("get") if str(op.process).startswith(f"{READER}-")}
    absent: list[Any] = [snapshot.value for snapshot in history.select_observations("absent")]
    return {
        node
        for node in served
        if node in asked or any(type(each) is dict and node in each for each in absent)
    }


def _find_impossible_values(graph: Graph, state: _FinalState, found: Findings) -> None:
    """Finds ids that were read even though their put failed or no client ever wrote them."""
    known, begun = set[Any](), graph.begun
    for reply in state.sightings(graph):
        op = reply.op
        for id in reply.ids:
            if (id not in begun or begun[id] > op.end) and id not in known:
                known.add(id)
                put = graph.puts.get(id)
                kind = "failed-but-visible" if put is not None and put.type == "fail" else "phantom"
                found.add(kind, [o.index for o in (op, put) if o], impossible_value, op, graph.key, id, put)


def _find_lost_puts(graph: Graph, state: _FinalState, expiry: Expiry) -> list[Any]:
    """Returns the acknowledged puts that are missing at the end without an explanation."""
    return _find_uncovered_puts(graph, state.visible(graph), expiry.find_expired_ids(graph))


def _find_uncovered_puts(graph: Graph, visible: set[Any], expired: set[Any]) -> list[Any]:
    shown, deleted = graph.shown_by(visible), graph.deleted
    return [id for id in graph.acknowledged if not (id in deleted or id in shown or id in expired)]


def _lost_to_older(graph: Graph, state: _FinalState, expiry: Expiry, lost: list[Any]) -> list[Any]:
    """Returns the lost writes that are newer than all writes and deletes that survived.

    With last-write-wins, only these losses are anomalies, because a newer write may overwrite an older one.
    """
    here = state.visible(graph) | expiry.find_expired_ids(graph)
    winners = [graph.puts[id] for id in here if id in graph.puts] + graph.deletes
    last_end = max((w.end for w in winners), default=-1)
    return [id for id in lost if graph.puts[id].index > last_end]


def _find_lww_losses(graph: Graph, state: _FinalState, lost: list[Any], found: Findings) -> list[Any]:
    """Finds lost writes in a store with last-write-wins. Returns their ids."""
    older = next(iter(_survivors(graph, state.visible(graph))[-1:]), None)
    kind = "vanished" if older is None else "clobbered-in-order"
    for id in lost:
        found.add(kind, [graph.puts[id].index], _explain_loss, graph, state, kind, id, older, key=graph.key)
    return lost


def _survivors(graph: Graph, visible: set[Any]) -> list[Operation]:
    """Returns the puts whose values are visible, in the order in which they began."""
    return sorted((graph.puts[v] for v in visible if v in graph.puts), key=lambda o: o.index)


def _find_causal_losses(graph: Graph, state: _FinalState, lost: list[Any], found: Findings) -> list[Any]:
    """Finds lost writes that no other lost write replaced. Returns their ids."""
    shadowed = graph.closure(v for id in lost for v in graph.contexts[id])
    frontier = [id for id in lost if id not in shadowed]
    visible = state.visible(graph)
    below: dict[Any, Any] = {}
    """Maps a put to an older value that is still visible at the end, although the put had replaced it directly or
    indirectly. One pass over `contexts` is enough, because the entries of all replaced puts come first."""
    for id, context in graph.contexts.items():
        for v in sorted(context, key=lambda v: v not in visible):
            if v in visible or v in below:
                below[id] = v if v in visible else below[v]
                break
    wanted = set(frontier)
    beside: dict[Any, set[Any]] = {id: set() for id in frontier}
    for reply in graph.replies:
        left = visible.intersection(reply.ids)
        for id in wanted.intersection(reply.ids):
            beside[id] |= left
    survivors = _survivors(graph, visible)
    for id in frontier:
        if id in below:
            kind, other = "rolled-back", graph.puts[below[id]]
        else:
            other = next((o for o in survivors if o.invoke.value not in beside[id]), None)
            kind = "vanished" if other is None else "clobbered"
        found.add(kind, [graph.puts[id].index], _explain_loss, graph, state, kind, id, other, key=graph.key)
    return frontier


def _explain_loss(graph: Graph, state: _FinalState, kind: str, id: Any, other: Operation | None) -> Anomaly:
    """Describes a lost write. `other` wrote a value that is left at the end, perhaps long after the loss."""
    put = graph.puts[id]
    steps: list[Step] = [(put, "acknowledged, so it must stay until a newer value replaces it")]
    steps += [
        (o, f"final state: neither {id} nor a newer value that replaced it")
        for o in state.final_operations(graph)
    ]
    saw, gone = _find_disappearance(graph, id)
    context: list[Step] = [] if saw is None else [(saw.op, f"returned {id}, so the write had taken effect")]
    fate = "neither its value nor a newer one is left"
    if other is not None:
        left = other.invoke.value
        match kind:
            case "rolled-back":
                role = f"is back, although {id} had replaced it"
                fate = f"the older value {left}, which it had replaced, is back"
            case "clobbered":
                role = f"concurrent with {id}, and still there at the end"
                fate = "it is gone: only concurrent values are left, and it should be their sibling"
                if gone and (rival := _find_overwriter(graph, put, gone, state.first_fault)):
                    value = rival.invoke.value
                    fate = (
                        f"the concurrent value {value} overwrote it; both should have been kept as siblings"
                    )
                    context = [(rival, f"concurrent with {id}, and the only other write at that time")]
                    role = context[0][1] if rival is other else role
                if gone:
                    context.append((gone.op, f"from here on, no answer shows {id}"))
            case _:
                role = "is older, but its value is still there"
                fate = f"the older value {left} is left in its place"
        shows = next(snapshot.op for snapshot in state.snapshots(graph) if left in snapshot.ids)
        steps += [(other, role), (shows, f"shows {left}")]
    message = f"Lost write: `put {id}` to {put.key} (event {put.index}) was acknowledged, but {fate}"
    return anomaly(kind, graph.key, message, steps, context=context)


def _find_disappearance(graph: Graph, id: Any) -> tuple[Reply | None, Reply | None]:
    """Returns the last reply to another request that shows a value, and the first reply from which on none shows it."""
    put = graph.puts[id]
    showing = [each for each in graph.replies if id in each.ids and each.op is not put]
    since = max([put.end, *(each.end for each in showing)])
    later = (each for each in graph.replies if each.op.index > since)
    return next(reversed(showing), None), min(later, key=attrgetter("end"), default=None)


def _find_overwriter(graph: Graph, put: Operation, gone: Reply, first_fault: int) -> Operation | None:
    """Returns the put that has overwritten another one, if nothing else can explain why the reply `gone` lacks it.

    Any fault may destroy or delay a write, and any write without an answer may take effect late.
    """
    if first_fault < gone.end or put.invoke.meta.get("ttl_seconds"):
        return None
    older = graph.closure([put.invoke.value])
    writes = [*(each for id, each in graph.puts.items() if each.possible and id not in older), *graph.deletes]
    match [each for each in writes if put.index < each.end and each.index < gone.end]:
        case [only] if only.f == "put" and gone.ids == (only.invoke.value,):
            return None if graph.descent(only.invoke.value, put.invoke.value) else only
        case _:
            return None
