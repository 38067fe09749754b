"""Chooses the jobs of earlier campaigns that the log can forget. This is a pure function.

A muted bug may fail thousands of jobs each night. Later campaigns need to know only that this night has seen it, and how
often. So one job stands for all jobs of its campaign that are in the same entries, and `Outcome.times` counts them.

A job stays as it is if it is of the last campaign, if its folder still exists, if another record names it, if it is the
example of an entry, if it was retried, or if it was the first to show something: a log line, a function, a fault or an option.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import cast

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.entries import list_entries, list_jobs, select
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import AnyRecord, Closed, Outcome, Sighting, Started
from sunder.harness.reproduce.conditions import Conditions

FIRSTS_MAX = 100
"""At most this many similar failed jobs stay because they were the first to show something.

Without a limit, all would stay if each logs a line of its own.
"""


def count_kept(records: Sequence[AnyRecord], notes: Mapping[str, Note]) -> list[int]:
    """Returns for each outcome among the records how many jobs it stands for from now on. 0 means that it can go."""
    last = max(each.campaign for each in records)
    outcomes = [each for each in records if isinstance(each, Outcome)]
    final = {id(each) for each in (*list_jobs(records), *select(records, Sighting))}
    named = {*_list_texts(msgspec.to_builtins([each for each in records if not isinstance(each, Outcome)]))}
    named |= {each.source for each in select(records, Sighting)}
    entries_of, examples = _sort_into_entries(records, notes)
    counts, firsts = [0] * len(outcomes), defaultdict[object, _Firsts](_Firsts)
    versions = Counter(each.key for each in outcomes)
    standing_for: dict[object, int] = {}
    for place, job in enumerate(outcomes):
        symptoms = frozenset(failure.symptom for failure, _ in job.failures)
        entries = frozenset(entries_of[job.key])
        kind = type(job), job.settings.system, job.verdict, symptoms, job.related, entries
        is_final = id(job) in final
        is_first = is_final and firsts[kind].add(job)
        is_needed = job.campaign == last or job.has_folder or (job.run and job.run in named)
        source = (job.build, job.source) if isinstance(job, Sighting) else ()
        group = kind, job.campaign, job.configuration, job.is_plain, source
        if is_needed or is_first or job.key in examples or versions[job.key] > 1:
            counts[place] = job.times
        elif is_final and job.failures:
            counts[standing_for.get(group, place)] += job.times
        if counts[place] and is_final:
            standing_for.setdefault(group, place)
    return counts


class _Firsts:
    """What similar jobs have shown so far. A mute records this of failed jobs, and valid jobs show what is usual."""

    def __init__(self) -> None:
        self._shown, self._jobs = set[object](), 0
        self._common: Conditions | None = None

    def add(self, job: Outcome) -> bool:
        """Returns whether the job shows something new."""
        had, called = job.conditions, (name for name, has_run in (job.functions or {}).items() if has_run)
        shown = {*job.lines, *called, *job.proved, *had.words, repr(had.options)}
        shown |= {failure for failure, _ in job.failures}
        common = (self._common or had).intersect(had)
        is_new = not shown <= self._shown or common != self._common
        self._shown |= shown
        self._common = common
        self._jobs += is_new
        return is_new and (job.verdict is Valid.VALID or self._jobs <= FIRSTS_MAX)


def _sort_into_entries(
    records: Sequence[AnyRecord], notes: Mapping[str, Note]
) -> tuple[defaultdict[object, set[object]], set[object]]:
    """Returns the entries of each job by its key, and the keys of the examples.

    A decision can be taken back, and the check of a pull request hides the nightly entries. So this looks at the log in
    each of these ways.
    """
    entries_of, examples = defaultdict[object, set[object]](set), set[object]()
    for number, own in enumerate(list_views(records)):
        undecided = [each for each in own if not isinstance(each, Closed)]
        views = (
            [(own, notes), (undecided, dict[str, Note]())]
            if notes or len(undecided) < len(own)
            else [(own, notes)]
        )
        for place, view in enumerate(views):
            for entry in list_entries(*view):
                examples.add(entry.example.job.key)
                for job in (run.job for run in entry.all_runs):
                    entries_of[job.key].add((number, place, entry.id, entry.note.covers(job.conditions)))
    return entries_of, examples


def list_views(records: Sequence[AnyRecord]) -> list[Sequence[AnyRecord]]:
    """Returns the log. If it ends with the check of a pull request, also returns the log that the next night continues."""
    started = select(records, Started)
    nights = {each.campaign for each in started if not each.base}
    if not (nights and started[-1].base):
        return [records] if started else []
    return [records, [each for each in records if each.campaign in nights]]


def _list_texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _list_texts([*cast("dict[object, object]", value).items()])
    elif isinstance(value, list | tuple):
        for each in cast("Sequence[object]", value):
            yield from _list_texts(each)
