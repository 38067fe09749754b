"""Sorts the other failures that a comparison of builds meets: separate bugs, or the remains of a wrong fix.

One bug can have several symptoms, and a wrong fix may turn one into another. So another failure is set apart only if it
was there before the fix, and the fix has not made it more frequent. That still does not prove that it has another cause.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.harness.common.paths import shorten_path
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, Same
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
    Branch,
    NewSeed,
    Variation,
    list_new_runs,
    list_new_seeds,
)
from sunder.harness.reproduce.attempts import Attempt, Original
from sunder.harness.reproduce.confidence import CHECKPOINTS, Rate
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.series import ALIKE_FAILURES_MIN, FILE, UNSEEN_MAX, Series

OLD_VARIATIONS = 15
"""How many variations search the old build for a failure that the new build has shown."""

WORK_SHARE_MIN = 0.75
"""A run with another failure has ended too early to count if it has less than this share of the shortest failing run's operations."""


class Other(msgspec.Struct, frozen=True, kw_only=True):
    """Another failure, as `sunder fixed` lists it."""

    fingerprint: str
    message: str
    before: bool
    """Whether the old build has shown it."""
    after: bool
    entry: str
    """The id under which the campaign of the run has it, or ""."""
    is_ignored: bool
    seen_in: str
    """The run that has the message, and its build."""
    path: str
    """The report of that run. If it was not saved, the file with all attempts."""


@dataclass
class Others:
    """The failures of two builds, except the one that the user has asked about."""

    asked: Failure
    old: Series
    new: Series
    original: Attempt
    """The saved run, as an attempt on the old build."""
    is_shrunk: bool = False
    ignored: Collection[str] = ()
    """The fingerprints or symptoms that the user has declared unrelated."""
    entries: Mapping[str, str] = field(default_factory=dict[str, str])
    """The ids of the campaign's other entries, by their symptoms."""
    open_old: Callable[[Path, Failure], Series] | None = None
    """Returns the series that repeats a failure of another saved run on the old build."""
    _apart: set[Failure] = field(default_factory=set[Failure])
    _repeats: list[Series] = field(default_factory=list[Series])

    def __post_init__(self) -> None:
        self.new.ignored, self.new.passes_despite = self.ignored, self._has_tested
        # A milder failure may have another cause.
        self.old.count_only(self.asked)
        self.new.count_only(self.asked)

    @property
    def has_set_apart(self) -> bool:
        return bool(self._apart)

    def set_apart(self, red: Attempt) -> bool:
        """Sets those failures of an attempt apart that are older than the fix. Returns whether all of them are."""
        shown = self.list_undeclared(red)
        self._apart.update(each for each in shown if self._is_old(each, red))
        self.new.ignored = {*self.ignored, *(each.fingerprint for each in self._apart)}
        self.new.count_only(self.asked)
        return bool(shown) and self._apart.issuperset(shown)

    def list_undeclared(self, attempt: Attempt) -> list[Failure]:
        """Returns the failures of an attempt that are neither ignored nor set apart."""
        return [
            replace(each, log_lines=()) for each in attempt.failures if not each.is_named(self.new.ignored)
        ]

    def find_grown(self) -> Failure | None:
        """Returns a failure that was set apart, but is clearly more frequent on the new build. May make attempts on both."""
        return next((each for each in sorted(self._apart, key=str) if self._has_grown(each)), None)

    def find_remainder(self) -> Failure | None:
        """Returns a failure with which a shrunk run still fails most of the time.

        A shrunk run has only the events that cause the failure in question, so both failures probably have one cause.
        """
        for each in sorted(self._apart, key=str) if self.is_shrunk else ():
            rate = _count(self.new, each, _list_repeats(self.new))
            if each.symptom not in self.entries and 2 * rate.matched > rate.times:
                return each
        return None

    def describe(self, failure: Failure) -> Other:
        """Returns what is known about a failure that one of the builds has shown."""
        before, after = [*self._find_old(failure)], [*_find(self.new, failure)]
        series, attempt = min((*after, *before), key=lambda each: not each[1].folder)
        path = Path(attempt.folder, run_files.REPORT) if attempt.folder else Path(FILE)
        return Other(
            fingerprint=failure.fingerprint,
            message=attempt.quote(failure),
            before=bool(before),
            after=bool(after),
            entry=self.entries.get(failure.symptom, ""),
            is_ignored=failure.is_named(self.ignored),
            seen_in="the saved run" if attempt is self.original else f"{series.name}, {attempt.id}",
            path=shorten_path(run / path) if (run := series.run or self.new.run) else "",
        )

    def list_all(self) -> list[Other]:
        """Returns every other failure that any run has shown. Those of the new build come first."""
        attempts = (a for each in (self.new, self.old, *self._repeats) for a in each.attempts.values())
        shown = (each for attempt in (*attempts, self.original) for each in attempt.failures)
        others = {each.fingerprint: each for each in shown if not self.asked.matches(each, Same.BUG)}
        return [self.describe(replace(each, log_lines=())) for each in others.values()]

    def _find_old(self, failure: Failure) -> Iterator[tuple[Series, Attempt]]:
        for each in (self.old, *self._repeats):
            yield from _find(each, failure)
        if failure.is_among(self.original.failures):
            yield self.old, self.original

    def _is_old(self, failure: Failure, red: Attempt) -> bool:
        """Whether a failure was there before the fix. Searches the old build, the most promising runs first."""
        # A wrong fix may only have removed the log lines that identify it.
        if failure.matches(self.asked, Same.SYMPTOM):
            return False

        def is_known() -> bool:
            return failure.symptom in self.entries or any(self._find_old(failure))

        if not is_known():
            self.old.extend([red.id])
        if not is_known() and red.folder and self.new.run and self.open_old:
            self._repeats.append(repeats := self.open_old(self.new.run / red.folder, failure))
            repeats.count_only(failure)
            repeats.extend([ORIGINAL, *list_new_seeds(CHECKPOINTS[0])], "failed")
        if not isinstance(red.id, Variation):
            _extend(self.old, list_new_seeds(CHECKPOINTS[1]), until=is_known)
        _extend(self.old, list_new_runs(OLD_VARIATIONS), until=is_known)
        return is_known()

    def _has_grown(self, failure: Failure) -> bool:
        old, new = self.old, self.new
        for ids in (_list_repeats(new), [each for each in new.attempts if isinstance(each, Variation)]):
            after = _count(new, failure, ids)

            def is_ruled_out(ids: Sequence[AttemptId] = ids, after: Rate = after) -> bool:
                return not Rate(_count(old, failure, ids).matched, after.times).is_lower_than(after)

            _extend(old, ids, until=is_ruled_out)
            if _count(old, failure, ids).is_lower_than(after):
                return True
        return self._is_new_in_schedule(failure)

    def _is_new_in_schedule(self, failure: Failure) -> bool:
        """Whether only the new build shows a failure with the schedule, and does so several times."""

        def count(series: Series) -> int:
            return _count(series, failure, _list_repeats(series)).matched

        if not count(self.new) or failure.is_among(self.original.failures):
            return False
        ids = list_new_seeds(UNSEEN_MAX)
        _extend(self.old, ids, until=lambda: count(self.old) > 0)
        _extend(self.new, ids, until=lambda: count(self.old) > 0 or count(self.new) >= ALIKE_FAILURES_MIN)
        return not count(self.old) and count(self.new) >= ALIKE_FAILURES_MIN

    def _has_tested(self, attempt: Attempt) -> bool:
        """Whether an attempt with only other failures could have shown the asked one too."""
        reds = [self.original, *(each for each in self.old.attempts.values() if each.outcome == "failed")]
        beside = [each for red in reds for each in red.failures]
        is_hidden = any(
            _may_hide(each, self.asked) and not each.is_among(beside) for each in attempt.failures
        )
        return not is_hidden and attempt.operations >= WORK_SHARE_MIN * min(each.operations for each in reds)


def read_original(source: Input) -> Attempt:
    """Returns a saved failure as an attempt."""
    assert source.result is not None, source.name
    result = replace(source.result, history=source.history or source.result.history)
    return replace(Original((), (), ()).judge(ORIGINAL, result), folder=".")


def _may_hide(other: Failure, asked: Failure) -> bool:
    """Whether one failure can keep another from being reported.

    A checker may stop at its first anomaly, a node crashes only once, and an outage does not count after a crash.
    """
    follows_crash = asked.category.breaks_node or asked.category is Category.OUTAGE
    return other.checker == asked.checker or (other.category.breaks_node and follows_crash)


def _find(series: Series, failure: Failure) -> Iterator[tuple[Series, Attempt]]:
    return ((series, each) for each in series.attempts.values() if failure.is_among(each.failures))


def _list_repeats(series: Series) -> list[AttemptId]:
    """Returns the ids of the attempts that have repeated the schedule with new seeds."""
    return [each for each in series.attempts if isinstance(each, NewSeed | Branch)]


def _count(series: Series, failure: Failure, ids: Sequence[AttemptId]) -> Rate:
    made = [series.attempts[each] for each in ids if each in series.attempts]
    return Rate(sum(failure.is_among(each.failures) for each in made), len(made))


def _extend(series: Series, ids: Sequence[AttemptId], until: Callable[[], bool]) -> None:
    for first in range(0, len(ids), CHECKPOINTS[0]):
        if until():
            return
        series.extend(ids[first : first + CHECKPOINTS[0]])
