"""The commands of docs/guides/bugs.md find published bugs in real releases, and are valid where the bug is fixed or avoided.

`.ci/night published-bugs` installs the releases and runs these tests. The variable CI_RELEASES names the folder that contains
the releases, under the names that the page uses.
"""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from commands import ROOT, python
from containers import node_image

from sunder.harness.common import exits

PAGE = ROOT / "docs/guides/bugs.md"
EXAMPLES = ROOT / "examples/bugs"
GARAGE = ROOT / "examples/garage"
ATTEMPTS = 5
"""Some bugs do not show in every run, as the page says. A run that must be valid gets only one attempt."""
LESSER = ("availability", "crashes", "logs")
"""Each bug of the page is worse, so a run that has only such failures has not shown it."""
ROWS = [
    line.strip("| ").split(" | ")
    for line in PAGE.read_text("utf-8").splitlines()
    if line.startswith("|") and "`sunder run" in line
]


def test_each_row_has_a_link_and_two_commands_with_files_that_exist() -> None:
    assert len(ROWS) >= 12
    for _release, bug, invalid, valid, _shown in ROWS:
        assert re.search(r"\]\(https://\S+\)$", bug), bug
        for file in re.findall(r"[\w/-]+\.(?:py|yaml)", invalid + valid):
            assert ((GARAGE.parent if file.startswith("garage/") else EXAMPLES) / file).is_file(), file


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("command", "code"),
    [
        pytest.param(row[column].strip("`"), code, id=f"{row[0]}: {row[1].partition(']')[0][1:]}: {name}")
        for row in ROWS
        for name, column, code in (("invalid", 2, exits.INVALID), ("valid", 3, exits.VALID))
    ],
)
def test_a_command_of_the_page_ends_as_the_page_says(command: str, code: int, tmp_path: Path) -> None:
    releases = Path(os.environ.get("CI_RELEASES", "."))
    for name in re.findall(r"release=([\w.-]+)", command):
        if not (releases / name).is_dir():
            pytest.skip(f"{releases} has no {name}: see docs/guides/bugs.md, and set CI_RELEASES")
        (tmp_path / name).symlink_to((releases / name).resolve())
    for file in EXAMPLES.iterdir():
        (tmp_path / file.name).symlink_to(file)
    shutil.copytree(GARAGE, tmp_path / "garage", ignore=shutil.ignore_patterns("runs", "garage-*"))
    node_image()
    for attempt in range(ATTEMPTS if code == exits.INVALID else 1):
        ended = python("-m", *command.split(), "--seed", "1", "--json", at=tmp_path)
        result = json.loads(ended.stdout or pytest.fail(ended.stderr))
        print(f"attempt {attempt + 1}:", result["verdict"], result["fingerprints"], result["message"])
        shown = [each for each in result["fingerprints"] if not each.startswith(LESSER)]
        if shown or ended.returncode not in (exits.VALID, exits.UNKNOWN, exits.INVALID):
            break
    assert (ended.returncode, bool(shown)) == (code, code == exits.INVALID)


@pytest.mark.nightly
@pytest.mark.docker  # only the part published-bugs of the night has the release
@pytest.mark.parametrize("command", ["try", "run --seed 1"])
def test_the_example_of_garage_is_valid_with_its_defaults(command: str, tmp_path: Path) -> None:
    release = Path(os.environ.get("CI_RELEASES", ".")) / "garage-2.2.0"
    if not release.is_dir():
        pytest.skip(f"there is no {release}: see examples/garage/README.md, and set CI_RELEASES")
    copy = shutil.copytree(GARAGE, tmp_path / "garage", ignore=shutil.ignore_patterns("runs", "garage-*"))
    (copy / release.name).symlink_to(release.resolve())
    ended = python("-m", "sunder", *command.split(), at=copy)
    assert ended.returncode == exits.VALID, ended.stdout + ended.stderr
