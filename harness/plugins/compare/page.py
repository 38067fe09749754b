"""Writes the page of `sunder compare`: a picture, and a table with the usual claims next to the measurements."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from math import ceil
from pathlib import Path
from typing import NamedTuple

from sunder.harness.judging.run_files import REPORT
from sunder.harness.plugins.compare.designs import Design
from sunder.harness.plugins.compare.measure import Death, Part, Partition, WrongClock
from sunder.harness.plugins.compare.measured import Row, splits, summary
from sunder.harness.plugins.compare.picture import NARROW, picture
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import command_box, document, titled_section
from sunder.history.plural import count


class Fact(NamedTuple):
    """One result on the page. `verdict` says it in words, and `figures` has the measured numbers.

    `is_loss` marks something that the database gives up. The page shows it in red.
    """

    verdict: str
    figures: str
    is_loss: bool = False


TITLE = "What each database gives up under faults"

CHOICE = (
    "When the network splits, a database must choose. If both sides answer, they accept different writes: clients must merge them later, "
    "or some are lost. If nothing may be lost, one side gets no answers."
)

KEY = (
    "Clients add numbers to one set, 10 requests a second. After ten seconds the network splits: a minority of the nodes can no longer "
    "reach the others. Each client talks only to its own node. Each database has a row of bars, one for each second. The height of a bar "
    "is the share of requests that got an answer. While the network is split, there are two rows: the upper one shows the smaller side, "
    "and the lower one the larger side. The two rows join when all clients see the same data again."
)

CLAIMS = (
    "Each cell begins with what people usually say about this database. Below it is what clients saw during the split, after a node died, "
    "and while a clock was 5 s ahead. The links lead to the evidence."
)


def page(rows: Sequence[Row], folder: Path, command: str) -> str:
    """Returns the page as HTML. `folder` is the folder of the page. `command` is the shell command that makes the page."""
    measured = splits(rows)
    pictures = (picture(measured), picture(measured, NARROW)) if measured else ()
    return document(
        "valid",
        TITLE,
        el(
            "main",
            el("section", el("h1", TITLE), el("p", CHOICE), _summary(rows), class_="verdict"),
            *((el("p", KEY, class_="lead"), *pictures) if measured else ()),
            titled_section("Claims and measurements", CLAIMS, _table(rows, folder)),
            titled_section(
                "Repeat", "This command makes the page again. It reuses finished runs.", command_box(command)
            ),
            class_="comparison",
        ),
        {},
        styles=("base.css", "page.css", "picture.css", "compare.css"),
        scripts=("copy.js", "common.js"),
    )


def _summary(rows: Iterable[Row]) -> Markup:
    """Lists what each database gives up, or why this was not measured."""

    lines = (
        join(el("dt", row.design.title), el("dd", summary(row) or f"Not measured: {row.split}."))
        for row in rows
    )
    return el("dl", *lines, class_="summary")


def _table(rows: Sequence[Row], folder: Path) -> Markup:
    titles = ("Database", "Availability", "Conflicts", "Consistency", "Latency", "Other claims")
    heads = el("tr", *(el("th", title, scope="col") for title in titles))

    def line(row: Row) -> Markup:
        cells = zip(titles[1:], _cells(row, folder), strict=True)
        found = (el("td", cell, data_title=title) for title, cell in cells)
        return el("tr", el("th", _name(row), scope="row"), *found)

    return el("table", el("thead", heads), el("tbody", *map(line, rows)), class_="designs-table")


def _name(row: Row) -> Markup:
    return join(
        row.design.title,
        None if row.is_measured else el("p", f"Not measured: {row.partition}", class_="missing"),
        el("p", row.design.idea, class_="under"),
        el("p", f"Measured with {row.design.note}.", class_="under") if row.design.note else None,
    )


def _cells(row: Row, folder: Path) -> Iterator[Markup]:
    """Yields the cells of a row. A measurement links to the report of its run."""

    def render_measurement[T](measured: T | str, facts: Callable[[T], Iterable[Fact]]) -> Markup:
        if isinstance(measured, str):
            return el("li", f"not measured: {measured}", class_="missing") if row.is_measured else join()
        return join(*map(render_fact, facts(measured)))

    def render_fact(fact: Fact) -> Markup:
        assert row.run is not None, row
        verdict = el("b", fact.verdict, class_="loss" if fact.is_loss else None)
        link = el("a", verdict, href=os.path.relpath(row.run / REPORT, folder)) if fact.verdict else None
        return el("li", link, el("span", fact.figures))

    claims = row.design.claims
    yield _cell(
        claims.availability,
        render_measurement(row.split, _answers),
        render_measurement(row.death, _writes_after_death),
        render_measurement(row.clock, _failures_with_wrong_clock),
    )
    yield _cell(
        claims.conflicts,
        render_measurement(row.partition, partial(_conflicts, row.design)),
        render_measurement(row.clock, _list_clock_facts),
    )
    yield _cell(
        claims.consistency,
        render_measurement(row.split, _staleness),
        render_measurement(row.death, _stale_after("Dead node")),
        render_measurement(row.clock, _stale_after("Wrong clock")),
    )
    yield _cell("", render_measurement(row.partition, _latency))
    yield _cell(claims.other)


def _cell(claim: str, *measured: Markup) -> Markup:
    said = el("p", f"Claim: {claim}", class_="claim") if claim else None
    # If two measurements are missing for the same reason, show the reason only once.
    return join(said, el("ul", *dict.fromkeys(measured)) if any(measured) else None)


def _answers(p: Partition) -> Iterable[Fact]:
    for side, name in ((p.small, "Smaller side"), (p.large, "Larger side")):
        figures = f"{side.answered.share:.0%} of requests on {count(len(side.nodes), 'node')}"
        if not side.pause.answers:
            yield Fact(f"{name}: no answers", figures, is_loss=True)
        elif side.pause.is_long:
            yield Fact(
                f"{name}: answers after a pause", f"{figures}, after {side.pause.seconds:.0f} s", is_loss=True
            )
        else:
            yield Fact(f"{name}: answers", figures)


def _writes_after_death(death: Death) -> Iterable[Fact]:
    done = "go on" if not death.pause.is_long else "pause" if death.pause.answers else "stop"
    yield Fact(f"Dead node: writes {done}", f"longest pause {death.pause.seconds:.1f} s", death.pause.is_long)


def _failures_with_wrong_clock(clock: WrongClock) -> Iterable[Fact]:
    before = f"{clock.failed_before.share:.0%} before the faults"
    yield Fact(
        f"Wrong clock: {'failed' if clock.costs_requests else 'answered'} requests",
        f"{clock.failed.found:,} of {count(clock.failed.of, 'request')} failed ({before})",
        clock.costs_requests,
    )


def _conflicts(design: Design, p: Partition) -> Iterable[Fact]:
    fault = "Split" if design.replicated else "Clients cut off"
    yield _number(fault, "lost", "write", p.lost_writes)
    if p.merges:
        yield Fact("Clients must merge versions", count(p.merges, "time"))
    if p.retries:
        yield Fact(
            "Clients must repeat updates", f"{count(p.retries, 'time')}, because another client was faster"
        )


def _list_clock_facts(clock: WrongClock) -> Iterable[Fact]:
    yield _number("Wrong clock", "lost", "write", clock.lost_writes)


def _staleness(p: Partition) -> Iterable[Fact]:
    yield _number("Split", "stale", "read", p.stale_reads)
    if p.stale_reads.found:
        agreed = max(1, ceil(p.agreed_after_seconds))
        yield Fact(
            "",
            f"up to {p.stale_seconds:.0f} s old; all clients agreed again within {agreed} s after the split",
        )


def _stale_after(fault: str) -> Callable[[Death | WrongClock], Iterable[Fact]]:
    return lambda seen: [_number(fault, "stale", "read", seen.stale_reads)]


def _number(fault: str, problem: str, what: str, part: Part) -> Fact:
    """Says whether a problem was found, and how often.

    >>> _number("Split", "lost", "write", Part(1000, 5))
    Fact(verdict='Split: lost writes', figures='5 of 1,000 writes', is_loss=True)
    """
    verdict = f"{problem} {what}s" if part.found else f"no {problem} {what}"
    return Fact(f"{fault}: {verdict}", f"{part.found:,} of {count(part.of, what)}", part.found > 0)


def _latency(p: Partition) -> Iterable[Fact]:
    for phase, ms in zip(("before", "during", "after"), p.latency_ms, strict=True):
        value = "no answer" if ms is None else f"{ms:.0f} ms" if ms < 1000 else f"{ms / 1000:.1f} s"
        yield Fact("", f"{phase}: {value}")
