"""Explains how a node lost a change in a restart."""

from collections.abc import Iterator, Sequence

from sunder.checkers.dynamo.sightings import SETTLE_NS
from sunder.harness.common.wording import clock
from sunder.harness.explain.life import saving
from sunder.harness.explain.life.mistake import Mistake, Place
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.history import NEVER
from sunder.nemeses.harm import Harm

CHANGES_FILES = Harm.WIPED | Harm.ROLLED_BACK | Harm.DAMAGED
"""The harms that destroy durable data."""


def find_crash(faults: Sequence[FaultSpan], moment: Moment) -> FaultSpan | None:
    """Returns the first fault that has ended the node's process while nothing showed its record."""
    crashes = (each for each in faults if each.harm & (Harm.DOWN | Harm.FILE_ERROR | CHANGES_FILES))
    own = (each for each in crashes if moment.node in each.effects and each.requested_ns <= moment.at_ns)
    since_ns = moment.at_ns - moment.unseen_ns
    found = (each for each in own if max(each.find_last_ns(moment.node), each.verified_ns or 0) >= since_ns)
    return next(found, None) if moment.unseen_ns else None


def may_lose(trail: Trail, loss: Moment, crash: FaultSpan, faults: Sequence[FaultSpan]) -> bool:
    """Whether a crash explains a loss: the node's copy may not have been durable yet, or a fault has damaged its files."""
    gain = next(e for e in trail.moments[loss.place :: -1] if e.node == loss.node and trail.is_gain(e))
    durable_ns = gain.at_ns + SETTLE_NS
    if gain.kind == "disk write":  # only a power loss destroys what a process has written
        has_cut = any(e.cuts_power and e.start_ns <= loss.at_ns for e in _list_since(faults, gain))
        durable_ns = saving.follow(trail.lanes, gain).synced_ns if has_cut else 0
    return crash.start_ns < durable_ns or bool(list_damages(faults, loss, gain.at_ns))


def _list_since(faults: Sequence[FaultSpan], moment: Moment) -> Iterator[FaultSpan]:
    return (e for e in faults if moment.node in e.effects and e.find_last_ns(moment.node) >= moment.at_ns)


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
    saved, events = saving.follow(trail.lanes, stored), trail.lanes.events
    said = f"{start.node} restarted at {clock(start.at_ns)} without {_name(trail, stored)}"
    if saved.write is None or saved.sync is None:
        fate = (
            "written it to a file"
            if saved.write is None
            else f"synced {events[saved.write].target} after writing it"
        )
        if must_keep or saving.has_synced_later(trail.lanes, stored, start):
            said += f". It had stored that at {clock(stored.at_ns)}, but had never {fate}."
            yield Mistake([said], stored, "never durable", {start: ""})
        return
    file = events[saved.write].target
    said += f", which it had synced to {file} at {clock(saved.synced_ns)}."
    reason, place, mark, text = _explain_files(trail, stored, start, faults)
    yield Mistake(
        [f"{said} {reason}"], place, mark, {saved.sync: f"syncs {file} with it", start: "", place: text}
    )


def _find_forgotten(trail: Trail, start: Moment) -> Moment | None:
    """Returns the step whose effect the restart has undone: the last change of the record, or the storing of a hint."""
    own = [each for each in trail.moments[: start.place][::-1] if each.node == start.node]
    was, now = start.was, start.now
    changed = next((e for e in own if e.kind == "change" and e.record == was.record != now.record), None)
    missing = {*was.hints} - {*now.hints}
    hints = (each for each in own if each.kind == "hint" and (each.target, each.record) in missing)
    hinted = next((each for each in hints if trail.has(each.record)), None)
    return changed if changed and (trail.has(changed.record) or not hinted) else hinted


def _name(trail: Trail, stored: Moment) -> str:
    if stored.kind == "hint":
        return f"its hint for {stored.target} with {trail.subject.name}"
    return (
        f"its record with {trail.write_record(stored.record)}"
        if stored.record.versions
        else "its removal of the key"
    )


def _explain_files(
    trail: Trail, stored: Moment, start: Moment, faults: Sequence[FaultSpan]
) -> tuple[str, Place, str, str]:
    """Explains how a synced change was lost. Returns a sentence, and the place, mark and row text of the event to blame."""
    events, files = trail.lanes.events, saving.follow_to_restart(trail.lanes, stored, start)
    if files.destroyed != NEVER:
        event = events[files.destroyed]
        old = event.content.decode(errors="replace")
        verb = {"rename": f"renames {old} over", "unlink": "deletes"}.get(event.kind, "truncates")
        said = (
            f"At {clock(event.at_ns)}, it {verb} {event.target}. It had copied that change to no other file."
        )
        return said, files.destroyed, "the last file with it", f"{verb} {event.target}"
    paths = {each.path for each in files.copies if each.destroyed == NEVER}
    cuts = (e.verified_ns or e.start_ns for e in faults if e.cuts_power and start.node in e.effects)
    cut_ns = next((each for each in cuts if stored.at_ns <= each <= start.at_ns), None)
    if cut_ns and (created := saving.find_unsynced_name(trail.lanes, start, paths, cut_ns)) is not None:
        event = events[created]
        said = f"It had created {event.target} at {clock(event.at_ns)}, but had not synced the directory when it lost power."
        return said, created, "the name is never synced", f"creates {event.target}"
    said = (
        f"It had not deleted or replaced {' or '.join(sorted(paths))}, to which it had written that change."
    )
    return said, start, "a durable change is gone", ""


def list_damages(faults: Sequence[FaultSpan], start: Moment, since_ns: int) -> list[FaultSpan]:
    """Returns the faults that have destroyed durable data of a node between a time and its restart."""
    own = (each for each in faults if each.harm & CHANGES_FILES and start.node in each.effects)
    earlier = (each for each in own if each.requested_ns <= start.at_ns)
    return [each for each in earlier if since_ns <= (each.healed_ns or each.verified_ns or each.start_ns)]
