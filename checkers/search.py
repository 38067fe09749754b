"""Searches for an order of calls that a sequential model allows. This decides whether a history is linearizable.

The algorithm is that of Wing and Gong ("Testing and verifying concurrent objects", 1993), applied event by event (Lowe,
"Testing for linearizability", 2017). After each event it keeps every possible configuration: the state of the object,
and which running calls have taken effect. Calls take effect as late as possible: when they end, or when the
result of another call depends on them. Four rules keep the number of configurations small, and lose no valid order:

* A call that only reads takes effect as soon as a state explains its result.
* Of several equal calls, the one that ends first takes effect first.
* An unanswered call takes effect only if the next call notices the difference.
* A configuration is dropped if another one has the same state but relies on fewer unanswered calls.

With many timeouts, there are still too many ways to choose the unanswered calls. So `search` tries approximations first:

* A strict search keeps only `width` ways to each state, and drops the others. At first, it also forgets all but the
  `newest` unanswered calls, because most of them take effect soon or never.
* A lenient search merges the other ways, and so may use an unanswered call twice.

An order that a strict search finds is valid. If a lenient search finds none, there is none. The width grows until one of
them decides.

If calls that are used twice lead to ever new states, as pushes on a stack do, a lenient search never ends. So it is
abandoned as soon as one event costs it much more than any event has cost a strict search.
"""

from bisect import insort
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextvars import ContextVar
from copy import copy
from itertools import count
from operator import itemgetter
from typing import Any, Literal, NamedTuple, Self

import msgspec

from sunder.history.history import NEVER, Operation

STATES_MAX = 1_000_000
"""The maximum number of configurations to visit for one object. Beyond this limit, the search gives up."""

EXACT_STATES_MAX = 2_000
"""The limit for the exact search that follows an approximate proof, and only improves its explanation."""

LONG_CALLS = 10_000
"""For an object with more calls than this, the limit grows in proportion. The limit for a single event does not grow,
because all its configurations are in memory at once."""

LENIENT_HELD_SHARE, LENIENT_HELD_MIN = 0.005, 500
"""For one event, a lenient search may use this share of the whole limit, but at least this many configurations."""

LENIENT_HELD_FACTOR = 16
"""A lenient search may also visit this many times what a strict search has needed for its hardest event."""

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
    """The first call whose result was found to contradict earlier results."""
    exhausted: bool = False
    """Whether the search gave up because it had visited too many configurations."""
    visited: int = 0
    states: frozenset[Any] = frozenset()
    """The states in which the impossible call was tried. Empty if the search has not found exactly these."""


def search(of: Object, states_max: int | None = None) -> Result:
    """Searches for an order of the object's calls. Visits at most `states_max` configurations."""
    limit = int(STATES_MAX * patience.get() * max(1, len(of.calls) / LONG_CALLS))
    limit = limit if states_max is None else min(states_max, limit)
    held_max = int(STATES_MAX * patience.get())
    lenient_held_max = min(max(int(LENIENT_HELD_SHARE * limit), LENIENT_HELD_MIN), held_max)
    approximations, visited = _list_approximations(), 0
    while True:
        approximation = next(approximations)
        is_strict = approximation.kind == "strict"
        attempt = _Search(of, approximation, limit, visited, held_max if is_strict else lenient_held_max)
        found = attempt.run()
        if is_strict:
            if approximation.is_exact or not found.impossible:
                return found
            lenient_held_max = min(max(lenient_held_max, LENIENT_HELD_FACTOR * attempt.held), held_max)
        elif approximation.is_exact and not found.exhausted:
            return found
        elif found.impossible:
            # The proof holds, but an earlier call may be impossible too, and there may be fewer states.
            exact = _prepare_exact(of, EXACT_STATES_MAX).run()
            best = found._replace(states=frozenset()) if exact.exhausted else exact
            return best._replace(visited=found.visited + exact.visited)
        visited = found.visited


def find_last_states(of: Object, states_max: int) -> set[Any]:
    """Returns the states that are possible after all calls. Returns none if this takes more than `states_max` visits."""
    exact = _prepare_exact(of, states_max)
    return set() if exact.run().exhausted else {state for state, _ in exact.configurations}


def _prepare_exact(of: Object, states_max: int) -> _Search:
    return _Search(of, _Approximation("strict", width=NEVER), states_max, visited=0, held_max=states_max)


class Kind(dict[Any, Sequence[Any]]):
    """Represents all calls with the same request and result. Maps each state to the states that may follow one of these
    calls."""

    def __init__(self, of: Object, what: Hashable) -> None:
        self._of, self._what = of, what

    def __missing__(self, state: Any) -> Sequence[Any]:
        following = self[state] = self._of.step(state, self._what)
        return following


class _Running(msgspec.Struct, order=True, gc=False):
    """A running call. `bit` represents it in a configuration."""

    end: int
    start: int
    bit: int
    kind: Kind


Configuration = tuple[Any, int]
"""A state, and the bits of the running calls that have taken effect."""


class _Approximation:
    """Limits the number of ways to a state. A *way* is a bit mask of the calls that lead there.

    The ways to one state have the same answered calls, and differ in the unanswered calls that they have used.
    """

    def __init__(self, kind: Literal["strict", "lenient"], width: int, newest: int = NEVER) -> None:
        self.kind, self._width, self.newest = kind, width, newest
        self.is_exact = True
        """Whether nothing has been dropped, merged or forgotten so far."""

    def add(self, kept: list[int], way: int) -> int | None:
        """Adds a way to those that are kept. Returns what was added, or None if the way was dropped."""
        for other in kept:
            if not other & ~way:
                return None
        kept[:] = [other for other in kept if way & ~other]
        if len(kept) >= self._width:
            self.is_exact = False
            if self.kind == "lenient":
                kept.remove(nearest := min(kept, key=lambda other: (other ^ way).bit_count()))
                return self.add(kept, way & nearest)
            if way.bit_count() >= (longest := max(kept, key=int.bit_count)).bit_count():
                return None
            kept.remove(longest)
        kept.append(way)
        return way


def _list_approximations() -> Iterator[_Approximation]:
    yield _Approximation("strict", width=1, newest=4)
    yield _Approximation("strict", width=1, newest=16)
    for power in count():
        yield _Approximation("lenient", width=4**power)
        yield _Approximation("strict", width=4**power)


class _Search:
    def __init__(
        self, of: Object, approximation: _Approximation, states_max: int, visited: int, held_max: int
    ) -> None:
        self._of = of
        self._approximation = approximation
        self._states_max = states_max
        self._held_max = held_max
        self.held = 0
        """The most configurations that one event has visited. They are all in memory at once."""
        self._visited = visited
        self._kinds: dict[Hashable, Kind] = {}
        self.configurations: set[Configuration] = {(of.initial, 0)}
        self._running: dict[int, _Running] = {}
        """Maps each bit that is in use to its call, the oldest first."""
        self._free: list[int] = []
        self._reads: list[_Running] = []
        self._writes: dict[int, list[_Running]] = {}
        """All running calls that are not in `_reads`, by kind. The calls of one kind are sorted by their end."""
        self._unanswered = 0
        """Bit mask of the unanswered calls."""
        self._seen: frozenset[Any] = frozenset()

    def run(self) -> Result:
        events = [(c.start, c) for c in self._of.calls]
        events += [(c.end, c) for c in self._of.calls if c.end != NEVER]
        events.sort(key=itemgetter(0))
        begun: dict[int, _Running] = {}
        for _, call in events:
            if (each := begun.pop(call.start, None)) is None:
                begun[call.start] = self._begin(call)
                continue
            without = {c for c in self.configurations if not c[1] & each.bit} if call.optional else None
            if (after := self._explain(each)) is None:
                return Result(exhausted=True, visited=self._visited)
            self.configurations = after | without if without else after
            if not self.configurations:
                return Result(call, visited=self._visited, states=self._seen)
            self._remove(each, is_read=call.reads_only)
            self.configurations = self._of.end_call(self.configurations, call)
            if self._unanswered:
                self._remove_used()
        return Result(visited=self._visited)

    def _begin(self, call: Call) -> _Running:
        kind = self._kinds.get(call.what)
        if kind is None:
            kind = self._kinds[call.what] = Kind(self._of, call.what)
        if call.end == NEVER and self._unanswered.bit_count() >= self._approximation.newest:
            self._approximation.is_exact = False
            self._forget(next(each for each in self._running.values() if each.end == NEVER))
        bit = self._free.pop() if self._free else 1 << len(self._running)
        each = self._running[bit] = _Running(call.end, call.start, bit, kind)
        if call.end == NEVER:
            self._unanswered |= bit
        if call.reads_only and call.end != NEVER:
            self._reads.append(each)
            self.configurations = {(s, done | bit if kind[s] else done) for s, done in self.configurations}
        else:
            insort(self._writes.setdefault(id(kind), []), each)
        return each

    def _remove(self, each: _Running, *, is_read: bool = False) -> None:
        alike = self._reads if is_read else self._writes[id(each.kind)]
        alike.remove(each)
        if not (alike or is_read):
            del self._writes[id(each.kind)]
        del self._running[each.bit]
        self._free.append(each.bit)

    def _remove_used(self) -> None:
        """Removes the unanswered calls that have taken effect in all configurations."""
        used = self._unanswered
        for _, done in self.configurations:
            used &= done
        while used:
            self._forget(self._running[used & -used])
            used &= used - 1

    def _forget(self, each: _Running) -> None:
        """Removes an unanswered call. From now on, it cannot take effect."""
        self._unanswered ^= each.bit
        self.configurations = {(state, done & ~each.bit) for state, done in self.configurations}
        self._remove(each)

    def _explain(self, last: _Running) -> set[Configuration] | None:  # noqa: PLR0912  a hot loop, in which calls would cost time
        """Returns the configurations in which a call has taken effect, or None if there are too many."""
        bit, answered = last.bit, ~self._unanswered
        after = set[Configuration]()
        # Each entry has the current state, the calls that have taken effect, and an earlier state. If the last call is
        # unanswered and no other call has noticed its effect yet, the earlier state is the one before this last call.
        # Otherwise, it is the current state.
        todo: list[tuple[Any, int, Any]] = []
        tried: dict[tuple[Any, int, Any], list[int]] = {}
        """The ways to each entry. The keys leave out the unanswered calls."""
        for state, done in self.configurations:
            if done & bit:
                after.add((state, done ^ bit))
            else:
                todo.append((state, done, state))
                tried.setdefault((state, done & answered, state), []).append(done)
        todo_max = min(self._states_max - self._visited, self._held_max)
        for state, done, unnoticed in todo:
            if len(todo) > todo_max:
                self._visited += todo_max + 1
                return None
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
                    taken = done | each.bit
                    for read in self._reads:  # reads take effect as soon as a state explains their results
                        if read.kind[new]:
                            taken |= read.bit
                    if taken & bit:
                        after.add((new, taken ^ bit))
                        continue
                    earlier = new if each.end != NEVER or taken != done | each.bit else state
                    if (kept := tried.get(key := (new, taken & answered, earlier))) is None:
                        tried[key] = [taken]
                        todo.append((new, taken, earlier))
                    elif (way := self._approximation.add(kept, taken)) is not None:
                        todo.append((new, way, earlier))
        self._visited += len(todo)
        self.held = max(self.held, len(todo))
        if not after:
            self._seen = frozenset(state for state, _, _ in tried)
        return self._choose(after) if self._unanswered and len(after) > 1 else after

    def _choose(self, configurations: set[Configuration]) -> set[Configuration]:
        """Drops or merges the configurations that differ only in their unanswered calls, as far as the width requires."""
        alike: dict[Configuration, list[int]] = {}
        for state, done in configurations:
            if (kept := alike.get(key := (state, done & ~self._unanswered))) is None:
                alike[key] = [done]
            else:
                self._approximation.add(kept, done)
        return {(state, done) for (state, _), kept in alike.items() for done in kept}


SHRINKING_CALLS_MAX = 200_000
"""The maximum total number of calls to judge while shrinking one witness."""

SHRINKING_STATES_MAX = 10_000
"""The maximum number of states to visit in one search. Each search tests whether some calls can be removed. If it reaches
this limit, these calls are kept."""

SHRINKING_VISITS_MAX = 300_000
"""The maximum total number of states to visit while shrinking one witness."""

SHRINKING_LAST = 8
"""The first step of shrinking tries to keep only the last calls, up to this number."""


def shrink[T: Object](of: T, impossible: Call, search: Callable[[T, int], Result]) -> list[Call]:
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
    judged = visited = 0
    # The calls that contradict each other are usually the last ones, so first try to remove all earlier ones.
    size = max(len(needed) - SHRINKING_LAST, 1)
    while size:
        at = 0
        while at < len(needed) and judged < SHRINKING_CALLS_MAX and visited < SHRINKING_VISITS_MAX:
            some = needed[at : at + size]
            tried = known | {c.start: of.forget(c) for c in some if c is not impossible}
            left = [c for c in tried.values() if c is not None]
            found = search(of.only(left), SHRINKING_STATES_MAX)
            judged, visited = judged + len(left), visited + found.visited
            if found.impossible is not None:
                known = tried
                needed[at : at + size] = [c for c in some if c is impossible]
                at += impossible in some
            else:
                at += size
        size = min(size, len(needed)) // 2
    return needed
