"""Compares builds by how often they show a failure, and keeps their attempts in the failure's run folder.

After any change of the code, the same seed may give another run. So builds are compared with new seeds. The original
seed was chosen because it fails, so it would distort a rate. But if it fails again, the build still has the bug. The same
holds for variations (variations.py).

`sunder fixed`, the search for a commit, the check of a pull request and emitted tests all use a `Series`.
"""

import os
from collections import Counter
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.harness.common import masking, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
    Branch,
    NewSeed,
    Variation,
    list_new_runs,
    list_new_seeds,
    list_variations,
)
from sunder.harness.reproduce.attempts import RED, Attempt, Outcome, decode_attempt
from sunder.harness.reproduce.confidence import CHECKPOINTS, Rate
from sunder.harness.results import environment
from sunder.history import limits, versions
from sunder.history.generator import MS

FILE = "attempts.jsonl"

UNSEEN_MAX = 20
"""A comparison gives up if the build with the bug has not shown it in this many attempts."""

ALIKE_FAILURES_MIN = 3
"""Before UNSEEN_MAX attempts, a build must fail this often to count as no better than another one."""

FREQUENT = Rate(4, 10)
"""If the schedule fails less often than this, new runs may be a better measure."""

TEST_ATTEMPTS, TEST_ATTEMPTS_MAX = 10, 20
"""A regression test makes TEST_ATTEMPTS if the rate of its failure is unknown, and TEST_ATTEMPTS_MAX if it is rare."""

Make = Callable[[Sequence[AttemptId]], Generator[Attempt]]
"""Makes the attempts with these ids. It ends early if the time is up."""


class _Line(msgspec.Struct):
    build: str
    key: str
    attempt: dict[str, Any]
    stamp: str = "--"
    identity: object = None


@dataclass
class Series:
    """The attempts of one failure on one build."""

    name: str
    make: Make | None = None
    """None if the build is gone, and only its attempts are left."""
    run: Path | None = None
    """The run folder that keeps the attempts."""
    key: str = ""
    """Identifies the build. The series continues the saved attempts with this key, but repeats those with an error."""
    failure: Failure | None = None
    """The failure that counts. By default, all failures of the original run do."""
    tell: Callable[[Series, Attempt], None] = lambda series, attempt: None
    attempts: dict[AttemptId, Attempt] = field(default_factory=dict[AttemptId, Attempt])
    world: str = ""
    """The world of the attempts, if the user has chosen one."""
    required: frozenset[str] = frozenset()
    """What every failing attempt has `tested`. An attempt without the failure is void unless it has tested all of this too."""
    ignored: Collection[str] = ()
    """The fingerprints or symptoms of other bugs. An attempt that shows only these has no verdict."""
    passes_despite: Callable[[Attempt], bool] = lambda attempt: False
    """Whether such an attempt has passed after all, because the other bugs cannot have hidden the failure."""
    review: Callable[[Attempt], Attempt] = lambda attempt: attempt
    """Has the last word on the outcome of each attempt."""
    identity: object = None
    """Is saved with the attempts, so that a later command can compare its build with this one (campaign/hashes.py)."""

    def find(self, *outcomes: Outcome) -> Attempt | None:
        """Returns the first attempt with one of these outcomes."""
        return next((each for each in self.attempts.values() if each.outcome in outcomes), None)

    def count_only(self, failure: Failure) -> None:
        """Counts only this failure, also in the attempts so far."""
        self.failure = failure
        for each in [*self.attempts.values()]:
            self._add(each)

    def extend(self, ids: Sequence[AttemptId], *until: Outcome) -> None:
        """Makes those of the attempts that are missing. Stops if one has an outcome in `until`."""
        saved = read_series(self.run, self.world).get(self.key) if self.run else None
        for attempt in saved.attempts.values() if saved else ():
            if attempt.outcome != "error" and (attempt.id in ids or not isinstance(attempt.id, Variation)):
                self._add(attempt)
        missing = [each for each in ids if each not in self.attempts]
        if not missing or self.make is None or self.find(*until) or self._is_broken():
            return
        with closing(self.make(missing)) as made:
            for attempt in made:
                self._save(attempt)
                self.tell(self, self._add(attempt))
                if self.find(*until):
                    break

    def rate(self, times: int = CHECKPOINTS[-1]) -> Rate:
        """Sums up those of the first `times` attempts with new seeds that have been made."""
        counted = {*list_new_seeds(times)}
        counts = Counter(each.outcome for each in self._apply_required() if each.id in counted)
        return Rate(counts["failed"], counts.total(), counts["unknown"] + counts["error"])

    def measure_at(self, times: int) -> Rate | None:
        """Returns the rate in the first `times` attempts, or None if they cannot be made."""
        self.extend(list_new_seeds(times))
        rate = self.rate(times)
        return rate if rate.times == times or self.make is None else None

    def shows(self, times: int, *also: Outcome) -> bool | None:
        """Whether one of `times` attempts fails. None if most of them have no verdict, or cannot be made."""
        self.extend(list_new_seeds(times), "failed", *also)
        if self.find("failed", *also):
            return True
        rate = self.rate(times)
        return False if rate.times == times and 2 * rate.void < times else None

    def measure(self, times_max: int = CHECKPOINTS[-1]) -> Rate | None:
        """Makes attempts until as many passes would prove a fix. Returns the rate, or None if the failure is too rare."""
        for times in (each for each in CHECKPOINTS if each <= times_max):
            if (rate := self.measure_at(times)) is None or (times >= UNSEEN_MAX and not rate.matched):
                break
            if Rate(0, times).is_lower_than(rate):
                return rate
        return None

    def passes(self, before: Rate) -> bool | None:
        """The regression test: whether no attempt fails in any way. None if too many attempts have no verdict.

        `before` is the rate on a build with the bug, which decides how many attempts are needed.
        """
        times_min, shows = count_test_attempts(before), None
        self.extend([ORIGINAL, *list_new_seeds(times_min)], *RED)
        if self.pinned_ns:  # the pins may not fit the code any more
            self.select_branches(0, *RED).measure_at(TEST_ATTEMPTS_MAX)
        for times in (each for each in CHECKPOINTS if times_min <= each <= TEST_ATTEMPTS_MAX):
            if shows := self.shows(times, "failed differently"):
                return False
            if (rate := self.rate(times)) == Rate(0, times) or rate.is_lower_than(before):
                return True
        is_provable = Rate(0, TEST_ATTEMPTS_MAX).is_lower_than(before)
        return None if shows is None or is_provable else True

    def survives(self, count: int) -> bool | None:
        """Whether none of so many variations fails. None if one hangs or cannot be made, or most new runs have no verdict."""
        self.extend(ids := list_variations(count), *RED)
        if self.find(*RED):
            return False
        if any(each not in self.attempts or self.attempts[each].outcome == "error" for each in ids):
            return None
        runs = [self.attempts[each].outcome for each in list_new_runs(count)]
        return True if 2 * runs.count("passed") >= len(runs) else None

    def select_new_runs(self, *until: Outcome) -> Series:
        """Returns a series whose attempts are the new runs among the variations of this one."""
        return self._select("in new runs", lambda number: list_new_runs(2 * number)[number - 1], until)

    def select_branches(self, pinned_ns: int, *until: Outcome) -> Series:
        """Returns a series whose attempts keep the failure's random choices until this time, and then use a new seed."""
        name = (
            f"with other seeds from {pinned_ns // MS / 1e3:g} s on"
            if pinned_ns >= MS
            else "with all random choices new"
        )
        return self._select(name, lambda number: Branch(number, pinned_ns // MS), until)

    def _select(self, name: str, choose: Callable[[int], AttemptId], until: Sequence[Outcome]) -> Series:
        """Returns a view of this series, in which the attempt `choose(n)` takes the place of `NewSeed(n)`."""

        def make(ids: Sequence[AttemptId]) -> Generator[Attempt]:
            own = {each: choose(each.number) if isinstance(each, NewSeed) else each for each in ids}
            self.extend([*own.values()], *until)
            return (replace(self.attempts[own[each]], id=each) for each in ids if own[each] in self.attempts)

        return Series(f"{self.name}, {name}", make)

    def is_rare(self) -> bool:
        """Whether the attempts fail less often than FREQUENT. False if they cannot be made."""
        if not (first := self.measure_at(CHECKPOINTS[0])) or first.matched >= FREQUENT.matched:
            return False
        rate = self.measure_at(FREQUENT.times) if first.matched else first
        return rate is not None and rate.matched < FREQUENT.matched

    def prefers_new_runs(self) -> bool:
        """Whether new runs are the better measure: the schedule fails rarely, and they fail at least as often."""
        runs = self.select_new_runs().measure_at(FREQUENT.times) if self.is_rare() else None
        return runs is not None and runs.matched >= self.rate(FREQUENT.times).matched

    @property
    def pinned_ns(self) -> int:
        """The time up to which the attempts so far had pinned random choices."""
        return max((each.pinned_ns for each in self.attempts.values()), default=0)

    def find_void(self) -> Attempt | None:
        """Returns the first attempt without a verdict. Skips the variations with other pauses, whose faults often miss."""
        for each in self._apply_required():
            has_other_pauses = isinstance(each.id, Variation) and not each.id.is_new_run
            if each.outcome == "error" or (each.outcome == "unknown" and not has_other_pauses):
                return each
        return None

    def __str__(self) -> str:
        rate, problem = self.rate(), self.find_void()
        counts = f"failed in {rate}" if rate.times else "no attempt with a new seed has ended"
        if problem and rate.void == rate.times:
            counts = f"no attempt gave a verdict; {problem}"
        return limits.printable(f"{limits.short(self.name, 200)}: {counts}")

    def _apply_required(self) -> Generator[Attempt]:
        for each in self.attempts.values():
            missed = self.required.difference(each.tested)
            if (
                missed
                and not isinstance(each.id, Variation)
                and each.outcome in ("passed", "failed differently")
            ):
                yield Attempt(each.id, "unknown", f"unlike all failures, it did not test {min(missed)}")
            else:
                yield each

    def _is_broken(self) -> bool:
        """Whether so many attempts had no verdict that further ones are pointless."""
        counts = Counter(each.outcome for each in self.attempts.values())
        lacks_verdicts = counts.keys() <= {"error", "unknown"}
        return lacks_verdicts and (counts["error"] >= CHECKPOINTS[0] or counts.total() >= CHECKPOINTS[1])

    def _add(self, attempt: Attempt) -> Attempt:
        """Keeps an attempt. Its outcome is adjusted to the `failure` that counts, and to those that are `ignored`."""
        shown = attempt.failures
        undeclared = [each for each in shown if not each.is_named(self.ignored)]
        if self.failure and self.failure.is_among(shown):
            attempt = replace(attempt, outcome="failed", message=attempt.quote(self.failure))
        elif self.failure and shown:
            attempt = replace(
                attempt, outcome="failed differently", message=attempt.quote([*undeclared, *shown][0])
            )
        is_other = attempt.outcome == "failed differently" or (
            isinstance(attempt.id, Variation) and not self.failure
        )
        if is_other and shown and not undeclared:
            message = f"it shows only other failures: {', '.join(each.fingerprint for each in shown)}"
            attempt = replace(
                attempt, outcome="passed" if self.passes_despite(attempt) else "unknown", message=message
            )
        self.attempts[attempt.id] = attempt = self.review(attempt)
        return attempt

    def _save(self, attempt: Attempt) -> None:
        if self.run is None:
            return
        stamp = _make_stamp(self.run, self.world)
        line = _Line(self.name, self.key, msgspec.to_builtins(attempt), stamp, self.identity)
        # In a folder from a stranger, the file may be a link or a pipe.
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
        try:
            with open(os.open(self.run / FILE, flags, 0o644), "ab") as file:
                file.write(msgspec.json.encode(versions.ATTEMPTS.stamp(line)) + b"\n")
        except OSError as problem:
            screen.note(f"the attempts are not saved in {self.run / FILE}: {problem.strerror}")
            self.run = None


def align(one: Series, other: Series, *until: Outcome) -> tuple[Series, Series]:
    """Returns the series in which to compare a build that may have the fix with the `other` one, which has the bug.

    Pinned random choices make a failure frequent only on a build with the same timing. So any change of the timing would
    look like a fix. Therefore, both builds keep the pins only up to the time at which the timing of `one` first differs.
    A rare failure that has no pins gets them up to that time.
    """
    first = other.measure_at(CHECKPOINTS[0])
    if other.pinned_ns or (other.make and first and 2 * first.matched < first.times):
        one.extend([ORIGINAL])
        common_ns = one.attempts[ORIGINAL].common_ns if ORIGINAL in one.attempts else 0
        if common_ns < other.pinned_ns or (common_ns and not other.pinned_ns):
            return one.select_branches(common_ns, *until), other.select_branches(common_ns)
    return one, other


def is_rarer(
    one: Series, other: Series, times_min: int = 0, go_on: Callable[[int], bool] = lambda times: True
) -> bool | None:
    """Whether the first build fails clearly less often than the other. Makes attempts on both until this is known.

    Returns False if it fails at least half as often, and None if the attempts show neither. The builds take turns, so
    that neither gets all the time. Before each turn, `go_on` gets the number of attempts at its end.
    """
    for times in CHECKPOINTS:
        if not go_on(times) or one.measure_at(times) is None or other.measure_at(times) is None:
            break
        if times < times_min:
            continue
        # In a long run, some faults always have no effect. So require only what every failing attempt has tested.
        failures = [frozenset(each.tested) for each in other.attempts.values() if each.outcome == "failed"]
        one.required = other.required = failures[0].intersection(*failures) if failures else frozenset()
        low, high = one.rate(times), other.rate(times)
        if low.is_lower_than(high):
            return True
        if low.accounts_for(high) and (low.matched >= ALIKE_FAILURES_MIN or times >= UNSEEN_MAX):
            return False
        if times >= UNSEEN_MAX and (not high.matched or low.void == low.times):
            break
    return None


def count_test_attempts(before: Rate) -> int:
    """Returns how many attempts a regression test must pass, if the failure had this rate.

    >>> [count_test_attempts(each) for each in (Rate(5, 5), Rate(7, 10), Rate(1, 20), Rate())]
    [5, 10, 20, 10]
    """
    enough = [times for times in CHECKPOINTS if Rate(0, times).is_lower_than(before)]
    return min([*enough, TEST_ATTEMPTS_MAX]) if before.times else TEST_ATTEMPTS


def make_key(*build: object) -> str:
    """Returns the `key` of a series from all that describes its build. Another sunder gives another key."""
    return sha256(masking.mask(repr((environment.build().source, build))).encode()).hexdigest()[:16]


def _make_stamp(run: Path, world: str) -> str:
    """Returns a value that identifies this very folder and this world. Saved attempts count only if they have it.

    No copy or archive can choose the inode of a file, or the time of its last change. So a stranger cannot forge a stamp.
    """
    with suppress(OSError):
        status = (run / run_files.SETTINGS).lstat()
        return f"{status.st_ino}-{status.st_ctime_ns}-{world}"
    return ""


def read_series(run: Path, world: str) -> dict[str, Series]:
    """Returns the saved series of a run in a world by their keys, the oldest first.

    Skips damaged lines. Raises UsageError if a newer release has added one.
    """
    found, stamp = dict[str, Series](), _make_stamp(run, world)
    with suppress(OSError):
        for text in limits.read_stored_file(run / FILE).splitlines():
            with suppress(ValueError, msgspec.MsgspecError, RecursionError):
                version = msgspec.json.decode(text, type=versions.Stamp).version
                versions.ATTEMPTS.check(version, UsageError, run / FILE)
                if (line := msgspec.json.decode(text, type=_Line)).stamp == stamp:
                    attempt = decode_attempt(line.attempt)
                    found.setdefault(line.key, Series(line.build, identity=line.identity)).attempts[
                        attempt.id
                    ] = attempt
    return found


def find_baseline(run: Path, world: str = "") -> Series | None:
    """Returns the oldest saved series that shows the failure in a world. Choosing the highest rate would exaggerate it."""
    return next((each for each in read_series(run, world).values() if each.rate().matched), None)
