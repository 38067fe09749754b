"""Describes the environment of a run, such as the versions and the machine."""

import contextlib
import hashlib
import os
import platform
import subprocess
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common.building import make_environment
from sunder.harness.config import plugins
from sunder.harness.config.project.place import is_project_file
from sunder.harness.config.registry import DEFAULTS
from sunder.harness.planted_bugs.apply import PARTS, REVISION, current, top

PACKAGES = ("sunder-db", "msgspec", "click", "uvloop", "httptools", "docker", "networkx")

DIRTY = "-dirty"

NO_CODE = ("*.md", "*.bugs.json")
"""An uncommitted change of these files makes no new revision."""


class OwnBuild(msgspec.Struct, frozen=True):
    """The version of this program. Equal builds give the same results in the simulator.

    `source` is a hash of all modules, so it also shows uncommitted changes.
    """

    version: str
    source: str
    python: str
    plugins: dict[str, str]

    def __str__(self) -> str:
        parts = [f"sunder {self.version}", f"source {self.source}", f"Python {self.python}"]
        parts += [f"plugin {name} {digest[:8]}".strip() for name, digest in self.plugins.items()]
        return ", ".join(parts)


@cache
def build() -> OwnBuild:
    """Returns the version of this program, and a hash of its source code."""
    source = hashlib.sha256()
    for part in PARTS:
        for path in sorted((top() / part).rglob("*.py")):
            source.update(str(path.relative_to(top())).encode() + b"\0" + path.read_bytes() + b"\0")
    return OwnBuild(
        version=versions().get("sunder-db", "unknown"),
        source=source.hexdigest()[:8],
        python=".".join(platform.python_version_tuple()[:2]),
        plugins=plugins.hash_plugins(),
    )


def describe(system: str = "") -> dict[str, Any]:
    """Returns the environment as JSON values. Histories leave it out, so that equal seeds give equal histories."""
    variant = current()
    return {
        "python": platform.python_version(),
        "implementation": platform.python_implementation(),
        "platform": platform.platform(),
        "processors": os.cpu_count(),
        "hash_seed": os.environ.get("PYTHONHASHSEED", "random"),
        "versions": versions(),
        "revision": revision(),
        "planted_bug": {"name": variant.planted_bug, "digest": variant.digest} if variant else None,
        "plugins": plugins.hash_plugins(),
        **_describe_project(system),
    }


def _describe_project(system: str) -> dict[str, Any]:
    """Returns the commit of the user's database, if a project describes it."""
    files = [Path(each) for each in plugins.list_plugins() if is_project_file(each) and system in DEFAULTS]
    return {"project": {"file": files[-1].name, "commit": find_revision(files[-1].parent)}} if files else {}


def versions() -> dict[str, str]:
    found: dict[str, str] = {}
    for package in PACKAGES:
        with contextlib.suppress(PackageNotFoundError):
            found[package] = version(package)
    return found


def revision() -> str | None:
    """Returns the revision of sunder's checkout.

    Outside a checkout, returns the version of the installed package, such as `0.1.0`, if there is one.
    """
    if (top() / REVISION).is_file():
        return (top() / REVISION).read_text() or None
    if not (top() / ".git").exists():
        return versions().get("sunder-db")
    return find_revision(top())


def find_revision(folder: Path) -> str | None:
    """Returns the commit of a checkout, or None without one. If tracked files have changed, DIRTY and a hash follow."""

    def git(*words: str) -> bytes:
        command = ["git", "-c", "core.fsmonitor=", *words]
        return subprocess.check_output(command, cwd=folder, env=make_environment(), stderr=subprocess.DEVNULL)

    try:
        commit = git("rev-parse", "--short=12", "HEAD").decode().strip()
        changes = git(
            "diff-index",
            "-p",
            "--full-index",
            "--submodule=diff",
            "HEAD",
            "--",
            ":/",
            *(f":/!{each}" for each in NO_CODE),
        )
    except (OSError, subprocess.CalledProcessError):
        return None
    return f"{commit}{DIRTY}-{hashlib.sha256(changes).hexdigest()[:6]}" if changes else commit


def commit_of(revision: str) -> str:
    """Returns a revision without its uncommitted changes."""
    return revision.partition(DIRTY)[0]
