"""Searches for an order of calls that a sequential model allows. This decides whether a history is linearizable.

The algorithm is that of Wing and Gong ("Testing and verifying concurrent objects", 1993), applied event by event (Lowe,
"Testing for linearizability", 2017). After each event it keeps every possible configuration: the state of the object,
and which running calls have taken effect. Calls take effect as late as possible: when they end, or when the
result of another call depends on them. Four rules keep the number of configurations small, and lose no valid order:

* A call that only reads takes effect as soon as a state explains its result.
* Of several equal calls, the one that ends first takes effect first.
* An unanswered call takes effect only if the next call notices the difference.
* A configuration is dropped if another one has the same state but relies on fewer unanswered calls.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextvars import ContextVar
from copy import copy
from typing import Any, NamedTuple, Self, TypeVar

import msgspec

from sunder.history.history import NEVER, Operation

STATES_MAX = 1_000_000
"""The maximum number of configurations to visit for one object. Beyond this limit, the search gives up."""

patience: ContextVar[float] = ContextVar("patience", default=1.0)
"""A factor by which STATES_MAX is multiplied. The option `--time` raises this factor."""


class Call(msgspec.Struct, frozen=True, gc=False):
    """An operation that took effect at one moment between the events `start` and `end`.

    If `end` is NEVER, the operation was not answered: it may take effect at any later time, or never. `what` is the request
    with its result, in the form that `Object.step` expects.
    """

    op: Operation
    start: int
    end: int
    what: Any
    optional: bool = False
    """Whether the operation may have had no effect even if it was answered."""
    reads_only: bool = False
    """Whether the operation cannot change any state. If this is not known, it must be False."""


class Object:
    """An object, the calls on it, and the sequential model that it must follow. States and requests are hashable."""

    initial: Any

    def __init__(self, calls: Iterable[Call]) -> None:
        self.calls: Sequence[Call] = list(calls)

    def step(self, state: Any, what: Any) -> Sequence[Any]:
        """Returns the states that may follow a call. There are none if its result is impossible in this state."""
        raise NotImplementedError

    def end_call(self, possible: set[Configuration], call: Call) -> set[Configuration]:
        """Returns the configurations that are still possible after a call has ended. Most objects return `possible`
        unchanged, because the call had already taken effect."""
        return possible

    def only(self, calls: Iterable[Call]) -> Self:
        """Returns a copy of the object that has only these calls."""
        some = copy(self)
        some.calls = list(calls)
        return some

    def forget(self, call: Call) -> Call | None:
        """Returns a copy of the call as if it had not been answered, so that it may or may not have happened.

        May return None for a read, because a read without a result proves nothing.
        """
        return None if call.reads_only else msgspec.structs.replace(call, optional=True)


class Result(NamedTuple):
    impossible: Call | None = None
    """The first call whose result contradicts earlier results."""
    exhausted: bool = False
    """Whether the search gave up because it had visited too many configurations."""
    visited: int = 0
    states: frozenset[Any] = frozenset()
    """The states in which the impossible call was tried. If all calls are possible, these are the states after the last
    call."""


def search(of: Object, states_max: int | None = None) -> Result:
    """Searches for an order of the object's calls. Visits at most `states_max` configurations."""
    limit = int(STATES_MAX * patience.get())
    return _Search(of, limit if states_max is None else min(states_max, limit)).run()


class Kind(dict[Any, Sequence[Any]]):
    """Represents all calls with the same request and result. Maps each state to the states that may follow one of these
    calls."""

    def __init__(self, of: Object, what: Hashable) -> None:
        self._of, self._what = of, what

    def __missing__(self, state: Any) -> Sequence[Any]:
        following = self[state] = self._of.step(state, self._what)
        return following


class _Running(NamedTuple):
    """A running call. `bit` represents it in a configuration."""

    end: int
    start: int
    bit: int
    kind: Kind


Configuration = tuple[Any, int]
"""A state, and the bits of the running calls that have taken effect."""


class _Search:
    def __init__(self, of: Object, states_max: int) -> None:
        self._of = of
        self._states_max = states_max
        self._kinds: dict[Hashable, Kind] = {}
        self._configurations: set[Configuration] = {(of.initial, 0)}
        self._reads: list[_Running] = []
        self._writes: dict[int, list[_Running]] = {}
        """All running calls that are not in `_reads`, by kind. The calls of one kind are sorted by their end."""
        self._unanswered = 0
        """Bit mask of the unanswered calls."""
        self._seen: frozenset[Any] = frozenset()
        self._visited = 0

    def run(self) -> Result:
        events = [(c.start, False, c) for c in self._of.calls]
        events += [(c.end, True, c) for c in self._of.calls if c.end != NEVER]
        events.sort(key=lambda event: event[0])
        running: dict[int, _Running] = {}
        free: list[int] = []
        for _, ends, call in events:
            if not ends:
                running[call.start] = self._begin(call, free.pop() if free else 1 << len(running))
                continue
            each = running.pop(call.start)
            without = set[Configuration]()
            if call.optional:
                without = {c for c in self._configurations if not c[1] & each.bit}
            if not self._explain(each):
                return Result(exhausted=True, visited=self._visited)
            self._configurations |= without
            if not self._configurations:
                return Result(call, visited=self._visited, states=self._seen)
            if each in self._reads:
                self._reads.remove(each)
            else:
                alike = self._writes[id(each.kind)]
                alike.remove(each)
                if not alike:
                    del self._writes[id(each.kind)]
            free.append(each.bit)
            self._configurations = self._of.end_call(self._configurations, call)
        return Result(visited=self._visited, states=frozenset(state for state, _ in self._configurations))

    def _begin(self, call: Call, bit: int) -> _Running:
        kind = self._kinds.get(call.what)
        if kind is None:
            kind = self._kinds[call.what] = Kind(self._of, call.what)
        each = _Running(call.end, call.start, bit, kind)
        if call.end == NEVER:
            self._unanswered |= bit
        if call.reads_only and call.end != NEVER:
            self._reads.append(each)
            self._configurations = {self._with_reads(*c) for c in self._configurations}
        else:
            insort(self._writes.setdefault(id(kind), []), each)
        return each

    def _explain(self, last: _Running) -> bool:
        """Lets a call take effect, and drops all configurations in which this is impossible.

        Returns False if there are too many configurations.
        """
        bit = last.bit
        after = {(state, done ^ bit) for state, done in self._configurations if done & bit}
        # Each entry has the current state, the calls that have taken effect, and an earlier state. If the last call is
        # unanswered and no other call has noticed its effect yet, the earlier state is the one before this last call.
        # Otherwise, it is the current state.
        todo = [(state, done, state) for state, done in self._configurations if not done & bit]
        tried = set(todo)
        while todo:
            state, done, unnoticed = todo.pop()
            self._visited += 1
            if self._visited > self._states_max:
                return False
            for alike in self._writes.values():
                for each in alike:
                    if not done & each.bit:
                        break
                else:
                    continue
                following = each.kind[state]
                if not following or (unnoticed != state and following == each.kind[unnoticed]):
                    continue
                for new in following:
                    if each.end == NEVER and new == state:
                        continue
                    _, taken = self._with_reads(new, done | each.bit)
                    if taken & bit:
                        after.add((new, taken ^ bit))
                        continue
                    noticed = each.end != NEVER or taken != done | each.bit
                    configuration = (new, taken, new if noticed else state)
                    if configuration not in tried:
                        tried.add(configuration)
                        todo.append(configuration)
        if not after:
            self._seen = frozenset(state for state, _, _ in tried)
        self._configurations = self._least(after) if self._unanswered else after
        return True

    def _with_reads(self, state: Any, done: int) -> Configuration:
        """Lets running reads take effect if this state explains their results."""
        for each in self._reads:
            if each.kind[state]:
                done |= each.bit
        return state, done

    def _least(self, configurations: set[Configuration]) -> set[Configuration]:
        """Drops a configuration if another one has the same state, but relies on fewer unanswered calls."""
        alike: dict[Configuration, list[int]] = {}
        for state, done in sorted(configurations, key=lambda c: (c[1] & self._unanswered).bit_count()):
            kept = alike.setdefault((state, done & ~self._unanswered), [])
            if all(less & ~done for less in kept):
                kept.append(done)
        return {(state, done) for (state, _), kept in alike.items() for done in kept}


SHRINKING_CALLS_MAX = 200_000
"""The maximum total number of calls to judge while shrinking one witness."""

SHRINKING_STATES_MAX = 10_000
"""The maximum number of states to visit in one search. Each search tests whether some calls can be removed. If it reaches
this limit, these calls are kept."""

SHRINKING_LAST = 8
"""The first step of shrinking tries to keep only the last calls, up to this number."""


T = TypeVar("T", bound=Object)


def shrink(of: T, impossible: Call, search: Callable[[T, int], Result]) -> list[Call]:
    """Returns a few calls that have no valid order, no matter what the other calls did.

    `impossible` is the call at which the search through all calls failed.
    """
    calls = of.calls
    known: dict[int, Call | None] = {
        c.start: c if c.end <= impossible.end else msgspec.structs.replace(c, end=NEVER)
        for c in calls
        if c.start < impossible.end
    }
    needed = [c for c in calls if c.start in known]
    judged = 0
    # The calls that contradict each other are usually the last ones, so first try to remove all earlier ones.
    size = max(len(needed) - SHRINKING_LAST, 1)
    while size:
        at = 0
        while at < len(needed) and judged < SHRINKING_CALLS_MAX:
            some = needed[at : at + size]
            tried = known | {c.start: of.forget(c) for c in some if c is not impossible}
            left = [c for c in tried.values() if c is not None]
            judged += len(left)
            if search(of.only(left), SHRINKING_STATES_MAX).impossible is not None:
                known = tried
                needed[at : at + size] = [c for c in some if c is impossible]
                at += impossible in some
            else:
                at += size
        size = min(size, len(needed)) // 2
    return needed
