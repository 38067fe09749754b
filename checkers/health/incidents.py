"""Incidents: observations of a checker that count against the database unless a fault excuses them."""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from sunder.history.history import NEVER, Operation
from sunder.timeline.episodes import Span
from sunder.timeline.steps import Subject


class IncidentKind(StrEnum):
    """The kinds of incidents. Each value is the description that the docs and the report show."""

    TRANSIENT_ERROR = "a timeout, a lost connection or an unavailable node"
    CLOSED_PORT = "a refused connection"
    OTHER_ERROR = "an error of another class"
    DAMAGE_ERROR = "an error of the class `damage`"
    BLOCKED_ERROR = "an error of an operation that may need a lock"
    UNREADABLE_ANSWER = "an unreadable answer"
    KILLED_CLIENT = "a killed client"
    REFUSALS = "a series of refused writes"
    SLOW_FAILURE = "the latency of a failed operation"
    OUTAGE = "an outage"
    BLOCKED_OUTAGE = "an outage of operations that may need a lock"

    ALARM = "an exit or an alarm"
    PANIC = "a panic, a failed assertion or a fatal signal"
    QUOTED_FILE_ERROR = "an exit or an alarm that names a file error"
    PLAIN_EXIT = "an exit without a panic"
    SIGNALLED_EXIT = "an exit by SIGKILL or SIGTERM"
    CLEAN_EXIT = "an exit without an error status"
    MANAGED_EXIT = "the exit of a managed server, a job or a child process"
    INTERRUPTED_THREAD = "an interrupted thread"
    NO_SPACE_ALARM = "a logged lack of space"
    DISK_ALARM = "a logged disk error"
    DAMAGE_ALARM = "logged damage of a file"

    SLOW_STOP = "a stop that needs a kill"
    BLOCKED_STOP = "a stop that may wait for a disk or for peers"
    NO_FAILOVER = "a missing failover"
    SECOND_ABSENCE = "a majority that accepts no write"
    SILENT_NODE = "a node that answers nothing after an error of its disk"
    LASTING_FAILURE = "failures that never end"
    LAST_REFUSAL = "the last of these failures, if it is a refusal"
    LAST_TIMEOUT = "the last of these failures, if it is a timeout"
    UNREADABLE_PROPERTY = "an exception in a property"
    STEP_BACK = "a growing property that goes back"


class Incident(NamedTuple):
    kinds: tuple[IncidentKind, ...]
    """All kinds that the incident matches. The first describes it best."""
    span: Span
    """The time in which its cause may lie."""
    node: str | None = None
    """None if it may come from any node."""
    client: int | None = None
    lines: Sequence[tuple[str, int]] = ()
    """The related lines of the node's log, each with the latest time at which it may have been written."""
    test: Operation | None = None
    """The fault whose outcome is judged, such as a stop. It cannot excuse itself."""

    def may_be_on(self, subject: Subject) -> bool:
        return subject == self.client if isinstance(subject, int) else self.node in (subject, None)

    def quotes(self, words: str, since_ns: int) -> bool:
        return any(words.lower() in text.lower() for text, latest_ns in self.lines if since_ns <= latest_ns)

    def __str__(self) -> str:
        where = f" on {self.node}" if self.node else ""
        when = f" at {self.span.end_ns / 1e9:.1f} s" if self.span.end_ns < NEVER else ""
        return f"{self.kinds[0]}{where}{when}"
