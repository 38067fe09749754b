"""The steps of shrinking: guess a small part that fails, remove what it does not need, and confirm the result.

Single events are removed by delta debugging (Zeller and Hildebrandt 2002). A candidate that fails mostly costs one run,
and one that passes costs all its attempts. So each step first tries what probably still fails.
"""

import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import chain, zip_longest
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import list_choices
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.planning import families_in
from sunder.harness.judging.result import AnomalyKey
from sunder.harness.reproduce.conditions import MILDER, list_faults, risks_first_files
from sunder.harness.reproduce.confidence import Rate, attempts_needed
from sunder.harness.reproduce.inputs import Input, with_families_of
from sunder.harness.reproduce.repetition import (
    COPIES_MAX,
    count_copies,
    count_failed_copies,
    repeat_in_rounds,
)
from sunder.harness.reproduce.shrinking import edits, excerpts
from sunder.harness.reproduce.shrinking.edits import without
from sunder.harness.reproduce.shrinking.guesses import Guesses, select_rounds
from sunder.harness.reproduce.shrinking.oracle import ATTEMPTS_MIN, BudgetSpent, Failing, Oracle
from sunder.nemeses.fault import FAULTS
from sunder.nemeses.schedule import Schedule

GAIN_MIN = 10
"""A guess must remove this many events."""

STREAK = 4
"""A schedule fails often enough if this many new seeds in a row fail."""

WITNESS_SHARE, NEIGHBOURS_SHARE, ROUNDS_SHARE, NEEDS_SHARE, NEEDS_FIRST_SHARE = 0.35, 0.2, 0.5, 0.2, 2 / 3
"""The share of the remaining time for each step that later ones can do without."""


@dataclass(eq=False)
class Search:
    """Shrinks one schedule. The fields fit each other whenever a step ends, even after an interrupt."""

    oracle: Oracle
    source: Input | None
    """A run of `best` with a witness, if there is one."""
    failure: AnomalyKey
    settings: Settings
    best: Schedule
    found: Failing | None = None
    """The run in which `best` has failed. None until a schedule has failed again."""
    copies: int = 1
    """How often this run has repeated `best`."""
    minimal: bool = False
    knows_needs: bool = False
    interrupted: bool = False
    instead: Sequence[str] = ()
    _passed: dict[bytes, str] = field(default_factory=dict[bytes, str])
    """The schedules that have passed, each with what it has shown instead."""

    def find_needs_first(self, rest_seconds: float) -> None:
        """Finds the kinds of faults and the settings that the bug needs. Then leaves `rest_seconds` for `reduce`.

        While all operations are there, the bug has many chances to show. In a tiny schedule, any fault may seem needed
        only because it shifts the timing.
        """
        self.oracle.is_thorough = True
        with self._interruptible(), self._within(NEEDS_FIRST_SHARE):
            if self._keep_rounds() or self._keep_all():
                self._remove_faults_and_settings()
                self.knows_needs = True
                self._remove_other_failures()
                self._remove_nodes()
        self.oracle.is_thorough = False
        if self.source is not None:  # it may have lost its data in another way
            self.oracle.wanted = replace(self.source.identify(self.failure), marks=self.oracle.wanted.marks)
        if self.knows_needs:
            self.oracle.until = min(self.oracle.until, time.monotonic() + rest_seconds)

    def reduce(self) -> None:
        """Shrinks until no event can be removed, the time is over, or the user interrupts it."""
        if self.interrupted:
            return
        self._passed.clear()  # they passed in another kind of run
        with self._interruptible(), suppress(BudgetSpent):
            self._try_abridging()
            if not self._find_start():
                return
            if not self.knows_needs:
                with self._within(NEEDS_SHARE):
                    self._remove_faults_and_settings()
                    self._remove_nodes()
            self._remove_large_parts()
            self._remove_events()
            self._end_sooner()
            self._simplify()
            self._remove_events()
            self._remove_nodes()  # the faults hit fewer of them now

    def confirm(self) -> bool:
        """Repeats the best schedule in a complete run, as its regression test will. False if its result is of no use."""
        self.oracle.abridges = False
        found = self.found
        if found is None or not found.is_abridged or (self.interrupted and found.has_witness):
            return True
        with self._interruptible(), suppress(BudgetSpent):
            for number in self._count_turns():
                if complete := self.oracle.once(self.settings, self.best, "a complete run", number):
                    self.found, self.best, self.failure = complete, complete.schedule, complete.failure
                    return True
                self.oracle.check_time()
        return found.has_witness

    # Failing with most seeds

    def make_frequent(self, until: float) -> None:
        """Repeats the best schedule in several rounds, if a new seed misses the failure. This is the last step."""
        if self.interrupted or self.found is None or repeat_in_rounds(self.best, COPIES_MAX) is self.best:
            return
        self.oracle.until = until
        with self._interruptible(), suppress(BudgetSpent):
            if not self._is_frequent():
                any(self._repeat(self.best, number) for number in self._count_turns())

    def _is_frequent(self) -> bool:
        for number in range(1, 1 + STREAK):
            self.oracle.check_time()
            if not self.oracle.once(self.settings, self.best, self._describe("a new seed"), number):
                return False
        return True

    def _repeat(self, part: Schedule, number: int = 0) -> bool:
        """Keeps a part if it fails with many copies. Their rate says how many of them most seeds need."""
        if not (self._try_copies(part, COPIES_MAX, number) and self.found):
            return False
        rate = Rate(count_failed_copies(self.found.result, self.failure[0]), self.copies)
        if (needed := attempts_needed(rate.likely)) < self.copies:
            self._try_copies(self.best, needed)
        return True

    def _try_copies(self, part: Schedule, copies_max: int, number: int = 0) -> bool:
        self.oracle.check_time()
        played = repeat_in_rounds(part, copies_max)
        copies, settings = count_copies(played) // count_copies(part), with_families_of(self.settings, part)
        if found := self.oracle.once(
            settings, played, f"{len(part.events)} operations and faults in {copies} copies", number
        ):
            self.found, self.settings, self.failure = found, settings, found.failure
            self.best, self.copies = replace(part, seed=found.schedule.seed), copies
        return found is not None

    # Finding a part that fails

    def _try_abridging(self) -> None:
        """If abridged runs have no witness, they may also miss the failure. So one must show it before they are trusted."""
        test = make_test(self.settings, self.best)
        if self.oracle.abridges and not test.world.abridge(test, self.failure[0]).observes:
            self.oracle.check_time()
            hint = self.oracle.once(self.settings, self.best, "the whole run")
            self.oracle.abridges = hint is not None
            self.found = self.found or hint

    def _find_start(self) -> bool:
        """Keeps the first part of the schedule that fails, or else all of it. Returns False if nothing fails."""
        whole = self.best
        for turn in self._count_turns():
            if self._guess(turn) or self.knows_needs:
                return True
            with self._within(ROUNDS_SHARE):
                if self._keep_rounds():
                    break
            with self._within(ROUNDS_SHARE):
                if self._keep_all():
                    break
        if self.best is not whole:
            self._guess(0)  # the new run has another witness
        return self.found is not None

    def _guess(self, turn: int) -> bool:
        """Gives each guess one attempt, and keeps the first that fails."""
        if len(self.best.events) <= GAIN_MIN or not (self.source and (anomaly := self._read_anomaly())):
            return False
        guesses, test = Guesses(self.best, anomaly), make_test(self.settings, self.best)
        history = self.source.read_history()
        moved = excerpts.list_excerpts(test, self.best, history, anomaly) if history else []
        tiny = filter(None, chain(*zip_longest(moved, guesses.of_witness())))
        for share, candidates in ((WITNESS_SHARE, tiny), (NEIGHBOURS_SHARE, guesses.of_neighbours())):
            with self._within(share):
                for each in _drop_repeated(candidates):
                    if len(each.events) + GAIN_MIN <= len(self.best.events):
                        self.oracle.check_time()
                        doing = self._describe(f"only {len(each.events)} near the witness")
                        if self._accept(self.oracle.once(self.settings, each, doing, turn)):
                            return True
        return False

    def _keep_rounds(self) -> bool:
        anomaly = self._read_anomaly()
        return bool(anomaly) and any(
            self._try(each, "fewer rounds") for each in select_rounds(self.best, anomaly)
        )

    def _keep_all(self) -> bool:
        return self.found is not None or self._try(self.best, "all of them")

    def _read_anomaly(self) -> Anomaly | None:
        return self.source and self.source.anomaly(self.failure)

    def _count_turns(self) -> range:
        return range(min(ATTEMPTS_MIN, self.oracle.world.attempts_max))

    # Removing what the bug does not need

    def _remove_faults_and_settings(self) -> None:
        """Removes whole kinds of faults, replaces the others with milder ones, and resets options."""
        for name in list_faults(self.best):
            self._try(edits.remove_kind(self.best, name), f"without {name}")
        refused = list_refused_faults(DATABASES[self.settings.system])
        for name in list_faults(self.best):
            milder = (each for each in MILDER.get(name, ()) if FAULTS[each].family not in refused)
            any(self._replace_kind(name, each) for each in milder)
        if {"kill", "power-loss"} <= {*list_faults(self.best)}:  # the kill may only have to take a node away
            self._replace_kind("kill", "power-loss")
        if risks_first_files(self.settings, self.best):
            synced = replace(self.best, config={**self.best.config, "synced_start": True})
            self._try(synced, "a synced start", replace(self.settings, synced_start=True))
        self._reset_settings(edits.list_tuning(self.best))

    def _replace_kind(self, name: str, other: str) -> bool:
        return self._try(edits.replace_kind(self.best, name, other), f"{other} instead of {name}")

    def _reset_settings(self, names: Sequence[str], *, has_needed: bool = False) -> bool:
        """Resets these options at once, or else each half of them. Returns whether all were reset."""
        if not names or (
            not has_needed and self._try(edits.reset_tuning(self.best, names), "default settings")
        ):
            return True
        if half := len(names) // 2:
            self._reset_settings(names[half:], has_needed=self._reset_settings(names[:half]))
        return False

    def _remove_other_failures(self) -> None:
        """Removes whole kinds of operations while another checker fails too, if the proof has no operation, as for a crash.

        A frequent bug shows in every long run. A campaign cannot tell this failure from it until it is gone.
        """
        for kind in sorted({each.f for each in self.best.ops}):
            assert self.found is not None
            if self.found.find_proof() or all(
                name == self.failure[0] for name, _, _ in self.found.result.failures
            ):
                return
            self._remove([each for each in self.best.ops if each.f == kind], f"any {kind}")

    def _remove_nodes(self) -> None:
        """Moves to the smallest cluster that shows the failure, among the sizes that the seed may choose."""
        test = make_test(self.settings, self.best)
        # If keys are spread over the nodes, another number of nodes is another test.
        if Replication.of(test.database).replicas is not None:
            return
        families = tuple(name for name in self.settings.nemesis if name in families_in(self.best.faults))
        needed_only = replace(self.settings, nemesis=families, faults=None)
        sizes = list_choices(replace(needed_only, vary=("nodes",))).get("nodes", ())
        known = self.minimal, self.instead
        for count in sorted({*sizes} & {*range(self.settings.nodes)}):
            fewer = replace(needed_only, nodes=count)
            schedule = edits.move_faults(self.best, fewer, test.nodes[:count])
            if schedule is not None and self._try(schedule, "fewer nodes", fewer):
                self.minimal, self.instead = known  # the events are the same
                return

    # Removing events

    def _remove_large_parts(self) -> None:
        """Removes everything after the failure, other keys, most operations, faults with their heals, and long pauses."""
        self._cut()
        if isinstance(key := self.failure[2], str) and any(o.key == key for o in self.best.ops):
            self._remove([o for o in self.best.ops if o.key != key], "other keys")
            self._try(replace(self.best, keys=(key,)), "fewer final reads")
        self._end_sooner()
        # Remove operations before faults: fewer operations make the following runs faster.
        _ddmin(lambda: self.best.ops, lambda gone: self._remove(gone, "some operations"))
        _ddmin(
            lambda: excerpts.group_faults(self.best), lambda gone: self._remove(chain(*gone), "some faults")
        )
        failover_ns = excerpts.ELECTIONS * make_test(self.settings, self.best).election_ns
        self._try(edits.shorten_pauses(self.best, failover_ns), "shorter pauses")

    def _cut(self) -> None:
        """Removes as many events as possible from the end of the schedule."""
        low, high = 0, len(self.best.events)
        # Stop this binary search early, because later steps try to remove the last few events anyway.
        while high - low >= max(GAIN_MIN, high // 16):
            middle = (low + high) // 2
            if self._remove(edits.in_order(self.best)[middle:], "the later events"):
                high = middle
            else:
                low = middle + 1

    def _end_sooner(self) -> None:
        """Ends the schedule sooner after its last event, so that all further runs are faster."""
        end, last = self.best.end, max((e.time for e in self.best.events), default=0)
        times = (last, last + (end - last) // 4, last + (end - last) // 2)
        any(self._try(replace(self.best, end=each), "an earlier end") for each in times if each < end)

    def _remove_events(self) -> None:
        """Removes events until no further one can be removed."""
        before = None
        while self.best != before:
            before = self.best
            _ddmin(lambda: self.best.faults, lambda gone: self._remove(gone, "some faults"))
            _ddmin(lambda: self.best.ops, lambda gone: self._remove(gone, "some operations"))
        self.minimal = True
        self.instead = [self._passed[_identify(without(self.best, [each]))] for each in self.best.events]

    def _simplify(self) -> None:
        """Removes calls from operations, and links and nodes from faults, and resets options."""
        for number in range(len(self.best.ops)):
            while any(self._try(each, "fewer calls") for each in edits.simplify_operation(self.best, number)):
                pass
        for number in range(len(self.best.faults)):
            for name in ("blocked", "links", "nodes"):
                self._narrow(number, name)
        self._reset_settings(edits.list_tuning(self.best))

    def _narrow(self, number: int, name: str) -> None:
        """Removes links or nodes from one field of a fault."""

        def hit() -> Sequence[Any]:
            return getattr(self.best.faults[number].fault, name, ())

        def drop(gone: Sequence[int]) -> bool:
            left = tuple(one for place, one in enumerate(hit()) if place not in gone)
            narrower = edits.change_fault(self.best, number, **{name: left})
            return bool(left) and self._try(narrower, "a narrower fault")

        _ddmin(lambda: range(len(hit())), drop)

    # Trying candidates

    def _remove(self, events: Iterable[Any], name: str) -> bool:
        """Tries the schedule without these events, unless they prove the failure."""
        gone = [*events]
        candidate = without(self.best, gone)
        proof = self.found.find_proof() if self.found else {}
        if needed := [proof[each.order] for each in gone if each.order in proof]:
            self._passed.setdefault(_identify(candidate), needed[0])
        return self._try(candidate, f"without {name}")

    def _try(self, candidate: Schedule, step: str, settings: Settings | None = None) -> bool:
        """Keeps the candidate if it fails. Raises BudgetSpent if there is no time to find that out."""
        if (name := _identify(candidate)) in self._passed or (self.found and candidate == self.best):
            return False
        settings = with_families_of(settings or self.settings, candidate)
        if self._accept(self.oracle.repeat(settings, candidate, self._describe(step))):
            return True
        self._passed[name] = self.oracle.instead
        return False

    def _accept(self, found: Failing | None) -> bool:
        if found is not None:
            self.found, self.settings, self.best = found, found.settings, found.schedule
            self.source, self.failure = found.as_input() if found.has_witness else None, found.failure
            self.minimal, self.instead = False, ()
        return found is not None

    def _describe(self, step: str) -> str:
        return f"{len(self.best.events)} operations and faults left; trying {step}"

    @contextmanager
    def _within(self, share: float) -> Generator[None]:
        """Ends the `with` block after this share of the remaining time."""
        end, now = self.oracle.until, time.monotonic()
        self.oracle.until = now + share * (end - now)
        try:
            with suppress(BudgetSpent):
                yield
        finally:
            self.oracle.until = end

    @contextmanager
    def _interruptible(self) -> Generator[None]:
        try:
            yield
        except KeyboardInterrupt:
            self.interrupted = True


def _ddmin(units: Callable[[], Sequence[Any]], drop: Callable[[Sequence[Any]], bool]) -> None:
    """Removes as many units as possible, such as operations: first a quarter of them at a time, then fewer."""
    size = max(1, len(units()) // 4)
    while True:
        at, fewer = 0, False
        while at < len(there := units()):
            if drop(there[at : at + size]):
                fewer = True
            else:
                at += size
        if size == 1 and not fewer:
            return
        size = max(1, size // 2)


def _identify(schedule: Schedule) -> bytes:
    return msgspec.json.encode(schedule)


def _drop_repeated(schedules: Iterable[Schedule]) -> Iterable[Schedule]:
    return {_identify(each): each for each in schedules}.values()
