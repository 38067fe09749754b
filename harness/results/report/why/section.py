"""Draws the section: the lines that only a red run has, and a sequence diagram for each kind of anomaly."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice

from sunder.checkers.verdict import Anomaly
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line, Logs
from sunder.harness.results import unusual
from sunder.harness.results.next_steps import Step
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.parts import command_box, format_message, heading, more, titled_section
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why.sequence import Row, Story, find_period
from sunder.harness.results.unusual import CLIENTS, Comparison
from sunder.harness.results.wording import count, cut, join_items, seconds
from sunder.history.alarms import CONTROL_LINE
from sunder.history.capture import Event

DIAGRAMS_MAX, KINDS_SHOWN, LIFELINES_MAX, ERRORS_MAX, LINES_MAX = 3, 6, 12, 100_000, 200_000
TEXT_MAX, LINE_BYTES_MAX, LIFELINE_WIDTH = 400, 16_384, 36
PAUSE_NS = 1_000_000_000
"""If a capture begins this much after a period, it has lost its oldest events."""
NOUNS = {
    "note": "process event",
    "heal": "ended fault",
    "late": "message",
    "unusual": "log line",
    "log": "log line",
    "disk": "disk event",
    "operation": "client event",
}

CAPTURED = (
    "Time runs down, in seconds. An arrow stands where its message was sent. Contents are decoded without a schema: "
    "`{1:5}` is field 1 of Protocol Buffers, and `<0a>` are other bytes. The keys and values of the witness are marked. "
    "Events far from the witness and its faults are left out, unless they carry its values."
)
UNCAPTURED = (
    "Time runs down, in seconds. Runs in lockstep and in the simulator also show messages and syncs here."
)
ESTIMATED = " Log lines have the times of their nodes' clocks, which a fault may have changed."
NO_BASELINE = "Log lines and errors of this round (no earlier fault shows which of them are normal)"

_ERROR_LEVEL = re.compile(r"(?i).{0,20}\b(err|error|fatal|panic|crit|critical|severe)\b")


@dataclass(frozen=True)
class Clues:
    """What a run folder has beside the history and the logs."""

    events: Sequence[Event] = ()
    comparison: Comparison | None = None
    """The comparison with the green runs of a campaign."""
    list_steps: Callable[[str, int], Sequence[Step]] = lambda node, at_ns: ()
    """Returns the commands that look closer at a node and a time."""


def render(run: RunData, anomalies: Sequence[Anomaly], logs: Logs, clues: Clues) -> Markup:
    """`anomalies` are those that count, the worst first. Returns nothing if the history is all that there is."""
    if not (anomalies and (logs.lines or logs.untimed or clues.events)):
        return Markup()
    lines = [*islice(_read_lines(clues.events), LINES_MAX)]
    if len(lines) in (0, LINES_MAX):
        lines = logs.lines
    lines = [each for each in lines if each.text and each.text != CONTROL_LINE]
    start_ns, end_ns = find_period(run, anomalies[0])
    comparison = clues.comparison or unusual.compare_with_earlier(
        [*lines, *_list_errors(run)], start_ns, end_ns
    )
    kinds, listed = comparison.kinds, list_unusual(comparison, KINDS_SHOWN)
    known_ns = clues.events[0].at_ns if clues.events else 0
    starts = [f.start_ns for f in run.faults if f.injected and f.start_ns <= end_ns]
    if not comparison.green_runs and starts and not any(known_ns <= each < start_ns for each in starts):
        listed = el("details", el("summary", NO_BASELINE), listed, class_="more") if kinds else None
        kinds = [each for each in kinds if _ERROR_LEVEL.match(log_lines.flatten(each.example))]
    templates, diagrams = {each.template for each in kinds}, list[Markup]()
    for kind in [*dict.fromkeys(each.kind for each in anomalies)][:DIAGRAMS_MAX]:
        story = Story(run, anomaly := next(each for each in anomalies if each.kind == kind))
        title = el("summary", format_message(cut(anomaly.message, TEXT_MAX)))
        drawn = _draw(story, story.list_rows(clues.events, lines, templates))
        diagrams.append(el("details", title, drawn, class_="sequence", open=not diagrams))
    legend = CAPTURED if clues.events else UNCAPTURED + ESTIMATED * logs.aligned
    if clues.events and clues.events[0].at_ns > start_ns + PAUSE_NS:
        legend += f" The capture begins only at {seconds(clues.events[0].at_ns)}."
    steps = clues.list_steps(*_choose_dump(run, anomalies[0]))
    return titled_section(
        "Why",
        "What the nodes did around the anomaly.",
        listed,
        heading("In order of time", ""),
        el("p", format_message(legend), class_="hint"),
        *diagrams,
        *(join(el("p", each.purpose), command_box(each.command, each.purpose)) for each in steps),
    )


def list_unusual(comparison: Comparison, shown: int) -> Markup:
    """Lists the log lines and errors with their counts, for a report or for the page of a campaign."""
    title, hint = "New log lines and errors", "not seen before the round in which the anomaly began"
    if comparison.green_runs:
        title, hint = (
            "Only in red runs",
            f"compared with {count(comparison.green_runs, 'green run')} of the campaign",
        )
    rows = [
        el(
            "li",
            el("b", f"{each.count:,}\N{MULTIPLICATION SIGN}"),
            el("span", join_items(each.nodes, 3)),
            el("code", cut(log_lines.flatten(each.example), TEXT_MAX)),
        )
        for each in comparison.kinds[: unusual.KINDS_MAX]
    ]
    return join(
        heading(title, f"({hint})"),
        el("ul", *rows[:shown], class_="counted") if rows else el("p", "No such log line or error."),
        more(len(rows[shown:]), el("ul", *rows[shown:], class_="counted")),
    )


def _choose_dump(run: RunData, anomaly: Anomaly) -> tuple[str, int]:
    """Returns a node and a time for a core dump: the first answer in the proof, from the accused node if there is one."""
    nodes = run.history.header.nodes
    accused = [each for each in nodes if each == anomaly.key] or nodes
    if first := next((o for o in run.proof(anomaly) if o.node in accused and o.type == "ok"), None):
        return str(first.node), first.end_ns
    return next(iter(accused), ""), max(find_period(run, anomaly)[0], 1_000)


def _read_lines(events: Sequence[Event]) -> Iterator[Line]:
    """Yields the log lines of a capture. Their times are exact, whatever the clocks of the nodes show."""
    rests = dict[tuple[str, str], bytes]()
    for each in events:
        if each.kind == "log":
            log = each.node, each.target
            *whole, rests[log] = (rests.get(log, b"")[:LINE_BYTES_MAX] + each.content).split(b"\n", LINES_MAX)
            for line in whole:
                text = line[:LINE_BYTES_MAX].decode(errors="replace")
                yield Line(each.at_ns, each.node, log_lines.strip_time(each.node, text))


def _list_errors(run: RunData) -> Iterator[Line]:
    errors = run.clients.error
    for at in map(int, (run.clients.type * (run.clients.depth == 0)).nonzero()[0][:ERRORS_MAX]):
        if error := errors.names[int(errors.codes[at])]:
            yield Line(int(run.clients.answered_ns[at]), CLIENTS, str(error))


def _draw(story: Story, rows: Sequence[Row]) -> Markup:
    names = {name for row in rows for name in (row.node, row.target)} - {"", CLIENTS}
    lifelines = {
        name: LIFELINE_WIDTH * i + LIFELINE_WIDTH // 2
        for i, name in enumerate([CLIENTS, *sorted(names)][:LIFELINES_MAX])
    }
    titles = (el("text", name[-7:], x=x, y=15) for name, x in lifelines.items())
    parts = [
        el("div", el("time"), el("svg", *titles, width=LIFELINE_WIDTH * len(lifelines)), class_="step head")
    ]
    for is_open, group in groupby(rows, lambda row: row.is_open):
        own = [*group]
        drawn = [_draw_row(story, row, lifelines) for row in own]
        if is_open:
            parts += drawn
            continue
        kinds = Counter(NOUNS.get(row.kind, row.kind) for row in own)
        title = ", ".join(count(number, noun) for noun, number in kinds.most_common())
        parts.append(el("details", el("summary", title), *drawn))
    return el("div", *parts)


def _draw_row(story: Story, row: Row, lifelines: dict[str, int]) -> Markup:
    here, there, path = lifelines.get(row.node), lifelines.get(row.target), None
    if here and there and here != there:
        back = 6 if there < here else -6
        tip = (
            f"H{there + 2 * back}m-4-4l8 8m0-8l-8 8"
            if row.is_lost
            else f"H{there}m{back}-4l{-back} 4l{back} 4"
        )
        path = f"M{here} 11{tip}"
    elif here:
        path = f"M{here - 4} 7h8v8h-8z" if row.kind == "disk" else f"M{here} 7l4 4l-4 4l-4-4z"
    target = "another port of its own" if row.node and row.target == row.node else row.target
    who = " → ".join(cut(each, 40) for each in (row.node, target) if each)
    return el(
        "div",
        el("time", f"{row.at_ns / 1e9:.6f}"),
        el("svg", path and el("path", d=path), width=LIFELINE_WIDTH * len(lifelines), aria_hidden="true"),
        el(
            "span",
            el("b", who),
            " ",
            *_mark(story, row.text),
            " ",
            row.remark and el("i", cut(row.remark, TEXT_MAX)),
        ),
        class_=f"step is-{row.kind}" + (" is-lost" if row.is_lost else ""),
        title=cut(row.text, 3 * TEXT_MAX) if row.is_open and len(row.text) > TEXT_MAX else None,
    )


def _mark(story: Story, text: str) -> list[Content]:
    """Shortens a text, but keeps the witness's value in it. Values are marked only beside a key, because numbers are common."""
    if (found := story.key.search(text)) is None:
        return [cut(text, TEXT_MAX)]
    value = next(
        (each for each in story.words.finditer(text, found.end()) if not story.key.match(each[0])), found
    )
    if value.start() > TEXT_MAX * 3 // 4:
        text = f"{text[: TEXT_MAX // 4]} … {text[value.start() - TEXT_MAX // 4 :]}"
    return [
        el("mark", part) if i % 2 else part for i, part in enumerate(story.words.split(cut(text, TEXT_MAX)))
    ]
