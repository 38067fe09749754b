"""Draws the cases of a run from its seed."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import combinations_with_replacement
from random import Random
from typing import Any

import msgspec

from sunder.harness.plugins.api.cases import BURST_MAX, NAMESPACE, Call, Case
from sunder.history.generator import Draw

KEY_CHOICES = (0,) * 7 + (1,) * 2 + (2,)
PREFIX_LENGTHS = (0, 1, 1, 2, 2, 3, 4)
READS_MAX = 4
NEEDED_DEPTH = 3


@dataclass
class Choices:
    """The random choices of one case."""

    random: Random
    needed: list[str] = field(default_factory=list[str])
    """The methods whose answers the latest arguments need."""
    _values: int = 0

    def draw_key(self, names: Sequence[str]) -> str:
        return NAMESPACE + names[self.random.choice(KEY_CHOICES)]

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
