"""The top of a report: the verdict, what broke or what has survived what, and the three figures."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly, Valid
from sunder.harness.common.wording import cut, format_seconds, integer, join_with_and
from sunder.harness.config.registry import find_world
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.judging.result import Result
from sunder.harness.results.figures import PARTIAL
from sunder.harness.results.report import campaign_link, tiles
from sunder.harness.results.report.facts import DATA, list_main
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.tiles import Tile
from sunder.harness.results.report.widgets import format_facts, format_message, verdict_section
from sunder.history.op import Header
from sunder.history.plural import count
from sunder.history.values import as_mapping
from sunder.machine.disk.sabotage import SABOTAGE, explain_sabotage
from sunder.timeline.steps import family_of

SUBJECT_MAX, HEADLINE_MAX = 30, 280

_PASSED = re.compile(r"all checks passed(?: \([^)]*\))?")
"""The beginning of a valid verdict's reason. What follows limits the verdict, for example by a waiver."""


def render(result: Result, run: RunData, worst: Anomaly | None, environment: Mapping[str, Any]) -> Markup:
    """Says what broke, or what has survived what. A witness must fit below it on a phone, so all else is in the summary."""
    checker, header = result.subject, run.history.header
    claim, sabotage = "", explain_sabotage(header.config.get(SABOTAGE))
    headline = result.reason.removeprefix(f"{checker}: ").removesuffix(f" {sabotage}.")
    if worst:
        checker, headline = worst.checker, _shorten(worst)
        claims = (each.claim for each in result.obligations if each.name == worst.obligation)
        claim = next(claims, find_checker(checker).claim)
    if result.verdict is Valid.VALID and run.history.phases and (passed := _PASSED.match(headline)):
        headline = _describe_survival(run) + headline[passed.end() :]
    else:
        headline = _capitalize(headline)
    figures = [*_list_tiles(result)]
    return verdict_section(
        result.verdict,
        result.verdict.replace("-", " "),
        (checker, _name_subject(header, environment)),
        campaign_link.PLACE,
        el("h1", format_message(headline) or "No reason was given"),
        el("p", el("b", f"{sabotage}."), class_="notice") if sabotage else None,
        el("p", el("b", "Broken guarantee: "), f"{claim}.") if claim else None,
        tiles.draw_tiles(figures, is_small=bool(worst)),
        el("p", f"These figures are {PARTIAL}.", class_="hint")
        if figures and run.history.is_stopped
        else None,
        None if worst else format_facts(each for each in list_main(result) if each[0] != DATA),
    )


def _describe_survival(run: RunData) -> str:
    """Counts only the faults that have had an effect."""
    header, lines = run.history.header, {each.line for each in run.faults if each.verified}
    nodes = len(header.nodes) - (integer(header.config.get("spares")) or 0)
    store = cut(header.system, SUBJECT_MAX) + (f" on {count(nodes, 'node')}" if nodes > 0 else "")
    if not lines:
        faults = "without a fault that took effect" if run.faults else "without faults"
        return f"{store} passed all checks in {_format_length(run.last_ns)}, {faults}"
    families = dict.fromkeys(family_of(op) for op in run.aside if op.index in lines)
    kinds = [each for each in dict.fromkeys([*header.families, *families]) if each in families]
    return f"{store} survived {count(len(lines), 'fault')} in {_format_length(run.last_ns)}: {join_with_and(kinds)}"


def _format_length(ns: int) -> str:
    """
    >>> [_format_length(each * 10**9) for each in (62, 1210, 86_500)]
    ['62 s', '20 min', '24 h']
    """
    seconds = ns / 1e9
    if seconds < 600:
        return format_seconds(round(seconds) or seconds)
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{round(seconds / 3600, 1):g} h"


def _list_tiles(result: Result) -> Iterator[Tile]:
    """Only a red report has red tiles. In a valid run, the headline says what allows a loss."""
    figures, is_red = result.figures, result.verdict is Valid.INVALID
    found = {
        "#writes": figures.writes and tiles.make_lost_tile(figures.writes, is_red=is_red),
        "#siblings": figures.siblings and tiles.make_siblings_tile(figures.siblings),
        "#convergence": figures.convergence and _make_convergence_tile(figures.convergence),
    }
    return (t._replace(href=href, tone=t.tone if is_red else None) for href, t in found.items() if t)


def _make_convergence_tile(figure: Agreement) -> Tile:
    heals = len(figure.rounds) + len(figure.cut_short)
    meaning = {
        TimeOutcome.AGREED: "at most" + (", after the slowest heal" if heals > 1 else ""),
        TimeOutcome.LOST: "at most, but a write was lost",
        TimeOutcome.INTERRUPTED: "then the next fault came",
        TimeOutcome.NEVER: f"in {format_seconds(figure.differed_seconds)}" if figure.differed_seconds else "",
        TimeOutcome.UNMEASURED: "",
    }
    limit = "only answers were compared" if figure.advice else "quiet replicas" if figure.is_quiet else ""
    note = "; ".join(each for each in (meaning[figure.outcome], figure.note, limit) if each)
    return Tile("Convergence", tiles.format_time(figure.time), format_message(note))


def _name_subject(header: Header, environment: Mapping[str, Any]) -> str:
    """Says what was tested, as in `etcd-3.5.2, simulated time`."""
    software = as_mapping(environment.get("software"))
    release = next((str(version) for name, version in software.items() if header.system in name), "")
    release = re.sub(r"^\d+:|^sha256:.*", "", release)  # Debian's epoch, or the digest of an image
    name = release if release.startswith(header.system) else f"{header.system} {release}".strip()
    notes = ["planted bug"] if header.config.get("planted_bug") else []
    if find_world(header.world).deterministic:
        notes.append("simulated time")
    return ", ".join([cut(name, SUBJECT_MAX), *notes]) if environment else ""


def _shorten(anomaly: Anomaly) -> str:
    """Returns the message about an anomaly, but without details that its witness shows anyway."""
    said = re.sub(r" \(events? [^)]*\)", "", anomaly.message)
    if anomaly.trace:
        said = re.sub(r" \(\S+:\d+ in .*\)$", "", said)
    return said if len(said) <= HEADLINE_MAX else f"{said[:HEADLINE_MAX].rsplit(' ', 1)[0]} …"


def _capitalize(text: str) -> str:
    """Capitalises the first word of a text, unless it is a name such as n1."""
    first, space, rest = text.partition(" ")
    return f"{first.capitalize()}{space}{rest}" if first.isalpha() and first.islower() else text
