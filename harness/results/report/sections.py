"""The sections of the report that need no script: witnesses, faults, obligations, evidence and setup."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec
import yaml

from sunder.checkers.health.excuses import list_excused
from sunder.checkers.obligations import Obligation, Status
from sunder.checkers.verdict import Anomaly, Verdict, and_more
from sunder.checkers.witness.explanation import EDGE_MEANING, WitnessText, client_name
from sunder.harness.common import yaml_text
from sunder.harness.common.wording import cut, duration, seconds
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line, Logs
from sunder.harness.explain.run import fault_labels, fault_spans
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.results.report.charts import cycle_diagram, witness_diagram
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.widgets import (
    all_printable,
    folded,
    folded_section,
    format_message,
    heading,
    icon,
    more,
    table,
)
from sunder.history.history import Operation
from sunder.history.op import BUILT_IN, NEMESIS, Header
from sunder.history.plural import count

LOGS_NEAR = 100
MEANWHILE_MAX = 40
LOG_TEXT_MAX = 400
FAULTS_SHOWN = 60
TEXT_MAX = 20_000
NOTICE_MAX = 8
EXAMPLES = 3
TRACE_END_LINES = 5
CALLS_BEFORE = 4
"""So many calls are shown before the first wrong answer. Earlier ones are folded."""
OPERATION_MAX = 160
CYCLE = "Each arrow leads to a transaction that must have come later. The arrows form a circle, so no order is possible."


def witnesses(
    run: RunData, shown: Sequence[tuple[Verdict, Anomaly]], advice: Markup
) -> tuple[Markup, Markup]:
    """Returns two sections: the anomalies that affect the verdict, and the others. `advice` follows the first proof."""
    numbered = [(number, v, a) for number, (v, a) in enumerate(shown, 1)]
    judged = [each for each in numbered if each[1].judged]
    witness = measured = Markup()
    if judged:
        number, _, first = judged[0]
        total = len(judged) + sum({v.checker: v.more for _, v, _ in judged}.values())
        proof = el("div", *_prove(number, first, run, advice), class_="inside")
        listed = (
            el("span", f" ({len(judged) - 1:,} are listed)", class_="hint") if total > len(judged) else None
        )
        witness = el(
            "section",
            el("h2", "Witness ", el("span", "what proves it", class_="hint")),
            el("div", proof, class_="anomaly", id=f"a{number}"),
            el("h3", count(total - 1, "other anomaly", "other anomalies"), listed) if judged[1:] else None,
            _fold_anomalies(judged[1:], run),
            id="witness",
        )
    if others := [each for each in numbered if not each[1].judged]:
        lead = "This run was not required to be free of these anomalies, so they do not affect the verdict."
        measured = folded_section("Anomalies that do not count", lead, _fold_anomalies(others, run))
    return witness, measured


def _fold_anomalies(numbered: Sequence[tuple[int, Verdict, Anomaly]], run: RunData) -> Markup:
    """Lists the first anomaly of each kind, so that a frequent kind hides no other one. Folds the rest."""
    examples, rest = list[Markup](), list[Markup]()
    for number, verdict, anomaly in numbered:
        times = next((times for each, times in verdict.by_kind() if each is anomaly), 0)
        kind = f"{verdict.checker} / {anomaly.kind}" + (f" ({times:,})" if times > 1 else "")
        title = el("span", format_message(anomaly.message), class_="message"), el("span", kind, class_="kind")
        proof = el("div", *_prove(number, anomaly, run), class_="inside")
        (examples if times else rest).append(
            el("details", el("summary", *title), proof, class_="anomaly", id=f"a{number}")
        )
    if not examples:
        examples, rest = rest[:EXAMPLES], rest[EXAMPLES:]
    return join(*examples, more(len(rest), *rest))


def _prove(number: int, anomaly: Anomaly, run: RunData, advice: Content = None) -> Iterator[Content]:
    """Yields the witness of an anomaly in words, then the advice, and then the picture."""
    name, operations = f"a{number}", run.witness(anomaly)
    if anomaly.table:
        yield _calls(anomaly.table)
    elif operations:
        yield _operations(run.text(anomaly), operations, number)
    else:
        yield el("p", "This anomaly names no operations of the history.", class_="hint")
    if anomaly.trace:
        yield _trace(anomaly.trace)
    yield advice
    if operations and not anomaly.table:
        teller, cycle = run.text(anomaly), cycle_diagram.draw_cycle(anomaly, run.by_line, name)
        shown = {line: o for line, o in run.by_line.items() if o.process != NEMESIS or o in operations}
        diagrams = (
            witness_diagram.draw_witness(anomaly, shown, run.shown_faults, name, teller.ids, compact=compact)
            for compact in (False, True)
        )
        yield el(
            "div",
            cycle or join(*diagrams),
            class_="scroll",
            tabindex=0,
            role="group",
            aria_label="Picture of the witness",
        )
        yield el("p", CYCLE, class_="hint") if cycle else _legend(anomaly)
        if teller.primaries:
            yield el("p", f"The {teller.primaries}.", class_="hint")
        if anomaly.unproven:
            yield el(
                "p",
                f"Some of these operations may not be needed for the proof: {anomaly.unproven}.",
                class_="hint",
            )
    if operations:
        yield el("a", "Show it on the timeline", href=f"#timeline&anomaly={number}")


def _trace(lines: Sequence[str]) -> Markup:
    """Folds the middle of a stack trace, because some languages name the error first, and others last."""
    head, rest = lines[:TRACE_END_LINES], lines[TRACE_END_LINES:]
    middle, tail = rest[:-TRACE_END_LINES], rest[-TRACE_END_LINES:]
    first, hidden, last = (el("pre", "\n".join(each)) for each in (head, middle, tail))
    return el("div", first, more(len(middle), hidden), last, class_="trace")


def _calls(rows: Sequence[Sequence[str]]) -> Markup:
    """Lists the calls of `Anomaly.table`. A wrong answer begins with the part that differs, in backticks."""
    lines: list[Markup] = []
    for row in rows[1:]:
        part, call, answer, other = (*row, "", "", "", "")[:4]
        expected = join(el("br"), f"{''.join(rows[0][-1:])}: ", format_message(other, "mark"))
        said = el(
            "span",
            "→ ",
            format_message(answer, "mark"),
            None if other == "the same" else expected,
            class_="what",
        )
        lines.append(el("li", el("span", part, class_="hint"), el("span", call, class_="what"), said))
    wrong = next((at for at, line in enumerate(lines) if "<mark>" in line), 0)
    start = max(0, wrong - CALLS_BEFORE)
    earlier, later = (el("ol", *each, class_="story calls") for each in (lines[:start], lines[start:]))
    return join(folded(count(start, "earlier call"), earlier) if start else None, later)


def _legend(anomaly: Anomaly) -> Markup:
    used = {e.name for e in anomaly.edges}
    rows = (el("li", el("b", name), f": {meaning}") for name, meaning in EDGE_MEANING.items() if name in used)
    return el("ul", *rows, class_="meanings")


def _operations(teller: WitnessText, operations: Sequence[Operation], number: int) -> Markup:
    """Lists the operations of the witness. Each entry also says why the proof needs this operation."""
    rows: list[Markup] = []
    for i, o in enumerate(operations, 1):
        took = (
            "never completed" if o.complete is None else f"took {duration(o.complete.time - o.invoke.time)}"
        )
        why = teller.why(o) if o.index in teller.anomaly.witness else ""
        outcome = el("span", cut(f"→ {teller.result(o)}", OPERATION_MAX), class_="outcome")
        when = f"{client_name(o)}, {'requested at ' if o.process == NEMESIS else ''}{seconds(o.invoke.time)}"
        rows.append(
            el(
                "li",
                el("span", i, class_="n"),
                el("span", _request(o, teller), " ", outcome, class_="what"),
                el("span", format_message(why), class_="why"),
                el(
                    "span",
                    f"{when}, {took}",
                    ", ",
                    el("a", f"event {o.index}", href=f"#timeline&anomaly={number}&event={o.index}"),
                    class_="where",
                ),
                id=f"a{number}-{i}",
            )
        )
    return el("ol", *rows, class_="story")


def _request(o: Operation, teller: WitnessText) -> str:
    return cut(fault_labels.label(o) if o.process == NEMESIS else teller.request(o), OPERATION_MAX)


def operation_summary(o: Operation, teller: WitnessText) -> str:
    """Describes an operation in one line: its client, what it asked for, and the answer."""
    return cut(f"{client_name(o)}: {_request(o, teller)} → {teller.result(o)}", OPERATION_MAX)


def outside_logs(run: RunData, anomaly: Anomaly, logs: Logs) -> Markup:
    """Shows the log lines that have no time, and those of the orchestrator during an anomaly."""
    manager = find_world(run.history.header.world).orchestrator
    return join(*_untimed(logs), *_meanwhile(logs, run.witness(anomaly), manager))


def logs_before(lines: Sequence[Line], at_ns: int) -> Markup:
    """Folds the last log lines of all nodes up to a time."""
    end = bisect_right(lines, at_ns + 1_000_000, key=lambda each: each.at_ns)
    near = [
        _log_line(each.at_ns, each.node, log_lines.flatten(each.text)) for each in lines[:end][-LOGS_NEAR:]
    ]
    return folded("The logs at that time", _log_list(near)) if near else Markup()


def _untimed(logs: Logs) -> list[Markup]:
    hint = "these lines have no readable timestamps, so they may not be from the time of the anomaly"
    lines = [_log_line(None, node, text) for node, text in logs.untimed]
    return [heading("Last log lines", hint), _log_list(lines)] if lines else []


def _meanwhile(logs: Logs, operations: Sequence[Operation], orchestrator: str) -> list[Markup]:
    """Shows the events in the cluster, and the operator's messages, between the first and the last operation of a witness.

    Shows only the first MEANWHILE_MAX of them, because the earliest ones are the most useful. Repeated messages
    appear once.
    """
    times = [t for o in operations for t in (o.invoke.time, o.end_ns)]
    shown: dict[tuple[str, str], int] = {}
    for line in logs.between(min(times, default=0), max(times, default=0)):
        if orchestrator and (
            line.node == log_lines.OPERATOR or line.text.startswith(f"{orchestrator.lower()}: ")
        ):
            shown.setdefault((line.node, log_lines.message(line.text)), line.at_ns)
    lines = [_log_line(at_ns, node, text) for (node, text), at_ns in shown.items()][:MEANWHILE_MAX]
    title = heading(f"What {orchestrator} did meanwhile", "repeated messages appear once")
    return [title, _log_list(lines)] if lines else []


def _log_list(lines: Iterable[Markup]) -> Markup:
    return el("ol", *lines, class_="log", tabindex=0, aria_label="Node logs")


def _log_line(at_ns: int | None, node: str, text: str) -> Markup:
    cells = (
        el("span", "" if at_ns is None else f"{at_ns / 1e9:.{6 if at_ns < 10**13 else 3}f}", class_="at"),
        el("span", node, class_="node"),
        el("span", cut(text, LOG_TEXT_MAX)),
    )
    return el("li", *cells)


def faults(
    faults: Sequence[FaultSpan],
    families: Sequence[str],
    left_out: Sequence[Mapping[str, Any]] = (),
    costs: Markup | None = None,
    members: Markup | None = None,
    shown: Sequence[FaultSpan] = (),
) -> Markup:
    """Returns a table of the faults with their evidence, or only of the `shown` ones.

    `left_out` contains planned faults that were not injected.
    `costs` is the table from `costs.cost_table`, and `members` is the chart from `progress.chart`.
    """
    missing = None
    if left_out:
        said = [f"{each['fault']} at {each['at_seconds']:.3f} s" for each in left_out]
        listed = "; ".join(said[:NOTICE_MAX]) + and_more(len(said) - NOTICE_MAX)
        missing = el("p", f"Planned, but the run ended before they were injected: {listed}.", class_="notice")
    if not faults:
        lead = "The run requested no faults."
        if families:
            lead = f"The run should have had faults ({', '.join(families)}), but none was injected."
        return folded_section("Faults", lead, missing, members)
    rows = (
        {
            "Fault": join(swatch(f.family), f.label, el("span", f.mechanism, class_="under hint")),
            **{name: _fault_fact(f, name, *fact) for name, fact in fault_spans.facts(f).items()},
        }
        for f in shown or faults
    )
    lead = (
        f"{sum(f.verified for f in faults):,} of {count(len(faults), 'fault')} verified: a probe saw that the fault took effect. "
        "Hits are the packets, messages, clock readings or writes that the fault affected."
    )
    if faults[0].foreign:
        lead = f"Another tool recorded {count(len(faults), 'fault')}. Its history has no probes, so it does not prove their effect."
    if 0 < len(shown) < len(faults):
        lead += f" The table has {len(shown):,} of them: the first ones, those near anomalies, and the first that were not verified."
    return folded_section(
        "Faults", lead, missing, table(rows, most=FAULTS_SHOWN, row_heads=True), costs, members
    )


def swatch(family: str) -> Markup:
    """Returns a sample of the pattern that charts use for a fault family."""
    pattern = f"url(#pattern-{family})"
    sample = el("rect", x=0.5, y=0.5, width=17, height=11, rx=2, fill=pattern, class_=f"fault {family}")
    return el("svg", sample, class_="picture swatch", viewBox="0 0 18 12", aria_hidden="true")


def _fault_fact(fault: FaultSpan, name: str, value: str, why: str) -> Markup:
    if name != "Verified":
        return join(value, why and el("span", why, class_="under short"))
    tone = "invalid" if fault.error else "valid" if fault.verified else "unknown"
    return join(_state(tone, value), why and el("span", why, class_="under"))


def _state(tone: str, words: str) -> Markup:
    return el("span", icon(tone), el("span", words), class_=f"state tone-{tone}")


TONES = {Status.BROKEN: "invalid", Status.OPEN: "unknown", Status.WAIVED: "measured", Status.MET: "valid"}
"""The icon and the colour for each status of an obligation, the most important first."""


def obligations(found: Sequence[Obligation], *, is_open: bool = False) -> Markup:
    """Shows all that the run had to prove, with the evidence."""
    if not found:
        return Markup()
    lead = "The run had to prove all of this. If an obligation is open (undecided), the verdict is unknown."
    if {Status.BROKEN, Status.OPEN} <= {each.status for each in found}:
        lead = (
            "Undecided obligations are left out, because the failure may have kept the run from testing them."
        )
        found = [each for each in found if each.status is not Status.OPEN]
    rows = (
        {
            "Obligation": el("code", each.name),
            "Status": _state(TONES[each.status], str(each.status)),
            "What must be true": el("span", each.claim, class_="hint"),
            "Evidence": format_message(cut(each.text, LOG_TEXT_MAX)),
            "Covers": el("span", cut(str(each.scope or ""), LOG_TEXT_MAX), class_="hint"),
        }
        for each in sorted(found, key=lambda each: [*TONES].index(each.status))
    )
    return folded_section(
        "Obligations", lead, table(rows, most=FAULTS_SHOWN, row_heads=True), is_open=is_open
    )


def excused(verdicts: Sequence[Verdict]) -> Markup:
    """Shows what the checkers have seen, but do not hold against the database."""
    rows = [
        {
            "Excuse": el("code", each.excuse),
            "Checker": checker,
            "Times": f"{each.count:,}",
            "First time": format_message(cut(each.first, LOG_TEXT_MAX)),
            "Why": el("span", cut(each.reason, LOG_TEXT_MAX), class_="hint"),
        }
        for checker, each in list_excused(verdicts)
    ]
    lead = "A fault can cause these symptoms in a correct database. `sunder docs excuses` says when each excuse ends."
    return folded_section("Excused", format_message(lead), table(rows, row_heads=True)) if rows else Markup()


def evidence(verdicts: Sequence[Verdict]) -> Markup:
    """Shows what each checker has measured."""
    parts = [folded(v.checker, _render_yaml(v.evidence)) for v in verdicts if v.evidence]
    return folded_section("Evidence", "The raw figures of each checker.", *parts) if parts else Markup()


def _render_yaml(value: Mapping[str, Any]) -> Markup:
    """Shows values as YAML, which is easy to read. It has no aliases, because `to_builtins` copies each list and dict."""
    written = yaml.dump(
        all_printable(msgspec.to_builtins(value)),
        Dumper=yaml_text.DUMPER,
        default_flow_style=None,
        sort_keys=False,
        allow_unicode=True,
    )
    return el("pre", cut(written, TEXT_MAX), class_="block")


OF_THE_STORE = ("spares", "creeping_rot", "unrestricted", "planted_bug")


def setup(header: Header, environment: Mapping[str, Any]) -> Markup:
    """Shows the settings of the run, the guarantees of the tested system, and the environment."""
    about = {**msgspec.to_builtins(header), "environment": environment}
    # These settings are for the built-in store, so leave them out unless they are used.
    if header.system != BUILT_IN:
        for part in ("config", "environment"):
            about[part] = {k: v for k, v in about.get(part, {}).items() if v or k not in OF_THE_STORE}
    lead = "The raw settings of the run. `sunder docs commands` explains those that you can change."
    raw = _render_yaml({name: value for name, value in about.items() if value})
    return folded_section("Setup", format_message(lead), raw)
