"""Each regression test fails if its bug is put back. Without this, a test can lose its power and nobody notices.

The bug of `regressions/test_x.py` is the diff in `regressions/test_x.patch`. The ordinary test run shows that the
tests pass without their bugs.
"""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from sunder.harness.planted_bugs import apply, catalog

FOLDER = Path(__file__).parents[1] / "regressions"
PATCHES = sorted(FOLDER.glob("*.patch"))


def bug_in(patch: Path) -> apply.PlantedBug:
    patches = tuple(catalog.patches(patch.read_text("utf-8")))
    return apply.PlantedBug(
        name=patch.stem, description="", mirrors="", patches=patches, preset="", seen_by=()
    )


def test_every_regression_test_keeps_its_bug_as_a_patch() -> None:
    assert [patch.stem for patch in PATCHES] == sorted(test.stem for test in FOLDER.glob("*.py")), (
        "after the fix, run `git diff -R -- store workloads > tests/regressions/NAME_OF_THE_TEST.patch`"
    )


@pytest.mark.slow
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.stem)
def test_a_regression_test_fails_with_its_bug(patch: Path, tmp_path: Path) -> None:
    report = tmp_path / "junit.xml"
    words = [
        "-n",
        "0",
        "-m",
        "",
        "-p",
        "no:cacheprovider",
        f"--junitxml={report}",
        str(patch.with_suffix(".py")),
    ]
    with apply.copy_with_bug(bug_in(patch)) as variant:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "pytest", *words],
            env=variant.environment(os.environ),
            capture_output=True,
            text=True,
            check=False,
        )
    # Only a failed assertion counts. A patch that breaks an import would make every test fail.
    failures = [case.find("failure") for case in ElementTree.parse(report).iter("testcase")]
    messages = ["" if failure is None else failure.get("message", "") for failure in failures]
    assert messages and all(text.startswith(("assert", "AssertionError")) for text in messages), done.stdout
