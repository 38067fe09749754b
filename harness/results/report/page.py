"""Assembles the report: first the headline, the witness and the next step, then all that explains them."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly, Valid
from sunder.harness.common.wording import cut, duration, join_items, plain
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.core.samples import Sample
from sunder.harness.explain import explanation
from sunder.harness.explain.case import list_lines
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.focus import Step
from sunder.harness.explain.life.drawing import draw_siblings
from sunder.harness.explain.life_picture import Life
from sunder.harness.explain.run import client_operations, fault_spans, selection
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.judging.result import Result, order_checks
from sunder.harness.judging.summary import Fact
from sunder.harness.results.environment import describe_revision
from sunder.harness.results.figures import describe_figures
from sunder.harness.results.report import agreement, costs, glossary, progress, sections, why
from sunder.harness.results.report.charts import life_diagram, metrics, nodes
from sunder.harness.results.report.facts import DATA, list_details, list_main
from sunder.harness.results.report.location import locate_page
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.parts import (
    asset,
    command_box,
    document,
    facts,
    folded_section,
    format_message,
    labelled,
    titled_section,
    top_bar,
    verdict_section,
)
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header
from sunder.history.plural import count
from sunder.history.values import as_mapping
from sunder.machine.disk.sabotage import SABOTAGE, explain_sabotage

STYLES = ("base.css", "page.css", "why.css", "life.css")
SCRIPTS = (
    "copy.js",
    "common.js",
    "folds.js",
    "data.js",
    "stack.js",
    "panels.js",
    "metrics.js",
    "filters.js",
    "page.js",
)
MARKS_MAX = 2_000
PLUGINS_MAX = 3
SUBJECT_MAX = 30
HEADLINE_MAX = 280


def render(
    history: History,
    result: Result,
    logs: Mapping[str, log_lines.Text],
    *,
    title: str,
    command: str,
    environment: Mapping[str, Any] | None = None,
    samples: Sequence[Sample] = (),
    steps: Sequence[Step] = (),
    evidence: Evidence | None = None,
    keep: Callable[[explanation.Explanation], None] = lambda found: None,
    folder: Path | None = None,
) -> str:
    """Renders the report as one HTML file that needs no other files. The same input always gives the same file.

    Args:
        logs: The log of each node.
        command: The command that repeats the run.
        samples: The metrics of the nodes.
        steps: Further commands. In a red report, the first one is the next step.
        evidence: What else may explain a red run.
        keep: Gets the explanation of a red run.
        folder: The run's folder, if the report is written into it.
    """
    environment, evidence = environment or {}, evidence or Evidence()
    result = replace(result, history=history)  # a saved result has none
    verdicts = order_checks(result.checks)
    shown = [(v, a) for v in verdicts for a in v.anomalies]
    run = RunData(history, [a for _, a in shown])
    began = environment.get("began_ns")
    lines = log_lines.read(logs, began if isinstance(began, int) else None, run.witness_times_ns)
    own = [pair for v in verdicts for pair in find_checker(v.checker).describe(v).items()]
    worst = shown[0][1] if shown and shown[0][0].fails and result.verdict is Valid.INVALID else None
    commands = [*steps]
    if command and all(each.command != command for each in steps):
        commands.append(Step("Run the same test with the same seed", command))
    advice = _next_step(commands[0], history.header, environment) if commands else Markup()
    explained, life = Markup(), draw_siblings(history) if result.verdict is Valid.VALID else None
    if worst and not run.malformed:
        others = [anomaly for verdict, anomaly in shown[1:] if verdict.fails]
        keep(found := explanation.explain(run, worst, lines.lines, evidence, others))
        first = [
            *(("needs", text) for text in found.needs[:1] if found.needs_fault),
            *(("clue", text) for text in found.clues[:2]),
        ]
        advice, life = join(_list_facts(first), advice), found.life
        if lines.lines or lines.untimed or evidence.events or found.life:
            near = sections.logs_before(list_lines(evidence.events, lines.lines), found.end_ns)
            explained = why.render(found, near, is_captured=bool(evidence.events))
    witness, measured = sections.witnesses(run, shown, advice if worst else Markup())
    parts = {
        "Witness": witness,
        "Life": _life(life, is_red=bool(worst)) if life else Markup(),
        "Why": explained,
        "Timeline": _timeline(run, lines),
        "Summary": join(_summary(result, run, environment, commands[1:]), measured),
        "Faults": sections.faults(
            run.faults,
            history.header.families,
            () if worst else faults_not_injected(history),
            costs.cost_table(cost) if (cost := costs.read_costs(verdicts)) else None,
            join(
                agreement.chart(time) if (time := result.figures.convergence) else None,
                progress.chart(result.figures.members) if result.figures.members else None,
            ),
            run.shown_faults,
        ),
        **{title: folded_section(title, "", content) for title, content in own if content},
        "Obligations": sections.obligations(result.obligations, is_open=result.verdict is Valid.UNKNOWN),
        "Excused": sections.excused(verdicts),
        "Evidence": sections.evidence(verdicts),
        "Setup": sections.setup(history.header, environment),
    }
    verdict = _verdict(result, worst, _name_subject(history.header, environment))
    parts["Terms"] = glossary.render(verdict, advice, *parts.values())
    sections_shown = (name for name, part in parts.items() if f'id="{name.lower()}"' in part)
    made = "Made by sunder. This file is complete: it loads nothing from the network."
    body = join(
        top_bar(result.verdict, title, sections_shown),
        Markup(asset("definitions.svg")),
        el(
            "main",
            verdict,
            *_notices(result, run, environment),
            None if worst else advice,
            *parts.values(),
            el("p", made, class_="foot"),
            **locate_page(folder),
        ),
    )
    return document(
        result.verdict,
        f"{result.verdict.replace('-', ' ')}: {title}",
        body,
        _data(run, samples, evidence),
        styles=STYLES,
        scripts=SCRIPTS,
    )


def _verdict(result: Result, worst: Anomaly | None, subject: str) -> Markup:
    """Says what broke. The witness must fit below it on a phone, so all else is in the summary."""
    checker = result.subject
    headline = result.reason.removeprefix(f"{checker}: ")
    claim, sabotage = "", explain_sabotage(result.history.header.config.get(SABOTAGE))
    headline = headline.removesuffix(f" {sabotage}.")
    if worst:
        checker, headline = worst.checker, _short(worst)
        claims = (each.claim for each in result.obligations if each.name == worst.obligation)
        claim = next(claims, find_checker(checker).claim)
    return verdict_section(
        result.verdict,
        result.verdict.replace("-", " "),
        (checker, subject),
        el("h1", format_message(_capital(headline)) or "No reason was given"),
        el("p", el("b", f"{sabotage}."), class_="notice") if sabotage else None,
        el("p", el("b", "Broken guarantee: "), f"{claim}.") if claim else None,
        facts(data) if (data := describe_figures(result.figures)) else None,
        None if worst else _list_facts(each for each in list_main(result) if each[0] != DATA),
    )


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


def _summary(result: Result, run: RunData, environment: Mapping[str, Any], steps: Sequence[Step]) -> Markup:
    """Says what the run has tested."""
    header = run.history.header
    # Leave out the store's constants, whose names have a dot, and their switch. The seed chooses many of them.
    chosen = {k: v for k, v in as_mapping(header.config.get("options")).items() if k != "draw_constants"}
    operations = count(run.timeline.tally().total, "operation")
    about = {
        "run": f"{header.workload or 'a history'} with {operations} in {duration(run.last_ns)}",
        "world": ": ".join(filter(None, (header.world, find_world(header.world).about_times))),
        "software": _software(environment),
        "options": ", ".join(f"{name}={value}" for name, value in chosen.items() if "." not in name),
    }
    details = [] if run.malformed else list_details(result)
    return folded_section(
        "Summary",
        "",
        _list_facts([*about.items(), *(each for each in details if each[0] != "anomaly")]),
        _other_steps(steps),
    )


def _list_facts(listed: Iterable[Fact]) -> Markup:
    return labelled((label, format_message(text)) for label, text in listed if text)


def _short(anomaly: Anomaly) -> str:
    """Returns the message about an anomaly, but without details that its witness shows anyway."""
    said = re.sub(r" \(events? [^)]*\)", "", anomaly.message)
    if anomaly.trace:
        said = re.sub(r" \(\S+:\d+ in .*\)$", "", said)
    return said if len(said) <= HEADLINE_MAX else f"{said[:HEADLINE_MAX].rsplit(' ', 1)[0]} …"


def _software(environment: Mapping[str, Any]) -> str:
    """Returns the versions of the tested software. Shortens digests of images."""
    versions = "\n".join(
        f"{name} {version}" for name, version in as_mapping(environment.get("software")).items()
    )
    return re.sub("(sha256:.{12}).*", r"\1", versions).replace("\n", ", ")


def _capital(text: str) -> str:
    """Capitalises the first word of a text, unless it is a name such as n1."""
    first, space, rest = text.partition(" ")
    return f"{first.capitalize()}{space}{rest}" if first.isalpha() and first.islower() else text


def _next_step(step: Step, header: Header, environment: Mapping[str, Any]) -> Markup:
    """Shows a command, and says what it needs."""
    command = step.command
    notes = ["fill in VALUE first"] if "=VALUE" in command else []
    if command.count("=VALUE") == 1 and "release=VALUE" in command and (software := _software(environment)):
        notes = [f"VALUE is your folder with the programs of {cut(software.split()[-1], SUBJECT_MAX)}"]
    if project := as_mapping(environment.get("project")):
        commit = describe_revision(str(project.get("commit") or ""))
        notes.append(
            f"in your checkout of {header.system}, which has {project.get('file')}"
            + (f", at commit {commit}" if commit else "")
        )
    loaded = f"{project.get('file')} {' '.join(re.findall('--(?:plugin|client) .*', command))}"
    if absent := [
        cut(name, SUBJECT_MAX) for name in as_mapping(environment.get("plugins")) if name not in loaded
    ]:
        notes.append(f"add --plugin with your copy of {join_items(absent, PLUGINS_MAX)}")
    if environment and (about := find_world(header.world).about_repeats):
        notes.append(about)
    purpose = el("p", el("b", "Next: "), step.purpose, f" ({'; '.join(notes)})" if notes else None)
    return el("div", purpose, command_box(command), id="next")


def _other_steps(steps: Sequence[Step]) -> Markup:
    if not steps:
        return Markup()
    rows = (el("div", el("dt", s.purpose), el("dd", command_box(s.command, s.purpose))) for s in steps)
    return el(
        "details",
        el("summary", "Other commands for this run"),
        el("dl", *rows),
        class_="next-steps",
    )


def _notices(result: Result, run: RunData, environment: Mapping[str, Any]) -> list[Markup]:
    """Returns warnings about problems that make the verdict less reliable."""
    said: list[str] = []
    if environment.get("interrupted"):
        said.append(
            "This run was interrupted. The report covers what was recorded until then. There was no recovery time, and there "
            "were no final reads."
        )
    if run.history.torn:
        said.append(f"The last line of the history is incomplete: {run.history.torn}")
    if run.malformed:
        said.append(f"The report shows no operations, because the history is malformed: {run.malformed}")
    if not len(run.history):
        said.append("The history is empty: no client sent a request.")
    notices = [el("p", format_message(text), class_="notice") for text in said]
    if "\n" in result.error:  # the headline leaves out errors with several lines
        summary = el("summary", "The harness failed. Show the traceback")
        notices.append(el("details", summary, el("pre", result.error, class_="block"), class_="notice error"))
    return notices


def _life(life: Life, *, is_red: bool) -> Markup:
    lead = "The reply with the most siblings, and the last write that replaced some of them, if any did."
    return titled_section(f"Life of {life.key}", "" if is_red else lead, life_diagram.draw(life))


def _timeline(run: RunData, logs: log_lines.Logs) -> Markup:
    if not len(run.clients) and not run.aside:
        return titled_section("Timeline", "There are no operations to show.")
    lead = (
        "Grey bands show when faults were active. "
        "Drag to zoom in, double-click to zoom out. Click an operation or a fault for its details. "
        "The address of this page keeps the view and the selection, so that you can share them."
    )
    if run.history.phases:
        lead += " Clients with names such as “late-1” work after the last heal, and “reader” makes the final reads."
    if run.selected is not None:
        lead += (
            " This run is long, so single operations are shown only around anomalies and on their keys. "
            "Click a row of the anomaly to go there."
            if len(run.selected.rows)
            else " This run is long, so the charts show no single operations."
        )
    no_script = "These charts need JavaScript. The rest of the page works without it."
    return titled_section(
        "Timeline",
        lead,
        el("div", class_="stack", data_stack="run"),
        el("noscript", el("p", no_script, class_="notice")),
        sections.outside_logs(run, run.anomalies[0], logs) if run.anomalies else None,
    )


def _data(run: RunData, samples: Sequence[Sample], evidence: Evidence) -> dict[str, Any]:
    """Returns the data of all charts. Times are in microseconds."""
    keys = [None if (key := run.key(a)) is None else plain(key, 80) for a in run.anomalies]
    windows = [run.view(a) for a in run.anomalies]
    rows = run.clients if run.selected is None else run.clients.take(run.selected.rows)
    operations = client_operations.pack_operations(rows, is_part=run.selected is not None)
    drawn = {o.complete.index for o in run.aside if o.complete is not None}
    drawn.update(line for fault in run.faults for line in fault.foreign)
    marks = [
        [e.time // 1_000, f"{e.f} {plain(e.value, 60)}" if e.value is not None else e.f]
        for e in run.history.harness_events
        if e.process == NEMESIS and e.type == "info" and e.f != "phase" and e.index not in drawn
    ]
    return {
        **operations,
        "span": run.span_us,
        "nodes": run.history.header.nodes,
        "phases": run.phases,
        "coarse": _coarse(run),
        "faults": _drawn_faults(run),
        "injected": sum(f.injected for f in run.faults),
        "verified": sum(f.verified for f in run.faults),
        "marks": marks[:MARKS_MAX],
        "leaders": [(ns // 1_000, node) for ns, node in explanation.list_leaders(run, evidence)[:MARKS_MAX]],
        "charts": nodes.charts(run.history, run.timeline, samples),
        "metrics": metrics.charts(samples),
        "anomalies": [
            {
                "key": key,
                "window": [start_ns // 1_000, end_ns // 1_000],
                "operations": [
                    {
                        "number": i,
                        "line": o.index,
                        "at": o.invoke.time // 1_000,
                        "to": o.end_ns // 1_000,
                        "text": sections.operation_summary(o, run.text(a)),
                    }
                    for i, o in enumerate(run.witness(a), 1)
                ],
            }
            for a, key, (start_ns, end_ns) in zip(run.anomalies, keys, windows, strict=True)
        ],
    }


def _coarse(run: RunData) -> dict[str, Any] | None:
    """Returns the counts of a long run in each bin of its timeline, and the stretches in which no operation is left out."""
    if run.selected is None:
        return None
    timeline = run.timeline
    tallies = [timeline.tally(bins=[at]) for at in timeline.bins]
    return {
        "from": timeline.bins.start * timeline.width_ns // 1_000,
        "width": timeline.width_ns // 1_000,
        "counts": [[getattr(each, outcome) for each in tallies] for outcome in ("ok", "fail", "info")],
        "stretches": [(first // 1_000, last // 1_000) for first, last in run.selected.stretches_ns],
    }


def _drawn_faults(run: RunData) -> list[dict[str, Any]]:
    shown = {id(f) for f in run.shown_faults}
    others = [f for f in run.faults if f.injected and id(f) not in shown]
    merged = selection.merge_faults(others, run.witness_times_ns)
    return [
        {
            "family": f.family,
            "label": f.label,
            "requested": f.requested_ns // 1_000,
            "from": f.start_ns // 1_000,
            "seen": None if f.verified_ns is None else f.verified_ns // 1_000,
            "to": None if f.healed_ns is None else f.healed_ns // 1_000,
            "earlier": {node: at_ns // 1_000 for node, at_ns in f.earlier_ns.items()},
            "verified": f.verified,
            "instant": f.instant,
            "merged": id(f) not in shown,
            "description": fault_spans.evidence_text(f)
            if id(f) in shown
            else "The history has each of them.",
            "effects": f.effects,
        }
        for f in sorted([*run.shown_faults, *merged], key=lambda f: f.requested_ns)
        if f.injected
    ]
