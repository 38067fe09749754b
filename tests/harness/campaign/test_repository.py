"""Each commit is tested with its own program."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tiny_projects import Project

from sunder.harness.campaign.repository import Checkout, Repository, copy_repository


def test_a_build_command_that_overlooks_a_change_starts_from_scratch(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", {})
    commits = {defects: project.commit(defects, defects) for defects in ("no-sync", "stale-cache")}
    repository = Repository(root=project.folder, paths=(".",), build="test -f server || cp defects server")
    with copy_repository(repository) as checkout:
        for defects, commit in commits.items():
            with checkout.at(commit, (), lambda: False):
                assert (checkout.copy / "server").read_text() == defects


UPSTREAM = """
commit() { git add -A; git commit -qm "$1"; }
git init -q server/library; cd server/library; echo shared >code; commit library
git init -q ../db; cd ../db; git config uploadpack.allowFilter true; git submodule -q add ../library
echo old >code; commit old; git tag v1
echo new >code; commit new
echo text >README.md; commit text
cd ../..
"""


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with the repository `server/db`, whose submodule has a relative URL."""
    (tmp_path / "config").write_text("[user]\nname=Bea\nemail=bea@example.org\n[protocol]\nallow=always\n")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
    monkeypatch.delenv("GIT_NO_LAZY_FETCH", raising=False)
    subprocess.run(["sh", "-ec", UPSTREAM], cwd=tmp_path, check=True)
    (tmp_path / "copy").mkdir()
    return tmp_path


def clone(server: Path, script: str) -> Checkout:
    """Runs a script that creates the user's checkout `mine`, and returns a copy of it."""
    subprocess.run(["sh", "-ec", script.replace("URL", f"file://{server}/server")], cwd=server, check=True)
    return Checkout(Repository(root=server / "mine"), server / "copy")


CLONES = {
    "whole": "git clone -q URL/db mine",
    "no trees": "git clone -q --filter=tree:0 --origin upstream URL/db mine",
    "shallow": "git clone -q --filter=blob:none --depth 3 URL/db mine",
    "own settings": """
        git clone -q --filter=blob:none -c 'url.URL/.insteadOf=a "b":' 'a "b":db' mine
        git -C mine config submodule.library.url URL/library
    """,
    "worktree": "git clone -q --filter=blob:none URL/db first; git -C first worktree add -q ../mine",
    "relative remote": "git clone -q URL/db mine; git -C mine remote set-url origin ../server/db",
}


@pytest.mark.parametrize(
    "script",
    [
        pytest.param("git clone -q --filter=blob:none URL/db mine", id="no blobs"),
        *(pytest.param(script, id=name, marks=pytest.mark.nightly) for name, script in CLONES.items()),
    ],
)
def test_an_earlier_commit_gets_its_files_and_its_submodules(server: Path, script: str) -> None:
    checkout = clone(server, script)
    assert checkout.hash_code("HEAD", ["HEAD~1"])
    assert checkout.hash_code("v1", ())
    checkout.git("submodule", "update", "--init")
    assert [(checkout.copy / each).read_text() for each in ("code", "library/code")] == ["old\n", "shared\n"]


def test_a_commit_is_reverted_without_the_options_that_git_2_34_lacks(
    server: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuses = 'case "$*" in *apply*--allow-empty*) exit 129;; esac'
    (server / "git").write_text(f'#!/bin/sh\n{refuses}\nexec {shutil.which("git")} "$@"\n')
    (server / "git").chmod(0o755)
    monkeypatch.setenv("PATH", f"{server}:{os.environ['PATH']}")
    checkout = clone(server, "git clone -q URL/db mine")
    whole = checkout.hash_code("HEAD", ())
    assert checkout.hash_code("HEAD", ["HEAD"]) == whole, "the commit changes only a text"
    assert checkout.hash_code("HEAD", ["HEAD~1"]) not in ("", whole)
