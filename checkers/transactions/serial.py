"""Looks for a serial order of transactions on registers that explains every read.

The search runs each transaction as early as real time and its reads allow. If several transactions can run, it chooses
the one that must finish first. If the database is correct, this usually gives a valid order at the first attempt. If
the search gets stuck, it undoes its last choices. It gives up early, so a failed search proves nothing.
"""

from typing import Any

import numpy as np

from sunder.history.compiled import portable

STEPS_MAX = 4
"""The search gives up after this many steps for each transaction."""


@portable
def _number_versions(times: Any, reads: Any, writes: Any) -> Any:
    """Numbers the versions of all keys: first the writes, then the initial version of each key.

    Returns four arrays:
    - the version that each read returned
    - the number of reads of each version
    - the start of the latest reader of each version
    - the deadline of each transaction, as an event
    """
    invoked, end = times
    read_at, read_key, source = reads
    write_at, written_key, keys = writes
    written = len(written_key)
    version, due = np.empty(len(read_key), np.int32), end.copy()
    readers, newest = np.zeros(written + keys, np.int32), np.full(written + keys, -1, np.int64)
    for t in range(len(invoked)):
        for i in range(read_at[t], read_at[t + 1]):
            v = written + read_key[i]
            if source[i] >= 0:
                v = write_at[source[i]]
                while written_key[v] != read_key[i]:
                    v += 1
                due[source[i]] = min(due[source[i]], end[t])
            version[i] = v
            readers[v] += 1
            newest[v] = max(newest[v], invoked[t])
    return version, readers, newest, due


@portable
def _search(  # noqa: PLR0915  it cannot call other functions
    times: Any, order: Any, reads: Any, writes: Any, steps_max: int
) -> Any:
    """Runs the transactions one after another, those with the lowest `rank` first. Returns the transactions that ran,
    in this order."""
    invoked, end = times
    by_start, by_end, rank = order
    read_at, read_key, version, readers, newest = reads
    keys: int
    write_at, written_key, keys = writes
    size, written = len(invoked), len(written_key)
    # `queue` lists the writes of each key in the order in which their transactions ended. The writes before `first`
    # have already run.
    key_at = np.zeros(keys + 2, np.int64)
    for key in written_key:
        key_at[key + 2] += 1
    for key in range(keys):
        key_at[key + 2] += key_at[key + 1]
    queue = np.empty(written, np.int32)
    place, writer = queue.copy(), queue.copy()
    for t in by_end:
        for v in range(write_at[t], write_at[t + 1]):
            at = key_at[written_key[v] + 1]
            key_at[written_key[v] + 1] += 1
            queue[at], place[v], writer[v] = v, at, t
    first = key_at[:-1].copy()
    current = written + np.arange(keys)
    replaced = np.empty(written, np.int32)
    # A linked list of the transactions that have not run, in the order in which they began. `size` is its head.
    following, previous = np.empty(size + 1, np.int32), np.empty(size + 1, np.int32)
    last = size
    for t in by_start:
        following[last], previous[t] = t, last
        last = t
    following[last], previous[size] = size, last
    done = np.zeros(size, np.bool_)
    ran, certain = np.empty(size, np.int32), np.empty(size, np.bool_)
    count, above = 0, -1
    for _ in range(steps_max):
        # Find the transaction with the lowest `rank` that can run now and was not yet tried at this position.
        best, sure, t = -1, False, following[size]
        limit = end[t]
        while t != size and invoked[t] <= limit and not sure:
            limit = min(limit, end[t])
            possible = rank[t] > above
            for i in range(read_at[t], read_at[t + 1]):
                possible = possible and current[read_key[i]] == version[i]
            harmless = True
            for v in range(write_at[t], write_at[t + 1] if possible else write_at[t]):
                key, own = written_key[v], 0
                for i in range(read_at[t], read_at[t + 1]):
                    own += version[i] == current[key]
                possible = possible and readers[current[key]] == own
                if newest[v] >= 0:
                    # If another write of the key ended before the last reader of `v` began, this other write must come
                    # before `v`.
                    harmless = False
                    while done[writer[queue[first[key]]]]:
                        first[key] += 1
                    at = first[key]
                    while at < key_at[key + 1] and (done[writer[queue[at]]] or queue[at] == v):
                        at += 1
                    possible = possible and (at == key_at[key + 1] or end[writer[queue[at]]] >= newest[v])
            if possible and (harmless or best < 0 or rank[t] < rank[best]):
                best, sure = t, harmless
            t = following[t]
        if best >= 0:
            t, above = best, -1
            for i in range(read_at[t], read_at[t + 1]):
                readers[version[i]] -= 1
            for v in range(write_at[t], write_at[t + 1]):
                replaced[v], current[written_key[v]] = current[written_key[v]], v
            done[t] = True
            following[previous[t]], previous[following[t]] = following[t], previous[t]
            ran[count], certain[count] = t, sure
            count += 1
            if count == size:
                break
            continue
        # Undo everything back to the last choice.
        undone = False
        while not undone:
            if count == 0:
                return ran[:0]
            count -= 1
            t, undone = ran[count], not certain[count]
            for v in range(write_at[t], write_at[t + 1]):
                current[written_key[v]] = replaced[v]
                first[written_key[v]] = min(first[written_key[v]], place[v])
            for i in range(read_at[t], read_at[t + 1]):
                readers[version[i]] += 1
            done[t] = False
            following[previous[t]] = previous[following[t]] = t
        above = rank[t]
    return ran[:count]


def serial_order(uses: Any, invoked: Any, end: Any, *, fast: bool) -> Any:
    """Returns an order that explains all reads, and in which each transaction runs between its events `invoked` and `end`.

    `uses` is of the type `Uses` (constraints.py). Returns None if no order was found.
    """
    size = len(invoked)
    if not size:
        return invoked

    def positions(transaction: Any) -> Any:
        return np.append(0, np.cumsum(np.bincount(transaction, minlength=size)))

    read_at, write_at = positions(uses.reader), positions(uses.writer)
    reads = read_at, uses.read_key, uses.source
    writes = write_at, uses.written_key, uses.keys
    version, readers, newest, due = _number_versions(fast)((invoked, end), reads, writes)
    rank = np.empty(size, np.int32)
    rank[np.argsort(due, kind="stable")] = np.arange(size)
    ordered = np.argsort(invoked, kind="stable"), np.argsort(end, kind="stable"), rank
    reads = read_at, uses.read_key, version, readers, newest
    order = _search(fast)((invoked, end), ordered, reads, writes, STEPS_MAX * size + 1000)
    return order if len(order) == size else None
