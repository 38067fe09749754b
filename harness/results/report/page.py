"""Assembles the report: first the headline, the command and the witness, then all that explains them."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from sunder.checkers.health.faults import faults_not_injected
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.harness.config.registry import find_world
from sunder.harness.core.logs import log_lines
from sunder.harness.core.samples import Sample
from sunder.harness.judging.result import Result, order_checks
from sunder.harness.results import coverage, tally
from sunder.harness.results.file_system import describe_file_system
from sunder.harness.results.next_steps import Step
from sunder.harness.results.report import agreement, client_operations, costs, progress, sections, selection
from sunder.harness.results.report.charts import fault_spans, metrics, nodes
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.parts import (
    asset,
    command_box,
    document,
    facts,
    format_message,
    icon,
    titled_section,
)
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why import section as why
from sunder.harness.results.wording import count, cut, duration, join_items, mapping, plain, seconds
from sunder.history.history import History, Operation
from sunder.history.op import NEMESIS, PROBE, Header

STYLES = ("base.css", "page.css", "why.css")
SCRIPTS = ("copy.js", "common.js", "data.js", "stack.js", "panels.js", "metrics.js", "page.js")
MARKS_MAX = 2_000
FAULTS_MAX = PLUGINS_MAX = 3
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
    clues: why.Clues | None = None,
) -> str:
    """Renders the report as one HTML file that needs no other files. The same input always gives the same file.

    Args:
        logs: The log of each node.
        command: The command that repeats the run.
        samples: The metrics of the nodes.
        steps: Commands that the reader may want to run next.
        clues: What else may explain a red run.
    """
    environment = environment or {}
    verdicts = order_checks(result.checks)
    shown = [(v, a) for v in verdicts for a in v.anomalies]
    run = RunData(history, [a for _, a in shown])
    began = environment.get("began_ns")
    lines = log_lines.read(logs, began if isinstance(began, int) else None, run.witness_times_ns)
    own = [pair for v in verdicts for pair in find_checker(v.checker).describe(v).items()]
    worst = shown[0] if shown and shown[0][0].fails and result.verdict is Valid.INVALID else None
    witness, measured = sections.witnesses(run, shown, _when(run, worst[1]) if worst else "")
    parts = {
        "Witness": witness,
        "Summary": join(_summary(result, run, environment, steps), measured),
        "Why": why.render(run, [a for v, a in shown if v.fails], lines, clues or why.Clues()),
        "Timeline": _timeline(run, [a for _, a in shown], lines),
        "Faults": sections.faults(
            run.faults,
            history.header.families,
            faults_not_injected(history),
            costs.cost_table(cost) if (cost := costs.read_costs(verdicts)) else None,
            join(
                agreement.chart(time) if (time := tally.read_agreement(verdicts)) else None,
                progress.chart(members) if (members := tally.read_progress(verdicts)) else None,
            ),
            run.shown_faults,
        ),
        **{title: titled_section(title, "", content) for title, content in own if content},
        "Obligations": sections.obligations(result.obligations),
        "Checkers": sections.checkers(verdicts, result.obligations),
        "Setup": sections.setup(history.header, environment),
    }
    links = (
        el("a", name, href=f"#{name.lower()}")
        for name, part in parts.items()
        if f'id="{name.lower()}"' in part
    )
    brand = el("a", icon(result.verdict), "sunder", class_=f"brand tone-{result.verdict}", href="#verdict")
    made = "Made by sunder. This file is complete: it loads nothing from the network."
    body = join(
        el(
            "header",
            brand,
            el("span", title, class_="run"),
            el("nav", *links, aria_label="Sections"),
            class_="bar-top",
        ),
        Markup(asset("definitions.svg")),
        el(
            "main",
            _verdict(
                result,
                worst,
                _name_subject(history.header, environment),
                _repeat(command, history.header, environment, steps),
            ),
            *parts.values(),
            el("p", made, class_="foot"),
        ),
    )
    return document(
        result.verdict,
        f"{result.verdict.replace('-', ' ')}: {title}",
        body,
        _data(run, [a for _, a in shown], samples),
        styles=STYLES,
        scripts=SCRIPTS,
    )


def _verdict(result: Result, worst: tuple[Verdict, Anomaly] | None, subject: str, command: Markup) -> Markup:
    """Says what broke and how to repeat it. The witness must fit below it on a phone, so all else is in the summary."""
    headline = result.message.removeprefix(f"{result.verdict}: ")
    names = [*(v.checker for v in result.checks), *(each.name for each in result.obligations)]
    checker = next((name for name in names if headline.startswith(f"{name}: ")), "")
    headline = headline.removeprefix(f"{checker}: ")
    claim = ""
    if worst:
        checker, headline = worst[0].checker, _short(worst[1])
        claims = (each.claim for each in result.obligations if each.name == worst[1].obligation)
        claim = next(claims, find_checker(checker).claim)
    by = join(*(el("span", each, class_="by") for each in (checker, subject) if each))
    return el(
        "section",
        el("div", icon(result.verdict), result.verdict.replace("-", " "), by, class_="word"),
        el("h1", format_message(_capital(headline)) or "No reason was given"),
        el("p", el("b", "Broken guarantee: "), f"{claim}.") if claim else None,
        command,
        id="verdict",
        class_=f"verdict tone-{result.verdict}",
    )


def _name_subject(header: Header, environment: Mapping[str, Any]) -> str:
    """Says what was tested, as in `etcd-3.5.2, simulated time`."""
    software = mapping(environment.get("software"))
    release = next((str(version) for name, version in software.items() if header.system in name), "")
    release = re.sub(r"^\d+:|^sha256:.*", "", release)  # Debian's epoch, or the digest of an image
    name = release if release.startswith(header.system) else f"{header.system} {release}".strip()
    notes = ["planted bug"] if header.config.get("planted_bug") else []
    if find_world(header.world).deterministic:
        notes.append("simulated time")
    return ", ".join([cut(name, SUBJECT_MAX), *notes]) if environment else ""


def _summary(result: Result, run: RunData, environment: Mapping[str, Any], steps: Sequence[Step]) -> Markup:
    """Says what the run has tested, and what it leaves open."""
    header, verdicts = run.history.header, order_checks(result.checks)
    # Leave out the store's constants, whose names have a dot. The seed chooses many of them.
    chosen = mapping(header.config.get("options"))
    options = ", ".join(f"{name}={value}" for name, value in chosen.items() if "." not in name)
    counted = tally.make_tally(result.checks)
    about: dict[str, Content] = {
        "writes": tally.describe_writes(counted) or None,
        "siblings": tally.describe_siblings(counted) or None,
        "replicas agreed": agreement.in_words(time) if (time := tally.read_agreement(verdicts)) else None,
        "workload": header.workload or "—",
        "system": header.system,
        "options": options or None,
        "software": _software(environment) or None,
        "world": ": ".join(filter(None, (header.world, find_world(header.world).about_times))),
        "seed": result.seed,
        "nodes": _nodes(header),
        "duration": duration(run.last_ns) if len(run.history) else "—",
        "operations": f"{run.timeline.tally().total:,}"
        + (", with sunder's own reads" if "final" in run.history.phases else ""),
        "faults": _faults(run),
        "disk": describe_file_system(run.history, result.verdict) or None,
        "tested": coverage.in_words(run.history, result.obligations, result.checks),
        "controls": coverage.describe_controls(run.history),
        "down": costs.in_words(cost) if (cost := costs.read_costs(result.checks)) else None,
        "planted bug": header.config.get("planted_bug"),
    }
    return titled_section(
        "Summary",
        "",
        *_notices(result, run, environment),
        *(el("p", _capital(f"{v.evidence['summary']}.")) for v in verdicts if "summary" in v.evidence),
        *(
            el("p", el("b", f"{word.capitalize()}: "), format_message(f"{text}."))
            for word, text in coverage.list_unproved(result.obligations, verdicts, result.message)
        ),
        facts(about),
        _next_steps(steps),
    )


def _when(run: RunData, anomaly: Anomaly) -> str:
    """Says when an anomaly began, when it became visible, and which faults were active in between. Returns "" if no client took part."""
    proof = {o.index: o for o in run.proof(anomaly)}
    asked = [o for o in proof.values() if o.process not in (NEMESIS, PROBE)]
    if not asked or run.last_ns < 1_000_000:  # some tools record no times
        return ""
    missed = [e for e in anomaly.edges if e.name == "missed" and {e.source, e.destination} <= proof.keys()]
    if missed:
        edge = max(missed, key=lambda e: e.destination)
        put, last = proof[edge.source], proof[edge.destination]
        when = f"written at {seconds(put.invoke.time)}; missing at "
    else:
        last = max(proof.values(), key=_seen_ns)
        began = f"the proof begins at {seconds(asked[0].invoke.time)}; the contradiction became visible at "
        when = began if len(proof) > 1 else ""
    after = ", after recovery" if last.index >= run.healed else ""
    faults = [f.label for f in fault_spans.during(run.faults, [*proof.values()], run.healed)]
    during = (
        f". Faults during that time: {join_items(faults, FAULTS_MAX)}" if faults else ". No fault was active"
    )
    ended = [
        (f.healed_ns, f.label)
        for f in run.faults
        if f.injected and f.healed_ns and f.healed_ns <= asked[0].invoke.time
    ]
    if ended and not faults:
        during += f"; the last one had ended at {seconds(max(ended)[0])}: {max(ended)[1]}"
    # An earlier fault may be the cause, and another tool may not have recorded its faults.
    if all(o.index >= run.healed for o in proof.values()) or not (run.faults or run.history.phases):
        during = ""
    return f"{when}{seconds(_seen_ns(last))}{after}{during}"


def _seen_ns(o: Operation) -> int:
    """Returns the time at which an operation showed its result. For an operation without a result, this is its start."""
    return o.invoke.time if o.type == "info" else o.end_ns


def _short(anomaly: Anomaly) -> str:
    """Returns the message about an anomaly, but without details that its witness shows anyway."""
    said = re.sub(r" \(events? [^)]*\)", "", anomaly.message)
    if anomaly.trace:
        said = re.sub(r" \(\S+:\d+ in .*\)$", "", said)
    return said if len(said) <= HEADLINE_MAX else f"{said[:HEADLINE_MAX].rsplit(' ', 1)[0]} …"


def _faults(run: RunData) -> str:
    """Says how many faults took effect. For faults that another tool recorded, this is unknown, so says only how many
    there were.
    """
    if not run.faults or run.faults[0].foreign:
        return f"{len(run.faults):,}" if run.faults else "none"
    seen = Counter(
        "took effect" if f.verified else "had no effect" if f.error or f.doubt else "not verified"
        for f in run.faults
    )
    return ", ".join(f"{number:,} {outcome}" for outcome, number in seen.items())


def _software(environment: Mapping[str, Any]) -> str:
    """Returns the versions of the tested software. Shortens digests of images."""
    versions = "\n".join(
        f"{name} {version}" for name, version in mapping(environment.get("software")).items()
    )
    return re.sub("(sha256:.{12}).*", r"\1", versions).replace("\n", ", ")


def _nodes(header: Header) -> str:
    members = header.config.get("nodes")
    spare = len(header.serving) - members if isinstance(members, int) else 0
    more = f" ({spare} spare)" if spare > 0 else ""
    more += f" and {len(header.supporting)} supporting" if header.supporting else ""
    return f"{len(header.serving)}{more}" if header.nodes else "—"


def _capital(text: str) -> str:
    """Capitalises the first word of a text, unless it is a name such as n1."""
    first, space, rest = text.partition(" ")
    return f"{first.capitalize()}{space}{rest}" if first.isalpha() and first.islower() else text


def _repeat(command: str, header: Header, environment: Mapping[str, Any], steps: Sequence[Step]) -> Markup:
    """Shows the command that repeats the run. A history of another tool has none, so it gets the first of the `steps`."""
    if not command:
        return join(*(join(el("p", el("b", f"{s.purpose}:")), command_box(s.command)) for s in steps[:1]))
    notes = ["fill in VALUE first"] if "=VALUE" in command else []
    if command.count("=VALUE") == 1 and "release=VALUE" in command and (software := _software(environment)):
        notes = [f"VALUE is your folder with the programs of {cut(software.split()[-1], SUBJECT_MAX)}"]
    if project := mapping(environment.get("project")):
        commit = str(project.get("commit") or "").replace("-dirty", " with uncommitted changes")
        notes.append(
            f"in your checkout of {header.system}, which has {project.get('file')}"
            + (f", at commit {commit}" if commit else "")
        )
    loaded = f"{project.get('file')} {' '.join(re.findall('--(?:plugin|client) .*', command))}"
    if absent := [
        cut(name, SUBJECT_MAX) for name in mapping(environment.get("plugins")) if name not in loaded
    ]:
        notes.append(f"add --plugin with your copy of {join_items(absent, PLUGINS_MAX)}")
    if about := find_world(header.world).about_repeats:
        notes.append(about)
    return join(
        el("p", el("b", "Repeat the run"), f" ({'; '.join(notes)}):" if notes else ":"), command_box(command)
    )


def _next_steps(steps: Sequence[Step]) -> Markup:
    if not steps:
        return Markup()
    rows = (el("div", el("dt", s.purpose), el("dd", command_box(s.command, s.purpose))) for s in steps)
    return el(
        "details",
        el("summary", "What to do next: commands for this run"),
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
    planted_bug = run.history.header.config.get("planted_bug")
    if planted_bug and result.verdict is not Valid.INVALID:
        said.append(f"The store has a planted bug ({planted_bug}), but this run did not find it.")
    if run.history.torn:
        said.append(f"The last line of the history is incomplete: {run.history.torn}")
    if run.malformed:
        said.append(f"The report shows no operations, because the history is malformed: {run.malformed}")
    if run.faults and not any(f.verified or f.foreign for f in run.faults):
        said.append(
            f"The run requested {count(len(run.faults), 'fault')}, but there is no evidence that any took effect. "
            "A run without faults proves little. The table of faults shows what was tried."
        )
    if not len(run.history):
        said.append("The history is empty: no client sent a request.")
    notices = [el("p", format_message(text), class_="notice") for text in said]
    if "\n" in result.error:  # the headline leaves out errors with several lines
        summary = el("summary", "The harness failed. Show the traceback")
        notices.append(el("details", summary, el("pre", result.error, class_="block"), class_="notice error"))
    return notices


def _timeline(run: RunData, anomalies: Sequence[Anomaly], logs: log_lines.Logs) -> Markup:
    if not len(run.clients) and not run.aside:
        return titled_section("Timeline", "There are no operations to show.")
    lead = (
        "Drag to zoom in, double-click to zoom out. Click an operation or a fault for its details. "
        "The address of this page keeps the view, so that you can share it."
    )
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
        *(el("div", sections.moment(run, a, logs), class_="moment") for a in anomalies),
    )


def _data(run: RunData, anomalies: Sequence[Anomaly], samples: Sequence[Sample]) -> dict[str, Any]:
    """Returns the data of all charts. Times are in microseconds."""
    keys = [None if (key := run.key(a)) is None else plain(key, 80) for a in anomalies]
    windows = [run.view(a) for a in anomalies]
    rows = run.clients if run.selected is None else run.clients.take(run.selected.rows)
    operations = client_operations.pack_operations(
        rows, windows, {*filter(None, keys)}, is_part=run.selected is not None
    )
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
            for a, key, (start_ns, end_ns) in zip(anomalies, keys, windows, strict=True)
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
