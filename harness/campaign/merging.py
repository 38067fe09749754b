"""Merges the entries that probably show one bug. This is a pure function.

One bug often breaks several guarantees, and each run shows some of them. The entry with the worst failure then takes the
others as its *parts*. Merging changes only what people read: a campaign still shrinks, traces and repeats each part. So a
part that turns out to have another cause becomes an entry again, and no mute or fix ever covers it unseen.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from sunder.harness.campaign.entries import Entry, Part, Run
from sunder.harness.campaign.records import Sighting
from sunder.harness.judging.failure import Failure, Same
from sunder.nemeses.harm import Harm

RELATED_SHARE_MIN = 3 / 4
"""Two frequent bugs sometimes hit the same key by chance. So two failures must be related in this share of their common runs."""

WORD_VALUES_MIN = 3
"""If the errors at one place differ only in one word, and it has this many values, that word is data."""

Template = tuple[object, ...]


def merge(entries: Sequence[Entry]) -> list[Entry]:
    """Returns the merged entries, in the order of their first parts."""
    merged = dict[str, Entry]()
    hosts = dict[str, str]()
    templates = _find_varying_errors(entries)
    for entry in sorted(entries, key=_rank_host):
        reasons = ((host, _find_reason(host, entry, templates)) for host in merged.values())
        host, why = next((each for each in reasons if each[1]), (entry, ""))
        merged[host.id] = _add(host, Part(entry, why)) if why else entry
        hosts[entry.id] = host.id
    return [merged[name] for name in dict.fromkeys(hosts[each.id] for each in entries)]


def _rank_host(entry: Entry) -> tuple[object, ...]:
    return entry.failure.severity, not _needs_damage(entry), entry.needs is None


def _find_reason(host: Entry, other: Entry, templates: set[Template]) -> str:
    """Says why `other` belongs to `host`. Returns "" if it does not."""
    if not host.is_failure or _get_state(host) != _get_state(other):
        return ""
    if other.note.owner not in ("", host.note.owner):
        return ""
    commits = {each.commit for each in (host, *(part.entry for part in host.parts)) if each.commit}
    if commits and other.commit:
        return "the same commit has caused both" if commits == {other.commit} else ""
    is_alike = templates & _list_templates(host.failure) & _list_templates(other.failure)
    if is_alike and not other.example.innocent_commits and host.failure.error != other.failure.error:
        return "it is raised at the same place, and only one word of its error differs"
    if _follows_same_damage(host, other):
        return "both come after damage to a node's files, which can cause any error"
    if _shrinks_to(host, other):
        return "its shrunk runs still show both failures"
    if _is_told_apart(host, other):
        return ""
    if _comes_with(host, other):
        return "other runs show both failures together"
    jobs = {run.job.run for run in host.all_runs}
    if all(isinstance(run.job, Sighting) and run.job.source in jobs for run in other.all_runs):
        return "it appeared only while the runs of this entry were shrunk or repeated"
    return ""


def _find_varying_errors(entries: Iterable[Entry]) -> set[Template]:
    failures = {each.failure.symptom: each.failure for each in entries}.values()
    counts = Counter(each for failure in failures for each in _list_templates(failure))
    return {each for each, values in counts.items() if values >= WORD_VALUES_MIN}


def _list_templates(failure: Failure) -> set[Template]:
    """Returns the place of an alarm with its error, once without each word. The first word is often the error's type."""
    words, place = failure.error.split(), (failure.system, failure.kind, failure.origin)
    return {(*place, *words[:at], None, *words[at + 1 :]) for at in range(1, len(words))}


def _get_state(entry: Entry) -> tuple[object, ...]:
    """Returns what all parts of an entry have in common, so that each counts for the verdict as the entry does."""
    return (
        entry.failure.system,
        entry.is_failure,
        entry.verdict,
        entry.is_present,
        entry.is_accepted,
        entry.is_closed,
    )


def _needs_damage(entry: Entry) -> bool:
    """Whether shrinking has shown that a node breaks only if its files are damaged."""
    needs = entry.needs
    return entry.failure.category.breaks_node and needs is not None and Harm.DAMAGED in needs.effects


def _follows_same_damage(host: Entry, other: Entry) -> bool:
    """Whether both are errors of a node that has read garbage. Their text and their frames then name no cause."""
    if not (_needs_damage(host) and other.failure.category.breaks_node) or _is_own_bug(host, other):
        return False
    if other.needs is not None:
        return _needs_damage(other)
    return all(Harm.DAMAGED in run.job.conditions.possible_effects for run in other.all_runs)


def _shrinks_to(host: Entry, other: Entry) -> bool:
    """Whether all shrunk runs of `other` have kept the failure of `host`. Shrinking removes what another bug needs."""
    failure = host.failure
    if other.failure.origin or other.failure.checker == failure.checker or _is_own_bug(host, other):
        return False
    kept = [
        run.small.passes.get(failure.checker) is False
        and failure.is_among(dict(run.job.failures), Same.SYMPTOM)
        for run in other.all_runs
        if run.small and run.small.needs
    ]
    return bool(kept) and all(kept)


def _is_own_bug(host: Entry, other: Entry) -> bool:
    """An older failure is no result of a newer bug. A run that a mute or a commit has set apart stays apart."""
    return bool(other.since.campaign < host.since.campaign or other.clue or other.example.innocent_commits)


def _is_told_apart(host: Entry, other: Entry) -> bool:
    """Whether anything suggests two bugs. Each alarm names its own cause, and a shrunk run may lack the worse failure."""
    shrunk = (run.small for run in other.all_runs if run.small and run.small.needs)
    return bool(
        _is_own_bug(host, other)
        or any(each.passes.get(host.failure.checker) for each in shrunk)
        or (host.needs is not None and other.needs is not None)
        or other.failure.family != host.failure.family
        or other.failure.symptom == host.failure.symptom
        or other.failure.origin
    )


def _comes_with(host: Entry, other: Entry) -> bool:
    """Whether the failures are related in most runs that show both.

    That must have happened in the configurations of at least half of the runs of `other`. A failure that is frequent
    where the worse one never comes with it probably has another cause.
    """
    symptom = other.failure.symptom
    both = [run for run in host.all_runs if any(each.symptom == symptom for each, _ in run.job.failures)]
    related = [run for run in both if symptom in run.job.list_related(run.failure)]
    configurations = {run.job.configuration for run in related}
    near = [run for run in other.all_runs if run.job.configuration in configurations]
    return _count(related) >= RELATED_SHARE_MIN * _count(both) and 2 * _count(near) >= _count(other.all_runs)


def _count(runs: Iterable[Run]) -> int:
    return sum(run.job.times for run in runs)


def _add(host: Entry, part: Part) -> Entry:
    def unite(ours: Sequence[Run], theirs: Sequence[Run]) -> list[Run]:
        jobs = {run.job.key for run in ours}
        return [*ours, *(run for run in theirs if run.job.key not in jobs)]

    runs, all_runs = unite(host.runs, part.entry.runs), unite(host.all_runs, part.entry.all_runs)
    seen = max(host, part.entry, key=lambda each: (each.is_seen, each.last_seen.campaign))
    merged = replace(host, runs=runs, all_runs=all_runs, parts=(*host.parts, part))
    return replace(merged, is_seen=seen.is_seen, last_seen=seen.last_seen)
