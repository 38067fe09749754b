"""Finds the unknown fields of another tool's events that may be their key or their time.

To ignore such a field merges all keys into one object, or takes the logs of several clients for one sequence. Either
can turn the verdict around. So the file is also read with the field, and gets a verdict only if both readings agree.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import groupby, islice
from typing import Any, NamedTuple

from sunder.history.formats.edn import Tagged
from sunder.history.formats.events import Events, as_list, chronological, scalar
from sunder.history.formats.guessing import pairs_everywhere
from sunder.history.formats.notations import SHOWING
from sunder.history.history import Malformed

SECONDS_MAX = 9e9
"""Floating-point times below this number are in seconds."""

EPOCH_MIN = 10**9
"""A larger number may be a time since 1970, in any unit."""

FIELDS_MAX = 3
"""The most fields that are tried as the key, and as the time."""

_WORDS = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_OF_KEYS = re.compile(
    r"k|keys?|name|reg(ister)?|obj(ect)?|item|entity|path|row|table|bucket|namespace|var(iable)?|addr(ess)?|resource"
    r"|doc(ument)?|counter|set|queue|topic|lock|cell|slot"
)
_OF_TIMES = re.compile(
    r"t|ts|at|when|(date)?time|(time)?stamp|date|elapsed|[num]s|nanos|micros|millis|start|end|call|return"
)
_OF_SENDERS = re.compile(
    r"node|host(name)?|server|replica|leader|endpoint|client|thread|worker|process|pid|session|conn(ection)?"
)
"""Each matches the words in the names of such fields."""


_GO_ZONE = re.compile(r" ([+-]\d{4}) [A-Z+-]\w*(?: m=\S+)?$")
_TIME_OF_DAY = re.compile(r"\d\d:\d\d:\d\d")


class Alternative(NamedTuple):
    """Another way to read a file."""

    apply: Callable[[Events], Events]
    """Changes freshly read events."""
    question: str
    """The message if the verdict depends on it."""


def read_time_ns(time: Any) -> int | None:
    """Converts whole nanoseconds, a fraction of seconds, or a date. Returns None for anything else.

    >>> [read_time_ns(each) for each in (7, "7", 1.5, "1970-01-01 00:00:02 +0000 UTC", "00:00:03", "soon")]
    [7, 7, 1500000000, 2000000000, 3000000000, None]
    """
    if isinstance(time, Tagged):
        time = time.value
    if isinstance(time, str):
        time = _read_text(time)
    if isinstance(time, float):
        with suppress(ValueError, OverflowError):
            return int(time * 1e9 if abs(time) < SECONDS_MAX else time)
    return time if type(time) is int else None


def _read_text(text: str) -> float | None:
    with suppress(ValueError):
        return int(text) if text.isdecimal() else float(text)
    with suppress(ValueError, OverflowError):
        day = "1970-01-01T" if _TIME_OF_DAY.match(text) else ""
        at = datetime.fromisoformat(day + _GO_ZONE.sub(r"\1", text))
        return (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp()
    return None


def list_alternatives(events: Events) -> list[Alternative]:
    """Returns a reading for each unknown field that may be the time or the key. Call it before the events are changed.

    Raises Malformed if the order of the events depends on times that cannot be read.
    """
    columns = defaultdict[str, dict[int, Any]](dict)
    for row, more in events.more.items():
        for name, value in more.get("other", {}).items() if events.process[row] != "nemesis" else ():
            columns[str(name).removeprefix(":")][row] = value
    if not columns:
        return []
    times, keys = ([*islice(find(events, columns), FIELDS_MAX)] for find in (_list_times, _list_keys))
    if not (times and keys):
        return [*times, *keys]

    def apply_both(read: Events) -> Events:
        return times[0].apply(keys[0].apply(read))

    return [Alternative(apply_both, keys[0].question), *times, *keys]


def _has_word(name: str, words: re.Pattern[str]) -> bool:
    return any(words.fullmatch(word.lower()) for word in _WORDS.findall(name))


def _list_times(events: Events, columns: dict[str, dict[int, Any]]) -> Iterator[Alternative]:
    # Fields such as `start` and `end` may each be in half of the events.
    spans = [column for name, column in columns.items() if _is_time(name, column)]
    whole = {name: column for name, column in columns.items() if len(column) == len(events.clients)}
    halves = {
        row: value for column in spans if len(column) < len(events.clients) for row, value in column.items()
    }
    if len(halves) == len(events.clients):
        whole[
            " and ".join(name for name, column in columns.items() if column in spans and name not in whole)
        ] = halves
    for name, column in () if any(events.time) else whole.items():
        if not _is_time(name, column):
            continue
        times = {row: time for row, value in column.items() if (time := read_time_ns(value)) is not None}
        if len(times) < len(column):
            is_date = any(isinstance(each, str) and _TIME_OF_DAY.search(each) for each in column.values())
            if (is_date or name == "time") and _has_log_per_client(events):
                raise Malformed(
                    f"the field :{name[:40]} may be the time that orders the logs of the clients, but sunder cannot "
                    "read it; convert it to nanoseconds in a field `time`, or remove it"
                )
        elif (timed := _with_times(events, times)) is not chronological(timed):
            yield Alternative(partial(_sort_by_times, times=times), _ask(name, "time"))


def _is_time(name: str, column: dict[int, Any]) -> bool:
    if _has_word(name, _OF_TIMES):
        return True
    first = next(iter(column.values()))
    return (read_time_ns(first) or 0) > EPOCH_MIN * (EPOCH_MIN if isinstance(first, float) else 1)


def _has_log_per_client(events: Events) -> bool:
    turns = [process for process, _ in groupby(events.process[row] for row in events.clients)]
    return len(turns) == len(set(turns)) > 1


def _sort_by_times(events: Events, times: dict[int, int]) -> Events:
    return chronological(_with_times(events, times))


def _with_times(events: Events, times: dict[int, int]) -> Events:
    timed, time = events.pick(range(len(events))), 0
    for row in range(len(events)):
        timed.time[row] = time = times.get(row, time)
    return timed


def _list_keys(events: Events, columns: dict[str, dict[int, Any]]) -> Iterator[Alternative]:
    calls = _list_calls(events)
    has_keys = len({scalar(more["key"]) for more in events.more.values() if "key" in more}) > 1
    if not has_keys and pairs_everywhere(events):
        return
    found: list[tuple[bool, str, dict[int, Any]]] = []
    for name, column in columns.items():
        is_named = _has_word(name, _OF_KEYS) or name.lower() == "id"
        if _has_word(name, _OF_SENDERS) and "key" not in name.lower():
            continue
        own = [{scalar(column[row]) for row in rows if row in column} for rows in calls]
        if any(len(each) > 1 for each in own) or not all(
            each or events.type[rows[-1]] != "ok" for each, rows in zip(own, calls, strict=True)
        ):
            continue
        keys = {row: next(iter(each), None) for each, rows in zip(own, calls, strict=True) for row in rows}
        count = len({*keys.values()} - {None})
        if 1 < count < len(calls) and (is_named or (not has_keys and _keeps_values_apart(events, keys))):
            found.append((not is_named, name, keys))
    for _, name, keys in sorted(found, key=lambda each: each[0]):
        yield Alternative(partial(_with_keys, keys=keys, has_keys=has_keys), _ask(name, "key"))


def move_keys_to_invocations(events: Events) -> None:
    """Gives each invocation without a key that of its completion."""
    has_late_keys = any("key" in more and events.type[row] != "invoke" for row, more in events.more.items())
    for first, *rest in _list_calls(events) if has_late_keys else ():
        if rest and "key" in (late := events.more.get(rest[0], {})):
            events.more.setdefault(first, {}).setdefault("key", late["key"])


def _list_calls(events: Events) -> list[list[int]]:
    """Returns the rows of each operation: its invocation, and its completion if it has one."""
    calls: list[list[int]] = []
    running: dict[int | str, list[int]] = {}
    for row in events.clients:
        if events.type[row] == "invoke":
            calls.append(running.setdefault(events.process[row], [row]))
        elif rows := running.pop(events.process[row], None):
            rows.append(row)
    return calls


def _keeps_values_apart(events: Events, keys: dict[int, Any]) -> bool:
    """Whether reads return written values, and never one that was written only with another value of the field."""
    written, shown = set[tuple[Any, Any]](), set[tuple[Any, Any]]()
    for row, key in keys.items():
        value: Any = events.value[row]
        is_read = events.f[row] in SHOWING
        if value is not None and (events.type[row] == "ok" or not is_read):
            (shown if is_read else written).update((key, scalar(each)) for each in as_list(value))
    values = {value for _, value in written}
    return bool(shown & written) and not any(value in values for _, value in shown - written)


def _with_keys(events: Events, keys: dict[int, Any], *, has_keys: bool) -> Events:
    for row, key in keys.items():
        more = events.more.setdefault(row, {})
        if not has_keys or "key" in more:
            more["key"] = f"{key}/{more['key']}" if has_keys else str(key)
    return events


def _ask(name: str, meaning: str) -> str:
    return (
        f"the verdict depends on whether the field :{name[:40]} is the {meaning} of an operation; "
        f"if it is, put it into a field `{meaning}`, and otherwise remove it"
    )
