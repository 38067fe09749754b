"""Finds the key and the write of an anomaly, and builds their lanes."""

from collections.abc import Sequence
from dataclasses import replace

from sunder.checkers.registers.version_graph import version_graphs
from sunder.harness.explain.case import Case
from sunder.harness.explain.life.dynamo.change_log import list_differing_keys
from sunder.harness.explain.life.replica_lanes import Lanes, Trail
from sunder.harness.explain.life.saving import list_durable_copies
from sunder.harness.explain.life.sources import choose_source
from sunder.harness.explain.life.sources.copies import Ledger
from sunder.harness.explain.life.subject import Subject, find_subject, list_replaced, list_requests, read_lag
from sunder.history.capture import Event
from sunder.history.history import NEVER, Malformed, TooLarge, Undecidable

WRITES_MAX = 100


def find_trail(case: Case, polls: Sequence[Event], copies: Ledger | None) -> Trail | None:
    """Returns None if the anomaly is not about one key whose puts have unique values."""
    history, anomaly, proof = case.run.history, case.anomaly, case.run.proof(case.anomaly)
    events = () if case.is_partial else case.events
    try:
        graphs, lag = version_graphs(history) if proof else {}, read_lag(proof)
    except Undecidable, Malformed, TooLarge:
        return None
    invariants = [op for op in proof if op.f == "invariant"]
    end_ns = max((op.end_ns for op in invariants or proof), default=0)
    key, lacking, before_ns = anomaly.key, "", NEVER
    if lag and lag.last:
        key, lacking = lag.last.key, lag.last.node
        before_ns, end_ns = lag.began_ns, lag.began_ns + lag.lower_ns - 1
    elif key is None and anomaly.kind in ("digests-differ", "slow"):
        key = next((each for each in list_differing_keys(events, end_ns) if each in graphs), None)
    if not isinstance(key, int | str) or key not in graphs or not graphs[key].puts:
        return None
    lanes = Lanes(history, key, case.events, choose_source(case, graphs, key, polls, copies))
    requests = list_requests(history, proof)
    subject = find_subject(graphs[key], anomaly, requests, end_ns, keeps_siblings=lanes.keeps_siblings)
    subject = replace(subject, lag=lag)
    if not (lanes.keeps_siblings or lanes.source.is_change_log) and case.write in graphs[key].puts.values():
        subject = replace(subject, write=case.write)  # any earlier write is rightly missing too
    # A broken invariant names all values of a record.
    if subject.write and invariants:
        puts = [op for op in proof[::-1] if op.f == "put"]
        trails = (Trail(lanes, replace(subject, write=each)) for each in puts or [subject.write])
        return min(trails, key=lambda each: len(list_durable_copies(each, end_ns)))
    if subject.write is None and (anomaly.key is None or any(op.f in ("replica", "answer") for op in proof)):
        subject = _find_lacked_write(lanes, replace(subject, lacking=lacking), before_ns)
    return Trail(lanes, subject)


def _find_lacked_write(lanes: Lanes, subject: Subject, before_ns: int) -> Subject:
    """Returns the subject for the oldest write that ended by `before_ns`, and that one replica has but another lacks."""
    own, state = subject.graph, lanes.find_state(subject.end_ns)
    writes = [
        op
        for op in (*own.puts.values(), *own.deletes)
        if op.possible and op.end_ns <= min(before_ns, subject.end_ns)
    ]
    latest = sorted(writes, key=lambda op: (op.type != "ok", -op.index))[:WRITES_MAX]
    for write in sorted(latest, key=lambda op: (op.type != "ok", op.index)):
        direct = list_replaced(own, write, keeps_siblings=lanes.keeps_siblings)
        replaced = own.closure(direct)
        for node in [subject.lacking] if subject.lacking else lanes.primaries:
            if node not in state:
                continue
            old = next((each for each in state[node].record.values if each in replaced), None)
            if write.f == "delete" and old is None:
                old = next(iter(direct), None)
            seen = subject.seen if subject.seen and subject.seen.node == node else None
            trail = Trail(lanes, replace(subject, write=write, old=old, lacking=node, seen=seen))
            if trail.list_copies(state) and not trail.has(state[node].record):
                return trail.subject
    return subject
