"""The report's section for the workload `api`: which pairs of operations ran at once, and which fields vary."""

from collections.abc import Sequence

import msgspec

from sunder.checkers.verdict import Verdict
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import heading, table
from sunder.history import plural

METHODS_MAX = 80

RULES = {
    "rank": "only the order of the numbers within a case",
    "equality": "only which values within a case are equal",
    "sign": "only whether the number is positive",
    "masked": "nothing",
    "unordered": "the items, but not their order",
}


class _Evidence(msgspec.Struct):
    cases: int
    serial_runs: int
    pairs: list[tuple[str, str, int]]
    varying: dict[str, str]
    refused: dict[str, int]
    differences: dict[str, int]


def describe_api(verdict: Verdict) -> Markup:
    try:
        found = msgspec.convert(verdict.evidence, _Evidence)
    except msgspec.ValidationError:
        return Markup()
    parts: list[Markup] = []
    if found.differences:
        rows = ({"Kind": kind, "Cases": count} for kind, count in found.differences.items())
        parts += [heading("Differences from the reference", "accepted kinds too"), table(rows)]
    if found.pairs:
        parts += [
            heading("Pairs of operations", "bursts in which both answered, and which were judged"),
            _draw_pairs(found.pairs),
        ]
    if found.varying:
        rows = (
            {"Field": field, "What is compared": RULES.get(rule, rule)}
            for field, rule in found.varying.items()
        )
        parts += [
            heading("Fields that vary", "they differed between two serial runs of the same calls"),
            table(rows),
        ]
    if found.refused:
        rows = ({"Operation": method, "Calls": count} for method, count in found.refused.items())
        parts += [
            heading("Calls without an effect", "they were refused or left out"),
            table(rows),
        ]
    cases, runs = (
        plural.count(found.cases, "case was", "cases were"),
        plural.count(found.serial_runs, "serial run"),
    )
    lead = f"{cases} compared with {runs} of the same calls."
    return join(el("p", lead, class_="lead"), *parts)


def _draw_pairs(pairs: Sequence[tuple[str, str, int]]) -> Markup:
    """Returns a triangle with a row for each operation. The columns have the numbers of the rows."""
    methods = sorted({name for a, b, _ in pairs for name in (a, b)})[:METHODS_MAX]
    counts = {(b, a): count for a, b, count in pairs}

    def draw_cell(row: str, column: str) -> Markup:
        count = counts.get((row, column))
        return el("td", count, class_="never" if count == 0 else None, title=f"{row} beside {column}")

    head = el(
        "tr",
        el("th", "Operation", scope="col"),
        *(el("th", i, scope="col", title=name) for i, name in enumerate(methods, 1)),
    )
    rows = (
        el("tr", el("th", f"{i} {name}", scope="row"), *(draw_cell(name, other) for other in methods))
        for i, name in enumerate(methods, 1)
    )
    return el(
        "div", el("table", el("thead", head), el("tbody", *rows), class_="pairs"), class_="scroll", tabindex=0
    )
