"""Shrinking tries its candidates in cheaper runs. Clients must get the same answers there as in complete runs."""

from __future__ import annotations

import pytest

from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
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
