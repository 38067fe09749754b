"""Runs tests in another process, which has the planted bug of their settings."""

import os
import sys
from collections.abc import Generator, Iterable
from contextlib import closing
from typing import Any

from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.executor import Build, NoAnswer, Task, Worker


class Run(Task, frozen=True, kw_only=True):
    """Makes one run, without a folder."""

    answer = Result

    def run(self) -> Result:
        return summarise(run_settings(self.settings))


def summarise(result: Result) -> Result:
    """Leaves out the history and the verdicts of single checkers."""
    return Result(
        verdict=result.verdict, message=result.message, fingerprints=result.fingerprints, error=result.error
    )


def run_each(settings: Iterable[Settings], kind: type[Task] = Run) -> Generator[Any]:
    """Yields the answer of a task for each of the settings. Close the generator to end the process early."""
    variables = {"PYTHONPATH": os.pathsep.join(sys.path)}  # the process must import the task
    with closing(Worker()) as worker:
        for each in settings:
            answer = worker.run(kind(settings=each), Build(planted_bug=each.planted_bug, variables=variables))
            assert not isinstance(answer, NoAnswer), f"{answer.message}\n{answer.error}"
            yield answer


def run_one(settings: Settings) -> Result:
    [result] = run_each([settings])
    return result
