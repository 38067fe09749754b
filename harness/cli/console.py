"""Prints the result of a run: its verdict, its witness, a few facts, and where to go on."""

import math
import textwrap
from collections.abc import Mapping

from sunder.checkers.verdict import Valid
from sunder.harness.common import screen
from sunder.harness.judging.result import Result
from sunder.harness.judging.summary import Fact, describe_witness
from sunder.harness.results.report import facts

LINES_MAX, COLUMNS, LABEL_COLUMNS = 6, 100, 9
"""Without --verbose, so many lines of this width follow a witness. In a valid run, they include the verdict."""


def print_result(result: Result, last: Mapping[str, str], *, verbose: bool) -> None:
    """`last` has paths and commands by their labels. These are never shortened, so the facts get the remaining lines."""
    screen.prose(screen.headline(result.verdict, result.reason))
    for text in describe_witness(result, result.history):
        screen.prose(f"    {text}")
    if verbose:
        for label, text in (*facts.list_main(result), *facts.list_details(result)):
            screen.prose(_label(label, text))
    else:
        room = LINES_MAX - sum(math.ceil(len(_label(*each)) / COLUMNS) for each in last.items())
        if result.verdict is Valid.VALID:
            room -= len(textwrap.wrap(result.message, COLUMNS))
        _print_within(facts.list_main(result), max(1, room))
    print_labelled(last)


def print_labelled(lines: Mapping[str, str]) -> None:
    for label, text in lines.items():
        screen.out(_label(label, text))


def _print_within(listed: list[Fact], room: int) -> None:
    """Prints as many facts as possible in `room` lines. The first facts get the spare lines.

    The figures are never shortened, even if they then need more lines.
    """
    waiting = listed[:room]
    if left_out := dict.fromkeys(label for label, _ in listed[room:]):
        label, text = waiting.pop()
        waiting.append((label, f"{text}; --verbose adds: {', '.join(left_out)}"))
    while waiting:
        label, text = waiting.pop(0)
        lines = textwrap.wrap(
            _label(label, text),
            COLUMNS,
            subsequent_indent=" " * LABEL_COLUMNS,
            break_on_hyphens=False,
            max_lines=None if label == facts.DATA else max(1, room - len(waiting)),
            placeholder=" ... (--verbose)",
        )
        room -= len(lines)
        for line in lines:
            screen.out(line)


def _label(label: str, text: str) -> str:
    return f"{label:{LABEL_COLUMNS - 1}} {text}"
