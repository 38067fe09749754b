"""Draws arguments from type hints and from Hypothesis strategies, and turns them into plain data and back.

The history stores arguments as JSON. `<ns>` stands for the namespace of a run of the case. Other things have a tag:

    {"$bytes": "..."}                   bytes, as Latin-1 text
    {"$float": "inf"}                   a number that JSON lacks
    {"$earlier": "ETag", "back": 1}     the last but one value with this name in the answers of the prefix
"""

import enum
import math
import tempfile
import types
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from random import Random
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    Required,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from sunder.harness.plugins.api import cases
from sunder.harness.plugins.api.case_draws import Choices
from sunder.workloads.marks import Source

INTEGERS = (0, 0, 1, 1, 1, 2, 2, 3, 5, 10, -1, -1, -2, 2**31 - 1, 2**31, -(2**31), 2**63 - 1, -(2**63))
FLOATS = (0.0, 1.0, 1.0, 0.5, 2.5, -1.0, 0.1, 1e-9, 1e300, math.inf, -math.inf)
TEXTS = ("", "a", "a", "b", "b", "ab", "0", " ", "a/b", "%2F", "é☃", "\n", "\0", "x" * 1025)
"""Ordinary values, and those at the boundaries of common types."""

USUAL: dict[Any, Sequence[Any]] = {
    int: INTEGERS,
    float: FLOATS,
    str: TEXTS,
    bytes: (*(each.encode() for each in TEXTS), b"\xff\xfe"),
    bool: (False, True),
    None: (None,),
    type(None): (None,),
}

LENGTHS = (0, 1, 1, 1, 2, 2, 3)
STRATEGY_BYTES = 256
STRATEGY_ATTEMPTS = 50


def draw_argument(hint: Any, choices: Choices) -> Any:
    """Returns a value for a type hint, a list of values, or a Hypothesis strategy, as plain data.

    Raises ValueError if there is none.
    """
    random, origin, parts = choices.random, get_origin(hint), get_args(hint)
    if isinstance(hint, list | tuple | range):
        return encode(random.choice(cast("Sequence[Any]", hint)))
    if origin is Annotated:
        own = next((each for each in parts[1:] if isinstance(each, Source) or _is_strategy(each)), parts[0])
        return _draw_source(own, choices) if isinstance(own, Source) else draw_argument(own, choices)
    if origin in (Union, types.UnionType, Required, NotRequired):
        return draw_argument(random.choice(parts), choices)
    if origin is Literal:
        return encode(random.choice(parts))
    if origin is list or (origin is tuple and parts[1:] == (...,)):
        return [draw_argument(parts[0], choices) for _ in range(random.choice(LENGTHS))]
    if origin is tuple:
        return [draw_argument(each, choices) for each in parts]
    if origin is dict:
        entries = ([draw_argument(each, choices) for each in parts] for _ in range(random.choice(LENGTHS)))
        return {str(key): value for key, value in entries}
    if is_typeddict(hint):
        fields = get_type_hints(hint, include_extras=True).items()
        kept = [(n, each) for n, each in fields if n in hint.__required_keys__ or random.random() < 0.5]
        return {name: draw_argument(each, choices) for name, each in kept}
    if not _is_strategy(hint) and hint in USUAL:
        return encode(random.choice(USUAL[hint]))
    return encode(_draw_from_strategy(hint, random))


def _draw_source(source: Source, choices: Choices) -> Any:
    match source.kind:
        case "key":
            return choices.draw_key(source.of)
        case "value":
            return choices.draw_value()
        case "namespace":
            return cases.NAMESPACE
        case "earlier":
            choices.needed += source.of
            return {"$earlier": source.name, "back": choices.random.choice((0, 0, 0, 1, 2))}


def _is_strategy(hint: Any) -> bool:
    return type(hint).__module__.startswith("hypothesis.")


def _draw_from_strategy(hint: Any, random: Random) -> Any:
    feed, drawn = _open_strategy(hint)
    for _ in range(STRATEGY_ATTEMPTS):  # a strategy may reject the bytes
        feed(random.randbytes(STRATEGY_BYTES))
        if drawn:
            return drawn.pop()
    raise ValueError(f"{hint!r} gives no values")


@cache
def _open_strategy(hint: Any) -> tuple[Callable[[bytes], Any], list[Any]]:
    """Returns a function that takes random bytes, and the list to which it adds a value.

    Hypothesis only draws values here. It cannot drive the test, because a failing case rarely fails again.
    """
    import hypothesis
    from hypothesis import configuration, strategies

    configuration.set_hypothesis_home_dir(Path(tempfile.mkdtemp(prefix="sunder-hypothesis-")))
    drawn: list[Any] = []

    @hypothesis.settings(database=None)
    @hypothesis.given(hint if _is_strategy(hint) else strategies.from_type(hint))
    def take(value: Any) -> None:
        drawn[:] = [value]

    def feed(content: bytes) -> None:
        try:
            cast("Any", take).hypothesis.fuzz_one_input(content)
        except hypothesis.errors.HypothesisException as problem:
            raise ValueError(str(problem)) from None

    return feed, drawn


def encode(value: Any) -> Any:
    """Returns a value as plain data. Raises ValueError if that is not possible.

    >>> encode([b"\\xff", math.inf, (1, None)])
    [{'$bytes': 'ÿ'}, {'$float': 'inf'}, [1, None]]
    """
    match value:
        case enum.Enum():
            return encode(value.value)
        case bytes():
            return {"$bytes": value.decode("latin-1")}
        case float() if not math.isfinite(value):
            return {"$float": str(value)}
        case None | str() | int() | float():
            return value
        case dict():
            return {str(name): encode(each) for name, each in cast("dict[Any, Any]", value).items()}
        case list() | tuple():
            return [encode(each) for each in cast("Sequence[Any]", value)]
        case _:
            try:
                return encode(msgspec.to_builtins(value, order="deterministic", builtin_types=(bytes,)))
            except TypeError:
                raise ValueError(f"a history cannot store {value!r}") from None


class NoEarlierAnswer(Exception):
    """No answer has the value that an argument needs."""


def decode(value: Any, namespace: str, answers: Sequence[tuple[str, Any]]) -> Any:
    """Returns an argument for one run of a case. `answers` has each method of the prefix with what it returned."""
    match value:
        case {"$bytes": str(text)}:
            return text.encode("latin-1", "replace")
        case {"$float": "inf" | "-inf" | "nan" as text}:
            return float(text)
        case {"$earlier": str(name), "back": int(back)}:
            if not (found := find_earlier(name, answers)):
                raise NoEarlierAnswer(name)
            return found[-1 - back % len(found)]
        case str():
            return value.replace(cases.NAMESPACE, namespace)
        case dict():
            entries = cast("dict[str, Any]", value).items()
            return {decode(n, namespace, answers): decode(each, namespace, answers) for n, each in entries}
        case list():
            return [decode(each, namespace, answers) for each in cast("list[Any]", value)]
        case _:
            return value


def find_earlier(name: str, answers: Sequence[tuple[str, Any]]) -> list[Any]:
    """Returns all values with this name in the answers of a prefix, the latest last."""
    return [each for method, answer in answers for each in _find(name, {method: answer})]


def _find(name: str, answer: Any) -> Iterator[Any]:
    if isinstance(answer, Mapping):
        for key, each in cast("Mapping[Any, Any]", answer).items():
            yield from [each] if key == name and each is not None else _find(name, each)
    elif isinstance(answer, list | tuple):
        for each in cast("Sequence[Any]", answer):
            yield from _find(name, each)


def record_answer(answer: Any, namespace: str) -> Any:
    """Returns an answer as the history stores it, without its namespace. Raises ValueError if it is no plain data.

    >>> record_answer({b"c7r0k1": {2, 1}, "revision": "12"}, "c7r0")
    {'<ns>k1': [1, 2], 'revision': 12}
    """
    match answer:
        case bytes() | bytearray():
            return record_answer(answer.decode("utf-8", "backslashreplace"), namespace)
        case str():
            # Many APIs write large numbers as text.
            is_number = (
                answer.isascii() and answer.isdecimal() and len(answer) < 20 and str(int(answer)) == answer
            )
            return (
                int(answer)
                if is_number
                else answer.replace(namespace, cases.NAMESPACE).encode("utf-8", "backslashreplace").decode()
            )
        case Mapping():
            entries = cast("Mapping[Any, Any]", answer).items()
            return {str(record_answer(n, namespace)): record_answer(each, namespace) for n, each in entries}
        case set() | frozenset():
            return sorted((record_answer(each, namespace) for each in cast("set[Any]", answer)), key=repr)
        case list() | tuple():
            return [record_answer(each, namespace) for each in cast("Sequence[Any]", answer)]
        case None | int() | float() if not isinstance(answer, enum.Enum):
            return encode(answer)
        case _:
            return record_answer(encode(answer), namespace)
