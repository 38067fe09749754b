"""Finds what sunder's reads of single nodes have shown of a key, in the history and in the polls beside it."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from sunder.harness.common.wording import items
from sunder.harness.explain.life.replica_lanes import Moment, Record, Version
from sunder.history.capture import Event
from sunder.history.history import History, Operation
from sunder.history.values import as_mapping
from sunder.timeline.observations import STORED, find_primaries

_decode = msgspec.json.Decoder(tuple[list[int | str], bool]).decode


def list_replica_reads(
    history: History, probes: Sequence[Operation], polls: Sequence[Event], key: Any
) -> list[Moment]:
    """Returns the reads in the order of their answers. The `unseen_ns` of each is the time that it took."""
    primaries, found = find_primaries(history).get(key, ()), list[Moment]()
    own = [each for each in polls if each.target == key]
    # The history has the state at the end later than the poll that read it, so prefer the polls.
    kinds = (STORED,) if own else ("replica", STORED)
    for op in (op for op in probes if op.f in kinds and op.type == "ok" and op.node):
        held = as_mapping(op.value)
        if key in held or (op.f == "replica" and op.node in primaries):  # such a probe omits empty keys
            found.append(
                Moment(op.end_ns, str(op.node), "sighting", _make_record(items(held.get(key)) or ()))
            )
    for poll in own:
        with suppress(msgspec.DecodeError):
            (ids, is_truncated), done_ns = _decode(poll.content), poll.done_ns or poll.at_ns
            record = _make_record(ids)._replace(is_truncated=is_truncated)
            found.append(Moment(done_ns, poll.node, "sighting", record, unseen_ns=done_ns - poll.at_ns))
    return sorted(found, key=lambda each: each.at_ns)


def _make_record(ids: Iterable[Any]) -> Record:
    return Record(tuple(Version(each) for each in ids if isinstance(each, int | str)))
