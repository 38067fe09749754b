"""Builds the test that the core runs. Text becomes a test here, once."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from msgspec import structs

from sunder.harness.config import configuration
from sunder.harness.config.objects import make_settings, make_test
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.core import execution
from sunder.harness.core.spec.parts import Choices
from sunder.harness.core.spec.test import Test
from sunder.harness.judging.result import Result
from sunder.nemeses.schedule import Schedule


def build_test(settings: Settings, schedule: Schedule | None = None, *, lean: bool = False) -> Test:
    """Returns the test that these settings describe. With a schedule, it repeats the run that the schedule comes from."""
    return label(make_test(settings if schedule else draw_settings(settings), schedule, lean=lean))


def make_trial(settings: Settings) -> Settings:
    """Returns the settings of a run that takes the steps of `sunder try` on the same database."""
    calm: dict[str, Any] = {"faults": None, "rounds": 0, "vary": (), "dense": False, "crashed_start": False}
    short: dict[str, Any] = {"time_seconds": 1.0, "preload_mb": 0, "large_values": False, "fail_fast": False}
    return structs.replace(settings, trial=True, seed=1, plays=False, **calm, **short)


def label(test: Test) -> Test:
    """Adds a name and the settings to a test. Its history keeps them, so that any run can be repeated from its files."""
    settings = make_settings(test)
    return replace(
        test,
        name=test.name or settings.title,
        config=configuration.record_settings(settings, Choices.of(test.database).draw()),
    )


def run_settings(
    settings: Settings,
    schedule: Schedule | None = None,
    *,
    folder: Path | None = None,
    lean: bool = False,
    reached: frozenset[str] | None = None,
    stops_at: Sequence[str] = (),
) -> Result:
    """Builds a test and runs it. It is one of many runs, so its nodes do not stay after a failure."""
    test = build_test(settings, schedule, lean=lean)
    return execution.run(replace(test, reached=reached, stops_at=stops_at, keeps_nodes=False), folder=folder)
