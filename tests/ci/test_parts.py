"""Every test runs in `.ci/run` or in `.ci/night`, and every benchmark has a command."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from commands import ROOT, TESTS, python
from parts import MEASURE, NIGHT, PARTS, RUN, Suite, find_part

LIST_PARTS = """
import json, pathlib, sys, pytest

class Lister:
    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items):
        from selection import part_of

        yield
        parts = {test.nodeid: getattr(part_of(test), "name", None) for test in items}
        pathlib.Path(sys.argv[1]).write_text(json.dumps(parts))

sys.exit(pytest.main(["--collect-only", "-qqq", "-n", "0", "-m", ""], [Lister()]))
"""


@pytest.mark.slow
def test_every_test_belongs_to_a_part_and_every_part_has_tests(tmp_path: Path) -> None:
    done = python("-c", LIST_PARTS, tmp_path / "parts.json", at=ROOT)
    assert done.returncode == 0, done.stdout
    parts: dict[str, str | None] = json.loads((tmp_path / "parts.json").read_text())
    assert [test for test, part in parts.items() if part is None] == [], "change its markers, or .ci/parts.py"
    assert set(parts.values()) == {name for name, part in PARTS.items() if isinstance(part.work, Suite)}
    with_tests = {
        str(file.relative_to(ROOT))
        for file in TESTS.rglob("*.py")
        if not file.is_relative_to(TESTS / "cases" / "inputs")  # other tests run these
        if re.search(r"^(async )?def test_", file.read_text("utf-8"), re.MULTILINE)
    }
    assert with_tests - {test.partition("::")[0] for test in parts} == set(), (
        "pytest does not find these files"
    )


@pytest.mark.parametrize(
    ("file", "markers", "part"),
    [
        ("tests/store/test_a.py", "parametrize", "fast"),
        ("tests/store/test_a.py", "nightly", "simulation"),
        ("tests/harness/plugins/kubernetes/test_a.py", "nightly docker", "kubernetes"),
        ("tests/harness/plugins/kubernetes_old/test_a.py", "nightly docker", "more-containers"),
        ("tests/harness/databases/test_a.py", "nightly docker ssh", "ssh"),
        ("tests/fooling/test_a.py", "nightly", "fooling"),
        ("tests/fooling/test_a.py", "nightly docker", "fooling"),
        ("tests/store/test_a.py", "browser docker", None),
        ("tests/store/test_a.py", "nightly browser", None),
        ("tests/store/test_a.py", "alone", None),
    ],
)
def test_folder_and_markers_choose_the_part(file: str, markers: str, part: str | None) -> None:
    assert find_part(file, markers.split()) is PARTS.get(part or "")


def test_parts_have_different_names() -> None:
    assert len(PARTS) == len(RUN) + len(NIGHT) + len(MEASURE)


def test_every_benchmark_belongs_to_a_part() -> None:
    words = {
        word
        for part in PARTS.values()
        if not isinstance(part.work, Suite)
        for word in " ".join(part.work).split()
    }
    benchmarks = {str(file.relative_to(ROOT)) for file in TESTS.glob("benchmarks/*.py")}
    assert benchmarks == {word for word in words if word.startswith("tests/benchmarks/")}


def test_the_tests_of_the_harness_have_the_folders_of_its_code() -> None:
    folders = {file.parent.relative_to(TESTS) for file in TESTS.glob("harness/**/test_*.py")}
    assert [folder for folder in folders if not (ROOT / folder / "__init__.py").exists()] == []
    assert Path("harness") not in folders
