"""Finds alarms in a node's log: panics, failed assertions, dead threads, and reports of sanitizers.

The runner records them in the history, because checkers read only the history. A pattern is listed only if a healthy
program never prints it. An exception that a program has caught and logged is no alarm, because every lost connection
causes one.
"""

import re
from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, cast

import msgspec

from sunder.checkers.health.crashes import FROM_OUTSIDE, TERMINATED, UNCAUGHT_EXITS
from sunder.checkers.health.logs import quote_alarm
from sunder.harness.core.logs import erlang, log_lines, stack_traces
from sunder.harness.core.spec.declared_lines import NOTHING, Declared
from sunder.harness.core.spec.running_world import Output
from sunder.history.alarms import (
    CONTROL,
    CONTROL_LINE,
    EARLY,
    FILE_ERROR_TEXT,
    RESTARTED,
    SHELL_NOTICE,
    VANISHED,
    Alarm,
    Exit,
    Match,
    Remark,
)

MATCHES_MAX = 50
"""The maximum number of alarms of each kind that are recorded for each node."""

EXCEPTIONS_MAX = 3
"""The maximum number of lines of each kind in _EXAMPLES that are recorded for each log."""
_EXAMPLES = ("exception", "known", "stack")

TEXT_MAX = 240
LINE_MAX = 600
"""Patterns read only this many characters of a line, and the places after them that look like alarms."""
TRACE_LINES_MAX = 40
REPORT_LINES_MAX = 300
GAP_LINES_MAX = 7
"""A report ends after this many lines in a row that are not stack frames."""
AFTERMATH_LINES_MAX = 15
LAST_LINES = 10
FAREWELL_LINES_MAX = 3
"""How many lines a program may log between a fatal exception and its exit."""

TRACEBACK = "Traceback (most recent call last):"
_DEATH = "a process died of "

_PATTERNS: dict[Alarm, str] = {
    "race": r"WARNING: (?:DATA RACE|ThreadSanitizer: data race)",
    "sanitizer": r"(?:ERROR|WARNING): \w+Sanitizer: |\.[a-zA-Z]+:\d+(?::\d+)?: runtime error: ",
    "recovered": r"\bpanic serving |(?i:\brecover(?:ed|ing)(?: from)?(?: a)? panic\b|\bpanic recovered\b"
    r"|\bcaught (?:a )?panic\b|\bobserved a panic\b|(?<!no )\bpanic (?:has )?occurred\b)",
    "thread": r"\bthread '.*' (?:\(\d+\) )?(?:panicked at|has overflowed its stack)|Exception in thread \""
    r"|Exception in thread .*:$|Uncaught exception in thread|Exception ignored in thread started by"
    r"|\bUnhandledPromiseRejection|Exception in thread Thread\[|Exception occurred from thread "
    r"|\bpanicked at (?:'.*', )?\S+\.rs:\d+|\btask \d+ panicked\b|\bJoinError::Panic\(",
    "assertion": r"\bAssertionError(?::|$| \[)|\bAssertion [`'‘\"(].*[`'’\")] failed|\bTRAP: [Ff]ailed ?Assert"
    r"|(?i:(?<!type )\bassert(?:ion)? fail(?:ed|ure)\b(?! (?:count|total))|\bfailing assertion: )|\] Check failed: "
    r"|\bInvariant failure|\bFatal assertion",
    "crash": r"^panic: |^Fatal Python error|^SIG(?:SEGV|ABRT|BUS|ILL|FPE): |\bSegmentation fault\b|BUG REPORT START"
    r"|\bterminate called |\bterminating (?:with|due to) uncaught exception"
    r"|(?:^Exception: |^# |Terminating due to |Aborting due to )java\.lang\.OutOfMemoryError"
    r"|A fatal error has been detected by the Java|\*\*\* (?:stack smashing|buffer overflow) detected"
    r"|\bdouble free or corruption|\b(?:got|terminated by|crashed by) signal:? (?:4|6|7|8|11)\b|\bPANIC:  "
    r"|^FATAL ERROR: .*heap out of memory|Crash dump is being written|Kernel pid terminated|^fatal runtime error: "
    r"|^(?:free|malloc|realloc|munmap_chunk|malloc_consolidate|mremap_chunk)\(\): |^Fatal glibc error: "
    r"|(?:^|\t)D?PANIC\t|\blevel=\"?(?i:d?panic)\b|^(?:PNC |PANI\[|\[D?PANIC])"
    r"|\b(?i:panic)\b.{0,80}\bruntime error: |\[FATAL] .*\[backtrace="
    rf"|^corrupted (?:size vs\. prev_size|double-linked list)|{SHELL_NOTICE}",
}
_ALARMS: dict[Alarm, re.Pattern[str]] = {kind: re.compile(pattern) for kind, pattern in _PATTERNS.items()}

_GO_ALARM = re.compile(r"(?:^|\s)(?:panic|fatal error): ")
"""Matches an alarm only if a stack trace follows, because other programs use the same words for ordinary errors."""
_GO_PANICKED = re.compile(r"(?:^|\s)(?:panic|runtime\.gopanic)(?:\(.*\))?$")
"""Matches the frame of a panic. It shows a recovered panic, whatever the message above the trace says."""
_LOGGED_PANIC = re.compile(
    r".{0,80}?(?:\b(?:ERROR|ERRO?|FATAL|CRIT\w*)\b\S*|level=(?:error|fatal))\s+(?:\S+[:\]]\s+)?(?:msg=\")?(?i:panic): "
)
_GOROUTINE = re.compile(r"goroutine \d+ .*\[.*\]:$")

_SIGNAL = re.compile(
    r"^SIG[A-Z]+: |Fatal Python error: Aborted|Segmentation fault|\b(?:got|terminated by|crashed by) signal"
    f"|{SHELL_NOTICE}"
)

_CALM = re.compile(r"^.{0,80}?(?:\b(?:TRACE|DEBUG|INFO|NOTICE)\b|\blevel\W{1,4}(?:trace|debug|info)\b)")
_MENTION = re.compile(r"(?i:assert(?:ion)? fail(?:ed|ure)\b(?! ?[:(]))")
"""Matches words that also occur in ordinary sentences. At a low level and without a stack trace, they are no alarm."""

_UNHANDLED = re.compile(
    r"unhandled|uncaught|unexpected|internal|\bbug\b|exception (?:in|on|occurred)|error handling",
    re.IGNORECASE,
)
"""Matches what the top-level error handler of a Python server prints above an exception that no other code has caught."""
_TOP_FRAME = re.compile(r", in (?:<module>|_run_module_as_main)$")
_WORKER_FRAME = re.compile(r'multiprocessing/process\.py", line \d+, in _bootstrap$')
_DEAD_TASK = "Task exception was never retrieved"
_INTERRUPTED = re.compile(
    r"(?:\w+\.)*(?:KeyboardInterrupt|SystemExit|CancelledError|EOFError|IncompleteReadError|TimeoutError"
    r"|BrokenPipeError|Connection\w*Error|OSError: \[Errno (?:101|113)])"
)
"""Matches the exceptions that end a worker or a task when it is stopped, or when its peer disappears."""

_OF_STORE = re.compile(r"\bends itself: |\bcould not start: ")
_DISK = re.compile(
    r"\bDiskError\b|no space left on device|input/output error|read-only file system|\bENOSPC\b|\bEIO\b|disk quota exceeded"
    r"|\b[1-9]\d* damaged records skipped|cannot recover from the data directory|disk could not be read back"
    r"|the log is broken|left the log in doubt",
    re.IGNORECASE,
)
_EXCEPTION = re.compile(
    r"^(?:[a-z]\w*\.)+[A-Z]\w*(?:Exception|Error)\b|\b(?:ERROR|FATAL|SEVERE)\b.* java\.lang\.OutOfMemoryError"
)
_LOST_PEER = re.compile(
    r"BrokenPipeError|ConnectionResetError|SocketException: (?:Connection reset|Broken pipe)"
    r"|\bInterruptedException|\bRejectedExecutionException"
)
"""Matches the exceptions that end the thread of one connection when the other end disappears, or a thread of Java when
its program shuts down."""
_SIGN = re.compile(
    "panic|fatal|assert|exception|traceback|sanitizer|data race|runtime error|segmentation|sig(?:nal|segv|abrt|bus|ill|fpe)"
    "|terminat|outofmemory|bug report|detected|double free|check failed|invariant|crash dump|overflowed|unhandledpromise"
    "|disk|no space|output error|read-only|enospc|eio|damaged|cannot recover|is broken|doubt|ends itself|could not start"
    rf"|\(\): |corrupted |aborted|bus error|illegal instruction|pnc |pani\[|{erlang.SIGN}"
)
"""Matches the lower-case form of every line that a pattern above matches. This search is ten times as fast."""

COLOR = re.compile(r"\x1b\[[\d;]*m")
_PREFIX = re.compile(
    r"(?:[\w.-]+ *\| ?|\[(?!D?PANIC]|FATAL])[^]]{0,60}]:? |<\d+\.\d+\.\d+>(?: |$)"
    r"|(?:\w{3} [ \d]\d [\d:]{8} )?(?:\S+ )?[\w.-]+\[\d+]:(?: |$)|std(?:out|err) [FP] )*"
)
"""Matches what supervisors and collectors put before each line."""
_ADDRESS = re.compile(r"\b0x[0-9a-fA-F]{4,}\b")
_CHAINED = re.compile("direct cause of the following|another exception occurred:$")
_JAVA_TRACE = re.compile(r"\s+at |\s+\.\.\. \d+ |Caused by: ")
_SEVERE = re.compile(r"\b(?:ERROR|FATAL|SEVERE)\b")
_ERROR = re.compile(r"error|exception|fatal|fail|cannot|could not|unable|abort", re.IGNORECASE)


class Findings(NamedTuple):
    matches: list[Match]
    left_out: int
    """The number of further alarms."""
    controls: Counter[str]
    """How often each log file contains the line that sunder wrote as a positive control. The main log has the key ""."""


def scan(
    output: Output,
    *,
    began_ns: int | None = None,
    strict: bool = False,
    expected: Iterable[str] = (),
    exits: Iterable[Exit] = (),
    declared: Declared = NOTHING,
) -> Findings:
    """Returns the alarms in a node's log, and the other lines that checkers need.

    These are the lines with one of the `expected` texts, and the last lines before each of the `exits`. With `strict`,
    every traceback and every disk error is an alarm. `began_ns` is the wall-clock time at which the run began.
    """
    expected, exits = [*expected], [*exits]
    matches, left_out, controls = list[Match](), 0, Counter[str]()
    for path, file in {"": output, **output.files}.items():
        log = _Log(file, began_ns, strict, declared)
        found, more = _scan(log, expected, exits, is_stderr=file.is_stderr)
        matches += [msgspec.structs.replace(each, file=path) for each in found]
        left_out += more
        controls[path] = log.controls
    return Findings(matches, left_out, controls)


def _scan(
    log: _Log, expected: Sequence[str], exits: Sequence[Exit], *, is_stderr: bool
) -> tuple[list[Match], int]:
    last = [
        report
        for each in exits
        if is_stderr
        and (report := log.last_before(each) if each.cause in ("", *EARLY) else log.uncaught(each))
    ]
    fatal = {report.first for report in last if TRACEBACK in report.lines[0]}
    counts = Counter[str]()
    matches: list[Match] = []
    reports = [*log.reports()]
    for report in (*reports, *log.find_declared(reports), *log.find_stacks([*reports, *last])):
        if report.kind == "exception" and report.first in fatal:  # the program has not survived it
            continue
        counts[report.kind] += 1
        if counts[report.kind] <= (EXCEPTIONS_MAX if report.kind in _EXAMPLES else MATCHES_MAX):
            matches.append(log.match(report))
    # Disk errors are left out of this number, because a full disk causes thousands of them.
    left_out = sum(max(0, n - MATCHES_MAX) for kind, n in counts.items() if kind not in (*_EXAMPLES, "disk"))
    named = log.containing(expected, {each.line for each in matches if each.is_alarm}, exits)
    return [*matches, *named, *map(log.match, last[:MATCHES_MAX])], left_out


class _Report(NamedTuple):
    """An alarm or an exception, with all its lines."""

    kind: Alarm | Remark
    text: str
    lines: list[str]
    first: int
    end: int
    """The index of the first line of the log after the report."""


class _Log:
    def __init__(self, output: Output, began_ns: int | None, strict: bool, declared: Declared) -> None:
        self._lines: list[str] = output.text.split("\n")
        self._output = output
        self._began_ns = began_ns
        self._strict = strict
        self._declared = declared
        self.controls = output.text.count(CONTROL)
        if self.controls:  # remove sunder's control lines, but keep any text of the database around them
            self._lines = [line.replace(CONTROL_LINE, "").replace(CONTROL, "") for line in self._lines]

    def reports(self) -> Iterator[_Report]:
        end = 0
        fatal: _Report | None = None
        previous: _Report | None = None
        adjacent = deque[_Report](maxlen=16)  # the threads that fail at once
        for number, line in enumerate(self._lines):
            if number >= end and _SIGN.search(line.lower()) and (report := self._report(number, end)):
                end = report.end
                if previous is not None and _is_same_death(report, previous):
                    continue
                if previous is not None and report.first - previous.end > GAP_LINES_MAX:
                    adjacent.clear()
                if any(_is_raised_again(self._lines[each.first], line) for each in adjacent):
                    previous = report
                    continue
                if any(_announces(each.lines, report.text) for each in adjacent):
                    adjacent.clear()
                    continue
                if _is_fatal(self._lines[number]):
                    adjacent.append(report)
                previous = report
                if self._is_known(report):
                    end = self._find_next_alarm(report)
                    yield report._replace(kind="known", end=end)
                elif fatal is None or not _is_aftermath(report, fatal):
                    fatal = report if report.kind in ("assertion", "crash", "sanitizer") else fatal
                    yield report

    def _is_known(self, report: _Report) -> bool:
        """Whether the user has declared this report as known.

        Only its message and the frames that sunder prints with it are matched, because its other lines may quote
        anything.
        """
        if not self._declared.known:
            return False
        return self._declared.knows(report.text, self._lines[report.first], quote_alarm(self.match(report)))

    def _find_next_alarm(self, known: _Report) -> int:
        """Returns the line at which a known report ends. Another alarm that follows it directly is not part of it."""
        for number in range(known.first + 1, known.end):
            text = _unwrap_line(self._lines[number])[0]
            is_alarm = self._kind(text) or _GO_ALARM.search(text) or _is_fatal(self._lines[number])
            if is_alarm and not known.text.endswith(text):
                return number
        return known.end

    def find_declared(self, reports: Sequence[_Report]) -> Iterator[_Report]:
        """Yields the lines that the user has declared as alarms, unless one of these reports begins there."""
        taken = {each.first for each in reports if each.kind not in ("exception", "disk")}
        for number, written in enumerate(self._lines if self._declared.alarms else ()):
            forms = (COLOR.sub("", written), *_unwrap_line(written))
            if number not in taken and self._declared.forbids(*forms):
                kind = "known" if self._declared.knows(*forms[:2]) else "declared"
                yield _Report(kind, forms[1] or forms[0], [*forms[1:]], number, number + 1)

    def find_stacks(self, reports: Sequence[_Report]) -> Iterator[_Report]:
        """Yields the stack traces that belong to none of these reports, each only once."""
        taken = {number for each in reports for number in range(each.first, each.end + 1)}
        seen: set[str] = set()
        for first, end in stack_traces.find_runs(self._lines, _unwrap_line):
            if not taken.isdisjoint(range(first, end)):
                continue
            above = max(0, first - 2)
            lines = [part for line in self._lines[above:end][:TRACE_LINES_MAX] for part in _unwrap_line(line)]
            frames = [i for i, line in enumerate(lines) if stack_traces.is_like_frame(line)]
            if len(frames) < 2 or any(
                _EXCEPTION.match(each) or erlang.HEADING.search(each) for each in lines
            ):
                continue
            top = next((i for i in reversed(range(frames[0])) if lines[i].strip()), frames[0])
            if (name := clean_text("".join(lines[i] for i in frames[:2]))) not in seen:
                seen.add(name)
                kind = "known" if self._declared.knows(lines[top]) else "stack"
                yield _Report(kind, lines[top], lines[top:], first, end)

    def _find_death(self, first: int) -> _Report:
        """Returns the report about a process of Erlang whose heading is in this line."""
        lines = _unwrap_line(self._lines[first])
        lines = lines[next(i for i, each in enumerate(lines) if erlang.HEADING.search(each)) :]
        own = len(lines)
        lines += [_unwrap_line(line)[0] for line in self._lines[first + 1 : first + REPORT_LINES_MAX]]
        reason, is_bug, size = erlang.read_death(lines)
        kind, end = "thread" if is_bug else "exception", first + 1 + max(0, size - own)
        return _Report(kind, f"{_DEATH}{reason}", lines[:size], first, end)

    def _report(self, first: int, unused: int) -> _Report | None:
        """Returns the report that has this line, if any. It begins no earlier than the line `unused`."""
        parts = _unwrap_line(self._lines[first])
        if any(map(erlang.HEADING.search, parts)) and not _is_fatal(self._lines[first]):
            return self._find_death(first)
        text = next(filter(self._kind, parts), "")
        kind = self._kind(text)
        if _is_fatal(self._lines[first]):
            kind, text = kind if kind == "assertion" else "crash", parts[0]
        is_python = any(TRACEBACK in part for part in parts) or (kind == "thread" and text.endswith(":"))
        if is_python and (report := self._traceback(first, is_thread=kind == "thread")):
            return report
        if kind is None and any(map(_GO_ALARM.search, parts)):
            lines, end = self._block(first)
            if any(map(_GOROUTINE.search, lines)):
                return _Report("crash", next(filter(_GO_ALARM.search, parts)), lines, first, end)
        if kind is None and any(map(_GO_PANICKED.search, parts)):
            return self._find_panic_report(first, unused)
        if kind is None and _is_logged_panic(self._lines[first], parts[0]):
            kind, text = "recovered", parts[0]
        if kind is None:
            return None
        if kind in ("disk", "exception"):
            return _Report(kind, text, [], first, first + 1)
        lines, end = self._block(first)
        if _is_mention(self._lines[first], text, lines):
            return None
        if (
            kind == "thread" and "panicked at" in text and text.endswith(":")
        ):  # Rust's message is in the next line
            text = " ".join(lines[lines.index(text) :][:2])
        # Loggers of Java print the exception in the line below their message.
        is_harmless = _LOST_PEER.search(" ".join(lines[:2]) if kind == "thread" else text)
        return _Report("exception" if is_harmless else kind, text, lines, first, end)

    def _kind(self, text: str) -> Alarm | Remark | None:
        if self._strict and _DISK.search(text):
            return "disk"
        if self._strict and _OF_STORE.search(text):
            return "crash"
        for kind, pattern in _ALARMS.items():
            if pattern.search(text):
                return kind
        return "exception" if _EXCEPTION.match(text) else None

    def _block(self, first: int) -> tuple[list[str], int]:
        """Returns the lines of the report that begins here, and the index of the line after it.

        A program may announce one crash several times before its stack trace. These lines belong to one report.
        """
        lines = _unwrap_line(self._lines[first])
        kept, end = len(lines), first + 1
        has_frames = any(stack_traces.frame_at(lines, i) for i in range(kept))
        for number in range(first + 1, min(len(self._lines), first + REPORT_LINES_MAX)):
            parts = _unwrap_line(self._lines[number])
            kind = self._kind(parts[0])
            is_alarm = kind not in (None, "exception")
            if is_alarm and not _continues(lines, parts[0], kind, has_frames):
                break
            if erlang.HEADING.search(parts[0]) or (TRACEBACK in parts[0] and has_frames):
                break
            if has_frames and _is_fatal(self._lines[number]):  # another thread fails too
                break
            if number - end > GAP_LINES_MAX or (self._strict and log_lines.moment(self._lines[number])):
                break
            lines += parts
            is_frame = any(
                stack_traces.frame_at(lines, i) for i in range(len(lines) - len(parts), len(lines))
            )
            has_frames |= is_frame
            if (
                is_frame
                or is_alarm
                or (number == first + 1 and lines[0].endswith(":"))
                or "what():" in parts[0]
            ):
                kept, end = len(lines), number + 1
        return lines[:kept], end

    def _find_panic_report(self, panicked: int, unused: int) -> _Report | None:
        """Returns the report around the frame of a panic in a Go trace."""
        earlier = range(panicked, max(unused, panicked - TRACE_LINES_MAX) - 1, -1)
        first = next(
            (i for i in earlier if any(map(_GOROUTINE.search, _unwrap_line(self._lines[i])))), panicked
        )
        if first > unused and _GOROUTINE.match(_unwrap_line(self._lines[first])[0]):
            first -= 1  # the message is above the trace
        lines, end = self._block(first)
        is_frame = any(
            (frame := stack_traces.frame_at(lines, i)) and frame.function in ("panic", "runtime.gopanic")
            for i in range(len(lines))
        )
        return _Report("recovered", lines[0] or "panic", lines, first, end) if is_frame else None

    def _traceback(self, first: int, *, is_thread: bool) -> _Report | None:
        """Returns the Python traceback that begins here. Of chained exceptions, returns only the last."""
        lines: list[str] = []
        text, end = "", first + 1
        for number in range(first, min(len(self._lines), first + REPORT_LINES_MAX)):
            for part in _unwrap_line(self._lines[number]):
                if _CHAINED.search(part):
                    lines, text = [], ""
                elif text and part.strip():
                    break
                elif TRACEBACK in part or (lines and not text and part[:1].isspace()):
                    lines, end = [*lines, part], number + 1
                elif lines and part.strip():
                    if len(lines) == 1:  # the traceback is incomplete
                        break
                    lines, text, end = [*lines, part], part, number + 1
            else:
                if lines or number == first or end > first + 1:
                    continue
            break
        if not lines:
            return None
        kind, top = self._kind(text), "".join(lines[1:2])
        above = "\n".join(line[:LINE_MAX] for line in self._lines[max(0, first - 2) : first + 1])
        is_worker = _WORKER_FRAME.search(top) or _DEAD_TASK in above
        is_caught = not (is_thread or is_worker or _TOP_FRAME.search(top) or _UNHANDLED.search(above))
        if kind not in ("assertion", "disk") or (is_caught and not self._strict):
            is_dead = (is_thread and not _LOST_PEER.match(text)) or (
                is_worker and not _INTERRUPTED.match(text)
            )
            kind = "traceback" if self._strict else "thread" if is_dead else "exception"
        return _Report(kind, text or lines[0], lines, first, end)

    def _count_lines_before(self, ended: Exit) -> int:
        """Returns how many lines may have been written before an exit.

        In simulated time, a process's last lines have exactly the time of its exit.
        """
        later = (each for each in self._output.times if each.earliest_ns >= ended.at_ns < each.latest_ns)
        return next((each.line for each in later), len(self._lines))

    def last_before(self, ended: Exit) -> _Report | None:
        """Returns the end of the log at an exit. If it ends with a stack trace, returns its exception."""
        end = self._count_lines_before(ended)
        if ended.program:  # it was started again, and the other programs went on
            notice = f"{ended.program} ended with status "
            end = next((i for i in reversed(range(end)) if self._lines[i].startswith(notice)), end)
        while end and not self._lines[end - 1].strip():
            end -= 1
        for first in range(end - 1, max(0, end - REPORT_LINES_MAX) - 1, -1):
            text = _unwrap_line(self._lines[first])[0]
            if TRACEBACK in text and (report := self._traceback(first, is_thread=False)):
                if report.end >= end - 2:
                    return report._replace(kind="last")
                break
        if ended.how not in (*FROM_OUTSIDE, RESTARTED, VANISHED) and (report := self._find_root_cause(end)):
            return report
        start = max(0, end - LAST_LINES)
        lines = [_unwrap_line(line)[0] for line in self._lines[start:end]]
        told = [i for i in range(len(lines)) if lines[i].strip() and not stack_traces.frame_at(lines, i)]
        chosen = [i for i in told if _ERROR.search(lines[i])] or told
        return _Report("last", lines[chosen[-1]], lines, start + chosen[-1], end) if chosen else None

    def _find_root_cause(self, end: int) -> _Report | None:
        """Returns the innermost cause of an exception that Java has logged as an error just before the line `end`.

        The lines after it are the same for every cause, such as `Exiting with code 1`.
        """
        start = max(0, end - REPORT_LINES_MAX)
        lines = [_unwrap_line(line)[0] for line in self._lines[start:end]]
        top = next((i for i in reversed(range(1, len(lines))) if _EXCEPTION.match(lines[i])), None)
        if top is None or not _SEVERE.search(COLOR.sub("", self._lines[start + top - 1])):
            return None
        if sum(not _JAVA_TRACE.match(line) for line in lines[top + 1 :]) > FAREWELL_LINES_MAX:
            return None
        root = max(i for i, line in enumerate(lines) if i == top or line.startswith("Caused by: "))
        return _Report("last", lines[root].removeprefix("Caused by: "), lines[root:], start + root, end)

    def uncaught(self, ended: Exit) -> _Report | None:
        """Returns the exception that ended the main thread of Python while sunder stopped the process."""
        if ended.how not in UNCAUGHT_EXITS:
            return None
        report = self.last_before(ended)
        if report is None or TRACEBACK not in report.lines[0] or _INTERRUPTED.match(report.text):
            return None
        earliest_ns, latest_ns = self._time(report.first)[1] or (0, 0)
        is_new = (earliest_ns if ended.how == TERMINATED else latest_ns) >= ended.running_ns
        return (
            report._replace(kind="uncaught")
            if is_new and _TOP_FRAME.search("".join(report.lines[1:2]))
            else None
        )

    def containing(self, texts: Iterable[str], alarms: set[int], exits: Sequence[Exit]) -> Iterator[Match]:
        """Yields some of the lines that contain one of these texts: those in `alarms`, the last one before each exit,
        and otherwise one per second.
        """
        for text in dict.fromkeys(texts):
            wanted, seen = text.lower(), set[int | None]()
            numbers = [number for number, line in enumerate(self._lines) if wanted in line.lower()]
            places = (bisect_left(numbers, self._count_lines_before(each)) for each in exits if numbers)
            needed = alarms | {numbers[place - 1] + 1 for place in places if place}
            for number in numbers:
                at_ns, between_ns = self._time(number)
                if (second := between_ns and between_ns[1] // 10**9) not in seen or number + 1 in needed:
                    seen.add(second)
                    yield Match(number + 1, "expected", text, at_ns, between_ns)

    def match(self, report: _Report) -> Match:
        at_ns, between_ns = self._time(report.first)
        if report.kind == "exception":
            return Match(report.first + 1, report.kind, clean_text(report.text), at_ns, between_ns)
        frames = stack_traces.own_frames(report.lines, is_race=report.kind == "race")
        trace = [clean_text(line.expandtabs(4)) for line in report.lines]
        if len(trace) > TRACE_LINES_MAX:  # some languages name the error first, and others last
            trace[TRACE_LINES_MAX - LAST_LINES - 1 : -LAST_LINES] = ["..."]
        error = FILE_ERROR_TEXT.search("\n".join(self._lines[report.first : report.end]))
        if error and trace and not any(map(FILE_ERROR_TEXT.search, trace)):
            trace.append(f"… {error[0]}")  # it was in a part that is not kept, and may explain the alarm
        return Match(
            report.first + 1,
            report.kind,
            clean_text(report.text.strip()),
            at_ns,
            between_ns,
            where=clean_text(", ".join(map(str, frames))),
            origin=clean_text(", ".join(dict.fromkeys(frame.name for frame in frames))),
            trace=tuple(trace) if len(trace) > 1 else (),
        )

    def _time(self, number: int) -> tuple[int | None, tuple[int, int] | None]:
        """Returns when a line was written, and the limits of this time by the harness's clock."""
        earlier = (log_lines.moment(line) for line in reversed(self._lines[max(0, number - 3) : number + 1]))
        stamp_ns, is_wall, _ = next(filter(None, earlier), (None, False, ""))
        if stamp_ns is not None and is_wall:
            stamp_ns = None if self._began_ns is None else stamp_ns - self._began_ns
        position = bisect_right(self._output.times, number, key=lambda each: each.line) - 1
        if position < 0:
            return stamp_ns, None
        _, earliest_ns, latest_ns = self._output.times[position]
        # A fault may have changed the node's clock, so use the line's own time only if it is possible.
        is_possible = stamp_ns is not None and earliest_ns <= stamp_ns <= latest_ns
        return stamp_ns if is_possible else latest_ns, (earliest_ns, latest_ns)


def _is_mention(line: str, text: str, lines: list[str]) -> bool:
    """Whether a line only talks about an alarm. `text` is its message, and `lines` are its report."""
    has_frames = any(stack_traces.frame_at(lines, i) for i in range(len(lines)))
    return bool(_CALM.match(line) and _MENTION.search(text)) and not has_frames


def _is_logged_panic(line: str, text: str) -> bool:
    """Whether a logger reports a panic in a field, or as an error whose message `text` begins with this word."""
    fields = _fields(line)
    values = (fields.get(name) for name in ("panic", "panic.payload"))
    if any(isinstance(each, str) and each not in ("", "false", "no", "off", "none") for each in values):
        return str(fields.get("level")).lower() not in ("trace", "debug", "info")  # these may print a setting
    return not (fields or _CALM.match(line)) and bool(_LOGGED_PANIC.match(text))


def _is_same_death(report: _Report, previous: _Report) -> bool:
    """Whether Erlang reports a death for the second time: first as that of a server, and then as that of a process."""
    return (
        report.text.startswith(_DEATH)
        and previous.text.startswith(_DEATH)
        and "Reason for" in previous.lines[0]
        and "Reason for" not in report.lines[0]
        and report.kind == previous.kind
        and erlang.list_frames(report.lines)[:1] == erlang.list_frames(previous.lines)[:1]
    )


def _is_aftermath(report: _Report, fatal: _Report) -> bool:
    """Whether a report only names the signal with which a program ends itself after the alarm `fatal`."""
    is_near = report.first - fatal.end <= AFTERMATH_LINES_MAX
    return is_near and bool(_SIGNAL.search(report.text)) and not _SIGNAL.search(fatal.text)


def _announces(lines: list[str], text: str) -> bool:
    """Whether `text` is the panic that a Go logger raises after it has logged the same message in `lines`.

    Go may append a remark to the message.
    """
    is_first = text.startswith("panic: ") and not any(line.startswith("panic: ") for line in lines)
    return is_first and text.removeprefix("panic: ").partition(" [recovered")[0] in lines[0]


def _is_raised_again(earlier: str, line: str) -> bool:
    """Whether a JSON line reports the recovery from the panic in the `earlier` line.

    Such a line quotes the panic's message, but not its error.
    """
    quoted = _fields(line).get("panic")
    return bool(quoted) and quoted in map(_fields(earlier).get, ("msg", "message", "M"))


def _continues(lines: list[str], text: str, kind: Alarm | Remark | None, has_frames: bool) -> bool:
    """Whether a line that looks like an alarm belongs to the report with these lines."""
    if text.startswith("panic: "):
        return _announces(lines, text)
    if text.lstrip().startswith(("SUMMARY: ", "Caused by: ")) or (text[:1].isspace() and "panic: " in text):
        return True
    is_repeated = _ADDRESS.sub("", text) in (_ADDRESS.sub("", line) for line in lines)
    is_fatal = any(_ALARMS[each].search(lines[0]) for each in ("assertion", "crash"))
    return (
        is_fatal and kind in ("assertion", "crash") and not has_frames and not is_repeated and len(lines) < 5
    )


_LEVELS = ("level", "lvl", "severity", "log.level", "@level", "L")
_MILDER_LEVEL = re.compile(r"\b(?:trace|debug|info|notice|warn(?:ing)?|err(?:or)?)\b", re.IGNORECASE)
_FIELDS = ("msg", "message", "@message", "MESSAGE", "M", "log", "panic", "panic.payload", "error", "err")
_TRACES = ("stacktrace", "stack", "stack_trace", "exception", "exc_info", "traceback", "trace", "backtrace")


def _fields(line: str) -> dict[str, Any]:
    """Returns the fields of a line in JSON, or an empty dict."""
    try:
        fields = msgspec.json.decode(line[line.index('{"') :], type=dict[str, Any])
    except ValueError, RecursionError:
        return {}
    inner = fields.get("fields")  # Rust's `tracing` puts the message there
    return cast("dict[str, Any]", inner) | fields if isinstance(inner, dict) else fields


def _is_fatal(line: str) -> bool:
    """Whether a line in JSON has a level with which loggers end the program."""
    fields = _fields(line)
    # For PostgreSQL, FATAL ends only one session.
    is_of_session = fields.get("error_severity") == "FATAL"
    levels = {str(fields.get(name)).lower() for name in _LEVELS}
    is_quoted = _MILDER_LEVEL.search(line.partition('{"')[0])  # as when a driver logs the error of its server
    return bool(levels & {"panic", "dpanic", "fatal"}) and not (is_of_session or is_quoted)


def _unwrap_line(line: str) -> list[str]:
    """Returns a line without its time and its prefix. A line in JSON may contain several lines.

    >>> _unwrap_line('db-1 | {"level": "panic", "msg": "no leader", "stacktrace": "main.f\\\\n\\\\tmain.go:3"}')
    ['no leader', 'main.f', '\\tmain.go:3']
    """
    line = COLOR.sub("", line).rstrip()
    fields = _fields(line)
    message = ": ".join(str(fields[name]).rstrip() for name in _FIELDS if fields.get(name))
    if any(name in fields for name in _FIELDS):
        # The console format of zap has its level and its message before the fields.
        before = _bare(line[: line.index('{"')])
        message = f"{before}{message}" if _SIGN.search(before.lower()) else message
        text = "\n".join([message, *(fields[name] for name in _TRACES if isinstance(fields.get(name), str))])
    else:
        text = _bare(line)
        text = text.replace("\\n", "\n").replace("\\t", "\t") if "\\n\\t" in text else text
    return [piece for part in text.split("\n") for piece in _shorten(part)]


def _shorten(line: str) -> Iterator[str]:
    """Yields the beginning of a line, and the first later piece that has an alarm."""
    yield line[:LINE_MAX]
    for start in range(LINE_MAX // 2, len(line) - LINE_MAX // 2, LINE_MAX // 2):
        piece = f"…{line[start : start + LINE_MAX]}…"
        for pattern in _ALARMS.values() if _SIGN.search(piece.lower()) else ():
            if found := pattern.search(piece):
                yield piece[found.start() :]
                return


def _bare(line: str) -> str:
    for _ in range(2):  # the prefix may stand before or after the time
        if (found := log_lines.moment(line)) and line.endswith(found[2]):
            # Keep the indentation of frames.
            indented = line[: len(line) - len(found[2])]
            line = indented[len(indented.rstrip()) + 1 :] + found[2]
        prefix = _PREFIX.match(line)
        line = line[prefix.end() if prefix else 0 :]
    return line


def clean_text(text: str) -> str:
    """Removes memory addresses, which differ from run to run, and cuts off long text."""
    text = "".join(each for each in _ADDRESS.sub("0x…", text.rstrip()) if each.isprintable())
    return text if len(text) <= TEXT_MAX else f"{_cut(text, TEXT_MAX - 1)}…"


def _cut(text: str, size: int) -> str:
    """Returns at most `size` characters of a text.

    If the text names a file error, keeps that, because it may explain an alarm.
    """
    error = FILE_ERROR_TEXT.search(text) if len(text) > size else None
    end = f"… {error[0]}" if error and error.end() > size else ""
    return text[: size - len(end)] + end
