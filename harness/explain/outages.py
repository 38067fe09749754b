"""Finds the node that is silent during an outage, and the errors that repeat."""

import re
from collections import Counter
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from sunder.checkers.health.stops import HUNG_STOP
from sunder.checkers.kinds import Category
from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import clock, cut, join_items
from sunder.harness.core.logs import log_lines
from sunder.harness.core.logs.log_lines import Line
from sunder.harness.explain import unusual
from sunder.harness.explain.case import QUOTE_MAX, Case, Finding
from sunder.harness.explain.conversations import SAMPLE_MAX
from sunder.history.errors import generalize
from sunder.history.history import NEVER
from sunder.history.op import NEMESIS
from sunder.history.plural import count
from sunder.nemeses.harm import Harm

SILENCE_NS, UNANSWERED_MIN = 1_000_000_000, 2
"""A node is silent if it sends nothing for SILENCE_NS, although at least UNANSWERED_MIN messages reach it."""
ERRORS_MAX, EXCHANGES_MAX, REPEATS_MIN, NODES_MAX = 2, 3, 3, 3
LIVELOCK_MIN, USUAL_MIN = 10, 10
"""A livelock repeats a message at least LIVELOCK_MIN times. It takes USUAL_MIN earlier exchanges to know what is normal."""

_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+")


class Silence(NamedTuple):
    node: str
    last: int | None
    """The last message that it has sent."""
    unanswered: list[int]


class Exchange(NamedTuple):
    request: int
    reply: int | None
    shape: str
    """What all exchanges of this type have in common."""


def applies(anomaly: Anomaly) -> bool:
    """Whether the cluster or a node has fallen silent. That includes a process that does not exit."""
    return anomaly.category is Category.OUTAGE or anomaly.kind == HUNG_STOP


def find(case: Case) -> Finding:
    """Finds the node that hangs. If no node is silent, looks for an error that only one node logs repeatedly."""
    start_ns, end_ns = _find_period(case)
    errors = _list_errors(case, start_ns, end_ns)
    said = [_describe_error(each) for each in errors]
    found = _find_hang(case, start_ns, end_ns) or _find_error(case, errors)
    if found.is_hang:
        return replace(found, clues=[*found.clues, *said])
    groups, remarks = _group_exchanges(case, start_ns, end_ns), dict[int, str]()
    for group in groups[:EXCHANGES_MAX]:
        request, reply, _ = group[0]
        remarks[request] = f"sent {equal:,} times" if (equal := _count_equal(case, group)) > 1 else ""
        remarks |= {} if reply is None else {reply: "the reply"}
    clues = [*said, *_describe_livelock(case, groups, start_ns)]
    return replace(found, clues=clues, at_ns=found.at_ns or end_ns, events=[*remarks], remarks=remarks)


def _find_period(case: Case) -> tuple[int, int]:
    own = [o for o in case.witness if o.process != NEMESIS]
    waiting = [o for o in own if o.type != "ok"] or own
    if case.anomaly.at_ns is not None or not waiting:
        return case.start_ns, case.end_ns
    return min(o.invoke.time for o in waiting), max(o.end_ns for o in waiting)


# A node that hangs


def _find_hang(case: Case, start_ns: int, end_ns: int) -> Finding | None:
    events, anomaly = case.events, case.anomaly
    if anomaly.at_ns is not None and events:
        clue = f"{anomaly.node} was still running at {clock(anomaly.at_ns)}."
        return Finding(clues=[clue], node=anomaly.node, at_ns=anomaly.at_ns - 1, is_hang=True)

    def list_silent(*, to_clients: bool) -> list[Silence]:
        nodes = [anomaly.node] if anomaly.node else case.traffic.nodes
        found = (_find_silence(case, node, start_ns, end_ns, to_clients=to_clients) for node in nodes)
        return [each for each in found if each]

    silent, what = list_silent(to_clients=False), "sent nothing"
    # A node also keeps its clients waiting while it waits for other nodes. So silence towards clients counts only
    # if exactly one node shows it.
    if not silent and len(waited_for := list_silent(to_clients=True)) == 1:
        silent, what = waited_for, "answered no client"
    if not silent:
        return None
    node, last, unanswered = min(silent, key=lambda each: each.last or 0)
    at_ns = case.traffic.read_arrival_ns(unanswered[-1])
    since = f"after {clock(events[last].at_ns)}" if last is not None else "since it was started or resumed"
    clues = [
        f"{node} {what} {since}, although {count(len(unanswered), 'message')} reached it until {clock(at_ns)}."
    ]
    if others := [each.node for each in silent if each.node != node]:
        clues.append(f"{join_items(others, NODES_MAX)} fell silent later.")
    remarks = {unanswered[0]: "the first one that stays unanswered"}
    if last is not None:
        remarks[last] = "its last one"
        if (question := case.traffic.find_question(last)) is not None:
            remarks[question] = "the last one that it answers"
    return Finding(clues=clues, node=node, at_ns=at_ns, is_hang=True, events=[*remarks], remarks=remarks)


def _find_silence(case: Case, node: str, start_ns: int, end_ns: int, *, to_clients: bool) -> Silence | None:
    """Returns the messages that a node has left unanswered until the end of a period, while no fault has stopped it."""
    traffic, events = case.traffic, case.events
    if to_clients and case.list_faults(start_ns, end_ns, node):
        return None
    faults = (each for each in case.list_faults(start_ns, end_ns, node) if Harm.FILE_ERROR not in each.harm)
    stops = [each for each in faults if each.harm & (Harm.DOWN | Harm.FROZEN | Harm.SLOW)]
    free_ns = max((each.find_end_ns(node) or NEVER for each in stops), default=-NEVER)
    last, unanswered = None, list[int]()
    for at in reversed(traffic.between(free_ns, end_ns)):
        event = events[at]
        if event.node == node and event.kind in ("start", "exit"):
            break
        if node not in (event.node, event.target) or not traffic.is_payload(at):
            continue
        if to_clients and traffic.is_between_nodes(at):
            continue
        if event.node == node:
            last = at
            break
        if traffic.read_arrival_ns(at) <= end_ns and len(unanswered) < SAMPLE_MAX:
            unanswered.append(at)
    unanswered.reverse()
    if len(unanswered) < UNANSWERED_MIN or end_ns - traffic.read_arrival_ns(unanswered[0]) < SILENCE_NS:
        return None
    return Silence(node, last, unanswered)


# What repeats


def _list_errors(case: Case, start_ns: int, end_ns: int) -> list[list[Line]]:
    """Returns the commonest warnings of a period, each with all its lines until the end of that period."""
    alike: dict[str, list[Line]] = {}
    for line in case.lines:
        if line.at_ns <= end_ns and unusual.is_warning(line.text):
            alike.setdefault(unusual.make_template(line.text), []).append(line)
    counts = {template: sum(each.at_ns >= start_ns for each in own) for template, own in alike.items()}
    repeated = [each for each in alike if counts[each] and len(alike[each]) >= REPEATS_MIN]
    return [alike[each] for each in sorted(repeated, key=lambda each: -counts[each])[:ERRORS_MAX]]


def _describe_error(lines: list[Line]) -> str:
    nodes = join_items(sorted({each.node for each in lines}), NODES_MAX)
    text, first = cut(log_lines.flatten(lines[-1].text), QUOTE_MAX), lines[0].at_ns
    since = "from before the run" if first < 0 else f"from {clock(first)}"
    return f"{nodes} logged `{text}` {count(len(lines), 'time')}, {since} until {clock(lines[-1].at_ns)}."


def _find_error(case: Case, errors: list[list[Line]]) -> Finding:
    """Blames the commonest error, if only one node logs it and it names no peer. An error that names a peer may be the peer's fault."""
    if not errors or len({each.node for each in errors[0]}) > 1:
        return Finding(node=case.anomaly.node)
    line, events = errors[0][-1], case.events
    peers = {*re.findall(r"\w+", line.text)} & {*case.traffic.nodes} - {line.node}
    logs = (at for at in case.traffic.between(line.at_ns, line.at_ns) if events[at].kind == "log")
    written = (
        at for at in logs if events[at].node == line.node and line.text[:20].encode() in events[at].content
    )
    if peers or _ADDRESS.search(line.text) or (at := next(written, None)) is None:
        return Finding(node=case.anomaly.node)
    return case.blame(at, ())


def _group_exchanges(case: Case, start_ns: int, end_ns: int) -> list[list[Exchange]]:
    """Returns the last requests between nodes in a period, grouped by their types and their replies. The largest comes first."""
    traffic, events = case.traffic, case.events
    sent = (at for at in reversed(traffic.between(start_ns, end_ns)) if traffic.is_between_nodes(at))
    alike: dict[tuple[str, str, str], list[Exchange]] = {}
    for at in islice(sent, SAMPLE_MAX):
        if traffic.is_payload(at) and not traffic.is_reply(at) and traffic.read_arrival_ns(at) <= end_ns:
            reply = traffic.find_reply(at)
            answered = "" if reply is None else generalize(traffic.describe(reply)[:QUOTE_MAX])
            exchange = Exchange(at, reply, f"{traffic.find_shape(at)} {answered}")
            alike.setdefault((events[at].node, events[at].target, exchange.shape), []).append(exchange)
    return sorted(alike.values(), key=len, reverse=True)


def _count_equal(case: Case, group: list[Exchange]) -> int:
    return sum(case.events[each.request].content == case.events[group[0].request].content for each in group)


def _describe_livelock(case: Case, groups: list[list[Exchange]], start_ns: int) -> list[str]:
    """Describes an exchange that repeats without change, unless it was also common before any fault, as a heartbeat is."""
    calm_ns = min([start_ns, *(each.start_ns for each in case.faults)])
    usual = Counter(each.shape for group in _group_exchanges(case, -NEVER, calm_ns) for each in group)
    for group in groups if usual.total() >= USUAL_MIN else ():
        request, reply, shape = group[0]
        if (
            reply is not None
            and usual[shape] < REPEATS_MIN
            and (equal := _count_equal(case, group)) >= LIVELOCK_MIN
        ):
            sent = f"{case.events[request].node} sent {case.events[request].target} the same message {equal:,} times"
            return [
                f"{sent}: {case.quote(request)}. The reply was {case.quote(reply)}.",
                f"Such an exchange was rare or absent before {clock(calm_ns)}. Either side may be at fault.",
            ]
    return []
