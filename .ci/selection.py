"""A plugin for pytest: `--part` selects the tests of a part of CI, and `--record` writes down what became of each."""

from __future__ import annotations

from pathlib import Path

import pytest
import records
from parts import PARTS, Part, find_part
from records import Entry


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=PARTS, help="run the tests of this part of .ci/run or .ci/night")
    parser.addoption(
        "--record", type=Path, help="append the results to this file, and omit what passed in it"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.part:
        config.option.markexpr = ""
    if config.option.record and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.option.record))


def part_of(test: pytest.Item) -> Part | None:
    return find_part(test.nodeid.partition("::")[0], [marker.name for marker in test.iter_markers()])


@pytest.hookimpl(trylast=True)  # after -k
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.part:
        items[:] = [test for test in items if part_of(test) is PARTS[config.option.part]]
    if config.option.record:
        passed = records.passed(config.option.record)
        items[:] = [test for test in items if test.nodeid not in passed]


class Recorder:
    """Writes the record as the tests end, so that an interrupted part loses only the tests that were running."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._planned = False
        self._skipped_files: list[Entry] = []
        self._running: dict[str, Entry] = {}

    def _plan(self, names: list[str]) -> None:
        if not self._planned:
            self._planned = True
            records.plan(self._file, names)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._plan([test.nodeid for test in session.items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._plan(ids)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        entry = self._running.pop(report.nodeid, Entry(report.nodeid, "passed"))
        entry = entry._replace(seconds=round(entry.seconds + report.duration, 2))
        if not report.passed and entry.outcome != "failed":
            entry = entry._replace(outcome=report.outcome, reason=explain(report))
        if report.when in ("setup", "call"):
            self._running[report.nodeid] = entry
        if report.failed or report.when == "teardown":  # a failure counts even if the teardown never ends
            records.append(self._file, [entry])

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.skipped:  # a whole file, whose tests may belong to any part
            self._skipped_files.append(Entry(report.nodeid, "skipped", reason=explain(report)))

    def pytest_sessionfinish(self) -> None:
        records.append(self._file, self._skipped_files)


def explain(report: pytest.TestReport | pytest.CollectReport) -> str:
    """Returns the first line of the reason for which a test failed or was skipped."""
    if isinstance(report.longrepr, tuple):
        text = report.longrepr[2].removeprefix("Skipped: ")
    else:
        text = getattr(getattr(report.longrepr, "reprcrash", None), "message", str(report.longrepr))
    return text.strip().partition("\n")[0][:300]
