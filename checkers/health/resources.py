"""Judges the memory, disk space, open files and latency of each node: reports growth, and enforces the user's limits.

The harness samples each node during the run (harness/core/monitoring/usage.py). Latencies come from the history's timeline.

Growth never fails a run, because data grows too, and so does a log until its first compaction. To find growth,
`find_growth` drops the first quarter of the samples as warm-up, and cuts the rest into seven parts. The floor of a part
is a value near its minimum, so garbage that waits for a collection does not count. A resource grows if the floors rise
all the way, and at the end at least half as fast as at the beginning.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby, pairwise
from typing import Annotated, Literal, NamedTuple

import msgspec

from sunder.checkers.guarantees import ResourceGuarantee, guarantee_of
from sunder.checkers.health.errors import is_calm
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    anomaly,
    conclude,
    ids,
    mark_met,
    mark_unmet,
)
from sunder.history import plural
from sunder.history.compiled import NoColumns
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation
from sunder.history.op import Header

OBSERVATION = "resources"

GROWTH_NS_MIN = 300 * 10**9
"""The minimum time for judging growth. In a shorter time, growth looks the same as warm-up."""
PARTS = 7
PART_SAMPLES_MIN = 4

QUANTILE = 0.99
OPERATIONS_MIN = 100
"""The minimum number of successful operations for which a node's 99th percentile is computed."""

SLOW_MIN = 5
"""A node with fewer than OPERATIONS_MIN operations exceeds the latency limit if this many of them are too slow."""

Amount = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class Usage(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node uses at one moment. It is the value of the observation `resources`. None means not measured."""

    memory: Amount | None = None
    """The bytes of anonymous memory of all its processes, including swap. Files in the page cache do not count."""
    disk: Amount | None = None
    """The bytes that the content of its data directory takes."""
    files: Amount | None = None
    """The open file descriptors of all its processes, including sockets."""
    exits: Amount = 0
    """How often its program has exited so far."""
    ran_ns: Amount | None = None
    waited_ns: Amount | None = None
    """How long its present threads have run, and how long they have waited for a processor (overload.py)."""


class Resource(NamedTuple):
    """Something that a node uses. Smaller growth than `rise_min`, or than `share_min` of the first value, is noise."""

    title: str
    unit: str
    rise_min: float
    share_min: float = 0.05

    def text(self, amount: float) -> str:
        """
        >>> RESOURCES["memory"].text(1_234_567), RESOURCES["latency"].text(2.5e9), RESOURCES["files"].text(1234.4)
        ('1.23 MB', '2.5 s', '1,234')
        """
        for size, unit in UNITS.get(self.unit, ()):
            if amount >= size:
                return f"{amount / size:.{3 if amount < 999 * size else 4}g} {unit}"
        return f"{amount:,.0f} {self.unit}".rstrip()


UNITS = {
    "B": ((1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")),
    "ns": ((1e9, "s"), (1e6, "ms"), (1e3, "µs")),
}

RESOURCES = {
    "memory": Resource("memory", "B", 2e6),
    "disk": Resource("disk space", "B", 2e6),
    "files": Resource("open files", "", 10),
    "latency": Resource("median latency", "ns", 1e6, share_min=0.5),
}
SAMPLED = ("memory", "disk", "files")


class Point(NamedTuple):
    at_ns: int
    amount: int
    exits: int = 0


class Growth(msgspec.Struct, frozen=True):
    """A resource of a node that grew until the end. The amounts are in the resource's unit."""

    resource: str
    node: str
    first: int
    last: int
    per_hour: int

    def __str__(self) -> str:
        resource = RESOURCES[self.resource]
        first, last, rate = map(resource.text, (self.first, self.last, self.per_hour))
        return f"{resource.title} of {self.node} by {rate} an hour (from {first} to {last})"


class Resources(Checker):
    name = "resources"
    claim = "no node exceeds the limits for memory, disk space, open files and latency"
    subject = "run"
    guarantee = Literal[False] | ResourceGuarantee
    only_if_guaranteed = True
    kinds = {"limit": "no node exceeds the limit for {}"}
    watches = "resources"
    rank = tuple(Kind(name, "Limit exceeded") for name in RESOURCES)

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        try:
            limits = msgspec.convert(header.guarantees.get(cls.name), ResourceGuarantee).by_resource()
        except msgspec.ValidationError:  # `check` says what is wrong
            limits = {}
        return [f"limit:{name}" for name in limits] or [cls.name]

    @classmethod
    def notices(cls, history: History) -> bool:
        """Whether the nodes were sampled long enough to distinguish growth from warm-up."""
        return bool(history.select_observations(OBSERVATION)) and history.last_ns >= GROWTH_NS_MIN

    def check(self, history: History) -> Verdict:
        limits = guarantee_of(history, self.name, ResourceGuarantee).by_resource()
        try:
            samples = read_samples(history)
        except msgspec.ValidationError as problem:
            return conclude(history, self, undecided=f"the samples of resources are malformed: {problem}")
        found: list[Anomaly] = []
        proofs: list[Proof] = []
        for name, limit in limits.items():
            if name == "latency":
                found += _slow_nodes(history, limit)
                proofs.append(_prove_latency(history, limit))
            else:
                firsts = (next(_excesses(own, name, limit), None) for own in samples.values())
                found += filter(None, firsts)
                proofs.append(_prove_sampled(history.header, samples, name))
        growth = [*_list_growth(history, samples)]
        evidence = {"samples": sum(map(len, samples.values())), "growth": msgspec.to_builtins(growth)}
        evidence |= {"summary": f"still growing at the end: {_summarize(growth)}"} if growth else {}
        undecided = "" if limits or samples else "no resources were measured, and no limit was set"
        scope = None if limits else Scope.of(history.select_observations(OBSERVATION), "samples")
        return conclude(history, self, found, undecided, evidence=evidence, proofs=proofs, scope=scope)


Samples = dict[str, list[tuple[Operation, Usage]]]
"""The observations of each node in order, each with its value."""


def read_samples(history: History) -> Samples:
    """Returns the samples of a history. Raises msgspec.ValidationError if one of them is malformed."""
    samples = ((op, msgspec.convert(op.value, Usage)) for op in history.select_observations(OBSERVATION))
    return dict(sorted(group_by(samples, lambda each: str(each[0].node)).items()))


def list_points(samples: Sequence[tuple[Operation, Usage]], resource: str) -> list[Point]:
    amounts = ((op, usage, getattr(usage, resource)) for op, usage in samples)
    return [Point(op.end_ns, amount, usage.exits) for op, usage, amount in amounts if amount is not None]


# Limits


def _excesses(samples: Sequence[tuple[Operation, Usage]], name: str, limit: int) -> Iterator[Anomaly]:
    resource = RESOURCES[name]
    for op, usage in samples:
        if (amount := getattr(usage, name) or 0) > limit:
            shown = resource.text(amount)
            shown = f"{amount:,} {resource.unit}" if shown == resource.text(limit) else shown
            used = f"{shown} of {resource.title}" if resource.unit else f"{shown} {resource.title}"
            message = f"Limit exceeded: {op.node} used {used} at {op.end_ns / 1e9:,.1f} s; the limit is {resource.text(limit)}"
            yield anomaly(name, None, message, [(op, f"shows {used}")], obligation=f"limit:{name}")


def _prove_sampled(header: Header, samples: Samples, name: str) -> Proof:
    obligation, resource = f"limit:{name}", RESOURCES[name]
    amounts = {node: [p.amount for p in list_points(own, name)] for node, own in samples.items()}
    peaks = {node: max(own) for node, own in amounts.items() if own}
    advice = ": if the database keeps its files elsewhere, name the directory with `data` in its class"
    # A proxy may have no data directory.
    needed = header.serving if name == "disk" else header.nodes
    if not peaks or not peaks.keys() >= {*needed}:
        missing = ", ".join(node for node in needed if node not in peaks) or "any node"
        return mark_unmet(
            obligation, f"no sample shows the {resource.title} of {missing}{advice if name == 'disk' else ''}"
        )
    top = max(peaks, key=peaks.__getitem__)
    if name == "disk" and not peaks[top]:
        return mark_unmet(obligation, f"the data directories stayed empty{advice}")
    count = sum(map(len, amounts.values()))
    return mark_met(
        obligation,
        f"the highest of {plural.count(count, 'sample')} is {resource.text(peaks[top])}, on {top}",
        Scope.of(op for node in peaks for op, _ in samples[node]).counting(count, "samples"),
    )


def _prove_latency(history: History, limit_ns: int) -> Proof:
    name, text, timeline = "limit:latency", RESOURCES["latency"].text, history.timeline
    tallies = {node: timeline.tally([node]) for node in timeline.nodes}
    if all(each.ok < OPERATIONS_MIN for each in tallies.values()):
        return mark_unmet(name, f"no node has served {OPERATIONS_MIN} operations: raise --time or --rate")
    percentiles = {node: each.latency_ns(QUANTILE) or 0 for node, each in tallies.items()}
    for node, each in tallies.items():
        if each.ok < OPERATIONS_MIN and (percentiles[node] > limit_ns or (each.info and not each.ok)):
            slow = f"one took {text(percentiles[node])}" if each.ok else f"{each.info:,} got no answer"
            return mark_unmet(
                name,
                f"only {plural.count(each.ok, 'operation')} succeeded through {node}, and {slow}: raise --time or --rate",
            )
    for node, own in _list_calm_failures(history).items():
        # If a client times out before the limit, the operation shows neither that the limit is met, nor that it is
        # broken.
        count = sum(history.weigh(op) for op in own if op.error_class == "timeout" or _took_ns(op) > limit_ns)
        if count > (1 - QUANTILE) * (total := timeline.tally([node]).total):
            return mark_unmet(
                name,
                f"{count:,} of {plural.count(total, 'operation')} through {node or 'any node'} got no answer in time, while no fault "
                f"was active: raise --time, and let the client wait longer than {text(limit_ns)}",
            )
    top = max(percentiles, key=percentiles.__getitem__)
    scope = Scope.of_answers(history).counting(timeline.tally().ok, "operations")
    return mark_met(
        name, f"the highest 99th percentile is {text(percentiles[top])}, through {top or 'any node'}", scope
    )


def _list_calm_failures(history: History) -> dict[str | None, list[Operation]]:
    """Returns the operations of each node that did not succeed, although no fault was active."""
    excuses, operations = Excuses(history), history.client if history.header.keeps_books else ()
    failed = (
        op for op in operations if op.type != "ok" and op.parent is None and isinstance(op.process, int)
    )
    return group_by((op for op in failed if is_calm(excuses, op)), lambda op: op.node)


def _slow_nodes(history: History, limit_ns: int) -> Iterator[Anomaly]:
    """Finds the nodes whose 99th percentile exceeds the limit. A node with few operations needs SLOW_MIN slow ones.

    Slow failures count too. Otherwise, a node could meet the limit by never answering its slow requests.
    """
    text, failures = RESOURCES["latency"].text, _list_calm_failures(history)
    for node in history.timeline.nodes:
        served = history.timeline.tally([node])
        failed = [op for op in failures.get(node, ()) if _took_ns(op) > limit_ns]
        count = sum(map(history.weigh, failed))
        total = served.ok + count
        fast_min = QUANTILE * total if total >= OPERATIONS_MIN else total - SLOW_MIN + 0.5
        through = f"operations through {node or 'any node'}"
        if fast_min > served.ok:
            least, slowest = text(min(map(_took_ns, failed))), [max(failed, key=_took_ns)]
            found = (
                f"{count:,} of {total:,} {through} failed after {least} or more, while no fault was active"
            )
        elif fast_min > 0 and (percentile_ns := served.latency_ns(fast_min / served.ok) or 0) > limit_ns:
            least = text(min([percentile_ns, *map(_took_ns, failed)]))
            found = f"the slowest 1 % of the {through} took {least} or more"
            # An excerpt may have none of the slow operations.
            slowest = [op for op in _find_slowest(history, node) if _took_ns(op) > limit_ns]
        else:
            continue
        steps = [(op, f"one of them, which took {text(_took_ns(op))}") for op in slowest]
        message = f"Limit exceeded: {found}; the limit is {text(limit_ns)}"
        yield anomaly("latency", None, message, steps, obligation="limit:latency")


def _find_slowest(history: History, node: str | None) -> list[Operation]:
    """Returns the node's slowest successful operation, or an empty list."""
    if history.suits_kernels:
        with suppress(NoColumns):
            from sunder.history.columns import OK  # noqa: PLC0415  loads numpy

            table = history.columns
            code = table.nodes.index(node) if node in table.nodes else -1
            fits = (table.node == code) & (table.kind == OK) & (table.parent < 0)
            return [history.operation(int(((table.answered_ns - table.asked_ns) * fits).argmax()))]
    own = [op for op in history.client if op.node == node and op.type == "ok" and op.parent is None]
    return [max(own, key=_took_ns)] if own else []


def _took_ns(op: Operation) -> int:
    return op.end_ns - op.invoke.time


# Growth


def _list_growth(history: History, samples: Samples) -> Iterator[Growth]:
    """Yields what grew while the clients sent their load."""
    times = {str(e.value): e.time for e in history.harness_events if e.f == "phase"}
    start_ns, end_ns = times.get("safety", 0), times.get("heal", history.last_ns)
    if end_ns - start_ns < GROWTH_NS_MIN:
        return
    series = {(name, node): list_points(own, name) for name in SAMPLED for node, own in samples.items()}
    timeline = history.timeline
    for node in filter(None, timeline.nodes):
        medians = ((at, timeline.tally([node], [at]).latency_ns(0.5)) for at in timeline.bins)
        series["latency", node] = [Point(at * timeline.width_ns, ns) for at, ns in medians if ns is not None]
    for (name, node), points in series.items():
        steady = [p for p in points if start_ns <= p.at_ns <= end_ns]
        # A restart hides a leak, so look at the longest life of the process first.
        longest = max(([*life] for _, life in groupby(steady, lambda p: p.exits)), key=len, default=steady)
        if growth := find_growth(longest, name, node) or find_growth(steady, name, node):
            yield growth


def find_growth(points: Sequence[Point], resource: str, node: str) -> Growth | None:
    """Returns how a resource has grown. Returns None if it levels off, or if the points are too few to tell."""
    warm = points[len(points) // 4 :]
    if len(warm) < PARTS * PART_SAMPLES_MIN or points[-1].at_ns - points[0].at_ns < 0.9 * GROWTH_NS_MIN:
        return None
    parts = [warm[len(warm) * i // PARTS : len(warm) * (i + 1) // PARTS] for i in range(PARTS)]
    floors = [sorted(p.amount for p in part)[len(part) // 10] for part in parts]
    rise, kind = floors[-1] - floors[0], RESOURCES[resource]
    early, middle, late = (after - before for before, after in pairwise(floors[::2]))
    hours = (parts[-1][0].at_ns - parts[0][0].at_ns) / 3.6e12
    grows = (
        hours > 0
        and rise >= max(kind.rise_min, kind.share_min * floors[0])
        and min(early, middle, late) >= rise / 10
        and late >= early / 2
        and all(before - after <= rise / 10 for before, after in pairwise(floors))
    )
    return Growth(resource, node, floors[0], floors[-1], round(rise / hours)) if grows else None


def _summarize(growth: Sequence[Growth]) -> str:
    """Describes each resource that grew, on the node where it grew fastest."""
    found: list[str] = []
    for name in RESOURCES:
        if own := sorted((each for each in growth if each.resource == name), key=lambda each: -each.per_hour):
            found.append(f"{own[0]}, and of {ids(each.node for each in own[1:])}" if own[1:] else str(own[0]))
    return "; ".join(found)
