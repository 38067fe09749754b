"""Groups the failures of a campaign into bugs: one bug for each cause, however many jobs, seeds and checkers show it.

Failures have the same cause if the same commit introduced them. To find that commit, sunder shrinks each failure to a
run with few operations and faults, and repeats this small run on earlier commits.

If no commit is known, a bug is a symptom together with the faults and settings that it needs. A failure that was not
shrunk joins a bug whose needs its run satisfies. If there is none, it is listed as a symptom.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from functools import cache, reduce
from pathlib import Path
from types import MappingProxyType

from msgspec.structs import replace

from sunder.harness.campaign import small_runs
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.outcomes.database import Bug, Campaign, Commit, Finding, Outcomes, run_name
from sunder.harness.campaign.tracing import Shape, Tracer
from sunder.harness.campaign.versions import UNKNOWN, Cause, Search, is_gone, is_older
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import failure_names
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.judging.result import order_checks
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.conditions import Conditions, find_conditions, name_bug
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
                    bug = _worst(before, bug)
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
    group_alike(outcomes, campaign, described, vanished=tracer.vanished)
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
        commit=commit,
        run=str(worst.run.relative_to(folder)),
        events=saved.environment.get(small_runs.EVENTS, ""),
        conditions=needs,
        is_final=commit is not None and needs is not None and small_runs.is_small(worst.run),
    )


def _worst(bug: Bug, other: Bug) -> Bug:
    """Merges two descriptions of the same bug. Returns `bug`, but with the failure of `other` if that one is worse."""
    if failure_names.severity(other.failure) >= failure_names.severity(bug.failure):
        return bug
    bug = replace(bug, message=other.message, failure=other.failure)
    return (
        replace(bug, run=other.run, events=other.events, conditions=other.conditions, is_final=other.is_final)
        if other.run
        else bug
    )


def group_alike(
    outcomes: Outcomes,
    campaign: Campaign,
    untraced: Mapping[str, Bug] = MappingProxyType({}),
    *,
    complete: bool = False,
    vanished: Collection[str] = (),
) -> None:
    """Assigns failures to bugs if no commit is known to cause them.

    Failures join a bug with a known commit if it has their fingerprint, or if more than half of their jobs show it too.
    A stack trace must also have `vanished` without this commit. The other failures are grouped by what they need.

    `untraced` describes the bugs for which the search found no commit, by fingerprint.

    If the campaign is `complete`, a planted bug that no job found also counts as a failure.

    This function repeats no runs, so it can be used while the campaign is still running.
    """
    known = {**outcomes.bugs(campaign), **untraced}
    alike: defaultdict[str, Counter[str]] = defaultdict(Counter)
    shown: defaultdict[tuple[int, int], set[str]] = defaultdict(set)
    rest: defaultdict[str, list[Finding]] = defaultdict(list)
    for finding in [*outcomes.findings(campaign), *(outcomes.find_missed_jobs(campaign) if complete else [])]:
        if finding.bug is not None and _is_traced(finding, known):
            alike[finding.fingerprint][finding.bug] += 1
            shown[finding.job].add(finding.bug)
        else:
            rest[finding.fingerprint].append(finding)
    grouper = Grouper(outcomes, campaign)
    for fingerprint in sorted(rest, key=failure_names.severity):
        members = rest[fingerprint]
        # Keep the result of an earlier search for the cause of these failures.
        earlier = untraced.get(fingerprint) or known.get(members[0].bug or "")
        was_searched = fingerprint in untraced or (not untraced and earlier is not None and bool(earlier.run))
        described = _copy_comparison(_from_finding(fingerprint, members), earlier or UNKNOWN)
        # If the search found no commit for this fingerprint, or the main branch has it, no guilty commit causes it.
        may_join = not (was_searched or described.excused)
        may_join &= not failure_names.is_alarm(fingerprint) or fingerprint in vanished
        together = Counter(bug for finding in members for bug in shown[finding.job] if may_join)
        near = [bug for bug, jobs in together.most_common(1) if 2 * jobs > len(members)]
        names = [*(bug for bug, _ in alike[fingerprint].most_common(1)), *near]
        joining, apart = list[Finding](), list[Finding]()
        for each in members:
            (joining if names and not grouper.lacks_needs(each, known[names[0]]) else apart).append(each)
        if joining:
            known[names[0]] = _worst(known[names[0]], untraced.get(fingerprint, described))
            outcomes.assign(campaign, known[names[0]], joining)
        if apart:
            own = known.get(fingerprint) or replace(described, between=(earlier or described).between)
            grouper.add(apart, _copy_comparison(own if own.failure == fingerprint else described, described))
    grouper.store()


class Grouper:
    """Sorts the failures without a guilty commit into bugs, or into symptoms if they were not shrunk."""

    def __init__(self, outcomes: Outcomes, campaign: Campaign) -> None:
        self.outcomes, self.campaign, self.folder = outcomes, campaign, outcomes.path.parent
        # The groups of this campaign are made anew, so that they do not depend on the order of shrinking.
        self.open = {
            name: bug for name, bug in outcomes.bugs(campaign).items() if outcomes.since(bug).id < campaign.id
        }
        self.final = {name: bug for name, bug in self.open.items() if bug.is_final and not bug.commit}
        self.members: defaultdict[str, list[Finding]] = defaultdict(list)
        self.unshrunk: list[tuple[Bug, list[Finding]]] = []
        self.symptoms: defaultdict[str, set[str]] = defaultdict(set)
        """What the tiny runs of each final bug show."""
        self._list_symptoms = cache(_list_symptoms)

    def add(self, findings: Sequence[Finding], searched: Bug) -> None:
        """Takes the failures of one fingerprint, the worst first. `searched` has what the search for a commit found."""
        self.unshrunk.append((searched, [each for each in findings if not self._add_shrunk(each, searched)]))

    def lacks_needs(self, finding: Finding, bug: Bug) -> bool:
        """Whether a failure was shrunk, and does without something that the bug needs. An alarm names its bug anyway."""
        if not (bug.is_final and bug.conditions) or failure_names.is_alarm(finding.fingerprint):
            return False
        needs = small_runs.read_conditions(
            small_runs.folder_of(self.folder / run_name(finding.run or ""), finding.fingerprint)
        )
        return needs is not None and not needs.satisfy(bug.conditions)

    def _add_shrunk(self, finding: Finding, searched: Bug) -> bool:
        """Assigns a failure to the bug of its small run. Returns False if its needs are unknown."""
        run = small_runs.folder_of(self.folder / run_name(finding.run or ""), finding.fingerprint)
        if (needs := small_runs.read_conditions(run)) is None:
            return False
        try:
            new = _bug(name_bug(finding.fingerprint, needs), [Shape(run, 0, [finding])], self.folder)
        except UsageError:
            return False  # a damaged file must not prevent the summary of the campaign
        alike = (
            bug
            for bug in self.final.values()
            if bug.conditions
            and bug.conditions.words == needs.words
            and self._has_symptom(bug, searched, run)
        )
        old = self.final.get(new.id) or next(alike, new)
        if old is new and (cause := self._find_cause(searched, needs, run)):
            self._join(cause.id, finding, searched)
            self.symptoms[cause.id] |= self._list_symptoms(run)
            return True
        # Prefer a run of this campaign, because a seed belongs to one build.
        bug = min(old, new, key=self._rank) if self.members[old.id] else new
        self.final[old.id] = replace(
            _copy_comparison(bug, old),
            id=old.id,
            is_final=True,
            fingerprints=old.fingerprints,
            between=old.between,
        )
        self._join(old.id, finding, searched)
        self.symptoms[old.id] |= self._list_symptoms(run)
        return True

    def _find_cause(self, other: Bug, needs: Conditions, run: Path) -> Bug | None:
        """Returns a bug that the tiny run of another symptom shows too. With more faults, a bug may do more harm."""
        symptom = name_symptom(other.failure)
        for bug in self.final.values():
            is_shown = {*map(name_symptom, bug.fingerprints), *self.symptoms[bug.id]} & (
                self._list_symptoms(run) - {symptom}
            )
            is_possible = (
                bug.conditions and needs.satisfy(bug.conditions) and self._has_symptom(bug, other, run)
            )
            if is_shown and is_possible and symptom != name_symptom(bug.failure):
                return bug
        return None

    def _rank(self, bug: Bug) -> tuple[object, ...]:
        """Puts the worst failure first, and then the smallest run."""
        return failure_names.severity(bug.failure), small_runs.count_events(self.folder / str(bug.run))

    def _has_symptom(self, bug: Bug, other: Bug, run: Path | None = None) -> bool:
        """Whether the failure of `other`, whose small run is `run`, can be a symptom of the bug.

        Several checkers may report one defect. They do so if a tiny run for one of them also fails the other.
        """
        if other.failure in bug.fingerprints:
            return True
        if bug.excused != other.excused or any(map(failure_names.is_alarm, (bug.failure, other.failure))):
            return False
        ours = {*map(name_symptom, bug.fingerprints)}
        return name_symptom(other.failure) in ours | self.symptoms[bug.id] or (
            run is not None and not ours.isdisjoint(self._list_symptoms(run))
        )

    def _join(self, name: str, finding: Finding, searched: Bug) -> None:
        bug = self.final[name]
        # A bug is excused only as far as all its failures are.
        like = bug if self.members[name] and bug.excused < searched.excused else searched
        self.final[name] = replace(
            _copy_comparison(bug, like),
            fingerprints=tuple(sorted({*bug.fingerprints, finding.fingerprint})),
            between=searched.between or bug.between,
        )
        self.members[name].append(finding)

    def store(self) -> None:
        """Finds a bug or a symptom for each failure that was not shrunk, and stores all of them."""
        symptoms: list[tuple[Bug, list[Finding]]] = []
        for searched, findings in self.unshrunk:
            findings.sort(key=lambda each: each.run is None)
            if left := [each for each in findings if not self._add_unshrunk(each, searched)]:
                alike = (
                    theirs for bug, theirs in symptoms if self._is_same_loss(searched, left, bug, theirs)
                )
                if (members := next(alike, None)) is None:
                    symptoms.append((searched, left))
                else:
                    members += left
        for bug, members in symptoms:
            self._store_symptom(bug, members)
        for name, members in sorted(self.members.items(), key=lambda item: -len(item[1])):
            self.outcomes.assign(self.campaign, bug := self.final[name], members)
            for old in filter(None, map(self.open.get, bug.fingerprints)):
                if old.is_final:
                    continue
                had = old.conditions or _recover_conditions(self.folder / str(old.run))
                if bug.conditions and (had is None or had.satisfy(bug.conditions)):
                    self.outcomes.merge(old, bug, self.campaign)  # the symptom has become a bug

    def _is_same_loss(self, new: Bug, ours: Sequence[Finding], bug: Bug, theirs: Sequence[Finding]) -> bool:
        """Whether a new symptom would show only lost data of jobs that `bug` shows already."""
        is_alike = name_symptom(new.failure) == name_symptom(bug.failure) and not (new.excused or bug.excused)
        return is_alike and new.id not in self.open and {f.job for f in ours} <= {f.job for f in theirs}

    def _add_unshrunk(self, finding: Finding, searched: Bug) -> bool:
        """Assigns a failure to the bug that fits its run best. Returns False if none fits."""
        had = self._read_conditions(finding)

        def follows_others(name: str) -> bool:
            """A campaign deletes a run folder if it has many of the same sort. But a folder can also get lost."""
            others = (each.fingerprint for each in self.members.get(name, ()))
            return finding.run is None and finding.fingerprint in others

        fitting = [
            (len({*needs.words} & {*had.words}) if had else 0, len(self.members.get(name, ())), name)
            for name, bug in self.final.items()
            if (needs := bug.conditions) and self._has_symptom(bug, searched)
            if follows_others(name) or name == finding.fingerprint or (had and had.satisfy(needs))
        ]
        if fitting:
            self._join(max(fitting)[-1], finding, searched)
        return bool(fitting)

    def _store_symptom(self, bug: Bug, findings: Sequence[Finding]) -> None:
        had = [*filter(None, map(self._read_conditions, findings))]
        shape = Shape(self._find_run(findings[0]), 0, [*findings])
        with suppress(UsageError):
            if bug.run and self._is_misleading(self.folder / bug.run, bug.failure):
                bug = _copy_comparison(_from_finding(bug.id, findings), bug)
                bug = _copy_comparison(_bug(bug.id, [shape], self.folder), bug)
            elif had and not bug.run:  # the message of a job may be about another one of its failures
                bug = replace(bug, message=_bug(bug.id, [shape], self.folder).message)
        shared = reduce(Conditions.intersect, had) if had else None
        self.outcomes.assign(self.campaign, replace(bug, conditions=shared, is_final=False), findings)

    def _is_misleading(self, run: Path, fingerprint: str) -> bool:
        """Whether the run of a symptom may show a final bug, or has lost this failure in further shrinking."""
        if any(fingerprint in each.fingerprints for each in self.final.values()):
            return True
        return small_runs.is_small(run) and fingerprint not in small_runs.showing(run.parent)

    def _find_run(self, finding: Finding) -> Path:
        """Returns the smallest run of a failure. Shrinking may have removed something before its time was over."""
        job = self.folder / run_name(finding.run or "")
        return run if small_runs.is_small(run := small_runs.folder_of(job, finding.fingerprint)) else job

    def _read_conditions(self, finding: Finding) -> Conditions | None:
        run = self._find_run(finding)
        return _recover_conditions(run) if small_runs.is_small(run) else small_runs.read_conditions(run)


def _recover_conditions(run: Path) -> Conditions | None:
    """Returns the conditions of a run that has no file with them, or None if the run cannot be read."""
    with suppress(UsageError):
        source = inputs.read(run)
        return find_conditions(source.settings, source.schedule)


def _list_symptoms(run: Path) -> set[str]:
    return {*map(name_symptom, small_runs.list_related(run))}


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
    may_hide = outcomes.estimate_chance_of_missing(bug) > OVERLOOKED
    if run is None or not small_runs.is_small(run):
        return True if ran and not may_hide else None
    return is_gone(run, search, needs_proof=may_hide, fingerprint=bug.failure)
