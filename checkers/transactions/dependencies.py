"""Finds out how committed transactions depend on each other.

Each value is written only once, so a read shows which transaction wrote it.

The elements of a list are in the order in which they were appended. So the longest read of a list shows the order of its
versions. Appends that nobody read came after the elements of this list, in an unknown order.

For registers, less is known. The initial state comes first. If a transaction reads a value and then writes a new one, the
new value replaced the old one.

The order of versions gives the edges of Adya's graph:

- `ww`: the second transaction wrote the next version of a key,
- `wr`: the second transaction read what the first one wrote,
- `rw`: the first transaction read a version that the second one replaced.

A transaction without an answer is part of the graph only if one of its writes was read, because then it must have
committed.
"""

from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import accumulate, chain, filterfalse, pairwise
from typing import Any, Literal, cast

import msgspec

from sunder.checkers.isolation_levels import DEFAULT, Guarantee
from sunder.checkers.transactions.transaction import Transaction, value_or_nothing, without_first_values
from sunder.checkers.verdict import ANOMALIES_MAX
from sunder.history.history import NEVER
from sunder.history.own_keys import is_own_key

Kind = Literal["ww", "wr", "rw", "process", "partition", "realtime"]

READERS_MAX, SUCCESSORS_MAX = 30, 2
"""If a version has more readers than this, a quick inference connects them to only so many of its successors."""

INITIAL: tuple[()] = ()
"""The version of a key before anything was written. Later versions of a list are named by their last element."""


class Dependency(msgspec.Struct, frozen=True, gc=False):
    """Why one transaction came after another. `key` went from version `old` to version `new`.

    For `wr`, `new` is the version that was read.
    """

    kind: Kind
    key: Any = None
    old: Any = None
    new: Any = None


FIRST, SECOND = "\0first\0", "\0second\0"


class Finding(msgspec.Struct, frozen=True):
    """An anomaly other than a cycle, with the transactions that show it.

    `message` may contain the placeholders FIRST and SECOND, for the names of the first two transactions.
    """

    name: str
    key: Any
    transactions: tuple[int, ...]
    message: str


class _Versions(msgspec.Struct, frozen=True):
    """The versions of a key. Maps each version to those that certainly followed it, to its writer, and to its readers."""

    key: Any
    following: dict[Any, tuple[Any, ...]]
    writers: dict[Any, int]
    readers: dict[Any, tuple[int, ...]]
    order: list[Any]
    """The elements of a list that reads showed, in order. Empty for a register."""


class Graph:
    """The dependencies between transactions.

    `edges[a][b]` says why b came after a. Both are positions in the list of transactions.
    """

    def __init__(self) -> None:
        self.edges: defaultdict[int, dict[int, tuple[Dependency, ...]]] = defaultdict(dict)
        self.unordered: list[list[int]] = []
        """Lists for each key the transactions whose appends were never read. The order of these appends is unknown."""
        self.untried = False
        """Whether the search for cycles gave up before it had tried every order of the appends in `unordered`."""
        self.versions: list[_Versions] = []
        self.is_partial = False
        """Whether edges were left out to save time. A cycle is then still an anomaly, but its absence proves nothing."""

    def find_missed_writes(self, nodes: Collection[int]) -> Iterator[tuple[int, int, Dependency]]:
        """Yields pairs of transactions where the first one read a version of a key, and the second one wrote a later
        version.

        The `rw` edges of the graph are not enough for this, because they lead only to the writer of the next version.
        """
        for each in self.versions:
            for version, readers in each.readers.items():
                left = [t for t in readers if t in nodes]
                later = dict.fromkeys(each.following.get(version, ())) if left else {}
                for new in (queue := list(later)):
                    more = [v for v in each.following.get(new, ()) if v not in later]
                    later.update(dict.fromkeys(more))
                    queue += more
                    if (writer := each.writers[new]) in nodes:
                        for t in left:
                            if t != writer:
                                yield t, writer, Dependency("rw", each.key, version, new)

    def find_seen_writes(self, nodes: Collection[int]) -> Iterator[tuple[int, int, Dependency]]:
        """Yields pairs of transactions where the second one read an element that the first one appended.

        The `wr` edges of the graph are not enough for this, because they begin only at the writer of the last element.
        """
        for each in self.versions:
            earlier = dict[int, Any]()
            for version in each.order:
                for t in each.readers.get(version, ()):
                    for writer, element in earlier.items() if t in nodes else ():
                        if writer != t:
                            yield writer, t, Dependency("wr", each.key, None, element)
                if each.writers[version] in nodes:
                    earlier[each.writers[version]] = version

    def add(self, source: int, destination: int, dependency: Dependency) -> None:
        if source != destination:
            known = self.edges[source].get(destination, ())
            if not known or all(each.kind != dependency.kind for each in known):
                self.edges[source][destination] = (*known, dependency)


class _Key:
    """Everything that is known about one key."""

    def __init__(self) -> None:
        self.writer: dict[Any, int] = {}
        self.failed: dict[Any, int] = {}
        self.reads: list[tuple[int, Any]] = []
        """The reads of committed transactions, as (transaction, content)."""
        self.ambiguous = False
        self.steps: set[str] = set()
        """The kinds of steps that used the key: `append`, `w` or `r`."""

    @cached_property
    def is_list(self) -> bool:
        return "append" in self.steps or any(isinstance(read, tuple) for _, read in self.reads)

    @cached_property
    def longest(self) -> tuple[Any, ...]:
        """The elements of the longest read."""
        return max((_elements(read) for _, read in self.reads), key=len, default=())

    @cached_property
    def _plausible(self) -> bool:
        """Whether the longest read has no repeated, aborted or unwritten element."""
        return len(set(self.longest)) == len(self.longest) and all(e in self.writer for e in self.longest)

    @cached_property
    def unwritten_reads(self) -> dict[Any, int]:
        """The first two values of a register that were read but never written, each with its first reader."""
        found = dict[Any, int]()
        for t, read in self.reads:
            if len(found) < 2 and read not in self.writer and read not in self.failed:
                found.setdefault(read, t)
        return found

    def is_plausible(self, elements: tuple[Any, ...]) -> bool:
        """Whether the longest read begins with these elements, and has no repeated or aborted element."""
        return self._plausible and self.longest[: len(elements)] == elements


class Inference:
    """Builds the dependency graph, and collects all anomalies except cycles.

    `undecided` maps each key that could not be judged to the reason. If `keys` is given, only these keys are examined.
    `known` lists transactions that certainly committed. `guarantee` says which initial values registers may have.
    With `is_quick`, the graph may be partial.
    """

    def __init__(
        self,
        found: list[Transaction],
        keys: Collection[Any] | None = None,
        known: Iterable[int] = (),
        guarantee: Guarantee = DEFAULT,
        *,
        is_quick: bool = False,
    ) -> None:
        self._is_quick = is_quick
        self._first, self._preloaded = guarantee.first, guarantee.preloaded
        self.transactions = found = without_first_values(found, guarantee)
        self._wanted = keys
        self.findings: list[Finding] = []
        """The first of each kind, as many as a verdict can show."""
        self.counts = Counter[str]()
        """The number of all findings of each kind."""
        self._described = Counter[tuple[str, bool, int]]()
        self.undecided: dict[Any, str] = {}
        self.first_unclear = False
        """Whether some key is undecided because a client wrote a value that may also be the key's initial value."""
        self.graph = Graph()
        self._keys: defaultdict[Any, _Key] = defaultdict(_Key)
        self._collect()
        self.committed = self._find_committed(known)
        self._certain = frozenset(self.committed)
        for key in [*self._keys]:
            content = self._keys.pop(key)  # frees its memory while the graph grows
            if content.ambiguous:
                self.undecided[key] = (
                    "one value was written twice, or equals the initial value, so it is unclear which write a read returned"
                )
            elif (
                self._preloaded
                and (first := self._unclear_first_value(key, content, stale=guarantee.may_be_stale))
                is not None
            ):
                self.first_unclear = True
                self.undecided[key] = (
                    f"a read returned {first}, which may be the initial value or a written value; "
                    "if registers begin with nil, add `--initial nil`"
                )
            elif content.is_list and "w" in content.steps:
                self.undecided[key] = "it is used as a list and as a register"
            else:
                self._infer(key, content)
        for t in self.committed:
            steps = found[t].steps
            if found[t].status == "ok" and len({step.key for step in steps}) < len(steps):
                self._look_inside(t)

    def _collect(self) -> None:
        for t, transaction in enumerate(self.transactions):
            for step in transaction.steps:
                if self._wanted is not None and step.key not in self._wanted:
                    continue
                content = self._keys[step.key]
                content.steps.add(step.f)
                if step.f == "r":
                    if transaction.status == "ok":
                        content.reads.append((t, step.value))
                    continue
                content.ambiguous |= step.value in content.writer or step.value in content.failed
                content.ambiguous |= step.f == "w" and step.value in (None, self._first(step.key))
                (content.failed if transaction.status == "fail" else content.writer)[step.value] = t

    def _unclear_first_value(self, key: Any, content: _Key, *, stale: bool) -> Any:
        """Returns a value that clients read and wrote, but that may also be the initial value of the register. Returns
        None if there is no such value.

        Many tables are filled with 0 before the test. So a read of 0 may show the initial value, unless a successful
        write of 0 had ended before the read began. With `stale`, it may show the initial value even then. Any other
        value was there at the beginning if a client read it before the write of this value began. A read of nil shows
        that the register began empty.
        """
        found = self.transactions
        if content.is_list or any(read is None for _, read in content.reads):
            return None
        for t, read in content.reads:
            writer = content.writer.get(read, content.failed.get(read))
            if writer is None:
                continue
            begin, end = found[writer].invoked, found[writer].completed
            zero = read == 0 and (stale or 0 in content.failed or found[t].invoked < end)
            if (zero or found[t].completed < begin) and self._read_first(t, key) == read:
                return read
        return None

    def _find_committed(self, known: Iterable[int]) -> list[int]:
        """Returns the transactions that certainly committed.

        They were acknowledged, or another transaction read one of their writes.
        """
        seen = {*known, *(t for t, each in enumerate(self.transactions) if each.status == "ok")}
        for content in self._keys.values():
            unsure = {value for value, t in content.writer.items() if t not in seen}
            for _, read in content.reads if unsure else ():
                seen.update(content.writer[value] for value in unsure.intersection(_elements(read)))
        return sorted(seen)

    def _infer(self, key: Any, content: _Key) -> None:
        for t, read in content.reads:
            self._look_at_read(key, content, t, read)
        writers = {value: t for value, t in content.writer.items() if t in self._certain}
        order = self._list_order(key, content) if content.is_list else None
        self._look_for_lost_updates(key, content)
        if order is not None:
            following = self._pair_appends(order, writers)
        else:
            following = self._register_order(key, writers)
        readers = _group_readers(content, order)
        for version, ts in readers.items():
            if version in writers:
                read = Dependency("wr", key, None, version)
                for t in ts:
                    self.graph.add(writers[version], t, read)
        after = defaultdict[Any, list[Any]](list)
        for old, new in following:
            if new not in writers:
                continue
            after[old].append(new)
            if old in writers:
                self.graph.add(writers[old], writers[new], Dependency("ww", key, old, new))
            missed, own = Dependency("rw", key, old, new), readers.get(old, ())
            # All readers of a version precede all writes that may come next. In a broken history, both are many.
            if self._is_quick and len(own) > READERS_MAX and len(after[old]) > SUCCESSORS_MAX:
                self.graph.is_partial = True
                continue
            for t in own:
                self.graph.add(t, writers[new], missed)
        self.graph.versions.append(_Versions(key, _compact(after), writers, _compact(readers), order or []))

    def _pair_appends(self, order: list[Any], writers: dict[Any, int]) -> list[tuple[Any, Any]]:
        """Returns each version of a list with those that may directly follow it."""
        read_once = set(order)
        unread = [value for value in writers if value not in read_once]
        # Transactions without an answer may have been aborted. So also connect the acknowledged appends directly.
        certain = [value for value in order if self.transactions[writers[value]].status == "ok"]
        following = list(dict.fromkeys([*pairwise([INITIAL, *order]), *pairwise(certain)]))
        newest = {order[-1] if order else INITIAL, *certain[-1:]}
        # If a transaction made several appends that nobody read, only the first of them can directly follow the
        # newest version that was read.
        first = dict[int, Any]()
        for value in unread:
            first.setdefault(writers[value], value)
        following += [(old, value) for old in newest for value in first.values()]
        if len(first) > 1:
            self.graph.unordered.append(list(first))
        return following

    def _look_at_read(self, key: Any, content: _Key, t: int, read: Any) -> None:
        """Finds reads of values that should not be visible, for example because their transaction was aborted."""
        elements = _elements(read)
        if not content.is_plausible(elements):
            self._look_at_elements(key, content, t, elements)
        if elements and (writer := content.writer.get(elements[-1])) not in (None, t):
            own = [s.value for s in self.transactions[writer].steps if s.f != "r" and s.key == key]
            if elements[-1] != own[-1]:
                message = f"{FIRST} read {elements[-1]} from {key}, but {SECOND}, which wrote it, then wrote {own[-1]} as well"
                self._find("G1b", key, (t, writer), message)

    def _look_at_elements(self, key: Any, content: _Key, t: int, elements: tuple[Any, ...]) -> None:
        """Finds repeated, aborted and unwritten elements. A read may have very many of them."""

        def describe_duplicate(_: object) -> tuple[Iterable[int], str]:
            before = set[Any]()
            twice = next(e for e in elements if e in before or before.add(e))
            return (t,), f"{FIRST} read {key} as {value_or_nothing(elements)}, which contains {twice} twice"

        def describe_aborted(i: int) -> tuple[Iterable[int], str]:
            message = f"{FIRST} read {elements[i]} from {key}, which {SECOND} wrote, but {SECOND} was aborted"
            return (t, content.failed[elements[i]]), message

        def describe_dirty(i: int) -> tuple[Iterable[int], str]:
            element = elements[i]
            message = f"{FIRST} read {elements[i + 1]} from {key} after {element}, but {SECOND}, which wrote {element}, aborted"
            return (t, content.failed[element]), message

        def describe_unwritten(element: Any) -> tuple[Iterable[int], str]:
            also = f", and {SECOND} read another value that nobody wrote" if others else ""
            return (t, *others), f"{FIRST} read {element} from {key}, which nobody wrote{also}"

        if len(set(elements)) < len(elements):
            self._find_each("duplicate-elements", key, 1, [None], describe_duplicate)
        wrong = [*filterfalse(content.writer.__contains__, elements)]
        if (
            aborted := [i for i, e in enumerate(elements) if e in content.failed]
            if wrong and content.failed
            else []
        ):
            last = next((i for i in reversed(range(len(elements))) if elements[i] in content.writer), -1)
            self._find_each("G1a", key, 2, aborted, describe_aborted)
            self._find_each("dirty-update", key, 2, aborted[: bisect(aborted, last)], describe_dirty)
            wrong = [*filterfalse(content.failed.__contains__, wrong)]
        # A register has only one initial value. So if reads show two that nobody wrote, one of these reads is wrong.
        firsts = content.unwritten_reads if wrong and self._preloaded and not content.is_list else {}
        others = [reader for value, reader in firsts.items() if value != wrong[0]][:1]
        self._find_each("unwritten", key, len({t, *others}), wrong, describe_unwritten)

    def _look_for_lost_updates(self, key: Any, content: _Key) -> None:
        """Finds transactions that read the same version of the key and both replaced it."""
        updated, writers = dict[Any, int](), {*content.writer.values()}
        for t in dict.fromkeys(t for t, _ in content.reads):
            if t not in writers or (base := self._read_first(t, key)) is None:
                continue
            if (other := updated.setdefault(base, t)) != t:
                found = f"{key} empty" if base == INITIAL else f"{base} in {key}"
                message = f"{FIRST} and {SECOND} both found {found}, and both changed it, so the second one missed the change of the first"
                self._find("lost-update", key, (other, t), message)

    def _read_first(self, t: int, key: Any) -> Any:
        """Returns the version of the key that the transaction found at its first read, without its own appends.

        Returns None if the transaction never read the key, or wrote it first.
        """
        own = 0
        for step in self.transactions[t].steps:
            if step.key == key:
                if step.f == "w":
                    return None
                if step.f == "r":
                    elements = _elements(step.value)
                    return _version(elements[: len(elements) - own])
                own += 1
        return None

    def _list_order(self, key: Any, content: _Key) -> list[Any]:
        """Returns the elements of a list in order, as in its longest read."""
        # Aborted appends may vanish between two reads. They do not affect the order of other appends.
        reads = [(t, cast("tuple[Any, ...]", read)) for t, read in content.reads if isinstance(read, tuple)]
        if content.failed:
            reads = [(t, tuple(filterfalse(content.failed.__contains__, read))) for t, read in reads]
        if not reads:
            return []
        longest_by, longest = max(reads, key=lambda each: len(each[1]))
        agreed = len(longest)
        for t, read in reads:
            if longest[: len(read)] != read:
                if agreed == len(longest):
                    message = f"{FIRST} read {key} as {value_or_nothing(read)}, but {SECOND} read it as {value_or_nothing(longest)}"
                    self._find("incompatible-order", key, (t, longest_by), message)
                agreed = min(
                    agreed, next(i for i, e in enumerate(read) if i >= len(longest) or e != longest[i])
                )
        order = list(dict.fromkeys(element for element in longest[:agreed] if element in content.writer))
        place = {value: i for i, value in enumerate(order)}
        appends = Counter(content.writer[value] for value in order)
        for t in (t for t, count in appends.items() if count > 1):
            own = [
                s.value
                for s in self.transactions[t].steps
                if s.f != "r" and s.key == key and s.value in place
            ]
            if own != sorted(own, key=place.__getitem__):
                message = f"{FIRST} appended {own} to {key} in this order, but {SECOND} read them in a different order"
                self._find("internal", key, (t, longest_by), message)
        return order

    def _register_order(self, key: Any, writers: dict[Any, int]) -> list[tuple[Any, Any]]:
        """Returns pairs of versions of a register where the first one is certainly older."""
        following = [(INITIAL, value) for value in writers]
        for t in set(writers.values()):
            before: Any = None
            for step in self.transactions[t].steps:
                if step.key != key:
                    continue
                if step.f != "r":
                    if before is not None:
                        following.append((before, step.value))
                    before = step.value
                elif step.known:
                    before = step.value
        return list(dict.fromkeys(following))

    def _look_inside(self, t: int) -> None:
        """Finds reads that contradict earlier steps of their own transaction."""
        known = dict[Any, Any]()  # the content that this transaction must see, by key

        # What this transaction appended to each key before reading it.
        own = defaultdict[Any, tuple[Any, ...]](tuple)
        later = defaultdict[Any, set[Any]](set)
        for step in self.transactions[t].steps:
            if step.f != "r":
                later[step.key].add(step.value)
        for step in self.transactions[t].steps:
            key, value = step.key, step.value
            if step.f == "r":
                elements = _elements(value)
                # The read may be right if another transaction wrote the same value, or if the register began with 0.
                unclear = key in self.undecided or (self._preloaded and value == 0)
                if not unclear and (early := later[key].intersection(elements)):
                    message = f"{FIRST} read {min(early, key=str)} from {key}, which it wrote only later"
                    self._find("future-read", key, (t,), message)
                elif (key in known and _elements(known[key]) != elements) or elements[
                    len(elements) - len(own[key]) :
                ] != own[key]:
                    wanted = known.get(key, own[key])
                    message = f"{FIRST} read {key} as {value_or_nothing(value)}, but its earlier steps require {value_or_nothing(wanted)}"
                    self._find("internal", key, (t,), message)
                known[key], own[key] = value, ()
                continue
            later[key].discard(value)
            if step.f == "w":
                known[key] = value
            elif key in known:
                known[key] = (*_elements(known[key]), value)
            else:
                own[key] += (value,)

    def _find(self, name: str, key: Any, shown: Iterable[int], message: str) -> None:
        shown = tuple(dict.fromkeys(shown))
        self._find_each(name, key, len(shown), [None], lambda _: (shown, message))

    def _find_each(
        self,
        name: str,
        key: Any,
        size: int,
        items: Sequence[Any],
        describe: Callable[[Any], tuple[Iterable[int], str]],
    ) -> None:
        """Counts a finding with `size` transactions for each item, but describes only those that a verdict can show."""
        if not items:
            return
        self.counts[name] += len(items)
        group = name, is_own_key(key), size  # a verdict sorts its anomalies by these
        for shown, message in map(describe, items[: ANOMALIES_MAX - self._described[group]]):
            self._described[group] += 1
            self.findings.append(Finding(name, key, tuple(dict.fromkeys(shown)), message))


def _compact(lists: Mapping[Any, list[Any]]) -> dict[Any, tuple[Any, ...]]:
    """Short tuples take half the memory of lists."""
    return {name: tuple(each) for name, each in lists.items()}


def _group_readers(content: _Key, order: list[Any] | None) -> defaultdict[Any, list[int]]:
    """Returns the transactions that read each version. `order` is that of a list's elements."""
    readers = defaultdict[Any, list[int]](list)
    ordered = tuple(order or ())
    for t, read in content.reads:
        elements = _elements(read)
        if order is None or elements == ordered[: len(elements)]:
            readers[_version(elements)].append(t)
            # If a transaction read its own append, it also read the version before this append.
            if order and elements and content.writer[elements[-1]] == t:
                readers[_version(tuple(e for e in elements if content.writer[e] != t))].append(t)
    return readers


def _elements(read: Any) -> tuple[Any, ...]:
    """Returns the elements of a list, or the value of a register as the only element."""
    if isinstance(read, tuple):
        return read  # pyright: ignore[reportUnknownVariableType]  a cast would cost a call
    return () if read is None else (read,)


def _version(elements: tuple[Any, ...]) -> Any:
    return elements[-1] if elements else INITIAL


def find_suspects(
    graph: Graph, found: list[Transaction], committed: list[int]
) -> tuple[list[int], list[int]]:
    """Returns the transactions that may be part of a cycle of dependencies and orders. A correct history has none.

    Also returns the likeliest of them, the earliest first: both ends of each dependency that points backwards.

    Sorts the transactions topologically (Kahn, 1962), but never against real time. If a cycle blocks this, the
    transaction that ended first comes next. Each cycle then lies within the spans of the dependencies that point backwards.
    """
    waiting = Counter(chain.from_iterable(graph.edges.values()))
    """For each transaction, the number of unsorted transactions on which it depends."""
    position: dict[int, int] = {}
    ready: list[int] = []
    begun, not_begun = set[int](), committed[::-1]

    def place(t: int) -> None:
        position[t] = len(position)
        for later in graph.edges.get(t, ()):
            waiting[later] -= 1
            if not waiting[later] and later in begun and later not in position:
                ready.append(later)

    for first in sorted(committed, key=lambda t: found[t].completed):
        while not_begun and found[not_begun[-1]].invoked <= found[first].completed:
            begun.add(t := not_begun.pop())
            if not waiting.get(t):
                ready.append(t)
        while first not in position:
            place(ready.pop() if ready else first)

    reach = [-1] * len(position)
    """For each position, the last position from which a dependency points back to it."""
    likeliest: dict[int, None] = {}
    for t, at in position.items():
        for later in graph.edges.get(t, ()):
            if position[later] < at:
                reach[position[later]] = at
                likeliest[t] = likeliest[later] = None
    spanned = (t for (t, at), end in zip(position.items(), accumulate(reach, max), strict=True) if at <= end)
    return sorted(spanned), [*likeliest]


def process_order(found: list[Transaction], committed: list[int]) -> Iterable[tuple[int, int]]:
    """Returns pairs of successive transactions of the same client.

    A transaction without an answer is never the first one of a pair, because it may take effect after the client's next
    transaction.
    """
    last = dict[int | str, int]()
    for t in committed:
        if (before := last.get(found[t].process)) is not None:
            yield before, t
        if found[t].completed != NEVER:
            last[found[t].process] = t


def realtime_order(found: list[Transaction], committed: list[int]) -> Iterable[tuple[int, int]]:
    """Returns pairs of transactions where the first one ended before the second one began.

    Leaves out pairs that follow from other pairs.
    """
    ended = sorted(committed, key=lambda t: found[t].completed)
    # The completed transactions after which no other completed one began. Every older transaction ended before one of
    # these began, so it needs no pairs of its own.
    frontier: list[int] = []
    done = 0
    for t in committed:
        while found[ended[done]].completed < found[t].invoked:
            newest = found[ended[done]]
            frontier = [u for u in frontier if found[u].completed >= newest.invoked]
            frontier.append(ended[done])
            done += 1
        for u in frontier:
            yield u, t


def partition_order(found: list[Transaction], committed: list[int]) -> Iterable[tuple[int, int]]:
    """Returns the same pairs as `realtime_order`, but only for transactions that use the same key."""
    users = defaultdict[Any, dict[int, None]](dict)
    for t in committed:
        for step in found[t].steps:
            users[step.key][t] = None
    for same in users.values():
        yield from realtime_order(found, list(same))


def stale_order(graph: Graph, found: list[Transaction], committed: list[int]) -> Iterable[tuple[int, int]]:
    """Yields pairs (a, b) of transactions where a ended before b began, although a depends on b.

    `realtime_order` may connect a and b only through other transactions. A direct edge makes the cycle in the report
    shorter.
    """
    for b in committed:
        for a in graph.edges.get(b, ()):
            if found[a].completed < found[b].invoked:
                yield a, b
