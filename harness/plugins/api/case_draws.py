"""Draws the cases of a run from its seed."""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import combinations_with_replacement
from random import Random
from typing import Any, cast

import msgspec

from sunder.harness.plugins.api.cases import BURST_MAX, CALLS_MAX, NAMESPACE, Call, Case, is_unique
from sunder.history.generator import Draw

KEY_CHOICES = (0,) * 7 + (1,) * 2 + (2,)
PREFIX_LENGTHS = (0, 1, 1, 2, 2, 3, 4)
READS_MAX = 4
NEEDED_DEPTH = 3
SEEKING_WRITES = 3
SEEKING_PREFIX_MAX = 24
"""A longer prefix gets no further calls that seek an earlier answer."""


@dataclass
class Choices:
    """The random choices of one case."""

    random: Random
    needed: list[str] = field(default_factory=list[str])
    """The methods whose answers the latest arguments need."""
    wants_usual_key: bool = False
    """Whether the next key must be the usual one."""
    _values: int = 0

    def draw_key(self, names: Sequence[str]) -> str:
        is_usual, self.wants_usual_key = self.wants_usual_key, False
        return NAMESPACE + names[0 if is_usual else self.random.choice(KEY_CHOICES)]

    def draw_value(self) -> str:
        self._values += 1
        return f"v{self._values}"


class Signature(msgspec.Struct, frozen=True, kw_only=True):
    """An operation of the client."""

    name: str
    reads: bool
    reads_all: bool
    """Whether it needs no key. If it reads, it then shows the whole namespace."""
    concurrent: bool
    required: frozenset[str]
    """The parameters without a default."""
    conditions: tuple[str, ...]
    """As in `ApiGuarantee`."""
    draw: Callable[[Choices], dict[str, Any]]
    """Returns its arguments, as plain data."""


def draw_case(
    signatures: Sequence[Signature], wanted: Sequence[Signature], random: Random, *, at_once: bool
) -> Case:
    """Returns a case with these operations, after a random prefix. If they run `at_once`, up to two others join them."""
    choices, prefix = Choices(random), list[Call]()
    by_name, writes = (
        {each.name: each for each in signatures},
        [each for each in signatures if not each.reads],
    )

    def draw_call(signature: Signature, depth: int = 0) -> Call:
        """Also adds the calls to the prefix whose answers this one needs."""
        call, needed = Call(signature.name, signature.draw(choices)), dict.fromkeys(choices.needed)
        choices.needed.clear()
        for name in needed if depth < NEEDED_DEPTH else ():
            if name in by_name and all(each.method != name for each in prefix):
                prefix.append(draw_call(by_name[name], depth + 1))
        sought = [
            each for name, each in call.arguments.items() if name in signature.required or not signature.reads
        ]
        for name in _list_earlier(sought):
            if len(prefix) < SEEKING_PREFIX_MAX and all(each.seeks != name for each in prefix):
                prefix.extend(_draw_seeking(signatures, name, needed, choices))
        return call

    for _ in range(random.choice(PREFIX_LENGTHS)):
        prefix.append(draw_call(random.choice(writes if random.random() < 0.8 else signatures)))
    if at_once:
        others = [each for each in signatures if each.concurrent]
        wanted = [*wanted, *random.choices(others, k=random.randint(0, BURST_MAX - len(wanted)))]
    middle = [draw_call(each) for each in random.sample(wanted, len(wanted))]
    whole, single = ([e for e in signatures if e.reads and e.reads_all is wide] for wide in (True, False))
    chosen = random.sample(whole, min(READS_MAX, len(whole))) + random.sample(
        single, min(READS_MAX, len(single))
    )
    reads = tuple(draw_call(each) for each in chosen)
    return Case(tuple(prefix), tuple(middle), reads) if at_once else Case((*prefix, *middle), (), reads)


def _list_earlier(value: Any) -> Iterator[str]:
    """Yields the names of the earlier answers that an argument needs."""
    match value:
        case {"$earlier": str(name)}:
            yield name
        case dict():
            yield from _list_earlier([*cast("dict[str, Any]", value).values()])
        case list():
            for each in cast("list[Any]", value):
                yield from _list_earlier(each)
        case _:
            pass


def _draw_usual(signature: Signature, choices: Choices, *, is_plain: bool) -> Call:
    """Returns a call on the usual key. If it `is_plain`, it has no optional arguments."""
    choices.wants_usual_key = True
    arguments = signature.draw(choices).items()
    choices.wants_usual_key = False
    choices.needed.clear()
    return Call(signature.name, {n: each for n, each in arguments if n in signature.required or not is_plain})


def _draw_seeking(
    signatures: Sequence[Signature], name: str, of: Collection[str], choices: Choices
) -> list[Call]:
    """Returns writes and reads in turn, which may lead to an answer with this name. Prefers the methods in `of`."""
    shuffled = choices.random.sample(signatures, len(signatures))
    calls = [(each.reads, _draw_usual(each, choices, is_plain=True)) for each in shuffled]
    calls.sort(
        key=lambda each: (
            each[1].method not in (name, *of),
            not any(map(is_unique, each[1].arguments.values())),
        )
    )
    usable = [(reads, call) for reads, call in calls if name not in _list_earlier(call.arguments)]
    reads, writes = ([call for is_read, call in usable if is_read is kind] for kind in (True, False))
    found = reads[:1]
    for i, write in enumerate(writes[:SEEKING_WRITES]):
        found += [write, *(reads * SEEKING_WRITES)[i : i + 1]]
    return [msgspec.structs.replace(each, seeks=name) for each in found]


def draw_steps(signatures: Sequence[Signature], wanted: Collection[str], random: Random, length: int) -> Case:
    """Returns a case on the usual key with all reads, in whose prefix the `wanted` methods are frequent.

    Parameters of the same name often get the same argument, so that a call meets what an earlier one has written.
    """
    choices, prefix = Choices(random), list[Call]()
    frequent = [each for each in signatures if each.name in wanted]
    while len(prefix) < length:
        signature = random.choice(frequent if random.random() < 0.4 else signatures)
        signature.draw(choices)
        first = [each for name in choices.needed for each in signatures if each.name == name]
        prefix += [_draw_usual(each, choices, is_plain=True) for each in first if random.random() < 0.5]
        calls = [_draw_usual(signature, choices, is_plain=False) for _ in range(random.choice((1, 8)))]
        latest = {
            name: each
            for call in prefix
            if call.method not in wanted
            for name, each in call.arguments.items()
        }
        prefix.append(
            max(calls, key=lambda call: sum(latest.get(n) == each for n, each in call.arguments.items()))
        )
    reads = (_draw_usual(each, choices, is_plain=True) for each in signatures if each.reads)
    return Case(tuple(prefix), (), tuple(reads)[:CALLS_MAX])


def draw_serial_case(signatures: Sequence[Signature], draw: Draw, number: int) -> Case:
    """Returns a case without a burst. The operations take turns as its last call before the reads."""
    last = signatures[number % len(signatures)]
    return draw_case(signatures, [last], Random(draw("serial-case", number)), at_once=False)


@lru_cache(8)
def _shuffle_pairs(signatures: tuple[Signature, ...], seed: int) -> list[tuple[Signature, Signature]]:
    pairs = combinations_with_replacement([each for each in signatures if each.concurrent], 2)
    found = [(a, b) for a, b in pairs if not (a.reads and b.reads)]
    Random(seed).shuffle(found)
    return found


def draw_burst_case(signatures: tuple[Signature, ...], draw: Draw, number: int) -> Case:
    """Returns a case with a burst. All pairs of operations take turns in it."""
    pairs = _shuffle_pairs(signatures, draw("pairs"))
    return draw_case(signatures, pairs[number % len(pairs)], Random(draw("case", number)), at_once=True)
