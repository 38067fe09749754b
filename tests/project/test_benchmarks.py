"""Checks that every benchmark can still be imported, because they rarely run."""

import pytest
from commands import TESTS, python


@pytest.mark.slow
def test_the_benchmarks_can_be_imported() -> None:
    names = ", ".join(sorted(each.stem for each in TESTS.glob("benchmarks/*.py")))
    done = python("-c", f"import {names}", at=TESTS / "benchmarks")
    assert done.returncode == 0, done.stderr
