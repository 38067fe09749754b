"""Names the bug behind an alarm: where it was raised, and with which error. The name is the same on every node and in every run."""

import re
from collections.abc import Iterable, Sequence
from itertools import takewhile
from zlib import crc32

from sunder.history.alarms import Match

_FATAL = (
    (4, "SIGILL", "illegal instruction"),
    (5, "SIGTRAP", "trap"),
    (6, "SIGABRT", "aborted"),
    (7, "SIGBUS", "bus error"),
    (8, "SIGFPE", "floating.point exception"),
    (11, "SIGSEGV", "segmentation fault"),
)
FATAL_SIGNALS = {f"exit status {128 + number}": name for number, name, _ in _FATAL}
"""Exits that are crashes even while sunder stops the process, unless a fault has sent such a signal."""


def is_provoked(cause: str) -> bool:
    """Whether the cause of an exit is a fatal signal from sunder. The program then reports a crash, which is no bug."""
    return cause.endswith((*FATAL_SIGNALS.values(),))


def reports_signal(text: str, cause: str) -> bool:
    """Whether a line names the fatal signal that is the cause of an exit, by its name, its number or its description."""
    sent = (rf"{name}|signal:? {number}\b|{words}" for number, name, words in _FATAL if cause.endswith(name))
    return any(re.search(each, text, re.IGNORECASE) for each in sent)


ORIGIN_MAX, ERROR_WORDS_MAX = 120, 10

_VARYING = re.compile(r"\"[^\"]*\"|\b\w*\d[\w.:]*")
"""Matches the parts of a message that differ from run to run: quoted values, numbers, ids and addresses."""

_PREAMBLE = re.compile(
    r"^.*?(?:panicked at \S+|panic serving \S+|panic:|fatal error:|thread \".*?\"|==ERROR:|: (?=Assertion `))"
)
"""Matches what the runtimes of Rust, Go, Java, C and the sanitizers print before an error."""

_VALUES = re.compile(
    r"""\b[bu]?'[^']*'|(?<!\w)'[^']*'|"[^"]*"|\[.*?\]|\{.*\}|\S*/\S*|\S+:\d+|[\w.-]*\d[\w.-]*"""
)
"""Matches the parts of an error that depend on the data or on the build, such as values, paths and line numbers."""

_BARE_PLACE = re.compile(r"(?P<file>[^\s:]+):\d+")
"""Matches a frame that names no function, as in a panic of Rust."""

_EXCEPTION = re.compile(r"(?:Error|Exception)\b")

_WORD = re.compile(r"(?:\w+[.$])*(\w+|(?<= )(?:[<>]=?|[=!]=)(?= ))")
"""Matches a word or a comparison, and captures it without its package."""


def identify_bug(alarm: Match) -> tuple[str, str]:
    """Returns `Anomaly.origin` and `Anomaly.error`. An alarm without frames has its message in place of both.

    >>> identify_bug(Match(1, "crash", "panic: no member 8e9e05c5", origin="ring.Own"))
    ('crash/ring.Own', 'no member')
    >>> identify_bug(Match(1, "crash", 'panic: no member 8e9e05c5 at 10.0.0.2:80 for "k/a"'))
    ('crash/panic: no member # at # for #', '')
    """
    kind = "crash" if alarm.kind in ("last", "uncaught") else alarm.kind
    message = _VARYING.sub("#", alarm.text) + (f" ({alarm.where})" if alarm.where else "")
    place = drop_line(alarm.origin, alarm.text) or message
    error = alarm.signal or ""
    # The last line before an exit may be about anything, unless it names an exception.
    if alarm.origin and alarm.signal is None and (alarm.kind != "last" or _EXCEPTION.search(alarm.text)):
        error = name_error(alarm.text, alarm.origin, alarm.trace)
    return f"{kind}/{place.replace('/', ' ')[:ORIGIN_MAX]}", error


def drop_line(frames: str, text: str) -> str:
    """Takes the line out of a frame without a function, because any edit above it moves the line.

    The column from the alarm's `text` takes its place, and tells apart the many calls of `unwrap` in one file.

    >>> drop_line("log.rs:41", "panicked at src/log.rs:41:9: gap"), drop_line("log.cc:41", ""), drop_line("load, main", "")
    ('log.rs, column 9', 'log.cc', 'load, main')
    """
    if not (place := _BARE_PLACE.fullmatch(frames)):
        return frames
    column = re.search(rf"{re.escape(frames)}:(\d+)", text)
    return place["file"] + (f", column {column[1]}" if column else "")


def name_error(text: str, origin: str = "", trace: Sequence[str] = ()) -> str:
    """Returns the words of an error that are the same whenever it is raised, or "" if they only repeat `origin`.

    A checksum stands for the end of a long error.

    >>> name_error("panic: runtime error: index out of range [3] with length 0")
    'runtime error index out of range with length'
    >>> name_error('Exception in thread "applier" java.lang.IllegalStateException: gap at 17'), name_error("KeyError: 'x'")
    ('IllegalStateException gap at', 'KeyError')
    """
    said = " ".join((_PREAMBLE.sub("", text), *_find_details(text, trace)))
    words, known = (_WORD.findall(_VALUES.sub(" ", each)) for each in (said, origin))
    if known and words[-len(known) :] == known:
        return ""
    rest = " ".join(words[ERROR_WORDS_MAX:])
    return " ".join([*words[:ERROR_WORDS_MAX], *([f"{crc32(rest.encode()):08x}"] if rest else [])])


def _find_details(text: str, trace: Sequence[str]) -> Iterable[str]:
    """Returns the other lines of a stack trace that say what went wrong: the rest of a Go panic, or a bare Python `assert`."""
    if text == "AssertionError":
        return [each for each in trace if each.lstrip().startswith("assert ")][-1:]
    return takewhile(lambda each: each.startswith(" "), trace[1:]) if text.startswith("panic: ") else ()
