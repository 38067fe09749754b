"""Shrinks a failing schedule: removes operations and faults as long as the failure stays the same, then simplifies
the remaining ones.

This is delta debugging (Zeller and Hildebrandt 2002). It works because removing one event does not change the random
values that the simulator draws for the remaining events.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from math import inf
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.objects import read_tuning
from sunder.harness.config.registry import options_of_system
from sunder.harness.judging.result import Failure, Result
from sunder.harness.reproduce.confidence import Rate
from sunder.nemeses import pacing
from sunder.nemeses.fault import Disruption, Rollback, Settle, tag_of
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.workloads import find_workload

GUESS_END_NS = 4_000_000_000
"""The maximum time between the last event and the end of a schedule that the function `part` makes."""

HEALED_NS = 1_000_000_000
CONCURRENT_NS = 100_000_000
"""Two operations count as concurrent if they start within this time of each other."""


class Judged(msgspec.Struct, frozen=True):
    """The result of running a smaller schedule. `same` says whether it shows the same failure. If not, `message` says
    what happened instead.
    """

    same: bool
    message: str
    seed: int | None = None
    """The seed with which the schedule failed, if that may be another one than its own."""


Judge = Callable[[Schedule], Judged]


class Needed(msgspec.Struct, frozen=True):
    """An event that the failure needs, and what happens without it."""

    event: TimedOp | TimedFault
    instead: str


class Shrunk(msgspec.Struct, frozen=True, kw_only=True):
    """The smallest schedule that was found. `minimal` says whether every event is known to be needed."""

    schedule: Schedule
    attempts: int
    """How many runs the search took."""
    minimal: bool = False
    knows_needs: bool = False
    """Whether each kind of fault and each setting is known to be needed."""
    needed: tuple[Needed, ...] = ()
    """The events that the failure needs, as far as this was tested by removing each of them."""
    interrupted: bool = False
    result: Result | None = None
    """The result of a complete run in which the schedule failed. None if there was no such run."""
    failure: Failure = ("", "", None)
    rate: Rate = Rate()
    """How often the schedule fails on real nodes."""
    why: str = ""
    """What happened instead of the failure, if it did not appear again."""


class BudgetSpent(Exception):
    """Raised if the budget allows no further execution."""


@dataclass(eq=False)
class Minimiser:
    """Shrinks one schedule."""

    best: Schedule
    """The smallest failing schedule so far. It remains available after an interrupt."""
    judge: Judge
    """Runs a smaller schedule, and returns whether it still shows the failure."""
    keys: Collection[str] = ()
    """The keys on which the failure appeared, if they are known."""
    guesses: Iterable[Schedule] = ()
    """Small schedules to try first."""
    groups: Callable[[Schedule], Sequence[Sequence[TimedFault]]] = lambda schedule: ()
    """Returns faults to remove together before single ones, such as a kill and its restart."""
    hurry: Callable[[Schedule], Schedule] = lambda schedule: schedule
    """Returns the schedule with shorter pauses."""
    until: float = inf
    """No execution starts after this time on the monotonic clock."""
    tell: Callable[[Minimiser, str], None] = lambda minimiser, step: None
    attempts: int = 0
    minimal: bool = False
    interrupted: bool = False

    def __post_init__(self) -> None:
        self._known: dict[bytes, Judged] = {}

    def run(self) -> Shrunk:
        """Shrinks until no event can be removed, the budget is spent, or the user interrupts it."""
        try:
            self._coarse()
            self._fine()
            self._sooner()
            self._simple()
            self._fine()
        except BudgetSpent:
            pass
        except KeyboardInterrupt:
            self.interrupted = True
        return Shrunk(
            schedule=self.best,
            attempts=self.attempts,
            minimal=self.minimal,
            needed=tuple(self._test_each_event()),
            interrupted=self.interrupted,
        )

    def judge_candidate(self, candidate: Schedule) -> Judged:
        """Runs a smaller schedule and returns the result. If the schedule was run before, returns the known result.

        Raises BudgetSpent if the budget allows no further run.
        """
        content = msgspec.json.encode(candidate)
        known = self._known.get(content)
        if known is None:
            if time.monotonic() > self.until:
                raise BudgetSpent
            self.attempts += 1
            known = self._known[content] = self.judge(candidate)
        return known

    def _test_each_event(self) -> Iterator[Needed]:
        """Yields each event of the best schedule, in order of time, with the result of a run without this event. Skips
        events for which there was no such run.
        """
        for event in sorted(self.best.events, key=_when):
            known = self._known.get(msgspec.json.encode(without(self.best, [event])))
            if known is not None:
                yield Needed(event, known.message)

    def _try(self, candidate: Schedule, step: str) -> bool:
        if candidate == self.best:
            return False
        if not (judged := self.judge_candidate(candidate)).same:
            return False
        self.best = candidate if judged.seed is None else msgspec.structs.replace(candidate, seed=judged.seed)
        self.minimal = False
        self.tell(self, step)
        return True

    def _coarse(self) -> None:
        """Removes large parts of the schedule first, such as everything after the failure or the operations on other keys."""
        self._reset(list_tuning(self.best))
        guesses = (msgspec.structs.replace(guess, config=self.best.config) for guess in self.guesses)
        if not any(self._try(guess, "everything but the witness") for guess in guesses):
            self._cut()
        if self.keys:
            others = [o for o in self.best.ops if o.key not in self.keys]
            self._try(without(self.best, others), "other keys")
            self._try(msgspec.structs.replace(self.best, keys=tuple(sorted(self.keys))), "last reads")
        self._sooner()
        # Remove operations before faults: fewer operations make the following runs faster.
        self._ddmin(lambda s: s.ops, "an operation")
        _fewer(
            lambda: self.groups(self.best),
            lambda gone: self._try(without(self.best, chain(*gone)), "a fault"),
        )
        self._try(self.hurry(self.best), "long pauses")

    def _cut(self) -> None:
        """Removes as many events as possible from the end of the schedule."""
        low, high = 0, len(self.best.events)
        # Stop this binary search early, because `_fine` tries to remove the last few events anyway.
        while high - low >= max(4, high // 16):
            middle = (low + high) // 2
            later = sorted(self.best.events, key=_when)[middle:]
            if self._try(without(self.best, later), "everything later"):
                high = middle
            else:
                low = middle + 1

    def _fine(self) -> None:
        """Removes events until no further event can be removed."""
        while True:
            before = self.best
            self._ddmin(lambda s: s.faults, "a fault")
            self._ddmin(lambda s: s.ops, "an operation")
            if self.best == before:
                break
        self.minimal = True

    def _sooner(self) -> None:
        """Ends the schedule sooner after its last event, so that all further runs are faster."""
        end, last = self.best.end, max((e.time for e in self.best.events), default=0)
        any(
            sooner < end and self._try(msgspec.structs.replace(self.best, end=sooner), "time at the end")
            for sooner in (last, last + (end - last) // 4, last + (end - last) // 2)
        )

    def _ddmin(self, select: Callable[[Schedule], Sequence[TimedOp | TimedFault]], step: str) -> None:
        _fewer(lambda: select(self.best), lambda gone: self._try(without(self.best, gone), step))

    def _simple(self) -> None:
        """Simplifies the schedule: removes calls from cases, links and nodes from faults, and resets tuning options."""
        for number in range(len(self.best.ops)):
            while any(self._try(each, "a call") for each in _with_fewer_calls(self.best, number)):
                pass
        for number in range(len(self.best.faults)):
            for field in ("blocked", "links", "nodes"):
                self._narrow(number, field)
        _fewer(lambda: list_tuning(self.best), self._reset)

    def _reset(self, names: Sequence[str]) -> bool:
        """Resets some options to their defaults."""
        return self._try(reset_tuning(self.best, names), "a changed setting")

    def _narrow(self, number: int, field: str) -> None:
        """Removes links or nodes from one field of a fault."""

        def hit() -> list[Any]:
            return list(getattr(self.best.faults[number].fault, field, ()))

        def drop(gone: Sequence[int]) -> bool:
            left = [one for place, one in enumerate(hit()) if place not in gone]
            if not left:
                return False
            faults = list(self.best.faults)
            fault = msgspec.structs.replace(faults[number].fault, **{field: tuple(left)})
            faults[number] = msgspec.structs.replace(faults[number], fault=fault)
            return self._try(
                msgspec.structs.replace(self.best, faults=tuple(faults)), "links or nodes of a fault"
            )

        _fewer(lambda: range(len(hit())), drop)


def _fewer(units: Callable[[], Sequence[Any]], drop: Callable[[Sequence[Any]], bool]) -> None:
    """Removes as many units as possible, such as operations. First tries to remove a quarter of them at a time, then
    fewer.
    """
    size = max(1, len(units()) // 4)
    while True:
        at, fewer = 0, False
        while at < len(there := units()):
            if drop(there[at : at + size]):
                fewer = True
            else:
                at += size
        if size == 1 and not fewer:
            return
        size = max(1, size // 2)


def guesses(schedule: Schedule, anomaly: Anomaly | None) -> Iterator[Schedule]:
    """Yields small parts of the schedule that may be enough to cause the anomaly, the most likely first.

    The first guesses contain only a few operations on one key and a single fault, because most bugs need no more.
    The round of the witness comes next.
    """
    if anomaly is None or not (mine := [o for o in schedule.ops if o.order in anomaly.witness]):
        return
    first, last = min(o.time for o in mine), max(o.time for o in mine)
    of_key = [o for o in schedule.ops if o.key == anomaly.key]
    so_far = [o for o in schedule.ops if o.time <= last + CONCURRENT_NS]
    faults = [f for f in schedule.faults if f.time <= last + HEALED_NS]
    disruptions = disruptions_of(schedule)
    near = [
        *[f for f in disruptions if f.time <= last][:-3:-1],
        *[f for f in disruptions if f.time > last][:1],
    ]
    for ops, standing in (
        *(
            (ops, disruption)
            for disruption in (*([disruption] for disruption in near), [])
            for ops in (mine, of_key)
        ),
        *_select_rounds(schedule, first, last),
        ([o for o in so_far if o.time >= first - CONCURRENT_NS], faults),
        (so_far, faults),
    ):
        if ops or standing:
            yield part(schedule, ops, standing, anomaly)


def _select_rounds(
    schedule: Schedule, first_ns: int, last_ns: int
) -> Iterator[tuple[list[TimedOp], list[TimedFault]]]:
    """Yields the events of the round in which the witness begins, then those of all rounds that it spans.

    Yields nothing for a run of one round.
    """
    ends = [f.time for f in schedule.faults if isinstance(f.fault, Settle)]
    if not ends:
        return
    after_ns = max((end for end in ends if end < first_ns), default=-1)
    for until_ns in sorted(
        {min((end for end in ends if end >= ns), default=inf) for ns in (first_ns, last_ns)}
    ):
        yield (
            [o for o in schedule.ops if after_ns < o.time <= until_ns],
            [f for f in schedule.faults if after_ns < f.time <= until_ns],
        )


def disruptions_of(schedule: Schedule) -> list[TimedFault]:
    """Returns the faults that can cause a failure on their own. A rollback cannot, because it needs an earlier
    snapshot.
    """
    return [
        f for f in schedule.faults if isinstance(f.fault, Disruption) and not isinstance(f.fault, Rollback)
    ]


def part(
    schedule: Schedule, ops: Sequence[TimedOp], faults: Sequence[TimedFault], anomaly: Anomaly
) -> Schedule:
    """Returns a schedule with only these events. It ends soon after the last event, and the final reads after it read
    only the anomaly's key.
    """
    fewer = msgspec.structs.replace(
        schedule,
        ops=tuple(ops),
        faults=tuple(faults),
        keys=(anomaly.key,) if isinstance(anomaly.key, str) else schedule.keys,
        end=min(max(e.time for e in (*ops, *faults)) + GUESS_END_NS, schedule.end),
    )
    return pacing.reconnect_events(fewer, schedule)


def _with_fewer_calls(schedule: Schedule, number: int) -> Iterator[Schedule]:
    """Yields the schedule with smaller versions of an operation, if its workload knows any."""
    op = schedule.ops[number]
    for value in find_workload(schedule.workload).simplify(op.f, op.value):
        smaller = msgspec.structs.replace(op, value=value)
        yield msgspec.structs.replace(
            schedule, ops=(*schedule.ops[:number], smaller, *schedule.ops[number + 1 :])
        )


def list_tuning(schedule: Schedule) -> list[str]:
    """Returns the options that shrinking may reset. Leaves out those that protect from a fault of the schedule."""
    known, tags = options_of_system(schedule.system) or {}, {tag_of(each.fault) for each in schedule.faults}
    return [name for name in read_tuning(schedule) if tags.isdisjoint(known[name].protects_from)]


def reset_tuning(schedule: Schedule, names: Collection[str]) -> Schedule:
    """Returns the schedule with the defaults of these options."""
    if not names:
        return schedule
    options = {name: value for name, value in schedule.config["options"].items() if name not in names}
    return msgspec.structs.replace(schedule, config={**schedule.config, "options": options})


def without(schedule: Schedule, gone: Iterable[TimedOp | TimedFault]) -> Schedule:
    """Returns the schedule without these events."""
    ids = {id(event) for event in gone}
    left = msgspec.structs.replace(
        schedule,
        ops=tuple(o for o in schedule.ops if id(o) not in ids),
        faults=tuple(f for f in schedule.faults if id(f) not in ids),
    )
    return pacing.reconnect_events(left, schedule)


def _when(event: TimedOp | TimedFault) -> tuple[int, int]:
    return (event.time, event.order)
