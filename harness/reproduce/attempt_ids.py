"""Identifies the attempts to repeat a failure. The id of an attempt decides its random choices, on every build."""

from typing import Literal, get_args

import msgspec

Method = Literal["other pauses", "a new run with the needed faults", "a new run with all faults"]
"""How a variation differs from the failure (variations.py)."""

METHODS: tuple[Method, ...] = get_args(Method)


class OriginalSeed(msgspec.Struct, frozen=True, tag=True):
    """Repeats the schedule with the seed that has failed."""

    def __str__(self) -> str:
        return "the run with the original seed"


class NewSeed(msgspec.Struct, frozen=True, tag=True):
    """Repeats the schedule with another seed. If the schedule pins random choices, they stay."""

    number: int
    """Counts from 1, as in the other kinds."""

    def __str__(self) -> str:
        return f"attempt {self.number}"


class Branch(msgspec.Struct, frozen=True, tag=True):
    """Repeats the schedule with the random choices of the failure for `pinned_ms`, and with new ones from then on."""

    number: int
    pinned_ms: int

    def __str__(self) -> str:
        return f"branch {self.number}"


class Variation(msgspec.Struct, frozen=True, tag=True):
    """Runs something similar to the schedule. The methods take turns."""

    number: int

    @property
    def method(self) -> Method:
        return METHODS[(self.number - 1) % len(METHODS)]

    @property
    def is_new_run(self) -> bool:
        """Whether it generates its own operations and faults, and follows no schedule."""
        return self.method != "other pauses"

    def __str__(self) -> str:
        return f"variation {self.number} ({self.method})"


AttemptId = OriginalSeed | NewSeed | Branch | Variation

ORIGINAL = OriginalSeed()


def list_new_seeds(count: int) -> list[NewSeed]:
    return [NewSeed(number) for number in range(1, count + 1)]


def list_variations(count: int) -> list[Variation]:
    return [Variation(number) for number in range(1, count + 1)]


def list_new_runs(count: int) -> list[Variation]:
    """Returns the new runs among the first `count` variations."""
    return [each for each in list_variations(count) if each.is_new_run]
