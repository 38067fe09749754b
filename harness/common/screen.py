"""Prints results to standard output, and everything else to standard error."""

import os
import re
import shutil
import sys
import textwrap
from typing import Any, TextIO

import msgspec

from sunder.harness.common.masking import mask
from sunder.history.limits import printable

COLUMNS_MIN = 40
"""The minimum width of a terminal at which text is wrapped, in columns."""

_KEY = os.urandom(8).hex()
"""A random key that marks the colour codes of `paint`.

Text from files cannot contain this key, so `_print` can keep the codes of `paint` and escape all other codes.
"""

_COLOUR_CODE = re.compile(rf"\x1b\[{_KEY}(\d+)m")
_PAINTED = re.compile(rf"\x1b\[{_KEY}\d+m(.*?)\x1b\[{_KEY}0m")
_CODES = {"red": 31, "green": 32, "yellow": 33, "bold": 1, "dim": 2}
COLOURS = {"valid": "green", "invalid": "red", "unknown": "yellow", "harness-error": "red"}


def out(text: str = "") -> None:
    """Prints a result to standard output, on one line."""
    _print([text], sys.stdout)


def note(text: str) -> None:
    """Prints a message to standard error, on one line."""
    _print([text], sys.stderr)


def lines(text: str, stream: TextIO | None = None) -> None:
    """Prints text that has several lines, such as a traceback."""
    _print(mask(text).split("\n"), stream or sys.stdout)


def json(content: Any) -> None:
    """Prints a result as JSON, on one line. The line is printable ASCII, so it suits every terminal and locale."""
    text = msgspec.json.encode(content).decode()
    if not (text.isascii() and text.isprintable()):
        import json as stdlib_json  # rarely needed, because most results are ASCII

        text = stdlib_json.dumps(stdlib_json.loads(text))  # escapes everything except ASCII
    _print([text], sys.stdout)


def _print(texts: list[str], stream: TextIO) -> None:
    """Prints lines. Escapes all control characters except the colours from `paint`."""
    try:
        for text in texts:
            parts = _COLOUR_CODE.split(mask(text))
            parts = [f"\x1b[{part}m" if i % 2 else printable(part) for i, part in enumerate(parts)]
            print(
                "".join(parts) + "\n", end="", file=stream, flush=True
            )  # one write, because threads print too
    except OSError as problem:
        # Printing failed. Either the reader, such as `head`, has closed the pipe, or the disk is full. Drop all further
        # output, but let the command end with its usual exit code.
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        if stream is sys.stdout and not isinstance(problem, BrokenPipeError):
            note(f"the result could not be printed: {problem.strerror}")


def prose(text: str, stream: TextIO | None = None) -> None:
    """Prints a sentence, wrapped to the width of the terminal. For text that people copy, use `out`, which does not
    wrap.
    """
    target = stream or sys.stdout
    columns = shutil.get_terminal_size().columns
    if target.isatty() and columns >= COLUMNS_MIN:
        lines(wrap_text(mask(text), columns), target)
    else:
        _print([text], target)


def wrap_text(text: str, columns: int) -> str:
    """Wraps the text. If it has columns (separated by two or more spaces), continuation lines are indented to the last column.

    >>> print(wrap_text("INVALID  a put is lost: no node has it", 24))
    INVALID  a put is lost:
             no node has it
    """
    plain = _COLOUR_CODE.sub("", text)  # colour codes have no width
    gap = re.match(r"(?:.*\s{2,})?", plain)
    indent = min(gap.end() if gap else 0, columns // 2)
    wrapped = textwrap.fill(
        plain, columns, subsequent_indent=" " * indent, break_long_words=False, break_on_hyphens=False
    )
    for painted in _PAINTED.finditer(text):
        wrapped = wrapped.replace(painted[1], painted[0], 1)
    return wrapped


def paint(text: str, colour: str) -> str:
    """Colours the text if standard output is a terminal and NO_COLOR is not set (https://no-color.org)."""
    if os.environ.get("NO_COLOR") or not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        return text
    return f"\x1b[{_KEY}{_CODES[colour]}m{text}\x1b[{_KEY}0m"


def verdict(word: str) -> str:
    """Returns the verdict in capital letters. On a terminal, it is coloured."""
    return paint(word.upper(), COLOURS.get(word, "bold"))


def headline(word: str, reason: str) -> str:
    """Returns the verdict, followed by its reason."""
    return f"{verdict(word)}  {reason}"


def duration(seconds: float) -> str:
    """
    >>> duration(3.2), duration(75), duration(7_260)
    ('3s', '1m 15s', '2h 1m')
    """
    whole = round(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3_600:
        return f"{whole // 60}m {whole % 60}s"
    return f"{whole // 3_600}h {whole % 3_600 // 60}m"
