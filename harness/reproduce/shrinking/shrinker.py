"""Holds the simplest schedule that fails so far, and decides whether a candidate replaces it.

The design is that of Hypothesis (MacIver and Donaldson 2020): one order of simplicity, one oracle, and a list of passes.
"""

import dataclasses
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.test import Test
from sunder.harness.reproduce.conditions import MILDER, list_faults
from sunder.harness.reproduce.inputs import Replay, with_families_of
from sunder.harness.reproduce.shrinking import edits
from sunder.harness.reproduce.shrinking.budget import Budget
from sunder.harness.reproduce.shrinking.oracle import Failing, Oracle, Question
from sunder.harness.reproduce.shrinking.witness import Witness
from sunder.history.plural import count
from sunder.nemeses.pacing import Event
from sunder.nemeses.schedule import Schedule


def rank(settings: Settings, schedule: Schedule) -> tuple[int, ...]:
    """The order of simplicity: fewer events, fewer and milder kinds of faults, fewer settings and nodes, less detail, less time."""
    kinds = list_faults(schedule)
    harshness = sum(len(MILDER.get(each, ())) for each in kinds)
    choices = len(edits.list_tuning(settings, schedule))
    details = msgspec.json.encode([*(o.value for o in schedule.ops), *(f.fault for f in schedule.faults)])
    counts = len(schedule.events), len(kinds), harshness, choices, settings.nodes, len(details)
    return *counts, not schedule.fails_fast, len(schedule.keys) != 1, schedule.length_ns


@dataclass(eq=False)
class Shrinker:
    """Asks the oracle one question about each candidate. Its fields are consistent at all times, so a pass may stop anywhere."""

    oracle: Final[Oracle]
    question: Final[Question]
    witness: Witness | None
    """Where a run of `best` has shown the failure, if that is known."""
    anomaly: Anomaly
    """How that run has shown it."""
    settings: Settings
    best: Schedule
    length_ns_max: int
    found: Failing | None = None
    """The run in which `best` has failed. None until a schedule has failed again."""
    sweep: int = 0
    """How many times the whole list of passes has run."""
    futile: frozenset[object] = frozenset()
    """The guessing passes that have gained nothing. They do not run again."""
    knows_conditions: bool = False
    """Whether the failure is known to need each kind of fault and each setting that `best` has."""
    needed_settings: frozenset[str] = frozenset()
    """The settings that the failure has disappeared without. A smaller schedule may have dropped some of them since."""
    trail: tuple[tuple[Settings, Schedule], ...] = ()
    """Each schedule that has been the best one, with its settings."""

    @classmethod
    def begin(cls, oracle: Oracle, question: Question, replay: Replay, anomaly: Anomaly) -> Shrinker:
        """Starts with the whole schedule of a saved run, which has shown `anomaly`."""
        source, whole, witness = replay.source, replay.schedule, None
        if source.history is not None:
            followed = source.schedule if source.was_scheduled else None
            witness = Witness.of(anomaly, source.history, followed)
        return cls(oracle, question, witness, anomaly, replay.settings, whole, whole.length_ns)

    def asking(self, **changes: object) -> Shrinker:
        """Returns a copy that continues the search with a changed question. This shrinker stays as it is."""
        return dataclasses.replace(self, question=replace(self.question, **changes))

    @property
    def budget(self) -> Budget:
        return self.oracle.budget

    @property
    def test(self) -> Test:
        return make_test(self.settings, self.best)

    def consider(
        self, candidate: Schedule, step: str, settings: Settings | None = None, *, is_guess: bool = False
    ) -> bool:
        """Keeps a candidate if it is simpler, no longer than the original, and fails. A guess gets a single attempt.

        `step` is for the progress line. Raises BudgetSpent if there is no time to find that out.
        """
        if find_checker(self.question.checker).subject != "run":
            # With an unread key, the run would be unknown on a correct build, and could prove no fix.
            candidate = edits.read_all_used_keys(candidate)
        settings = with_families_of(settings or self.settings, candidate)
        is_simpler = rank(settings, candidate) < rank(self.settings, self.best)
        if candidate.length_ns > self.length_ns_max or not (is_simpler or self.found is None):
            return False
        doing = f"{count(len(self.best.events), 'operation or fault', 'operations and faults')} left; trying {step}"
        return self.accept(self.oracle.repeat(self.question, settings, candidate, doing, is_guess=is_guess))

    def remove(self, events: Iterable[Event], name: str) -> bool:
        """Considers the schedule without these events, but keeps those that prove the failure."""
        proof = self.found.proof if self.found else {}
        return self.consider(
            edits.without(self.best, (e for e in events if e.order not in proof)), f"without {name}"
        )

    def run(
        self, schedule: Schedule, doing: str, number: int = 0, settings: Settings | None = None
    ) -> Failing | None:
        """Makes one attempt, as `Oracle.once` does. The schedule need not be simpler, and is not kept."""
        return self.oracle.once(self.question, settings or self.settings, schedule, doing, number)

    def accept(self, found: Failing | None) -> bool:
        """Makes the schedule of a failed run the best one. Returns False if there is no such run."""
        if found is None:
            return False
        witness = found.find_witness()
        self.found, self.witness, self.anomaly = found, witness, found.anomaly
        self.settings, self.best = found.settings, found.schedule
        self.trail += ((self.settings, self.best),)
        return True

    def recall_without(self, events: Iterable[Event]) -> str:
        """Says what the best schedule has shown without these events. Returns "" if that is unknown."""
        return self.oracle.recall(self.question, edits.without(self.best, events))

    def explain_events(self) -> list[str]:
        """Says what happens without each event. Returns an empty list unless that is known for all of them."""
        texts, proof = list[str](), self.found.proof if self.found else {}
        for each in self.best.events:
            texts.append(proof.get(each.order) or self.recall_without([each]))
            if not texts[-1]:
                return []
        return texts
