"""Follows the key of an anomaly through a store with siblings that records no steps, by what its replicas have shown."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from sunder.checkers.registers.version_graph import Graph, version_graphs
from sunder.harness.common.wording import plain
from sunder.harness.explain.case import Case
from sunder.harness.explain.life import graph
from sunder.harness.explain.life.picture import Copy, Life, Row
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.rows import ROWS_MAX, list_disturbed, word_answers, word_faults
from sunder.harness.explain.life.subject import Subject, find_subject, list_requests
from sunder.harness.explain.replicas.first_wrong import describe_values, find_first_wrong, has_write
from sunder.harness.explain.replicas.sightings import Disks, Sighting, list_replica_reads
from sunder.history.history import Malformed, TooLarge, Undecidable
from sunder.timeline.observations import find_primaries

NO_CAPTURE = "Nothing shows when a replica went wrong. In lockstep, sunder also reads what the nodes write to their disks."
NO_RECORDS = (
    "Nothing shows when a replica went wrong, because sunder finds no records with a key and its siblings in the nodes' "
    "files. If the database compresses or encrypts them, turn that off."
)
NO_REPLICAS = "sunder cannot tell the replicas of this key from nodes with hints: give the client the method `replicas`."
NO_BODIES = (
    "sunder cannot tell a cart or a set from its elements in the files. Try the workload `register` too."
)
NO_MISTAKE = "No write to a disk contradicts the history, so none counts as decisive."


def follow_from_outside(case: Case) -> tuple[Life | None, Mistake | None]:
    """Returns the life of the anomaly's key, and the first wrong write to a disk. Either may be unknown."""
    history, proof, key = case.run.history, case.run.proof(case.anomaly), case.anomaly.key
    try:
        graphs = version_graphs(history)
    except Undecidable, Malformed, TooLarge:
        return None, None
    if not (proof and isinstance(key, int | str) and key in graphs):
        return None, None
    requests = list_requests(history, proof)
    subject = find_subject(graphs[key], case.anomaly, requests, max(op.end_ns for op in proof))
    if subject.write is None:
        return None, None
    nodes, primaries = history.header.nodes, find_primaries(history).get(key, [])
    writes, replicas, obstacle = _read_disks(case, subject, graphs, primaries)
    mistake = find_first_wrong(case, subject, writes, replicas) if writes else None
    reads = [each for each in list_replica_reads(case.run.aside, key) if each.at_ns <= subject.end_ns]
    sightings = sorted([*writes, *reads], key=lambda each: each.at_ns)
    life = Life(
        key=plain(key, 40),
        followed=subject.name,
        versions=len(subject.graph.puts) + len(subject.graph.deletes),
        boxes=graph.draw_failure(history, subject, case.anomaly, lambda _: ("", ""), ()),
        nodes=[*nodes] if sightings else [],
        primaries=primaries,
        rows=_make_rows(case, subject, sightings, mistake or Mistake([])) if sightings else [],
        unknown="" if mistake else obstacle or NO_MISTAKE,
    )
    return life, mistake


def _read_disks(
    case: Case, subject: Subject, graphs: Mapping[Any, Graph], primaries: Sequence[str]
) -> tuple[list[Sighting], Sequence[str], str]:
    """Returns the writes of the key, the nodes that must keep it, and why one of the two is unknown."""
    if not case.events:
        return [], (), NO_CAPTURE
    if any(each.parent is not None for each in subject.graph.puts.values()):
        return [], (), NO_BODIES
    disks, nodes = Disks(case.events, graphs), case.run.history.header.nodes
    writes = [each for each in disks.list_writes(subject.graph) if each.at_ns <= subject.end_ns]
    if not (writes and disks.has_whole_records):
        return [], (), NO_RECORDS
    replicas = primaries or (nodes if disks.usual_copies == len(nodes) else ())
    return writes, replicas, "" if replicas else NO_REPLICAS


def _make_rows(case: Case, subject: Subject, sightings: Sequence[Sighting], mistake: Mistake) -> list[Row]:
    """Returns the changes that are nearest to the mistake or else to the write, with the answers and the faults."""
    assert subject.write is not None, subject
    begin_ns, nodes = subject.write.invoke.time, case.run.history.header.nodes
    center_ns = begin_ns if mistake.event is None else case.events[mistake.event].at_ns

    def list_copies(seen: Sequence[Sighting]) -> dict[str, Copy]:
        latest = {each.node: each.values for each in seen}
        is_begun = bool(seen) and seen[-1].at_ns >= begin_ns
        copies: dict[str, Copy] = {node: "unknown" for node in nodes if node not in latest}
        copies |= {node: "record" for node, held in latest.items() if is_begun and has_write(subject, held)}
        return copies

    def word(at: int) -> Row:
        seen = sightings[at]
        is_decisive = seen.event is not None and seen.event == mistake.event
        values = describe_values(subject, seen.values)
        return Row(
            at_ns=seen.at_ns,
            node=seen.node,
            text=f"is found to hold {values}" if seen.event is None else f"writes {values} to its disk",
            mark=mistake.mark if is_decisive else "",
            kind="change",
            is_decisive=is_decisive,
            holds=tuple(subject.sort(seen.values)),
            before=list_copies(sightings[:at]),
            after=list_copies(sightings[: at + 1]),
        )

    def distance(at: int) -> tuple[bool, int]:
        seen = sightings[at]
        is_decisive = seen.event is not None and seen.event == mistake.event
        return not is_decisive, min(abs(seen.at_ns - each) for each in (begin_ns, center_ns))

    changes = [*map(word, sorted(sorted(_list_changes(sightings, mistake), key=distance)[:ROWS_MAX]))]
    others = [
        Row(at_ns=center_ns, node=case.events[at].node, text=text, mark=mistake.mark, is_decisive=True)
        for at, text in mistake.others.items()
    ]
    others += word_answers(subject)
    last_ns = max(each.at_ns for each in (*changes, *others))
    others += word_faults(case.faults, {*nodes}, begin_ns, max(center_ns, subject.write.end_ns), last_ns)
    for at, row in enumerate(others):
        copies = list_copies([each for each in sightings if each.at_ns <= row.at_ns])
        others[at] = replace(row, before=copies, after=copies)
    rows = sorted([*changes, *others], key=lambda each: each.at_ns)
    return [replace(each, disturbed=list_disturbed(case.faults, each.at_ns)) for each in rows]


def _list_changes(sightings: Sequence[Sighting], mistake: Mistake) -> Iterator[int]:
    """Yields the positions of the sightings that show other values than the node's previous one, or the mistake."""
    latest: dict[str, Sequence[object]] = {}
    for at, each in enumerate(sightings):
        if latest.get(each.node) != each.values or (each.event is not None and each.event == mistake.event):
            yield at
        latest[each.node] = each.values
