"""Describes the environment of a run, such as the versions and the machine."""

import contextlib
import hashlib
import os
import platform
import subprocess
from collections.abc import Mapping
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common import own_code
from sunder.harness.common.build_command import git
from sunder.harness.common.own_processes import count_cores
from sunder.harness.config import plugins, user_files
from sunder.harness.config.project.place import is_project_file
from sunder.harness.config.registry import DEFAULTS
from sunder.harness.config.settings import Settings
from sunder.harness.planted_bugs.apply import REVISION, current
from sunder.history import blocks, limits
from sunder.history.versions import RUN

PACKAGES = ("sunder-db", "msgspec", "click", "uvloop", "httptools", "docker", "networkx")

DIRTY = "-dirty"

USER_FILES = "user_files"

PROJECT_REVISION = "SUNDER_PROJECT_REVISION"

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


class _Project(msgspec.Struct, frozen=True):
    commit: str | None = None


class Revisions(msgspec.Struct, frozen=True):
    """The part of an environment that names the code of a run: that of sunder, and that of the user's database."""

    revision: str | None = None
    project: _Project | None = None

    @classmethod
    def of(cls, environment: object) -> Revisions:
        """A damaged environment names nothing."""
        try:
            return msgspec.convert(environment, cls)
        except msgspec.ValidationError:
            return cls()


class UserFiles(msgspec.Struct, frozen=True):
    """What a run records in the place of the user's files."""

    commit: str | None = None
    hashes: dict[str, str] = {}

    @classmethod
    def of(cls, environment: Mapping[str, Any]) -> UserFiles:
        """A damaged environment names nothing, and neither does that of an earlier release."""
        try:
            return msgspec.convert(environment.get(USER_FILES, {}), cls)
        except msgspec.ValidationError:
            return cls()

    def describe_commit(self) -> str:
        """Returns words such as " at commit 02dbbeb03", or "" if the files were in no repository."""
        return (
            f" at commit {limits.printable(limits.short(describe_revision(self.commit)))}"
            if self.commit
            else ""
        )


def describe_files(settings: Settings, environment: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the part of the environment that has the `UserFiles`. `environment` has the `Revisions`."""
    if not (files := user_files.list_files(settings)):
        return {}
    project = Revisions.of(environment).project
    commit = project.commit if project else find_revision(next(iter(files.values())).parent)
    return {USER_FILES: msgspec.to_builtins(UserFiles(commit, user_files.hash_files(files)))}


def label_history(file: Path, environment: Mapping[str, Any]) -> None:
    """Adds the revisions to a finished history, so that it names its code even without its folder. Raises OSError.

    They are a gzip comment, and not in the header: a run must give the same lines on every commit that behaves the same.
    """
    with open(os.open(file, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW), "ab") as opened:
        opened.write(blocks.make_comment(msgspec.json.encode(Revisions.of(environment))))


def read_label(file: Path) -> dict[str, Any]:
    """Returns the part of the environment that `label_history` has saved. It is empty if the history has no label, as after unpacking."""
    with limits.regular(file) as opened, contextlib.suppress(msgspec.MsgspecError, ValueError):
        return msgspec.to_builtins(msgspec.json.decode(blocks.read_comment(opened), type=Revisions))
    return {}


@cache
def build() -> OwnBuild:
    """Returns the version of this program, and a hash of its source code."""
    source = hashlib.sha256()
    for name, file in own_code.list_modules().items():
        source.update(name.encode() + b"\0" + file.read_bytes() + b"\0")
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
        "format_version": RUN.version,
        "python": platform.python_version(),
        "implementation": platform.python_implementation(),
        "platform": platform.platform(),
        "processors": count_cores(),
        "hash_seed": os.environ.get("PYTHONHASHSEED", "random"),
        "versions": versions(),
        "planted_bug": {"name": variant.planted_bug, "digest": variant.digest} if variant else None,
        "plugins": plugins.hash_plugins(),
        **describe_code(system),
    }


def describe_code(system: str) -> dict[str, Any]:
    """Returns the part of the environment that has the `Revisions`."""
    return {"revision": revision(), **_describe_project(system)}


def _describe_project(system: str) -> dict[str, Any]:
    """Returns the commit of the user's database, if a project describes it."""
    files = [Path(each) for each in plugins.list_plugins() if is_project_file(each) and system in DEFAULTS]
    if not files:
        return {}
    commit = os.environ.get(PROJECT_REVISION) or find_revision(files[-1].parent)
    return {"project": {"file": files[-1].name, "commit": commit}}


def export_revisions(system: str) -> dict[str, str]:
    """Returns the variables with which a machine that lacks the user's checkout describes the same code."""
    commit = _describe_project(system).get("project", {}).get("commit")
    return {PROJECT_REVISION: commit} if commit else {}


def versions() -> dict[str, str]:
    found: dict[str, str] = {}
    for package in PACKAGES:
        with contextlib.suppress(PackageNotFoundError):
            found[package] = version(package)
    return found


def revision() -> str | None:
    """Returns the revision of sunder's checkout.

    Outside a checkout, returns the version of the installed package, such as `0.2.0`, if there is one.
    """
    if (own_code.TOP / REVISION).is_file():
        return (own_code.TOP / REVISION).read_text() or None
    if not own_code.is_checkout():
        return versions().get("sunder-db")
    return find_revision(own_code.TOP)


def find_revision(folder: Path) -> str | None:
    """Returns the commit of a checkout, or None without one. If tracked files have changed, DIRTY and a hash follow."""

    code = (":/", *(f":/!{each}" for each in NO_CODE))
    try:
        commit = git(folder, "rev-parse", "--short=12", "HEAD")
        changes = git(folder, "diff-index", "-p", "--full-index", "--submodule=diff", "HEAD", "--", *code)
    except OSError, subprocess.CalledProcessError:
        return None
    digest = hashlib.sha256(f"{changes}\n".encode(errors="surrogateescape")).hexdigest()
    return f"{commit}{DIRTY}-{digest[:6]}" if changes else commit


def describe_revision(revision: str) -> str:
    """
    >>> describe_revision("02dbbeb03"), describe_revision("02dbbeb03-dirty-a1b2c3")
    ('02dbbeb03', '02dbbeb03 with uncommitted changes')
    """
    return commit_of(revision) + (" with uncommitted changes" if DIRTY in revision else "")


def commit_of(revision: str) -> str:
    """Returns a revision without its uncommitted changes."""
    return revision.partition(DIRTY)[0]
