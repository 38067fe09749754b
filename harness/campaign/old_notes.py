"""Finds the entries that the earliest notes cover. No entry has their ids, so what the entry shows decides.

| the id of the note                | it covers an entry with one of its symptoms, if             |
|-----------------------------------|-------------------------------------------------------------|
| a commit, `1e328a07`              | the entry is traced to this commit                          |
| a bug, `set_full/lost+kill`       | shrinking has shown that the entry needs the same faults    |
| a fingerprint, `set_full/lost`    | all its runs show one of the note's fingerprints            |

The fingerprint of an alarm had no error, so its note covers each error at its frames, as it always did.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Outcome, Trace
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.migrations import migrate_fingerprint
from sunder.harness.reproduce.conditions import Conditions

STALE_READ, LOST_WRITE = "linearizability/stale-read", "linearizability/lost"
"""A lost write of a register had the fingerprint of a stale read. A note adds this, without a system, if its author saw one."""


class Shown(NamedTuple):
    """What an entry shows."""

    failure: Failure
    jobs: Sequence[Outcome]
    needs: Conditions | None
    trace: Trace | None


def find_heirs(notes: Mapping[str, Note], entries: Mapping[str, Shown]) -> dict[str, Note]:
    """Returns today's note for each entry that one of these notes covers, by the id of the entry."""
    ranked = sorted(notes.items(), key=lambda each: each[1].is_decision)
    heirs = ((name, _inherit(old, note, entry)) for name, entry in entries.items() for old, note in ranked)
    return {name: heir for name, heir in heirs if heir}


def _inherit(name: str, note: Note, entry: Shown) -> Note | None:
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
        is_seen = all(_has_shown(job, entry.failure, kinds) for job in entry.jobs)
        is_covered = is_seen and (needs is None or not then.faults or then.allow(needs))
    else:  # a muted symptom is never shrunk, so it would hide any other bug in runs with these faults
        is_covered = needs is not None and needs.effects == then.effects and needs.allow(then)
    seen = {each.symptom for job in entry.jobs for each, _ in job.failures if each.is_named(symptoms)}
    heir = replace(note, symptoms=tuple(sorted(seen)), conditions=then, fingerprints=None, version=2)
    return heir if is_covered else None


def _list_fingerprints(note: Note) -> set[str]:
    kinds = {*(note.fingerprints or ())}
    if LOST_WRITE not in kinds:
        return kinds
    stale = (each for each in kinds if each.startswith(STALE_READ))
    return kinds - {LOST_WRITE} | {each.replace(STALE_READ, LOST_WRITE) for each in stale}


def _has_shown(job: Outcome, failure: Failure, fingerprints: Collection[str]) -> bool:
    alike = (each for each, _ in job.failures if each.symptom == failure.symptom)
    return any(each.fingerprint in fingerprints for each in alike)
