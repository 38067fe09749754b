"""Reads and writes EDN, the data format of Jepsen's histories (github.com/edn-format/edn).

Vectors become Python lists, and maps become dicts. The classes below stand for what Python lacks.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from itertools import chain
from typing import Any, NoReturn, cast

from sunder.history import limits
from sunder.history.history import Malformed


class Keyword(str):
    """A keyword such as `:read`, stored without the colon."""

    __slots__ = ()


class Symbol(str):
    """An unquoted word other than nil, true and false."""

    __slots__ = ()


class List(list[Any]):
    """A list, `(...)`."""

    __slots__ = ()


class Set(list[Any]):
    """A set, `#{...}`. It is stored as a list, because its elements may not be hashable."""

    __slots__ = ()


@dataclass(slots=True, eq=False)
class Tagged:
    """A value with an unknown tag, `#tag value`."""

    tag: str
    value: Any


class Pairs(list[tuple[Any, Any]]):
    """A map whose keys are not hashable, as a list of pairs."""

    __slots__ = ()


SPACE = re.compile(r"(?:[\s,]++|;[^\n]*+)*+")
_WORD = r'[^\s,;"(){}\[\]\\\x00]++'
"""A crash may leave null bytes in a file, so they must not pass for a symbol."""
_NUMBER = r"(?:0|-?[1-9]\d{0,17})"
_IN_QUOTES = r'[^"\\]*+(?:\\.[^"\\]*+)*+'
_TOKEN = re.compile(
    rf"""{SPACE.pattern}(?:
    :(?P<keyword>{_WORD})
  | (?P<number>{_NUMBER})(?!{_WORD})
  | (?P<word>(?![:^]|\#(?!\#)){_WORD})
  | \[(?P<numbers>{_NUMBER}(?:\ {_NUMBER})*+)\]
  | (?P<open>[\[({{]|\#{{|\#_|\^|\#(?!\#){_WORD})
  | (?P<close>[\])}}])
  | "(?P<string>{_IN_QUOTES})"
  | \#"(?P<pattern>{_IN_QUOTES})"
  | \\(?P<char>u[0-9a-fA-F]{{4}}|[a-zA-Z]+|.)
    )""",
    re.VERBOSE | re.DOTALL,
)
"""Matches the next part of a text. `open` is a bracket, a tag, or the mark of a value to skip. Clojure prints a
regular expression as `#"..."`, which is read as a string with all its backslashes.

Lists of thousands of numbers are common, so `numbers` matches a whole list.
"""

_SKIPPED = ("#_", "^")
"""The marks of values to skip: `#_` before a discarded value, and `^` before metadata."""

_INTEGER = re.compile(r"[+-]?\d+N?")
_FLOAT = re.compile(r"[+-]?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?M?")
_RATIO = re.compile(r"([+-]?\d+)/(\d+)")
_RADIX = re.compile(r"([+-]?)(?:0[xX]([0-9a-fA-F]+)|(\d\d?)[rR]([0-9a-zA-Z]+))")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|[0-7]{1,3}|.)", re.DOTALL)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
_CHARS = {"newline": "\n", "space": " ", "tab": "\t", "return": "\r", "backspace": "\b", "formfeed": "\f"}
_NUMBERS = {"##NaN": float("nan"), "##Inf": float("inf"), "##-Inf": float("-inf")}
_NUMBER_NAMES = {repr(number): name for name, number in _NUMBERS.items()}
_WORDS: dict[str, Any] = {"nil": None, "true": True, "false": False, **_NUMBERS}
_ENDS = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_RECORD = re.compile(r"#[\w.-]+\.[\w-]+")
"""The tag of a Clojure record, such as jepsen.history.Op. The reader drops the tag and keeps the record's map."""


def line_of(text: str, at: int) -> int:
    """The line number of a position, counted from 1."""
    return text.count("\n", 0, at) + 1


def wrong(text: str, at: int, what: str) -> NoReturn:
    """Raises Malformed for a mistake at the position `at`. The message contains the line number."""
    raise Malformed(f"line {line_of(text, at)}: {what}")


def forms(text: str) -> Iterator[Any]:
    """Yields each value in the text. Raises Malformed if the text is not valid EDN."""
    at = start(text, 0)
    while at < len(text):
        value, at = read_edn(text, at)
        yield value
        at = start(text, at)


def start(text: str, at: int) -> int:
    """Returns the position of the next value or closing bracket. Skips white space, comments and discarded values."""
    while True:
        found = SPACE.match(text, at)
        at = found.end() if found is not None else at
        if not text.startswith(_SKIPPED, at):
            return at
        _, at = read_edn(text, at + (1 if text[at] == "^" else 2))


def read_edn(text: str, at: int) -> tuple[Any, int]:  # noqa: PLR0912  one loop, so that deep nesting needs no recursion
    """Reads the next value after the position `at`.

    Returns the value, and the position after it. Raises Malformed if the text is not valid EDN.
    """
    outer: list[tuple[str, int, list[Any]]] = []
    """The open brackets, tags and marks, as (text, position, earlier values in the enclosing bracket)."""
    items: list[Any] = []
    while (found := _TOKEN.match(text, at)) is not None:
        at, kind = found.end(), found.lastgroup or ""
        token, begin = found[kind], found.start(kind)
        if kind == "open":
            if len(outer) == limits.DEPTH_MAX:
                wrong(text, begin, f"more than {limits.DEPTH_MAX} nested brackets")
            outer.append((token, begin, items))
            items = []
            continue
        if kind == "close":
            if not outer:
                wrong(text, begin, f"unexpected {token!r}")
            opened, begin, before = outer.pop()
            if _ENDS.get(opened) != token:
                wrong(text, begin, f"{opened!r} is never closed")
            value, items = _collection(text, begin, opened, items), before
        else:
            value = _ATOMS[kind](token) if kind in _ATOMS else _word(text, begin, token)
        while outer and outer[-1][0] not in _ENDS:
            mark, _, items = outer.pop()
            if mark in _SKIPPED:
                break
            value = _apply_tag(mark, value)
        else:
            if not outer:
                return value, at
            items.append(value)
    at = start(text, at)
    if at < len(text):
        wrong(text, at, "a string that is never closed" if text[at] == '"' else f"unexpected {text[at]!r}")
    if outer:
        token, at, _ = outer[-1]
        wrong(text, at, f"{token!r} is never closed; add the missing bracket, or use a complete copy")
    wrong(text, at, "a value is missing")


def _collection(text: str, at: int, token: str, items: list[Any]) -> Any:
    match token:
        case "[":
            return items
        case "#{":
            return Set(items)
        case "(":
            return List(items)
        case _:
            if len(items) % 2:
                wrong(text, at, "a key of a map has no value")
            pairs = list(zip(items[::2], items[1::2], strict=True))
            try:
                return dict(pairs)
            except TypeError:
                return Pairs(pairs)


def _apply_tag(tag: str, value: Any) -> Any:
    if isinstance(value, dict) and _RECORD.fullmatch(tag):
        return value  # pyright: ignore[reportUnknownVariableType]  its types are unknown
    return Tagged(tag[1:], value)


def unescape_string(body: str) -> str:
    """Decodes the escapes in a string literal. Replaces unpaired surrogates, because no file can store them."""
    if "\\" not in body:
        return body
    text = _ESCAPE.sub(_escape, body)
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace") if "\\u" in body else text


def _escape(found: re.Match[str]) -> str:
    code = found[1]
    if code[0] == "u" and len(code) == 5:
        return chr(int(code[1:], 16))
    if code[0] in "01234567":
        return chr(int(code, 8))
    return _ESCAPES.get(code, code)


def _char(name: str) -> str:
    if len(name) == 5 and name[0] == "u":
        return unescape_string(f"\\{name}")
    return _CHARS.get(name, name)


_ATOMS: dict[str, Callable[[str], Any]] = {
    "keyword": Keyword,
    "number": int,
    "string": unescape_string,
    "pattern": str,
    "numbers": lambda numbers: list(map(int, numbers.split())),
    "char": _char,
}


def _word(text: str, at: int, word: str) -> Any:
    if word in _WORDS:
        return _WORDS[word]
    if not (word[0].isdigit() or word[0] == "#" or (word[0] in "+-" and word[1:2].isdigit())):
        return Symbol(word)
    if len(word) > limits.DIGITS_MAX:
        wrong(text, at, f"a number has more than {limits.DIGITS_MAX} digits")
    try:
        if _INTEGER.fullmatch(word):
            return int(word.removesuffix("N"))
        if _FLOAT.fullmatch(word):
            return float(word.removesuffix("M"))
        if ratio := _RATIO.fullmatch(word):
            return Fraction(int(ratio[1]), int(ratio[2]))
        if radix := _RADIX.fullmatch(word):
            return int(radix[1] + (radix[2] or radix[4]), 16 if radix[2] else int(radix[3]))
    except ValueError, ZeroDivisionError:
        pass
    wrong(text, at, f"{word[:40]} is not a number")


_STRING = f'"{_IN_QUOTES}"'


def _match_collection(depth: int) -> str:
    inner = f"|{_match_collection(depth - 1)}" if depth > 1 else ""
    return rf'[\[({{](?:[^][(){{}}";\\]++{inner}|{_STRING})*+[])}}]'


VALUE = rf"(?:#?{_match_collection(depth=6)}|(?![#^]){_WORD}|{_STRING})"
"""A pattern that finds the end of most values without reading them. It does not check that they are valid."""


def read_values(texts: Sequence[str]) -> list[Any] | None:
    """Reads many texts that match VALUE, several times faster than `read_edn`, and with the same results.

    Returns None if a text is damaged or has a rare notation, such as a tag or a fraction. `read_edn` then reads it, or
    says what is wrong.

    Vectors of integers are nearly JSON, and Python's JSON decoder is compiled. So this function rewrites all other tokens
    for that decoder, and lets its hooks restore them.

    >>> read_values(['[[:r 1 nil] [:w 2 "a"]]', "{:from 1, :to #{2 3}}"])
    [[['r', 1, None], ['w', 2, 'a']], {'from': 1, 'to': [2, 3]}]
    """
    text, tokens = " ".join(texts), _JsonTokens()
    if _TOO_MANY_DIGITS in text.translate(_TO_ZEROS):
        return None
    parts = _NOT_JSON.split(text)
    try:
        parts[1::2] = map(tokens.__getitem__, parts[1::2])
        items = ",".join("".join(parts).replace(",", " ").split()).replace("[,", "[").replace(",]", "]")
        values = json.loads(f"[{items}]", parse_float=tokens.atoms.__getitem__, object_hook=_restore_brackets)
    except Malformed, ValueError, KeyError:
        return None
    return values if len(values) == len(texts) else None


_NOT_JSON = re.compile(rf"((?=[^][0-9 ,])(?:#?{{|[}}()]|{_STRING}|{_WORD}))")
_TO_ZEROS = str.maketrans("123456789", "0" * 9)
_TOO_MANY_DIGITS = "0" * limits.DIGITS_MAX


class _JsonTokens(dict[str, str]):
    """Translates tokens of EDN to JSON.

    A collection other than a vector becomes an object with both brackets as keys. A keyword, a string or another atom
    becomes a float, which `atoms` maps back to the atom. The float is negative, so that it cannot continue a number.
    """

    def __init__(self) -> None:
        super().__init__({"nil": "null"})
        for opened, closed in _ENDS.items():
            self[opened], self[closed] = f'{{"{opened}":[', f'] "{closed}":0}} '
        self.atoms: dict[str, Any] = {}

    def __missing__(self, token: str) -> str:
        atom, end = read_edn(token, 0)
        if end < len(token) or token.startswith(("#", "^")):
            raise KeyError(token)
        number = f"-{len(self.atoms)}.0"
        self.atoms[number], self[token] = atom, f"{number} "
        return self[token]


def _restore_brackets(found: dict[str, Any]) -> Any:
    opened, closed = found
    if _ENDS[opened] != closed:
        raise KeyError(closed)
    return _collection("", 0, opened, found[opened])


def text_of(value: Any) -> str:  # noqa: PLR0912  one case for each type
    """Formats a value as EDN."""
    match value:
        case None:
            return "nil"
        case Keyword():
            return f":{value}"
        case Symbol():
            return str(value)
        case str():
            return quote_string(value)
        case bool():
            return "true" if value else "false"
        case float():
            return _NUMBER_NAMES.get(repr(value), repr(value))
        case int() | Fraction():
            return str(value)
        case Tagged():
            return f"#{value.tag} {text_of(value.value)}"
        case dict():
            return _join_items("{", chain.from_iterable(cast("dict[Any, Any]", value).items()), "}")
        case Pairs():
            return _join_items("{", chain.from_iterable(value), "}")
        case Set() | set() | frozenset():
            return _join_items("#{", cast("Iterable[Any]", value), "}")
        case List():
            return _join_items("(", value, ")")
        case list() | tuple():
            return _join_items("[", cast("Iterable[Any]", value), "]")
        case _:
            raise TypeError(f"{type(value).__name__} cannot be written as EDN")


def _join_items(begin: str, items: Iterable[Any], end: str) -> str:
    return f"{begin}{' '.join(map(text_of, items))}{end}"


_QUOTED = str.maketrans({'"': '\\"', "\\": "\\\\", "\n": "\\n", "\t": "\\t", "\r": "\\r"})


def quote_string(value: str) -> str:
    """Formats text as a string literal."""
    return f'"{value.translate(_QUOTED)}"'
