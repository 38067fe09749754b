"""Groups the failures of a campaign into bugs and symptoms.

A bug is what an experiment has told apart: a guilty commit, or a small run with the faults that it needs. A second small
run is a second bug only if `_is_told_apart` says so. Every other failure is listed under its symptom, whose id is its
fingerprint.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import reduce
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from msgspec.structs import replace

from sunder.harness.campaign import small_runs
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.outcomes.database import Bug, Campaign, Commit, Finding, Outcomes, run_name
from sunder.harness.campaign.tracing import Shape, Tracer
from sunder.harness.campaign.versions import UNKNOWN, Cause, Search, is_gone, is_older, lacks_fix
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import failure_names
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.judging.result import order_checks
from sunder.harness.reproduce.conditions import OUTAGE, Conditions, name_bug
from sunder.harness.reproduce.confidence import OVERLOOKED
from sunder.harness.results import run_folder


def group(outcomes: Outcomes, campaign: Campaign, folder: Path, search: Search = Search()) -> None:  # noqa: B008  it is immutable
    """Assigns the campaign's failures to bugs, and marks the bugs that are gone. Takes some seconds for each kind of failure.

    `folder` is the campaign's folder.
    """
    for bug in outcomes.bugs(campaign).values():
        if bug.excused and not search.since:  # only an earlier campaign was compared with a branch
            outcomes.assign(campaign, _copy_comparison(bug, UNKNOWN), [])
    others: defaultdict[str, list[tuple[Cause, Shape]]] = defaultdict(list)
    assigned: set[tuple[str, tuple[int, int]]] = set()
    known = outcomes.bugs(campaign)
    commits = [bug.commit for bug in known.values() if bug.commit and bug.commit.author and not search.since]
    untraced = [finding for finding in outcomes.findings(campaign) if not _is_traced(finding, known)]
    tracer = Tracer(
        untraced,
        commits,
        search,
        outcomes.find_unknown_jobs(campaign),
        outcomes.find_judged_jobs(campaign),
    )
    with closing(tracer.causes(folder)) as found:
        for shape, cause in found:
            for commit in cause.commits:
                bug, before = _bug(commit.id, [shape], folder, commit), outcomes.bugs(campaign).get(commit.id)
                if before is not None and before.run is not None and (folder / before.run).is_dir():
                    bug = min(before, bug, key=lambda each: failure_names.severity(each.failure))
                # The database can assign a failure to only one bug. So if several commits cause the same failure, each
                # commit after the first gets its own copy of the failure.
                findings = [
                    f._replace(fingerprint=f"{f.fingerprint}/{commit.id}")
                    if (f.fingerprint, f.job) in assigned
                    else f
                    for f in shape.findings
                ]
                assigned |= {(f.fingerprint, f.job) for f in findings}
                outcomes.assign(campaign, bug, findings)
            if not cause.commits:
                for fingerprint in dict.fromkeys(f.fingerprint for f in shape.findings):
                    part = [f for f in shape.findings if f.fingerprint == fingerprint]
                    others[fingerprint].append((cause, shape._replace(findings=part)))
    described = {
        fingerprint: replace(
            _bug(fingerprint, [shape for _, shape in members], folder),
            between=members[0][0].between,
        )
        for fingerprint, members in others.items()
    }
    if search.since:
        described |= _compare_with_main(tracer, described, others)
    group_alike(outcomes, campaign, described)
    _merge_unseen(outcomes, campaign, search.shrinking.muted)
    for bug in outcomes.bugs(campaign).values():
        search.tell(f"checking whether {bug.id} is gone")
        gone = _is_gone(outcomes, campaign, bug, folder, search)
        if gone:
            outcomes.mark_fixed(bug, campaign)
        elif bug.unconfirmed != (gone is None):
            outcomes.assign(campaign, replace(bug, unconfirmed=gone is None), [])


def _compare_with_main(
    tracer: Tracer, described: Mapping[str, Bug], searched: Mapping[str, Sequence[tuple[Cause, Shape]]]
) -> dict[str, Bug]:
    """Returns a bug for each fingerprint that was compared, which says whether the main branch has these failures too."""
    # If no failure is old, nothing suggests that one without a shrunk run could be.
    doubts = not tracer.search.go_on() or any(c.inherited for each in searched.values() for c, _ in each)
    found: dict[str, Bug] = {}
    for finding in tracer.findings:
        name = finding.fingerprint
        if name not in found and (name in searched or (doubts and finding.job in tracer.judged)):
            bug = described.get(name) or _from_finding(name, tracer.findings)
            found[name] = _copy_comparison(bug, tracer.compare_with_main(name, searched.get(name, ())))
    return found


def _copy_comparison(bug: Bug, like: Bug | Cause) -> Bug:
    """Returns the bug with the result of a comparison with the main branch."""
    return replace(bug, inherited=like.inherited, undecided=like.undecided)


def _from_finding(fingerprint: str, findings: Sequence[Finding]) -> Bug:
    """Describes a bug that has no shrunk run."""
    members = [each for each in findings if each.fingerprint == fingerprint]
    # A job's result describes only its worst failure, which may come from another checker. So prefer a result that
    # names this checker.
    checkers = (
        ("logs", "crashes") if failure_names.is_alarm(fingerprint) else (fingerprint.partition("/")[0],)
    )
    checker = tuple(f"invalid: {name}: " for name in checkers)
    example = next((each for each in members if each.message.startswith(checker)), members[0])
    return Bug(id=fingerprint, message=causes.reason(example.message), failure=fingerprint)


def _bug(name: str, shapes: Sequence[Shape], folder: Path, commit: Commit | None = None) -> Bug:
    """Describes a bug by its worst failure, and by the smallest run that shows this failure."""
    worst = min(shapes, key=lambda shape: (failure_names.severity(shape.worst), shape.events))
    saved = run_folder.read_run(worst.run)
    found, needs = saved.result, small_runs.read_conditions(worst.run)
    if found is None:
        raise UsageError(f"{worst.run} has no result: run the job again")
    sentences = {
        failure_names.fingerprint(saved.settings.system, *failure_names.signature(v.checker, a)): a.message
        for v in reversed(order_checks(found.checks))
        for a in reversed(v.anomalies)
    }
    return Bug(
        id=name,
        message=sentences.get(worst.worst, causes.reason(found.message)),
        failure=worst.worst,
        system=saved.settings.system,
        commit=commit,
        run=str(worst.run.relative_to(folder)),
        events=saved.environment.get(small_runs.EVENTS, ""),
        conditions=needs,
        passes={each.checker: not each.fails for each in found.checks if each.judged},
        is_final=commit is not None and needs is not None and small_runs.is_small(worst.run),
    )


def group_alike(
    outcomes: Outcomes,
    campaign: Campaign,
    searched: Mapping[str, Bug] = MappingProxyType({}),
    *,
    complete: bool = False,
) -> None:
    """Assigns the failures without a guilty commit to bugs and symptoms. It repeats no runs, so a running campaign can call it.

    `searched` has what the search for commits has found out about each fingerprint. If the campaign is `complete`, a
    planted bug that no job found also counts as a failure.
    """
    known, folder = outcomes.bugs(campaign), outcomes.path.parent
    findings = [*outcomes.findings(campaign), *(outcomes.find_missed_jobs(campaign) if complete else [])]
    findings = [each for each in findings if not _is_traced(each, known)]
    # The bugs of this campaign are made anew, so that they do not depend on the order of shrinking.
    bugs = {
        b.id: b for b in known.values() if b.commit or (b.is_final and outcomes.since(b).id < campaign.id)
    }
    names = _identify(findings, bugs, folder)
    groups = defaultdict[str, list[Finding]](list)
    failures = Counter(each.job for each in findings)
    for each in sorted(findings, key=lambda each: failures[each.job]):  # the best example shows nothing else
        groups[names.get(each, each.fingerprint)].append(each)
    for name, members in groups.items():
        # An entry is excused only as far as all its failures are.
        found = (searched.get(each.fingerprint) or known.get(each.bug or "") for each in members)
        like = min((each or Bug(id=name, message="") for each in found), key=lambda each: each.excused)
        bug = bugs.get(name) or _describe_symptom(members, folder)
        between = like.between or known.get(name, bug).between
        outcomes.assign(campaign, replace(_copy_comparison(bug, like), between=between), members)


class _SmallRun(NamedTuple):
    """A failure whose needs are known."""

    finding: Finding
    bug: Bug
    needs: Conditions
    events: float

    @property
    def rank(self) -> tuple[object, ...]:
        """The simplest explanation comes first."""
        return (
            len(self.needs.harms),
            len(self.needs.faults),
            bool(self.needs.tuning),
            failure_names.severity(self.bug.failure),
            self.events,
        )


def _identify(findings: Sequence[Finding], bugs: dict[str, Bug], folder: Path) -> dict[Finding, str]:
    """Returns the id of the bug for each failure that shrinking has identified. Adds new ones to `bugs`."""
    names: dict[Finding, str] = {}
    for run in sorted(filter(None, (_read_small_run(f, folder) for f in findings)), key=lambda run: run.rank):
        same = next((bug for bug in bugs.values() if _is_same(run, bug)), None)
        if same or all(_is_told_apart(run.bug, bug) for bug in bugs.values()):
            name = (same or run.bug).id
            kinds = tuple(sorted({*(same or run.bug).fingerprints, run.bug.failure}))
            # Prefer a run of this campaign, because a seed belongs to one build.
            example = bugs[name] if name in names.values() else run.bug
            bugs[name], names[run.finding] = (
                replace(example, id=name, is_final=True, fingerprints=kinds),
                name,
            )
    return names


def _is_same(run: _SmallRun, bug: Bug) -> bool:
    """Whether a small run has exactly the symptom and the needs of a bug. Only the search adds failures to a commit."""
    has_needs = bug.id == run.bug.id or (
        bug.conditions is not None and bug.conditions.words == run.needs.words
    )
    return not bug.commit and has_needs and name_symptom(bug.failure) == name_symptom(run.bug.failure)


def _is_told_apart(one: Bug, other: Bug) -> bool:
    """Whether two small runs show different bugs.

    They do if each fails without a fault that the other needs, or if they differ both in their needs and in their checker.
    They never do if one of them also fails the checker of the other.
    """
    ours, theirs = one.conditions or Conditions(), other.conditions or Conditions()
    if ours.options != theirs.options or ours.protect_from(theirs) or other.system not in ("", one.system):
        return True
    is_alike = name_symptom(one.failure) == name_symptom(other.failure)
    if is_alike and ours.harms < theirs.harms and not other.commit:
        return True  # an earlier campaign's bug needed more, so this one is worse
    # Whether each passes the other's checker. A checker of another workload has not judged it, and so says nothing.
    passes = {one.passes.get(other.checker), other.passes.get(one.checker)}
    if one.checker == other.checker or is_alike:
        passes.clear()
    if False in passes:
        return False
    if ours.harms - theirs.harms and theirs.harms - ours.harms:
        return True
    # Most other faults cause an outage too.
    more = (ours.harms ^ theirs.harms) - ({OUTAGE} if ours.faults and theirs.faults else set[str]())
    return passes == {True} and (bool(more) or bool(ours.settings) != bool(theirs.settings))


def _read_small_run(finding: Finding, folder: Path) -> _SmallRun | None:
    run = small_runs.folder_of(folder / run_name(finding.run or ""), finding.fingerprint)
    with suppress(UsageError):  # a damaged file must not prevent the summary of the campaign
        if needs := small_runs.read_conditions(run):
            bug = _bug(name_bug(finding.fingerprint, needs), [Shape(run, 0, [finding])], folder)
            return _SmallRun(finding, bug, needs, small_runs.count_events(run))
    return None


def _describe_symptom(findings: Sequence[Finding], folder: Path) -> Bug:
    """Describes the failures with one fingerprint by their smallest run, and by the conditions that all their jobs had."""
    name, jobs = findings[0].fingerprint, [folder / run_name(each.run) for each in findings if each.run]
    had = [*filter(None, map(small_runs.read_conditions, jobs))]
    shared = reduce(Conditions.intersect, had) if had else None
    small = filter(small_runs.is_small, (small_runs.folder_of(job, name) for job in jobs))
    for run in (*sorted(small, key=small_runs.count_events), *jobs):
        with suppress(UsageError):
            if not name.startswith((causes.MACHINE, causes.HARNESS)):
                return replace(_bug(name, [Shape(run, 0, [*findings])], folder), conditions=shared)
    return replace(_from_finding(name, findings), conditions=shared)


def _merge_unseen(outcomes: Outcomes, campaign: Campaign, muted: frozenset[str]) -> None:
    """Gives an entry that no job has shown again to a bug that has since explained it, so that one fix closes both."""
    known, seen = outcomes.bugs(campaign), {each.bug for each in outcomes.findings(campaign)}
    for old in [each for each in known.values() if each.id not in seen and not each.commit]:
        # A symptom may also join an older bug that is still there, unless that would mute it.
        may_join = not old.is_final and name_symptom(old.failure) not in muted
        heirs = (
            bug
            for bug in known.values()
            if _explains(bug, old)
            and (outcomes.since(bug).id >= outcomes.since(old).id or (may_join and bug.id in seen))
        )
        if heir := next(heirs, None):
            outcomes.merge(known.pop(old.id), heir, campaign)


def _explains(bug: Bug, other: Bug) -> bool:
    """Whether a bug has the symptom of another entry, and needs nothing that the runs of this entry lacked."""
    if bug is other or name_symptom(bug.failure) != name_symptom(other.failure):
        return False
    if bug.is_final and bug.conditions:
        return other.conditions is None or other.conditions.satisfy(bug.conditions)
    return bug.commit is not None


def _is_traced(finding: Finding, known: Mapping[str, Bug]) -> bool:
    """Returns whether the commit or version that introduced a failure is known."""
    bug = known.get(finding.bug or "")
    return bug is not None and bug.commit is not None


def _is_gone(outcomes: Outcomes, campaign: Campaign, bug: Bug, folder: Path, search: Search) -> bool | None:
    """Returns whether a bug is gone: no job of the campaign showed it, and its shrunk run passes. Chance must not
    explain this: either the jobs or the attempts must have been enough to show it.

    Returns None if this could not be checked, for example because the budget is spent.
    """
    jobs, ran = outcomes.frequency(bug, campaign)
    if jobs:
        return False
    if is_older(search, outcomes.example(bug).label, outcomes.since(bug).revision):
        return None
    run = folder / bug.run if bug.run is not None else None
    last_id, _, _ = max(outcomes.list_runs(bug, campaign))
    last, *later = (each for each in outcomes.campaigns() if each.id >= last_id)
    unfixed = [each.id for each in later if lacks_fix(search, each.revision, last.revision)]
    may_hide = outcomes.estimate_chance_of_missing(bug, unfixed) > OVERLOOKED
    if run is None or not small_runs.is_small(run):
        may_hide |= any(each.fingerprint == bug.failure == each.bug for each in outcomes.findings(campaign))
        return True if ran and not may_hide else None
    return is_gone(run, search, needs_proof=may_hide, fingerprint=bug.failure)
