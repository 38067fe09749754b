"""The section "Convergence": a row for each heal, and where the slowest one has spent its time.

It says only what the history shows. The built-in store names what has repaired a replica. Replica reads name only the key
and the node, and digests only the node.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import batched
from urllib.parse import urlencode

from sunder.checkers.figures.convergence import Agreement
from sunder.checkers.health.agreement import Means, Measurement, TimeOutcome
from sunder.harness.common.wording import capitalize, cut, duration, format_seconds, join_items, seconds
from sunder.harness.explain.life.delays import find_longest_pause
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.results.figures import describe_time
from sunder.harness.results.report import agreement, tiles
from sunder.harness.results.report.charts.bars import Bar, draw_bar_chart
from sunder.harness.results.report.charts.curve import draw_curve
from sunder.harness.results.report.heals import Heal, find_slowest, list_heals
from sunder.harness.results.report.markup import Content, Markup, el, join
from sunder.harness.results.report.widgets import (
    folded,
    folded_section,
    format_message,
    heading,
    table,
    titled_section,
)
from sunder.history.plural import count

ROWS_SHOWN, SLOWEST_SHOWN, ROWS_MAX = 25, 10, 1_000
"""With more than ROWS_SHOWN heals, the slowest come first. A folded table then has up to ROWS_MAX in order of time."""

BARS_MAX, FAULTS_NAMED, KEY_MAX = 40, 2, 80

MARGIN_NS = 500_000_000
"""The timeline shows this much before a heal and after its end."""

SOURCES: dict[Means, str] = {
    "change log": "The nodes have reported each change of a key, with its cause.",
    "replica reads": "sunder has polled the replicas with `read_replica`, which does not show what has repaired them.",
    "digests": "sunder has compared digests, which name no key, and do not show what has repaired a node.",
    "answers": "Only answers were compared, while the clients rested. These reads may have repaired the replicas.",
}
ADVICE = "With `read_replica`, sunder follows each key after each heal (`sunder docs clients`)."


def render(run: RunData, figure: Agreement, *, is_open: bool) -> Markup:
    """A figure that is not measured has overruled its measurements, so the rows then show no times."""
    heals = [] if run.malformed else list_heals(run)
    if figure.outcome is TimeOutcome.UNMEASURED:
        heals = [each._replace(measurement=None) for each in heals if not each.is_write]
    slowest = find_slowest(heals)
    content = (
        el("p", *_describe_slowest(slowest, heals), id="slowest") if slowest else None,
        _list_rows(heals, slowest),
        el("p", format_message(" ".join(_describe_sources(heals))), class_="hint") if slowest else None,
        el("div", *_draw_charts(heals, slowest, figure), class_="charts") if slowest else None,
    )
    lead = format_message(_conclude(figure, slowest))
    return (titled_section if is_open else folded_section)("Convergence", lead, *content)


def _conclude(figure: Agreement, slowest: Heal | None) -> str:
    if figure.outcome is TimeOutcome.UNMEASURED:
        return f"Not measured: {figure.note}."
    if slowest is None:
        return f"{capitalize(agreement.in_words(figure))}."
    said = ["How long the replicas needed to agree, each time that all faults had ended."]
    if figure.outcome is TimeOutcome.NEVER and slowest.time.outcome is not TimeOutcome.NEVER:
        said.append(f"At the end of the run, they never agreed{f': {figure.note}' if figure.note else ''}.")
    if figure.limit_seconds is not None:
        said.append(f"The limit is {format_seconds(figure.limit_seconds)}.")
    return " ".join(said)


def _describe_sources(heals: Sequence[Heal]) -> Iterator[str]:
    measurements = [each.measurement for each in heals if each.measurement]
    used = {each.source for each in measurements}
    yield from (words for source, words in SOURCES.items() if source in used)
    if used <= {"digests", "answers"} and not any(each.note for each in measurements):
        yield ADVICE
    yield from (f"{capitalize(note)}." for note in dict.fromkeys(e.note for e in measurements if e.note))


# The slowest heal


def _describe_slowest(heal: Heal, heals: Sequence[Heal]) -> Iterator[Content]:
    measurement = heal.measurement
    assert measurement is not None, heal
    event = "the last write" if heal.is_write else "the heal"
    fault = f", after `{heal.faults[0].label}`" if heal.faults else ""
    others = sum(each is not heal and each.time.outcome is TimeOutcome.INTERRUPTED for each in heals)
    yield el("b", f"Slowest: {describe_time(heal.time)}. ")
    said = (
        f"That was {event} at {seconds(heal.at_ns)}{fault}.",
        _describe_wait(measurement),
        *_describe_pace(measurement),
        f"The next fault interrupted {count(others, 'other heal')}, which may have been slower."
        if others
        else "",
    )
    yield format_message(" ".join(filter(None, said)))


def _describe_wait(measurement: Measurement) -> str:
    if not (last := measurement.last):
        return f"{capitalize(measurement.came_last)}." if measurement.came_last else ""
    key, cause = cut(last.key, KEY_MAX), f", by {last.cause}" if last.cause else ""
    if measurement.upper_ns is None:
        return f"It waited for {last.node}, which was still behind{f' on {key}' if key else ''}."
    said = f"It waited for {last.node}, which {f'got {key}' if key else 'caught up'} last{cause}."
    return f"{said} {capitalize(measurement.came_last)}." if measurement.lost else said


def _describe_pace(measurement: Measurement) -> Iterator[str]:
    """Says whether the time went into one pause, into many repairs, or into sunder's own look at the replicas."""
    curve, unit = measurement.curve, measurement.unit.removesuffix("s")
    behind, (end_ns, left) = [number for at_ns, number in curve if at_ns <= curve[0][0]][-1], curve[-1]
    if not behind:
        if end_ns and not measurement.last:
            yield f"{capitalize(_describe_calm(measurement))}, so this is only the time that sunder needed to look."
        return
    pause = find_longest_pause(curve)
    length, since = duration(pause.end_ns - pause.begin_ns), duration(pause.begin_ns)
    yield f"At first, {count(behind, f'{unit} was', f'{unit}s were')} behind."
    if not end_ns:
        return
    if 2 * (pause.end_ns - pause.begin_ns) <= end_ns:
        yield f"Repairs went on for most of the time: {behind - left:,} took {duration(end_ns)}, and the longest pause was {length}."
    elif not pause.behind:
        yield f"None was behind after {since}. The other {length} passed until sunder had seen all replicas."
    elif pause.begin_ns:
        yield f"After {since}, {pause.behind:,} still {'was' if pause.behind == 1 else 'were'}."
        yield f"Most of the time went into the next {length}, in which no repair was seen."
    elif length == duration(end_ns):
        yield "No repair was seen before the end." if not left else "No repair was seen."
    else:
        yield f"Most of the time went into the first {length}, in which no repair was seen."


def _describe_calm(measurement: Measurement) -> str:
    return (
        "no answers were seen to differ" if measurement.source == "answers" else "no replica was seen behind"
    )


# The rows


def _list_rows(heals: Sequence[Heal], slowest: Heal | None) -> Markup:
    measurements = [each.measurement for each in heals if each.measurement]
    lasts = [each.last for each in measurements if each.last]
    has = {
        "Last key": any(each.key for each in lasts),
        "Last node": bool(lasts),
        "Repaired by": any(each.cause for each in lasts),
    }

    # One heal may have a row for each source.
    names_source = len({each.source for each in measurements}) > 1

    def make_table(chosen: Sequence[Heal]) -> Markup:
        rows = (_describe_row(each, is_slowest=each is slowest, names_source=names_source) for each in chosen)
        shown = ({name: cell for name, cell in row.items() if has.get(name, True)} for row in rows)
        return el("div", table(shown, row_heads=True), class_="heals")

    if len(heals) <= ROWS_SHOWN:
        return make_table(heals)
    ranked = sorted(heals, key=lambda each: each.time.rank, reverse=True)
    title = f"All {len(heals):,}" if len(heals) <= ROWS_MAX else f"The {ROWS_MAX:,} slowest"
    in_order = folded(
        f"{title} in order of time",
        make_table(sorted(ranked[:ROWS_MAX], key=lambda each: each.at_ns)),
        el("p", "results.json has all times.", class_="hint") if ranked[ROWS_MAX:] else None,
    )
    if slowest is None:
        return in_order
    head = heading(f"The {SLOWEST_SHOWN} slowest", f"of {len(heals):,}")
    return join(head, make_table(ranked[:SLOWEST_SHOWN]), in_order)


def _describe_row(heal: Heal, *, is_slowest: bool, names_source: bool) -> dict[str, Content]:
    last = heal.measurement.last if heal.measurement else None
    labels = [*dict.fromkeys(each.label for each in heal.faults)]
    is_behind = heal.time.upper is None
    return {
        "When": join(
            el("a", seconds(heal.at_ns), href=_locate(heal)),
            join(" ", el("mark", "slowest")) if is_slowest else None,
            _under("the last write" if heal.is_write else ""),
            _under(heal.measurement.source if heal.measurement and names_source else ""),
        ),
        "After": join(
            labels[0] if labels else "no fault",
            _under(f"and {join_items(labels[1:], FAULTS_NAMED)}" if labels[1:] else ""),
        ),
        "Time": join(el("b", describe_time(heal.time)), _under(_qualify(heal))),
        "Last key": last and cut(last.key, KEY_MAX),
        "Last node": last and join(last.node, _under("still behind" if is_behind else "")),
        "Repaired by": last and last.cause,
    }


def _under(words: str) -> Markup:
    return join(" ", el("span", words, class_="under")) if words else Markup()


def _qualify(heal: Heal) -> str:
    """Says what the time of a row does not."""
    time, measurement = heal.time, heal.measurement
    if measurement is None:
        return ""
    match time.outcome:
        case TimeOutcome.AGREED if not (measurement.last or measurement.curve[0][1]):
            return _describe_calm(measurement)
        case TimeOutcome.AGREED:
            is_loose = time.seconds - time.lower > agreement.EXACT_SECONDS
            return f"last seen to differ after {format_seconds(time.lower)}" if is_loose else ""
        case TimeOutcome.LOST:
            return measurement.came_last
        case TimeOutcome.INTERRUPTED:
            return "then the next fault came"
        case TimeOutcome.NEVER:
            return ""
        case TimeOutcome.UNMEASURED:
            return measurement.what or ("the next fault came first" if measurement.is_cut_short else "")


def _locate(heal: Heal) -> str:
    """Returns the address of the timeline around a heal."""
    view = heal.at_ns - MARGIN_NS, heal.at_ns + heal.time.seconds * 1e9 + MARGIN_NS
    return "#timeline&" + urlencode({"from": f"{view[0] / 1e9:.3f}", "to": f"{view[1] / 1e9:.3f}"})


# The charts


def _draw_charts(heals: Sequence[Heal], slowest: Heal, figure: Agreement) -> Iterator[Markup]:
    if len(heals) > 1:
        size = math.ceil(len(heals) / BARS_MAX)
        groups = batched(heals, size, strict=False)
        bars = [_make_bar(max(each, key=lambda heal: heal.time.rank), figure) for each in groups]
        title = "Each heal" if size == 1 else f"The slowest of every {size:,} heals"
        legend = "dark while replicas differed, light until they were seen to agree"
        yield draw_bar_chart(title, legend, bars, format_seconds, limit=figure.limit_seconds)
    # With only a beginning and an end, the curve would be a rectangle.
    if slowest.measurement and len({at_ns for at_ns, _ in slowest.measurement.curve}) > 2:
        yield draw_curve(slowest.measurement)


def _make_bar(heal: Heal, figure: Agreement) -> Bar:
    time, label = heal.time, f"{heal.at_ns / 1e9:,.1f} s"
    notes = describe_time(time), _qualify(heal), heal.measurement and heal.measurement.came_last
    title = f"At {label}: {'; '.join(dict.fromkeys(filter(None, notes)))}"
    if time.outcome is TimeOutcome.UNMEASURED:
        return Bar(title, 0, None, [label])
    is_late = time.outcome is TimeOutcome.NEVER or time.lower > (figure.limit_seconds or math.inf)
    style, is_partial = "late" if is_late else "lower", time.outcome is TimeOutcome.INTERRUPTED
    return Bar(
        title, time.lower, time.seconds, [label], style, tiles.format_time(time), is_partial=is_partial
    )
