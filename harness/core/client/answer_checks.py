"""Checks the values that methods of a `sunder.Client` return, before the history records them."""

import re
from collections.abc import Sequence
from typing import Annotated, Any, cast

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.workloads.connection import Position, Siblings, Value
from sunder.workloads.workload import Workload

RETURNS: dict[str, tuple[Any, str]] = {
    "cas": (bool | None, "True, or False if the key had a different value"),
    "txn": (list[tuple[str, str, Any]], "the same steps, with the values that were read"),
    "balances": (dict[str, int | None], "a dict with the balance of each account"),
    "dequeue": (Value | None, "a message, or None if the queue is empty"),
    "generate": (Value, "the new id, a whole number or text"),
    "acquire": (int | bool | None, "the fencing token, or False if another client has the lock"),
    "send": (int, "the offset of the record, a whole number"),
    "watch": (list[tuple[int, Value | None]], "a list of [position, value]"),
    "stream": (list[tuple[int, Value | None]], "a list of [position, value] and sunder.Position"),
    "leader": (bool | str | None, "True if this node leads, or the name or address of the leader"),
    "digest": (
        Value | tuple[int, Value | None] | dict[Any, Value] | None,
        "a digest as text or a whole number, [position, digest], or a dict with a digest for each part",
    ),
    "replicas": (Annotated[list[Value], msgspec.Meta(min_length=1)], "a list of names or addresses of nodes"),
    "poll": (list[tuple[str, int, Value]], "a list of [partition, offset, record]"),
}
"""The type that each method must return, and a description for error messages. The workload says it for `read`."""

USUAL = (Any, "numbers, text, lists or dicts")
"""The type that methods must return if RETURNS does not list them, and a description of the type."""

READS = frozenset({"read", "read_replica", "balances", "poll", "watch", "stream", "digest", "replicas"})
"""Methods that only read. All other methods can return False to say that the database changed nothing."""

CHANGES = frozenset({"write", "delete", "add", "enqueue", "transfer", "release", "insert"})
"""Methods whose return value does not matter, unless it is False."""


ANY_WORKLOAD = Workload()

_VALUES = tuple[Value, ...]


class WrongAnswer(UsageError):
    """A method returned something of the wrong type. `shown` is the answer as text."""

    def __init__(self, message: str, shown: str) -> None:
        super().__init__(message)
        self.shown = shown


def check_answer(
    method: str, arguments: Sequence[Any], answer: Any, workload: Workload = ANY_WORKLOAD
) -> Any:
    """Returns a method's answer as the history records it: plain data, or False if nothing was changed.

    Raises WrongAnswer if the method returned something of another type.
    """
    is_read = method in ("read", "read_replica")
    if isinstance(answer, Siblings) and (is_read or method in ("write", "delete")):
        try:
            values = msgspec.convert(plain(answer.values), _VALUES)
            return msgspec.structs.replace(answer, values=values)
        except msgspec.ValidationError, RecursionError:
            raise _wrong_type(
                method, arguments, answer, "siblings with a list of whole numbers or texts"
            ) from None
    if method in CHANGES:
        return answer if isinstance(answer, Position) and workload.watches else answer is not False
    if answer is False and method not in READS:
        return False
    try:
        answer = plain(answer)
    except RecursionError:
        answer = DEEP
    content = workload.content
    if is_read and (answer is None or answer.__class__ is int):
        return content.empty if answer is None else answer  # the most frequent case needs no slow check
    wanted, description = content[:2] if is_read else RETURNS.get(method, USUAL)
    try:
        data = _without_progress(answer) if method == "stream" else answer
        msgspec.convert(data, wanted)
        msgspec.json.encode(data)
        if method == "txn":
            _check_steps(arguments[0], answer, content.type)
    except msgspec.ValidationError, TypeError:
        raise _wrong_type(method, arguments, answer, description) from None
    return answer


def _without_progress(answer: Any) -> Any:
    """Returns what a stream has yielded without its progress notifications, so that only changes remain."""
    if not isinstance(answer, list):
        return answer
    return [each for each in cast("list[Any]", answer) if not isinstance(each, Position)]


def has_text_for_number(method: str, answer: Any, workload: Workload) -> bool:
    """Whether a counter or a balance was read as text that is not a number.

    No client writes that, so the database must have produced it.
    """
    found: Any = plain(answer) if isinstance(answer, str | bytes | dict) else None
    if method == "balances" and isinstance(found, dict):
        values = [*cast("dict[Any, Any]", found).values()]
    else:
        values = [found] if method == "read" and workload.content.type is int else []
    return any(isinstance(each, str) and not _NUMBER.fullmatch(each) for each in values)


def check_modelled_answer(method: str, arguments: Sequence[Any], answer: Any) -> Any:
    """Checks the answer of a method that a user's model describes. Any plain data is allowed, and the history records it
    unchanged.
    """
    answer = plain(answer)
    try:
        msgspec.json.encode(answer)
    except TypeError:
        raise _wrong_type(method, arguments, answer, USUAL[1]) from None
    return answer


def _wrong_type(method: str, arguments: Sequence[Any], answer: Any, description: str) -> WrongAnswer:
    asked, shown = ", ".join(map(repr, arguments)), repr(answer)[:200]
    return WrongAnswer(
        f"{method}({asked}) returned {shown}, but should return {description}: change this method of the client",
        shown,
    )


def repeats_steps(asked: Sequence[Sequence[Any]], done: Any) -> bool:
    """Whether the answer of a transaction has the steps, the keys and the written values of its request."""
    try:
        pairs = zip(asked, done, strict=True)
        return all(a[0] == f and a[1] == key and (f == "r" or a[2] == value) for a, (f, key, value) in pairs)
    except TypeError, ValueError:
        return False


def _check_steps(asked: Sequence[Sequence[Any]], done: Any, read: Any) -> None:
    """Checks a transaction's result.

    Raises ValidationError if its steps differ from the request, or if a read value has the wrong type.
    """
    if not repeats_steps(plain(asked), done):
        raise msgspec.ValidationError
    for f, _, value in done:
        msgspec.convert(value, read if f == "r" else Any)


DEEP = ["an answer that is nested too deeply"]

_WRITTEN = re.compile(r"0|-?[1-9]\d{0,18}", re.ASCII)
"""Matches the numbers that clients write. Other digits stay text, because `7` and `007` may be two different ids."""

_NUMBER = re.compile(r"[\s\d.+-]*")
"""Matches text that a client may only have forgotten to convert, such as `5.0`."""


def plain(answer: Any) -> Any:
    """Turns text from the database into the values that clients wrote, because many databases store numbers as text.

    >>> plain([b"7", ("r", "k1", "-8"), None, "007"])
    [7, ['r', 'k1', -8], None, '007']
    """
    match answer:
        case bytes() | bytearray():
            text = answer.decode("utf-8", "backslashreplace")
            return int(text) if _WRITTEN.fullmatch(text) else text
        case str():
            return int(answer) if _WRITTEN.fullmatch(answer) else answer
        case list() | tuple():
            return [plain(each) for each in cast("list[Any]", answer)]
        case dict():
            return {
                key.decode("utf-8", "replace") if isinstance(key, bytes) else key: plain(each)
                for key, each in cast("dict[Any, Any]", answer).items()
            }
        case _:
            return answer
