"""Generators decide what clients and the nemesis do next.

The functions in this file make generators from simpler ones. For example:

    any_of(
        time_limit(60 * SECOND, stagger(10 * MS, fn("load", next_operation))),
        scripted(faults),
    )

The design follows `jepsen.generator`.
"""

import hashlib
import sys
from collections.abc import Callable, Iterator
from typing import Any, Protocol

import msgspec

NEVER = sys.maxsize
MS = 1_000_000
SECOND = 1_000_000_000

POLL_NS = 20 * MS

TICK_NS = 1
"""A step waits this long after the answer that it has waited for. Otherwise, a replay could change their order."""

SKIPPED_MAX = 100_000
"""The maximum number of operations to skip in search of one with a certain name."""

NEMESIS_THREAD = -1
"""The nemesis runs on this thread. Clients run on threads 0, 1, 2 and so on."""

Draw = Callable[..., int]
"""`draw(what, *identity)` returns 64 random bits that depend only on the seed and the arguments."""

_PHI = 0x9E3779B97F4A7C15
_MASK64 = (1 << 64) - 1


def bit(thread: int) -> int:
    """Returns the bit that represents a thread in the masks of a context."""
    return 1 << (thread + 1)


class Context(msgspec.Struct, frozen=True, gc=False):
    """Everything that a generator may use to choose the next operation."""

    time: int
    """Nanoseconds since the run began."""
    free: int
    """Bit mask of the client threads that are idle. `bit` returns the bit of a thread."""
    busy: int
    """Bit mask of threads with an operation in flight, the nemesis included."""
    count: int
    """How many operations have been invoked so far."""
    draw: Draw

    def pick(self) -> int:
        """Chooses a free client thread.

        At least one must be free. Multiples of the golden ratio spread the operations evenly over the threads.
        """
        free = self.free
        rank = ((self.count * _PHI & _MASK64) * free.bit_count()) >> 64
        for _ in range(rank):
            free &= free - 1
        return (free & -free).bit_length() - 2


class Pending(msgspec.Struct, frozen=True, gc=False):
    """Nothing to do until the next event, or until the time `until`."""

    until: int = NEVER
    steady: bool = False
    """If true, the generator need not be asked again before `until`, even if other events happen."""


PENDING = Pending()


class Ask(msgspec.Struct, frozen=True, gc=False):
    """An operation to invoke. The interpreter adds its process, node, time and index."""

    f: str
    key: Any = None
    value: Any = None
    meta: dict[str, Any] = {}
    thread: int | None = None
    """The thread that must perform the operation. None means any free client thread."""


class Generator(Protocol):
    """Decides what clients and the nemesis do next.

    Generators are immutable values. The time and all random numbers come from the context. The random numbers for an
    operation depend only on the seed and the operation's number. So removing one operation does not change the others.
    """

    def op(self, ctx: Context) -> Step | None:
        """Returns the next step. Called whenever a thread is free or a requested time has come.

        * `(Ask, next)`: invoke this operation now, then continue with the generator `next`.
        * `(Pending(until), next)`: there is nothing to do yet. Ask `next` after the next event, or at the time `until`.
        * `None`: the generator has finished.
        """
        ...


Step = tuple[Ask | Pending, Generator]


class _Fn(msgspec.Struct, frozen=True):
    name: str
    make: Callable[[Context, int], Ask | None]
    made: int

    def op(self, ctx: Context) -> Step | None:
        if not ctx.free:
            return PENDING, self
        ask = self.make(ctx, self.made)
        if ask is None:
            return None
        assert isinstance(ask, Ask), (
            f"the function of {self.name!r} returned {ask!r}: return an Ask, or None to end"
        )
        if ask.thread is not None and not ctx.free & bit(ask.thread):
            return PENDING, self
        return ask, _Fn(self.name, self.make, self.made + 1)


def fn(name: str, make: Callable[[Context, int], Ask | None]) -> Generator:
    """Calls `make(context, i)` for operation i = 0, 1, 2, ... until it returns None.

    `make` must be pure, because it may be called more than once for the same i. For random numbers, use
    `context.draw(name, ..., i)`.
    """
    return _Fn(name, make, 0)


class _Stagger(msgspec.Struct, frozen=True):
    interval_ns: int
    gen: Generator
    number: int = 0
    due: int | None = None

    def op(self, ctx: Context) -> Step | None:
        now, due = ctx.time, self.due
        if due is None:
            due = now + self._gap(ctx.draw, 0)
        if now < due:
            return Pending(due, True), (self if due == self.due else self._with(self.gen, self.number, due))
        step = self.gen.op(ctx)
        if step is None:
            return None
        ask, after = step
        if ask.__class__ is Pending:
            same = after is self.gen and due == self.due
            return ask, (self if same else self._with(after, self.number, due))
        # Measure the next gap from the time when this operation was due, not from now. Otherwise, late timers would
        # lower the rate. After a long wait, measure from `interval_ns` ago, so that no burst of operations follows.
        base = max(due, now - self.interval_ns)
        return ask, self._with(after, self.number + 1, base + self._gap(ctx.draw, self.number + 1))

    def _gap(self, draw: Draw, number: int) -> int:
        return draw("stagger", number) % (2 * self.interval_ns) if self.interval_ns > 0 else 0

    def _with(self, gen: Generator, number: int, due: int) -> Generator:
        return _Stagger(self.interval_ns, gen, number, due)


def stagger(interval_ns: int, gen: Generator) -> Generator:
    """Waits a random time before each operation of `gen`. All threads together start one operation per `interval_ns` on average."""
    return _Stagger(interval_ns, gen)


class _TimeLimit(msgspec.Struct, frozen=True):
    limit_ns: int
    gen: Generator
    end: int | None = None

    def op(self, ctx: Context) -> Step | None:
        end = ctx.time + self.limit_ns if self.end is None else self.end
        step = None if ctx.time >= end else self.gen.op(ctx)
        if step is None:
            return None
        ask, after = step
        if isinstance(ask, Pending) and ask.until > end:
            ask = Pending(end, ask.steady)
        same = after is self.gen and end == self.end
        return ask, (self if same else _TimeLimit(self.limit_ns, after, end))


def time_limit(limit_ns: int, gen: Generator) -> Generator:
    """Ends `gen` when this time has passed since its first call. Operations already in flight continue."""
    return _TimeLimit(limit_ns, gen)


class _AnyOf(msgspec.Struct, frozen=True):
    gens: tuple[Generator, ...]
    """The generators. `op` asks them in this order."""

    def op(self, ctx: Context) -> Step | None:
        gens, until, steady = self.gens, NEVER, True
        for i, gen in enumerate(gens):
            step = gen.op(ctx)
            if step is None:
                rest = gens[:i] + gens[i + 1 :]
                return (rest[0] if len(rest) == 1 else _AnyOf(rest)).op(ctx)
            ask, after = step
            if after is not gen:
                gens = (*gens[:i], after, *gens[i + 1 :])
            if not isinstance(ask, Pending):
                return ask, _AnyOf(gens[i + 1 :] + gens[: i + 1])
            until = min(until, ask.until)
            steady = steady and ask.steady
        if not gens:
            return None
        return Pending(until, steady), (self if gens is self.gens else _AnyOf(gens))


def any_of(*gens: Generator) -> Generator:
    """Runs all generators concurrently. They take turns when several have an operation ready."""
    return _AnyOf(gens)


class _AsLongAs(msgspec.Struct, frozen=True):
    lead: Generator
    gen: Generator

    def op(self, ctx: Context) -> Step | None:
        if (step := self.lead.op(ctx)) is None:
            return None
        ask, lead = step
        if not isinstance(ask, Pending) or (other := self.gen.op(ctx)) is None:
            return ask, _AsLongAs(lead, self.gen)
        own, gen = other
        if isinstance(own, Pending):
            own = Pending(min(ask.until, own.until), ask.steady and own.steady)
        return own, _AsLongAs(lead, gen)


def as_long_as(lead: Generator, gen: Generator) -> Generator:
    """Runs both generators concurrently, until `lead` has finished."""
    return _AsLongAs(lead, gen)


class _Until(msgspec.Struct, frozen=True):
    is_over: Callable[[Context], bool]
    end_ns: int
    poll_ns: int

    def op(self, ctx: Context) -> Step | None:
        if ctx.time >= self.end_ns or self.is_over(ctx):
            return None
        return Pending(min(ctx.time + self.poll_ns, self.end_ns)), self


def wait_until(is_over: Callable[[Context], bool], end_ns: int = NEVER, poll_ns: int = POLL_NS) -> Generator:
    """Does nothing until `is_over` returns True, or until the time `end_ns`. Asks after each event, and regularly."""
    return _Until(is_over, end_ns, poll_ns)


Choose = Callable[[Context, int], str | Ask | Pending]
"""`choose(ctx, i)` returns operation i, or only its name, or a pause before it."""

Follow = Callable[[Ask, Ask | None], Ask]
"""`follow(ask, write)` adapts an operation to the write before it on the same key. The generator may have planned
another write there, which was skipped."""


class _Chosen(msgspec.Struct, frozen=True):
    gen: Generator
    choose: Choose
    follow: Follow
    number: int = 0
    writes: dict[Any, Ask] = {}
    """The latest operation with a value on each key."""

    def op(self, ctx: Context) -> Step | None:
        if not ctx.free:
            return PENDING, self
        wanted = self.choose(ctx, self.number)
        if isinstance(wanted, Pending):
            return wanted, self
        if isinstance(wanted, Ask):
            return wanted, self._after(wanted, self.gen)
        gen = self.gen
        for _ in range(SKIPPED_MAX):
            step = gen.op(ctx)
            if step is None:
                return None
            ask, gen = step
            if isinstance(ask, Pending):
                return ask, msgspec.structs.replace(self, gen=gen)
            if ask.f == wanted:
                ask = self.follow(ask, self.writes.get(ask.key))
                return ask, self._after(ask, gen)
        raise AssertionError(f"the generator never asks for {wanted!r}: {self.gen!r}")

    def _after(self, ask: Ask, gen: Generator) -> _Chosen:
        writes = self.writes if ask.value is None else {**self.writes, ask.key: ask}
        return _Chosen(gen, self.choose, self.follow, self.number + 1, writes)


def choose_operations(gen: Generator, choose: Choose, follow: Follow) -> Generator:
    """Lets `choose` decide which kind of operation comes next. Skips all other operations of `gen`.

    Pauses between operations stay as they are.
    """
    if isinstance(gen, _Stagger):
        return _Stagger(gen.interval_ns, choose_operations(gen.gen, choose, follow), gen.number, gen.due)
    return _Chosen(gen, choose, follow)


def skip_operations(gen: Generator, count: int) -> Generator | None:
    """Returns the generator without its first `count` operations, or None if this type of generator can't skip any.

    A generator of another module may have a method `skip` for this.

    >>> later = skip_operations(stagger(0, fn("load", lambda ctx, i: Ask("put", "x", i))), 1_000_000)
    >>> next(sequence(later, draws(1))).value
    1000000
    """
    match gen:
        case _Fn():
            return _Fn(gen.name, gen.make, gen.made + count)
        case _Stagger():
            rest = skip_operations(gen.gen, count)
            return None if rest is None else _Stagger(gen.interval_ns, rest, gen.number + count)
        case _:
            skip: Callable[[int], Generator] | None = getattr(gen, "skip", None)
            return skip(count) if skip else None


def sequence(gen: Generator, draw: Draw) -> Iterator[Ask]:
    """Yields the operations of a generator for a single client, without any pauses."""
    time = count = 0
    while (step := gen.op(Context(time, bit(0), 0, count, draw))) is not None:
        ask, gen = step
        if not isinstance(ask, Pending):
            count += 1
            yield ask
        elif ask.until == NEVER:
            return
        else:
            time = ask.until


def draws(seed: int) -> Draw:
    """Returns a function for random numbers that depend only on the seed and the arguments."""
    prefix = str(seed)

    def draw(what: str, *identity: object) -> int:
        text = f"{prefix}|{what}|{identity!r}"
        return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "little")

    return draw
