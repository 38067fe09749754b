"""Explains how a node lost a change in a restart."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from sunder.harness.common.wording import clock
from sunder.harness.explain.life import disks
from sunder.harness.explain.life.lanes import Moment, Trail
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.store.steps import Changed, HintStored

DESTRUCTIVE = ("wipe", "rollback", "rot", "damage")
"""The faults that destroy durable data."""


def explain_restart(
    trail: Trail, start: Moment, faults: Sequence[FaultSpan], *, must_keep: bool
) -> Iterator[Mistake]:
    """Yields a mistake if the node should have kept a change that it lost in the restart `start`.

    A node may lose a change that was not durable yet, or that a fault destroyed on its disk. With `must_keep`, these
    two cases count as mistakes too.
    """
    stored = _find_forgotten(trail, start)
    if stored is None or (not must_keep and list_damages(faults, start, stored.at_ns)):
        return
    saved, events = disks.follow_saving(trail.lanes, stored), trail.lanes.events
    said = f"{start.node} restarted at {clock(start.at_ns)} without {_name(trail, stored)}"
    if saved.write is None or saved.sync is None:
        fate = (
            "written it to a file"
            if saved.write is None
            else f"synced {events[saved.write].target} after writing it"
        )
        if must_keep or disks.has_synced_later(trail.lanes, stored, start):
            said += f". It had stored that at {clock(stored.at_ns)}, but had never {fate}."
            yield Mistake([said], stored.place, "never durable", {start.place: ""})
        return
    file = events[saved.write].target
    said += f", which it had synced to {file} at {clock(saved.synced_ns)}."
    reason, place, mark, text = _explain_files(trail, stored, start, faults)
    yield Mistake(
        [f"{said} {reason}"], place, mark, {saved.sync: f"syncs {file} with it", start.place: "", place: text}
    )


def _find_forgotten(trail: Trail, start: Moment) -> Moment | None:
    """Returns the step whose effect the restart has undone: the last change of the record, or the storing of a hint."""
    own = [each for each in trail.moments[::-1] if each.node == start.node and each.place < start.place]
    was, now = start.was, start.now
    changed = next(
        (e for e in own if isinstance(e.step, Changed) and e.record == was.record != now.record), None
    )
    missing = {*was.hints} - {*now.hints}
    hints = (e for e in own if isinstance(e.step, HintStored) and (e.step.target, e.record) in missing)
    hinted = next((each for each in hints if trail.has(each.record)), None)
    return changed if changed and (trail.has(changed.record) or not hinted) else hinted


def _name(trail: Trail, stored: Moment) -> str:
    if isinstance(stored.step, HintStored):
        return f"its hint for {stored.step.target} with {trail.subject.name}"
    return (
        f"its record {trail.write_record(stored.record)}"
        if stored.record.versions
        else "its removal of the key"
    )


def _explain_files(
    trail: Trail, stored: Moment, start: Moment, faults: Sequence[FaultSpan]
) -> tuple[str, int, str, str]:
    """Explains how a synced change was lost. Returns a sentence, and the index, mark and row text of the event to blame."""
    events = trail.lanes.events
    files, destroyed = disks.follow_files(trail.lanes, stored, start)
    if destroyed is not None:
        event = events[destroyed]
        old = event.content.decode(errors="replace")
        verb = {"rename": f"renames {old} over", "unlink": "deletes"}.get(event.kind, "truncates")
        said = (
            f"At {clock(event.at_ns)}, it {verb} {event.target}. It had copied that change to no other file."
        )
        return said, destroyed, "the last file with it", f"{verb} {event.target}"
    cuts = (e.verified_ns or e.start_ns for e in faults if e.family == "power" and start.node in e.effects)
    cut_ns = next((each for each in cuts if stored.at_ns <= each <= start.at_ns), None)
    if cut_ns and (created := disks.find_unsynced_name(events, start, files, cut_ns)) is not None:
        event = events[created]
        said = f"It had created {event.target} at {clock(event.at_ns)}, but had not synced the directory when it lost power."
        return said, created, "the name is never synced", f"creates {event.target}"
    said = (
        f"It had not deleted or replaced {' or '.join(sorted(files))}, to which it had written that change."
    )
    return said, start.place, "a durable change is gone", ""


def list_damages(faults: Sequence[FaultSpan], start: Moment, since_ns: int) -> list[FaultSpan]:
    """Returns the faults that have destroyed durable data of a node between a time and its restart."""
    own = (each for each in faults if each.fault in DESTRUCTIVE and start.node in each.effects)
    earlier = (each for each in own if each.requested_ns <= start.at_ns)
    return [each for each in earlier if since_ns <= (each.healed_ns or each.verified_ns or each.start_ns)]
