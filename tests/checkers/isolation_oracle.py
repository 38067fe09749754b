"""Judges isolation levels of a few transactions by trying every order of their writes, or of the transactions themselves."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain, combinations, pairwise, permutations, product
from typing import Any

from sunder.checkers.transactions.transaction import Transaction

State = dict[str, Any]
Edges = set[tuple[int, int]]
Found = list[Transaction]


def serializable(found: Found, order: str = "") -> bool:
    """Whether some order of all committed transactions explains every read.

    With `order`, some transactions must come in the order in which they ran: those of the same client (`process`),
    those that use a common key (`partition`), or all (`realtime`).
    """
    return _possible(found, order, snapshots=False)


def snapshot_isolation(found: Found, *, strong: bool = False) -> bool:
    """Whether all reads of each transaction fit one snapshot, and no two overlapping transactions wrote the same key."""
    return _possible(found, "realtime" if strong else "", snapshots=True)


def read_uncommitted(found: Found) -> bool:
    return any(_acyclic(v.ww) for v in _versions(found, dirty=True))


def read_committed(found: Found) -> bool:
    return any(_acyclic(v.ww | v.wr) for v in _versions(found))


def read_atomic(found: Found) -> bool:
    """Whether a transaction that saw one write of another transaction always saw all writes of that transaction."""
    return any(_acyclic(v.ww | v.wr) and v.whole and not v.misses(v.wr) for v in _versions(found))


def causal(found: Found) -> bool:
    """Whether each transaction saw all writes that it depends on, through its reads or earlier transactions of its client."""
    return any(
        _acyclic(v.ww | v.wr | v.session) and v.whole and not v.misses(closed(v.wr | v.session))
        for v in _versions(found)
    )


def parallel_snapshot_isolation(found: Found) -> bool:
    """Whether each transaction saw everything that came before the writes that it read or replaced."""
    return any(
        v.whole and _acyclic(v.ww | v.wr) and not v.misses(closed(v.ww | v.wr)) for v in _versions(found)
    )


IN_ONE_ORDER: dict[str, Callable[[Found], bool]] = {
    "snapshot-isolation": snapshot_isolation,
    "strong-snapshot-isolation": lambda found: snapshot_isolation(found, strong=True),
    "repeatable-read": serializable,  # differs from serializable only for reads of ranges
    "serializable": serializable,
    "strong-session-serializable": lambda found: serializable(found, "process"),
    "strong-partition-serializable": lambda found: serializable(found, "partition"),
    "strict-serializable": lambda found: serializable(found, "realtime"),
}
"""The levels that require one order of all transactions, each with its definition."""


class _Versions:
    """One order of the versions of each key, and the dependencies that follow from it."""

    def __init__(self, chosen: Found, order: State) -> None:
        self.writer = {(s.key, s.value): n for n, t in enumerate(chosen) for s in t.steps if s.f == "append"}
        pairs = {(self.writer[k, a], self.writer[k, b]) for k, o in order.items() for a, b in pairwise(o)}
        self.ww = {(a, b) for a, b in pairs if a != b}
        self.wr: Edges = set()
        self.session = {
            (a, b) for a, b in permutations(range(len(chosen)), 2) if before(chosen[a], chosen[b], "process")
        }
        self.whole = True
        """Whether all reads of a key in one transaction found the same version, apart from the transaction's own
        writes."""
        self._missed: Edges = set()
        """Pairs (a, b) of transactions: `b` read an older version of a key than the one that `a` wrote."""
        for n, t in enumerate(chosen):
            found: dict[str, tuple[int, ...]] = {}
            own: dict[str, tuple[int, ...]] = {}
            for s in t.steps:
                if s.f == "append":
                    own[s.key] = (*own.get(s.key, ()), s.value)
                    continue
                if not s.known:
                    continue
                theirs = s.value[: len(s.value) - len(own.get(s.key, ()))]
                self.whole &= s.value == found.setdefault(s.key, theirs) + own.get(s.key, ())
                self.wr |= {(by, n) for v in theirs if (by := self.writer.get((s.key, v), n)) != n}
                later = order[s.key][len(theirs) :]
                self._missed |= {(self.writer[s.key, v], n) for v in later if self.writer[s.key, v] != n}
            for key, values in own.items():
                self.whole &= [v for v in order[key] if v in values] == list(values)

    def misses(self, seen: Edges) -> bool:
        """Each pair (a, b) in `seen` requires that `b` saw the writes of `a`. Returns whether any pair breaks this
        rule."""
        return bool(self._missed & seen)


def _versions(found: Found, *, dirty: bool = False) -> Iterator[_Versions]:
    """Yields every order of versions that explains all reads. With `dirty`, reads may also return aborted or replaced
    values.
    """
    every = {(s.key, s.value) for t in found for s in t.steps if s.f == "append"}
    for chosen in committed(found):
        last = {(t.index, s.key): s.value for t in chosen for s in t.steps if s.f == "append"}
        writer = {(s.key, s.value): t.index for t in chosen for s in t.steps if s.f == "append"}
        reads: defaultdict[str, list[tuple[int, ...]]] = defaultdict(list)
        possible = True
        steps = [(t, i, s) for t in chosen for i, s in enumerate(t.steps)]
        for t, i, s in (each for each in steps if each[2].f == "r" and each[2].known):
            reads[s.key].append(tuple(v for v in s.value if (s.key, v) in writer))
            possible &= {(s.key, v) for v in s.value} <= (every if dirty else writer.keys())
            possible &= not any(
                later.key == s.key and later.value in s.value for later in t.steps[i:] if later.f != "r"
            )
            if possible and not dirty and s.value and (by := writer[s.key, s.value[-1]]) != t.index:
                possible = last[by, s.key] == s.value[-1]
        if possible:
            orders = {
                key: [
                    order
                    for order in permutations([value for k, value in writer if k == key])
                    if all(order[: len(r)] == r for r in ([_agreed(reads[key])] if dirty else reads[key]))
                ]
                for key in {s.key for t in chosen for s in t.steps}
            }
            for each in product(*orders.values()):
                yield _Versions(chosen, dict(zip(orders, each, strict=True)))


def _agreed(reads: list[tuple[int, ...]]) -> tuple[int, ...]:
    """Shortens the longest read until no other read contradicts it."""
    longest = max(reads, key=len, default=())
    lengths = range(len(longest), -1, -1)
    return next(longest[:n] for n in lengths if all(r[:n] == longest[: min(n, len(r))] for r in reads))


def committed(found: Found) -> Iterator[Found]:
    """Yields every possible set of committed transactions. An unanswered transaction may or may not have committed."""
    certain = [t for t in found if t.status == "ok"]
    open_ = [t for t in found if t.status == "info"]
    for more in chain.from_iterable(combinations(open_, n) for n in range(len(open_) + 1)):
        yield sorted([*certain, *more], key=lambda t: t.index)


def before(a: Transaction, b: Transaction, order: str) -> bool:
    """Whether the order requires that `a` comes before `b`."""
    related = {
        "": False,
        "process": a.process == b.process,
        "partition": bool({s.key for s in a.steps} & {s.key for s in b.steps}),
        "realtime": True,
    }
    return related[order] and a.completed < b.invoked


def closed(edges: Edges) -> Edges:
    while more := {(a, d) for a, b in edges for c, d in edges if b == c} - edges:
        edges = edges | more
    return edges


def _acyclic(edges: Edges) -> bool:
    return all(a != b for a, b in closed(edges))


def _possible(found: Found, order: str, *, snapshots: bool) -> bool:
    """Tries every order in which the transactions can begin and end. Without snapshots, only one runs at a time.

    A transaction reads when it begins, and writes when it ends. Unanswered transactions may never begin.
    """
    found = [t for t in found if t.status != "fail"]
    needed = sum(1 << i for i, t in enumerate(found) if t.status == "ok")
    earlier = [sum(1 << j for j, other in enumerate(found) if before(other, t, order)) for t in found]
    writes = [{s.key for s in t.steps if s.f != "r"} for t in found]
    seen: set[tuple[int, int, tuple[tuple[str, Any], ...]]] = set()
    queue = [(0, 0, ())]
    while queue:
        moment = begun, ended, held = queue.pop()
        if moment in seen:
            continue
        seen.add(moment)
        if ended & needed == needed:
            return True
        running = [i for i in range(len(found)) if (begun & ~ended) >> i & 1]
        for i in running:
            queue.append((begun, ended | 1 << i, tuple(sorted(_written(found[i], dict(held)).items()))))
        for i, t in enumerate(found):
            late = any(earlier[j] >> i & 1 for j in range(len(found)) if begun >> j & 1)
            if (
                begun >> i & 1
                or late
                or earlier[i] & ~ended & (needed | begun)
                or (running and not snapshots)
            ):
                continue
            if any(writes[i] & writes[j] for j in running) or not _reads(t, dict(held)):
                continue
            if not writes[i]:
                # This transaction only reads, so it can end at once. No other order needs to be tried.
                queue.append((begun | 1 << i, ended | 1 << i, held))
                break
            queue.append((begun | 1 << i, ended, held))
    return False


def _written(transaction: Transaction, held: State) -> State:
    for s in transaction.steps:
        if s.f != "r":
            held[s.key] = (*held.get(s.key, ()), s.value) if s.f == "append" else s.value
    return held


def _reads(transaction: Transaction, held: State) -> bool:
    """Whether the transaction could read its values in a database with the content `held`."""
    for s in transaction.steps:
        if s.f != "r":
            held[s.key] = (*held.get(s.key, ()), s.value) if s.f == "append" else s.value
        elif s.known and (s.value or None) != (held.get(s.key) or None):
            return False
    return True
