"""The git repository of the tested database: builds it, and checks out its commits in a temporary copy.

Of sunder's own repository, only the store is taken from another commit (old_stores.py).
"""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from sunder.harness.campaign import old_stores
from sunder.harness.campaign.records import Commit
from sunder.harness.common import own_code, scratch, screen
from sunder.harness.common.build_command import BuildFailed, git, run_build
from sunder.harness.common.errors import UsageError
from sunder.harness.common.secret_names import is_env_file
from sunder.harness.common.shell_commands import sh
from sunder.harness.common.yaml_text import read_text
from sunder.harness.config import configuration, plugins
from sunder.harness.config.project.database import OF_ONE_NODE
from sunder.harness.config.project.file import read_project
from sunder.harness.config.project.place import CLIENT_FOLDER
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.executor import Build
from sunder.harness.results.environment import find_revision
from sunder.history.op import OWN_SYSTEMS

UNUSABLE = (subprocess.CalledProcessError, BuildFailed)
"""The errors of `Checkout.at`."""

FOR_FETCHING = r"^(remote|url|http|credential|protocol)\.|^submodule\..+\.url$|^(core\.sshcommand|extensions\.partialclone)$"
"""Matches the settings with which git reaches a repository's remotes."""
ORIGIN = "remote.origin.url"

FILE_CLOCK_LAG_S = 0.02
"""The kernel takes the times of files from a coarse clock, which lags by at most this much."""


class Repository(msgspec.Struct, frozen=True, kw_only=True):
    """A git repository with the code of a database. All paths but `root` are relative to `root`."""

    root: Path
    paths: tuple[str, ...] = (".", ":!*.md")
    """The files that can cause a failure, as git pathspecs. Reverting a commit changes only these files."""
    checks: tuple[str, ...] = ()
    """The files of the test. A commit that changes only these has made a failure visible, but has not caused it."""
    build: str = ""
    """The shell command that builds the database. Empty for sunder's own store, which needs no build."""
    folder: str = "."
    """The folder in which `build` runs."""
    project: str = ""
    """The `sunder.yaml` that has the command, if any. Each commit is built as its own copy of this file says."""

    @property
    def client_folder(self) -> str:
        """Where the source of a client program is, relative to the root."""
        return str(Path(self.project).parent / CLIENT_FOLDER)

    @property
    def is_own(self) -> bool:
        """Whether it is sunder's own, which has the built-in databases."""
        return not self.build

    def covers(self, system: str) -> bool:
        """Whether this repository has the code of a database."""
        return (system in OWN_SYSTEMS) == self.is_own

    def with_checks(self, files: Iterable[Path]) -> Repository:
        """Returns the repository with `checks` set to these files and to the source files of the client program.

        Ignores files outside the repository, and files in the client's folder that git ignores, such as build output.
        Raises UsageError if a file or the build command contains the absolute path of the checkout, because a copy of
        the repository would then still use the original files.
        """
        client = self.client_folder
        listed = git(self.root, "ls-files", "-zco", "--exclude-standard", "--", client, check=False)
        paths = map(Path.resolve, [*files, *(self.root / name for name in listed.split("\0"))])
        inside = [path for path in paths if path.is_relative_to(self.root) and path.is_file()]
        texts = {str(path.relative_to(self.root)): path.read_bytes() for path in inside}
        for name, text in {"the build command": self.build.encode(), **texts}.items():
            if f"{self.root}/".encode() in text:
                raise UsageError(
                    f"{name} contains the path {self.root}, so every commit would be tested with the same files: use a relative path"
                )
        return replace(self, checks=tuple(texts))

    def has_older_test(self) -> bool:
        """Whether the commit before the current one has any file of the test."""
        return not self.checks or bool(git(self.root, "ls-tree", "HEAD~1", "--", *self.checks, check=False))

    def revision(self) -> str:
        return find_revision(self.root) or ""

    def find_commit(self, revision: str) -> str:
        """Returns the hash of a branch, tag or commit, or "" if there is none."""
        commit = f"{revision}^{{commit}}"
        return git(self.root, "rev-parse", "--quiet", "--verify", "--end-of-options", commit, check=False)

    def find_branch_point(self, revision: str) -> str:
        """Returns the last common commit of the checkout and another branch or commit.

        Raises UsageError if the checkout does not have it, for example because the clone is shallow.
        """
        commit = self.find_commit(revision)
        found = commit and git(self.root, "merge-base", commit, "HEAD", check=False)
        if not found:
            missing = "no common commit with it" if commit else "no such commit"
            raise UsageError(
                f"--since {revision}: {self.root} has {missing}: fetch it first, for example with `git fetch --unshallow`"
            )
        return found

    def run_build(self, root: Path | None = None, is_late: Callable[[], bool] = lambda: False) -> None:
        """Builds the database in the checkout, or in its copy at `root`.

        Raises BuildFailed if the command fails, or if it `is_late` before its end.
        """
        command, root = self.build, root or self.root
        if self.project and (root / self.project).is_file():
            try:
                command = read_project(root / self.project).content.build
            except UsageError as problem:
                raise BuildFailed(str(problem)) from None
        if command:
            run_build(command, root / self.folder, lambda: not is_late())


def find_own_repository() -> Repository | None:
    """Returns sunder's own repository, which has the built-in databases, unless sunder does not run from a checkout."""
    return Repository(root=own_code.TOP, paths=(old_stores.FOLDER,)) if own_code.is_checkout() else None


def find_repository(file: Path, build: str, code: Iterable[str]) -> Repository:
    """Returns the repository of a campaign file that has a build command. `code` has the values of the options with
    which the user has named code, such as a plugin. The build may still have to make these files.

    A file from a stranger must not run a command. So this raises UsageError unless git tracks the file, in a
    repository whose code the user runs anyway.
    """
    file = file.resolve()
    found = git(Path.cwd(), "rev-parse", "--show-toplevel", check=False)
    root = Path(found).resolve()
    if not (found and git(root, "--literal-pathspecs", "ls-files", "--", str(file), check=False)):
        raise UsageError(
            f"{file.name} has a build command, which runs only if the file belongs to the git repository that you are in: "
            f"read the command, then `{sh(t'git add {file.name}')}`"
        )
    if not any(Path(word).resolve().is_relative_to(root) for text in code for word in text.split()[-1:]):
        raise UsageError(
            f"{file.name} has a build command, but the test uses no code of {root}: "
            "name your client with --plugin FILE, or your compose file with --compose FILE"
        )
    return Repository(root=root, build=build, folder=str(file.parent.relative_to(root)))


class Checkout:
    """A temporary copy of a repository, in which any commit can be checked out. The user's checkout never changes."""

    def __init__(self, repository: Repository, copy: Path) -> None:
        """Creates the copy in an empty directory. Raises CalledProcessError if git cannot do this."""
        self.repository = repository
        self.copy = copy
        self.paths = repository.paths
        self.has_built, self.is_restored, self._built_tree = False, False, ""
        _share_repository(repository.root, copy)

    def git(self, *words: str, check: bool = True, text: str = "") -> str:
        return git(self.copy, *words, check=check, text=text)

    def adapt_settings(self, settings: Settings) -> Settings:
        """Returns the settings for a job in the copy."""
        own = {key: self.locate(text) for key, text in configuration.own_settings(settings).items()}
        return configuration.override(settings, configuration.read(own))

    def locate(self, word: str) -> str:
        """Returns a word of a command line for use in the copy. A path into the user's repository then leads into the copy."""
        if self.repository.is_own:
            return word
        # Don't follow the last link, because some build tools link their results into the repository.
        path = Path(word).parent.resolve() / Path(word).name if os.path.exists(word) else word
        return f"{path}/".replace(f"{self.repository.root}/", f"{self.copy}/")[:-1]

    @contextmanager
    def at(self, commit: str, without: Sequence[str], is_late: Callable[[], bool]) -> Generator[Build]:
        """Checks out a commit, takes out the changes of the commits in `without`, and yields its build.

        Raises one of UNUSABLE if the changes to take out conflict with later ones, if the build fails, or if the commit
        is missing, for example because the clone is shallow.
        """
        lent, written = list[Path](), 0.0
        try:
            self._check_out(commit, without)
            # A commit may be older than the test. It then gets the files of the test as they are today.
            for name in {*self._list_missing_checks(), *self._list_missing_env_files()}:
                (self.copy / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(self.repository.root / name, self.copy / name)
                lent.append(self.copy / name)
            written = time.time()
            # The commit may lack the working directory.
            Path(self.locate(".")).mkdir(parents=True, exist_ok=True)
            self.has_built = True
            self._build(lent, is_late)
            with old_stores.copy_store(self.copy) if self.repository.is_own else nullcontext() as variables:
                yield Build(
                    variables=variables or {},
                    plugins=tuple(map(self.locate, plugins.list_plugins())),
                    folder=self.locate("."),
                    stamp=uuid4().hex,
                )
        finally:
            # Python would keep the bytecode of a file that the next commit rewrites in the same second, with the same size.
            time.sleep(max(0, int(written) + 1 + FILE_CLOCK_LAG_S - time.time()))
            for path in lent:
                path.unlink(missing_ok=True)
            self.git("reset", "--quiet", "--hard")

    def _build(self, lent: Sequence[Path], is_late: Callable[[], bool]) -> None:
        """Builds the copy incrementally, which saves time. If the code has changed but no build product has, builds
        again from scratch.

        Otherwise, a Makefile that forgets a header would make all commits share one binary.
        """
        tree, before = self.git("write-tree"), self._list_products()
        self.repository.run_build(self.copy, is_late)
        if before and self._built_tree not in ("", tree) and before == self._list_products():
            self.git(
                "clean", "--quiet", "-xdf", *(f"--exclude=/{each.relative_to(self.copy)}" for each in lent)
            )
            Path(self.locate(".")).mkdir(parents=True, exist_ok=True)
            self.repository.run_build(self.copy, is_late)
        self._built_tree = tree

    def _list_products(self) -> dict[str, int]:
        """Returns the files that git does not track, each with the time of its last change."""
        names = self.git("ls-files", "--others", "-z").split("\0")
        return {
            each: (self.copy / each).lstat().st_mtime_ns
            for each in names
            if each and "__pycache__" not in each
        }

    def _list_missing_checks(self) -> list[str]:
        """Returns the test files that the checked-out commit lacks, and that must be copied from the user's checkout.

        If the commit has its own client program, it gets none of the current client's files, because a mix of both
        might not compile.
        """
        root, checks, client = self.repository.root, self.repository.checks, self.repository.client_folder
        has_client = self.git("ls-files", "--", client, ":!*.md")
        needed = (name for name in checks if not (has_client and Path(name).is_relative_to(client)))
        return [name for name in needed if (root / name).is_file() and not (self.copy / name).exists()]

    def _list_missing_env_files(self) -> list[str]:
        """Returns the files such as `.env` beside the build command that the commit lacks. Git usually ignores them."""
        root = self.repository.root
        files = (root / self.repository.folder).glob("*.env*") if self.repository.build else ()
        names = (str(each.relative_to(root)) for each in files if is_env_file(each) and each.is_file())
        return [name for name in names if not (self.copy / name).exists()]

    def hash_code(self, commit: str, without: Sequence[str]) -> str:
        """Returns a hash of the files that `at` would check out, or "" if it cannot do that."""
        try:
            self._check_out(commit, without)
            return self.git("write-tree")
        except subprocess.CalledProcessError:
            return ""
        finally:
            self.git("reset", "--quiet", "--hard")

    def _check_out(self, commit: str, without: Sequence[str]) -> None:
        self.git("checkout", "--quiet", "--force", "--detach", f"{commit}^0")
        for other in without:
            self._take_out(other)

    def _take_out(self, commit: str) -> None:
        """Reverts the changes of a commit in the copy. Raises CalledProcessError if they conflict with later changes."""
        commit = self.git("rev-parse", "--verify", "--end-of-options", f"{commit}^0")
        if self.git("merge-base", "HEAD", commit) != commit:
            return  # this version does not contain the change
        # Unlike `diff`, `diff-tree` ignores the user's settings, such as colours and external tools.
        parent = f"{commit}~1"
        change = self.git("diff-tree", "-p", "--binary", "--full-index", commit, parent, "--", *self.paths)
        if change:
            # Git expects an empty line after the change of a binary file.
            self.git("apply", "--3way", "--whitespace=nowarn", "-", text=f"{change}\n\n")

    def changes_only_checks(self, commit: str) -> bool:
        """Whether the commit changes how the database is tested, but neither its code nor how its nodes start."""
        parent, checks = f"{commit}~1", self.repository.checks
        excluded = (f":!{path}" for path in (*checks, ".github", "*.gitignore"))
        if self.git("diff", "--name-only", parent, commit, "--", *self.paths, *excluded):
            return False
        if not self.git("diff", "--name-only", "--diff-filter=a", parent, commit, "--", *checks):
            return True  # it only adds the test
        return self._describe_nodes(parent) == self._describe_nodes(commit)

    def _describe_nodes(self, commit: str) -> object:
        """Returns what the commit's `sunder.yaml` and its compose file say about the nodes."""
        if not (project := self.repository.project):
            return None
        self._check_out(commit, ())
        try:
            read = read_project(self.copy / project)
            compose = read.content.compose and read_text(read.folder / read.content.compose)
        except UsageError:
            return None
        return compose, [getattr(read.content, key) for key in ("build", "options", "set_up", *OF_ONE_NODE)]

    def describe(self, commit: str) -> Commit:
        """Returns the author, date and subject of a commit."""
        # Put the date last. If a commit has no subject, an empty last line would be lost.
        about = self.git("log", "-1", "--no-show-signature", "--format=%h%n%an%n%s%n%as", commit)
        number, author, subject, date = about.encode(errors="replace").decode().split("\n")
        forge = forge_of(git(self.repository.root, "remote", "get-url", "origin", check=False))
        url = forge and f"{forge}/commit/{number}"
        return Commit(id=number, author=author, date=date, subject=subject, url=url)


def _share_repository(root: Path, copy: Path) -> None:
    """Creates a repository with the objects, the refs and the remotes of another one, and checks out nothing.

    After `git clone`, the remote would be `root`. That lacks the files which a partial clone has not fetched yet, and
    relative URLs of submodules would lead to its neighbours.
    """
    object_format, common = git(root, "rev-parse", "--show-object-format", "--git-common-dir").split("\n", 1)
    original, own = root / common, copy / ".git"
    git(copy, "-c", "init.defaultBranch=sunder-copy", "init", "--quiet", f"--object-format={object_format}")
    (own / "objects/info/alternates").write_bytes(bytes(original.resolve() / "objects") + b"\n")
    if (original / "shallow").exists():
        shutil.copy(original / "shallow", own)
    with (own / "config").open(
        "a", errors="surrogateescape"
    ) as config:  # arguments would show tokens in `ps`
        config.writelines(_format_setting(*each) for each in _list_remote_settings(root))
    wanted = "--format=create %(refname) %(objectname)", "refs/heads", "refs/remotes", "refs/tags"
    if refs := git(root, "for-each-ref", *wanted):
        git(copy, "update-ref", "--stdin", text=f"{refs}\n")
    if head := git(root, "rev-parse", "--quiet", "--verify", "HEAD", check=False):
        git(copy, "update-ref", "--no-deref", "HEAD", head)


def _list_remote_settings(root: Path) -> list[tuple[str, str]]:
    """Returns the repository's own settings for fetching. They always name an `origin`."""
    listed = git(root, "config", "--local", "--includes", "-z", "--get-regexp", FOR_FETCHING, check=False)
    settings: list[tuple[str, str]] = []
    for key, has_value, value in (each.partition("\n") for each in listed.split("\0") if each):
        is_relative = key.startswith("remote.") and key.endswith(".url") and value.startswith(".")
        settings.append(
            (key, os.path.normpath(root / value) if is_relative else value if has_value else "true")
        )
    urls = {key: value for key, value in settings if re.fullmatch(r"remote\..+\.url", key)}
    if ORIGIN not in urls:  # git resolves relative URLs against the only remote, or else against the checkout
        settings.append((ORIGIN, next(iter(urls.values()), str(root))))
    return settings


def _format_setting(key: str, value: str) -> str:
    """Returns the lines of git's configuration file for one setting."""

    def quote(text: str) -> str:
        return '"' + re.sub(r'["\\]', r"\\\g<0>", text).replace("\n", "\\n") + '"'

    section, *middle, name = key.split(".")
    header = f"{section} {quote('.'.join(middle))}" if middle else section
    return f"[{header}]\n\t{name} = {quote(value)}\n"


@contextmanager
def copy_repository(repository: Repository) -> Generator[Checkout]:
    """Yields a temporary copy of the repository.

    Afterwards, rebuilds the user's checkout, because building another commit may have overwritten its container image.
    """
    with scratch.folder("code") as folder:
        checkout = Checkout(repository, folder)
        try:
            yield checkout
        finally:
            try:
                if checkout.has_built:
                    repository.run_build()
                    checkout.is_restored = True
            except BuildFailed as problem:
                screen.note(f"after other commits were built, {problem}")


def explain(problem: Exception) -> str:
    """Returns the reason for one of the errors in UNUSABLE, on one line."""
    is_git = isinstance(problem, subprocess.CalledProcessError)
    text = f"git failed: {problem.stderr.decode(errors='replace')}" if is_git else str(problem)
    return " ".join(text.replace("\n", ": ", not is_git).split())


def forge_of(remote: str) -> str:
    """Converts the address of a git remote to the address of its web page. Leaves out names and passwords.

    >>> forge_of("git@github.com:org/db.git"), forge_of("https://bot:secret@git.example.org/org/db")
    ('https://github.com/org/db', 'https://git.example.org/org/db')
    >>> forge_of("/srv/db.git")
    ''
    """
    found = re.fullmatch(
        r"(?:(?:https?|ssh)://)?(?:[^@/]*@)?([\w.-]+\.\w+)(?::\d+/|[:/])([\w./~-]+?)(?:\.git)?/?", remote
    )
    return f"https://{found[1]}/{found[2]}" if found else ""
