"""Searches for the causes of a campaign's failures: repeats shrunk runs on earlier commits, several at once.

A bug can hide others, for example if it makes every job fail. So failed jobs run again without the commits that cause
their failures, and the search continues with the failures that remain.

For a pull request, a bug of the main branch must not excuse a new one. So the jobs also run on the main branch, and then
without the commits that cause the old bugs.

Jobs on real nodes take too long to run again in this way. Instead, each kind of failure in each configuration is
compared on its own.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import cache
from itertools import chain, count, islice
from pathlib import Path
from queue import SimpleQueue
from threading import Lock
from typing import NamedTuple

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import small_runs
from sunder.harness.campaign.dask import ClusterLost
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import Commit, Finding, run_name
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.repository import UNUSABLE, Checkout, copy_repository, explain
from sunder.harness.campaign.versions import UNKNOWN, Cause, Search, Versions
from sunder.harness.common import scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config.registry import find_world
from sunder.harness.judging import failure_names, run_files
from sunder.harness.reproduce.confidence import CHECKPOINTS, Rate
from sunder.harness.results import run_folder
from sunder.harness.results.recording import correct_reports
from sunder.history.history import Malformed
from sunder.nemeses import schedule as schedules

SHAPES_MAX = 30
"""The maximum number of different shrunk runs to repeat on earlier commits. If there are more, those that stand for the
most failures are repeated."""

EVENTS_MAX = 50
"""If a shrunk run has more events than this, it probably shows several bugs."""

JOBS_MAX = 50
"""The maximum number of failed jobs that run again without the commits that cause their failures."""

PASSED_MIN = 3
"""If fewer jobs than this pass after a commit was taken out, this may be chance. So more seeds must confirm that the
commit was the cause.
"""


class Shape(NamedTuple):
    """Similar shrunk runs. They show the same failures after the same kinds of operations and faults.

    `run` is the smallest of them, with `events` operations and faults.
    """

    run: Path
    events: int
    findings: list[Finding]

    @property
    def worst(self) -> str:
        """The fingerprint of the worst failure."""
        return min((finding.fingerprint for finding in self.findings), key=failure_names.severity)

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
        simulated: Collection[tuple[int, int]] = (),
    ) -> None:
        """`suspects` are the commits that caused other failures. They are tried first, because one bug often causes
        several kinds of failures. `unknown` are the configurations and seeds of jobs without a verdict, and `simulated`
        those of all jobs in the simulator.
        """
        self.findings = findings
        self.unknown = unknown
        self.simulated = simulated
        self.rates: dict[str, tuple[Rate, Rate]] = {}
        """For each fingerprint, how many of the same jobs show it on the commit `search.since`, and on the latest one."""
        self.behind = False
        """Whether the search looks behind the bugs of the main branch, and so needs their commits too."""
        self.search = search._replace(go_on=lambda: search.go_on() and not self.stopped)
        self.stopped = False
        self.suspects = dict.fromkeys(suspects, 0)
        """Maps each suspect to the repository in which to test it (an index into the result of `_copy_repositories`)."""
        self.explained: dict[str, Cause] = {}
        """Maps the fingerprints of failures to their cause. Contains only failures whose guilty commits are known."""
        self.proved = set[Commit]()
        """The commits that cause failures of this campaign."""
        self.left_out: dict[Commit, int] = {}
        """The guilty commits that were taken out before failed jobs ran again. The values are as in `suspects`."""
        self.passed: set[tuple[int, int]] = set()
        """The jobs that passed without the commits in `left_out`."""
        self.remained: set[str] = set()
        """The fingerprints of the failures that jobs still showed without these commits."""
        self.copies = SimpleQueue[Sequence[Checkout]]()
        self.nodes = Lock()
        """Locked while a run on real nodes is repeated. Only one is repeated at a time, because such runs share hosts
        and memory."""

    def causes(self, folder: Path) -> Generator[tuple[Shape, Cause]]:
        """Yields the causes of the failures, each as soon as it is known. `folder` is the campaign's folder."""
        shapes = _shapes(self.findings, folder, None if self.search.since else SHAPES_MAX)
        # A build may write outside its copy of the repository, such as the tag of an image. So only one runs at a time.
        builds = any(each.build for each in self.search.repositories)
        workers = min(1 if builds else self.search.workers, len(shapes))
        with ExitStack() as stack:
            for _ in range(workers):
                self.copies.put(stack.enter_context(_copy_repositories(self.search)))
            runs = stack.enter_context(scratch.folder("jobs"))
            with ThreadPoolExecutor(max(1, workers)) as pool:
                try:
                    search = self._of_branch if self.search.since else self._of_campaign
                    yield from search(shapes, folder, runs, pool)
                finally:
                    self.stopped = True

    def _of_campaign(
        self, shapes: Sequence[Shape], folder: Path, runs: Path, pool: ThreadPoolExecutor
    ) -> Iterator[tuple[Shape, Cause]]:
        small = [shape for shape in shapes if shape.events <= EVENTS_MAX]
        yield from self._causes(small, pool)
        later = [shape for shape in shapes if shape not in small and self._can_wait(shape)]
        yield from self._causes([s for s in shapes if s not in small and s not in later], pool)
        yield from self._find_hidden_bugs(folder, runs, pool)
        yield from ((shape, UNKNOWN) for shape in later if not self._belongs(shape))

    def _of_branch(
        self, shapes: Sequence[Shape], folder: Path, runs: Path, pool: ThreadPoolExecutor
    ) -> Iterator[tuple[Shape, Cause]]:
        """Compares the failures with the main branch. Looks further only as long as none of them is new."""
        found: list[tuple[Shape, Cause]] = []
        for each in self._causes(shapes, pool):
            found.append(each)
            yield each
        shapes = [shape for shape in shapes if _is_simulated(shape.run)]
        if (
            not all(c.inherited or c.undecided for _, c in found)
            or not shapes
            or self.search.run_jobs is None
        ):
            return
        self._compare(folder)
        if not any(before.is_lower_than(now) for before, now in self.rates.values()):
            self.behind = True
            list(self._causes(shapes, pool))
            yield from self._find_hidden_bugs(folder, runs, pool)

    def _compare(self, folder: Path) -> None:
        """Runs the jobs of the failing configurations on the commit where the branch began, and fills `rates`.

        The jobs that passed run too. A harmless change can move a bug to other seeds, but does not make it more frequent.
        """
        assert self.search.run_jobs is not None
        examples = {
            f.configuration: str(folder / run_name(f.run)) for f in self.findings if f.run is not None
        }
        every = (Finding("", c, seed, "", examples[c], None) for c, seed in self.simulated if c in examples)
        jobs = {
            Job(msgspec.structs.replace(job.settings, reseed=())): finding.job
            for job, finding in islice(_select_simulated_failures(every), JOBS_MAX)
        }
        self.search.tell(f"running {len(jobs)} jobs on the main branch")
        with self._copy() as copies:
            for checkout in reversed(copies):  # as in `_is_inherited`
                running = self.search.run_jobs(
                    Queue([*jobs]),
                    self.search.workers,
                    attempts_max=1,
                    branches=self.search.branches,
                    variables=checkout.variables,
                    go_on=self.search.go_on,
                    is_late=lambda: not self.search.go_on(),
                )
                shown: dict[tuple[int, int], tuple[str, ...]] = {}
                old = checkout.at(self.search.since, ())
                with suppress(*UNUSABLE, ClusterLost), old, closing(running):
                    for done in running:
                        if done.verdict is not Valid.HARNESS_ERROR:
                            shown[jobs[done.job]] = done.result.fingerprints
                if shown:
                    before = Counter(chain.from_iterable(shown.values()))
                    now = Counter(f.fingerprint for f in self.findings if f.job in shown)
                    self.rates = {f: (Rate(before[f], len(shown)), Rate(now[f], len(shown))) for f in now}
                    return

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
            if run == small_runs.folder_of(run.parent, fingerprint) or not _is_simulated(run)
        ]
        # On real nodes, an old bug says nothing about a job that was not compared.
        compared = {finding.job for _, shape in searched for finding in shape.findings}
        has_gaps = fingerprint not in self.explained and any(
            each.fingerprint == fingerprint and each.job not in self.simulated and each.job not in compared
            for each in self.findings
        )
        if not has_gaps and (all(cause.inherited for cause in own) if own else before.accounts_for(now)):
            return Cause(inherited=True)
        return Cause(undecided=True)

    def _can_wait(self, shape: Shape) -> bool:
        """Whether to postpone the search for the cause of a failure whose shrunk run is still long.

        This helps if every job with this failure also shows a bug whose commit is known. These jobs will run again
        without that commit, and the failure can then be shrunk further.
        """
        explained = {f.job for f in self.findings if f.fingerprint in self.explained}
        runs_again = self.search.run_jobs is not None
        return runs_again and shape.jobs <= explained and _is_simulated(shape.run)

    def _belongs(self, shape: Shape) -> bool:
        """Whether a run that could not be shrunk shows only the bugs whose commits are known."""
        if not shape.jobs <= self.passed:
            return False
        if len(shape.jobs) >= PASSED_MIN:
            return True
        with self._copy() as copies:
            return any(
                Versions(copies[i], self.search, shape.run).is_cause(commit.id)
                for commit, i in self.left_out.items()
            )

    @contextmanager
    def _copy(self) -> Generator[Sequence[Checkout]]:
        """Yields copies of the code that no other search uses at the same time."""
        copies = self.copies.get()
        try:
            yield copies
        finally:
            self.copies.put(copies)

    def _find_hidden_bugs(
        self, folder: Path, runs: Path, pool: ThreadPoolExecutor
    ) -> Iterator[tuple[Shape, Cause]]:
        """Searches for bugs that are hidden by the bugs found so far. `runs` is a temporary folder."""
        failed = [
            finding._replace(run=str(folder / run_name(finding.run)))
            for finding in self.findings
            if finding.run is not None and finding.fingerprint in self.explained
        ]
        # A job without a verdict may also hide a bug. Such a job has no run folder, so use the run folder of a job
        # with the same configuration and another seed.
        failed += [
            finding._replace(seed=seed)
            for finding in {each.configuration: each for each in failed}.values()
            for configuration, seed in self.unknown
            if configuration == finding.configuration
        ]
        folders = {finding.job: Path(finding.run or "") for finding in failed}
        while failed := self._remaining(failed, runs):
            for shape, cause in self._causes(_shapes(failed, runs, SHAPES_MAX), pool):
                # These jobs failed even without the commits in `left_out`, so another commit is the cause.
                commits = tuple(commit for commit in cause.commits if commit not in self.left_out)
                if cause.inherited or not commits:
                    continue
                job = next(f.job for f in shape.findings if f.run == str(shape.run.parent))
                kept = folders[job] / f"{shape.run.name}-{commits[0].id}"
                with suppress(OSError):  # a full disk must not prevent the summary of the campaign
                    shutil.rmtree(kept, ignore_errors=True)  # an interrupted search may have left it
                    shutil.move(shape.run, kept)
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
        settings = run_folder.read_run(shape.run).settings
        is_simulated = find_world(settings.world).simulated
        if self.search.releases is not None and not is_simulated:
            with self.nodes:
                found = self.search.releases.cause(shape.run, self.search)
        elif not any(each.covers(settings) for each in self.search.repositories):
            found = UNKNOWN
        else:
            with self._copy() as copies, nullcontext() if is_simulated else self.nodes:
                found = self._guilty(self._prepare(shape, copies))
        if found.commits:
            self.explained.update(dict.fromkeys(fingerprints, found))
            self.proved.update(found.commits)
        return found

    def _prepare(self, shape: Shape, copies: Sequence[Checkout]) -> list[Versions]:
        """Returns a search in each repository."""
        if _is_simulated(shape.run):
            # A milder failure of the main branch must not excuse a worse one.
            counted = shape.worst if self.search.since else ""
            return [Versions(each, self.search, shape.run, counted) for each in copies]
        versions = [Versions(each, self.search, shape.run, shape.worst) for each in copies]
        if small_runs.is_small(shape.run) and any(
            v.on(v.latest).shows(CHECKPOINTS[0]) is False for v in versions[:1]
        ):
            # The complete run has more chances to fail.
            return [Versions(each, self.search, shape.run.parent, shape.worst) for each in copies]
        return versions

    def _guilty(self, versions: Sequence[Versions]) -> Cause:
        """Searches for the cause of a failure. For a pull request, first compares with the main branch."""
        without = [commit.id for commit in self.left_out]
        inherited = _is_inherited(versions, self.search.since, without) if self.search.since else False
        if inherited is None:
            return Cause(undecided=True)
        found = UNKNOWN if inherited and not self.behind else self._commits(versions)
        return msgspec.structs.replace(found, inherited=inherited)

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
        jobs = dict(islice(_select_simulated_failures(failed), JOBS_MAX))
        if not jobs:
            return []
        self.search.tell(f"running {len(jobs)} jobs again without {', '.join(c.id for c in self.left_out)}")
        remaining: list[Finding] = []
        with self._copy() as copies:
            checkout = copies[max(self.left_out.values())]
            running = self.search.run_jobs(
                Queue([*jobs]),
                self.search.workers,
                runs=str(runs),
                attempts_max=1,
                variables=checkout.variables,
                go_on=self.search.go_on,
                is_late=lambda: not self.search.go_on(),
            )
            without = checkout.at(self.search.find_latest(checkout), [commit.id for commit in self.left_out])
            # The changes of one commit may conflict with those of another.
            with suppress(*UNUSABLE, ClusterLost), without, closing(running):
                for done in running:
                    finding, result = jobs[done.job], done.result
                    if result.verdict is Valid.VALID:
                        self.passed.add(finding.job)
                    elif result.verdict is Valid.INVALID:
                        shown = result.fingerprints
                        remaining += [finding._replace(fingerprint=f, run=result.path) for f in shown]
        self.remained = {finding.fingerprint for finding in remaining}
        return remaining

    @property
    def vanished(self) -> set[str]:
        """The fingerprints of the failures that were gone when their jobs ran again without the guilty commits."""
        return {each.fingerprint for each in self.findings if each.job in self.passed} - self.remained


def _is_simulated(run: Path) -> bool:
    return find_world(run_folder.read_run(run).settings.world).simulated


def _select_simulated_failures(failed: Iterable[Finding]) -> Iterator[tuple[Job, Finding]]:
    """Yields the failed jobs that ran in the simulator, each with one of its failures. Sorts the jobs by seed, so
    that the first ones have different configurations.
    """
    findings = {f.job: f for f in sorted(failed, key=lambda f: (f.seed, f.configuration))}
    for finding in findings.values():
        with suppress(UsageError):  # the run folder is damaged or was deleted
            settings = run_folder.read_run(Path(finding.run or "")).settings
            if find_world(settings.world).simulated:
                yield Job(msgspec.structs.replace(settings, seed=finding.seed)), finding


def _is_inherited(versions: Sequence[Versions], since: str, without: Sequence[str]) -> bool | None:
    """Returns whether the commit `since` already shows the failure of a run, or None if this could not be tested.

    Repeats the run with the entire code of this commit, because the failure may come from a change outside the store.
    If that is impossible, for example because a checker is new, takes only the store from this commit.
    """
    for each in reversed(versions):
        answer = each.is_inherited(since, without)
        if answer is not None or each.on(since, without).find("passed", "failed", "failed differently"):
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


def _shapes(findings: Sequence[Finding], folder: Path, shapes_max: int | None) -> list[Shape]:
    """Groups similar shrunk runs of these failures. Sorts the groups by the size of their smallest run, because small
    runs can be repeated quickly, and often have the same cause as the larger ones.

    Keeps the `shapes_max` most frequent groups. A pull request needs all, because main excuses only what was compared.
    """
    similar: defaultdict[tuple[str, ...], list[tuple[int, Path, Finding]]] = defaultdict(list)
    showing = cache(small_runs.showing)
    for finding in findings:
        if finding.run is None:
            continue
        job = folder / run_name(finding.run)
        run = showing(job).get(finding.fingerprint)
        on_nodes = run_files.find_history(job).is_file() and not _is_simulated(job)
        # On real nodes, a failure may appear too rarely to be shrunk. One configuration can draw many kinds of faults.
        had = (run and small_runs.read_conditions(run)) or small_runs.read_conditions(job)
        alike = (finding.fingerprint, str(finding.configuration), *(had.words if had else ()))
        if run is not None and (run / run_files.SCHEDULE).is_file():
            try:
                schedule = schedules.load_schedule(run / run_files.SCHEDULE)
            except Malformed:
                continue  # a damaged file must not prevent the summary of the campaign
            kinds = (run.name, *sorted(small_runs.kinds(schedule)))
            similar[alike if on_nodes else kinds].append((len(schedule.events), run, finding))
        elif on_nodes:
            similar[alike].append((sys.maxsize, job, finding))
    shapes = [
        Shape(run, events, [finding for _, _, finding in members])
        for members in similar.values()
        for events, run, _ in [min(members)]
    ]
    frequent = sorted(shapes, key=lambda shape: -len(shape.findings))[:shapes_max]
    return sorted(frequent, key=lambda shape: shape.events)
