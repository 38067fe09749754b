"""The life of keys: some last for the whole run, and the others retire after a short time.

Retiring keys come in generations. In generation 17, the key `k3` becomes `k3-w17`. Nobody writes a retired key, so its
last write must stay, and its history can be judged alone and forgotten. Lasting keys find the bugs of old age, such as a
version that wraps around. If a generation is long, its keys change in parts: `k3-0-w17` is followed by `k3-1-w17`.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, cast

import msgspec

from sunder.history.generator import NEVER, Ask, Context, Generator, Step
from sunder.history.op import Op

MARK = "-w"
DIGITS_MAX = 12

LASTING_EVERY = 3
"""One key in this many lasts. If there are fewer keys, all of them are used in one generation of this many."""


class Lifetime(msgspec.Struct, frozen=True, kw_only=True):
    """A generation ends after `ns` if it has had `operations_min` operations, and after `operations_max` in any case."""

    ns: int = NEVER
    operations_min: int = 0
    operations_max: int
    key_ns: int = NEVER
    """How long one key of a generation is used."""
    epoch: Callable[[], object] = lambda: None
    """A generation also ends when the result of this function changes."""


class _Retiring(msgspec.Struct, frozen=True):
    """What stays the same during a run."""

    lifetime: Lifetime
    operations: frozenset[str]
    lasting: frozenset[str]
    lasts_every: int
    moving: frozenset[str] | None
    """The keys that may retire. None for all."""

    def rename(self, ask: Ask, generation: int, number: int, age_ns: int, ctx: Context) -> Ask:
        if not (self.moving is None or ask.key is None or ask.key in self.moving):
            return ask
        if ask.key in self.lasting and not generation % self.lasts_every:
            # Lasting keys get fewer and fewer operations, because their history must fit into the memory.
            budget = self.lifetime.operations_max
            if number < budget or ctx.draw("lasting", number) % number < budget:
                return ask
        if ask.key is not None and (key_ns := self.lifetime.key_ns) < self.lifetime.ns:
            # The keys change at different times, so that some key has always just had its last write.
            part = (age_ns + ctx.draw("part", ask.key) % key_ns) // key_ns
            ask = msgspec.structs.replace(ask, key=f"{ask.key}-{part}")
        return in_generation(ask, generation)


class _Generations(msgspec.Struct, frozen=True):
    gen: Generator
    rules: _Retiring
    number: int = 0
    """The number of operations so far."""
    generation: int = 0
    first: int = 0
    """The number of the generation's first operation."""
    began_ns: int = 0
    epoch: object = None

    def op(self, ctx: Context) -> Step | None:
        if (step := self.gen.op(ctx)) is None:
            return None
        ask, gen = step
        rules, number, generation, first = self.rules, self.number, self.generation, self.first
        life, epoch = rules.lifetime, self.epoch
        began_ns = self.began_ns if number else ctx.time
        if isinstance(ask, Ask) and ask.f in rules.operations:
            age, epoch = number - first, life.epoch()
            is_old = age >= life.operations_min and ctx.time - began_ns >= life.ns
            if is_old or age >= life.operations_max or (age and epoch != self.epoch):
                generation, first, began_ns = generation + 1, number, ctx.time
            ask, number = rules.rename(ask, generation, number, ctx.time - began_ns, ctx), number + 1
        return ask, _Generations(gen, rules, number, generation, first, began_ns, epoch)


def retire_keys(
    gen: Generator, lifetime: Lifetime, keys: Sequence[str], operations: Collection[str], *, also_others: bool
) -> Generator:
    """Moves the `operations` of a generator from one generation of keys to the next. Some of the `keys` last.

    The keys of a transaction never last, because all of them must belong to one generation. Other keys, such as those that
    a client's own `load` names, retire only with `also_others`.
    """
    is_few = len(keys) < LASTING_EVERY
    lasting = frozenset(keys if is_few else keys[::LASTING_EVERY])
    every, moving = LASTING_EVERY if is_few else 1, None if also_others else frozenset(keys)
    return _Generations(gen, _Retiring(lifetime, frozenset(operations), lasting, every, moving))


def in_generation(ask: Ask, generation: int) -> Ask:
    """Moves an operation to the keys of a generation.

    >>> in_generation(Ask("put", "k3", 5), 17).key, in_generation(Ask("txn", value=[("r", "k1", None)]), 2).value
    ('k3-w17', [('r', 'k1-w2', None)])
    """
    if ask.key is not None:
        return Ask(ask.f, f"{ask.key}{MARK}{generation}", ask.value, ask.meta, ask.thread)
    steps = [(f, f"{key}{MARK}{generation}", value) for f, key, value in ask.value]
    return Ask(ask.f, None, steps, ask.meta, ask.thread)


def generation_of(key: Any) -> int | None:
    """Returns the generation to which a key belongs, or None if it lasts.

    >>> generation_of("k3-w17"), generation_of("k3"), generation_of(5)
    (17, None, None)
    """
    if key.__class__ is not str:
        return None
    _, mark, number = key.rpartition(MARK)
    return int(number) if mark and number.isdecimal() and len(number) <= DIGITS_MAX else None


def list_keys(op: Op) -> Iterator[Any]:
    """Yields the keys that an operation uses."""
    if op.f != "txn":
        yield op.key
    elif type(steps := op.value) is list:
        for step in cast("list[Any]", steps):
            if isinstance(step, list | tuple):
                yield from (key for key in cast("list[Any]", step)[1:2] if isinstance(key, str | int))


def find_written_key(ask: Ask, final_f: str) -> str:
    """Returns a key to which an operation surely adds a value, or ""."""
    if ask.f == "txn":
        return next((key for f, key, _ in ask.value if f != "r"), "")
    return "" if ask.f in (final_f, "delete", "remove", "cas") else ask.key


def answer_of(read: Op) -> Any:
    """Returns what a read of one key has found, in a form that can be compared. Siblings come in any order."""
    if read.type != "ok":
        return read.value
    if read.f == "txn":
        return read.value[0][2]
    has_siblings = read.f == "get" and read.value.__class__ is list
    return sorted(read.value, key=str) if has_siblings else read.value
