"""Finds the entries that the earliest notes cover. No entry has their ids, so what the entry shows decides.

| the id of the note                | it covers an entry with one of its symptoms, if             |
|-----------------------------------|-------------------------------------------------------------|
| a commit, `1e328a07`              | the entry is traced to this commit                          |
| a bug, `set_full/lost+kill`       | the entry needs the same faults, or all its runs have them  |
| a fingerprint, `set_full/lost`    | all its runs show one of the note's fingerprints            |

The fingerprint of an alarm had no error, so its note covers each error at its frames, as it always did.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.harness.campaign.notes import Note
from sunder.harness.judging.migrations import migrate_fingerprint
from sunder.harness.reproduce.conditions import Conditions

if TYPE_CHECKING:
    from sunder.harness.campaign.entries import Entry, Run

STALE_READ, LOST_WRITE = "linearizability/stale-read", "linearizability/lost"
"""A lost write of a register had the fingerprint of a stale read. A note adds this, without a system, if its author saw one."""


def find_heirs(notes: Mapping[str, Note], entries: Iterable[Entry]) -> dict[str, Note]:
    """Returns today's note for each entry that one of these notes covers, by the id of the entry."""
    ranked = sorted(notes.items(), key=lambda each: each[1].is_decision)
    heirs = ((entry.id, _inherit(name, note, entry)) for entry in entries for name, note in ranked)
    return {name: heir for name, heir in heirs if heir}


def _inherit(name: str, note: Note, entry: Entry) -> Note | None:
    kinds, then, needs = _list_fingerprints(note), note.conditions, entry.needs
    symptoms = {*map(migrate_fingerprint, kinds)}
    if kinds and not entry.failure.is_named(symptoms):
        return None
    if name.partition("+")[0] not in kinds:
        commit = entry.trace and entry.trace.commit
        is_covered, then = bool(commit and commit.id.startswith(name)), Conditions()
    elif entry.failure.category is Category.ALARM:
        is_covered, then = True, Conditions()
    elif "+" not in name:
        is_seen = all(_has_shown(run, kinds) for run in entry.all_runs)
        is_covered = is_seen and (needs is None or not then.faults or then.allow(needs))
    elif needs is None:
        is_covered = all(run.job.conditions.allow(then) for run in entry.all_runs)
    else:
        is_covered = needs.effects == then.effects and needs.allow(then)
    seen = {each.symptom for each in (entry.failure, *entry.also) if each.is_named(symptoms)}
    heir = replace(note, symptoms=tuple(sorted(seen)), conditions=then, fingerprints=None, version=2)
    return heir if is_covered else None


def _list_fingerprints(note: Note) -> set[str]:
    kinds = {*(note.fingerprints or ())}
    if LOST_WRITE not in kinds:
        return kinds
    stale = (each for each in kinds if each.startswith(STALE_READ))
    return kinds - {LOST_WRITE} | {each.replace(STALE_READ, LOST_WRITE) for each in stale}


def _has_shown(run: Run, fingerprints: Collection[str]) -> bool:
    alike = (each for each, _ in run.job.failures if each.symptom == run.failure.symptom)
    return any(each.fingerprint in fingerprints for each in alike)
