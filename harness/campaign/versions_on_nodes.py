"""Compares commits on real nodes, where each attempt takes seconds, and a failure is a matter of chance.

The search is that of `Versions`, but it makes as few attempts as it can:

* One failure shows that a commit has the bug.
* A commit counts as free of the bug after a few attempts that pass. This is sometimes wrong, but it only guides the search.
* The proof does not rely on that. It makes new attempts, and doubles their number until the rates clearly differ.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from sunder.harness.campaign import versions
from sunder.harness.campaign.outcomes.database import Commit
from sunder.harness.campaign.repository import UNUSABLE, Checkout, Repository
from sunder.harness.campaign.scheduler import has_clusters
from sunder.harness.campaign.versions import Search, Versions
from sunder.harness.reproduce.confidence import Rate, attempts_needed
from sunder.harness.results import run_folder
from sunder.harness.results.wording import count

ATTEMPTS = (4, 8, 16, 32, 64)
"""The numbers of attempts after which two rates are compared. Four failures against four passes are the smallest proof."""

PASSES_MIN = 2
"""The smallest number of passing attempts after which the search takes a commit for good."""

UNSEEN_MAX = 16
"""The search gives up if the latest commit passes this many attempts."""

ERRORS_MAX = 5
"""A commit is skipped after this many attempts in a row without a verdict, for example because its nodes do not start."""

Attempts = dict[tuple[Repository, Path, str, tuple[str, ...]], list[tuple[str, ...] | None]]
"""For each run, commit and the commits that were taken out: the fingerprints of each attempt, or None if it had no verdict."""


class VersionsOnNodes(Versions):
    """Searches for the cause of one kind of failure. A run may show other failures too, but they do not count."""

    steps = tuple(2**n for n in range(20))

    def __init__(self, checkout: Checkout, search: Search, fingerprint: str, attempts: Attempts) -> None:
        """All searches of a night share `attempts`, because one attempt says something about every kind of failure."""
        super().__init__(checkout, search)
        self.fingerprint = fingerprint
        self.attempts = attempts

    def rate(
        self,
        run: Path,
        commit: str,
        without: Sequence[str] = (),
        times: int = ATTEMPTS[0],
        *,
        once: bool = False,
    ) -> Rate | None:
        """Makes attempts until there are at least `times`, earlier ones included. With `once`, stops at the first failure."""
        made = self.attempts.setdefault((self.checkout.repository, run, commit, tuple(without)), [])

        def so_far() -> Rate:
            shown = [self.fingerprint in each for each in made if each is not None]
            return Rate(sum(shown), len(shown))

        def is_enough() -> bool:
            return so_far().times >= times or (once and so_far().matched > 0)

        def needs_more() -> bool:
            is_broken = made[-ERRORS_MAX:] == [None] * ERRORS_MAX
            return not is_enough() and not is_broken and self.go_on()

        if needs_more():
            self._tell(commit, without, "building")
            with suppress(*UNUSABLE), self.checkout.at(commit, without, self.go_on):
                while needs_more():
                    self._tell(
                        commit,
                        without,
                        f"attempt {len(made) + 1}, after {count(so_far().matched, 'failure')}",
                    )
                    made += self._attempt(run, times - so_far().times)
            if needs_more():  # the commit cannot be checked out or built
                made += [None] * ERRORS_MAX
        return so_far() if is_enough() else None

    def _attempt(self, run: Path, times_max: int) -> list[tuple[str, ...] | None]:
        """Makes as many attempts as can run at the same time."""
        settings = run_folder.read_run(run).settings
        has_own_nodes = has_clusters(settings.world) and "containers" not in dict(settings.withheld)
        times = min(times_max, self.search.clusters if has_own_nodes else 1)
        with ThreadPoolExecutor(times) as pool:
            running = [pool.submit(versions.attempt, run, self.checkout, self.search) for _ in range(times)]
        return [each.result() for each in running]

    def shows(self, run: Path, commit: str, without: Sequence[str], times: int) -> bool | None:
        rate = self.rate(run, commit, without, times, once=True)
        return None if rate is None else rate.matched > 0

    def is_reproducible(self, run: Path) -> bool:
        """Whether the latest commit shows the failure within a few attempts."""
        return bool(self.shows(run, self.latest, (), ATTEMPTS[0]))

    def _now(self, run: Path, without: Sequence[str] = ()) -> tuple[Rate | None, int]:
        now, times = None, 0
        for times in ATTEMPTS:
            now = self.rate(run, self.latest, without, times)
            if now is None or Rate(0, times).is_lower_than(now) or (times >= UNSEEN_MAX and not now.matched):
                break
        return now, times

    def _attempts_of_searches(self, now: Rate, times: int) -> Sequence[int]:
        passes = max(PASSES_MIN, attempts_needed(now.likely))
        return passes, 3 * passes

    def _is_cause(self, run: Path, commit: str, others: Sequence[str], times: int) -> bool:
        return self._is_rarer(run, (self.latest, [commit, *others]), others) is True

    def also_causes(self, suspect: Commit, run: Path) -> bool:
        return self._is_cause(run, suspect.id, (), 0)

    def is_inherited(self, run: Path, since: str, without: Sequence[str] = ()) -> bool | None:
        is_rarer = self._is_rarer(run, (since, without), without)
        return None if is_rarer is None else not is_rarer

    def _is_rarer(self, run: Path, other: tuple[str, Sequence[str]], without: Sequence[str]) -> bool | None:
        """Whether other code fails clearly less often than the latest commit. `other` is a commit, and the commits to
        take out of it. `without` are those to take out of the latest commit.

        Returns False if the other code fails at least half as often, and None if the attempts show neither.
        """
        for times in ATTEMPTS:
            before = self.rate(run, *other, times)
            now = before and self.rate(run, self.latest, without, times)
            if before is None or now is None:
                break
            if before.is_lower_than(now):
                return True
            if before.matched and 2 * before.matched * now.times >= now.matched * before.times:
                return False
            if times >= UNSEEN_MAX and not now.matched:
                break
        return None
