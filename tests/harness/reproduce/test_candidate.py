"""Shrinking tries its candidates in cheaper runs. Clients must get the same answers there as in complete runs."""

from __future__ import annotations

import msgspec
import pytest

from sunder.checkers.verdict import Anomaly, Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import in_simulator
from sunder.nemeses.schedule import Schedule

SHORT = {"preset": "register", "time": "2s", "seed": 3}


def clients_of(outcome: Result) -> list[tuple[object, ...]]:
    """The operations of clients, with their times and results."""
    return [
        (o.process, o.f, o.key, o.invoke.value, o.invoke.time, o.type, o.complete and o.complete.value)
        for o in outcome.history.operations
        if isinstance(o.process, int)
    ]


@pytest.fixture(scope="module")
def recorded() -> tuple[Settings, Schedule]:
    settings = resolve(SHORT)
    return settings, run_settings(settings).schedule


def test_fewer_observations_do_not_change_what_clients_see(recorded: tuple[Settings, Schedule]) -> None:
    settings, schedule = recorded
    whole = run_settings(settings, schedule)
    lean = run_settings(settings, schedule, lean=True)
    assert clients_of(lean) == clients_of(whole)


def test_a_valid_schedule_cannot_become_a_test(recorded: tuple[Settings, Schedule]) -> None:
    settings, schedule = recorded
    for test in in_simulator.tests_of(settings, ("lost_writes", "vanished", "k1")):
        assert not test.judge(schedule).same


@pytest.mark.parametrize(
    ("kind", "key", "said"),
    [
        ("vanished", "k2", "another key fails"),
        ("phantom", "k1", "it fails in another way: phantom"),
    ],
)
def test_another_kind_or_another_key_is_not_the_same_failure(
    recorded: tuple[Settings, Schedule], kind: str, key: str, said: str
) -> None:
    settings, schedule = recorded
    outcome = run_settings(msgspec.structs.replace(settings, checkers=("lost_writes",)), schedule)
    wanted = ("lost_writes", "vanished", "k1")
    assert in_simulator.difference(outcome, wanted) == in_simulator.GONE
    other = msgspec.structs.replace(
        outcome.checks[0], valid=Valid.INVALID, anomalies=(Anomaly(kind=kind, key=key, message="it is"),)
    )
    assert in_simulator.difference(msgspec.structs.replace(outcome, checks=(other,)), wanted) == said
