"""Assembles the report: first the headline, the witness and the next step, then all that explains them."""

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.obligations import Status
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Valid
from sunder.harness.common.wording import cut, duration, join_items
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.core.monitoring.samples import Sample
from sunder.harness.explain import explanation
from sunder.harness.explain.case import list_lines
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.focus import Step
from sunder.harness.explain.life.drawing import draw_siblings
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.judging.result import Result, order_checks
from sunder.harness.results.environment import describe_revision
from sunder.harness.results.report import (
    convergence,
    costs,
    glossary,
    headline,
    member_progress,
    sections,
    timeline,
    why,
    writes,
)
from sunder.harness.results.report.charts import life_diagram
from sunder.harness.results.report.facts import list_details
from sunder.harness.results.report.headline import SUBJECT_MAX
from sunder.harness.results.report.location import locate_page
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.widgets import (
    asset,
    command_box,
    document,
    folded_section,
    format_facts,
    format_message,
    titled_section,
    top_bar,
)
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.plural import count
from sunder.history.values import as_mapping

STYLES = ("base.css", "page.css", "figures.css", "why.css", "life.css")
SCRIPTS = (
    "copy.js",
    "common.js",
    "folds.js",
    "bars.js",
    "data.js",
    "stack.js",
    "panels.js",
    "metrics.js",
    "filters.js",
    "page.js",
)
PLUGINS_MAX = 3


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
    explained, life, found = Markup(), None, None
    if worst and not run.malformed:
        others = [anomaly for verdict, anomaly in shown[1:] if verdict.fails]
        keep(found := explanation.explain(run, worst, lines.lines, evidence, others))
        first = [
            *(("needs", text) for text in found.needs[:1] if found.needs_fault),
            *(("clue", text) for text in found.clues[:2]),
        ]
        advice, life = join(format_facts(first), advice), found.life
        if lines.lines or lines.untimed or evidence.events or found.life:
            near = sections.logs_before(list_lines(evidence.events, lines.lines), found.end_ns)
            explained = why.render(found, near, is_captured=bool(evidence.events))
    witness, measured = sections.witnesses(run, shown, advice if worst else Markup())
    figures = _explain_figures(result, run, is_red=bool(worst))
    parts = {
        "Witness": witness,
        "Life": titled_section(f"Life of {life.key}", "", life_diagram.draw(life)) if life else Markup(),
        "Why": explained,
        **({} if worst else figures),
        "Timeline": timeline.render(run, lines),
        "Summary": join(_summary(result, run, environment, commands[1:]), measured),
        **(figures if worst else {}),
        "Faults": sections.faults(
            run.faults,
            history.header.families,
            () if worst else faults_not_injected(history),
            costs.cost_table(cost) if (cost := costs.read_costs(verdicts)) else None,
            member_progress.chart(result.figures.members) if result.figures.members else None,
            run.shown_faults,
        ),
        **{title: folded_section(title, "", content) for title, content in own if content},
        "Obligations": sections.obligations(result.obligations, is_open=result.verdict is Valid.UNKNOWN),
        "Excused": sections.excused(verdicts),
        "Evidence": sections.evidence(verdicts),
        "Setup": sections.setup(history.header, environment),
    }
    verdict = headline.render(result, run, worst, environment)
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
        timeline.pack_data(run, samples, evidence, found, body),
        styles=STYLES,
        scripts=SCRIPTS,
    )


def _explain_figures(result: Result, run: RunData, *, is_red: bool) -> dict[str, Markup]:
    """Returns a section for each of the three figures that the run has."""
    figures, found = result.figures, dict[str, Markup]()
    if figures.convergence:
        found["Convergence"] = convergence.render(run, figures.convergence, is_open=not is_red)
    if figures.writes:
        found["Writes"] = writes.render_writes(figures.writes, figures.lost)
    if figures.siblings:
        example = draw_siblings(run.history) if result.verdict is Valid.VALID else None
        found["Siblings"] = writes.render_siblings(figures.siblings, figures.unresolved, example)
    return found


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
        "passed": ", ".join(dict.fromkeys(e.checker for e in result.obligations if e.status is Status.MET))
        if result.verdict is Valid.VALID
        else "",
        "options": ", ".join(f"{name}={value}" for name, value in chosen.items() if "." not in name),
    }
    details = [] if run.malformed else list_details(result)
    return folded_section(
        "Summary",
        "",
        format_facts([*about.items(), *(each for each in details if each[0] != "anomaly")]),
        _other_steps(steps),
    )


def _software(environment: Mapping[str, Any]) -> str:
    """Returns the versions of the tested software. Shortens digests of images."""
    versions = "\n".join(
        f"{name} {version}" for name, version in as_mapping(environment.get("software")).items()
    )
    return re.sub("(sha256:.{12}).*", r"\1", versions).replace("\n", ", ")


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
