"""Gives each stretch of a long run its own keys, so that it can be judged alone and then forgotten.

Such a stretch is called a window. In window 17, the key `k3` becomes `k3-w17`.
"""

from collections.abc import Callable, Iterator
from typing import Any, cast

import msgspec

from sunder.history.generator import Ask, Context, Generator, Step
from sunder.history.op import Op, Process

MARK = "-w"
DIGITS_MAX = 12

AUDITOR = "auditor-"
"""The first word in the names of the processes that read the keys of ended windows."""

AUDITED = "audited"
"""The observation that follows their reads. Its value is a window. This one and all earlier ones can now be judged."""


def is_auditor(process: Process) -> bool:
    return isinstance(process, str) and process.startswith(AUDITOR)


def in_window(ask: Ask, window: int) -> Ask:
    """Moves an operation to the keys of a window.

    >>> in_window(Ask("put", "k3", 5), 17).key, in_window(Ask("txn", value=[("r", "k1", None)]), 2).value
    ('k3-w17', [('r', 'k1-w2', None)])
    """
    if ask.key is not None:
        return Ask(ask.f, f"{ask.key}{MARK}{window}", ask.value, ask.meta, ask.thread)
    steps = [(f, f"{key}{MARK}{window}", value) for f, key, value in ask.value]
    return Ask(ask.f, None, steps, ask.meta, ask.thread)


def window_of(key: Any) -> int | None:
    """Returns the window to which a key belongs, or None.

    >>> window_of("k3-w17"), window_of("k3"), window_of(5)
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


class _InWindows(msgspec.Struct, frozen=True):
    gen: Generator
    current: Callable[[], int]

    def op(self, ctx: Context) -> Step | None:
        if (step := self.gen.op(ctx)) is None:
            return None
        ask, gen = step
        rest = self if gen is self.gen else _InWindows(gen, self.current)
        return (in_window(ask, self.current()) if isinstance(ask, Ask) else ask), rest


def in_windows(gen: Generator, current: Callable[[], int]) -> Generator:
    """Moves each operation of a generator to the window that `current` returns at that moment."""
    return _InWindows(gen, current)
