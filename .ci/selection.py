"""A plugin for pytest: `--part` selects the tests of a part of CI."""

import pytest
from parts import PARTS, Part, find_part


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=PARTS, help="run the tests of this part of .ci/run or .ci/night")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.part:
        config.option.markexpr = ""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.part:
        items[:] = [test for test in items if runs_in(PARTS[config.option.part], test)]


def runs_in(part: Part, test: pytest.Item) -> bool:
    file, markers = test.nodeid.partition("::")[0], [marker.name for marker in test.iter_markers()]
    if (first := find_part(file, markers)) is None:
        raise pytest.UsageError(f"No part runs {test.nodeid}: change its markers, or .ci/parts.py.")
    return part.tests.selects(file, markers) if part.tests and part.tests.repeats else part is first
