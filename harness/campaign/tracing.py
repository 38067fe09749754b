"""Searches for the causes of a campaign's failures: repeats shrunk runs on earlier commits, several at once.

A bug can hide others, for example if it makes every job fail. So failed jobs run again without the commits that cause
their failures, and the search continues with the failures that remain.

For a pull request, a bug of the main branch must not excuse a new one. So the jobs also run on the main branch, and then
without the commits that cause the old bugs.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cache
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import small_runs
from sunder.harness.campaign.dask import ClusterLost
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import Commit, Finding, run_name
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.repository import UNUSABLE, Checkout, copy_repository, explain
from sunder.harness.campaign.versions import UNKNOWN, Cause, Search, Versions, find_build
from sunder.harness.campaign.worker import Shrinking
from sunder.harness.common import scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import count_cores
from sunder.harness.config import plugins
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging import failure_names, run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.attempts import Build
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.repetition import count_copies
from sunder.harness.reproduce.series import read_series
from sunder.harness.results import run_folder
from sunder.harness.results.recording import correct_reports
from sunder.history.history import Malformed
from sunder.history.op import OWN_SYSTEMS
from sunder.nemeses import schedule as schedules

SHAPES_MAX = 30
"""The maximum number of different shrunk runs to repeat on earlier commits. If there are more, those that stand for the
most failures are repeated."""

EVENTS_MAX = 50
"""If a shrunk run has more events than this, it probably shows several bugs."""

JOBS_MAX, JOBS_SECONDS_MAX = 50, 100
"""How many jobs run again on another version, and how long as many short runs of their worlds may take."""


class Shape(NamedTuple):
    """Similar shrunk runs. They show the same failures after the same kinds of operations and faults.

    `run` is the smallest of them, with `events` operations and faults. Failures without a shrunk run have shapes too,
    with the complete run of a job.
    """

    run: Path
    events: int
    findings: list[Finding]

    @property
    def worst(self) -> str:
        """The fingerprint of the worst failure."""
        return min((finding.fingerprint for finding in self.findings), key=failure_names.severity)

    @property
    def is_shrunk(self) -> bool:
        return self.events < sys.maxsize

    @property
    def jobs(self) -> set[tuple[int, int]]:
        return {finding.job for finding in self.findings}


class Tracer:
    """Searches for the causes of failures."""

    def __init__(
        self,
        findings: Sequence[Finding],
        suspects: Iterable[Commit],
        search: Search,
        unknown: Collection[tuple[int, int]] = (),
        judged: Collection[tuple[int, int]] = (),
    ) -> None:
        """`suspects` are the commits that caused other failures. They are tried first, because one bug often causes
        several kinds of failures. `unknown` are the configurations and seeds of jobs without a verdict, and `judged`
        those of all jobs without a harness error.
        """
        self.findings = findings
        self.unknown = unknown
        self.judged = judged
        self.rates: dict[str, tuple[Rate, Rate]] = {}
        """For each fingerprint, how many of the same jobs show it on the commit `search.since`, and on the latest one."""
        self.old: set[tuple[str, tuple[int, int]]] = set()
        """The fingerprints that jobs show on the commit `search.since`, each with its job."""
        self.behind = False
        """Whether the search looks behind the bugs of the main branch, and so needs their commits too."""
        self.search: Search = search._replace(go_on=lambda: search.go_on() and not self.stopped)
        self.stopped = False
        self.suspects = dict.fromkeys(suspects, 0)
        """Maps each suspect to the repository in which to test it (an index into the result of `_copy_repositories`)."""
        self.explained: dict[str, Cause] = {}
        """Maps the fingerprints of failures to their cause. Contains only failures whose guilty commits are known."""
        self.proved = set[Commit]()
        """The commits that cause failures of this campaign."""
        self.left_out: dict[Commit, int] = {}
        """The guilty commits that were taken out before failed jobs ran again. The values are as in `suspects`."""
        self.copies = SimpleQueue[Sequence[Checkout]]()

    def causes(self, folder: Path) -> Generator[tuple[Shape, Cause]]:
        """Yields the causes of the failures, each as soon as it is known. `folder` is the campaign's folder."""
        shapes, spare = _find_shapes(self.findings, folder, of_branch=bool(self.search.since))
        runs_max = min([self.search.workers, *(_count_runs_max(each.run) for each in (*shapes, *spare))])
        # A build may write outside its copy of the repository, such as the tag of an image. So only one runs at a time.
        builds = self.search.releases or any(each.build for each in self.search.repositories)
        workers = min(1 if builds else runs_max, len(shapes))
        self.search = self.search._replace(processes=min(runs_max // max(1, workers), count_cores()))
        with ExitStack() as stack:
            for _ in range(workers):
                self.copies.put(stack.enter_context(_copy_repositories(self.search)))
            runs = stack.enter_context(scratch.folder("jobs"))
            with ThreadPoolExecutor(max(1, workers)) as pool:
                try:
                    if self.search.since:
                        yield from self._of_branch(shapes, spare, folder, runs, pool)
                    else:
                        yield from self._of_campaign(shapes, folder, runs, pool)
                finally:
                    self.stopped = True

    def _of_campaign(
        self, shapes: Sequence[Shape], folder: Path, runs: Path, pool: ThreadPoolExecutor
    ) -> Iterator[tuple[Shape, Cause]]:
        small = [shape for shape in shapes if shape.events <= EVENTS_MAX]
        yield from self._causes(small, pool)
        later = self._select_later([shape for shape in shapes if shape not in small], folder)
        yield from self._causes([s for s in shapes if s not in small and s not in later], pool)
        yield from self._find_hidden_bugs(folder, runs, pool)

    def _of_branch(
        self,
        shapes: Sequence[Shape],
        spare: Sequence[Shape],
        folder: Path,
        runs: Path,
        pool: ThreadPoolExecutor,
    ) -> Iterator[tuple[Shape, Cause]]:
        """Compares the failures with the main branch. Looks further only as long as none of them is new."""
        if not shapes or (yield from self._has_new_cause(shapes, pool)):
            return
        self._compare(folder, runs)
        if any(before.is_lower_than(now) for before, now in self.rates.values()):
            return
        # An old bug says nothing about the same failure after other faults.
        unseen = [each for each in spare if self.old.isdisjoint((each.worst, job) for job in each.jobs)]
        if not (yield from self._has_new_cause(unseen, pool)) and self.search.run_jobs is not None:
            self.behind = True
            list(self._causes(shapes, pool))
            yield from self._find_hidden_bugs(folder, runs, pool)

    def _has_new_cause(
        self, shapes: Sequence[Shape], pool: ThreadPoolExecutor
    ) -> Generator[tuple[Shape, Cause], None, bool]:
        """Yields the causes, and returns whether the main branch lacks one of the failures."""
        is_new = False
        for shape, cause in self._causes(shapes, pool):
            is_new |= not (cause.inherited or cause.undecided)
            yield shape, cause
        return is_new

    def _compare(self, folder: Path, runs: Path) -> None:
        """Runs the jobs of the failing configurations on the commit where the branch began, and fills `rates` and `old`.

        The jobs that passed run too. A harmless change can move a bug to other seeds, but does not make it more frequent.
        """
        folders = {f.job: str(folder / run_name(f.run)) for f in self.findings if f.run is not None}
        examples = {configuration: run for (configuration, _), run in folders.items()}
        jobs = self._select_jobs(
            Finding("", c, seed, "", folders.get((c, seed), examples[c]), None)
            for c, seed in self.judged
            if c in examples
        )
        unbranched = [(replace(settings, reseed=()), finding) for settings, finding in jobs]
        self.search.tell(f"running {len(jobs)} jobs on the main branch")
        with self._copy() as copies:
            for checkout in reversed(copies):  # as in `_is_inherited`
                running = self._run_jobs(
                    checkout,
                    self.search.since,
                    (),
                    unbranched,
                    branches=self.search.branches,
                    runs=str(runs / "main"),  # a job that hangs is judged from its folder
                    shrinking=Shrinking(failure_seconds=0),
                )
                if shown := {
                    f.job: r.fingerprints for f, r in running if r.verdict is not Valid.HARNESS_ERROR
                }:
                    self.old = {(each, job) for job in shown for each in shown[job]}
                    before = Counter(each for each, _ in self.old)
                    now = Counter(f.fingerprint for f in self.findings if f.job in shown)
                    self.rates = {f: (Rate(before[f], len(shown)), Rate(now[f], len(shown))) for f in now}
                    return

    def _select_jobs(self, findings: Iterable[Finding]) -> list[tuple[Settings, Finding]]:
        """Returns the settings of those jobs that can run again on another commit, each with one of its findings.

        Takes the lowest seeds, so that the jobs have different configurations.
        """
        jobs, seconds = list[tuple[Settings, Finding]](), 0.0
        for finding in {f.job: f for f in sorted(findings, key=lambda f: (f.seed, f.configuration))}.values():
            if self.search.run_jobs is None or len(jobs) == JOBS_MAX or seconds >= JOBS_SECONDS_MAX:
                break
            with suppress(UsageError):  # the run folder is damaged or was deleted
                settings = run_folder.read_run(run := Path(finding.run or "")).settings
                own = find_build(run, self.search).own
                is_covered = any(each.covers(settings.system) for each in self.search.repositories)
                if is_covered and own.keys() == dict(settings.withheld).keys():
                    jobs.append((replace(settings, seed=finding.seed, withheld=(*own.items(),)), finding))
                    seconds += find_world(settings.world).attempt_seconds
        return jobs

    def _run_jobs(
        self,
        checkout: Checkout,
        commit: str,
        without: Sequence[str],
        chosen: Sequence[tuple[Settings, Finding]],
        **options: Any,
    ) -> Iterator[tuple[Finding, Result]]:
        """Runs jobs on a commit, without the commits in `without`. Ends early if that cannot be built."""
        if not chosen or self.search.run_jobs is None:
            return
        jobs = {Job(checkout.adapt_settings(settings)): finding for settings, finding in chosen}
        running = self.search.run_jobs(
            Queue([*jobs]),
            self.search.workers,
            attempts_max=1,
            build=checkout.adapt(Build(plugins=tuple(plugins.list_plugins()))),
            go_on=self.search.go_on,
            is_late=lambda: not self.search.go_on(),
            **options,
        )
        with (
            suppress(*UNUSABLE, ClusterLost),
            checkout.at(commit, without, self.search.go_on),
            closing(running),
        ):
            for done in running:
                if not done.is_unfinished:
                    yield jobs[done.job], done.result

    def compare_with_main(self, fingerprint: str, searched: Sequence[tuple[Cause, Shape]]) -> Cause:
        """Decides whether the main branch has the failures with this fingerprint, for which no commit was found.

        `searched` has the result of the search for each shrunk run that shows them.
        """
        before, now = self.rates.get(fingerprint, (Rate(0, 0), Rate(0, 0)))
        if before.is_lower_than(now) or any(not (c.inherited or c.undecided) for c, _ in searched):
            return UNKNOWN
        # A run that was shrunk for another failure proves nothing about this one.
        own = [
            cause
            for cause, (run, _, _) in searched
            if run == small_runs.folder_of(run.parent, fingerprint) or not small_runs.is_small(run)
        ]
        # An old bug says nothing about other jobs, unless its commit is known, or the jobs have run on the main branch.
        compared = {finding.job for _, shape in searched for finding in shape.findings}
        has_gaps = fingerprint not in {*self.explained, *self.rates} and any(
            each.fingerprint == fingerprint and each.job not in compared for each in self.findings
        )
        if not has_gaps and (all(cause.inherited for cause in own) if own else before.accounts_for(now)):
            return Cause(inherited=True)
        return Cause(undecided=True)

    def _select_later(self, shapes: Sequence[Shape], folder: Path) -> list[Shape]:
        """Returns those of these long runs for which the search can wait.

        That helps if every job with such a failure also shows a bug whose commit is known. These jobs will run again
        without that commit, and the failure can then be shrunk further.
        """
        explained = {f.job for f in self.findings if f.fingerprint in self.explained}
        again = {finding.job for _, finding in self._select_jobs(self._list_explained(folder))}
        return [each for each in shapes if each.jobs <= explained and each.jobs & again and self.suspects]

    @contextmanager
    def _copy(self) -> Generator[Sequence[Checkout]]:
        """Yields copies of the code that no other search uses at the same time."""
        copies = self.copies.get()
        try:
            yield copies
        finally:
            self.copies.put(copies)

    def _list_explained(self, folder: Path) -> list[Finding]:
        """Returns the failures whose commits are known, and the jobs that these commits may have spoiled."""
        failed = [
            finding._replace(run=str(folder / run_name(finding.run)))
            for finding in self.findings
            if finding.run is not None and finding.fingerprint in self.explained
        ]
        # A job without a verdict may also hide a bug. Such a job has no run folder, so use the run folder of a job
        # with the same configuration and another seed.
        return failed + [
            finding._replace(seed=seed)
            for finding in {each.configuration: each for each in failed}.values()
            for configuration, seed in self.unknown
            if configuration == finding.configuration
        ]

    def _find_hidden_bugs(
        self, folder: Path, runs: Path, pool: ThreadPoolExecutor
    ) -> Iterator[tuple[Shape, Cause]]:
        """Searches for bugs that are hidden by the bugs found so far. `runs` is a temporary folder."""
        failed = self._list_explained(folder)
        folders = {finding.job: Path(finding.run or "") for finding in failed}
        while failed := self._remaining(failed, runs):
            for shape, cause in self._causes(_find_shapes(failed, runs)[0], pool):
                # These jobs failed even without the commits in `left_out`, so another commit is the cause.
                commits = tuple(commit for commit in cause.commits if commit not in self.left_out)
                if cause.inherited or not commits:
                    continue
                job = next(f.job for f in shape.findings if shape.run.is_relative_to(f.run or ""))
                kept = folders[job] / f"{shape.run.name}-{commits[0].id}"
                with suppress(OSError):  # a full disk must not prevent the summary of the campaign
                    shutil.rmtree(kept, ignore_errors=True)  # an interrupted search may have left it
                    shutil.copytree(shape.run, kept, symlinks=True)  # other failures may need it still
                    correct_reports(kept, str(shape.run))
                    yield shape._replace(run=kept), Cause(commits)

    def _causes(self, shapes: Sequence[Shape], pool: ThreadPoolExecutor) -> Iterator[tuple[Shape, Cause]]:
        done = count(1)

        def cause(shape: Shape) -> Cause:
            found = self._cause(shape)
            self.search.tell(f"searched for the causes of {next(done)} of {len(shapes)} kinds of failures")
            return found

        # Finish the first search before the others begin, because the commit that it finds often causes the other
        # failures too.
        for part in (shapes[:1], shapes[1:]):
            yield from zip(part, pool.map(cause, part), strict=True)

    def _cause(self, shape: Shape) -> Cause:
        fingerprints = {finding.fingerprint for finding in shape.findings}
        # For a pull request, one guilty commit for each kind of failure is enough, because the pull request fails
        # anyway.
        explained = {
            f for f, cause in [*self.explained.items()] if self.left_out.keys().isdisjoint(cause.commits)
        }
        if self.search.since and (known := fingerprints & explained):
            return self.explained[min(known)]
        system = run_folder.read_run(shape.run).settings.system
        if self.search.releases is not None and system not in OWN_SYSTEMS:
            found = self.search.releases.cause(shape.run, self.search)
        elif any(each.covers(system) for each in self.search.repositories):
            with self._copy() as copies:
                found = self._guilty(self._prepare(shape, copies))
        else:
            found = UNKNOWN
        if found.commits:
            self.explained.update(dict.fromkeys(fingerprints, found))
            self.proved.update(found.commits)
        return found

    def _prepare(self, shape: Shape, copies: Sequence[Checkout]) -> list[Versions]:
        """Returns a search in each repository."""
        left_out = [commit.id for commit in self.left_out]

        def search(run: Path, counted: str) -> list[Versions]:
            return [Versions(each, self.search, run, counted, left_out) for each in copies]

        # A long run may show other bugs too, and a milder failure of the main branch must not excuse a worse one.
        versions = search(shape.run, shape.worst if self.search.since or not shape.is_shrunk else "")
        if copies and shape.is_shrunk and versions[0].is_frequent() is False:
            whole = search(shape.run.parent, shape.worst)  # it has more chances to fail
            return whole if whole[0].is_frequent() else versions
        return versions

    def _guilty(self, versions: Sequence[Versions]) -> Cause:
        """Searches for the cause of a failure. For a pull request, first compares with the main branch."""
        inherited = _is_inherited(versions, self.search.since) if self.search.since else False
        if inherited is None:
            return Cause(undecided=True)
        found = UNKNOWN if inherited and not self.behind else self._commits(versions)
        return replace(found, inherited=inherited)

    def _commits(self, versions: Sequence[Versions]) -> Cause:
        """Searches for the commits that cause the failure of a run."""
        for suspect, series in [*self.suspects.items()] if versions else ():
            if versions[series].is_cause(suspect.id):
                return Cause((suspect,))
        found = UNKNOWN
        for series, each in enumerate(versions):
            found = each.cause()
            if found.commits:
                self.suspects.update(dict.fromkeys(found.commits, series))
                break
        return found

    def _remaining(self, failed: Sequence[Finding], runs: Path) -> list[Finding]:
        """Runs failed jobs again without the commits that cause their failures. Returns the failures that remain.

        Writes the new run folders into `runs`. Returns an empty list, without running anything, if no further guilty
        commit was found since the previous call.
        """
        new = self.proved - self.left_out.keys()
        found = {commit: series for commit, series in self.suspects.items() if commit in new}
        if not found or self.search.run_jobs is None:
            return []
        self.left_out |= found
        self.suspects.clear()  # what remains has another cause
        if not (jobs := self._select_jobs(failed)):
            return []
        without = [commit.id for commit in self.left_out]
        self.search.tell(f"running {len(jobs)} jobs again without {', '.join(without)}")
        remaining: list[Finding] = []
        with self._copy() as copies:
            checkout = copies[max(self.left_out.values())]
            latest, shrinking = self.search.find_latest(checkout), self.search.shrinking
            for finding, result in self._run_jobs(
                checkout, latest, without, jobs, runs=str(runs), shrinking=shrinking
            ):
                if result.verdict is Valid.INVALID:
                    remaining += [
                        finding._replace(fingerprint=f, run=result.path) for f in result.fingerprints
                    ]
        return remaining


def _count_runs_max(run: Path) -> int:
    return find_world(run_folder.read_run(run).settings.world).runs_max()


def _is_inherited(versions: Sequence[Versions], since: str) -> bool | None:
    """Returns whether the commit `since` already shows the failure of a run, or None if this could not be tested.

    Repeats the run with the entire code of this commit, because the failure may come from a change outside the store.
    If that is impossible, for example because a checker is new, takes only the store from this commit.
    """
    for each in reversed(versions):
        answer = each.is_inherited(since)
        if answer is not None or each.on(since).find("passed", "failed", "failed differently"):
            return answer
    return None


@contextmanager
def _copy_repositories(search: Search) -> Generator[Sequence[Checkout]]:
    """Yields a copy of each repository. The list is empty if git cannot copy them, or lacks the campaign's commit."""
    with ExitStack() as stack:
        try:
            copies = [stack.enter_context(copy_repository(each)) for each in search.repositories]
        except (OSError, subprocess.CalledProcessError) as problem:
            screen.note(f"no earlier commit can be tested: {explain(problem)}")
            copies = []
        yield copies if all(map(search.find_latest, copies)) else []


def _find_shapes(
    findings: Sequence[Finding], folder: Path, *, of_branch: bool = False
) -> tuple[list[Shape], list[Shape]]:
    """Groups similar runs of these failures. Sorts the groups by the size of their smallest run, because small
    runs can be repeated quickly, and often have the same cause as the larger ones.

    Returns the most frequent groups. A branch gets all, and each has one configuration, because main excuses only what was
    compared.
    Complete runs are returned apart, as spare ones, if the same kind of failure also has a shrunk run.
    """
    similar: defaultdict[tuple[str, ...], list[tuple[int, Path, Finding]]] = defaultdict(list)
    showing = cache(small_runs.showing)
    for finding in findings:
        if finding.run is None:
            continue
        job = folder / run_name(finding.run)
        run = showing(job).get(finding.fingerprint)
        had = small_runs.read_conditions(run or job) or Conditions()
        if run is not None and (run / run_files.SCHEDULE).is_file():
            with suppress(Malformed):  # a damaged file must not prevent the summary of the campaign
                schedule = schedules.load_schedule(run / run_files.SCHEDULE)
                alike = (run.name, *sorted(small_runs.kinds(schedule)), *had.words)
                if of_branch:
                    alike = (*alike, str(finding.configuration))
                similar[alike].append((len(schedule.events) // count_copies(schedule), run, finding))
        elif run_files.find_history(job).is_file():
            # One configuration can draw many kinds of faults.
            alike = (finding.fingerprint, str(finding.configuration), *had.faults)
            similar[alike].append((sys.maxsize, job, finding))
    shapes = [
        Shape(run, events, [finding for _, _, finding in members])
        for members in similar.values()
        for events, run, _ in [min(members, key=lambda each: (_measure(*each[:2]), each))]
    ]
    shrunk = {finding.fingerprint for each in shapes if each.is_shrunk for finding in each.findings}
    spare = [each for each in shapes if not each.is_shrunk and each.worst in shrunk]
    frequent = sorted((each for each in shapes if each not in spare), key=lambda each: -len(each.findings))
    return sorted(
        frequent if of_branch else frequent[:SHAPES_MAX], key=lambda each: _measure(each.events, each.run)
    ), spare


def _measure(events: int, run: Path) -> tuple[bool, int, int]:
    """Orders runs by their cost. `--resume` continues those with attempts. Of whole runs, some have ended much sooner."""
    size = run_files.find_history(run).stat().st_size if events == sys.maxsize else 0
    return not read_series(run), events, size
