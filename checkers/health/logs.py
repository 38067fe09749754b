"""Checks that no node raised an alarm: a panic, a failed assertion, a dead thread, or the report of a sanitizer.

The runner scans the logs, and records its findings in the history (harness/core/logs/watch.py).
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple, get_args

import msgspec

from sunder.checkers.health.ends import AT_ONCE_SECONDS
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.origins import FATAL_SIGNALS, identify_bug, reports_signal
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Step,
    Verdict,
    anomaly,
    conclude,
    mark_met,
    mark_unmet,
    mark_untested,
)
from sunder.history.alarms import EARLY, FILE_ERROR_TEXT, SHELL_NOTICE, STARTING_CLUSTER, Alarm, Exit, Match
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History, Operation, Undecidable
from sunder.history.op import Header
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.observations import is_partial, list_exits, select_records

_FULL = re.compile(r"no space left|ENOSPC|quota exceeded", re.IGNORECASE)
_DAMAGE = re.compile(r"damaged records skipped|cannot recover from the data directory|could not be read back")
"""Matches what the store says about files that were damaged earlier. It finds the same damage at each start."""

_NOT_UP = re.compile(
    r"connect(?!ed)|refused|reach|resol[uv]|unavailable|time[d ]*out|deadline|\bdial\b|\bEOF\b|unknown ?host|gaierror"
    r"|\bnot ?(?:yet|up|ready|running|available|known|initiali[sz]ed)|starting up|try again|ENOTFOUND|EAI_AGAIN"
    r"|\bno ?(?:such (?:host|file)|route)"
    r"|\b(?:no|not|cannot|unable|failed|waiting)\b.*(?:peer|seed|leader|primary|master|quorum|join|cluster|broker)",
    re.IGNORECASE,
)
_OF_BUG = re.compile(
    r"runtime error|out of (?:range|bounds)|NullPointer|unreachable code|panic: unreachable|assert(?!ionError: )",
    re.IGNORECASE,
)
_OF_SHUTDOWN = re.compile(r"(?i:exception in thread).*\b(?:Interrupted|RejectedExecution)Exception")

_SIGNAL_NOTICE = re.compile(rf"{SHELL_NOTICE}|\bSegmentation fault\b")
NOTICE_NS = SECOND // 10
"""The maximum time between a crash and the log line in which the parent shell reports it."""

LABELS = {
    "assertion": "Failed assertion",
    "crash": "Crash",
    "sanitizer": "Error found by a sanitizer",
    "race": "Data race",
    "thread": "Dead thread",
    "recovered": "Recovered panic",
    "declared": "Declared alarm",
    "traceback": "Unhandled exception",
    "disk": "Disk error without an injected fault",
}

STACKS_MAX, FRAMES_MAX = 3, 4
"""How many unknown stack traces are shown, and how many lines of each. The history has more."""

ENDED_EARLY = "the run ended before its last probe of the nodes"


class Scan(NamedTuple):
    """The observation `logs`."""

    probes: dict[tuple[str, Match], Operation]
    """The event that has recorded each match of a node."""
    matches: dict[str, list[Match]]
    left_out: dict[str, int]
    """For each node, the number of alarms that were not recorded, because there were too many of their kind."""
    unread: dict[str, str]
    """The nodes whose logs could not be read completely, with the reasons."""
    sometimes: dict[str, bool]
    """Says for each `sometimes` and `reachable` of the Antithesis SDK whether it happened."""
    always: dict[str, bool]
    """Says for each `always` whether it was evaluated."""
    is_partial: bool


def read_scan(history: History) -> Scan:
    """Returns what was found in the logs. Raises Undecidable if the history does not say."""
    scan, matches, probes = None, dict[str, list[Match]](), dict[tuple[str, Match], Operation]()
    counted = {probe.index for probe in select_records(history, "logs")}
    first: dict[tuple[object, ...], Operation] = {}
    for probe in history.select_observations("logs"):
        try:
            for node, found in msgspec.convert(probe.value, dict[str, list[Match]]).items():
                # The witness is the first record of a match. A later record could lie after an error of sunder, which
                # would cast doubt on the alarm.
                for each in found:
                    probes[node, each] = first.setdefault((node, each.file, each.kind, each.text), probe)
                if probe.index in counted:
                    matches.setdefault(node, []).extend(found)
            if probe.index not in counted:
                continue
            scan = Scan(
                probes,
                matches,
                msgspec.convert(probe.meta.get("left_out") or {}, dict[str, int]),
                msgspec.convert(probe.meta.get("unread") or {}, dict[str, str]),
                msgspec.convert(probe.meta.get("sometimes") or {}, dict[str, bool]),
                msgspec.convert(probe.meta.get("always") or {}, dict[str, bool]),
                is_partial(probe),
            )
        except msgspec.ValidationError as problem:
            raise Undecidable(f"the log scan (event {probe.index}) is malformed: {problem}") from None
    if scan is None:
        raise Undecidable("the nodes' logs were not scanned")
    return scan


class LogCounts(msgspec.Struct):
    nodes: int = 0
    """The number of nodes whose log was scanned."""
    matches: int = 0
    """The number of recorded alarms."""
    excused: int = 0
    """The number of alarms that an injected fault explains."""
    left_out: int = 0
    """The number of alarms that were not recorded. Only the first fifty of each kind are recorded for each node."""


class Logs(Checker):
    name = "logs"
    claim = "no node logs a panic, a failed assertion or another alarm"
    subject = "run"
    guarantee = bool
    also_reads = ("crashes",)
    kinds = {"log": "{} raises no alarm in its log", "assertion": "the assertion `{}` is evaluated"}
    rank = tuple(Kind(name, LABELS[name], Category.ALARM) for name in get_args(Alarm))

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        return [f"log:{node}" for node in header.watched] or [cls.name]

    def check(self, history: History) -> Verdict:
        scan, excuses = read_scan(history), Excuses(history)
        counts = LogCounts(nodes=len(scan.matches), left_out=sum(scan.left_out.values()))
        found: list[Anomaly] = []
        proofs: list[Proof] = []
        remarks: list[str] = []
        for node in dict.fromkeys([*history.header.watched, *scan.matches]):
            said = scan.matches.get(node, [])
            alarms = [each for each in said if each.is_alarm]
            alike, excepted = _sorted_out(history, excuses, node, alarms, said)
            counts.matches += len(alarms)
            counts.excused += len(alarms) - sum(map(len, alike))
            found += [_anomaly(history, scan.probes[node, each[0]], node, each) for each in alike]
            proofs += [] if alike else [_proof(history, excuses, scan, node, excepted)]
            remarks += excepted
        evidence: dict[str, Any] = {"expected": [*remarks]} if remarks else {}
        evidence |= excuses.summarize()
        proofs += [
            mark_met(f"assertion:{name}", "this `always` was evaluated", Scope(1, "assertions"))
            if is_evaluated
            else mark_untested(
                f"assertion:{name}", "this `always` was never evaluated, so it has tested nothing"
            )
            for name, is_evaluated in scan.always.items()
        ]
        if reached := scan.sometimes | {f"a check of: {name}": has for name, has in scan.always.items()}:
            evidence["never"] = [name for name, happened in reached.items() if not happened]
            evidence["happened"] = [name for name, happened in reached.items() if happened]
        remarks += [_describe_handled_exceptions(scan), *_describe_stacks(scan)]
        return conclude(
            history, self, found, counts=counts, evidence=evidence, proofs=proofs, not_judged=remarks
        )


def _sorted_out(
    history: History, excuses: Excuses, node: str, alarms: list[Match], said: list[Match]
) -> tuple[list[list[Match]], list[str]]:
    """Returns the alarms that count, in groups of the same origin and error. Also describes those that are expected."""
    alike: dict[tuple[str, str], list[Match]] = {}
    excepted = [f"a known line of {node}: {each.text[:100]}" for each in said if each.kind == "known"]
    for alarm in alarms:
        if cover := excuses.excuse(_describe_alarm(history, node, alarm, said)):
            # Other disk alarms only report the injected fault, so they need no remark.
            if cover.excuse.declared or alarm.kind != "disk":
                excepted.append(f"an alarm of {node}, {cover}")
        elif _answers_signal(history, node, alarm):
            excepted.append(f"{node} reported the signal that sunder sent: {alarm.text}")
        elif _gave_up_early(history, node, alarm):
            excepted.append(f"{node} exited before the cluster had formed: {alarm.text}")
        else:
            alike.setdefault(identify_bug(name_notice(history, node, alarm)), []).append(alarm)
    return [*alike.values()], [*dict.fromkeys(excepted)]


def span_of(line: Match) -> Span:
    """Returns the time in which a line was written."""
    return Span(*line.between_ns) if line.between_ns else Span(0, NEVER)


def _describe_alarm(history: History, node: str, alarm: Match, said: list[Match]) -> Incident:
    span = span_of(alarm)
    # Only the first lines count, and the causes of a Java exception. The rest of a report may quote anything, such as
    # earlier lines of the log.
    texts = [
        alarm.text,
        *alarm.trace[:2],
        *(each for each in alarm.trace[2:] if each.startswith("Caused by: ")),
    ]
    if alarm.text.endswith("…"):  # the reason may be at the end of a long message
        texts += [m.text for m in said if (m.kind, m.file, m.line) == ("expected", alarm.file, alarm.line)]
    lines = [(text, span.end_ns) for text in texts]
    if re.search(
        SHELL_NOTICE, alarm.text
    ):  # a shell only says that a program has aborted, after the program said why
        lines += [(each.text, span_of(each).end_ns) for each in said if span_of(each).begin_ns <= span.end_ns]
    kinds = [
        each
        for each in classify_alarm(alarm)
        if each is not IncidentKind.PANIC or _gives_up(history, node, alarm)
    ]
    return Incident((*kinds, IncidentKind.ALARM), span, node, lines=lines)


def _gives_up(history: History, node: str, alarm: Match) -> bool:
    """Whether the thread or process ended with this alarm.

    A program can continue after some, such as those of the Antithesis SDK.
    """
    if alarm.line and alarm.kind not in ("declared", "recovered"):
        return True
    soon = Span(span_of(alarm).begin_ns, span_of(alarm).end_ns + AT_ONCE_SECONDS * SECOND)
    exits = (each for each in timeline_of(history).episodes if each.harm is Harm.EXITED)
    return any(each.subject == node and each.possible.overlaps(soon) for each in exits)


def classify_alarm(alarm: Match) -> Iterator[IncidentKind]:
    """Yields the kinds of incident that an alarm counts as.

    A sanitizer's report never counts as a panic, which a fault could excuse.
    """
    if alarm.kind == "disk":
        yield IncidentKind.NO_SPACE_ALARM if _FULL.search(alarm.text) else IncidentKind.DISK_ALARM
        if _DAMAGE.search(alarm.text) and not _FULL.search(alarm.text):
            yield IncidentKind.DAMAGE_ALARM
    if alarm.kind not in ("sanitizer", "race"):
        yield IncidentKind.PANIC
        if any(map(FILE_ERROR_TEXT.search, (alarm.text, *alarm.trace))):
            yield IncidentKind.QUOTED_FILE_ERROR


def _answers_signal(history: History, node: str, alarm: Match) -> bool:
    """Whether the alarm is only the report of a fatal signal that a fault has sent. A crash in its handler is a bug."""
    exits = (
        each for each in list_exits(history) if each.node == node and reports_signal(alarm.text, each.cause)
    )
    return alarm.kind == "crash" and any(span_of(alarm).overlaps(Span(e.running_ns, e.at_ns)) for e in exits)


def _gave_up_early(history: History, node: str, alarm: Match) -> bool:
    """Whether the alarm belongs to an exit before the run, because a peer was not up yet.

    `crashes` checks that the node ran again.
    """
    is_fatal = alarm.kind in ("crash", "thread") or (alarm.kind == "assertion" and lacks_peer(alarm))
    if not is_fatal or span_of(alarm).end_ns > 0:
        return False
    causes = (STARTING_CLUSTER, *(EARLY if lacks_peer(alarm) else ()))
    return any(each.node == node and each.cause in causes for each in list_exits(history))


def lacks_peer(alarm: Match) -> bool:
    """Whether an alarm's text says that a peer or another service was not up yet. Ignores the names in its stack frames."""
    lines = [each for each in alarm.trace if not alarm.where or each.startswith("Caused by")]
    return not _OF_BUG.search(alarm.text) and any(map(_NOT_UP.search, (alarm.text, *lines)))


def _find_stray_shutdown(history: History, excuses: Excuses, said: list[Match]) -> Match | None:
    """Returns a Java thread that died of an interrupt or a rejected task during the run, if no fault explains it.

    Threads die in this way when a node stops or changes its role. During a run, only a fault should cause either.
    """
    deaths = [each for each in said if each.kind == "exception" and _OF_SHUTDOWN.search(each.text)]
    for each in deaths if history.header.keeps_books and "final" in history.phases else ():
        first_ns, last_ns = span_of(each)
        is_in_run = last_ns > 0 and first_ns < history.event(history.phases["final"]).time
        if is_in_run and not excuses.excuse(
            Incident((IncidentKind.INTERRUPTED_THREAD,), Span(first_ns, last_ns))
        ):
            return each
    return None


def _proof(history: History, excuses: Excuses, scan: Scan, node: str, excepted: list[str]) -> Proof:
    name = f"log:{node}"
    if scan.is_partial:
        return mark_unmet(name, ENDED_EARLY)
    if node in scan.unread:
        return mark_unmet(name, f"the log of {node} is incomplete: {scan.unread[node]}")
    if node not in scan.matches:
        return mark_unmet(name, f"the log of {node} was not scanned")
    if dead := _find_stray_shutdown(history, excuses, scan.matches[node]):
        return mark_unmet(
            name,
            f"a thread of {node} ended as in a shutdown, but no fault explains one: {dead.text}. If it may, add the line to known_lines",
        )
    if excepted and scan.left_out.get(node):
        return mark_unmet(
            name, f"the log of {node} has too many alarms to tell whether all of them are expected"
        )
    return mark_met(
        name,
        "; ".join([f"the log of {node} has no {'other ' if excepted else ''}alarm", *excepted]),
        Scope.of_run(history, 1, "logs", [node]),
    )


def _describe_handled_exceptions(scan: Scan) -> str:
    """Describes the exceptions that nodes have logged. Healthy databases log them when a connection is lost."""
    found = [(node, each) for node, said in scan.matches.items() for each in said if each.kind == "exception"]
    if not found:
        return ""
    node, first = found[0]
    log = f"{first.file} on {node}" if first.file else node
    return f"errors that nodes logged and survived, such as line {first.line} of {log}: {first.text[:100]}"


def _describe_stacks(scan: Scan) -> list[str]:
    """Describes the stack traces that are neither alarms nor handled exceptions, so that the user can decide."""
    found: dict[str, str] = {}
    for node, said in scan.matches.items():
        for each in (each for each in said if each.kind == "stack"):
            log = f"{each.file} on {node}" if each.file else node
            frames = " | ".join(line.strip()[:80] for line in each.trace[1 : 1 + FRAMES_MAX])
            text = (
                f"a stack trace of an unknown form at line {each.line} of {log}: {each.text[:160]} | {frames}"
            )
            found.setdefault(frames, text)
    advice = "declare such a line with --set alarm_lines=REGEX or --set known_lines=REGEX"
    return [*[*found.values()][:STACKS_MAX], advice] if found else []


def _anomaly(history: History, probe: Operation, node: str, alike: list[Match]) -> Anomaly:
    first = name_notice(history, node, alike[0])
    log = f"{first.file} on {node}" if first.file else f"the log of {node}"
    place = f"line {first.line} of {log}" if first.line else f"the Antithesis SDK on {node}"
    more = f" ({len(alike)} times)" if len(alike) > 1 else ""
    message = f"{LABELS[first.kind]}: {node} logged{when(first.at_ns)}: {quote_alarm(first)}{more}"
    context = [] if first.at_ns is None else last_fault(history, first.at_ns)
    at_ns = first.between_ns[1] if first.between_ns else first.at_ns
    found = anomaly(
        first.kind,
        None,
        message,
        [(probe, place)],
        context=context,
        obligation=f"log:{node}",
        node=node,
        at_ns=at_ns,
    )
    return with_trace(found, first)


def when(at_ns: int | None) -> str:
    """Returns a time as a part of a sentence.

    >>> when(1_500_000_000), when(-1), when(None)
    (' at 1.500 s', ' before the run', '')
    """
    return "" if at_ns is None else " before the run" if at_ns < 0 else f" at {at_ns / 1e9:.3f} s"


def quote_alarm(alarm: Match) -> str:
    return f"{alarm.text} ({alarm.where})" if alarm.where else alarm.text


def last_fault(history: History, at_ns: int) -> list[Step]:
    """Returns the last fault before a time, as the context of an anomaly."""
    earlier = [op for op in timeline_of(history).causes if op.invoke.time <= at_ns]
    return [(op, "the last fault before it") for op in earlier[-1:]]


def with_stack(alarm: Match, ended: Exit) -> Match:
    """Returns the alarm with the stack that the world captured at an exit. The innermost function becomes its origin."""
    if not ended.stack:
        return alarm
    top, trace = ended.stack[0], tuple(f"at {each}" for each in ended.stack)
    signal = FATAL_SIGNALS.get(ended.how, "")
    return msgspec.structs.replace(alarm, where=str(top), origin=top.function, trace=trace, signal=signal)


def name_notice(history: History, node: str, alarm: Match) -> Match:
    """If the alarm is a shell's notice such as "Segmentation fault", adds the stack of the matching exit to it.

    The notice alone is the same for all crashes, so it does not identify the bug.
    """
    if alarm.origin or not (alarm.between_ns and _SIGNAL_NOTICE.search(alarm.text)):
        return alarm
    near = Span(alarm.between_ns[0] - NOTICE_NS, alarm.between_ns[1] + NOTICE_NS)
    exits = (each for each in list_exits(history) if each.node == node and each.stack)
    ended = next((each for each in exits if near.overlaps(Span(each.running_ns, each.at_ns))), None)
    return with_stack(alarm, ended) if ended else alarm


def with_trace(found: Anomaly, alarm: Match) -> Anomaly:
    """Adds the stack trace of an alarm to an anomaly, and the name of the bug."""
    origin, error = identify_bug(alarm) if alarm.kind != "last" or alarm.origin else ("", "")
    return msgspec.structs.replace(found, trace=alarm.trace, quote=alarm.text, origin=origin, error=error)
