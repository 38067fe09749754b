"""How the package is found and installed."""

import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from commands import python
from unpublished import HUNT, needs_hunt, traces, traces_in

from sunder.store import versions

TOP = Path(__file__).resolve().parents[2]


def test_modules_load_from_the_paths_that_git_and_debuggers_know() -> None:
    assert versions.__file__ == str(TOP / "store" / "versions.py")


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
    modules = {
        f
        for f in tracked()
        if f.endswith(".py")
        and not f.startswith(
            (".ci/", "tests/", "hunt/", "docs/", "examples/", "sunder/", "setup.py", "__init__.py")
        )
    }
    assert modules <= {
        str(f.relative_to(built / "installed/sunder")) for f in built.glob("installed/sunder/**/*.py")
    }
    done = run_installed("run --time 1s --nemesis none", built)
    assert done.stdout.startswith("VALID"), done.stderr
    named = {
        page
        for file in built.glob("installed/sunder/**/*")
        if file.suffix in (".py", ".yaml", ".txt", ".js")
        for page in re.findall(r"`sunder docs ([^`]+)`", file.read_text("utf-8"))
    }
    assert {"ssh", "your-database"} <= named
    for page in named:
        assert list(built.glob(f"installed/sunder/docs/*/{page}.md")), f"`sunder docs {page}` fails"
    assert (built / "installed/sunder/examples/bugs/postgres.py").is_file()
    shown = run_installed("docs ssh", built)
    assert shown.stdout == (TOP / "docs" / "guides" / "ssh.md").read_text("utf-8")
