"""Proves that backups were restored, and splits a history at its restores.

A restore undoes everything that happened after the backup. So checkers judge several histories. For each restore, there
is a history that ends where the restore began. One more history contains the entire run. In this history, the
operations between a backup and the end of its restore may or may not have taken effect. All other successful operations
must have taken effect.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from typing import Any, NamedTuple, cast

import msgspec

from sunder.checkers.health.faults import find_unhealed_families, heals_of
from sunder.checkers.health.maintenance import MISTAKES
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    anomaly,
    conclude,
    how_often,
    mark_met,
    mark_unmet,
    mark_untested,
)
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation, match_events
from sunder.history.op import BACKUP, NEMESIS, PROBE, Op
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of
from sunder.timeline.formation import read_first_formation
from sunder.timeline.observations import read_observations
from sunder.timeline.steps import evidence, family_of, seen_after


class RestoredCanary(msgspec.Struct, frozen=True):
    """The canary of a restored backup at the end of the run. It is the value of the observation `restored`."""

    key: str
    """The key that was written before the backup. Empty if none could be written."""
    was_changed: bool
    """Whether a node showed another value between the backup and the restore."""
    states: dict[str, str]
    """What each node returned: the value in the backup (`saved`), a later one (`changed`), or nothing (`empty`)."""

    def nodes(self, state: str) -> str:
        return ", ".join(node for node, each in self.states.items() if each == state)


class Restored(NamedTuple):
    """The events at which a backup and its restore began and ended. `end` is NEVER if the restore never succeeded."""

    backup_begin: int
    backup_end: int
    begin: int
    end: int
    end_ns: int


class Restore(Checker):
    """Proves that a restore undid a write that came after the backup.

    Reports lost data, and a restore that keeps failing.
    """

    name = "restore"
    claim = "a restore brings back the data of the backup"
    subject = "run"
    guarantee = Any
    rank = (
        Kind("lost", "Lost in a restore", Category.LOSS),
        Kind("restore-failed", "Backup cannot be restored"),
    )

    def check(self, history: History) -> Verdict:
        canaries = read_observations(history, "restored", RestoredCanary)
        done = restores(history)
        failed = _failed_attempts(history, done)
        # A restore that failed may have left any data.
        found = [*_failure(history, failed)] if failed else [*_losses(canaries)]
        proof = _proof(history, done, failed, [canary for _, canary in canaries])
        return conclude(history, self, found, judged=BACKUP in history.header.families, proofs=[proof])


def _failed_attempts(history: History, done: list[Restored]) -> list[Operation]:
    """Returns the attempts to restore the last backup, if none of them has succeeded."""
    never = [each for each in done if each.end == NEVER]
    return [op for op in heals_of(history, BACKUP) if never and op.index >= never[0].begin]


def _error(attempt: Operation) -> str:
    return str(seen_after(attempt).get("problem") or "it never ended").removeprefix("`heal` failed ")


def _failure(history: History, attempts: list[Operation]) -> Iterator[Anomaly]:
    """Yields an anomaly if a restore failed repeatedly, even after all other faults had ended."""
    calm = [op for op in attempts if op.index > history.phases.get("heal", NEVER) and op.type == "ok"]
    if (
        len(calm) > 1
        and not find_unhealed_families(history)
        and not any(each in _error(calm[-1]) for each in MISTAKES)
    ):
        message = (
            f"Backup cannot be restored: `restore` failed {how_often(len(attempts))}, even after all other faults had "
            f"ended; the last error was: {_error(calm[-1])}"
        )
        steps = [(calm[0], "the restore failed, although no fault was active"), (calm[-1], "it failed again")]
        yield anomaly("restore-failed", None, message, steps)


def _losses(canaries: list[tuple[Operation, RestoredCanary]]) -> Iterator[Anomaly]:
    for op, canary in canaries:
        if {*canary.states.values()} == {"empty"}:
            message = (
                f"Lost in a restore: {canary.key} was written and read before the backup began, but after the restore "
                f"{canary.nodes('empty')} returned nothing for it"
            )
            yield anomaly("lost", canary.key, message, [(op, f"no node has {canary.key} any more")])


def _proof(
    history: History, done: list[Restored], failed: list[Operation], canaries: list[RestoredCanary]
) -> Proof:
    name = Restore.name
    backups = [op for op in history.nemesis if family_of(op) == BACKUP and not op.invoke.meta.get("heal")]
    missed = [op for op in backups if evidence(op).get("verified") is not True]
    if failed:
        return mark_unmet(name, f"the restore did not succeed: {_error(failed[-1])}")
    if missed and (missed == backups or history.header.config.get("faults")):
        why = seen_after(missed[0]).get("problem") or (missed[0].complete and missed[0].complete.error)
        return mark_unmet(
            name, f"no backup was taken at {missed[0].invoke.time / 1e9:.0f} s: {why or 'it never ended'}"
        )
    if not done:
        what = "the backup was never restored" if backups else "no backup was taken"
        return mark_untested(name, f"{what}: make the run longer, or the interval between faults shorter")
    for canary in canaries:
        if canary.was_changed and (stale := canary.nodes("changed")):
            return mark_unmet(
                name,
                f"the restore had no effect: {stale} still returned what was written to {canary.key} after the backup. "
                "`restore` must replace the data with that of the backup, on all nodes",
            )
        if canary.nodes("empty"):
            return mark_unmet(name, f"the restore did not bring {canary.key} back on {canary.nodes('empty')}")
    scope = Scope.of(history.select_observations("restored"), nodes=history.header.serving)
    if proved := sum(each.was_changed and bool(each.nodes("saved")) for each in canaries):
        return mark_met(
            name,
            f"{proved} of {plural.count(len(done), 'restore')} undid a write that came after the backup",
            scope.counting(proved, "restores"),
        )
    if not canaries:
        return mark_unmet(name, "the history does not show whether the restore had an effect")
    if undone := _undone_record(history, done):
        return mark_met(
            name,
            f"no canary could be written, but the restore took back the record {undone}",
            scope.counting(1, "restores"),
        )
    if (formed := read_first_formation(history)) and formed.saw:  # so the client can handle canaries
        return mark_untested(
            name,
            "nothing shows that the restore had an effect, because its canary could not be written and read in time",
        )
    return mark_unmet(
        name,
        "nothing shows that the restore had an effect, because no canary could be written before and after the backup. "
        "The client needs `read(key)` and `write(key, value)`, or other operations that work on any key",
    )


def _undone_record(history: History, done: list[Restored]) -> str:
    """Returns a record or a message that was stored between a backup and its restore, and that no client got later.

    Returns "" if there is none, or if no final read shows that it is gone.
    """
    reads = [op for op in history.select("poll", "dequeue", "drain") if op.type == "ok"]
    for restore in done if any(op.meta.get("final") for op in reads) else ():
        # A message that was taken from its queue is gone even without a restore.
        shown = {
            repr(part)
            for op in reads
            if op.f != "poll" or op.index > restore.end
            for part in _parts([each[-1:] for each in op.value or ()] if op.f == "poll" else op.value)
        }
        for op in history.select("send", "enqueue"):
            is_between = op.type == "ok" and restore.backup_end < op.index and op.end < restore.begin
            if is_between and repr(op.invoke.value) not in shown:
                return str(op.invoke.value)
    return ""


def restores(history: History) -> list[Restored]:
    """Returns the restores of a run, in order. Repeated attempts to restore a backup count as one restore."""
    if BACKUP not in history.header.families:
        return []
    found: list[Restored] = []
    backups = (each for each in timeline_of(history).select(Harm.RESTORED) if each.certain and each.endings)
    for done, group in groupby(backups, key=lambda each: each.ended_by):
        # An attempt that has failed may have changed any data, and may have brought back an earlier backup.
        own = [*group]
        begin = own[0].endings[0].index
        earliest = max(each.cause.index for each in own if each.cause.index < begin)
        end, end_ns = (done.end, done.end_ns) if done else (NEVER, NEVER)
        found.append(Restored(earliest, own[-1].cause.end, begin, end, end_ns))
    return found


def timelines(history: History) -> list[History]:
    """Returns the histories that checkers should judge. If no backup was restored, this is only the given history."""
    done = restores(history)
    if not done:
        return [history]
    found: list[History] = []
    events = [*history.events]
    for each in done:
        found.append(History(history.header, events[: each.begin]))
        if each.end == NEVER:  # the last restore failed, and nothing is known about the data
            return found
        events = _mark_undone_operations(events, (each.backup_begin, each.backup_end), (each.begin, each.end))
    return [*found, History(history.header, events)]


def _mark_undone_operations(events: list[Op], backup: tuple[int, int], restore: tuple[int, int]) -> list[Op]:
    """Marks the clients' operations between a backup and the end of its restore as uncertain.

    `backup` and `restore` are the events at which each began and ended. If all values are unique, and no answer after
    the restore shows a value that was written after the backup, the restore has certainly undone the operations in
    between. So they count as failed, and a delete among them cannot explain missing data.
    """
    between = [
        (event, asked)
        for event, asked in match_events(events)
        if event.type == "ok" and asked is not None and event.process not in (NEMESIS, PROBE)
        if event.index > backup[0] and asked.index < restore[1]
    ]
    written = Counter((asked.f, each) for _, asked in between for each in _parts(asked.value))
    shown = {part for each in events[restore[1] :] if each.type == "ok" for part in _parts(each.value)}
    exact = written.total() == len(written) and shown.isdisjoint(value for _, value in written)
    changed = events.copy()
    for event, asked in between:
        inside = asked.index > backup[1] and event.index < restore[0]
        # A client that has released a lock no longer holds it, even if the database has forgotten the release.
        outcome = "fail" if exact and inside and asked.f != "release" else "info"
        changed[event.index] = msgspec.structs.replace(event, type=outcome, value=asked.value)
    return changed


def _parts(value: Any) -> Iterator[Any]:
    """Yields all numbers and texts in a value.

    >>> [*_parts([["append", 1, 2], {"a": None}])]
    ['append', 1, 2, 'a']
    """
    if isinstance(value, dict):
        value = [*cast("dict[Any, Any]", value).items()]
    if isinstance(value, list | tuple):
        for each in cast("list[Any]", value):
            yield from _parts(each)
    elif value is not None:
        yield value
