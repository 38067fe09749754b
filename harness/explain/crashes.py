"""Finds the process that has crashed or raised an alarm, and what the last fault did to the files that it has read."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from sunder.harness.common.wording import clock, cut, join_items
from sunder.harness.core.logs.alarms import COLOR
from sunder.harness.explain.case import QUOTE_MAX, Case, Finding
from sunder.harness.explain.conversations import REACTION_NS, SAMPLE_MAX, name_file
from sunder.history.history import NEVER
from sunder.history.plural import count
from sunder.nemeses.harm import TO_FILES, Harm

START_NS = 10_000_000_000
"""A process that has not answered a client yet counts as starting for this long."""
ROUNDING_NS = 1_000_000
FILES_MAX, CHANGES_MAX, INPUTS_MAX = 2, 4, 2
CHANGES = ("write", "sync", "truncate", "unlink", "rename", "exchange", "link")


def find(case: Case) -> Finding:
    """Finds the report of a crash or an alarm in the log of its own process. Without one, the exit is decisive."""
    anomaly, events, node = case.anomaly, case.events, case.anomaly.node
    assert anomaly.at_ns is not None, anomaly
    own = [at for at in case.traffic.between(-NEVER, anomaly.at_ns + ROUNDING_NS) if events[at].node == node]
    is_exit = anomaly.obligation.startswith("node:")
    end = next((at for at in reversed(own) if events[at].kind == "exit"), None) if is_exit else None
    if end is not None:  # the last lines of a process may reach its log after its exit
        own = [at for at in own if events[at].at_ns <= events[end].at_ns]
        start = find_start(case, node, end)
        own = [at for at in own if start is None or at > start]
    report = _find_report(case, [at for at in own if events[at].kind == "log"], end)
    if (at := end if report is None else report) is None:
        return Finding(node=node, at_ns=anomaly.at_ns)
    at_ns = events[at].at_ns
    what = "exited" if report is None else f"logged `{cut(case.read_line(report), QUOTE_MAX)}`"
    clue = f"{node} {what} at {clock(at_ns)}{'' if None in (report, end) else ', and exited'}."
    restart = describe_recent_start(case, node, at)
    heard = [
        *case.traffic.list_requests(node, at_ns)[-1:],
        *case.traffic.list_heard(node, at_ns)[-INPUTS_MAX:],
    ]
    shown = [*restart.events, *case.traffic.add_questions(heard), *list_stored(case, node, at)]
    return case.blame(at, [clue, *restart.clues], shown)


def list_stored(case: Case, node: str, at: int) -> list[int]:
    """Returns the last write before the event `at` to each of the FILES_MAX files that the node's process wrote most recently."""
    events, start = case.events, find_start(case, node, at) or 0
    last: dict[str, int] = {}
    for each in range(start, at)[::-1][:SAMPLE_MAX]:
        if (events[each].node, events[each].kind) == (node, "write") and not events[each].target.startswith(
            "/proc/"
        ):
            last.setdefault(events[each].target, each)
    return [*last.values()][:FILES_MAX]


def _find_report(case: Case, logs: list[int], end: int | None) -> int | None:
    """Returns the log event that contains the message of the anomaly's trace. Ignores lines logged long before the exit `end`."""
    events = case.events
    if end is not None:
        logs = [at for at in logs if events[at].at_ns >= events[end].at_ns - REACTION_NS]
    texts = {at: COLOR.sub("", events[at].content.decode(errors="replace")) for at in logs}
    return next((at for line in case.last_words for at in logs if line in texts[at]), None)


def find_start(case: Case, node: str, at: int) -> int | None:
    """Returns the event that started the process which the node is running at the event `at`."""
    events = case.events
    return next(
        (each for each in range(at)[::-1] if (events[each].kind, events[each].node) == ("start", node)), None
    )


def describe_recent_start(case: Case, node: str, at: int) -> Finding:
    """Describes the start of the node's process, if it is at most START_NS old at the event `at` and has sent nothing yet."""
    events = case.events
    if (start := find_start(case, node, at)) is None or events[at].at_ns - events[start].at_ns > START_NS:
        return Finding()
    has_sent = any(events[each].node == node and case.traffic.is_payload(each) for each in range(start, at))
    return Finding() if has_sent else describe_start(case, start, at)


def describe_start(case: Case, start: int, at: int) -> Finding:
    """Says after which fault a process has started, and what that fault did to the files that it has opened until `at`.

    The events of the result show the last file operations of the previous process. They focus on a damaged file, or
    else on the file that the new process opened last.
    """
    events, node = case.events, case.events[start].node
    started = f"Its process had started at {clock(events[start].at_ns)}"
    own = [each for each in range(at) if events[each].node == node]
    exits = [each for each in own if each < start and events[each].kind == "exit"]
    if not exits:
        return Finding(clues=[f"{started}."], events=[start])
    down_ns = events[exits[-1]].at_ns, events[start].at_ns
    faults = [each for each in case.list_faults(*down_ns, node) if each.harm & (Harm.DOWN | TO_FILES)]
    after = join_items([f"{each.label} at {clock(each.start_ns)}" for each in faults], FILES_MAX)
    clues = [f"{started}, after {after}." if faults else f"{started}."]
    opened = {events[each].target: each for each in own if each > start and events[each].kind == "open"}
    losses = [
        each for each in own if events[each].kind == "loss" and down_ns[0] <= events[each].at_ns <= down_ns[1]
    ]
    lost = {events[each].target for each in losses}
    damaged = [path for path in reversed(opened) if path in lost][:FILES_MAX]
    for path in damaged:
        hit = [events[each] for each in losses if events[each].target == path]
        size, first = sum(each.size for each in hit), min(each.offset for each in hit)
        changed = f"{count(size, 'byte')}, the first of them byte {first:,}"
        clues.append(f"It had opened `{name_file(path)}`, in which the fault had changed {changed}.")
    clues += describe_disk(case, node, *down_ns)
    earlier = [each for each in reversed(own) if each < exits[-1]]
    suspect = next(chain(damaged, reversed(opened)), None)
    changes = chain(
        islice(_follow_file(case, earlier, suspect), CHANGES_MAX),
        islice((each for each in earlier if events[each].kind in CHANGES), FILES_MAX),
    )
    shown = [each for each in losses if events[each].target in damaged][:FILES_MAX]
    return Finding(clues=clues, events=[*shown, *[*opened.values()][-1:], start, *changes])


def _follow_file(case: Case, places: Iterable[int], path: str | None) -> Iterator[int]:
    """Yields the events among `places` (latest first) that concern one file. Follows the file back through its renames."""
    for at in places:
        event = case.events[at]
        source = event.content.decode(errors="replace") if event.kind == "rename" else None
        if source is not None and source == path:  # this was an older file with the same name
            return
        if event.target == path and event.kind in (*CHANGES, "open"):
            yield at
            path = source or path


def describe_disk(case: Case, node: str, start_ns: int, end_ns: int) -> Iterator[str]:
    """Yields sentences that quote the world's notes about a node's disk in a period, and the last failed sync before it."""
    events = case.events
    notes = case.traffic.list_notes(node, -NEVER, end_ns, "disk")
    own = [at for at in notes if events[at].at_ns >= start_ns]
    earlier = notes[: len(notes) - len(own)][-1:]
    failed = [at for at in earlier if own and events[at].target]
    for group in filter(None, (failed, own)):
        words = "; ".join(events[at].content.decode(errors="replace") for at in group[:CHANGES_MAX])
        yield f"On {node} at {clock(events[group[0]].at_ns)}, {cut(words, 2 * QUOTE_MAX)}."
