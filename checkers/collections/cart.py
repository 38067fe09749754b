"""Checks that items stay in a shopping cart until they are removed, and that removed items stay out.

Each item is added only once. An item is lost if the last read does not show it, although it was added and never
removed. An item came back if a read after the heal shows it although it was removed.
"""

from typing import Any

import msgspec

from sunder.checkers.collections.elements import add_impossible_elements, add_lost_element, presence
from sunder.checkers.figures.counts import Fate
from sunder.checkers.figures.elements import list_fates, reads_by_key
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Findings, Step, Verdict, anomaly, cap_list, conclude
from sunder.history.history import History, Operation


class CartCounts(msgspec.Struct):
    """Statistics about all carts, which the verdict reports as evidence."""

    carts: int = 0
    added: int = 0
    """The number of acknowledged adds."""
    removed: int = 0
    """The number of acknowledged removes that found their item."""
    judged: int = 0
    """The number of acknowledged adds and removes that were followed by a final read."""
    reads: int = 0


class Cart(Checker):
    name = "cart"
    claim = "items stay in the cart until they are removed, and then stay out"
    guarantee = bool
    judges_windows = True
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (
        Kind("lost", "Lost item", Category.LOSS),
        Kind("came-back", "Item came back"),
        Kind("duplicate", "Duplicate item"),
        Kind("phantom", "Phantom item"),
        Kind("failed-but-visible", "Failed add is visible"),
    )

    def check(self, history: History) -> Verdict:
        counts = CartCounts()
        found = Findings(self)
        undecided: list[str] = []
        changed = history.by_key("add", "remove")
        lost: list[Any] = []
        back: list[Any] = []
        for key, reads in reads_by_key(history).items():
            added: dict[Any, Operation] = {}
            removed: dict[Any, list[Operation]] = {}
            for op in changed.get(key, ()):
                if op.f == "add":
                    added.setdefault(op.invoke.value, op)
                elif op.possible and op.meta.get("observed") is not False:
                    removed.setdefault(op.invoke.value, []).append(op)
            seen = presence(reads.reads, added)
            add_impossible_elements(found, reads.reads, seen, added, "item")
            # For each item, the first acknowledged remove that found it.
            found_it = (
                [op for op in ops if op.type == "ok" and op.meta.get("observed")] for ops in removed.values()
            )
            sure = [min(ops, key=lambda op: op.end) for ops in found_it if ops]
            changes = [op for op in added.values() if op.type == "ok"] + sure
            last = reads.last
            judged = [op for op in changes if last and not reads.is_early and last.index >= op.end]
            counts.carts += 1
            counts.reads += len(reads.reads)
            counts.added += len(changes) - len(sure)
            counts.removed += len(sure)
            counts.judged += len(judged)
            if len(judged) < len(changes):
                unread = len(changes) - len(judged)
                undecided.append(f"cart {key}: no final read after {unread} acknowledged changes")
            if last is None:
                continue
            shown = [
                (read, set(read.value or ())) for read in reads.final or (() if reads.is_early else (last,))
            ]
            for add, fate in list_fates(changed.get(key, ()), last):
                if fate is Fate.LOST:
                    lost.append(add.invoke.value)
                    add_lost_element(found, add, reads, seen.get(add.invoke.value), "item")
            for remove in sure:
                item = remove.invoke.value
                again = next(
                    (read for read, items in shown if read.index > remove.end and item in items), None
                )
                if again is not None:
                    back.append(item)
                    add = added.get(item)
                    witness = [each.index for each in (remove, again, add) if each]
                    found.add("came-back", witness, _explain_back, remove, again, add, key=key)
        if counts.reads == 0:
            undecided = ["no read succeeded"]
        elif not (undecided or counts.judged):
            undecided.append("no add or remove was acknowledged")
        evidence = {**cap_list("lost", lost), **cap_list("came_back", back)}
        scope = Scope.of_answers(history, "add", "remove", "read").counting(counts.judged, "changes")
        return conclude(history, self, found, undecided, counts=counts, evidence=evidence, scope=scope)


def _explain_back(remove: Operation, read: Operation, add: Operation | None) -> Anomaly:
    item = remove.invoke.value
    steps: list[Step] = [
        (remove, f"acknowledged; it removed {item}"),
        (read, f"began after the remove had ended, and shows {item} again"),
    ]
    if add is not None:
        steps.append((add, "the only add of this item"))
    message = (
        f"Item came back: {item} was removed from {remove.key} (event {remove.index}), "
        f"but the final read (event {read.index}) shows it again"
    )
    return anomaly("came-back", remove.key, message, steps)
