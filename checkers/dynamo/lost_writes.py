"""Checks that no acknowledged write is lost.

After each round and at the end, the value of each acknowledged write must still be there, unless it was replaced or
deleted. The accounts of the keys say which writes are lost (checkers/figures/). This checker explains the losses that the
guarantee forbids.

What may replace a write depends on the store. If it keeps siblings, only a write that names it in its context may
(checkers/registers/version_graph.py). In a plain register, every write may, unless it is certainly older (overwrites.py).
"""

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from sunder.checkers.figures.account import Account, accounts_of
from sunder.checkers.figures.ending import Ending, View
from sunder.checkers.figures.plain import plain_accounts_of
from sunder.checkers.guarantees import Losses
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.overwrites import (
    UNORDERED,
    Overwrites,
    is_plain,
    order_of,
    registers_of,
    write_text,
)
from sunder.checkers.registers.version_graph import Graph, Reply, version_graphs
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
    ids,
    impossible_value,
    value_text,
)
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation
from sunder.timeline.episodes import timeline_of
from sunder.timeline.operations import get_written_value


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
    judges_windows = True
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (
        Kind("phantom", "Phantom value"),
        Kind("failed-but-visible", "Failed put is visible"),
        Kind("vanished", "Lost write", Category.LOSS),
        Kind("rolled-back", "Lost write", Category.LOSS),
        Kind("clobbered", "Lost write", Category.LOSS),
        Kind("clobbered-in-order", "Lost write", Category.LOSS),
        Kind("siblings", "Several values"),
    )
    early_kinds = tuple(each.name for each in rank)

    def check(self, history: History) -> Verdict:
        if history.once(is_plain):
            return self._check_registers(history)
        mode = history.once(order_of)
        counts, found = LossCounts(), Findings(self)
        missing: list[Any] = []
        undecided: list[str] = []
        for account in _list_accounts(history):
            counts.acknowledged += len(account.graph.acknowledged)
            _find_impossible_values(account, found)
            counts.clobbered_in_order += 0 if mode == "causal" else len(account.missing)
            if account.doubt:
                undecided.append(f"key {account.graph.key}: {account.doubt}")
            if account.lost:
                counts.lost_total += len(account.lost)
                find = _find_causal_losses if mode == "causal" else _find_lww_losses
                missing += find(history, account, found)
        if not (undecided or counts.acknowledged):
            undecided.append("no put was acknowledged, so none could be lost")
        scope = Scope.of_answers(history, "put", "cas", "delete").counting(counts.acknowledged, "writes")
        return conclude(
            history, self, found, undecided, counts=counts, evidence=cap_list("lost", missing), scope=scope
        )

    def _check_registers(self, history: History) -> Verdict:
        counts, found = RegisterLossCounts(), Findings(self)
        unordered = history.once(order_of) == UNORDERED
        missing: list[Any] = []
        undecided: list[str] = []
        for key, account in plain_accounts_of(history).items():
            register, view = account.register, account.view
            counts.acknowledged += len(register.acknowledged)
            found.include(register.impossible_values())
            counts.keys_judged += bool(view.replies and register.acknowledged)
            if unordered:
                counts.clobbered_in_order += len(account.missing)
                continue
            if account.doubt:
                undecided.append(f"key {key}: {account.doubt}")
            if (wrong := account.wrongly_missing) and view.can_prove_loss:
                counts.lost_total += len(wrong)
                missing += [get_written_value(write) for write in wrong if write.f != "delete"]
                kind = "vanished" if _get_last_value(view) is None else "rolled-back"
                found.add(kind, [wrong[0].index], _explain_overwritten, register, kind, wrong, view, key=key)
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


def _get_last_value(view: View) -> Any:
    return next(iter(view.replies[0].ids), None)


def _name_state(*, is_early: bool) -> str:
    return "state after a round" if is_early else "final state"


def _explain_overwritten(register: Overwrites, kind: str, lost: list[Operation], view: View) -> Anomaly:
    """Describes the first lost write of a plain register."""
    write, final, left = lost[0], view.replies[0].op, _get_last_value(view)
    finals = [final] if view.is_early else [each.op for each in view.replies]
    nodes = ", ".join(sorted({read.node for read in finals if read.node}))
    through, where = f" by {write.node}" if write.node else "", f" through {nodes}" if nodes else ""
    fate = "find no value" if left is None else f"return the older value {value_text(left)}"
    later = (
        f", and so {'is' if len(lost) == 2 else 'are'} {plural.count(len(lost) - 1, 'later one')}"
        if len(lost) > 1
        else ""
    )
    reads = "the final reads" if final.invoke.meta.get("final") else "the reads after its round"
    state = f"{reads}{where} {fate}"
    shows: list[Step] = [(final, f"{_name_state(is_early=view.is_early)}: {value_text(left)}")]
    if final.f == "replica":
        state = f"the final reads show it, but none of the replicas {nodes} stores it"
        shows = [(each.op, f"stores {ids(each.ids)}") for each in view.replies]
    message = f"Lost write: {write_text(write)} was acknowledged{through}, but is gone{later}; {state}"
    steps: list[Step] = [
        (write, "acknowledged, so it must stay until a newer write replaces it"),
        *shows,
        *(register.prove_outdated(left, view.end, write) or ()),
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

    def lacks_write(key: Any, ids: Sequence[Any]) -> bool:
        if (graph := graphs.get(key)) is None:
            return False
        # Only a replaced value without its successor shows that a delete is missing.
        old = [id for id in ids if id in graph.replacing_writes]
        return bool(graph.list_missing(ids)) or len(graph.descent.find_replaced(old, ids)) < len(old)

    return lacks_write


def _list_accounts(history: History) -> Iterable[Account]:
    """Returns the account of every key that a client used or a node holds."""
    accounts = dict(accounts_of(history))
    for seen in history.once(Ending).stages:
        for snapshot in seen.replicas.values():
            accounts |= {
                key: Account(history, Graph(key=key)) for key in snapshot.value if key not in accounts
            }
    return accounts.values()


def _find_impossible_values(account: Account, found: Findings) -> None:
    """Finds ids that were read even though their put failed or no client ever wrote them."""
    graph = account.graph
    known, begun = set[Any](), graph.begun
    for reply in account.list_sightings():
        op = reply.op
        for id in reply.ids:
            if (id not in begun or begun[id] > op.end) and id not in known:
                known.add(id)
                put = graph.puts.get(id)
                kind = "failed-but-visible" if put is not None and put.type == "fail" else "phantom"
                found.add(kind, [o.index for o in (op, put) if o], impossible_value, op, graph.key, id, put)


def _find_lww_losses(history: History, account: Account, found: Findings) -> list[Any]:
    """Finds lost writes in a store with last-write-wins. Returns their ids."""
    graph = account.graph
    older = next(iter(_survivors(graph, account.visible)[-1:]), None)
    kind = "vanished" if older is None else "clobbered-in-order"
    for id in account.lost:
        found.add(
            kind, [graph.puts[id].index], _explain_loss, history, account, kind, id, older, key=graph.key
        )
    return account.lost


def _survivors(graph: Graph, visible: set[Any]) -> list[Operation]:
    """Returns the puts whose values are visible, in the order in which they began."""
    return sorted((graph.puts[v] for v in visible if v in graph.puts), key=lambda o: o.index)


def _find_causal_losses(history: History, account: Account, found: Findings) -> list[Any]:
    """Finds lost writes that no other lost write replaced. Returns their ids."""
    graph, lost, visible = account.graph, account.lost, account.visible
    shadowed = graph.closure(v for id in lost for v in graph.contexts[id])
    frontier = [id for id in lost if id not in shadowed]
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
        found.add(
            kind, [graph.puts[id].index], _explain_loss, history, account, kind, id, other, key=graph.key
        )
    return frontier


def _explain_loss(history: History, account: Account, kind: str, id: Any, other: Operation | None) -> Anomaly:
    """Describes a lost write. `other` wrote a value that is left at the end, perhaps long after the loss."""
    graph = account.graph
    put = graph.puts[id]
    steps: list[Step] = [(put, "acknowledged, so it must stay until a newer value replaces it")]
    steps += [
        (o, f"{_name_state(is_early=account.is_early)}: neither {id} nor a newer value that replaced it")
        for o in account.list_last_operations()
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
                role = f"concurrent with {id}, and still there{'' if account.is_early else ' at the end'}"
                fate = "it is gone: only concurrent values are left, and it should be their sibling"
                if gone and (rival := _find_overwriter(history, graph, put, gone)):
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
        shows = next(view.op for view in account.views if left in view.ids)
        steps += [(other, role), (shows, f"shows {left}")]
    if not account.is_early and (holders := account.list_holders(id)):
        fate = f"no read returns it in the end, although it is stored on {', '.join(holders)}"
    message = f"Lost write: `put {id}` to {put.key} (event {put.index}) was acknowledged, but {fate}"
    return anomaly(kind, graph.key, message, steps, context=context)


def _find_disappearance(graph: Graph, id: Any) -> tuple[Reply | None, Reply | None]:
    """Returns the last reply to another request that shows a value, and the first reply from which on none shows it."""
    put = graph.puts[id]
    showing = [each for each in graph.replies if id in each.ids and each.op is not put]
    since = max([put.end, *(each.end for each in showing)])
    later = (each for each in graph.replies if each.op.index > since)
    return next(reversed(showing), None), min(later, key=attrgetter("end"), default=None)


def _find_overwriter(history: History, graph: Graph, put: Operation, gone: Reply) -> Operation | None:
    """Returns the put that has overwritten another one, if nothing else can explain why the reply `gone` lacks it.

    Any fault may destroy or delay a write, and any write without an answer may take effect late.
    """
    first_fault = next((op.index for op in timeline_of(history).faults), NEVER)
    if first_fault < gone.end or put.invoke.meta.get("ttl_seconds"):
        return None
    older = graph.closure([put.invoke.value])
    writes = [*(each for id, each in graph.puts.items() if each.possible and id not in older), *graph.deletes]
    match [each for each in writes if put.index < each.end and each.index < gone.end]:
        case [only] if only.f == "put" and gone.ids == (only.invoke.value,):
            return None if graph.descent(only.invoke.value, put.invoke.value) else only
        case _:
            return None
