"""Groups the failures of a night into bugs: one bug for each cause, however many jobs, seeds and checkers show it.

Failures have the same cause if the same commit introduced them. To find that commit, sunder shrinks each failure to a
run with few operations and faults, and repeats this small run on earlier commits.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from types import MappingProxyType

import msgspec

from sunder.harness.campaign import small_runs
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.outcomes.database import Bug, Commit, Finding, Night, Outcomes
from sunder.harness.campaign.tracing import Shape, Tracer
from sunder.harness.campaign.versions import UNKNOWN, Cause, Search, repeats
from sunder.harness.judging import failure_names
from sunder.harness.judging.result import order_checks
from sunder.harness.results import run_folder


def group(outcomes: Outcomes, night: Night, folder: Path, search: Search = Search()) -> None:  # noqa: B008  it is immutable
    """Assigns the night's failures to bugs, and marks the bugs that are gone. Takes some seconds for each kind of failure.

    `folder` is the campaign's folder.
    """
    for bug in outcomes.bugs(night).values():
        if bug.excused and not search.since:  # only an earlier night was compared with a branch
            outcomes.assign(night, _copy_comparison(bug, UNKNOWN), [])
    others: defaultdict[str, list[tuple[Cause, Shape]]] = defaultdict(list)
    assigned: set[tuple[str, tuple[int, int]]] = set()
    known = outcomes.bugs(night)
    commits = [bug.commit for bug in known.values() if bug.commit and bug.commit.author and not search.since]
    untraced = [finding for finding in outcomes.findings(night) if not _is_traced(finding, known)]
    tracer = Tracer(
        untraced, commits, search, outcomes.find_unknown_jobs(night), outcomes.find_simulated_jobs(night)
    )
    with closing(tracer.causes(folder)) as found:
        for shape, cause in found:
            for commit in cause.commits:
                bug, before = _bug(commit.id, [shape], folder, commit), outcomes.bugs(night).get(commit.id)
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
                outcomes.assign(night, bug, findings)
            if not cause.commits:
                for fingerprint in dict.fromkeys(f.fingerprint for f in shape.findings):
                    part = [f for f in shape.findings if f.fingerprint == fingerprint]
                    others[fingerprint].append((cause, shape._replace(findings=part)))
    described = {
        fingerprint: msgspec.structs.replace(
            _bug(fingerprint, [shape for _, shape in members], folder),
            between=members[0][0].between,
        )
        for fingerprint, members in others.items()
    }
    if search.since:
        described |= _compare_with_main(tracer, described, others)
    group_alike(outcomes, night, described, vanished=tracer.vanished)
    for bug in outcomes.bugs(night).values():
        search.tell(f"checking whether {bug.id} is gone")
        gone = _is_gone(outcomes, night, bug, folder, search)
        if gone:
            outcomes.mark_fixed(bug, night)
        elif bug.unconfirmed != (gone is None):
            outcomes.assign(night, msgspec.structs.replace(bug, unconfirmed=gone is None), [])


def _compare_with_main(
    tracer: Tracer, described: Mapping[str, Bug], searched: Mapping[str, Sequence[tuple[Cause, Shape]]]
) -> dict[str, Bug]:
    """Returns a bug for each fingerprint that was compared, which says whether the main branch has these failures too."""
    # If no failure is old, nothing suggests that one without a shrunk run could be.
    doubts = not tracer.search.go_on() or any(c.inherited for each in searched.values() for c, _ in each)
    found: dict[str, Bug] = {}
    for finding in tracer.findings:
        name = finding.fingerprint
        if name not in found and (name in searched or (doubts and finding.job in tracer.simulated)):
            bug = described.get(name) or _from_finding(name, tracer.findings)
            found[name] = _copy_comparison(bug, tracer.compare_with_main(name, searched.get(name, ())))
    return found


def _copy_comparison(bug: Bug, like: Bug | Cause) -> Bug:
    """Returns the bug with the result of a comparison with the main branch."""
    return msgspec.structs.replace(bug, inherited=like.inherited, undecided=like.undecided)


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
    found = saved.result
    assert found is not None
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
    )


def _worst(bug: Bug, other: Bug) -> Bug:
    """Merges two descriptions of the same bug. Returns `bug`, but with the failure of `other` if that one is worse."""
    if failure_names.severity(other.failure) >= failure_names.severity(bug.failure):
        return bug
    bug = msgspec.structs.replace(bug, message=other.message, failure=other.failure)
    return msgspec.structs.replace(bug, run=other.run, events=other.events) if other.run else bug


def group_alike(
    outcomes: Outcomes,
    night: Night,
    untraced: Mapping[str, Bug] = MappingProxyType({}),
    *,
    complete: bool = False,
    vanished: Collection[str] = (),
) -> None:
    """Assigns failures to bugs if no commit is known to cause them.

    All failures with the same fingerprint belong to one bug. It is the first of these that exists:

    * the most frequent bug with this fingerprint and a known commit,
    * a bug that more than half of the jobs with this fingerprint also show (a stack trace joins only a guilty
      commit, and only if it has `vanished` without this commit),
    * a new bug.

    `untraced` describes the bugs for which the search found no commit, by fingerprint.

    If the night is `complete`, a planted bug that no job found also counts as a failure.

    This function repeats no runs, so it can be used while the night is still running.
    """
    known = {**outcomes.bugs(night), **untraced}
    alike: defaultdict[str, Counter[str]] = defaultdict(Counter)
    shown: defaultdict[tuple[int, int], set[str]] = defaultdict(set)
    rest: defaultdict[str, list[Finding]] = defaultdict(list)
    for finding in [*outcomes.findings(night), *(outcomes.find_missed_jobs(night) if complete else [])]:
        if finding.bug is not None and _is_traced(finding, known):
            alike[finding.fingerprint][finding.bug] += 1
            shown[finding.job].add(finding.bug)
        else:
            rest[finding.fingerprint].append(finding)
    for fingerprint, members in sorted(
        rest.items(), key=lambda item: (not failure_names.is_alarm(item[0]), -len(item[1]))
    ):
        # Keep the result of an earlier search for the cause of these failures.
        earlier = untraced.get(fingerprint) or known.get(members[0].bug or "")
        was_searched = fingerprint in untraced or (not untraced and earlier is not None and bool(earlier.run))
        described = _copy_comparison(_from_finding(fingerprint, members), earlier or UNKNOWN)
        together = Counter(
            bug
            for finding in members
            for bug in shown[finding.job]
            # If the search found no commit for this fingerprint, its failures cannot belong to a bug whose commit is
            # known. And failures that the main branch has never share a bug with those that it lacks.
            if (not was_searched or known[bug].commit is None) and known[bug].excused == described.excused
        )
        near = [bug for bug, jobs in together.most_common(1) if 2 * jobs > len(members)]
        if failure_names.is_alarm(
            fingerprint
        ):  # a stack trace names its own bug, so appearing together proves nothing
            near = [bug for bug in near if known[bug].commit and fingerprint in vanished]
        name = [*(bug for bug, _ in alike[fingerprint].most_common(1)), *near, fingerprint][0]
        bug = _worst(known.get(name, described), untraced.get(fingerprint, described))
        known[name] = _copy_comparison(bug, described) if name == fingerprint else bug
        outcomes.assign(night, known[name], members)
        for finding in members:
            shown[finding.job].add(name)


def _is_traced(finding: Finding, known: Mapping[str, Bug]) -> bool:
    """Returns whether the commit or version that introduced a failure is known."""
    bug = known.get(finding.bug or "")
    return bug is not None and bug.commit is not None


def _is_gone(outcomes: Outcomes, night: Night, bug: Bug, folder: Path, search: Search) -> bool | None:
    """Returns whether a bug is gone: no job of the night showed it, and its shrunk run passes, if there is one.

    Returns None if this could not be checked, for example because the budget is spent.
    """
    jobs, ran = outcomes.frequency(bug, night)
    if jobs:
        return False
    run = folder / bug.run if bug.run is not None else None
    if run is None or not small_runs.is_small(run):
        return True if ran else None
    rate = repeats(run, own=search.own, go_on=search.go_on)
    return None if rate is None else not rate.matched
