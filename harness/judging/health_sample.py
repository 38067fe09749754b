"""Keeps the few events of a long run that the health checkers need to judge crashes, faults, outages and availability.

These are the events of the nemesis and the probe, and a sample of the clients' operations. After each event of the
nemesis, the sample keeps the first operation of each kind, node and outcome. This operation represents all later ones
like it, and its weight counts them. Operations at the edges of an outage, and a few inside it, are kept too. So the
sample grows with the number of faults, and not with the number of operations.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from typing import Any

from sunder.checkers.health.errors import is_known
from sunder.checkers.health.outages import OUTAGE_NS_MIN, SILENCE_NS_MAX
from sunder.history.errors import generalize
from sunder.history.excerpt import Excerpt
from sunder.history.history import Operation
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.timeline import Timeline
from sunder.history.values import as_mapping
from sunder.timeline.operations import count_clients, kind_of

FIRST_EVENTS = 4_000
"""The first events of a run are all kept, up to this number. They show whether the nodes share their data."""

SAMPLE_NS = 10_000_000_000
"""The longest time for which one kept operation represents similar ones."""

EARLY_FAULTS, AFTER_FAULT = 40, 200
"""After each of the first faults and heals, this many operations are kept. They show whether data crosses a partition."""

GAP_FACTOR = 10
"""A time without success is kept only if it is this many times as long as usual."""

WAITING_NS = SILENCE_NS_MAX // 4
"""During an outage, the sample keeps one operation per interval of this length.

It also keeps every operation that takes longer than this, and those before and after a longer pause. Otherwise, the
clients would seem to have stopped sending, which ends an outage.
"""

FREQUENT = frozenset({"hints", "digest", "stored"})
FREQUENT_MAX = 4_000
"""An inspector makes these observations several times a second. Before the heal, only the latest events are kept."""

ERRORS_MAX = 10

RACES_MAX = 20_000
"""The maximum number of lost races to keep, each with its winner.

One lost race cannot represent another, because the other may have had no winner.
"""

RIVALS_MAX = 200
"""The winner of a race is searched among this many of the latest successes."""

OUTCOMES_MAX = 200
"""Failures with different error texts get separate representatives, until there are this many representatives."""


class _Service:
    """Finds the gaps between the successes of one kind of operation."""

    def __init__(self, limit_ns: float) -> None:
        self._limit_ns = limit_ns
        self._first_ns = self._count = self._waited_ns = 0
        self.last: Operation | None = None
        self.gap_end_ns = 0
        self.gaps: set[int] = set()
        self.waiting: dict[Any, Operation] = {}
        """Some operations that did not succeed since the last success: the first of each client, and a few more."""

    def succeed(self, op: Operation, now_ns: int, kept: dict[int, Operation]) -> None:
        if self.last is None:
            self._first_ns = now_ns
        elif (gap_ns := now_ns - self.last.end_ns) >= min(self._limit_ns, OUTAGE_NS_MIN) and gap_ns >= min(
            self._limit_ns, GAP_FACTOR * (self.last.end_ns - self._first_ns) / self._count
        ):
            self.keep_gap(kept)
            kept[op.index], self.gap_end_ns = op, now_ns
        self.last = op
        self._count += 1
        if self.waiting:
            self.waiting.clear()

    def wait(self, op: Operation, now_ns: int, client: Any) -> None:
        latest = self.waiting.get(None)
        if latest is not None and now_ns - latest.end_ns >= WAITING_NS:
            self.waiting[None, latest.index] = latest
        if client not in self.waiting:
            self.waiting[client], self._waited_ns = op, now_ns
        elif now_ns - min(self._waited_ns, op.invoke.time) >= WAITING_NS:
            self.waiting[None, op.index], self._waited_ns = op, now_ns
        else:
            self.waiting[None] = op  # the latest one

    def keep_gap(self, kept: dict[int, Operation]) -> None:
        """Keeps the last success, and the sampled operations that have failed or waited since then."""
        if self.last is not None:
            kept[self.last.index] = self.last
            self.gaps.add(self.last.index)
        kept |= {op.index: op for op in self.waiting.values()}


class HealthSample:
    """Gets all events of the harness and all operations of clients, in the order in which they end."""

    def __init__(self, header: Header) -> None:
        self._header = header
        seconds = as_mapping(header.guarantees.get("outages")).get("seconds_max")
        self._limit_ns = min(seconds, 1e9) * 1e9 if isinstance(seconds, int | float) else float("inf")
        self._clients = count_clients(header)
        self.harness_events: list[Op] = []
        self._frequent = deque[Op](maxlen=FREQUENT_MAX)
        self._is_healed = False
        self._kept: dict[int, Operation] = {}
        self._nested: list[Op] = []
        self._weights: dict[int, int] = {}
        self._standing: dict[tuple[Any, ...], int] = {}
        """For each kind, node and outcome, the index of the operation that currently represents it."""
        self._served: dict[tuple[Any, str], Operation] = {}
        """The last success of each client and kind.

        A fault can explain a failure only if it was active after this success.
        """
        self._successes = deque[Operation](maxlen=RIVALS_MAX)
        self._races: dict[Any, int] = {}
        """For each key, the completion index of the last kept operation that lost a race.

        Its rivals began before this event.
        """
        self._since_index = self._until_ns = self._faults = self._wanted = self._errors = 0
        self._races_left = RACES_MAX
        self._services = defaultdict[str, _Service](lambda: _Service(self._limit_ns))
        self._timeline = Timeline()

    def add_harness_event(self, event: Op) -> None:
        is_frequent = event.f in FREQUENT and not self._is_healed
        (self._frequent if is_frequent else self.harness_events).append(event)
        if event.process != NEMESIS:
            return
        self._standing.clear()
        self._since_index = event.index
        if event.f == "phase":
            self._is_healed |= event.value == "heal"
            self._kept |= {each.last.index: each.last for each in self._services.values() if each.last}
        elif event.type == "ok" and self._faults < EARLY_FAULTS:
            self._faults, self._wanted = self._faults + 1, AFTER_FAULT

    def add_nested_event(self, event: Op, outer: Op) -> None:
        """Takes an event of a request that is part of the operation `outer`."""
        if outer.index < FIRST_EVENTS or outer.process.__class__ is not int:
            self._nested.append(event)

    def add_operations(self, operations: Sequence[Operation]) -> None:
        """Adds top-level operations. No event of the nemesis may lie between their completions."""
        self._timeline.extend(operations)
        kept, weights, standing = self._kept, self._weights, self._standing
        services, overall = self._services, self._services[""]
        for op in operations:
            invoke = op.invoke
            done, index, process = op.complete or invoke, invoke.index, invoke.process
            now_ns, kind = done.time, invoke.f if invoke.f != "txn" else kind_of(op)
            if now_ns >= self._until_ns:
                standing.clear()
                self._until_ns = now_ns + SAMPLE_NS
            client = process % self._clients if isinstance(process, int) else process
            outcome, served = done.type, None
            if outcome == "ok":
                if (client, kind) not in self._served or index < self._races.get(invoke.key, 0):
                    kept[index] = op
                self._served[client, kind] = op
                self._successes.append(op)
            else:
                served = self._served.get((client, kind))
                error = generalize(op.error) if len(standing) < OUTCOMES_MAX else ""
                outcome = (
                    outcome,
                    op.error_class,
                    error,
                    is_known(self._header, op),
                    served and served.index > self._since_index,
                )
            if (
                (outcome != "ok" and self._keep_race(op))
                or index < self._since_index
                or process.__class__ is not int
                or (first := standing.setdefault((kind, invoke.node, outcome), index)) == index
            ):
                kept[index], weights[index] = op, 1
                kept |= {served.index: served} if served else {}
            else:
                weights[first] += 1
            own = services[kind]
            if self._wanted or index < FIRST_EVENTS or invoke.time < max(overall.gap_end_ns, own.gap_end_ns):
                kept[index], self._wanted = op, max(0, self._wanted - 1)
            if done.type == "ok":
                overall.succeed(op, now_ns, kept)
                own.succeed(op, now_ns, kept)
                continue
            overall.wait(op, now_ns, client)
            own.wait(op, now_ns, client)
            if "harness_error" in done.meta and self._errors < ERRORS_MAX:
                kept[index], self._errors = op, self._errors + 1

    def _keep_race(self, failed: Operation) -> bool:
        """If the operation lost a race, keeps the concurrent successes on its key. Returns whether it did so."""
        if failed.complete is None or failed.error_class != "lost-race" or not self._races_left:
            return False
        self._kept |= {
            op.index: op for op in self._successes if op.key == failed.key and op.end > failed.index
        }
        self._races[failed.key] = failed.complete.index
        self._races_left -= 1
        return True

    def list_observations(self) -> list[Op]:
        """Returns all events of the nemesis and the probe, in no order."""
        return [*self.harness_events, *self._frequent]

    def excerpt(self, more: Iterable[Op] = ()) -> Excerpt:
        """Returns the kept events, with these further events."""
        kept = dict(self._kept)
        for service in self._services.values():
            service.keep_gap(kept)
        sample = (event for op in kept.values() for event in (op.invoke, op.complete) if event is not None)
        events = {event.index: event for event in (*self.list_observations(), *self._nested, *sample, *more)}
        found = Excerpt(self._header, events.values())
        found.weights, found.timeline = self._weights, self._timeline
        found.gaps = {kind: service.gaps for kind, service in self._services.items()}
        found.complete_ranges = [(0, min(FIRST_EVENTS, len(found)) - 1)]
        return found
