"""Proves that the run would have noticed data lost in a restart: some value was written before it, and read after it.

To make sure of this, a run writes values for this purpose, called sentinels (harness/core/rounds/sentinels.py). The
proof is missing only if none of these writes was acknowledged.
"""

from collections.abc import Iterator

from sunder.history.history import NEVER, History, Operation
from sunder.history.values import as_list
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of
from sunder.timeline.operations import get_written_value
from sunder.timeline.steps import evidence, family_of, seen_after


def explain_missing_sentinel(history: History) -> str:
    """Returns a message if a family of faults could have lost data unnoticed, or else "".

    For each family that tests durability, some value must have been written before one of its faults, and read after
    it.
    """
    faults = [op for op in timeline_of(history).faults if _tests_durability(history, op)]
    if history.is_excerpt or not faults or not any(history.select("get")):
        return ""  # in a long run, audits read the retired keys
    # A `put` inside a larger operation is a compare-and-set. It cannot hide a lost write, unless the database keeps
    # siblings.
    has_siblings = history.header.guarantees.get("siblings")
    overwrites = (op for op in history.select("put") if op.parent is None or has_siblings)
    first = next((op.end for op in overwrites if op.type == "ok"), NEVER)
    unproved = {family_of(op): op for op in faults if first < op.end}
    for own in history.by_key("get", "put", "cas", "delete").values():
        for written, read in _list_rests(own) if unproved else ():
            for fault in (op for op in faults if written < op.end < read):
                unproved.pop(family_of(fault), None)
    if not unproved:
        return ""
    return (
        f"around the faults of the family {next(iter(unproved))}, clients overwrote or deleted the keys before they "
        "read them, which hides lost writes: use more --keys or more faults"
    )


def _tests_durability(history: History, fault: Operation) -> bool:
    """Whether a fault has dropped unsynced data, or has ended all nodes that clients use."""
    header, harm = history.header, timeline_of(history).harm_of(fault)
    if Harm.UNSYNCED_LOST in harm and evidence(fault).get("fired"):
        return True
    if header.simulated and header.has_quorums:
        return False  # checkers inspect the replicas of this store, so they do not depend on reads
    return Harm.DOWN in harm and {*header.serving} <= seen_after(fault).keys()


def _list_rests(operations: list[Operation]) -> Iterator[tuple[int, int]]:
    """Yields pairs of event indexes for one key: the end of a write, and the start of a read that checked this write.

    A read checks a write if it returned its value, or if the write was the key's last change, so that the read had to
    return it.
    """
    changes = [op for op in operations if op.f != "get" and op.possible]
    written = {
        repr(get_written_value(op)): op.complete.index for op in changes if op.f != "delete" and op.complete
    }
    is_left_alone = (
        bool(changes) and changes[-1].f == "put" and all(op.end < changes[-1].index for op in changes[:-1])
    )
    for read in (op for op in operations if op.type == "ok" and op.f in ("get", "cas")):
        if is_left_alone:
            yield changes[-1].end, read.index
        for value in as_list(read.value) if read.f == "get" else as_list(read.invoke.value)[:1]:
            yield written.get(repr(value), NEVER), read.index
