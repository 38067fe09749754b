"""The log lines that a user has declared: those that fail a test, and those that are known."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from sunder.harness.core.parts import Diagnostics

if TYPE_CHECKING:
    from sunder.harness.core.test import Test

_COMMON = (
    "ERROR FATAL WARNING error fatal",
    "panic: runtime error: ",
    "fatal error: ",
    "thread 'main' panicked at ",
    'Exception in thread "main" java.lang.AssertionError: ',
    "AssertionError",
    "Assertion failed: assertion failed: ",
    "WARNING: DATA RACE",
    "ERROR: AddressSanitizer: ",
    "Segmentation fault",
    "Traceback (most recent call last):",
    "not true: ",
    "a process died of function_clause badarg badmatch case_clause",
)
"""The words that unrelated alarms share. A known line that matches them would excuse all these alarms."""


class Declared(NamedTuple):
    """Regular expressions, each of which may match anywhere in a line."""

    alarms: Sequence[str] = ()
    known: Sequence[str] = ()

    @classmethod
    def of(cls, test: Test) -> Declared:
        """Returns what the database, its client and the test declare."""
        sources = Diagnostics.of(test.database), test.database.client, test
        return cls(
            [line for each in sources for line in each.alarm_lines],
            [line for each in sources for line in each.known_lines],
        )

    def knows(self, *texts: str) -> bool:
        return any(re.search(pattern, text) for pattern in self.known for text in texts)

    def problems(self) -> Iterator[str]:
        """Yields the user's mistakes."""
        for pattern in (*self.alarms, *self.known):
            try:
                matches_all = re.search(pattern, "")
            except (re.error, TypeError) as problem:
                yield f"the log line {pattern!r} is no regular expression ({problem}): put \\ before each of ( [ * + ?"
                continue
            if matches_all:
                yield f"the pattern {pattern!r} matches every log line: add words of the line that you mean"
            elif pattern in self.known and any(re.search(pattern, each) for each in _COMMON):
                yield f"the known line {pattern!r} would excuse unrelated alarms: add words that only this line has"


NOTHING = Declared()
