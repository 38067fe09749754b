"""The section "Timeline", and the data from which the page's scripts draw its charts."""

import re
from collections.abc import Sequence
from typing import Any

from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import client_name
from sunder.harness.common.wording import cut, json, plain
from sunder.harness.core.logs import log_lines
from sunder.harness.core.monitoring.samples import Sample
from sunder.harness.explain import explanation
from sunder.harness.explain.explanation import Evidence, Explanation
from sunder.harness.explain.run import client_operations, fault_spans, selection
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.results.report import sections
from sunder.harness.results.report.charts import metrics, nodes
from sunder.harness.results.report.markup import Markup, el
from sunder.harness.results.report.widgets import titled_section
from sunder.history.op import NEMESIS

MARKS_MAX, VALUE_MAX = 2_000, 400


def render(run: RunData, logs: log_lines.Logs) -> Markup:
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


def pack_data(
    run: RunData, samples: Sequence[Sample], evidence: Evidence, found: Explanation | None, page: Markup
) -> dict[str, Any]:
    """Returns the data of all charts. Times are in microseconds.

    `found` explains the first anomaly. The timeline can find each event that `page` cites.
    """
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
        "anomalies": [_describe_anomaly(run, a, None if at else found) for at, a in enumerate(run.anomalies)],
        "cited": _list_cited(run, page),
    }


def _describe_anomaly(run: RunData, anomaly: Anomaly, found: Explanation | None) -> dict[str, Any]:
    marks: list[dict[str, Any]] = [
        {
            "number": i,
            "line": o.index,
            "at": o.invoke.time // 1_000,
            "to": o.end_ns // 1_000,
            "text": sections.operation_summary(o, run.text(anomaly)),
        }
        for i, o in enumerate(run.witness(anomaly), 1)
    ]
    decisive_ns = None
    if found and found.clues and (found.node or found.period_ns):
        decisive_ns = found.period_ns or (found.at_ns, found.at_ns)
        at, to = (ns // 1_000 for ns in decisive_ns)
        place = next((i for i, each in enumerate(marks) if each["at"] > at), len(marks))
        text = cut(found.clues[0].replace("`", ""), sections.OPERATION_MAX)
        marks.insert(place, {"number": "!", "at": at, "to": to, "text": text})
    return {
        "key": None if (key := run.key(anomaly)) is None else plain(key, 80),
        "window": [ns // 1_000 for ns in run.view(anomaly, decisive_ns)],
        "operations": marks,
    }


def _list_cited(run: RunData, page: Markup) -> list[dict[str, Any]]:
    """Returns the operations of the probes and of the nemesis that the page cites. The charts have only those of clients."""
    lines = {*map(int, re.findall(r"\bevent (\d{1,18})\b", page))}
    shown = {
        o.index: sections.operation_summary(o, run.text(anomaly))
        for anomaly in reversed(run.anomalies)
        for o in run.witness(anomaly)
    }
    return [
        {
            "lines": [o.index, o.complete.index if o.complete else o.index],
            "at": o.invoke.time // 1_000,
            "to": o.end_ns // 1_000,
            "name": f"{client_name(o)}: {o.f}",
            "text": shown.get(o.index) or json((o.complete or o.invoke).value, VALUE_MAX),
        }
        for o in run.aside
        if o.index in shown or o.index in lines or (o.complete and o.complete.index in lines)
    ][:MARKS_MAX]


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
