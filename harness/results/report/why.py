"""Draws an explanation as the section "Why" of a report."""

from collections.abc import Sequence

from sunder.harness.common.wording import clock, cut, join_items
from sunder.harness.core.logs import log_lines
from sunder.harness.explain import unusual
from sunder.harness.explain.conversations import match_words
from sunder.harness.explain.explanation import KINDS_MAX, Explanation
from sunder.harness.explain.story import Row
from sunder.harness.explain.unusual import CLIENTS, Comparison
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.widgets import (
    command_box,
    folded_list,
    folded_section,
    format_message,
    heading,
)
from sunder.history.plural import count

LIFELINES_MAX, TEXT_MAX, LIFELINE_WIDTH = 12, 400, 36

CAPTURED = (
    "Time runs down, in seconds. Contents are decoded without a schema: `{1:5}` is field 1 of Protocol Buffers, and "
    "`<0a>` are other bytes. The keys and values of the witness are marked."
)
UNCAPTURED = (
    "Time runs down, in seconds. Log lines have the times of their nodes' clocks. Runs in lockstep and in the simulator "
    "also show messages and syncs here."
)
NO_REPLAY = "`sunder explain` replays the run, and shows the stack at that moment."
UNTESTED = "No experiment has run yet. `sunder explain` runs some, and adds their results here."


def render(found: Explanation, logs: Markup, *, is_captured: bool) -> Markup:
    """Returns the section as HTML. `logs` is inserted after the diagram. It is folded if the life of a key tells the story."""
    needs = _list_facts(found.needs) or el("p", format_message(UNTESTED), class_="hint")
    return folded_section(
        "Why",
        "",
        join(heading("Clues", "(facts that no experiment has tested)"), _list_facts(found.clues))
        if found.clues
        else None,
        *(el("p", format_message(each), class_="hint") for each in found.lacks),
        _show_stacks(found),
        join(
            heading("What it needs", "(the faults and settings without which the failure disappears)"), needs
        )
        if is_captured
        else None,
        _tell(found, CAPTURED if is_captured else UNCAPTURED) if found.story else None,
        logs,
        _list_unusual(found.unusual) if found.unusual.kinds else None,
        heading("Look closer", "") if found.commands else None,
        *(join(el("p", each.purpose), command_box(each.command, each.purpose)) for each in found.commands),
        is_open=not found.life or bool(found.story and found.clues),
    )


def _list_unusual(comparison: Comparison) -> Markup:
    """Lists the log lines and errors with their counts."""
    hint = "not seen before the round in which the anomaly began"
    if comparison.green_runs:
        hint = f"compared with {count(comparison.green_runs, 'green run')} of the campaign"
    rows = [
        el(
            "li",
            el("b", f"{each.count:,}\N{MULTIPLICATION SIGN}"),
            el("span", join_items(each.nodes, 3)),
            el("code", cut(log_lines.flatten(each.example), TEXT_MAX)),
        )
        for each in comparison.kinds[: unusual.KINDS_MAX]
    ]
    return join(heading(comparison.title, f"({hint})"), folded_list(rows, KINDS_MAX, "counted"))


def _show_stacks(found: Explanation) -> Markup | None:
    if not (stacks := found.stacks):
        return found.moment and el("p", format_message(NO_REPLAY), class_="hint")
    if not (stacks.frames or stacks.library or stacks.groups):
        return el("p", format_message(f"{stacks.title}: {cut(stacks.lacks, TEXT_MAX)}"), class_="hint")
    text = el("pre", "\n".join(stacks.write_lines()))
    return join(heading(stacks.title, "(each function before its caller)"), el("div", text, class_="trace"))


def _list_facts(facts: Sequence[str]) -> Markup:
    return (
        el("ul", *(el("li", format_message(each)) for each in facts), class_="facts") if facts else Markup()
    )


def _tell(found: Explanation, legend: str) -> Markup:
    names = {name for row in found.story for name in (row.node, row.target)} - {"", CLIENTS}
    lifelines = {
        name: LIFELINE_WIDTH * i + LIFELINE_WIDTH // 2
        for i, name in enumerate([CLIENTS, *sorted(names)][:LIFELINES_MAX])
    }
    titles = (el("text", name[-7:], x=x, y=15) for name, x in lifelines.items())
    head = el(
        "div", el("time"), el("svg", *titles, width=LIFELINE_WIDTH * len(lifelines)), class_="step head"
    )
    drawn = (_draw_row(row, lifelines, _mark(row.text, found)) for row in found.story)
    hint = el("p", format_message(legend), class_="hint")
    return join(heading("In order of time", ""), hint, el("div", head, *drawn, class_="sequence"))


def _draw_row(row: Row, lifelines: dict[str, int], text: list[Content]) -> Markup:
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
    who = " → ".join(cut(each, 40) for each in (row.node, row.target) if each)
    return el(
        "div",
        el("time", clock(row.at_ns).removesuffix(" s")),
        el("svg", path and el("path", d=path), width=LIFELINE_WIDTH * len(lifelines), aria_hidden="true"),
        el("span", el("b", who), " ", *text, " ", row.remark and el("i", cut(row.remark, TEXT_MAX))),
        class_=f"step is-{row.kind}"
        + (" is-lost" if row.is_lost else "")
        + (" is-decisive" if row.is_decisive else ""),
    )


def _mark(text: str, found: Explanation) -> list[Content]:
    """Highlights the witness's keys and values in a text. Skips a text without a key, because a number may match by chance."""
    parts = (
        match_words([*found.keys, *found.values]).split(text)
        if match_words(found.keys).search(text)
        else [text]
    )
    return [el("mark", part) if i % 2 else part for i, part in enumerate(parts)]
