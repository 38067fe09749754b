"""Shrinks a failure on real nodes.

Every attempt takes some seconds or even minutes. So the search begins with very small parts of the schedule. If one of
them fails, the checker says which operations prove the failure. The search keeps these operations, and tries to remove
only the other events.

In containers and on hosts, the same schedule does not fail every time, so it gets several attempts. In simulated
time, any change alters all that follows, so each schedule gets several seeds.
"""

import time
from collections.abc import Callable, Iterator

import msgspec

from sunder.checkers.verdict import LOST, Anomaly
from sunder.harness.common import screen
from sunder.harness.config.build import run_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure_names import signature
from sunder.harness.judging.result import Failure, Result
from sunder.harness.reproduce import confidence, excerpts, rounds
from sunder.harness.reproduce.in_simulator import GONE, difference
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.replaying import aim
from sunder.harness.reproduce.reseeding import variant
from sunder.harness.reproduce.shrinking import (
    CONCURRENT_NS,
    BudgetSpent,
    Judged,
    Minimiser,
    Shrunk,
    disruptions_of,
    part,
)
from sunder.nemeses import pacing
from sunder.nemeses.schedule import Schedule, TimedFault

TURNS = 3
"""How many times to try each part of the schedule if no part fails."""


EXCERPTS_MAX = 5
"""How many excerpts to try before larger parts of the schedule."""

GAIN_MIN = 10
"""In simulated time, a guess must remove this many events."""


SEEDS_MIN = 3
"""In simulated time, a schedule passes only if it passes with this many seeds."""

CONFIRM_ATTEMPTS = 3
CONFIRM_SHARE = 0.25
"""The share of the time budget that is reserved for measuring how often the minimised schedule fails."""


class Attempts:
    """Runs schedules to see whether they show the wanted failure. Keeps the results that showed it."""

    def __init__(
        self,
        source: Input,
        settings: Settings,
        wanted: Failure,
        show: Callable[[Callable[[], str]], None],
        until: float,
    ) -> None:
        """`repeat` starts no attempt that would end after the time `until` on the monotonic clock."""
        self.until = until
        self.settings = settings
        self.is_deterministic = find_world(settings.world).deterministic
        self.simulates_time = (
            find_world(settings.world).simulates_time or find_world(settings.world).simulated
        )
        self.rate = confidence.Rate(1, 1)
        """The combined failure rate of all schedules that `repeat` has made fail."""
        self.wanted = wanted
        self.signature = source.find_signature(wanted)
        self.takes_any_loss = False
        """Whether all kinds of lost data count. A fault may decide only whether a write vanishes or is overwritten."""
        self.count = 0
        self.doing = ""
        """The purpose of the current attempts, as the progress line shows it."""
        self.last = ""
        """How the result of the last attempt differed from the failure that it should show."""
        self._failed: dict[bytes, Result] = {}
        self._show = show
        self._last_seconds = 0.0

    def repeat(self, schedule: Schedule, *, complete: bool = False) -> Schedule | None:
        """Runs a schedule until it fails, and returns it with the seed of this attempt. The rarer the failure, the more
        attempts must pass for the answer None. Raises BudgetSpent if the time is over before that.
        """
        times = confidence.attempts_needed(self.rate.likely)
        times = max(SEEDS_MIN, times) if self.simulates_time else times
        for missed in range(times):
            if time.monotonic() + self._last_seconds > self.until:
                raise BudgetSpent
            if self.once(tried := variant(schedule, self.settings.world, missed), complete=complete):
                self.rate = confidence.Rate(self.rate.matched + 1, self.rate.times + missed + 1)
                return tried
        self.last += f" (0 of {times})" * (times > 1)
        return None

    def once(self, schedule: Schedule, *, complete: bool = False) -> bool:
        """Returns whether the schedule fails. A schedule that needs no final reads runs without them, unless `complete`
        is set.
        """
        self.count += 1
        self._show(
            lambda: (
                f"trying seed {schedule.seed}: {self.doing}"
                if self.simulates_time
                else f"attempt {self.count}: {self.doing}"
            )
        )
        repeated = rounds.repeat_schedule(aim(schedule, self.settings.world), self.settings.world)
        complete |= self.simulates_time  # there, a lean run may have another timing than the regression test
        began = time.monotonic()
        result = run_settings(self.settings, repeated, lean=not schedule.end and not complete)
        self._last_seconds = time.monotonic() - began
        same = self.find_failure(result) is not None
        if same:
            self._failed[msgspec.json.encode(schedule)] = result
        else:
            self.last = difference(result, self.wanted)
        return same

    def list_excerpts(self, source: Input) -> list[Schedule]:
        """Returns tiny schedules that may show the wanted failure of this run. Only simulated time can afford them."""
        anomaly = source.anomaly(self.wanted)
        if not (self.simulates_time and anomaly and (history := source.read_history())):
            return []
        return excerpts.list_excerpts(
            make_test(self.settings, source.schedule), source.schedule, history, anomaly
        )

    def find_failure(self, result: Result) -> Failure | None:
        """Returns the first failure of the wanted kind. The same faults may affect another key in each attempt."""
        shown = [(v.checker, a) for v in result.checks if v.fails for a in v.anomalies]
        same = [(name, a) for name, a in shown if signature(name, a) == self.signature]
        if self.takes_any_loss and self.wanted[1] in LOST:
            same += [(name, a) for name, a in shown if name == self.wanted[0] and a.kind in LOST]
        return next(((name, a.kind, a.key) for name, a in same), None)

    def result_of(self, schedule: Schedule) -> Result | None:
        return self._failed.get(msgspec.json.encode(schedule))

    def proof(self, schedule: Schedule) -> dict[int, str]:
        """Returns the operations that are needed to prove the failure of a schedule.

        Maps the `order` of each operation to a text that says what the history would show without the operation.
        """
        result = self.result_of(schedule)
        played = pacing.match_schedule(result.schedule, result.history) if result is not None else None
        if result is None or played is None:
            return {}
        anomaly = next(
            a for v in result.checks for a in v.anomalies if signature(v.checker, a) == self.signature
        )
        if anomaly.unproven:
            return {}
        without = dict(zip(anomaly.witness, anomaly.without, strict=False))
        texts = {
            o.index if o.parent is None else o.parent: without.get(o.index) or GONE
            for o in result.history.at(anomaly.witness)
            if o.index not in anomaly.context
        }
        step = rounds.ops_step(schedule)
        return {
            event.order % step: texts[o.index]
            for queue in played.values()
            for event, o in queue
            if o.index in texts
        }


def shrink(source: Input, settings: Settings, wanted: Failure, budget_s: float) -> Shrunk:
    """Shrinks the schedule as far as the budget allows. After an interrupt, returns the smallest failing schedule so far."""
    began = time.monotonic()
    schedule = source.pace(settings.world)
    shrunk, rate = Shrunk(schedule=schedule, attempts=0), confidence.Rate()
    interrupted = False
    with screen.line() as show:
        until = began + budget_s * (1 if find_world(settings.world).simulates_time else 1 - CONFIRM_SHARE)
        attempts = Attempts(source, settings, wanted, show, until)
        try:
            start = _failing_part(attempts, source, schedule, until)
            if start is not None:
                shrunk = _minimiser(attempts, start, len(schedule.events), until).run()
                attempts.doing = "measuring how often the smallest schedule fails"
                while not (shrunk.interrupted or attempts.simulates_time) and rate.times < CONFIRM_ATTEMPTS:
                    if rate.times and time.monotonic() - began >= budget_s:
                        break
                    rate = rate.after(attempts.once(shrunk.schedule, complete=True))
        except KeyboardInterrupt:
            interrupted = True
    return msgspec.structs.replace(
        shrunk,
        attempts=attempts.count,
        interrupted=interrupted or shrunk.interrupted,
        result=attempts.result_of(shrunk.schedule),
        failure=wanted,
        rate=rate,
        why=f"it failed in none of {attempts.count} attempts in {time.monotonic() - began:.0f} s",
    )


def _failing_part(attempts: Attempts, source: Input, schedule: Schedule, until: float) -> Schedule | None:
    """Returns a small part of the schedule that fails on its own, or None if no part failed before the time `until`."""
    repeats = attempts.is_deterministic
    anomaly = source.anomaly(attempts.wanted)
    parts = [*_parts(schedule, anomaly, repeats=repeats)]
    if attempts.simulates_time:  # the whole schedule fails again, so a guess must save many attempts
        guesses = (*attempts.list_excerpts(source)[:EXCERPTS_MAX], *parts)
        parts = [*(each for each in guesses if len(each.events) + GAIN_MIN <= len(schedule.events)), schedule]
    turns = range(TURNS)
    for fewer in (variant(each, attempts.settings.world, turn) for turn in turns for each in parts):
        if attempts.count and time.monotonic() > until:
            break
        attempts.doing = f"{len(fewer.events)} of {len(schedule.events)} operations and faults"
        if attempts.once(fewer):
            return fewer
    return None


def _parts(schedule: Schedule, anomaly: Anomaly | None, *, repeats: bool) -> Iterator[Schedule]:
    """Yields parts of the schedule that may be enough to cause the anomaly, the smallest first.

    If the anomaly is visible without final reads, the `end` of all parts is 0, so that their runs skip the final reads.
    `repeats` says whether a schedule always fails in the same way.
    """
    witness = set(anomaly.witness).difference(anomaly.context) if anomaly is not None else set[int]()
    mine = [o for o in schedule.ops if o.order in witness]
    if anomaly is None or not mine:
        yield schedule
        return
    first, last = min(o.time for o in mine), max(o.time for o in mine)
    close = [o for o in schedule.ops if first - CONCURRENT_NS <= o.time <= last + CONCURRENT_NS]
    if len(mine) < len(witness):  # the proof needs final reads, so the run cannot end earlier
        if disruptions := disruptions_of(schedule):
            yield part(schedule, mine, [min(disruptions, key=lambda f: abs(f.time - last))], anomaly)
        yield part(schedule, close, [], anomaly)  # a concurrent operation may have undone a write
        if disruptions:
            yield part(
                schedule, [o for o in schedule.ops if o.key == anomaly.key] or mine, schedule.faults, anomaly
            )
        yield schedule
        return
    # End the run after the anomaly, because later events cannot have caused it, and it is visible without final reads.
    anomaly = msgspec.structs.replace(anomaly, key=None)
    so_far = [o for o in schedule.ops if o.time <= last + CONCURRENT_NS]
    faults = [f for f in schedule.faults if f.time <= last]
    if not repeats and all(o.f == "txn" for o in mine):
        # Transactions disturb each other only if they overlap. So remove all pauses between them.
        together = msgspec.structs.replace(part(schedule, mine, [], anomaly), end=0)
        yield pacing.change_events(together, lambda event: {"time": 0, "after": ()})
    # Try the operations with one fault at a time. If runs of the same schedule differ, try them without faults instead,
    # because `rounds` then repeats them many times in one run.
    alone = [] if repeats else [(mine, list[TimedFault]())]
    for ops, standing in (*alone, (mine, faults), (close, faults), (so_far, faults)):
        yield msgspec.structs.replace(part(schedule, ops, standing, anomaly), end=0)
    if repeats:
        yield schedule


def _shorten_pauses(schedule: Schedule, pause_ns_max: int) -> Schedule:
    """Shortens long pauses between events, so that attempts take less time."""
    times: dict[int, int] = {}
    before_ns = now_ns = 0
    for event in sorted(schedule.events, key=lambda e: (e.time, e.order)):
        now_ns += min(event.time - before_ns, pause_ns_max)
        before_ns, times[event.order] = event.time, now_ns
    sooner = pacing.change_events(schedule, lambda event: {"time": times[event.order]})
    return msgspec.structs.replace(sooner, end=max(0, schedule.end - (before_ns - now_ns)))


def _minimiser(attempts: Attempts, start: Schedule, total: int, until: float) -> Minimiser:
    """Returns a minimiser that stops at the time `until`. `total` is the number of events in the original run."""

    def judge(candidate: Schedule) -> Judged:
        remaining = {event.order for event in candidate.events}
        for order, otherwise in attempts.proof(minimiser.best).items():
            if order not in remaining:
                return Judged(False, otherwise)
        attempts.doing = (
            f"{len(candidate.events)} of {total} operations and faults (best: {len(minimiser.best.events)})"
        )
        failed = attempts.repeat(candidate)
        return Judged(True, "as before", failed.seed) if failed else Judged(False, attempts.last)

    minimiser = Minimiser(start, judge, until=until)
    if attempts.simulates_time:
        failover_ns = excerpts.ELECTIONS * make_test(attempts.settings, start).election_ns
        minimiser.groups, minimiser.hurry = (
            excerpts.group_faults,
            lambda each: _shorten_pauses(each, failover_ns),
        )
    return minimiser
