"""Tests how bugs are planted. A patch is refused unless it fits in exactly one place. The process with the bug runs only
the patched code.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from commands import python
from other_process import run_each

from sunder.harness.campaign.frozen_code import freeze_code
from sunder.harness.common import own_code
from sunder.harness.config.configuration import REGISTRIES, resolve
from sunder.harness.config.presets import PRESETS
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.apply import DoesNotApply, Patch, PlantedBug
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce.executor import Task


def make_bug(*patches: Patch) -> PlantedBug:
    return PlantedBug(
        name="sample",
        description="says so",
        mirrors="a test",
        patches=patches,
        preset="quiet",
        seen_by=("lost_writes",),
    )


@pytest.fixture
def source(tmp_path: Path) -> Path:
    tree = tmp_path / "source"
    for package in apply.PACKAGES:
        (tree / package / "__pycache__").mkdir(parents=True)
        (tree / package / "__init__.py").write_text("")
        (tree / package / "__pycache__" / "__init__.cpython-311.pyc").write_bytes(b"stale")
    (tree / "store" / "node.py").write_text("a = 1\nb = 2\nb = 2\n")
    return tree


def refusal(source: Path, *patches: Patch) -> str:
    with pytest.raises(DoesNotApply) as caught:
        apply.apply(make_bug(*patches), source / "copy", source=source)
    assert not (source / "copy").exists()
    return str(caught.value)


def test_a_patch_changes_the_copy_and_not_the_source(source: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    variant = apply.apply(make_bug(Patch("store/node.py", "a = 1", "a = 3")), copy, source=source)
    assert (copy / "store" / "node.py").read_text() == "a = 3\nb = 2\nb = 2\n"
    assert (source / "store" / "node.py").read_text() == "a = 1\nb = 2\nb = 2\n"
    assert (variant.planted_bug, variant.directory) == ("sample", str(copy))


def test_compiled_files_stay_behind(source: Path, tmp_path: Path) -> None:
    apply.apply(make_bug(Patch("store/node.py", "a = 1", "a = 3")), tmp_path / "copy", source=source)
    assert list((tmp_path / "copy").rglob("*.pyc")) == []


@pytest.mark.parametrize(
    ("patch", "told"),
    [
        (Patch("store/node.py", "b = 2", "b = 3"), "must occur once but occurs 2 times: 'b = 2'"),
        (Patch("store/node.py", "z = 9", "z = 3"), "must occur once but occurs 0 times: 'z = 9'"),
        (Patch("store/node.py", "", "z = 3"), "must occur once"),
    ],
)
def test_a_patch_that_does_not_fit_is_refused_before_anything_is_copied(
    source: Path, patch: Patch, told: str
) -> None:
    assert told in refusal(source, patch)


@pytest.mark.parametrize("name", list(PLANTED_BUGS))
def test_every_planted_bug_applies_to_the_current_store(name: str) -> None:
    texts = apply.patch_sources(PLANTED_BUGS[name], own_code.TOP)
    assert texts
    for file, text in texts.items():
        assert file.split("/")[0] in apply.PACKAGES, "other files are not copied"
        assert text != (own_code.TOP / file).read_text()
        compile(text, file, "exec")


@pytest.mark.parametrize("name", list(PLANTED_BUGS))
def test_every_planted_bug_names_what_exists(name: str) -> None:
    assert PLANTED_BUGS[name].preset in PRESETS
    assert set(PLANTED_BUGS[name].seen_by) <= set(REGISTRIES["checker"])


def test_a_process_that_imports_another_store_than_its_copy_fails(source: Path, tmp_path: Path) -> None:
    variant = apply.apply(
        make_bug(Patch("store/node.py", "a = 1", "a = 3")), tmp_path / "copy", source=source
    )
    with pytest.raises(AssertionError, match="instead of the copy in"):
        apply.current({apply.VARIABLE: variant.directory})


class NamePlantedBug(Task, frozen=True, kw_only=True):
    answer = str | None

    def run(self) -> str | None:
        variant = apply.current()
        return variant and variant.planted_bug


@pytest.mark.slow
def test_a_worker_imports_the_store_of_each_build() -> None:
    names = [None, *list(PLANTED_BUGS)[:2], None]
    assert [*run_each([resolve({"planted_bug": name}) for name in names], NamePlantedBug)] == names


@pytest.mark.slow
def test_a_run_with_a_planted_bug_says_so_in_its_folder(tmp_path: Path) -> None:
    name = next(iter(PLANTED_BUGS))
    words = ["run", "--plant", name, "--time", "1s", "--seed", "1", "--json"]
    done = python("-m", "sunder", *words, at=tmp_path)
    outcome = json.loads(done.stdout)
    preset = PLANTED_BUGS[name].preset
    assert outcome["command"] == f"sunder run --preset {preset} --time 1s --seed 1 --plant {name}"
    environment = json.loads((tmp_path / outcome["path"] / "environment.json").read_text())
    assert environment["planted_bug"] == {"name": name, "digest": PLANTED_BUGS[name].digest}


@pytest.mark.slow
def test_a_change_of_the_code_does_not_reach_a_running_campaign(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    code = own_code.copy_package(tmp_path)
    (code / ".git").mkdir()
    monkeypatch.setattr(own_code, "TOP", code)
    monkeypatch.setattr(own_code, "PACKAGE", code)
    where = [
        sys.executable,
        "-P",
        "-c",
        "import sunder.store.node as node; print(node.__file__, hasattr(node, 'CHANGED'))",
    ]
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def ask_child():
        return subprocess.run(where, capture_output=True, text=True, check=True).stdout.split()

    with freeze_code("abc1234"):
        first = ask_child()
    with freeze_code("abc1234"):
        with (code / "store" / "node.py").open("a") as file:
            file.write("\nCHANGED = True\n")
        assert ask_child() == first == [first[0], "False"]  # both campaigns have shared one copy
    with freeze_code("abc1234"):
        assert ask_child()[1] == "True"
