"""Measures what clients saw during a fault. Every function reads a saved history of the workload `set`."""

from collections.abc import Collection, Iterable, Iterator
from itertools import pairwise
from statistics import median_low
from typing import Any

import msgspec

from sunder.checkers.health.faults import faults_without_effect
from sunder.history import plural
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History, Operation
from sunder.timeline.episodes import timeline_of
from sunder.timeline.steps import find_injection
from sunder.workloads.set import KEY


class Unmeasured(Exception):
    """A value cannot be measured in this run. The message says why."""


class Window(msgspec.Struct, frozen=True):
    """The time during which a fault was active. `fault` is the operation that injected it."""

    fault: Operation
    start_ns: int
    end_ns: int

    def contains(self, ns: int) -> bool:
        return self.start_ns <= ns < self.end_ns


class Second(msgspec.Struct, frozen=True):
    """The requests of one second.

    `acknowledged` is the number of acknowledged writes. `lost` says how many of them were missing at the end.
    """

    answered: int = 0
    requests: int = 0
    acknowledged: int = 0
    lost: int = 0

    def __add__(self, other: Second) -> Second:
        pairs = zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True)
        return Second(*(one + two for one, two in pairs))


LONG_PAUSE_SECONDS = 10.0
"""A pause is long if it lasts more than this time. Shorter pauses are normal, because all clients may wait 5 s for a
single request on a busy machine."""


class Pause(msgspec.Struct, frozen=True):
    """The longest time without an answer after a fault. `over` is False if clients never got answers again."""

    seconds: float
    over: bool

    @property
    def is_long(self) -> bool:
        return self.seconds > LONG_PAUSE_SECONDS

    @property
    def answers(self) -> bool:
        """Whether the clients still got answers at the end of the period. Ignores short pauses, which are normal."""
        return self.over or not self.is_long


class Part(msgspec.Struct, frozen=True):
    """The size of a group of requests, and how many of them have a certain property. For example, how many of all
    writes were lost.
    """

    of: int
    found: int

    @property
    def share(self) -> float:
        return self.found / self.of if self.of else 0.0


class Side(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes on one side of a partition, and the requests of their clients.

    `seconds` covers the whole run. `answered` and `pause` cover only the time of the partition.
    """

    nodes: tuple[str, ...]
    answered: Part
    pause: Pause
    seconds: tuple[Second, ...]


class Partition(msgspec.Struct, frozen=True, kw_only=True):
    """What clients saw before, during and after a partition.

    After the heal, some reads may still miss writes from before the heal. `agreed_after_seconds` is the time from the
    heal to the last of these reads. `latency_ms` has the median latency of answered requests before, during and after
    the partition.
    """

    start_seconds: float
    end_seconds: float
    small: Side
    large: Side
    lost_writes: Part
    """The acknowledged writes, and how many of them were missing at the end."""
    lost_outside: Part
    """The writes that were acknowledged before or after the partition, and how many of them were missing at the end."""
    merges: int
    """How often a client read several versions, which it had to merge."""
    retries: int
    """How often the database refused an update, because another client had written first."""
    stale_reads: Part
    """The answered reads since the start of the partition, and how many of them missed an older write."""
    stale_seconds: float
    agreed_after_seconds: float
    latency_ms: tuple[float | None, float | None, float | None]


class Death(msgspec.Struct, frozen=True):
    """What clients saw after a node was killed. `pause` is the longest time without an acknowledged write."""

    pause: Pause
    stale_reads: Part


class WrongClock(msgspec.Struct, frozen=True):
    """What clients saw while a clock was wrong. A write is lost if an older write has overwritten it.

    `failed` says how many requests the database refused or did not answer. `failed_before` says the same for the time
    before the first fault.
    """

    lost_writes: Part
    stale_reads: Part
    failed: Part
    failed_before: Part

    @property
    def costs_requests(self) -> bool:
        """Whether far more requests failed than before the first fault."""
        return self.failed.share > 2 * self.failed_before.share + 0.05


def too_busy(history: History) -> str:
    """Returns a message if clients got hardly any answers even before the first fault. In this case, the run says
    nothing about the effect of faults.
    """
    before = _before_faults(history)
    answered = sum(map(_is_answered, before))
    if 4 * answered >= len(before):
        return ""
    return f"only {answered} of {plural.count(len(before), 'request')} got an answer before the first fault: this machine is too busy"


def partition(history: History) -> Partition:
    """Measures what happened before, during and after the partition, until the next fault.

    Raises Unmeasured if the partition had no effect.
    """
    cut = window(history, "partition")
    history = _before_next_fault(history, cut.end_ns)
    kept = _final_elements(history)
    small, large = (_side(history, cut, nodes, kept) for nodes in sides(cut.fault, history.header.nodes))
    added = [*_select_acknowledged_adds(history)]
    stale = [*_stale_reads(history, kept)]
    late = [
        read_ns - cut.end_ns
        for read_ns, behind_ns in stale
        if read_ns - behind_ns < cut.end_ns < read_ns  # the read missed a write from before the heal
    ]
    requests = [op for op in _requests(history) if _is_answered(op)]
    later = [op for op in history.client if op.f in ("get", "put") and op.invoke.time >= cut.start_ns]
    before, during, after = (
        _median_ms(requests, *span)
        for span in ((0, cut.start_ns), (cut.start_ns, cut.end_ns), (cut.end_ns, history.last_ns + 1))
    )
    return Partition(
        start_seconds=cut.start_ns / 1e9,
        end_seconds=cut.end_ns / 1e9,
        small=small,
        large=large,
        lost_writes=_count_lost(added, kept),
        lost_outside=_count_lost([add for add in added if not cut.contains(add.end_ns)], kept),
        merges=sum(op.type == "ok" and len(op.value) > 1 for op in later if op.f == "get"),
        retries=sum(map(_is_refused, later)),
        stale_reads=_count_reads(history, kept, cut.start_ns),
        stale_seconds=max((behind_ns for _, behind_ns in stale), default=0) / 1e9,
        agreed_after_seconds=max(late, default=0) / 1e9,
        latency_ms=(before, during, after),
    )


def death(history: History) -> Death:
    """Measures what happened after a node was killed."""
    killed_ns = window(history, "kill").start_ns
    last_ns = max(op.invoke.time for op in _requests(history))
    reads = _count_reads(history, _final_elements(history), killed_ns)
    return Death(_pause(_select_acknowledged_adds(history), killed_ns, last_ns), reads)


def wrong_clock(history: History) -> WrongClock:
    """Measures what happened while a clock was wrong.

    Concurrent writes can overwrite each other even if all clocks are right. So a write counts as lost only if a later
    `get` returned nothing but values of writes that had ended before this write began.
    """
    wrong, kept = window(history, "clock"), _final_elements(history)
    during = [add for add in _select_acknowledged_adds(history) if wrong.contains(add.end_ns)]
    puts = {put.invoke.value: put for put in history.select("put")}
    gets = [*history.select("get", where=lambda get: get.type == "ok")]

    def is_replaced(put: Operation) -> bool:
        later = (get for get in gets if get.index > put.end)
        return any(all(puts[version].end < put.index for version in get.value) for get in later)

    replaced = [add for add in during if add.value not in kept and is_replaced(puts[add.value])]
    return WrongClock(
        lost_writes=Part(len(during), len(replaced)),
        stale_reads=_count_reads(history, kept, wrong.start_ns, wrong.end_ns),
        failed=_count_failed([op for op in _requests(history) if wrong.contains(op.invoke.time)]),
        failed_before=_count_failed(_before_faults(history)),
    )


def _pause(answered: Iterable[Operation], start_ns: int, end_ns: int) -> Pause:
    """Finds the longest time without an answer in this period."""
    ends = sorted(ns for op in answered if start_ns < (ns := op.end_ns) < end_ns)
    gaps = [after - before for before, after in pairwise((start_ns, *ends, end_ns))]
    return Pause(max(gaps) / 1e9, max(gaps) != gaps[-1])


def _alone(history: History, adds: Iterable[Operation], kept: frozenset[Any]) -> Iterator[Operation]:
    """Yields the writes in `adds` that were not concurrent with another write whose value is in `kept`."""
    there = [add for add in history.select("add") if add.key == KEY and add.value in kept]
    for add in adds:
        if not any(o.index < add.end and add.index < o.end for o in there if o is not add):
            yield add


def _count_lost(added: list[Operation], kept: frozenset[Any]) -> Part:
    return Part(len(added), sum(add.value not in kept for add in added))


def window(history: History, family: str) -> Window:
    """Returns the period during which the first fault of this family was active. Raises Unmeasured if it had no effect."""
    own = [op for op in history.nemesis if op.invoke.meta.get("family") == family]
    fault = next((op for op in own if not op.invoke.meta.get("heal")), None)
    if fault is None:
        raise Unmeasured(f"the run ended before the {family}")
    if why := faults_without_effect(history).get(fault.index):
        raise Unmeasured(f"the {family} had no effect: {why}")
    heal = timeline_of(history).find_heal(fault)
    begun, ended = find_injection(history, fault), heal and find_injection(history, heal)
    assert begun is not None, fault
    return Window(fault, begun[1], ended[1] if ended else history.last_ns)


def sides(cut: Operation, nodes: Collection[str]) -> list[tuple[str, ...]]:
    """Returns the two groups of nodes that a partition separates, the smaller one first."""
    blocked = {frozenset(link) for link in cut.invoke.value["blocked"]}
    first = next(iter(nodes))
    here = tuple(node for node in nodes if frozenset((first, node)) not in blocked)
    return sorted((here, tuple(node for node in nodes if node not in here)), key=len)


def _side(history: History, cut: Window, nodes: tuple[str, ...], kept: frozenset[Any]) -> Side:
    requests = [op for op in _requests(history) if op.node in nodes]
    during = [op for op in requests if cut.contains(op.invoke.time)]
    seconds = [Second()] * (max(op.invoke.time for op in _requests(history)) // SECOND + 1)
    for op in requests:
        last = min(op.end_ns // SECOND, len(seconds) - 1)
        if _is_answered(op):
            wrote = op.f == "add" and op.type == "ok"
            seconds[last] += Second(1, 1, wrote, wrote and op.value not in kept)
            continue
        # An unanswered request counts in every second in which its client waited.
        for second in range(min(op.invoke.time // SECOND, last), last + 1):
            seconds[second] += Second(requests=1)
    return Side(
        nodes=nodes,
        answered=Part(len(during), sum(_is_answered(op) and cut.contains(op.end_ns) for op in during)),
        pause=_pause(filter(_is_answered, requests), cut.start_ns, cut.end_ns),
        seconds=tuple(seconds),
    )


def _before_next_fault(history: History, end_ns: int) -> History:
    """Removes the requests that began after the next fault, except the final reads. The next fault is the first one
    after `end_ns`, the end of the fault being measured.
    """
    later = [op.invoke for op in history.nemesis if op.invoke.time > end_ns]
    next_ns = min((fault.time for fault in later if not fault.meta.get("heal")), default=NEVER)
    invoked = enumerate(op.invoke for op in history.client)
    return history.part(row for row, op in invoked if op.time < next_ns or op.meta.get("final"))


def _requests(history: History) -> Iterator[Operation]:
    """Yields the operations that clients began before the heal. Leaves out nested operations, such as the read that is
    part of an `add`.
    """
    end = history.phases.get("heal", len(history))
    return (op for op in history.client if op.parent is None and op.index < end)


def _select_acknowledged_adds(history: History) -> Iterator[Operation]:
    return history.select("add", where=lambda op: op.key == KEY and op.type == "ok")


def _reads(history: History) -> Iterator[Operation]:
    return history.select("read", where=lambda op: op.key == KEY and op.type == "ok")


def _final_elements(history: History) -> frozenset[Any]:
    reads = [op for op in _reads(history) if op.invoke.meta.get("final")]
    if not reads:
        raise Unmeasured("no client could read the set after the heal")
    return frozenset(reads[-1].value)


def _count_reads(history: History, kept: frozenset[Any], start_ns: int, end_ns: int = NEVER) -> Part:
    answered = sum(start_ns <= read.invoke.time < end_ns for read in _reads(history))
    return Part(answered, sum(start_ns <= read_ns < end_ns for read_ns, _ in _stale_reads(history, kept)))


def _stale_reads(history: History, kept: frozenset[Any]) -> Iterator[tuple[int, int]]:
    """Finds reads that missed an acknowledged write, although the write survived.

    Yields the time of each such read, and the age of the oldest write that it missed. If the database loses writes,
    ignores writes that were concurrent with another one, because the other write may have hidden them for a while.
    """
    acknowledged = [*_select_acknowledged_adds(history)]
    there = [add for add in acknowledged if add.value in kept]
    certain = there if len(there) == len(acknowledged) else _alone(history, there, kept)
    added = [(add.end, add.end_ns, add.value) for add in certain]
    for read in _reads(history):
        shown = set(read.value)
        missed = [ns for end, ns, value in added if end < read.index and value not in shown]
        if missed:
            yield read.invoke.time, read.invoke.time - min(missed)


def _before_faults(history: History) -> list[Operation]:
    first = min((op.index for op in history.nemesis), default=len(history))
    return [op for op in _requests(history) if op.index < first]


def _count_failed(requests: list[Operation]) -> Part:
    return Part(len(requests), sum(op.type != "ok" for op in requests))


def _is_answered(op: Operation) -> bool:
    """Returns whether the database answered. A refusal to replace a value also counts as an answer."""
    return op.type == "ok" or _is_refused(op)


def _is_refused(op: Operation) -> bool:
    return op.error_class == "unchanged"


def _median_ms(requests: list[Operation], start_ns: int, end_ns: int) -> float | None:
    durations = [op.end_ns - op.invoke.time for op in requests if start_ns <= op.invoke.time < end_ns]
    return round(median_low(durations) / 1e6, 3) if durations else None
