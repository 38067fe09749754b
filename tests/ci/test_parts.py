"""No test or benchmark is forgotten."""

import re
from pathlib import Path

from commands import ROOT, TESTS
from parts import PARTS


def test_pytest_finds_every_file_with_tests() -> None:
    others = {*TESTS.rglob("*.py")} - {*TESTS.rglob("test_*.py"), *TESTS.glob("cases/inputs/**/*.py")}
    assert [file for file in others if re.search(r"(?m)^(async )?def test_", file.read_text("utf-8"))] == []


def test_every_benchmark_belongs_to_a_part() -> None:
    words = {word for part in PARTS.values() for word in " ".join(part.commands).split()}
    benchmarks = {str(file.relative_to(ROOT)) for file in TESTS.glob("benchmarks/*.py")}
    assert benchmarks == {word for word in words if word.startswith("tests/benchmarks/")}


def test_the_tests_of_the_harness_have_the_folders_of_its_code() -> None:
    folders = {file.parent.relative_to(TESTS) for file in TESTS.glob("harness/**/test_*.py")}
    assert [folder for folder in folders if not (ROOT / folder / "__init__.py").exists()] == []
    assert Path("harness") not in folders
