"""Formats values, times and counts for readers."""

from collections.abc import Sequence
from typing import Any, cast

import msgspec

from sunder.checkers.verdict import and_more
from sunder.history.values import as_list

ELLIPSIS = "…"


def json(value: Any, limit: int = 240) -> str:
    """Formats a value as compact JSON, cut off after `limit` characters.

    >>> json([1, 2, "a"]), json("x" * 20, limit=8)
    ('[1,2,"a"]', '"xxxxxx…')
    """
    try:
        written = msgspec.json.encode(value, enc_hook=repr).decode()
    except TypeError, ValueError, msgspec.MsgspecError, RecursionError:
        # Histories of other tools may hold values that JSON does not allow, such as dictionaries with lists as keys.
        written = repr(value)
    return cut(written, limit)


def cut(written: str, limit: int) -> str:
    return written if len(written) <= limit else written[: limit - 1] + ELLIPSIS


def plain(value: Any, limit: int = 240) -> str:
    """Formats a value for readers: strings without quotes, lists separated by commas, and other values as JSON."""
    if isinstance(value, str):
        return cut(value, limit)
    if isinstance(value, float):
        return f"{value:g}"
    if isinstance(value, list | tuple):
        written = ", ".join(plain(v, limit) for v in value[: limit // 2])  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]  any JSON
        return cut(written, limit)
    return json(value, limit)


def seconds(ns: float) -> str:
    """Formats a time since the start of the run.

    >>> seconds(12_345_678_900)
    '12.346 s'
    """
    return f"{ns / 1e9:.3f} s"


def clock(ns: int) -> str:
    """Formats a time since the start of the run exactly. It rounds down, so a debugger stops before the event.

    >>> clock(12_345_678_900)
    '12.345678 s'
    """
    return f"{ns // 1_000 / 1e6:.6f} s"


def duration(ns: float) -> str:
    """Formats a duration in a suitable unit.

    >>> [duration(ns) for ns in (900, 45_600, 3_210_000, 1_500_000_000, 65_000_000_000)]
    ['0.9 µs', '46 µs', '3.21 ms', '1.5 s', '65 s']
    """
    unit, size = next(((u, s) for u, s in (("s", 1e9), ("ms", 1e6)) if abs(ns) >= s), ("µs", 1e3))
    amount = ns / size
    return f"{amount:.0f} {unit}" if abs(amount) >= 20 else f"{amount:.3g} {unit}"


def format_seconds(seconds: float) -> str:
    """Like `duration`, for a time in seconds.

    >>> format_seconds(0.25), format_seconds(0)
    ('250 ms', '0 s')
    """
    return duration(round(seconds * 1e9)) if seconds else "0 s"


def join_items(items: Sequence[str], most: int) -> str:
    """Joins the first `most` items, and says how many more there are.

    >>> join_items(["a", "b"], 2), join_items(["a", "b", "c"], 2)
    ('a, b', 'a, b (and 1 more)')
    """
    return ", ".join(items[:most]) + and_more(len(items) - most)


def until(ns: int | None) -> str:
    """Formats the time at which something ended. None means that it lasted until the end of the run."""
    return "the end" if ns is None else seconds(ns)


def items(value: Any) -> list[Any] | None:
    """Returns a list unchanged. Returns None for a value of any other type."""
    return cast("list[Any]", value) if isinstance(value, list) else None


def names(value: Any) -> list[str]:
    return [str(n) for n in as_list(value)]


def integer(value: Any) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def capitalize(words: str) -> str:
    """Unlike `str.capitalize`, leaves all but the first letter as they are."""
    return words[:1].upper() + words[1:]


def join_with_and(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
