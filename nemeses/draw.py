"""Random choices. Each one depends only on the seed and on its purpose, not on earlier choices."""

from collections.abc import Callable, Sequence

Draw = Callable[..., int]
"""`draw(what, *identity)` returns 64 random bits that depend only on the seed and the arguments."""


def shuffle_items(items: tuple[str, ...], draw: Draw, *identity: object) -> tuple[str, ...]:
    """Returns the items in a random order."""
    return tuple(sorted(items, key=lambda item: (draw(*identity, item), item)))


def between(low: int, high: int, draw: Draw, *identity: object) -> int:
    """Returns a random integer from `low` to `high`, inclusive."""
    return low + draw(*identity) % (high - low + 1)


def log_uniform(low: int, high: int, draw: Draw, *identity: object) -> int:
    """Returns a random integer from `low` to `high`. Each power of two in between is about equally likely.

    It uses no floating point, so it is the same on every platform.
    """
    start = max(1, low) << draw("power-of-two", *identity) % max(1, (high // max(1, low)).bit_length())
    return between(min(start, high), min(2 * start, high), draw, *identity)


def choose[T](items: Sequence[T], draw: Draw, *identity: object) -> T:
    """Returns a random item."""
    return items[draw(*identity) % len(items)]
