"""Represents what is known about the order of transactions on registers, as a graph.

The nodes are transactions. At levels with snapshots, a transaction has two nodes: it reads at its start, and writes at its
commit. Other nodes represent real time, or the elements of lists.

The edges are dependencies in Adya's sense: `wr` to a reader, `ww` to the writer of
a later version, `rw` from a reader to the writer of a later version, and the order that the isolation level requires.

The search often needs to know what came before a transaction. To answer this quickly, it distributes the transactions
over a few chains. Transactions of the same chain ran one after another. So it suffices to store, for each transaction
and each chain, the last transaction of this chain that came before it. This is a vector clock.

`precedence.py` contains the loops, which are compiled for large histories.
"""

from copy import copy
from itertools import pairwise
from typing import Any, Literal, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from sunder.checkers.transactions import precedence
from sunder.checkers.transactions.precedence import UNSET
from sunder.history.history import NEVER

Ints = NDArray[np.int32]
Edges = NDArray[np.int32]
"""One row for each edge: its source, its target, and the first and last node of the path from which the edge was inferred.
The last two are UNSET if the edge was not inferred."""

CLOCKS_BYTES_MAX = 2_000_000_000
"""The maximum size of all vector clocks together, in bytes. Each node has a clock with one entry for each chain."""

CHAINS_MAX = 64
"""The maximum number of chains in a large history. The level `causal` has no such limit. If a transaction fits into no
chain, the rules may miss edges from and to its writes."""

SMALL_CHAINS = 1_000_000
"""A small history may have more than CHAINS_MAX chains, as long as all clocks together have fewer entries than this."""

STARTS_MAX = 16
"""The maximum number of starting points to try when looking for a short cycle."""

NO_PAIRS, NO_EDGES = np.empty((0, 2), np.int32), np.empty((0, 4), np.int32)

Order = Literal["", "process", "partition", "realtime"]


class Rule(msgspec.Struct, frozen=True):
    """What an isolation level requires."""

    order: Order = ""
    """The order of transactions that the level preserves, if any. `partition` is the real-time order of transactions
    that share a key."""
    moments: int = 1
    """The number of moments at which a transaction takes effect: 1 if it reads and writes at the same moment, 2 if it reads
    when it begins and writes when it ends."""
    sees: Literal["nothing", "values", "sources", "causes", "older", "everything"] = "everything"
    """The writes that a transaction must have seen. Each value in this list includes the writes of the values above it:

    - `values`: the writes whose values the transaction read
    - `sources`: also all other writes of the transactions that wrote these values, or any element of these lists
    - `causes`: also all writes that those transactions may have seen
    - `older`: also the writes of transactions that wrote older versions
    - `everything`: all earlier writes
    """


class Uses(NamedTuple):
    """How committed transactions used registers or lists. Transactions and keys are numbers from 0.

    Leaves out reads of a transaction's own writes, and writes that the same transaction replaced.
    """

    invoked: NDArray[np.int64]
    end: NDArray[np.int64]
    process: Ints
    reader: Ints
    read_key: Ints
    source: Ints
    """The transaction whose write the reader saw, or UNSET for the initial state."""
    writer: Ints
    written_key: Ints
    place: Ints
    """The position of each write in its list. UNSET for registers, and for appends that nobody read."""
    keys: int
    replaced: Ints = NO_PAIRS
    """Pairs of transactions where the second one certainly replaced a write of the first one."""
    missed: Ints = NO_PAIRS
    """Pairs of transactions where the second one certainly replaced a version that the first one read."""
    lists: bool = False

    def only(self, kept: Any) -> Uses:
        """Returns a copy with only the transactions in `kept`, as if the others had never happened."""
        # UNSET is -1, so `number[UNSET]` is the extra entry at the end. It stays UNSET.
        number = np.full(len(self.invoked) + 1, UNSET, np.int32)
        number[kept] = np.arange(len(kept), dtype=np.int32)
        reads = (number[self.reader] >= 0) & ((number[self.source] >= 0) | (self.source == UNSET))
        writes = number[self.writer] >= 0
        return Uses(
            self.invoked[kept],
            self.end[kept],
            self.process[kept],
            number[self.reader[reads]],
            self.read_key[reads],
            number[self.source[reads]],
            number[self.writer[writes]],
            self.written_key[writes],
            self.place[writes],
            self.keys,
        )

    def within(self, kept: Any, group: Any) -> Uses:
        """Returns a copy with only the transactions in `kept`. Transaction `kept[i]` belongs to the group `group[i]`.

        Every transaction outside of a group must come before or after the entire group. So a value that was written
        outside is part of the group's initial state, and each group can have separate registers or lists.
        """
        number = np.full(len(self.invoked) + 1, UNSET, np.int32)
        number[kept] = np.arange(len(kept), dtype=np.int32)
        group_of = np.full(len(number), UNSET, np.int64)
        group_of[kept] = group
        reads, writes = number[self.reader] >= 0, number[self.writer] >= 0
        reader, source = self.reader[reads], self.source[reads]
        replaced, missed = (
            pairs[(pairs >= 0).all(axis=1)] for pairs in (number[self.replaced], number[self.missed])
        )
        users = np.concatenate([group_of[reader], group_of[self.writer[writes]]])
        keys = np.concatenate([self.read_key[reads], self.written_key[writes]])
        own, key = np.unique(users * self.keys + keys, return_inverse=True)
        key = key.astype(np.int32)
        return self.only(kept)._replace(
            reader=number[reader],
            read_key=key[: len(reader)],
            source=np.where(group_of[source] == group_of[reader], number[source], np.int32(UNSET)),
            written_key=key[len(reader) :],
            keys=len(own),
            replaced=replaced,
            missed=missed,
            lists=self.lists,
        )

    def list_shown_appends(self) -> tuple[Any, Any]:
        """Returns the appends that reads showed, sorted by key and position. Also returns, for each read, where the last
        append that it showed is in this array, or UNSET.

        A read of a list also shows all earlier appends to this list.
        """
        rows = np.flatnonzero(self.place != UNSET)
        if not len(rows):
            return rows, np.full(len(self.reader), UNSET)
        rows = rows[np.lexsort((self.place[rows], self.written_key[rows]))]
        names = self.writer[rows].astype(np.int64) * self.keys + self.written_key[rows]
        wanted = self.source.astype(np.int64) * self.keys + self.read_key
        by_name = np.argsort(names)
        found = by_name[np.searchsorted(names[by_name], wanted).clip(max=len(rows) - 1)]
        return rows, np.where(names[found] == wanted, found, UNSET)

    def without_reads(self, readers: Any) -> Uses:
        """Returns a copy without the reads of each transaction t for which `readers[t]` is true."""
        kept = ~readers[self.reader]
        return self._replace(reader=self.reader[kept], read_key=self.read_key[kept], source=self.source[kept])


def edges_between(source: Any, target: Any, cause_from: Any = UNSET, cause_to: Any = UNSET) -> Edges:
    return np.stack(np.broadcast_arrays(source, target, cause_from, cause_to), axis=1).astype(np.int32)


def among(values: Any, known: Any) -> Any:
    """Does the same as `np.isin(values, known)`, but faster."""
    ordered = np.sort(known)
    return ordered.searchsorted(values, "left") < ordered.searchsorted(values, "right")


class Constraints:
    """A partial order of transactions, which must hold at one isolation level.

    At first, it has the `wr` edges and the order that the level requires. `assumed` is a pair (order, respects). The
    level does not require this order, but the search assumes that transaction t respects it if `respects[t]` is true.
    """

    def __init__(
        self, uses: Uses, rule: Rule, *, fast: bool = False, assumed: tuple[Order, Any] = ("", ())
    ) -> None:
        self.uses, self.rule, self._fast = uses, rule, fast
        self._transactions = len(uses.invoked)
        self._moments, self._last = rule.moments, rule.moments - 1
        self._first = self._moments * self._transactions
        """The first node that does not belong to a transaction."""
        self._chain = np.full(self._transactions, UNSET, np.int32)
        self._place = np.full(self._transactions, UNSET, np.int32)
        self._width = 16
        if rule.order == "process":
            self._chain_sessions()
        every = np.arange(self._transactions, dtype=np.int32)
        seen = (uses.source != UNSET) & (rule.sees != "nothing")
        edges = [self.after(uses.source[seen], uses.reader[seen])]
        if self._last:
            edges.append(edges_between(2 * every, 2 * every + 1))
        self._nodes = self._first
        if rule.sees in ("sources", "causes"):  # the stronger levels follow `ww` edges, which imply these
            edges.append(self._earlier_elements())
            self._nodes += int((uses.place != UNSET).sum())
        orders: list[tuple[Order, Ints]] = [
            (rule.order, every),
            (assumed[0], every[np.flatnonzero(assumed[1])]),
        ]
        for order, members in orders:
            edges.append(self._build_order_edges(order, members))
            self._nodes = max(self._nodes, int(edges[-1][:, :2].max(initial=-1)) + 1)
        self._use(np.concatenate(edges))

    def _use(self, edges: Edges) -> None:
        self.edges = edges
        at, origin = self._neighbours(edges, 1)
        self._component = precedence.components(self._fast)(at, origin)
        """The strongly connected component of each node. Earlier components have lower numbers."""
        self._size = np.bincount(self._component)

    def adding(self, *edges: Edges) -> Constraints:
        """Returns a copy that also has these edges. Its chains can grow without changing the original."""
        more = copy(self)
        more._chain, more._place = self._chain.copy(), self._place.copy()
        more._use(np.concatenate([self.edges, *edges]))
        return more

    @property
    def cyclic(self) -> bool:
        return bool(self._size.max(initial=1) > 1 or (self.edges[:, 0] == self.edges[:, 1]).any())

    @property
    def in_cycles(self) -> Any:
        """The transactions that are part of a cycle."""
        return np.flatnonzero(self._size[self._component[: self._first]] > 1) // self._moments

    def groups(self) -> tuple[Any, Any]:
        """Returns the transactions that are part of a cycle, and for each one the number of its strongly connected component."""
        found = np.unique(self.in_cycles)
        return found, self._component[self._moments * found]

    @property
    def chained(self) -> bool:
        """Whether every transaction is part of a chain. If not, `infer_edges` may miss edges."""
        return bool((self._chain >= 0).all())

    def _group_by_key(self, key: Any, size: int) -> tuple[Any, Any]:
        """Returns the rows sorted by key, and the position at which the rows of each key begin."""
        if self._fast:
            from sunder.checkers.kernels import by_key  # noqa: PLC0415  loads numba

            return by_key(np.ascontiguousarray(key), size)
        rows = np.argsort(key, kind="stable")
        return rows, np.searchsorted(key[rows], np.arange(size + 1))

    def _neighbours(self, edges: Edges, side: int) -> tuple[Any, Any]:
        """Returns (at, others). Node i has edges to `others[at[i]:at[i + 1]]` if `side` is 0, and edges from these
        nodes if `side` is 1."""
        rows, at = self._group_by_key(edges[:, side], self._nodes)
        return at, edges[rows, 1 - side]

    def after(self, earlier: Any, later: Any) -> Edges:
        """Returns `wr` or `ww` edges, from the commit of `earlier[i]` to the start of `later[i]`, for each i."""
        return edges_between(self._moments * earlier + self._last, self._moments * later)

    def before(self, earlier: Any, later: Any) -> Edges:
        """Returns `rw` edges, from the start of `earlier[i]` to the commit of `later[i]`, for each i."""
        return edges_between(self._moments * earlier, self._moments * later + self._last)

    def _earlier_elements(self) -> Edges:
        """Returns paths from the writer of each element of a list to all transactions that read this element.

        To keep the number of edges small, each list has a chain of additional nodes, one for each append.
        """
        uses = self.uses
        rows, last = uses.list_shown_appends()
        node = self._nodes + np.arange(len(rows))
        same = uses.written_key[rows[1:]] == uses.written_key[rows[:-1]]
        return np.concatenate(
            [
                edges_between(uses.writer[rows], node),
                edges_between(node[:-1][same], node[1:][same]),
                edges_between(node[last[last != UNSET]], uses.reader[last != UNSET]),
            ]
        )

    def _build_order_edges(self, order: Order, members: Ints) -> Edges:
        """Returns edges for the order of the transactions in `members`."""
        uses = self.uses
        if order == "process":
            rows = members[np.argsort(uses.process[members], kind="stable")]
            # No edge begins at a transaction without an answer, because it may take effect after the client's next
            # transaction.
            answered = uses.end[rows] != NEVER
            last = np.maximum.accumulate(np.where(answered, np.arange(len(rows)), 0))[:-1]
            same = answered[last] & (uses.process[rows[1:]] == uses.process[rows[last]])
            return self.after(rows[last][same], rows[1:][same])
        if not order:
            return NO_EDGES
        group = np.zeros(len(members), np.int64)
        if order == "partition":
            users = np.concatenate([uses.reader, uses.writer]).astype(np.int64)
            keys = np.concatenate([uses.read_key, uses.written_key]).astype(np.int64)
            pairs = np.unique(keys * self._transactions + users)
            group, members = pairs // self._transactions, (pairs % self._transactions).astype(np.int32)
        by_end = members[np.lexsort((uses.end[members], group))]
        at = np.searchsorted(group, np.arange(int(group.max(initial=0)) + 2))
        return precedence.times(self._fast)(
            at, members, by_end, uses.invoked, uses.end, self._moments, self._nodes
        )

    def _chain_sessions(self) -> None:
        """Makes each session a chain, unless there are too many sessions.

        Leaves out transactions without an answer, because they have no fixed place in their session.
        """
        answered = np.flatnonzero(self.uses.end != NEVER)
        names, session = np.unique(self.uses.process[answered], return_inverse=True)
        if 0 < len(names) <= CHAINS_MAX:
            self._width = max(self._width, len(names))
            rows, at = self._group_by_key(session, len(names))
            self._chain[answered] = session
            self._place[answered[rows]] = np.arange(len(rows)) - np.repeat(at[:-1], np.diff(at))

    def _clocks(self) -> Any:
        """Returns the vector clock of each node. Also adds transactions to chains."""
        at, origin = self._neighbours(self.edges, 1)
        order = np.argsort(self._component, kind="stable").astype(np.int32)
        width_max = CLOCKS_BYTES_MAX // (4 * self._nodes)
        if self.rule.sees != "causes":
            width_max = min(width_max, max(CHAINS_MAX, SMALL_CHAINS // self._nodes))
        while True:
            clock = precedence.clocks(self._fast)(
                order, at, origin, self._moments, self._transactions, self._chain, self._place, self._width
            )
            if self.chained or 4 * self._width > width_max:
                return clock
            self._width *= 4

    def infer_edges(self) -> Edges:
        """Applies the two rules of `arbitration.py` once, and returns the new edges."""
        uses, moments = self.uses, self._moments
        self._clock = self._clocks()
        in_chain = np.flatnonzero(self._chain[uses.writer] >= 0)
        writer, key = uses.writer[in_chain], uses.written_key[in_chain]
        rows = np.lexsort((self._place[writer], self._chain[writer], key))
        writer, key = writer[rows], key[rows]
        begins = np.ones(len(writer), bool)
        begins[1:] = (key[1:] != key[:-1]) | (self._chain[writer[1:]] != self._chain[writer[:-1]])
        group_at = np.append(np.flatnonzero(begins), len(writer))
        key_at = np.searchsorted(key[group_at[:-1]], np.arange(uses.keys + 1))
        total = self.rule.sees == "everything"
        groups = key_at, group_at, writer, self._chain, self._place, self._clock
        reads = uses.reader, uses.read_key, uses.source
        new = precedence.follow(self._fast)(reads, groups, moments, total)
        if moments == 2:
            new = np.concatenate([new, precedence.separate(self._fast)(groups)])
        if self.chained:
            return new
        # For transactions without a chain, the rules may return edges that are already known.
        pairs, known = (e[:, 0].astype(np.int64) * self._nodes + e[:, 1] for e in (new, self.edges))
        return new[~among(pairs, known)]

    def are_open(self, pairs: Any) -> Any:
        """Returns for each pair of transactions whether their order is still open. Call `infer_edges` first."""
        undecided: Any = (pairs >= 0).all(axis=1)
        undecided[undecided] = self._chain[pairs[undecided, 0]] >= 0
        earlier, later = pairs[undecided].T
        seen = self._clock[self._moments * later, self._chain[earlier]]
        undecided[undecided] = self._moments * self._place[earlier] + self._last > seen
        return undecided

    def run(self) -> Any:
        """Simulates a serial execution of the transactions. Those that ended earlier run first, if possible.

        Returns the writes that ran too early, and the position of each node in the order. A write ran too early if it
        replaced a value that another transaction still had to read. Each of these writes is returned as a pair: the
        transaction that wrote the old value, and the transaction that replaced it.
        """
        uses, first = self.uses, len(self.uses.writer)
        at, target = self._neighbours(self.edges, 0)
        due = np.full(self._nodes, NEVER)
        due[: self._first] = np.repeat(uses.end, self._moments)
        precedence.advance(self._fast)(np.argsort(self._component), at, target, due)
        # Number the versions of all keys: first the writes, then the initial version of each key.
        written = uses.written_key.astype(np.int64) * self._transactions + uses.writer
        read = uses.read_key.astype(np.int64) * self._transactions + uses.source
        in_order = np.argsort(written, kind="stable")
        found = np.append(in_order, 0)[np.searchsorted(written[in_order], read)]
        version = np.where(uses.source == UNSET, first + uses.read_key, found)
        reads, read_at = self._group_by_key(uses.reader, self._transactions)
        writes, write_at = self._group_by_key(uses.writer, self._transactions)
        early, place = precedence.run_in_order(self._fast)(
            (at, target, np.bincount(self.edges[:, 1], minlength=self._nodes)),
            (read_at, uses.read_key[reads], version[reads]),
            (write_at, uses.written_key[writes], writes),
            (np.bincount(version, minlength=first + uses.keys), first + np.arange(uses.keys)),
            np.argsort(np.lexsort((self._component, due))),
            self._moments,
        )
        writer = np.concatenate([uses.writer, np.full(uses.keys, UNSET, np.int32)])
        return np.array([(writer[version], t) for version, t in early], np.int32).reshape(-1, 2), place

    def replacing(self, place: Any) -> Any:
        """Returns pairs of transactions where the second one replaced a write of the first one. `place` is the position
        of each node in the order.
        """
        writer, key = self.uses.writer, self.uses.written_key
        rows = np.lexsort((place[self._moments * writer + self._last], key))
        same = key[rows[1:]] == key[rows[:-1]]
        return np.stack([writer[rows[:-1][same]], writer[rows[1:][same]]], axis=1)

    def explained_by(self, place: Any) -> bool:
        """Whether the level allows all reads if the writes happened in the order given by `place`, as returned by
        `run`."""
        total = self.adding(self.after(*self.replacing(place).T))
        return (
            not total.cyclic
            and not len(total.infer_edges())
            and bool((total._chain[self.uses.writer] >= 0).all())  # the rules skip writes without a chain
        )

    def proof(self, causes: Edges) -> Any:
        """Returns the transactions of a short cycle, and the transactions that prove the edges of this cycle.

        An inferred edge is proven by a path of other edges. `causes` contains the edges of all these paths. A path may
        contain inferred edges too, but only edges with a lower index than the edge that it proves.
        """
        inside = self.edges[self._component[self.edges[:, 0]] == self._component[self.edges[:, 1]]]
        at, target = self._neighbours(inside, 0)
        starts = np.unique(inside[-STARTS_MAX:, 0]).tolist()
        route = precedence.route(self._fast)
        cycles = [route(at, target, start, start, self._first) for start in starts]
        shortest = min((c for c in cycles if len(c)), key=lambda nodes: sum(n < self._first for n in nodes))
        paths, proof = [shortest[::-1]], set[int]()
        done = set[tuple[int, int]]()
        while paths:
            nodes = paths.pop()
            proof.update(int(node) // self._moments for node in nodes if node < self._first)
            for step in pairwise(nodes):
                if step in done:
                    continue
                done.add(step)
                [first, *_] = np.flatnonzero((self.edges[:, 0] == step[0]) & (self.edges[:, 1] == step[1]))
                source, target = self.edges[first, 2:].tolist()
                if source != UNSET:
                    at, following = self._neighbours(causes[:first], 0)
                    paths.append(route(at, following, source, target, self._first)[::-1])
        return np.array(sorted(proof))
