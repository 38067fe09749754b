"""How the package is found and installed."""

import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from building import program_of
from commands import python
from unpublished import HUNT, needs_hunt, traces, traces_in

from sunder.harness.common import own_code
from sunder.harness.databases.dynamo.database import Dynamo
from sunder.harness.worlds.nodes.program import CODE
from sunder.store import versions

TOP = Path(__file__).resolve().parents[2]


def test_modules_load_from_the_paths_that_git_and_debuggers_know() -> None:
    assert versions.__file__ == str(TOP / "store" / "versions.py")


def test_the_store_imports_itself_only_relatively() -> None:
    """Otherwise, an editor sees each class in its circles of imports twice (docs/decisions/one-package.md)."""
    absolute = re.compile(r"^ *(from|import) sunder\b", re.MULTILINE)
    assert [file for file in (TOP / "store").rglob("*.py") if absolute.search(file.read_text())] == []


def test_the_build_and_the_type_check_have_each_part_that_has_a_link() -> None:
    tools, parts = tomllib.loads((TOP / "pyproject.toml").read_text())["tool"], own_code.list_parts()
    assert tools["pyright"]["include"] == ["src/sunder", *(f"src/sunder/{part}" for part in parts)]
    build = tools["hatch"]["build"]
    folders = {part: f"sunder/{part}" for part in (*parts, "docs", "examples")}
    assert build["targets"]["wheel"]["sources"] == {"src/sunder": "sunder", **folders}
    assert {*build["only-include"]} == {"src/sunder", *folders}


def test_a_script_in_the_folder_above_a_clone_imports_the_package(tmp_path: Path) -> None:
    (tmp_path / "sunder").symlink_to(TOP)
    done = python("-c", "import sunder.store; print(sunder.run.__name__)", at=tmp_path, PYTHONPATH="")
    assert done.stdout == "run\n", done.stderr


def test_a_node_runs_its_own_copy_of_the_store_although_sunder_is_installed(tmp_path: Path) -> None:
    program = program_of(Dynamo(), "n1", {"n1": "10.0.0.1"})
    for name, content in {
        **program.files,
        **dict.fromkeys(f"{each}/__init__.py" for each in program.trees),
    }.items():
        (file := tmp_path / name.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content or b"")
    script = "import sunder.store; print(sunder.store.__file__)"
    assert python("-c", script, at=tmp_path, PYTHONPATH=f"{tmp_path}{CODE}").stdout.startswith(str(tmp_path))


def tracked() -> list[str]:
    return subprocess.run(
        ["git", "ls-files"], cwd=TOP, check=True, capture_output=True, text=True
    ).stdout.split()


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Builds a source archive and a wheel from a copy without links, and unpacks them into `source` and `installed`.

    Links may be missing after a zip archive is unpacked, because some programs turn them into small text files.
    """
    folder = tmp_path_factory.mktemp("built")
    for file in tracked():
        (folder / "copy" / file).parent.mkdir(parents=True, exist_ok=True)
        if (TOP / file).is_symlink():
            (folder / "copy" / file).write_text(str((TOP / file).readlink()))
        else:
            shutil.copy(TOP / file, folder / "copy" / file)
    # With both options, the wheel is built from the copy and not from the archive, as `pip install .` does.
    build = [sys.executable, "-m", "build", "--sdist", "--wheel", "--outdir", folder, folder / "copy"]
    subprocess.run(build, cwd=folder, check=True)
    (wheel,), (source,) = folder.glob("*.whl"), folder.glob("*.tar.gz")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder / "installed")
    (folder / "source").mkdir()
    subprocess.run(["tar", "-xf", source, "-C", folder / "source"], check=True)
    return folder


def run_installed(words: str, built: Path) -> subprocess.CompletedProcess[str]:
    return python("-P", "-m", "sunder", *words.split(), at=built, PYTHONPATH=str(built / "installed"))


@pytest.mark.slow
@needs_hunt
def test_only_the_hunt_describes_unreported_bugs() -> None:
    files = [TOP / file for file in tracked() if not file.startswith("hunt/")]
    assert traces(TOP, [file for file in files if file.is_file()]) == []


@needs_hunt
def test_every_report_and_script_of_the_hunt_would_be_noticed_under_another_name(tmp_path: Path) -> None:
    files = [*HUNT.glob("*.md"), *HUNT.glob("reports/*"), *HUNT.glob("scripts/*_alone.*")]
    for number, file in enumerate(files):
        shutil.copy(file, tmp_path / f"{number}.md")
    assert len(traces_in(tmp_path)) == len(files) > 10


@pytest.mark.nightly
def test_the_packages_are_complete_and_hold_no_unreported_bug(built: Path) -> None:
    if HUNT.is_dir():
        assert traces_in(built / "installed") == []
        assert traces_in(built / "source") == []
    installed = built / "installed/sunder"
    files = {str(each.relative_to(installed)) for each in installed.rglob("*") if each.is_file()}
    folders = tuple(f"{each}/" for each in (*own_code.list_parts(), "docs", "examples"))
    wanted = {each for each in tracked() if each.startswith(folders)} | {*own_code.list_modules()}
    assert files == {each for each in wanted if not each.startswith(("docs/images/", "docs/site/"))}
    done = run_installed("run --time 1s --nemesis none", built)
    assert done.stdout.startswith("VALID"), done.stderr
    named = {
        page
        for file in built.glob("installed/sunder/**/*")
        if file.suffix in (".py", ".yaml", ".txt", ".js")
        for text in re.findall(r"`sunder docs ([^`]+)`", file.read_text("utf-8"))
        for page in re.findall(r"'([^']+)'", text) or [text]  # an f-string may choose between pages
    }
    assert {"leaderless", "ssh", "your-database"} <= named
    for page in named:
        assert list(built.glob(f"installed/sunder/docs/*/{page}.md")), f"`sunder docs {page}` fails"
    shown = run_installed("docs ssh", built)
    assert shown.stdout == (TOP / "docs" / "guides" / "ssh.md").read_text("utf-8")
