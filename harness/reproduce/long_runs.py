"""Chooses what to replay of a run that was judged in windows. Its history may be too long to fit into memory."""

import math
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from sunder.harness.common.errors import UsageError
from sunder.harness.judging.result import Result
from sunder.history.excerpt import Excerpt
from sunder.history.history import History, match_events
from sunder.history.op import NEMESIS, Op, Process
from sunder.history.stream import JournalStream

EVENTS_MAX = 100_000
"""A replay has the operations of at most this many events."""

FAULTS_BEFORE_NS, FAULTS_AFTER_NS = 20_000_000_000, 40_000_000_000
"""It also has the faults of this time before its first operation, and after its last one."""


def read_excerpt(path: Path, result: Result) -> History:
    """Returns a short history completely. Of a long one, returns the part around the first anomaly, moved to the time 0.

    Raises UsageError if a long history has no anomaly, and Malformed if it is damaged.
    """
    witness = result.anomalies[0].proof if result.anomalies else ()
    last = max(min(witness, default=0) + EVENTS_MAX // 2, EVENTS_MAX)
    clients, faults = deque[Op](maxlen=EVENTS_MAX), list[Op]()
    with closing(JournalStream(path)) as stream:
        while events := stream.read():
            clients += (each for each in events if each.index <= last and isinstance(each.process, int))
            faults += (each for each in events if each.process == NEMESIS)
            if len(stream) > last and clients and events[-1].time > clients[-1].time + FAULTS_AFTER_NS:
                break
    if len(stream) <= last == EVENTS_MAX:
        return Excerpt(stream.header, [*clients, *faults])
    if not (witness and clients):
        raise UsageError(f"{path.parent} is too long to replay, and shows no anomaly: run the test again")
    begin_ns, end_ns = max(0, clients[0].time - FAULTS_BEFORE_NS), clients[-1].time + FAULTS_AFTER_NS
    near = (each for each in _drop_earlier_steps(faults, begin_ns) if each.time <= end_ns)
    chosen = [*_drop_cut_operations(clients), *near]
    return Excerpt(stream.header, (replace(each, time=each.time - begin_ns) for each in chosen))


def _drop_earlier_steps(events: Sequence[Op], begin_ns: int) -> list[Op]:
    """Drops the steps of the nemesis that began before the first fault after this time, even if they ended later."""
    faults = (e for e in events if e.time >= begin_ns and e.type == "invoke" and not e.meta.get("heal"))
    first = next((each.index for each in faults), math.inf)
    return [event for event, began in match_events(events) if (began or event).index >= first]


def _drop_cut_operations(events: deque[Op]) -> list[Op]:
    """Drops the first events of each client, up to the last completion whose invocation is missing."""
    depths: dict[Process, int] = {}
    cut: dict[Process, int] = {}
    for event in events:
        depth = depths.get(event.process, 0) + (1 if event.type == "invoke" else -1)
        depths[event.process] = max(0, depth)
        if depth < 0:
            cut[event.process] = event.index
    return [event for event in events if event.index > cut.get(event.process, -1)]
