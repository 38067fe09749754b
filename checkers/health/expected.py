"""Decides whether a system has declared an exit or an alarm as expected (docs/reference/checkers.md)."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, cast

from sunder.checkers.guarantees import CrashGuarantee, ExpectedExit, guarantee_of
from sunder.checkers.health.faults import (
    CRASH_AT_FAILPOINT,
    FILE_ERROR,
    description,
    evidence,
    family_of,
    find_injection,
    seen_after,
)
from sunder.history.alarms import FILE_ERROR_TEXT, Match
from sunder.history.cluster_state import STARTING, read_state
from sunder.history.history import NEVER, History, Operation

HEALED_AS = {
    **dict.fromkeys(("stop", "new-address", "power", "wipe", "rollback", "failpoint"), "kill"),
    **dict.fromkeys(("rot", "fsync", "slow-disk"), "disk-full"),
    "throttle": "pause",
}
"""Fault families that the heal of another family ends."""

STARTS = ("restart", "mend-disk")
"""The heals that start dead processes, and wait until they serve clients."""

_BLUNDER = re.compile(
    r"out of (?:range|bounds)|SIGSEGV|Sanitizer|DATA RACE"
    r"|double free|(?:free|malloc|realloc|munmap_chunk)\(\): |corrupted (?:size|double)|(?:stack smashing|overflow) detected"
    r"|runtime error|(?:close of|send on) (?:closed|nil) channel|nil map|concurrent map|of unlocked|negative WaitGroup"
    r"|OutOfBounds|NullPointer|ClassCast|ConcurrentModification"
    r"|NoneType|\b(?:UnboundLocal|Name|Attribute|Type|Index|Key|Reference)Error\b|on a `None` value"
)
"""Matches the crashes of a program that has gone on after an error, instead of giving up. The lines of the pattern cover
any language, C, Go, Java, and the rest."""


class Window(NamedTuple):
    """A time in which an exit of one node is expected, if its log has the declared text. Only a file error needs none."""

    expected: ExpectedExit
    begin_ns: int
    end_ns: int

    def overlaps(self, earliest_ns: int, latest_ns: int) -> bool:
        return earliest_ns <= self.end_ns and self.begin_ns <= latest_ns

    def explains(self, lines: Sequence[Match], more: Sequence[str] = ()) -> bool:
        """Whether this is the cause of some lines of the log. `more` has further texts that belong to them."""
        texts = [*(each.text for each in lines), *more]
        if self.expected.log:
            return any(self.expected.log.lower() in text.lower() for text in texts)
        if any(map(_BLUNDER.search, texts)):
            return False
        return not any(map(_is_claim, lines)) or any(map(_names_error, lines))

    def __str__(self) -> str:
        if not self.expected.log:
            return "right after one of its file operations had failed"
        return f'expected under {self.expected.fault} with "{self.expected.log}"'


def _is_claim(line: Match) -> bool:
    """Whether a program or its user says that something impossible has happened."""
    return line.kind in ("assertion", "declared") or (line.is_alarm and "AssertionError" in line.text)


def _names_error(line: Match) -> bool:
    return any(map(FILE_ERROR_TEXT.search, (line.text, *line.trace)))


def windows(history: History, node: str) -> list[Window]:
    """Returns the times in which a node may exit: each declared fault until its end, and the node's next start.

    Any program may also give up at a file error that sunder has injected, until sunder kills it. Many do not name the error,
    but a failed assertion or a declared alarm must.
    """
    found = [
        Window(ExpectedExit(FILE_ERROR, ""), moment[1], fault.end_ns)
        for fault in history.nemesis
        if fault.f == FILE_ERROR
        and node in description(fault).get("nodes", ())
        and seen_after(fault).get("reached")
        if (moment := find_injection(history, fault))
    ]
    for expected in guarantee_of(history, "crashes", CrashGuarantee).expected:
        for fault in disruptions(history):
            hit = nodes_hit(fault, history.header.nodes)
            has_killed = evidence(fault).get("verified") is True or description(fault).get("starting")
            is_crash = fault.f in CRASH_AT_FAILPOINT and has_killed
            families = (family_of(fault), CRASH_AT_FAILPOINT[fault.f] if is_crash else None)
            if fault.f == "new-address":
                families += ("kill",)
            if expected.fault not in families or not (node in hit or expected.any_node):
                continue
            until_ns = end_ns(history, fault, [node] if node in hit else hit)
            found.append(Window(expected, fault.invoke.time, until_ns + round(expected.after_seconds * 1e9)))
            if start := next((op for op in starts(history, node) if op.index > fault.index), None):
                found.append(Window(expected, start.invoke.time, _started_ns(history, start, node)))
    return found


def disruptions(history: History) -> list[Operation]:
    """Returns the faults that may have taken effect, without their heals."""
    return [op for op in history.nemesis if op.possible and not op.invoke.meta.get("heal")]


def heals(history: History, fault: Operation, nodes: list[str]) -> Iterator[Operation]:
    """Yields the later heals that try to end a fault on one of these nodes."""
    families = (family_of(fault), HEALED_AS.get(family_of(fault)))
    for op in history.nemesis:
        is_heal = op.index > fault.index and op.possible and op.invoke.meta.get("heal")
        if is_heal and family_of(op) in families and {*nodes} & {*nodes_hit(op, history.header.nodes)}:
            yield op


def starts(history: History, node: str) -> Iterator[Operation]:
    """Yields the heals that started a new process on this node."""
    for op in history.nemesis:
        before: Any = evidence(op).get("before")
        if op.f in STARTS and isinstance(before, dict) and cast("dict[str, Any]", before).get(node) == "dead":
            yield op


def nodes_hit(fault: Operation, nodes: tuple[str, ...]) -> list[str]:
    """Returns the nodes that a fault names, including the ends of links. If it names none, returns all nodes."""
    names: set[str] = set()
    waiting: list[Any] = [description(fault)]
    while waiting:
        part = waiting.pop()
        if isinstance(part, str):
            names.add(part)
        elif isinstance(part, dict):
            waiting += [*cast("dict[Any, Any]", part), *cast("dict[Any, Any]", part).values()]
        elif isinstance(part, list | tuple):
            waiting += cast("list[Any]", part)
    return [node for node in nodes if node in names] or list(nodes)


def end_ns(history: History, fault: Operation, nodes: list[str]) -> int:
    """Returns when a fault had ended on these nodes. If its heal starts them, returns when they had started."""
    if description(fault).get("instant"):
        return fault.end_ns
    for heal in heals(history, fault, nodes):
        if heal.f in STARTS:
            return max(_started_ns(history, heal, node) for node in nodes)
        if evidence(heal).get("verified") is not False and (moment := find_injection(history, heal)):
            # A change of the members starts a node, and ends only when this node serves clients.
            return heal.end_ns if heal.f == "settle-ring" else moment[1]
    return NEVER


def _started_ns(history: History, start: Operation, node: str) -> int:
    """Returns when a start had succeeded or failed. A node may still be starting when its heal is recorded."""
    if seen_after(start).get(node) != STARTING:
        return start.end_ns
    for probe in history.select_observations("cluster-state"):
        if probe.index > start.end and (state := read_state(probe.value)) and node not in state.silent:
            return probe.end_ns
    return NEVER
