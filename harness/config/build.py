"""Builds the test that the core runs. Text becomes a test here, once."""

from dataclasses import replace
from pathlib import Path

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
) -> Result:
    """Builds a test and runs it."""
    test = build_test(settings, schedule, lean=lean)
    return execution.run(test if reached is None else replace(test, reached=reached), folder=folder)
