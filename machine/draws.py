"""Random numbers that depend only on the seed and on their purpose.

They do not depend on other random numbers. So if one operation or fault is removed from a run, all other operations and
faults keep their random numbers. The numbers are BLAKE2b hashes, which are the same in every process and on every
platform.
"""

from collections.abc import Sequence
from hashlib import blake2b

import msgspec

_encode = msgspec.msgpack.Encoder(order="deterministic").encode

MOMENT_BITS = 20
_WORD = (1 << 64) - 1


class Draws:
    """Generates the random numbers of one seed. `draws(what, *identity)` returns 64 random bits.

    An identity consists of text, integers below 2**64, bytes, None, and tuples or lists of these.

    >>> draws = Draws(7)
    >>> draws("latency", "n1", 3) == Draws(7)("latency", "n1", 3) != draws("latency", "n1", 4)
    True
    """

    __slots__ = ("_root", "_whats", "seed")

    def __init__(self, seed: int, *scope: object) -> None:
        self.seed = seed
        self._root = blake2b(_encode((str(seed), scope)), digest_size=8)
        self._whats: dict[str, blake2b] = {}

    def reseed(self, seed: int) -> None:
        """Takes all later numbers from another seed."""
        self.__init__(seed)

    def __call__(self, what: str, *identity: object) -> int:
        state = self._whats.get(what)
        if state is None:
            state = self._whats[what] = self._root.copy()
            state.update(_encode(what))
        state = state.copy()
        state.update(_encode(identity))
        return int.from_bytes(state.digest(), "big")

    def below(self, n: int, what: str, *identity: object) -> int:
        """Returns a random integer from 0 to n - 1. All values are equally likely."""
        return self(what, *identity) * n >> 64

    def between(self, low: int, high: int, what: str, *identity: object) -> int:
        """Returns a random integer from `low` to `high`, both included. All values are equally likely."""
        return low + (self(what, *identity) * (high - low + 1) >> 64)

    def one_in(self, n: int, what: str, *identity: object) -> bool:
        """Returns True with probability 1/n."""
        return self(what, *identity) * n < 1 << 64


Quantiles = Sequence[tuple[int, int]]
"""A random distribution, as points (per mille, value). The point (900, 5) means that 90 % of the random values are at
most 5."""


def table_of(quantiles: Quantiles) -> list[int]:
    """Returns 1,024 equally likely values of the distribution. They are the same on every platform.

    >>> table_of(((0, 0), (500, 512), (1000, 1536)))[::256]
    [0, 256, 512, 1024]
    """
    table: list[int] = []
    (low_at, low), *points = quantiles
    for k in range(1024):
        at = k * 1000
        while at > points[0][0] * 1024 and len(points) > 1:
            low_at, low = points.pop(0)
        high_at, high = points[0]
        table.append(low + (high - low) * (at - low_at * 1024) // ((high_at - low_at) * 1024))
    return table


def moment(now_ns: int) -> int:
    """Returns the time, rounded down to about a millisecond. The random numbers of an event depend on this rounded time.

    If they depended on a counter instead, removing one event would change the random numbers of all later events.
    """
    return now_ns >> MOMENT_BITS


class Latencies:
    """Random delays of one link or disk, in nanoseconds. A delay depends only on the time at which it begins.

    >>> latencies = Latencies(7, table_of(((0, 300_000), (1000, 900_000))), "link", "a", "b")
    >>> latencies(5_000_000_000) == latencies(5_000_000_001) != latencies(6_000_000_000)
    True
    """

    __slots__ = ("_key", "_table")

    def __init__(self, seed: int, table: list[int], *identity: object) -> None:
        self._table = table
        self._key = int.from_bytes(blake2b(_encode((str(seed), identity)), digest_size=8).digest(), "big") | 1

    def __call__(self, now_ns: int) -> int:
        # This is the generator Squares (Widynski 2020) with two rounds. It is much faster than BLAKE2b.
        x = y = (now_ns >> MOMENT_BITS) * self._key & _WORD
        x = x * x + y & _WORD
        x = x >> 32 | x << 32 & _WORD
        bits = x * x + y + self._key >> 32
        # Ten bits choose the value. Twelve other bits lengthen it by at most 4 us, so that events rarely happen at the
        # same time.
        return self._table[bits & 1023] + (bits >> 10 & 4095)
