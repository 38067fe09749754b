"""Finds the parts of the night that test the worlds and the databases whose code has changed."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from parts import ROOT

DAY_SECONDS = 24 * 3600


class Selection(NamedTuple):
    """A part of the night. With a keyword, only its tests that `pytest -k` selects."""

    part: str
    keyword: str = ""

    def __str__(self) -> str:
        return f"{self.part} ({self.keyword})" if self.keyword else self.part


SHIPPED = sorted({path.stem for path in ROOT.glob("harness/databases/[a-z]*")} - {"apis"})

SLOW_TESTS = {
    **dict.fromkeys(("harness/worlds", "machine"), Selection("more-containers")),
    "harness/worlds/client_programs": Selection("more-containers", "client_programs"),
    "harness/worlds/nodes/pool": Selection("simulation", "test_max_rate"),
    "harness/worlds/hosts": Selection("ssh"),
    "harness/plugins/kubernetes": Selection("kubernetes"),
    **dict.fromkeys(("harness/worlds/lockstep", "lockstep"), Selection("simulation", "lockstep")),
    "harness/databases": Selection("databases"),
    **{f"harness/databases/{name}": Selection("databases", name) for name in SHIPPED},
    "harness/databases/apis": Selection("databases", "test_api_clients"),
    **dict.fromkeys(
        ("harness/worlds/simulator", "harness/databases/dynamo", "machine/links", "store"),
        Selection("simulation", "planted_bugs or store"),
    ),
    **dict.fromkeys(("harness/databases/txdb", "store/txdb"), Selection("simulation", "txdb")),
}
"""Folders, and files without their suffix. The longest one that contains a changed file counts."""


def select(files: Iterable[str]) -> list[Selection]:
    """Returns the slow tests for these files of the repository, in the order of the files."""
    found: list[Selection] = []
    for file in map(Path, files):
        places = [place.as_posix() for place in (file.with_suffix(""), *file.parents)]
        found += [SLOW_TESTS[place] for place in places if place in SLOW_TESTS][:1]
    return [each for each in dict.fromkeys(found) if not each.keyword or Selection(each.part) not in found]


def git(*words: str) -> str:
    """Runs git, and returns its output. Raises CalledProcessError."""
    return subprocess.run(
        ["git", *words], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout.strip()


def current_commit() -> str:
    """Returns the short hash of the checked-out commit, and `-dirty` if files have changed since."""
    return git("describe", "--always", "--dirty", "--exclude=*")


def changed_files(landed: str = "") -> tuple[str, list[str]]:
    """Returns a description of the recent changes, and their files: first the uncommitted ones, then the newest commit's.

    Recent are the commits after `landed`, or else those that origin/main lacks. If it lacks none, this is a clone of the
    commits to test, or they have landed. Then the day that ends with the last commit counts.
    """
    upstream = git("for-each-ref", "--format=%(refname:short)", "refs/remotes/origin/main")
    if not landed and upstream and git("rev-list", f"{upstream}..HEAD"):
        landed = upstream
    if landed:
        description, commits = f"since {landed}", f"{landed}..HEAD"
    else:
        last_seconds = int(git("log", "-1", "--format=%ct"))
        description, commits = "in the last day", f"--max-age={last_seconds - DAY_SECONDS}"
    listed = (
        git("diff", "--name-only", "--no-renames", "HEAD"),
        git("ls-files", "--others", "--exclude-standard"),
        git("log", "--name-only", "--no-renames", "--format=", commits, "--"),
    )
    return description, [file for text in listed for file in text.splitlines() if file]
