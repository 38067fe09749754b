"""Accounts for every part of the answers in another tool's file, whatever its notation.

A part is a single value inside an answer. It repeats the request, or it arrives in the history that checkers see, or it is
reported as not judged. `note_parts` runs before any notation is converted, and `list_unjudged` afterwards.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, cast

from sunder.history import plural
from sunder.history.formats.edn import Tagged
from sunder.history.formats.events import Events, Scalar, as_list, scalar, scalar_text
from sunder.history.formats.notations import Steps, field
from sunder.history.op import Op

_ACKNOWLEDGMENT = re.compile(r"(\w+[-_])?ok|done|success|ack", re.IGNORECASE)
"""Matches an answer that says no more than the type `ok` of its event."""

_WORD = re.compile(r"\w+")

_ESCAPE = re.compile(r"\\+[nrt]")

_SINGLE = frozenset({int, str, float, bool})
ITEMS_MAX = 16
"""A longer list of single values is a collection, which is kept or dropped as a whole. Its first items stand for it."""


def note_parts(events: Events) -> None:
    """Notes the parts of each answer that its request does not have, in `events.more`."""
    running = defaultdict[int | str, list[Any]](list)
    """The open requests of each process. If the file names no processes, there may be several."""
    for row in events.clients:
        requests, value = running[events.process[row]], events.value[row]
        if events.type[row] == "invoke":
            requests.append(value)
            continue
        asked = requests.pop(requests.index(value) if value in requests else -1) if requests else value
        is_new = events.type[row] == "ok" and (value != asked or isinstance(value, bool))
        if is_new and not _reaches_checker_whole(events.f[row], asked, value):
            sent = _count_words(asked)
            parts = [(name, word) for name, word in _list_words(value) if not _take(sent, word)]
            if parts and not (isinstance(value, str) and _ACKNOWLEDGMENT.fullmatch(value)):
                events.more.setdefault(row, {})["parts"] = parts


def _reaches_checker_whole(f: str, asked: Any, answer: Any) -> bool:
    """Whether no conversion can drop a part of this answer. That is so for `Steps`, and for a read of one integer."""
    if type(answer) is Steps:
        return True
    match f, asked, answer:
        case "read", [key, None], [same, value]:
            return key == same and type(value) is int
        case _:
            return f == "read" and asked is None and type(answer) is int


def list_unjudged(f: str, more: dict[str, Any], asked: Op, done: Op) -> Iterator[str]:
    """Describes the noted parts of an answer that are missing in its completion `done`."""
    if done.error:
        yield field("error")
    if "parts" not in more:
        return
    kept = _count_words([done.value, done.key, more.get("versions")])
    for _, word in _list_words(asked.value if asked.f == "txn" else None):
        _take(kept, word)
    for name, word in more["parts"]:
        if not _take(kept, word):
            yield f"the values that :{f[:40]} returns" if name is None else field(name)


def _list_words(value: Any, name: Any = None) -> list[tuple[Any, str]]:
    """Returns the words of all parts, each with the name of its field. Words survive the conversion of a value to text."""
    words: list[tuple[Any, str]] = []
    match value:
        case list() | tuple():
            items = cast("list[Any]", value)
            is_collection = len(items) > ITEMS_MAX and _SINGLE.issuperset(map(type, items))
            for each in items[:ITEMS_MAX] if is_collection else items:
                if type(each) is int:  # most parts are, and the general case would take half of all reading
                    words.append((name, str(abs(each))))
                elif each is not None:
                    words += _list_words(each, name)
        case None:
            pass
        case dict():
            for inner, each in cast("dict[Any, Any]", value).items():
                words += _list_words(each, inner)
        case Tagged():
            return _list_words(value.value, name)
        case _:
            text = str(int(value) if isinstance(value, float) and value.is_integer() else value)
            return [(name, word) for word in _split_words(text)]
    return words


@lru_cache(maxsize=1024)
def _split_words(text: str) -> list[str]:
    return _WORD.findall(_ESCAPE.sub(" ", text).lower())


def _count_words(value: Any) -> dict[str, int]:
    counts: dict[str, int] = {}  # creating a Counter takes longer than counting
    for _, word in _list_words(value):
        counts[word] = counts.get(word, 0) + 1
    return counts


def _take(counts: dict[str, int], word: str) -> bool:
    """Removes the word once. Returns False if none is left."""
    counts[word] = counts.get(word, 0) - 1
    return counts[word] >= 0


def compare_steps(asked: list[Any], done: list[Any]) -> str:
    """Says how the steps in the answer of a transaction differ from those of its request. Returns "" if they fit.

    >>> compare_steps([["r", 8, None], ["w", 8, 1]], [["r", 8, 5]])
    'it has 1 of 2 steps'
    """
    if not asked:  # some tools record the steps only in the completion
        return ""
    if len(done) != len(asked):
        return f"it has {len(done)} {'of' if len(done) < len(asked) else 'instead of'} {plural.count(len(asked), 'step')}"
    for step, other in zip(asked, done, strict=True):
        if step != other and (step[:2] != other[:2] or (step[0] != "r" and step[2] is not None)):
            return f"it has {_show_step(other)} instead of {_show_step(step)}"
    return ""


def _show_step(step: list[Any]) -> str:
    return f"[:{' '.join(map(scalar_text, step))[:60]}]"


def find_unmatched_reads(ops: Iterable[Op], initial: Any) -> str:
    """Says why sunder may have misread the values: no read matches any write, or no read of a map or of a list does.

    Returns "" otherwise. A read of nothing, or of an initial value, needs no write. One odd number among
    numbers shows no other notation.
    """
    written, shown = set[Scalar](), set[Scalar]()
    for op in ops:
        if op.f == "append":  # reads return the joined texts
            return ""
        if op.f == "txn" and op.type in ("invoke", "ok"):
            for f, _, value in op.value:
                (shown if f == "r" else written).update(as_list(value))
        elif op.type == "invoke" and op.f in ("put", "cas", "add", "enqueue"):
            written.add(as_list(op.value)[-1])
        elif op.type == "ok" and op.f in ("get", "read", "dequeue", "drain"):
            shown.update(as_list(op.value))
    first = cast("dict[Any, Any]", initial).values() if isinstance(initial, dict) else [initial]
    shown -= {None, "", scalar(""), *(each for each in first if isinstance(each, int | str))} - written
    if len(shown) == 1 and all(isinstance(each, int) for each in shown | written):
        return ""
    groups = {"read": shown - {None}}
    for bracket, reads in (("{", "read of a map"), ("[", "read of a list")):
        if any(str(each).startswith(bracket) for each in written):
            groups[reads] = {each for each in shown if str(each).startswith(bracket)}
    for reads, values in groups.items():
        if values and written and values.isdisjoint(written):
            return f"no {reads} matches any write (one returned {scalar_text(min(values, key=str))[:60]})"
    return ""
