"""A finished history: events, paired into operations. Checkers see nothing else of a run."""

import sys
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from sunder.history import compiled, migrations
from sunder.history.errors import ErrorClass, classify_text
from sunder.history.grouping import group_by
from sunder.history.op import FIRST_START, MAINTENANCE, NEMESIS, PROBE, Header, Op, Process
from sunder.history.timeline import Timeline
from sunder.history.values import as_mapping

if TYPE_CHECKING:
    from sunder.history.columns import Columns


LARGE_EVENTS = 50_000
"""A history with at least this many events is large. For large histories, reports are simpler and explain fewer anomalies."""

HARNESS = frozenset({NEMESIS, PROBE})
"""The processes that are not clients."""

NEVER = sys.maxsize
"""The value of `end` for an operation that may still take effect. It is greater than every index."""


class Operation(msgspec.Struct, gc=False):
    """An invocation with its completion, if there is one. Do not change it.

    Pass only the first three fields. The others follow from them. They are not properties, because checkers read them
    dozens of times for each operation.
    """

    invoke: Op
    complete: Op | None = None
    parent: int | None = None
    """Index of the operation that contains this one. For example, a `get` request may be a part of reading a cart."""
    index: int = -1
    """Index of the invocation."""
    end: int = NEVER
    """Index of the completion, or NEVER if the outcome is unknown."""
    end_ns: int = 0
    """Time of the completion, or of the invocation if the operation never completed."""
    type: Literal["ok", "fail", "info"] = "info"
    possible: bool = True
    """Whether the operation may have taken effect."""
    f: str = ""
    key: Any = None
    process: Process = 0
    node: str | None = None
    value: Any = None
    """The result if the operation succeeded, and otherwise its argument."""

    def __post_init__(self) -> None:
        asked = self.invoke
        done = self.complete or asked
        outcome = done.type if self.complete is not None and done.type != "invoke" else "info"
        self.index = asked.index
        self.end = NEVER if outcome == "info" else done.index
        self.end_ns = done.time
        self.type = outcome
        self.possible = outcome != "fail"
        self.f = asked.f
        self.key = asked.key
        self.process = asked.process
        self.node = asked.node
        self.value = done.value if outcome == "ok" else asked.value

    @property
    def meta(self) -> dict[str, Any]:
        """The `meta` of both events, merged. If both have a field, the completion's value counts."""
        done = self.complete
        return self.invoke.meta if done is None else {**self.invoke.meta, **done.meta}

    @property
    def error(self) -> str:
        """Why the operation did not succeed. This text is for people."""
        return (self.complete and self.complete.error) or "no answer"

    @property
    def error_class(self) -> ErrorClass:
        """The class of that error. If the history has none, the default classifier decides."""
        return (self.complete and self.complete.error_class) or classify_text(self.error)


class Malformed(Exception):
    """The input is not a valid history. The message says which line is wrong, and why."""


class Undecidable(Exception):
    """A checker cannot judge the history. The message says why."""


class TooLarge(Exception):
    """Loading all operations would exceed the memory limit."""

    def __init__(self, needed_bytes: int, allowed_bytes: int) -> None:
        super().__init__(
            f"loading the operations would need about {needed_bytes / 1e9:.1f} GB of memory, "
            f"but only {allowed_bytes / 1e9:.1f} GB are allowed"
        )


class History:
    """An immutable sequence of events with its header.

    >>> h = History(Header(), [Op(0, "invoke", "put", "x", 1), Op(0, "ok", "put", "x")])
    >>> [(o.f, o.type, o.index, o.end) for o in h.operations]
    [('put', 'ok', 0, 1)]
    """

    is_excerpt = False
    """Whether most operations of clients were left out. If so, only `timeline` can count them."""

    complete_ranges: Sequence[tuple[int, int]] = ()
    """The first and last index of each stretch around an anomaly in which an excerpt has every operation."""

    def __init__(self, header: Header, events: Iterable[Op], *, torn: str = "") -> None:
        self.header = header
        """The settings of the run, and what the system guarantees."""
        self.torn = torn
        """Describes the incomplete last line that was dropped. It is "" if the last line was complete."""
        self.events: Sequence[Op] = tuple(
            [e if e.index == i else msgspec.structs.replace(e, index=i) for i, e in enumerate(events)]
        )
        """All events in order. The index of an event is its position."""

    def __len__(self) -> int:
        return len(self.events)

    @property
    def large(self) -> bool:
        return len(self.events) >= LARGE_EVENTS

    @property
    def suits_kernels(self) -> bool:
        """Whether compiled kernels save CPU time for this history."""
        return compiled.worthwhile(len(self.events))

    @property
    def suits_columns(self) -> bool:
        """Whether numpy alone saves CPU time for this history."""
        return len(self.events) >= compiled.COLUMN_EVENTS_MIN or self.suits_kernels

    @property
    def prefers_columns(self) -> bool:
        """Whether `columns` is the cheaper way to read the operations, because no object exists for each of them yet."""
        return self.suits_columns and ("columns" in vars(self) or "operations" not in vars(self))

    @cached_property
    def operations(self) -> tuple[Operation, ...]:
        """All operations in the order of invocation. Raises Malformed if a completion has no invocation."""
        return pair_events(self.events)

    @cached_property
    def client(self) -> tuple[Operation, ...]:
        """The clients' operations."""
        return tuple([o for o in self.operations if o.process not in HARNESS])

    @cached_property
    def timeline(self) -> Timeline:
        """The clients' operations of the whole run at a coarse grain. Nested operations are left out."""
        timeline = Timeline()
        with suppress(compiled.NoColumns):
            if self.prefers_columns:
                timeline.extend_by_columns(self.columns)
                return timeline
        timeline.extend(o for o in self.client if o.parent is None)
        return timeline

    @cached_property
    def harness_operations(self) -> tuple[Operation, ...]:
        """Operations of the nemesis and the probe. Even a large history has only a few of them."""
        return pair_events(self.harness_events)

    @cached_property
    def nemesis(self) -> tuple[Operation, ...]:
        """The faults and their heals.

        It leaves out maintenance, which must break nothing, and so cannot explain a failure. It also leaves out the
        `first_crashes`, which can explain one, but come before any client works.
        """
        own = (o for o in self.harness_operations if o.process == NEMESIS)
        return tuple(o for o in own if o.invoke.meta.get("family") not in (MAINTENANCE, FIRST_START))

    @cached_property
    def first_crashes(self) -> tuple[Operation, ...]:
        """The crashes in a node's first start. They can explain a failure, but no client has worked under them."""
        own = (o for o in self.harness_operations if o.process == NEMESIS)
        return tuple(o for o in own if o.invoke.meta.get("family") == FIRST_START)

    @cached_property
    def observations(self) -> tuple[Operation, ...]:
        """Successful operations of the probe."""
        return tuple(o for o in self.harness_operations if o.process == PROBE and o.type == "ok")

    @cached_property
    def harness_events(self) -> tuple[Op, ...]:
        """Events of the nemesis and the probe, including phases."""
        return tuple([e for e in self.events if e.process in HARNESS])

    @cached_property
    def answered(self) -> bool:
        """Whether any operation of a client succeeded."""
        return any(e.type == "ok" and e.process not in HARNESS for e in self.events)

    @cached_property
    def last_ns(self) -> int:
        """Time of the last event, or 0 if the history is empty."""
        return self.events[-1].time if self.events else 0

    def event(self, index: int) -> Op:
        """Returns the event with this index. If an excerpt lacks it, returns the last one before it."""
        return self.events[index]

    def between(self, first: int, end: int) -> Iterable[Op]:
        """Returns the events from the index `first` up to, but without, the index `end`."""
        return map(self.events.__getitem__, range(first, end))

    def with_events(self, events: Iterable[Op], header: Header | None = None) -> History:
        """Returns a history with changed copies of these events. Only the last ones may be missing."""
        return History(header or self.header, events)

    def weigh(self, op: Operation) -> int:
        """Returns for how many operations this one stands. In an excerpt, this may be any number."""
        return 1

    def may_precede_gap(self, op: Operation, kind: str) -> bool:
        """Whether the next success of this kind in the history is the next one of the run. "" stands for all kinds.

        An excerpt may have left out those in between.
        """
        return True

    def select(self, *f: str, where: Callable[[Operation], bool] | None = None) -> Iterator[Operation]:
        """Yields the client operations whose name is one of `f`, and for which `where` returns true."""
        for o in self.client:
            if o.f in f and (where is None or where(o)):
                yield o

    def by_key(self, *f: str) -> dict[Any, list[Operation]]:
        """Returns the clients' operations with one of these names, grouped by key. Without a name, returns all."""
        return group_by(self.select(*f) if f else self.client, attrgetter("key"))

    def select_observations(self, f: str, stage: str | None = None) -> list[Operation]:
        """Returns the observations of the kind `f`. If `stage` is given, returns only observations from this stage."""
        return [o for o in self._observed.get(f, ()) if stage is None or o.meta.get("stage") == stage]

    @cached_property
    def _observed(self) -> dict[str, list[Operation]]:
        found = group_by(self.observations, lambda o: o.f)
        for o in self.harness_operations:
            if concern := o.complete and migrations.derive_concern(o.complete):
                found.setdefault(concern.f, []).append(Operation(o.invoke, concern))
        return found

    @cached_property
    def phases(self) -> dict[str, int]:
        """Maps each phase to the index of the event that began it."""
        return {str(e.value): e.index for e in self.harness_events if e.f == "phase" and e.type == "info"}

    @property
    def is_stopped(self) -> bool:
        """Whether the run ended during its rounds, without the last heal and the final reads."""
        return "safety" in self.phases and "heal" not in self.phases

    @cached_property
    def columns(self) -> Columns:
        """The clients' operations as arrays. Raises history.columns.NoColumns if a value does not fit into an array."""
        from sunder.history.columns import columns  # noqa: PLC0415  loads numpy

        return columns(self.events)

    def run_kernels[T](self, judge: Callable[[History], T], *, small: bool = False) -> T | None:
        """Returns the result of compiled kernels, or None if ordinary Python code has to judge the history.

        Python code judges the history if it is small or does not fit into columns, or if numba is not installed. With
        `small`, the kernels judge small histories too, so they must also work without numba. Kernels and Python code
        give the same verdict.
        """
        if not small and not (self.suits_kernels and compiled.available()):
            return None
        try:
            return judge(self)
        except compiled.NoColumns:  # the kernels do not support some value of the history
            return None

    def mentions(self, word: str) -> bool:
        """Whether the events contain this word. Histories in memory are not searched, so for them it is always True."""
        return True

    def operation(self, row: int) -> Operation:
        """The operation at a row of `columns`."""
        return self.at_rows([row])[0]

    @cached_property
    def _results(self) -> dict[Callable[[History], Any], Any]:
        return {}

    def once[T](self, compute: Callable[[History], T]) -> T:
        """Returns `compute(self)`, but computes it only on the first call. Checkers use this to share intermediate results."""
        if compute not in self._results:
            self._results[compute] = compute(self)
        return self._results[compute]

    def at(self, indexes: Iterable[int]) -> list[Operation]:
        """Returns the operations whose invocations have these indexes, in order. Indexes of other events are ignored."""
        wanted, operations = set(indexes), self.operations
        places = sorted({bisect_left(operations, index, key=attrgetter("index")) for index in wanted})
        return [operations[at] for at in places if at < len(operations) and operations[at].index in wanted]

    def part(self, rows: Iterable[int]) -> History:
        """Returns a history with only these client operations, given as rows of `columns`.

        Operations of the nemesis and the probe are always included. Operations keep their indexes, and `events` still
        contains all events.
        """
        return _Part(self, tuple(self.at_rows(sorted(int(row) for row in rows))))

    def at_rows(self, rows: Sequence[int]) -> list[Operation]:
        """Returns the operations at these rows of `columns`. This is much faster than asking for each."""
        table = self.columns
        found = [(int(table.invoked[row]), int(table.completed[row]), int(table.parent[row])) for row in rows]
        indexes = {index for pair in found for index in pair[:2] if index >= 0}
        events = dict(zip(indexes, self._some(indexes), strict=True))
        return [
            Operation(events[asked], events.get(done), int(table.invoked[parent]) if parent >= 0 else None)
            for asked, done, parent in found
        ]

    def _some(self, indexes: Iterable[int]) -> list[Op]:
        """Returns the events with these indexes, in the given order."""
        return [*map(self.event, indexes)]


class _Part(History):
    def __init__(self, whole: History, client: tuple[Operation, ...]) -> None:
        self.header = whole.header
        self.torn = whole.torn
        self.events = whole.events
        self.client = client
        self.harness_operations = whole.harness_operations
        self.harness_events = whole.harness_events
        self.operations = tuple(sorted((*client, *self.harness_operations), key=lambda o: o.index))

    @property
    def large(self) -> bool:
        return False

    @property
    def suits_kernels(self) -> bool:
        return False

    @property
    def suits_columns(self) -> bool:
        return False


def pair_events(events: Iterable[Op]) -> tuple[Operation, ...]:
    """Pairs each invocation with its completion. Raises Malformed if a completion has no invocation."""
    invocations: list[Op] = []
    completions: dict[int, Op] = {}
    parents: dict[int, int] = {}
    for event, other in match_events(events):
        if event.type == "invoke":
            invocations.append(event)
            if other is not None:
                parents[event.index] = other.index
        elif other is not None:
            completions[other.index] = event
    indexes = [op.index for op in invocations]
    return tuple(
        map(Operation, invocations, map(completions.get, indexes), map(parents.get, indexes), strict=False)
    )


def match_events(events: Iterable[Op]) -> Iterator[tuple[Op, Op | None]]:
    """Yields (event, other event). For a completion, the other event is its invocation. For an invocation inside a
    larger operation, it is the invocation of that operation. In all other cases, it is None. Raises Malformed if a
    completion has no invocation.

    Steps of the nemesis that overlap have the names of their lanes as keys. They are no parts of each other.
    """
    open_of: defaultdict[Process | tuple[str], list[Op]] = defaultdict(list)
    for event in events:
        has_lane = event.process == NEMESIS and isinstance(event.key, str)
        stack = open_of[(event.key,) if has_lane else event.process]
        if event.type == "invoke":
            yield event, stack[-1] if stack else None
            stack.append(event)
        elif stack and stack[-1].f == event.f:
            yield event, stack.pop()
        elif event.type == "info":  # for example, an event that marks the start of a phase
            yield event, None
        else:
            raise Malformed(
                f"event {event.index}: process {event.process} completes {event.f!r}, which it has not invoked; "
                "correct the history"
            )


def get_guarantee_options(history: History, checker: str) -> dict[str, Any]:
    """Returns the options of a guarantee, or an empty dict if there are none."""
    return as_mapping(history.header.guarantees.get(checker))
