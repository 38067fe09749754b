"""Holds the simplest schedule that fails so far, and decides whether a candidate replaces it.

The design is that of Hypothesis (MacIver and Donaldson 2020): one order of simplicity, one oracle, and a list of passes.
"""

import time
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.test import Test
from sunder.harness.judging.result import AnomalyKey
from sunder.harness.reproduce.conditions import MILDER, list_faults
from sunder.harness.reproduce.inputs import Input, with_families_of
from sunder.harness.reproduce.shrinking import edits
from sunder.harness.reproduce.shrinking.oracle import BudgetSpent, Failing, Oracle
from sunder.nemeses.pacing import Event
from sunder.nemeses.schedule import Schedule


def rank(settings: Settings, schedule: Schedule) -> tuple[int, ...]:
    """The order of simplicity: fewer events, fewer and milder kinds of faults, fewer settings and nodes, less detail, less time."""
    kinds = list_faults(schedule)
    harshness = sum(len(MILDER.get(each, ())) for each in kinds)
    choices = (
        len(edits.list_tuning(schedule)) + (settings.synced_start is False) + bool(settings.large_values)
    )
    details = msgspec.json.encode([*(o.value for o in schedule.ops), *(f.fault for f in schedule.faults)])
    counts = len(schedule.events), len(kinds), harshness, choices, settings.nodes, len(details)
    return *counts, not schedule.fails_fast, len(schedule.keys) != 1, schedule.length_ns


@dataclass(eq=False)
class Shrinker:
    """The fields fit each other at all times, so a pass may end anywhere."""

    oracle: Oracle
    source: Input | None
    """A run of `best` with a witness, if there is one."""
    failure: AnomalyKey
    settings: Settings
    best: Schedule
    length_ns_max: int
    found: Failing | None = None
    """The run in which `best` has failed. None until a schedule has failed again."""
    sweep: int = 0
    """How often all passes have run."""
    futile: frozenset[object] = frozenset()
    """The passes that have lost their turn."""
    knows_needs: bool = False
    needed_settings: frozenset[str] = frozenset()
    """The settings whose default has lost the failure. A smaller schedule may have done without them since."""
    interrupted: bool = False
    trail: tuple[tuple[Settings, Schedule], ...] = ()
    """Each schedule that has been the best one, with its settings."""

    @property
    def test(self) -> Test:
        return make_test(self.settings, self.best)

    @property
    def anomaly(self) -> Anomaly | None:
        return self.source and self.source.anomaly(self.failure)

    def consider(
        self, candidate: Schedule, step: str, settings: Settings | None = None, *, is_guess: bool = False
    ) -> bool:
        """Keeps a candidate if it is simpler, no longer than the original, and fails. A guess gets a single attempt.

        `step` is for the progress line. Raises BudgetSpent if there is no time to find that out.
        """
        settings = with_families_of(settings or self.settings, candidate)
        is_simpler = rank(settings, candidate) < rank(self.settings, self.best)
        if candidate.length_ns > self.length_ns_max or not (is_simpler or self.found is None):
            return False
        doing = f"{len(self.best.events)} operations and faults left; trying {step}"
        return self.accept(self.oracle.repeat(settings, candidate, doing, is_guess=is_guess))

    def remove(self, events: Iterable[Event], name: str) -> bool:
        """Considers the schedule without these events, but keeps those that prove the failure."""
        proof = self.found.proof if self.found else {}
        return self.consider(
            edits.without(self.best, (e for e in events if e.order not in proof)), f"without {name}"
        )

    def accept(self, found: Failing | None) -> bool:
        if found is not None:
            self.found, self.settings, self.best = found, found.settings, found.schedule
            self.trail += ((self.settings, self.best),)
            self.source, self.failure = found.as_input() if found.has_witness else None, found.failure
        return found is not None

    def explain_events(self) -> list[str]:
        """Says what happens without each event. Returns nothing unless that is known for all of them."""
        texts, proof = list[str](), self.found.proof if self.found else {}
        for each in self.best.events:
            texts.append(proof.get(each.order) or self.oracle.recall(edits.without(self.best, [each])))
            if not texts[-1]:
                return []
        return texts

    @contextmanager
    def within(self, share: float) -> Generator[None]:
        """Ends the `with` block after this share of the remaining time. After Ctrl-C, no time remains."""
        end, now = self.oracle.until, time.monotonic()
        self.oracle.until = now + share * (end - now)
        try:
            with suppress(BudgetSpent):
                yield
        except KeyboardInterrupt:
            self.interrupted = True
        finally:
            self.oracle.until = 0 if self.interrupted else end
