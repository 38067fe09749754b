"""Turns the evidence of a run into the moments of one key. `choose_source` takes the best source that the run has:

| source        | where                                  | shows                                                     |
|---------------|----------------------------------------|-----------------------------------------------------------|
| steps         | the built-in store in the simulator    | every step, message and file operation                    |
| polls         | the built-in store on real nodes       | its steps, except for the last ones before a crash        |
| records       | an eventual store in lockstep          | the values in each write to a disk, and in replica reads  |
| copies        | any database in lockstep               | when the files of a node got and lost one write           |
| replica reads | a client with the method `read_replica`| the values of each replica after writes, starts and heals |
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import replace
from heapq import merge
from typing import Any

from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.version_graph import Graph
from sunder.harness.explain.case import Case
from sunder.harness.explain.life.dynamo import captured_messages, change_log
from sunder.harness.explain.life.dynamo.recent_steps import read_polls
from sunder.harness.explain.life.replica_lanes import EMPTY, Moment, Source
from sunder.harness.explain.life.sources.copies import Ledger
from sunder.harness.explain.life.sources.disk_writes import Disks
from sunder.harness.explain.life.sources.replica_reads import list_replica_reads
from sunder.history.capture import Event
from sunder.history.grouping import group_by
from sunder.history.history import History

WRITE_NS = 100_000_000
"""A node has written a new record to its disk within this time."""

NO_EVIDENCE = (
    "Nothing shows when a replica went wrong. Give the client the method `read_replica`, or run the database in lockstep, "
    "where sunder reads what the nodes write to their disks."
)
NO_RECORDS = (
    "sunder finds no records in the nodes' files that have a key and then all its values as decimal text. If the database "
    "compresses or encrypts them, turn that off. Or give the client the method `read_replica`, and run the database in containers."
)
ONLY_LOOKS = (
    "sunder finds no records of this key in the nodes' files. The lanes show what replica reads have found, so they lack "
    "the states between two reads."
)
NO_BODIES = (
    "sunder cannot tell a cart or a set from its elements in the files. Try the workload `register` too."
)
NO_REPLICAS = "sunder cannot tell the replicas of this key from nodes with hints: the client needs both `replicas` and `read_replica`."
ONLY_READS = (
    "The lanes show what replica reads have found, so they lack the states between two reads. In lockstep, sunder also "
    "reads what the nodes write to their disks."
)


def has_change_log(case: Case) -> bool:
    """In lockstep, the built-in store is a program like any other."""
    has_steps = not case.is_partial and any(each.kind == "step" for each in case.events)
    return bool(case.run.history.header.has_quorums) and (has_steps or not case.events)


def is_eventual(history: History) -> bool:
    """Whether replicas merge records, and agree only eventually. Other databases write logs of commands instead."""
    guarantees = history.header.guarantees
    is_ordered = guarantees.keys() & {"linearizability", "sequential"}
    return history.once(order_of) == "causal" or ("convergence" in guarantees and not is_ordered)


def choose_source(
    case: Case, graphs: Mapping[Any, Graph], key: Any, polls: Sequence[Event], copies: Ledger | None
) -> Source:
    """`polls` has what real nodes have answered to the inspector. `copies` follows the missed write through the files."""
    history, events = case.run.history, () if case.is_partial else case.events
    if has_change_log(case):
        encoded = change_log.encode_key(key)
        if not events:
            return read_polls(polls, encoded)
        both = change_log.list_moments(events, encoded), captured_messages.list_moments(events, encoded)
        return Source("steps", merge(*both, key=lambda each: each.event or 0))
    reads, lacks = list_replica_reads(history, case.run.aside, polls, key), ""
    if events and is_eventual(history):
        has_bodies = any(each.parent is not None for each in graphs[key].puts.values())
        if not has_bodies and (source := _read_records(case, graphs, key, reads)):
            return source
        lacks = NO_BODIES if has_bodies else ONLY_LOOKS if reads else NO_RECORDS
    if copies and copies.write.key == key and (moments := copies.list_moments()):
        return Source("copies", moments, lacks=lacks)
    replicas = [*{each.node for each in reads}]
    lacks = lacks or ("" if events else ONLY_READS if reads else NO_EVIDENCE)
    return Source("replica reads", _add_unseen(reads), replicas=replicas, reads=reads, lacks=lacks)


def _read_records(
    case: Case, graphs: Mapping[Any, Graph], key: Any, reads: Sequence[Moment]
) -> Source | None:
    disks, nodes = Disks(case.events, graphs), case.run.history.header.nodes
    is_legible = disks.has_siblings or case.run.history.once(order_of) != "causal"
    if not (is_legible and (writes := disks.list_writes(graphs[key]))):
        return None
    is_whole = case.events[0].at_ns <= 0
    first = [Moment(0, node, "sighting", EMPTY) for node in nodes] if is_whole else []
    # A read may show a record just before the node writes it. The write then has the better time.
    own = group_by(writes, lambda each: each.node)
    news = (each for each in reads if not _is_written_soon(each, own.get(each.node, ())))
    moments = sorted([*first, *writes, *news], key=lambda each: each.at_ns)
    replicas = {each.node for each in reads} or (nodes if disks.usual_copies == len(nodes) else ())
    lacks = "" if replicas else NO_REPLICAS
    return Source(
        "records",
        _add_unseen(moments),
        replicas=[*replicas],
        logs_first=disks.logs_first,
        reads=reads,
        lacks=lacks,
    )


def _is_written_soon(read: Moment, writes: Sequence[Moment]) -> bool:
    at = bisect_left(writes, read.at_ns, key=lambda each: each.at_ns)
    return any(
        each.at_ns < read.at_ns + WRITE_NS and _sort(each) == _sort(read) for each in writes[at : at + 1]
    )


def _add_unseen(moments: Sequence[Moment]) -> list[Moment]:
    """Adds to each moment how long ago the node's record was last seen. Leaves out reads that show no change."""
    found, latest = list[Moment](), dict[str, Moment]()
    for each in moments:
        previous, latest[each.node] = latest.get(each.node), each
        if previous is None or each.event is not None or _sort(each) != _sort(previous):
            # A node may have made its answer at any time during the read.
            since_ns = previous.at_ns - previous.unseen_ns if previous else 0
            found.append(replace(each, unseen_ns=each.at_ns - since_ns))
    return found


def _sort(moment: Moment) -> list[str]:
    return sorted(map(repr, moment.record.values))
