"""Contains the loops of `constraints.py`, which compute the order of transactions.

The loops run as ordinary Python for small histories, and are compiled for large ones. Edges have the form of
`constraints.Edges`. The first nodes represent transactions: each transaction has one node for each of the `moments` at
which it takes effect. All other nodes represent real time, or the elements of lists.
"""

from heapq import heappop, heappush
from typing import Any

import numpy as np

from sunder.history.compiled import portable

UNSET = -1


@portable
def components(at: Any, target: Any) -> Any:
    """Finds the strongly connected components of a graph (Tarjan, 1972). Returns for each node the id of its component.

    The edges of node i lead to `target[at[i]:at[i + 1]]`. An edge never leads to a component with a higher id.
    """
    nodes = len(at) - 1
    turn = at.copy()
    number, low = np.zeros(nodes, np.int32), np.zeros(nodes, np.int32)
    component = np.full(nodes, -1, np.int32)
    stack, walk = np.empty(nodes, np.int32), np.empty(nodes, np.int32)
    stacked, counter, found = 0, 0, 0
    for root in range(nodes):
        walk[0], depth = root, 1 if number[root] == 0 else 0
        while depth:
            i = walk[depth - 1]
            if number[i] == 0:
                counter += 1
                number[i] = low[i] = counter
                stack[stacked] = i
                stacked += 1
            if turn[i] < at[i + 1]:
                to = target[turn[i]]
                turn[i] += 1
                if number[to] == 0:
                    walk[depth] = to
                    depth += 1
                elif component[to] < 0:
                    low[i] = min(low[i], number[to])
                continue
            depth -= 1
            if depth:
                low[walk[depth - 1]] = min(low[walk[depth - 1]], low[i])
            if low[i] == number[i]:
                while component[i] < 0:
                    stacked -= 1
                    component[stack[stacked]] = found
                found += 1
    return component


@portable
def times(at: Any, members: Any, by_end: Any, invoked: Any, end: Any, moments: int, first: int) -> Any:
    """Returns edges that represent the real-time order within groups of transactions.

    To keep the number of edges small, each group has a chain of additional nodes: one for the end of each transaction.
    An edge leads from each transaction to the node of its own end. Another edge leads to the transaction from the node
    of the last end before it began. `members` lists the transactions of each group in the order in which they began,
    and `by_end` in the order in which they ended.
    """
    edges = np.full((3 * len(members), 4), UNSET, np.int32)
    size = 0
    for group in range(len(at) - 1):
        done, before = at[group], UNSET
        for i in range(at[group], at[group + 1]):
            t = members[i]
            while end[by_end[done]] < invoked[t]:
                edges[size, 0], edges[size, 1] = moments * by_end[done] + moments - 1, first + done
                size += 1
                if before != UNSET:
                    edges[size, 0], edges[size, 1] = before, first + done
                    size += 1
                before = first + done
                done += 1
            if before != UNSET:
                edges[size, 0], edges[size, 1] = before, moments * t
                size += 1
    return edges[:size]


@portable
def clocks(
    order: Any, at: Any, origin: Any, moments: int, transactions: int, chain: Any, place: Any, width: int
) -> Any:
    """Returns a vector clock for each node. For each chain, the clock contains the position of the last node of this
    chain that came before the node. For the node's own chain, it contains the position of the node itself.

    `order` lists all nodes, earlier ones first. The edges to node i come from `origin[at[i]:at[i + 1]]`. Also adds each
    transaction without a chain to a chain, if possible. There are at most `width` chains.
    """
    clock = np.full((len(order), width), UNSET, np.int32)
    length = np.zeros(width, np.int32)
    used = 0
    for t in range(transactions):
        if chain[t] >= 0:
            used = max(used, chain[t] + 1)
            length[chain[t]] = max(length[chain[t]], place[t] + 1)
    for node in order:
        row = clock[node]
        for edge in range(at[node], at[node + 1]):
            row[:] = np.maximum(row, clock[origin[edge]])
        t = node // moments
        if t >= transactions:
            continue
        if chain[t] < 0 and node == moments * t:
            c = 0
            while c < used and row[c] != moments * length[c] - 1:
                c += 1
            if c < width:
                used = max(used, c + 1)
                chain[t], place[t] = c, length[c]
                length[c] += 1
        if chain[t] >= 0:
            row[chain[t]] = moments * place[t] + node % moments
    return clock


@portable
def follow(reads: Any, groups: Any, moments: int, total: bool) -> Any:  # noqa: PLR0915  it cannot call other functions
    """Applies the two rules of `arbitration.py` once, and returns the new edges.

    If `total` is false, only the first rule applies. `writer` lists the transactions that wrote each key, sorted by key
    and chain. The entries for key k start at index `group_at[key_at[k]]`.
    """
    reader, read_key, source = reads
    key_at, group_at, writer, chain, place, clock = groups
    edges = np.full((1024 + 2 * len(reader), 4), UNSET, np.int32)
    size, last = 0, moments - 1
    for i in range(len(reader)):
        t, by, begin = reader[i], source[i], moments * reader[i]
        more = 2 * (key_at[read_key[i] + 1] - key_at[read_key[i]])
        if size + more > len(edges):
            edges = np.concatenate((edges, np.full((len(edges) + more, 4), UNSET, np.int32)))
        for group in range(key_at[read_key[i]], key_at[read_key[i] + 1]):
            first, stop = group_at[group], group_at[group + 1]
            c = chain[writer[first]]
            # Find the newest write of this chain that `t` must have seen.
            low, high = first, stop
            while low < high:
                middle = (low + high) >> 1
                if moments * place[writer[middle]] + last <= clock[begin, c]:
                    low = middle + 1
                else:
                    high = middle
            if low > first and writer[low - 1] == t:
                low -= 1
            if low > first and writer[low - 1] != by:
                other = writer[low - 1]
                if by == UNSET:
                    edges[size, 0], edges[size, 1] = begin, moments * other + last
                    edges[size, 2], edges[size, 3] = moments * other + last, begin
                    size += 1
                elif moments * place[other] + last > clock[moments * by, c]:
                    edges[size, 0], edges[size, 1] = moments * other + last, moments * by
                    edges[size, 2], edges[size, 3] = moments * other + last, begin
                    size += 1
            if not total:
                continue
            # Find the oldest write of this chain that came after the version that `t` read.
            low, high = first, stop
            if by != UNSET:
                if chain[by] < 0:
                    continue
                while low < high:
                    middle = (low + high) >> 1
                    if clock[moments * writer[middle], chain[by]] < moments * place[by] + last:
                        low = middle + 1
                    else:
                        high = middle
                if low < stop and writer[low] == by:
                    low += 1
            if low == stop or writer[low] == t:
                continue
            other = moments * writer[low] + last
            if chain[t] < 0 or clock[other, chain[t]] < moments * place[t]:
                edges[size, 0], edges[size, 1] = begin, other
                if by != UNSET:
                    edges[size, 2], edges[size, 3] = moments * by + last, moments * writer[low]
                size += 1
    return edges[:size]


@portable
def separate(groups: Any) -> Any:
    """Returns new edges between transactions that wrote the same key. At levels with snapshots, such transactions
    cannot overlap, so one must come completely before the other.
    """
    key_at, group_at, writer, chain, place, clock = groups
    edges = np.full((1024 + 2 * len(writer), 4), UNSET, np.int32)
    size = 0
    for key in range(len(key_at) - 1):
        for i in range(group_at[key_at[key]], group_at[key_at[key + 1]]):
            t = writer[i]
            more = key_at[key + 1] - key_at[key]
            if size + more > len(edges):
                edges = np.concatenate((edges, np.full((len(edges) + more, 4), UNSET, np.int32)))
            for group in range(key_at[key], key_at[key + 1]):
                first, low, high = group_at[group], group_at[group], group_at[group + 1]
                c = chain[writer[first]]
                while low < high:
                    middle = (low + high) >> 1
                    if 2 * place[writer[middle]] <= clock[2 * t + 1, c]:
                        low = middle + 1
                    else:
                        high = middle
                if low > first and writer[low - 1] == t:
                    low -= 1
                if low > first and 2 * place[writer[low - 1]] + 1 > clock[2 * t, c]:
                    other = writer[low - 1]
                    edges[size, 0], edges[size, 1] = 2 * other + 1, 2 * t
                    edges[size, 2], edges[size, 3] = 2 * other, 2 * t + 1
                    size += 1
    return edges[:size]


@portable
def advance(order: Any, at: Any, target: Any, due: Any) -> None:
    """Lowers the deadlines in `due`, so that no node has a later deadline than its successors.

    `order` lists all nodes, earlier ones first.
    """
    for i in range(len(order) - 1, -1, -1):
        for edge in range(at[order[i]], at[order[i] + 1]):
            due[order[i]] = min(due[order[i]], due[target[edge]])


@portable
def run_in_order(  # noqa: PLR0915  it cannot call other functions
    graph: Any, reads: Any, writes: Any, versions: Any, rank: Any, moments: int
) -> Any:
    """Executes the nodes in a topological order, and prefers nodes with a low `rank`. A write waits until all readers of
    the previous version have run.

    `missing` is the number of edges to each node, `readers` is the number of reads of each version, and `current` is
    the first version of each key. If all remaining writes wait for each other, the earliest one runs without waiting.
    Returns the writes that ran without waiting, each as (replaced version, transaction), and the position of each node
    in the order.
    """
    at, target, missing = graph
    read_at, read_key, read = reads
    write_at, written_key, written = writes
    readers, current = versions
    nodes, transactions, keys = len(at) - 1, len(read_at) - 1, len(current)
    by_rank = np.argsort(rank)
    place, ran = np.empty(nodes, np.int32), 0
    waiting, following = np.full(keys, -1, np.int32), np.full(nodes, -1, np.int32)  # lists of nodes, by key
    writing = np.zeros(keys, np.bool_)  # whether a transaction that will write the key has begun
    ready = [0 for _ in range(0)]  # the ranks of the nodes that can run next
    for node in range(nodes):
        if missing[node] == 0:
            heappush(ready, rank[node])
    blocked: Any = [(0, 0) for _ in range(0)]  # tells numba the type of the items
    while True:
        forced = len(ready) == 0
        if forced:
            # The remaining nodes wait for each other, so none of them is ready. Run the earliest one although it is
            # still waiting. To remove it from the list of its key, also find the node before it in this list.
            oldest, at_key, before = nodes, -1, -1
            for key in range(keys):
                node, previous = waiting[key], -1
                while node >= 0:
                    if node < oldest:
                        oldest, at_key, before = node, key, previous
                    node, previous = following[node], node
            if oldest == nodes:
                return blocked, place
            if before < 0:
                waiting[at_key] = following[oldest]
            else:
                following[before] = following[oldest]
            blocked.append((current[at_key], oldest // moments))
            heappush(ready, rank[oldest])
        node = by_rank[heappop(ready)]
        t = node // moments
        begins, ends = node == moments * t, node == moments * t + moments - 1
        if t < transactions:
            stuck = -1
            for i in range(write_at[t], write_at[t + 1]):
                key, own = written_key[i], 0
                for j in range(read_at[t], read_at[t + 1]):
                    own += begins and read[j] == current[key]
                if (ends and readers[current[key]] > own) or (begins and writing[key]):
                    stuck = key
            if stuck >= 0 and not forced:
                following[node], waiting[stuck] = waiting[stuck], node
                continue
            place[node] = ran
            ran += 1
            for i in range(read_at[t], read_at[t + 1] if begins else read_at[t]):
                readers[read[i]] -= 1
            for i in range(write_at[t], write_at[t + 1]):
                writing[written_key[i]] = not ends
                if ends:
                    current[written_key[i]] = written[i]
        for edge in range(at[node], at[node + 1]):
            missing[target[edge]] -= 1
            if missing[target[edge]] == 0:
                heappush(ready, rank[target[edge]])
        if t < transactions:
            # Other writes may have waited for this transaction. Try them again.
            for keys_of, first, stop in (
                (read_key, read_at[t], read_at[t + 1]),
                (written_key, write_at[t], write_at[t + 1]),
            ):
                for i in range(first, stop):
                    while waiting[keys_of[i]] >= 0:
                        heappush(ready, rank[waiting[keys_of[i]]])
                        waiting[keys_of[i]] = following[waiting[keys_of[i]]]


@portable
def route(at: Any, target: Any, start: int, goal: int, free: int) -> Any:
    """Returns the path from `start` to `goal` that contains the fewest transactions, in reverse order. Nodes from
    number `free` on are not transactions, so they do not count.
    """
    nodes = len(at) - 1
    before, cost = np.full(nodes, UNSET, np.int32), np.full(nodes, nodes + 1, np.int32)
    size = len(target) + 2
    queue = np.empty(2 * size, np.int32)
    head, tail = size, size + 1
    queue[head] = start
    begun = False
    while head < tail:
        node = queue[head]
        head += 1
        if node == goal and begun:
            break
        spent = cost[node] if begun else 0
        begun = True
        for edge in range(at[node], at[node + 1]):
            to = target[edge]
            step = 0 if to >= free else 1
            if spent + step < cost[to]:
                cost[to], before[to] = spent + step, node
                if step:
                    queue[tail] = to
                    tail += 1
                else:
                    head -= 1
                    queue[head] = to
    path = [goal]
    if before[goal] == UNSET:
        return path[:0]
    while before[path[-1]] != start:
        path.append(before[path[-1]])
    path.append(start)
    return path
