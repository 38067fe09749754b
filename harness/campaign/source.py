"""Reads what a build is made from: the content of a git checkout, wherever it is and whatever its history.

The source has all files that git does not ignore, committed or not, apart from those in NOT_SOURCE, sunder's runs, and the
output of the build command. hashes.py uses it to recognise a build whose bytes differ each time.
"""

import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from hashlib import sha256
from pathlib import Path
from subprocess import CalledProcessError

import msgspec
from msgspec.structs import replace

from sunder.harness.campaign.repository import FILE_CLOCK_LAG_S
from sunder.harness.common import secret_hashes
from sunder.harness.common.build_command import git
from sunder.harness.common.secret_names import is_env_file
from sunder.harness.results.environment import NO_CODE

NOT_SOURCE = tuple(f":!{each}" for each in NO_CODE)
"""The pathspecs of files that no build reads."""

LITTER = ("__pycache__/", "*.log", "nohup.out")
"""What commands leave behind in a checkout. These files are source only if git tracks them."""

ARCHIVE_CLOCK_NS = 2 * 10**9
"""Archives round the times of their files down, by at most this much."""

SUBMODULE = "160000"


class Files(msgspec.Struct, frozen=True):
    """The files of a checkout at one time. Maps the path of each from the root to git's hash of its content."""

    tracked: dict[str, str]
    untracked: dict[str, str]
    commit: str
    """The commit, or "" if a tracked file differs from it."""


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A checkout, and what its build command has done."""

    root: Path
    runs: Path
    before: Files
    after: Files
    """The build may change tracked files. The next build in this checkout then starts from these."""
    command: str = ""
    began_ns: int | None = None
    """When the build command began. None if there is no such command."""
    outputs: frozenset[str] | None = None
    """The files that the command makes in a clean clone, if known. Here it may have skipped those that are up to date."""

    def with_outputs_of(self, clone: Path) -> Source:
        """Adds the files that the build command has made in a clean clone."""
        names = _list_files(clone, "--others")
        return replace(self, outputs=frozenset(each for each in names if self._is_written(clone / each)))

    def has_written(self) -> bool:
        """Whether the build command has written a file in the checkout that git does not track."""
        return any(self._is_written(self.root / each) for each in _list_files(self.root, "--others"))

    def has_made(self, file: Path) -> bool:
        """Whether a file is an output of the build command."""
        place = file.parent.resolve() / file.name
        return self._is_written(file) or os.path.relpath(place, self.root) in (self.outputs or ())

    def _is_written(self, file: Path) -> bool:
        """Whether a file was written since the build began. A download or an unpacked release keeps its older time."""
        if self.began_ns is None or not file.exists():
            return False
        status = file.stat()
        return status.st_ctime_ns > self.began_ns and status.st_mtime_ns > self.began_ns - ARCHIVE_CLOCK_NS

    def hash(self, variables: Mapping[str, object]) -> tuple[str, ...]:
        """Returns the hash of the source and its variables before the build, and also after it if that differs."""
        states = (sorted((each.tracked | self._list_new(each)).items()) for each in (self.before, self.after))
        texts = (repr((each, sorted(variables.items()))) for each in states)
        return tuple(dict.fromkeys(sha256(each.encode()).hexdigest()[:16] for each in texts))

    def list_variables(self) -> dict[str, str]:
        """Returns the environment variables that the build command names."""
        return {name: os.environ.get(name, "") for name in re.findall(r"\$\{?(\w+)", self.command)}

    def is_unchanged(self) -> bool:
        """Whether the checkout still has this source."""
        now = _read_files(self.root, self.runs)
        return (now.tracked, self._list_new(now)) == (self.after.tracked, self._list_new(self.after))

    def _list_new(self, files: Files) -> dict[str, str]:
        """Returns the untracked source files. A build may also touch these, so a clean clone knows its outputs best."""
        outputs = self.outputs
        if outputs is None:
            outputs = {name for name in files.untracked if self._is_written(self.root / name)}
        return {name: digest for name, digest in files.untracked.items() if name not in outputs}


def read_source(folder: Path, runs: Path) -> Source | None:
    """Returns the source of the checkout that has this folder, or None without one. `runs` is the folder for runs."""
    try:
        root = Path(git(folder, "rev-parse", "--show-toplevel")).resolve()
        files = _read_files(root, runs.resolve())
    except OSError, CalledProcessError:
        return None
    return Source(root=root, runs=runs.resolve(), before=files, after=files)


def watch_build(folder: Path, runs: Path, command: str, build: Callable[[], None]) -> Source | None:
    """Calls `build`, which runs the build command in `folder`. Returns its source, or None outside a git checkout."""
    source, began_ns = read_source(folder, runs), time.time_ns()
    time.sleep(FILE_CLOCK_LAG_S)
    build()
    if source is None or (built := read_source(folder, runs)) is None:
        return None
    return replace(source, after=built.after, command=command, began_ns=began_ns)


def list_ignored(folder: Path, patterns: Iterable[str]) -> list[Path]:
    """Returns the files below a folder that match one of the patterns, and that git ignores."""
    flags = "--others", "--ignored", "--exclude-standard"
    found = (folder / name for each in patterns for name in _list_files(folder, *flags, "--", each))
    return [each for each in found if "__pycache__" not in each.parts]


def _read_files(root: Path, runs: Path) -> Files:
    rows = (each.split(maxsplit=3) for each in _list_files(root, "--stage", "--", *NOT_SOURCE))
    index = {name: (mode, digest) for mode, digest, _, name in rows}
    submodules = {name for name, (mode, _) in index.items() if mode == SUBMODULE}
    modified = {*_list_files(root, "--modified", "--", *NOT_SOURCE)} - submodules
    tracked = {name: digest for name, (_, digest) in index.items() if name not in modified}
    tracked |= _hash_files(root, modified)
    # A submodule that is not checked out yet has the commit from the index.
    tracked |= {each: _hash_checkout(root / each, runs) for each in submodules if _is_checkout(root / each)}
    is_clean = tracked == {name: digest for name, (_, digest) in index.items()}
    commit = git(root, "rev-parse", "--quiet", "--verify", "HEAD", check=False) if is_clean else ""
    is_staged = commit and git(root, "diff-index", "--cached", "--name-only", "HEAD", "--", *NOT_SOURCE)
    new = [*_list_untracked(root, runs)]
    nested = {each: _hash_checkout(root / each, runs) for each in new if _is_checkout(root / each)}
    return Files(tracked, _hash_files(root, new) | nested, "" if is_staged else commit)


def _list_untracked(root: Path, runs: Path) -> Iterator[str]:
    """Leaves out litter, virtual environments, and the runs of any project in the checkout."""
    flags = "--others", "--exclude-standard", *(f"--exclude={each}" for each in LITTER)
    folders = [root / each for each in _list_files(root, *flags, "--directory")]
    others = [each for each in folders if each.name == "runs" or os.path.isfile(each / "pyvenv.cfg")]
    skipped = [each for each in (runs, *others) if root in each.parents]
    patterns = (f":(exclude,literal){each.relative_to(root)}" for each in skipped)
    yield from _list_files(root, *flags, "--", *NOT_SOURCE, *patterns)


def _is_checkout(path: Path) -> bool:
    return not path.is_symlink() and os.path.exists(path / ".git")


def _hash_checkout(root: Path, runs: Path) -> str:
    """Returns the commit of a checkout inside another one, or a hash of its files if it has changes."""
    files = _read_files(root, runs)
    content = repr(sorted((files.tracked | files.untracked).items()))
    return files.commit if files.commit and not files.untracked else sha256(content.encode()).hexdigest()


def _hash_files(root: Path, names: Collection[str]) -> dict[str, str]:
    """Returns the hash that git would give each file in a commit. Leaves out those that are gone."""
    links = {name: os.readlink(root / name) for name in names if (root / name).is_symlink()}
    files = [
        name
        for name in names
        if name not in links and (root / name).is_file() and os.access(root / name, os.R_OK)
    ]
    quoted = "".join(
        '"{}"\n'.format(re.sub(r'["\\]', r"\\\g<0>", each).replace("\n", r"\n")) for each in files
    )
    digests = git(root, "hash-object", "--stdin-paths", text=quoted).split() if files else []
    texts = links | {name: _read_without_secrets(root / name) for name in files if is_env_file(name)}
    return dict(zip(files, digests, strict=True)) | {
        name: git(root, "hash-object", "--stdin", text=text) for name, text in texts.items()
    }


def _read_without_secrets(file: Path) -> str:
    return secret_hashes.blank(file, file.read_bytes()).decode(errors="replace")


def _list_files(folder: Path, *words: str) -> list[str]:
    return [each for each in git(folder, "ls-files", "-z", *words).split("\0") if each]
