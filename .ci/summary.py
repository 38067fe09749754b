"""Turns the records in a folder into one page of Markdown, which also reads well in a terminal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import records
from records import ATTEMPT, Entry, Outcome

SLOWEST = 15
"""How many of the slowest tests a summary lists."""


@dataclass(frozen=True)
class Result:
    """What became of one part, over all attempts."""

    name: str
    entries: Sequence[Entry]
    """The last entry of each test or command."""
    attempt: Entry | None
    """The last attempt, if there was one."""
    seconds: float
    commits: Sequence[str]
    """The commits at which the attempts ran."""
    retried: Sequence[Entry]
    """Failures of tests that passed in a later attempt."""

    @classmethod
    def read(cls, name: str, record: Path) -> Result:
        entries, passed = records.read(record), records.passed(record) - {ATTEMPT}
        attempts = [entry for entry in entries if entry.name == ATTEMPT]
        return cls(
            name,
            [entry for entry in records.latest(record) if entry.name != ATTEMPT],
            attempts[-1] if attempts else None,
            sum(attempt.seconds for attempt in attempts),
            list(dict.fromkeys(attempt.commit for attempt in attempts if attempt.commit)),
            list({e.name: e for e in entries if e.outcome == "failed" and e.name in passed}.values()),
        )

    @property
    def counts(self) -> Counter[Outcome]:
        return Counter(entry.outcome for entry in self.entries)

    @property
    def status(self) -> str:
        """`passed`, `failed`, `unfinished` or `not run`. A skipped test has shown nothing, so it fails its part."""
        if self.attempt is None:
            return "not run"
        outcomes = {self.attempt.outcome, *self.counts}
        return (
            "failed"
            if outcomes & {"failed", "skipped"}
            else "unfinished"
            if "left out" in outcomes
            else "passed"
        )


def write_summary(title: str, results: Sequence[Result]) -> str:
    """Returns a table of the parts, everything that did not pass, and the slowest tests."""
    outcomes: tuple[Outcome, ...] = ("passed", "failed", "skipped", "left out")
    rows = [["part", "result", "time", *outcomes, "commit"]]
    rows += [
        [
            r.name,
            r.status,
            clock(r.seconds),
            *(str(r.counts[o] or "") for o in outcomes),
            ", ".join(r.commits),
        ]
        for r in results
    ]
    rows += [["all", "", clock(sum(r.seconds for r in results)), *[""] * len(outcomes), ""]]
    slowest = sorted((entry for r in results for entry in r.entries), key=lambda entry: -entry.seconds)
    sections = {
        "Failed": [line for r in results for line in describe(r, "failed")],
        "Left out": [line for r in results for line in describe(r, "left out")],
        "Skipped": [line for r in results for line in describe(r, "skipped")],
        "Failed, and passed in a later attempt": [
            f"`{e.name}`: {e.reason}" for r in results for e in r.retried
        ],
        "Slowest": [f"{entry.seconds:.0f} s: `{entry.name}`" for entry in slowest[:SLOWEST] if entry.seconds],
    }
    lines = [f"# {title}", "", *table(rows)]
    for heading, items in sections.items():
        lines += ["", f"## {heading}", "", *(f"* {item}" for item in items)] if items else []
    return "\n".join([*lines, ""])


def describe(result: Result, outcome: Outcome) -> Iterable[str]:
    if result.attempt and result.attempt.outcome == outcome:
        yield f"{result.name}: {result.attempt.reason or 'it is still running, or was killed'}"
    # Many cases of a test that did not run for the same reason share one line.
    cases: dict[tuple[str, str], list[str]] = {}
    for entry in result.entries:
        if entry.outcome == outcome:
            cases.setdefault((entry.name.partition("[")[0], entry.reason), []).append(entry.name)
    for (test, reason), names in cases.items():
        many = len(names) > 3 and outcome != "failed"
        for shown in [f"{len(names)} cases of `{test}`"] if many else [f"`{name}`" for name in names]:
            yield f"{shown}: {reason}" if reason else shown


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Aligns the first two columns to the left, and the others to the right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        [cell.ljust(widths[i]) if i < 2 else cell.rjust(widths[i]) for i, cell in enumerate(row)]
        for row in rows
    ]
    lines.insert(1, ["-" * (width - 1) + ("-" if i < 2 else ":") for i, width in enumerate(widths)])
    return [f"| {' | '.join(line)} |" for line in lines]


def clock(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))
