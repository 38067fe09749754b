"""The explanation of an anomaly on one page. `sunder explain` prints it as text or as JSON, and the report draws it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby, islice
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.alarms import COLOR
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.results import unusual
from sunder.harness.results.next_steps import Step
from sunder.harness.results.report.charts.fault_spans import FaultSpan
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why.clues import Clues
from sunder.harness.results.report.why.needs import Needs
from sunder.harness.results.report.why.story import Row, Story
from sunder.harness.results.report.why.traffic import shorten
from sunder.harness.results.unusual import CLIENTS, Comparison
from sunder.harness.results.wording import clock, cut, join_items
from sunder.history.alarms import CONTROL_LINE
from sunder.history.capture import Event, Time

PAGE_LINES, WITNESS_LINES_MAX, KINDS_MAX, ROWS_MIN = 56, 18, 3, 12
ERRORS_MAX, LINES_MAX, LINE_BYTES_MAX = 100_000, 200_000, 16_384
TEXT_MAX, BEGIN_NS_MAX = 120, 1_000_000_000

_ERROR_LEVEL = re.compile(r"(?i).{0,20}\b(err|error|fatal|panic|crit|critical|severe)\b")


@dataclass(frozen=True)
class Evidence:
    """What a run folder has beside the history and the logs."""

    events: Sequence[Event] = ()
    comparison: Comparison | None = None
    """The comparison with the green runs of a campaign."""
    needs: Sequence[Needs] = ()
    environment: Mapping[str, Any] = field(default_factory=dict[str, Any])
    list_steps: Callable[[str, int, Sequence[tuple[str, int]]], Sequence[Step]] = lambda node, at_ns, losses: ()
    """Returns the commands that look closer at a node and a time, and at the moments when disks have lost something."""


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """All times are nanoseconds since the start of the run, as in its history."""

    message: str
    witness: list[str]
    keys: list[str]
    values: list[str]
    """Those of the witness, as they appear in messages."""
    node: str
    at_ns: int
    """Where and when the anomaly first shows. The node is "" if none stands out."""
    end_ns: int
    """When it comes out."""
    clues: list[str]
    """Facts that no experiment has tested."""
    needs: list[str]
    """What experiments have shown. Empty without any."""
    story: list[Row]
    unusual: Comparison
    commands: list[Step]


def explain(run: RunData, anomaly: Anomaly, lines: Sequence[Line], evidence: Evidence) -> Explanation:
    """`lines` are those of the logs. A capture has them too, with exact times."""
    clues = Clues(run, anomaly, evidence.events)
    lines = list_lines(evidence.events, lines)
    needs = next((each for each in evidence.needs if each.anomaly == anomaly.message), None)
    faults = needs.select(run.faults) if needs else clues.list_faults()
    comparison = evidence.comparison or _compare_with_earlier(clues, lines)
    tested = (each for each in faults[::-1] if needs and each.line not in needs.untested)
    losses = [*clues.scene.losses, *(at for each in tested for at in clues.list_losses(each))]
    begin_ns = _find_begin_ns(clues, faults)
    found = Explanation(
        message=anomaly.message,
        witness=_shorten(witness_lines(anomaly, run.history)),
        keys=clues.keys,
        values=clues.values,
        node=clues.scene.node,
        at_ns=clues.scene.at_ns,
        end_ns=clues.end_ns,
        clues=[
            *clues.describe_versions(),
            *clues.scene.facts,
            *(() if needs else clues.describe_faults()),
        ],
        needs=[*needs.describe(clues)] if needs else [],
        story=[],
        unusual=comparison,
        commands=[
            *evidence.list_steps(
                clues.scene.node,
                begin_ns,
                [(evidence.events[at].node, evidence.events[at].at_ns) for at in losses],
            )
        ],
    )
    story, templates = (
        Story(clues, faults, list_leaders(run, evidence)),
        {each.template for each in comparison.kinds},
    )
    rows_max = max(ROWS_MIN, PAGE_LINES - len([*write_text(found)]))
    return msgspec.structs.replace(found, story=story.list_rows(lines, templates, rows_max))


def write_text(found: Explanation) -> Iterator[str]:
    """Yields the lines that follow the message."""
    kinds = found.unusual.kinds[:KINDS_MAX]
    parts = {
        "": found.witness,
        "Clues": found.clues,
        "What it needs, by experiment": found.needs,
        "In order of time": [_write_row(each, found) for each in found.story],
        found.unusual.title: [
            f"{each.count:,} x {join_items(each.nodes, 3)}: {cut(log_lines.flatten(each.example), TEXT_MAX)}"
            for each in kinds
        ],
        "Look closer": [f"{each.command}  # {each.purpose}" for each in found.commands],
    }
    for title, lines in parts.items():
        if title and lines:
            yield f"{title}:"
        yield from (f"    {each}" for each in lines)


def list_leaders(run: RunData, evidence: Evidence) -> list[tuple[int, str]]:
    """Returns each time at which sunder has seen another node lead."""
    seen = [(o.invoke.time, o.invoke.meta.get("leader")) for o in run.aside]
    with suppress(msgspec.ValidationError):
        seen += msgspec.convert(evidence.environment.get("leaders", ()), list[tuple[Time, str]])
    known = sorted((at_ns, str(node)) for at_ns, node in seen if node in run.history.header.nodes)
    return [next(same) for _, same in groupby(known, lambda each: each[1])]


def list_lines(events: Sequence[Event], logged: Sequence[Line] = ()) -> list[Line]:
    """Returns the log lines of a capture, whose times are exact. If it has none or too many, returns the `logged` ones."""
    lines = [*islice(_read_lines(events), LINES_MAX)]
    chosen = logged if len(lines) in (0, LINES_MAX) else lines
    return [each for each in chosen if each.text and each.text != CONTROL_LINE]


def _find_begin_ns(clues: Clues, faults: Sequence[FaultSpan]) -> int:
    """Returns a time shortly before the mistake: that of the request, of the last input, or of the last fault."""
    scene, events = clues.scene, clues.traffic.events
    asked = clues.wrong if scene is clues.answer else clues.write
    if asked and (scene is clues.answer or scene.losses or scene.output):
        return max(asked.invoke.time, scene.at_ns - BEGIN_NS_MAX)
    if scene.events:
        return events[scene.events[0]].at_ns
    return max((each.requested_ns for each in faults), default=scene.at_ns)


def _read_lines(events: Sequence[Event]) -> Iterator[Line]:
    rests = dict[tuple[str, str], bytes]()
    for each in events:
        if each.kind == "log":
            log = each.node, each.target
            *whole, rests[log] = (rests.get(log, b"")[:LINE_BYTES_MAX] + each.content).split(b"\n", LINES_MAX)
            for line in whole:
                text = COLOR.sub("", line[:LINE_BYTES_MAX].decode(errors="replace"))
                yield Line(each.at_ns, each.node, log_lines.strip_time(each.node, text))


def _compare_with_earlier(clues: Clues, lines: Sequence[Line]) -> Comparison:
    """Without an earlier fault, nothing shows which lines are normal after one. Then only errors count."""
    run, events = clues.run, clues.traffic.events
    found = unusual.compare_with_earlier([*lines, *_list_errors(run)], clues.start_ns, clues.end_ns)
    starts = [each.start_ns for each in run.faults if each.injected and each.start_ns <= clues.end_ns]
    if not starts or any((events[0].at_ns if events else 0) <= each < clues.start_ns for each in starts):
        return found
    return Comparison([each for each in found.kinds if _ERROR_LEVEL.match(log_lines.flatten(each.example))])


def _list_errors(run: RunData) -> Iterator[Line]:
    errors = run.clients.error
    for at in map(int, (run.clients.type * (run.clients.depth == 0)).nonzero()[0][:ERRORS_MAX]):
        if error := errors.names[int(errors.codes[at])]:
            yield Line(int(run.clients.answered_ns[at]), CLIENTS, str(error))


def _shorten(lines: list[str]) -> list[str]:
    half = WITNESS_LINES_MAX // 2
    return [*lines[:half], f"{'':10}…", *lines[1 - half :]] if len(lines) > WITNESS_LINES_MAX else lines


def _write_row(row: Row, found: Explanation) -> str:
    who = " → ".join(each for each in (row.node, row.target) if each)
    remark = f"  ({cut(row.remark, TEXT_MAX)})" if row.remark else ""
    return (
        f"{clock(row.at_ns):>12}  {who:<12}  {shorten(row.text, found.keys, found.values, TEXT_MAX)}{remark}"
    )
