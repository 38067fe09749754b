"""A test gets one kind of round, which brings all the parts that differ in its runs."""

import pytest
from building import make_test
from log_store import LogStore
from short_runs import run

import sunder
from sunder.harness.core import kinds
from sunder.harness.core.kinds.timetable import Timetable
from sunder.harness.core.kinds.timetable.round import TimetableRound
from sunder.harness.core.spec.planning import families_in
from sunder.nemeses import KILL, PAUSE
from sunder.nemeses.schedule import Schedule

LONG = {"rate": 1_000, "time_seconds": 1_000}


@pytest.mark.parametrize(
    ("settings", "has_judge", "expected"),
    [
        ({}, False, "Timetable"),
        ({"fail_fast": True}, True, "Timetable"),
        ({"dense": True}, False, "Dense"),
        ({"dense": True, "schedule": Schedule()}, False, "Dense"),
        (LONG, True, "Soak"),
        (LONG, False, "Timetable"),  # such as the trial of large values before a soak
        (LONG | {"schedule": Schedule(fails_fast=True)}, True, "Timetable"),  # its judge has no windows
    ],
)
def test_a_test_gets_the_kind_that_fits(settings, has_judge, expected):
    test = make_test(LogStore(), **settings)
    assert kinds.choose_kind(test, has_judge=has_judge).__name__ == expected


def test_a_further_kind_brings_its_own_plan_and_its_own_round(monkeypatch):
    class Announced(TimetableRound):
        async def inject(self):
            self.session.recorder.observe("announcement", self.number)
            return await super().inject()

    class OnlyKills(Timetable):
        timetable_class = Announced

        @classmethod
        def plan_faults(cls, test, seed=None, begin_ns=0):
            return [
                step for step in super().plan_faults(test, seed, begin_ns) if step.fault.family != "pause"
            ]

    monkeypatch.setattr(kinds, "KINDS", [OnlyKills, *kinds.KINDS])
    history = run(LogStore(), [KILL, PAUSE], time_seconds=4, nemesis_interval_seconds=1).history
    injected = {op.f for op in history.nemesis}
    assert "kill" in injected and "pause" not in injected
    assert any(event.f == "announcement" for event in history.events)


@pytest.mark.parametrize("kind", kinds.KINDS)
@pytest.mark.parametrize("faults", [[], [PAUSE], [KILL, PAUSE]])
def test_a_kind_plans_only_the_families_of_its_test(kind, faults):
    """The checkers would ask for no evidence of any other family."""

    class Leaderless(LogStore):
        timing = sunder.Timing(repair_seconds=1)

    test = make_test(Leaderless(), faults=faults)
    assert families_in(kind.plan_faults(test)) == {*test.families}
