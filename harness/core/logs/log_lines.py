"""Reads node logs. Converts their times to times within the run, so that reports can show the right lines."""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Protocol

import msgspec

from sunder.history.alarms import CONTROL_LINE

OPERATOR = "operator"
"""The name of the log of the database's operator, if an orchestrator runs the nodes."""

_SIMULATED = re.compile(r"^\s*([+-]?\d{1,9}\.\d+)\s+")
_REAL = re.compile(
    r"""(?P<before>\{.{0,80}?"|(?:[A-Z]+\ +)?(?:\[[^]]{0,80}]\ +)?)  # JSON, or perhaps the level and the thread
    \[?(?P<day>\d{4}([-/.])\d\d\3\d\d)[T ](?P<time>\d\d:\d\d:\d\d)(?:[.,](?P<part>\d{1,9}))?\ ?(?P<zone>Z|[+-]\d\d:?\d\d)?]?\s*""",
    re.VERBOSE,
)
"""The pattern for the time at the beginning of a log line."""
_OTHERS = (
    (r"\d+:[A-Z] (\d{1,2} [A-Z][a-z]{2} \d{4} \d\d:\d\d:\d\d\.\d+)", "%d %b %Y %H:%M:%S.%f"),  # Redis
    # java.util.logging
    (r"([A-Z][a-z]{2} \d{1,2}, \d{4} \d{1,2}:\d\d:\d\d\s[AP]M)", "%b %d, %Y %I:%M:%S %p"),
    (r"(\d\d-[A-Z][a-z]{2}-\d{4} \d\d:\d\d:\d\d\.\d+)", "%d-%b-%Y %H:%M:%S.%f"),  # Tomcat
    (r"[IWEF](\d{6} \d\d:\d\d:\d\d\.\d{6})", "%y%m%d %H:%M:%S.%f"),  # CockroachDB
    (r"\[?[A-Z][a-z]{2} ([A-Z][a-z]{2} +\d{1,2} \d\d:\d\d:\d\d \d{4})]?", "%b %d %H:%M:%S %Y"),  # ctime
)
"""Patterns for other times at the beginning of a log line, each with its format."""
_LAST_MAX = 40

LONG = 1 << 20
"""Only parts of a longer log are read, with about this many characters in all."""
_PART_MAX = 1 << 16
_PROBE = 1 << 14
"""How many characters are searched for a time, at each step of the search for a part."""

_READY = re.compile(r"\b(listening|ready|started)\b", re.IGNORECASE)


class Text(Protocol):
    """A log, of which slices can be read: a string, or a file that is too long to load."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> str: ...


class Line(msgspec.Struct, frozen=True, order=True):
    """One line of a node's log. `at_ns` is its time since the beginning of the run."""

    at_ns: int
    node: str
    text: str


class Logs(msgspec.Struct, frozen=True):
    """The lines of all logs, in order of time.

    Logs without any times are not in `lines`. Instead, `untimed` has their last lines, as (node, line). If `is_cut` is
    True, most lines of a long log are left out.
    """

    lines: tuple[Line, ...] = ()
    untimed: tuple[tuple[str, str], ...] = ()
    is_cut: bool = False

    def between(self, start_ns: int, end_ns: int) -> Sequence[Line]:
        first = bisect_left(self.lines, start_ns, key=lambda line: line.at_ns)
        return self.lines[first : bisect_right(self.lines, end_ns, key=lambda line: line.at_ns)]


def read(logs: Mapping[str, Text], began: int | None = None, times_ns: Sequence[int] = ()) -> Logs:
    """Reads node logs. A line without a time gets the time of the previous line.

    `began` is the wall-clock time in ns at which the run began. If it is not known, the run is assumed to have begun
    when the last node was ready. Of a long log, reads only the lines around `times_ns`, and the last ones.
    """
    began = (
        began_ns({node: text[: LONG if len(text) <= LONG else _PART_MAX] for node, text in logs.items()})
        if began is None
        else began
    )
    lines: list[Line] = []
    untimed: list[tuple[str, str]] = []
    for node in sorted(logs):
        log = logs[node]
        texts = log[:].splitlines() if len(log) <= LONG else [*_lines_around(log, began or 0, times_ns)]
        texts = [text for text in texts if text != CONTROL_LINE]
        if all(moment(text) is None for text in texts):
            untimed += [(node, text.rstrip()) for text in [x for x in texts if x.strip()][-_LAST_MAX:]]
            continue
        at_ns, wall_times = 0, False
        for text in texts:
            rest = text
            if (found := moment(text)) is not None and (found[1] or not wall_times):
                stamp_ns, wall_times, rest = found
                at_ns = stamp_ns - (began or 0) if wall_times else stamp_ns
            if rest.strip():
                lines.append(Line(at_ns, node, rest.removeprefix(f"{node} ").rstrip()))
    return Logs(
        tuple(sorted(lines, key=lambda line: line.at_ns)),
        untimed=tuple(untimed),
        is_cut=any(len(log) > LONG for log in logs.values()),
    )


def _lines_around(log: Text, began: int, times_ns: Sequence[int]) -> Iterator[str]:
    """Yields the lines of a long log around these times, and its last lines. Assumes that its times are in order."""

    def time_at(offset: int) -> float:
        moments = filter(None, map(moment, log[offset : offset + _PROBE].splitlines()[1:-1]))
        return next((at_ns - began * is_wall for at_ns, is_wall, _ in moments), float("inf"))

    reach, done = min(_PART_MAX, LONG // (2 * len(times_ns) + 2)), 0
    offsets = range(0, len(log), max(1, reach // 4))
    middles = [bisect_left(offsets, at_ns, key=time_at) * offsets.step for at_ns in times_ns]
    for middle in sorted({*middles, len(log)}):
        first, end = max(done, middle - reach), middle + reach
        lines = log[first:end].splitlines(keepends=True)
        # A slice may begin and end in the middle of a line. The next one reads the last line again.
        rest = lines.pop() if end < len(log) and lines else ""
        if first > done:
            timed = (i for i, line in enumerate(lines) if i and moment(line))
            del lines[: next(timed, 1)]
        yield from (line.rstrip("\n") for line in lines)
        done = max(done, end - len(rest))


def moment(line: str) -> tuple[int, bool, str] | None:
    """Returns the line's time in ns, whether it is a wall-clock time, and the rest of the line.

    Returns None if the line has no time.
    """
    try:
        if match := _REAL.match(line):
            day = re.sub(r"\D", "-", match["day"])
            at = datetime.fromisoformat(f"{day}T{match['time']}{match['zone'] or 'Z'}")
            part_ns = int((match["part"] or "0").ljust(9, "0"))
            is_json = line.startswith("{")
            return _unix_ns(at) + part_ns, True, line if is_json else match["before"] + line[match.end() :]
        for pattern, form in _OTHERS:
            if match := re.match(pattern + r"\s*", line):
                at = datetime.strptime(f"{' '.join(match[1].split())}Z", f"{form}%z")
                return _unix_ns(at), True, line[match.end() :]
    except ValueError:  # the date is impossible, for example in a 13th month
        return None
    if match := _SIMULATED.match(line):
        return round(float(match[1]) * 1e9), False, line[match.end() :]
    return None


def strip_time(node: str, line: str) -> str:
    """Returns a line as `read` does: without the time and the node's name at its beginning."""
    return (found[2] if (found := moment(line)) else line).removeprefix(f"{node} ").rstrip()


def flatten(text: str) -> str:
    """Returns a log line in JSON as plain text, without its time. Returns other lines unchanged.

    >>> flatten('{"level": "warn", "ts": 17, "term": 3, "msg": "lost leader"}')
    'warn lost leader term=3'
    """
    fields = _read_fields(text)
    words = [str(fields.pop(key)) for key in ("level", "msg", "message") if key in fields]
    words += [
        f"{key}={value}" for key, value in fields.items() if key not in ("t", "ts", "time", "timestamp")
    ]
    return " ".join(words) or text


def _read_fields(text: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(text.encode(), type=dict[str, Any])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return {}


def message(text: str) -> str:
    """Returns only the message of a log line in JSON, with the error if there is one. Returns other lines unchanged.

    >>> message('{"level": "info", "msg": "Failing over", "name": "pg"}')
    'Failing over'
    """
    found = _read_fields(text)
    parts = [str(found[key]) for key in ("msg", "message", "error") if found.get(key)]
    return ": ".join(parts) or text


def began_ns(logs: Mapping[str, str]) -> int | None:
    """Estimates the wall-clock time at which the run began. Returns None if no log has wall-clock times."""
    ready: list[int] = []
    for text in logs.values():
        first: int | None = None
        for line in text.splitlines():
            found = moment(line)
            if found is None or not found[1]:
                continue
            at_ns, _, rest = found
            first = at_ns if first is None else first
            if _READY.search(rest):
                first = at_ns
                break
        if first is not None:
            ready.append(first)
    return max(ready, default=None)


def _unix_ns(at: datetime) -> int:
    return int(at.timestamp()) * 1_000_000_000 + at.microsecond * 1_000
