"""A plugin for pytest, for mutation.py: runs chosen tests in their order, and reports their costs, lines and failures."""

from __future__ import annotations

import json
import os
import resource
import signal
import traceback
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import Phase, settings

from sunder.history import compiled

MEMORY_BYTES = 6 << 30
"""Stops a mutant that fills a list for ever."""


# The kernels of checkers run as ordinary Python. So they can be traced, and no mutant must be compiled.
_compile = compiled.kernel
compiled.kernel = lambda f, **options: f if ".checkers." in f.__module__ else _compile(f, **options)
compiled.KERNEL_SOURCES = tuple(file for file in compiled.KERNEL_SOURCES if not file.startswith("checkers/"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--request", type=Path, help="a JSON file from mutation.py; the answer is written beside it"
    )


def pytest_configure(config: pytest.Config) -> None:
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, resource.getrlimit(resource.RLIMIT_DATA)[1]))
    settings.register_profile("mutation", settings(), phases=[Phase.explicit, Phase.generate])  # no shrinking
    settings.load_profile("mutation")
    file = config.option.request
    config.pluginmanager.register(Reporter(file.with_name("answer.json"), **json.loads(file.read_text())))


class Reporter:
    """Runs `tests`, or all if it is None. Traces the files in `traced`. A test fails after `seconds_max` of CPU time."""

    def __init__(self, answer: Path, tests: list[str] | None, traced: list[str], seconds_max: float) -> None:
        self._answer, self._tests, self._seconds_max = answer, tests, seconds_max
        self._traced = {file: os.path.realpath(file) for file in traced}
        self._seconds: dict[str, float] = {}
        self._failed: list[str] = []
        self._coverage = None
        if traced:
            from coverage import Coverage  # noqa: PLC0415  only the map needs it

            self._coverage = Coverage(data_file=None, config_file=False, include=[*self._traced.values()])
            self._coverage.set_option("run:disable_warnings", ["no-data-collected"])

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if self._tests is not None:
            by_name = {test.nodeid: test for test in items}
            items[:] = [by_name[name] for name in self._tests if name in by_name]
        if self._coverage:
            self._coverage.start()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        if self._coverage:
            self._coverage.switch_context(item.nodeid)
        began = sum(os.times()[:4])
        try:
            return (yield)
        finally:
            self._seconds[item.nodeid] = round(sum(os.times()[:4]) - began, 2)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self) -> Generator[None, object, object]:
        signal.signal(signal.SIGVTALRM, self._stop_test)
        signal.setitimer(signal.ITIMER_VIRTUAL, self._seconds_max, 1)
        try:
            return (yield)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    pytest_runtest_setup = pytest_runtest_call

    def _stop_test(self, *_: object) -> None:
        if not any("/numba/" in frame.f_code.co_filename for frame, _ in traceback.walk_stack(None)):
            raise TooLong
        signal.setitimer(signal.ITIMER_VIRTUAL, self._seconds_max, 1)  # compiling does not count

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed.append(report.nodeid)

    def pytest_sessionfinish(self) -> None:
        lines = {}
        if self._coverage:
            self._coverage.stop()
            data = self._coverage.get_data()
            lines = {file: data.contexts_by_lineno(path) for file, path in self._traced.items()}
        self._answer.write_text(
            json.dumps({"seconds": self._seconds, "failed": self._failed, "lines": lines})
        )


class TooLong(BaseException):
    """A test has used up its time. Neither sunder nor Hypothesis catches this."""
