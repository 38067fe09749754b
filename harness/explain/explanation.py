"""The explanation of an anomaly on one page. `sunder explain` prints it as text or as JSON, and the report draws it."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.common.wording import clock, cut, join_items
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.explain import decisive, unusual
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.conversations import shorten
from sunder.harness.explain.focus import Focus, Step
from sunder.harness.explain.life_picture import Life, write_life
from sunder.harness.explain.needs import Needs
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.explain.stacks import Moment, Stacks
from sunder.harness.explain.story import Row, Story
from sunder.harness.explain.unusual import CLIENTS, Comparison
from sunder.history.capture import Event, Time
from sunder.history.history import NEVER, History
from sunder.history.op import NEMESIS

PAGE_LINES = 56
"""With the message and the names of other anomalies, `sunder explain` prints at most 60 lines."""
WITNESS_LINES_MAX, KINDS_MAX, ROWS_MIN = 18, 3, 10
ERRORS_MAX, TEXT_MAX, BEGIN_NS_MAX = 100_000, 120, 1_000_000_000

THREADLESS = ("FIN", "RST", "loss", "start", "disk", "stall", "hold", "note")
"""No thread of a node causes these kinds of events, so they have no stack."""

_ERROR_LEVEL = re.compile(r"(?i).{0,20}\b(err|error|fatal|panic|crit|critical|severe)\b")


@dataclass(frozen=True)
class Evidence:
    """What a run folder has beside the history and the logs."""

    events: Sequence[Event] = ()
    comparison: Comparison | None = None
    """The comparison with the green runs of a campaign."""
    needs: Sequence[Needs] = ()
    environment: Mapping[str, Any] = field(default_factory=dict[str, Any])
    list_steps: Callable[[Focus], Sequence[Step]] = lambda focus: ()
    """Returns the commands that the page suggests for further investigation."""
    polls: Sequence[Event] = field(default=(), kw_only=True)
    """What real nodes have answered to the inspector: their latest steps, or replica reads."""
    stacks: Sequence[Stacks] = ()
    no_stack: str = ""
    """Says why no replay can add a stack."""


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """All times are nanoseconds since the start of the run, as in its history."""

    message: str
    witness: list[str]
    keys: list[str]
    values: list[str]
    """The keys and values of the witness, as they appear in messages."""
    node: str
    at_ns: int
    """Where and when the decisive event happened. The node is "" if none stands out."""
    period_ns: tuple[int, int] | None = None
    """The interval in which the first replica went wrong, if its exact time is unknown."""
    end_ns: int
    """When the witness ends."""
    clues: list[str]
    """Facts that no experiment has tested. The first one names the decisive event, if there is one."""
    lacks: list[str]
    """Why the page cannot say more."""
    moment: Moment | None
    """Where a replay can take stacks."""
    stacks: Stacks | None
    """None until a replay has tried to take the stacks."""
    needs: list[str]
    """What experiments have shown. Empty without any."""
    needs_fault: bool
    """True if `needs` begins with a fault that a control experiment has shown to be necessary."""
    life: Life | None
    story: list[Row]
    """The events around the decisive one. Empty if the rows of `life` tell it all."""
    unusual: Comparison
    commands: list[Step]


def explain(
    run: RunData, anomaly: Anomaly, lines: Sequence[Line], evidence: Evidence, others: Sequence[Anomaly] = ()
) -> Explanation:
    """Builds the explanation of an anomaly.

    `lines` has the lines of the log files. If the run has a capture, its lines are preferred, because their times are
    exact. `others` are the other anomalies that make the run invalid.
    """
    case, finding = decisive.examine(run, anomaly, others, evidence.events, evidence.polls, lines)
    needs = next((each for each in evidence.needs if each.is_about(anomaly)), None)
    faults = needs.select(run.faults) if needs else _list_near_faults(case, finding)
    comparison = evidence.comparison or _compare_with_earlier(case)
    shown = [case.events[at] for at in (finding.event, *finding.events) if at is not None]
    losses = [(each.node, each.at_ns) for each in shown if each.kind == "loss"]
    moment = find_moment(case, finding)
    taken = next((each for each in evidence.stacks if each.moment == moment), None)
    found = Explanation(
        message=anomaly.message,
        witness=_write_witness(anomaly, run.history),
        keys=case.keys,
        values=case.values,
        node=finding.node,
        at_ns=finding.at_ns,
        period_ns=finding.period_ns,
        end_ns=case.end_ns,
        clues=[*finding.clues],
        lacks=[*finding.lacks, *([evidence.no_stack] if evidence.no_stack and not taken else ())],
        moment=moment,
        stacks=taken,
        needs=[each for each in needs.describe(case) if each not in finding.clues] if needs else [],
        needs_fault=bool(needs and needs.needed),
        life=None,
        story=[],
        unusual=comparison,
        commands=[
            *evidence.list_steps(
                Focus(anomaly, finding.node, _find_begin_ns(case, finding), finding.at_ns, losses)
            )
        ],
    )
    if finding.has_story or not (finding.life and finding.life.rows):
        story = Story(case, finding, faults, list_leaders(run, evidence))
        rows_max = max(ROWS_MIN, PAGE_LINES - len([*write_text(found)]) - 1)
        rows = story.list_rows({each.template for each in comparison.kinds}, rows_max)
        found = msgspec.structs.replace(found, story=rows)
    if finding.life:
        life = finding.life.select_faults({each.line for each in faults} if needs else None)
        found = msgspec.structs.replace(found, life=life)
    failures = case.traffic.describe_decoder_failures()  # only now, because the story decodes too
    return msgspec.structs.replace(found, lacks=[*found.lacks, failures]) if failures else found


def find_moment(case: Case, finding: Finding) -> Moment | None:
    """Returns where a replay must stop to take the stacks for a finding. Returns None if no thread of a node caused the event."""
    if case.is_partial:
        return None
    if finding.event is None:
        return Moment(finding.node, finding.at_ns) if finding.is_hang and case.events else None
    event = case.events[finding.event]
    if event.kind in THREADLESS or event.node not in case.run.history.header.nodes:
        return None
    places = (event.content.find(each.encode(errors="replace")) for each in case.last_words)
    offset = next((each for each in places if each >= 0), 0) if event.kind == "log" else 0
    return Moment(event.node, event.at_ns, finding.event, offset)


def write_text(found: Explanation) -> Iterator[str]:
    """Yields the lines that follow the message, at most PAGE_LINES. The longest parts are cut, but never the stack."""
    kinds = found.unusual.kinds[:KINDS_MAX]
    life = found.life
    if life and found.story:  # the story has the same events
        life = msgspec.structs.replace(life, rows=[]) if life.has_successors else None
    parts = {
        "": found.witness,
        "Clues": [*found.clues, *found.lacks],
        **({found.stacks.title: [*found.stacks.write_lines()]} if found.stacks else {}),
        "What it needs, by experiment": found.needs,
        **({life.title: [*write_life(life)]} if life else {}),
        "In order of time": [_write_row(each, found) for each in found.story],
        found.unusual.title: [
            f"{each.count:,} x {join_items(each.nodes, 3)}: {cut(log_lines.flatten(each.example), TEXT_MAX)}"
            for each in kinds
        ],
        "Look closer": [f"{each.command}  # {each.purpose}" for each in found.commands],
    }
    sizes = {title: len(lines) for title, lines in parts.items() if lines}
    flexible = [title for title in sizes if not (found.stacks and title == found.stacks.title)]
    while sum(size + bool(title) for title, size in sizes.items()) > PAGE_LINES:
        sizes[max(flexible, key=sizes.__getitem__)] -= 1
    for title, size in sizes.items():
        if title:
            yield f"{title}:"
        lines = write_life(life, size) if life and title == life.title else _shorten(parts[title], size)
        yield from (f"    {each}" for each in lines)


def list_leaders(run: RunData, evidence: Evidence) -> list[tuple[int, str]]:
    """Returns the time and the node of each change of leader that sunder has observed."""
    seen = [(o.invoke.time, o.invoke.meta.get("leader")) for o in run.aside]
    with suppress(msgspec.ValidationError):
        seen += msgspec.convert(evidence.environment.get("leaders", ()), list[tuple[Time, str]])
    known = sorted((at_ns, str(node)) for at_ns, node in seen if node in run.history.header.nodes)
    return [next(same) for _, same in groupby(known, lambda each: each[1])]


def _list_near_faults(case: Case, finding: Finding) -> list[FaultSpan]:
    """Returns the faults that were active between the first related event and the decisive event.

    Without a decisive event, the period ends with the witness.
    """
    shown = [case.events[at] for at in finding.events]
    times, losses_ns = [each.at_ns for each in shown], [each.at_ns for each in shown if each.kind == "loss"]
    times += (o.invoke.time for o in case.run.proof(case.anomaly) if o.process != NEMESIS)
    may_be_older = case.anomaly.node and finding.event is None and not finding.is_hang
    if may_be_older:  # the failure may have begun before the probe that saw it
        return case.list_faults(case.start_ns, case.end_ns, case.anomaly.node)
    end_ns = case.end_ns if finding.event is None else max([finding.at_ns, *losses_ns])
    return case.list_faults(min([end_ns, *times]), end_ns)


def _find_begin_ns(case: Case, finding: Finding) -> int:
    """Returns a time shortly before the decisive event: that of the first event of the story that may lead to it."""
    times = [case.events[at].at_ns for at in finding.events]
    times += (o.invoke.time for o in (case.wrong, case.write) if o)
    since_ns = -NEVER if finding.is_hang else finding.at_ns - BEGIN_NS_MAX
    return min((each for each in times if since_ns <= each <= finding.at_ns), default=finding.at_ns)


def _compare_with_earlier(case: Case) -> Comparison:
    """Returns the kinds of log lines and client errors that are new in the anomaly's period.

    If this period has faults, but no earlier fault was recorded, nothing shows which lines are normal after a fault.
    Then only lines at error level count.
    """
    run, events = case.run, case.events
    found = unusual.compare_with_earlier([*case.lines, *_list_errors(run)], case.start_ns, case.end_ns)
    starts = [each.start_ns for each in run.faults if each.injected and each.start_ns <= case.end_ns]
    if not starts or any((events[0].at_ns if events else 0) <= each < case.start_ns for each in starts):
        return found
    return Comparison([each for each in found.kinds if _ERROR_LEVEL.match(log_lines.flatten(each.example))])


def _list_errors(run: RunData) -> Iterator[Line]:
    errors = run.clients.error
    for at in map(int, (run.clients.type * (run.clients.depth == 0)).nonzero()[0][:ERRORS_MAX]):
        if error := errors.names[int(errors.codes[at])]:
            yield Line(int(run.clients.answered_ns[at]), CLIENTS, str(error))


def _write_witness(anomaly: Anomaly, history: History) -> list[str]:
    """Returns the witness as text. If it is too long, first omits the relations between its operations, and then cuts lines."""
    lines = witness_lines(anomaly, history)
    if len(lines) > WITNESS_LINES_MAX:
        lines = witness_lines(anomaly, history, proof=False)
    return _shorten(lines, WITNESS_LINES_MAX)


def _shorten(lines: list[str], lines_max: int) -> list[str]:
    """Cuts lines from the middle until `lines_max` are left. Keeps a line that is marked as decisive."""
    if len(lines) <= lines_max:
        return lines
    last = len(lines) - 1
    ranked = sorted(range(len(lines)), key=lambda at: (not lines[at].startswith(">"), min(at, last - at)))
    kept, gap = sorted(ranked[: lines_max - 1]), min(ranked[lines_max - 1 :])
    return [f"{'':10}…" if at == gap else lines[at] for at in sorted([*kept, gap])]


def _write_row(row: Row, found: Explanation) -> str:
    who = " → ".join(each for each in (row.node, row.target) if each)
    remark = f"  ({cut(row.remark, TEXT_MAX)})" if row.remark else ""
    text = shorten(row.text, found.keys, found.values, TEXT_MAX)
    return f"{'>' if row.is_decisive else ' '}{clock(row.at_ns):>12}  {who:<12}  {text}{remark}"
