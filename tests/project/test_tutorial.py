"""The commands of the tutorial lead from the example to a bug, its replay, its fix and a campaign."""

import re
import shutil
from pathlib import Path

import pytest
from commands import ROOT, python
from test_docs import TUTORIAL, fences, play

from sunder.harness.config.project.file import Content

EXAMPLE = ROOT / "examples/go-store"


@pytest.mark.nightly
def test_the_commands_work(tmp_path: Path) -> None:
    shutil.copytree(
        EXAMPLE, tmp_path / "sunder/examples/go-store", ignore=shutil.ignore_patterns("bin", "runs")
    )
    author = {f"GIT_{role}_{field}": "bea" for role in ("AUTHOR", "COMMITTER") for field in ("NAME", "EMAIL")}
    two_jobs = "sed -i 's/budget: 2h/seeds: 2/' sunder.yaml && sunder campaign"
    short = TUTORIAL.read_text().replace("sunder campaign --budget 10m", two_jobs)
    short = short.replace("--before HEAD~1", "--before HEAD~1 --times 6 --variations 3")
    (page := tmp_path / TUTORIAL.name).write_text(short)
    play(page, tmp_path / "sunder", XDG_STATE_HOME=str(tmp_path), **author)


@pytest.mark.nightly
def test_the_example_may_exit_when_its_disk_is_full(tmp_path: Path) -> None:
    """Otherwise, the first campaign of the tutorial is red."""
    place = Path(shutil.copytree(EXAMPLE, tmp_path / "kv", ignore=shutil.ignore_patterns("bin", "runs")))
    fault = "- {at: 0.2s, fault: fill-disk, nodes: n2, for: 3s}"
    done = python(
        "-m", "sunder", "run", "--verbose", "--time", "4s", "--seed", "1", "--faults", fault, at=place
    )
    assert done.returncode == 0 and "an exit of n2, expected" in done.stdout, done.stdout + done.stderr


def test_it_quotes_the_example_which_has_one_description_and_no_python() -> None:
    quoted = next(each.text for each in fences(TUTORIAL) if each.language == "yaml")
    assert (EXAMPLE / "sunder.yaml").read_text().startswith(quoted)
    assert [each.name for each in (*EXAMPLE.glob("*.yaml"), *EXAMPLE.rglob("*.py"))] == ["sunder.yaml"]


def test_the_reference_has_every_key_of_the_file() -> None:
    named = re.findall(
        r"`(\w+)[`:]|^(\w+):", (ROOT / "docs/reference/sunder-yaml.md").read_text(), re.MULTILINE
    )
    assert {*Content.__struct_fields__} - {each for pair in named for each in pair} == set()
