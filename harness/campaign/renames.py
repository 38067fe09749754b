"""Follows the names in records and notes of earlier releases to the failures that they meant.

An old name may stand for several failures of today. `lost` also meant a change that a watch has missed, and the name of an
alarm lacked its error, and could have a line number. The failures in the log show which of them was meant.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache

from msgspec.structs import replace

from sunder.checkers.health.origins import name_error
from sunder.harness.campaign.migrations import ANY_SYSTEM
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import (
    AnyRecord,
    Closed,
    Outcome,
    Reported,
    SmallRun,
    Started,
    Totals,
    Trace,
)
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.migrations import find_old_symptom

WATCH = "watch"


class _Names:
    """Today's symptoms of some failures, by their old symptom."""

    def __init__(self, failures: Iterable[Failure]) -> None:
        self.symptoms = defaultdict[str, set[str]](set)
        for each in set(failures):
            self.symptoms[find_old_symptom(each)].add(each.symptom)

    def follow(self, *names: str) -> tuple[str, ...]:
        """Returns today's names for old symptoms or ids. An id is a symptom, which `+` or `@` may follow."""
        return tuple(new for name in names for new in self._follow(name))

    def _follow(self, name: str) -> list[str]:
        for old, symptoms in self.symptoms.items():
            if name == old or name.startswith((f"{old}+", f"{old}@")):
                return [each + name.removeprefix(old) for each in sorted(symptoms)]
        return [name]


def follow_records(records: Sequence[AnyRecord]) -> list[AnyRecord]:
    """Returns the records of a log with today's names."""
    jobs = {each.run: each for each in records if isinstance(each, Outcome) and each.is_migrated}
    names = _Names(_list_failures(jobs.values()))
    started = {each.campaign: each for each in records if isinstance(each, Started)}

    def follow(record: AnyRecord) -> Iterator[AnyRecord]:
        match record:
            case SmallRun() | Trace():
                failure = _follow_failure(record.failure, jobs.get(record.job))
                more = (
                    {"base_symptoms": names.follow(*record.base_symptoms)}
                    if isinstance(record, Trace)
                    else {}
                )
                yield replace(record, failure=failure, **more)
            case Closed():
                symptoms = record.symptoms and names.follow(*record.symptoms)
                yield from (
                    replace(record, entry=each, symptoms=symptoms) for each in names.follow(record.entry)
                )
            case Reported():
                figures = _place_outage(record.figures, started.get(record.campaign))
                yield replace(record, entries=names.follow(*record.entries), figures=figures)
            case _:
                yield record

    return [new for each in records for new in (follow(each) if each.is_migrated else [each])]


def _place_outage(figures: Mapping[str, Totals], started: Started | None) -> dict[str, Totals]:
    """Gives an outage without a system to the only system of its campaign. Leaves it out if there were several."""
    found = dict(figures)
    systems = {each.system for each in started.configurations.values()} if started else set[str]()
    if (unplaced := found.pop(ANY_SYSTEM, None)) and len(systems) == 1:
        [system] = systems
        found[system] = replace(found.get(system, Totals()), outage_seconds=unplaced.outage_seconds)
    return found


def follow_notes(notes: Mapping[str, Note], records: Sequence[AnyRecord]) -> dict[str, Note]:
    """Returns the notes by today's ids. A note of version 1 covers only the failures that its author has seen."""
    found = {name: note for name, note in notes.items() if note.version == 2 or note.fingerprints is not None}
    for name, note in notes.items():
        if note.version == 1 and note.fingerprints is None:
            names = _find_seen(note, records)
            today = replace(note, symptoms=names.follow(*note.symptoms), version=2)
            found = dict.fromkeys(names.follow(name), today) | found
    return found


def _find_seen(note: Note, records: Sequence[AnyRecord]) -> _Names:
    """Returns the failures that the author of an old note has seen, as far as the log or the note shows them."""
    began = {each.campaign: each.at for each in records if isinstance(each, Started)}
    jobs = [each for each in records if isinstance(each, Outcome)]
    until = note.seen_until and note.seen_until.astimezone()
    earlier = (each for each in jobs if each.is_migrated and not (until and began[each.campaign] > until))
    seen = _Names(_list_failures(earlier))

    # The log may have lost these runs, and never had their stack traces. So add what the note itself proves.
    planned = (own for each in records if isinstance(each, Started) for own in each.configurations.values())
    watched = {each.system for each in planned if WATCH in each.workload}
    watched |= {job.settings.system for job in jobs if WATCH in job.proved}
    watched |= {each.system for each in _list_failures(jobs) if each.checker == WATCH}
    known = {*seen.symptoms}
    for each in set(_list_failures(jobs)):
        old = find_old_symptom(each)
        is_unclear = old.partition("/")[0] == "lost" and (old in known or each.system in watched)
        is_proved = each.error in _list_errors(note.clues) if each.error else not is_unclear
        seen.symptoms[old].update([each.symptom] if is_proved else [])
    return seen


@cache
def _list_errors(templates: tuple[str, ...]) -> set[str]:
    """Returns the errors that one or two of these log lines state. A template has # for each number."""
    lines = [each.replace("#", "0") for each in templates]
    return {name_error(f"{first} {second}") for first in lines for second in ("", *lines)}


def _list_failures(jobs: Iterable[Outcome]) -> Iterator[Failure]:
    return (failure for job in jobs for failure, _ in job.failures)


def _follow_failure(failure: Failure, job: Outcome | None) -> Failure:
    """Gives a failure the origin and the error that it has in its job, because records are found by its symptom."""
    own = (
        each
        for each in _list_failures([job] if job else [])
        if find_old_symptom(each) == find_old_symptom(failure)
    )
    found = next(own, failure)
    return replace(failure, origin=found.origin, error=found.error)
