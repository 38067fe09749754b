"""The log lines that a user has declared: those that fail a test, and those that are known."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from sunder.harness.core.spec.parts import Diagnostics

if TYPE_CHECKING:
    from sunder.harness.core.spec.test import Test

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
    "[2026-01-02T03:04:05.678Z] 0x… (at a.go:9, a.rs:9, a.c:9, a.cc:9, a.py:9, a.erl:9, A.java:9)",
    "a process died of function_clause badarg badmatch case_clause",
)
"""Text that many unrelated alarms share. A known line must not match it, because it would excuse all these alarms."""


class Declared(NamedTuple):
    """Regular expressions in the syntax of RE2, each of which may match anywhere in a line."""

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
        return _match(self.known, texts)

    def forbids(self, *texts: str) -> bool:
        return _match(self.alarms, texts)

    def problems(self) -> Iterator[str]:
        """Yields the user's mistakes."""
        for pattern in (*self.alarms, *self.known):
            try:
                matches_all = _match([pattern], [""])
            except (ValueError, TypeError) as problem:
                yield f"the log line {pattern!r} is no regular expression ({problem}): put \\ before each of ( [ * + ?"
                continue
            if matches_all:
                yield f"the pattern {pattern!r} matches every log line: add words of the line that you mean"
            elif pattern in self.known and _match([pattern], _COMMON):
                yield f"the known line {pattern!r} would excuse unrelated alarms: add words that only this line has"


NOTHING = Declared()


def _match(patterns: Sequence[str], texts: Sequence[str]) -> bool:
    return any(_compile(each).search(text.encode(errors="replace")) for each in patterns for text in texts)


@lru_cache(maxsize=256)
def _compile(pattern: str) -> Any:
    """Compiles a pattern with RE2, which matches in linear time.

    The pattern may come from an untrusted run folder, and could make `re` run forever.
    """
    import re2  # pyright: ignore[reportMissingTypeStubs]

    library: Any = re2
    options = library.Options()
    options.log_errors = False
    try:
        return library.compile(str.encode(pattern), options)
    except library.error as problem:
        raise ValueError(problem.args[0].decode(errors="replace")) from None
