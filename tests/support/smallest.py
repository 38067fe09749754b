"""Shrinks a history that makes a test fail, so that people can read it."""

from collections.abc import Callable
from typing import Any

import msgspec

from sunder.history.history import History
from sunder.history.op import Header, Op


def smallest(history: History, wrong: Callable[[History], bool]) -> History:
    """Removes operations as long as `wrong` still holds. Needs quadratic time, so the history must be small."""
    while True:
        for index in range(len(history.operations)):
            less = without(history, index)
            if wrong(less):
                history = less
                break
        else:
            return history


def without(history: History, number: int) -> History:
    """Removes one operation. If values contain the indexes of later events, these are not corrected."""
    gone = history.operations[number]
    lines = {gone.invoke.index, *([gone.complete.index] if gone.complete is not None else [])}
    return History(history.header, [e for e in history.events if e.index not in lines])


def text(history: History) -> str:
    """Returns the history as text that `history.text.parse` can read, after a comment with the header. Times are left
    out.
    """
    header = msgspec.to_builtins(history.header)
    usual = msgspec.to_builtins(Header())
    said = {name: value for name, value in header.items() if value != usual[name]}
    return "\n".join([f"# {json(said)}", *(_line(e) for e in history.events)])


def json(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _line(e: Op) -> str:
    words = [str(e.process), e.type, e.f]
    words += [json(e.value)] if e.value is not None else []
    named: dict[str, Any] = {"key": e.key, "node": e.node, "error": e.error, **e.meta}
    words += [f"{name}={json(value)}" for name, value in named.items() if value is not None]
    return " ".join(words)


def told(history: History, check: Callable[[History], Any]) -> None:
    """Runs a check. If it raises an exception, also prints the smallest history that causes the same type of
    exception.
    """
    try:
        check(history)
    except Exception as problem:
        kind = type(problem)

        def wrong(less: History) -> bool:
            try:
                check(less)
            except kind:
                return True
            except Exception:
                return False
            return False

        least = smallest(history, wrong)
        try:
            check(least)
        except kind as final:
            raise AssertionError(f"{final}\n\nin\n{text(least)}") from final
        raise
