"""Finds out what another machine needs for a task, and whether it has that. These tasks run in a process with the build."""

import ast
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from typing import Any

import msgspec
from xxhash import xxh3_64_hexdigest

from sunder.harness.campaign import unaimed
from sunder.harness.common import masking, own_code
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.paths import ROOT
from sunder.harness.common.secret_names import is_env_file
from sunder.harness.config import configuration, plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.project import place
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.parts import Releases
from sunder.harness.core.spec.secrets import add_secrets
from sunder.harness.core.spec.test import Test
from sunder.harness.reproduce.executor import Task
from sunder.harness.results import environment
from sunder.harness.worlds.client_programs.client import ClientProgram
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.identity import hash_image
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.lockstep.fingerprint import OF_SESSION, OF_START
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.programs import OF_SUNDER, Programs
from sunder.harness.worlds.nodes.world import RealWorld

OF_MACHINE = re.compile(
    r"(?i)(\w*PATH|\w+_HOME|\w+_PROXY|HOSTNAME|LOGNAME|SHELL|USER|KUBERNETES_\w+|SUNDER_\w+)$"
)
"""Matches further variables that describe a machine. A worker keeps its own."""

SYSTEM_FOLDERS = ("/bin/", "/sbin/", "/lib", "/usr/bin/", "/usr/sbin/", "/usr/lib", "/usr/share/")
"""Each machine has its own files there."""

SCRIPT_BYTES_MAX = 1_000_000
"""A larger file is not searched for the names of other files."""


class Needs(msgspec.Struct, frozen=True, kw_only=True):
    """What a task needs of this machine. Paths are absolute."""

    files: frozenset[str]
    """Files and folders, the latter without their content."""
    links: frozenset[str]
    """Symbolic links that must stay links."""
    named: frozenset[str]
    """The absolute paths in its settings that lead to these files, as they are written."""
    variables: dict[str, str]
    secrets: frozenset[tuple[str, str]]
    """The secrets in these files, with their names. A build may have copied one from a file that is not sent."""
    python_path: list[str]
    """The entries of PYTHONPATH that lead to these files."""
    installed: dict[str, str]
    """A hash of each image and program that is not sent, by its name in a message."""
    node_files: str
    """A hash of the files that the nodes get."""
    is_trusted: bool
    """Whether commands find the project without a flag."""


class ListNeeds(Task, frozen=True, kw_only=True):
    """Lists what runs with its settings need. Leaves out what it cannot find: the runs report that."""

    answer = Needs

    def run(self) -> Needs:
        named = [*_list_named(self.settings)]
        code = {*plugins.files(), *_list_modules(), *_list_client_programs()}
        data, installed, node_files = {*_list_of_projects()}, dict[str, str](), ""
        of_world = {*dict(self.settings.of_world).values()}
        data |= {Path(each) for each in named if os.path.isfile(each) or each in of_world}
        with suppress(UsageError, MachineProblem, OSError):
            add_secrets(test := make_test(self.settings))
            code |= {*_list_compose_files(test)}
            data |= {*_list_of_nodes(test)}
            installed, node_files = _hash_installed(test), _hash_node_files(test)
        code = _follow_mentions(code | {each for each in data if str(each) == self.settings.hosts})
        files, links = _expand(code | data, runs=Path(self.settings.runs))
        files |= {os.getcwd(), *_list_markers()}

        def leads_to_files(path: str) -> bool:
            return any(f"{each}/".startswith(f"{os.path.abspath(path)}/") for each in files)

        python_path = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        project = place.find_file()
        return Needs(
            files=frozenset(files),
            links=frozenset(links),
            named=frozenset(each for each in named if os.path.isabs(each) and leads_to_files(each)),
            variables=_list_variables(code) | environment.export_revisions(self.settings.system),
            secrets=frozenset(each for file in files for each in _list_secrets(file)),
            python_path=[os.path.abspath(each) for each in python_path if leads_to_files(each)],
            installed=installed,
            node_files=node_files,
            is_trusted=bool(project and place.is_trusted(project)),
        )


class AddSecrets(Task, frozen=True, kw_only=True):
    """Lets its process mask these secrets in later tasks."""

    answer = None

    secrets: frozenset[tuple[str, str]]

    def run(self) -> None:
        masking.add(self.secrets)


class CheckMachine(Task, frozen=True, kw_only=True):
    """Says why this machine would test something else than the one that has listed the needs, or answers ""."""

    answer = str

    installed: dict[str, str]
    node_files: str
    is_trusted: bool

    def run(self) -> str:
        if self.is_trusted and (project := place.find_file()):
            place.trust(project)  # reports then print the same commands
        if reason := (world := find_world(self.settings.world)).why_unavailable():
            return f"no job can run {world.where} there: {reason}"
        with suppress(UsageError, MachineProblem, OSError):  # the short run reports it
            test = make_test(self.settings)
            for name, digest in _hash_installed(test).items():
                if self.installed.get(name, digest) != digest:
                    return f"{name} differs from that of this machine, and sunder does not send it"
            if self.node_files not in ("", _hash_node_files(test)):
                return "the nodes would get other files there: the test reads a file by its absolute path"
        return ""


class ShortRun(Task, frozen=True, kw_only=True):
    """Says why the database does not answer in a short run without faults, or answers ""."""

    answer = str

    def run(self) -> str:
        try:
            return unaimed.try_short_run(self.settings, None)
        except (UsageError, MachineProblem) as problem:
            return str(problem)


# Files


def _list_named(settings: Settings) -> Iterator[str]:
    """Yields the values of settings and options that name a file or a folder."""
    own = configuration.only_by_user(settings)
    values = [*own.pop("options", {}).values(), *(each for key, each in own.items() if key != "runs")]
    return (each for each in values if isinstance(each, str) and os.path.exists(each))


def _list_of_projects() -> Iterator[Path]:
    for project in plugins.list_projects():
        yield project.path
        yield from (project.folder / name for name in project.list_sources())


def _list_markers() -> Iterator[str]:
    """Yields the folders of which sunder only asks whether they exist."""
    here = Path.cwd()
    folders = [each.folder / place.CLIENT_FOLDER for each in plugins.list_projects()]
    folders += [each / ".git" for each in (here, *here.parents)]
    return (str(each) for each in folders if each.exists())


def _list_modules() -> Iterator[Path]:
    """Yields the loaded modules and packages that are the user's own, wherever the plugins have found them."""
    tops = {Path.cwd(), *plugins.list_folders(), *(Path(each).parent for each in _list_markers())}
    for name, module in [*sys.modules.items()]:
        file = getattr(module, "__file__", None)
        if not file or name in ("__main__", "sunder") or name.startswith(("sunder.", "projects.")):
            continue
        if not _is_installed(path := Path(file)) and not tops.isdisjoint(path.parents):
            yield path
            if path.name == "__init__.py":  # it may load its other modules later
                yield from (each for each in path.parent.rglob("*") if each.suffix in (".py", ".so"))


def _list_client_programs(base: type[ClientProgram] = ClientProgram) -> Iterator[Path]:
    """Yields the files and folders that the commands of client programs name, also in a class path."""
    for client in base.__subclasses__():
        yield from _list_client_programs(client)
        folder = client.working_directory or Path.cwd()
        parts = (part for word in client.list_words() for part in (word, *re.split("[:=]", word)))
        for path in () if client.image else (folder / each.removesuffix("*") for each in parts):
            if os.path.exists(path) and not (_is_installed(path) or folder.is_relative_to(path)):
                yield path


def _list_compose_files(test: Test) -> Iterator[Path]:
    if isinstance(test.world, ContainerWorld) and (file := test.world.find_compose_file(test.database)):
        yield from (file, file.with_name(".env"))


def _list_of_nodes(test: Test) -> Iterator[Path]:
    opened = plugins.watch_nodes(test)[0] | plugins.list_opened()
    yield from (each for each in opened if each.is_file() and not _is_installed(each))
    yield from map(Path, Releases.of(test.database).release_folders)
    if program := _build_program(test):
        yield from program.trees.values()
    if not isinstance(test.world, ContainerWorld):
        return
    project = test.world.read_project(test.database)
    yield from (
        Path(each["file"])
        for each in (*project.configs.values(), *project.secrets.values())
        if "file" in each
    )
    for service in project.services.values():
        sources = filter(None, map(compose.find_source, service.get("volumes", ())))
        yield from (each for each in sources if not (compose.is_interface(each) or _is_installed(each)))
        if os.path.isdir(service.get("build", {}).get("context", "")):
            yield from _list_context(service["build"])


def _list_context(build: Mapping[str, Any]) -> Iterator[Path]:
    """Yields the files from which Compose builds an image. Files such as `prod.env` count only if the image gets them."""
    from docker.utils.build import exclude_paths

    context, copied = Path(build["context"]), compose.list_copied(build)
    ignore = context / ".dockerignore"
    lines = ignore.read_text().splitlines() if ignore.is_file() else []
    names = exclude_paths(str(context), [each.strip() for each in lines if each.strip()[:1] not in "#"])
    yield from (ignore, context / build.get("dockerfile", "Dockerfile"))
    for name in map(Path, names):
        is_copied = any(fnmatch(str(each), pattern) for each in (name, *name.parents) for pattern in copied)
        if ".git" not in name.parts and (context / name).is_file() and (is_copied or not is_env_file(name)):
            yield context / name


@cache
def _is_installed(path: Path) -> bool:
    """Whether a file belongs to the system, to Python or to sunder, so that each machine has its own."""
    own = [own_code.PACKAGE, *(own_code.TOP / each for each in own_code.list_parts())]
    return (
        str(path).startswith(SYSTEM_FOLDERS)
        or not {"site-packages", "dist-packages", "__pycache__"}.isdisjoint(path.parts)
        or any(
            path.is_relative_to(Path(each, part))
            for each in (sys.prefix, sys.base_prefix)
            for part in ("bin", "lib")
        )
        or any(map(path.is_relative_to, own))
    )


def _follow_mentions(code: Iterable[Path]) -> set[Path]:
    """Adds the files that scripts and compose files name by a relative path, because a run may open them at any time."""
    found, waiting = set[Path](), [*code]
    while waiting:
        if (file := Path(os.path.abspath(waiting.pop()))) not in found and file.exists():
            found.add(file)
            waiting += _list_mentions(file) if file.is_file() else ()
    return found


def _list_mentions(file: Path) -> Iterator[Path]:
    if file.stat().st_size > SCRIPT_BYTES_MAX or b"\0" in (content := file.read_bytes()):
        return
    text = os.fsdecode(content)
    if file.suffix == ".py":
        with suppress(SyntaxError):
            yield from plugins.follow_imports([file])
            constants = (
                each.value for each in ast.walk(ast.parse(content)) if isinstance(each, ast.Constant)
            )
            yield from _find_named(file, (each for each in constants if isinstance(each, str)))
    elif file.suffix in (".yaml", ".yml"):
        names = re.findall(r"[\w./-]+", re.sub(r"(?m)(^|\s)#.*", "", text))
        yield from filter(Path.is_file, _find_named(file, names))
    elif file.suffix in (".js", ".mjs", ".cjs", ".ts"):
        names = re.findall(r"""["']([\w./-]+)["']""", text)
        yield from _find_named(file, [*names, *(name + file.suffix for name in names)])
        for folder in (each for each in file.parents if (each / "package.json").is_file()):
            yield from (folder / "package.json", folder / "node_modules")
    elif text.startswith("#!") or file.suffix in (".rb", ".pl", ".sh"):
        names = re.findall(r"[\w.-][\w./-]*", re.sub(r"(?m)^\s*#.*", "", text))
        yield from filter(Path.is_file, _find_named(file, [*names, *(name + file.suffix for name in names)]))


def _find_named(file: Path, names: Iterable[str]) -> Iterator[Path]:
    """Yields what relative paths name, beside a file or in the working directory. A word without a slash names no folder."""
    for name in {each for each in names if not os.path.isabs(each)}:
        for path in (os.path.abspath(folder / name) for folder in (file.parent, Path.cwd())):
            is_above = file.is_relative_to(path) or Path.cwd().is_relative_to(path)
            if os.path.isfile(path) or ("/" in name and os.path.isdir(path) and not is_above):
                yield Path(path)


def _expand(paths: Iterable[Path], runs: Path) -> tuple[set[str], set[str]]:
    """Returns the `files` and the `links` for these files and folders. A link stays one only within a folder."""
    files, links, results = set[str](), set[str](), os.path.abspath(runs)
    waiting = [os.path.abspath(each) for each in paths if each.exists()]
    while waiting:
        if (path := waiting.pop()) in files or f"{path}/".startswith(f"{results}/"):
            continue
        if os.path.isfile(path) or os.path.isdir(path):  # and no socket or device
            files.add(path)
        for each in os.scandir(path) if os.path.isdir(path) else ():
            if each.is_symlink():
                links.add(each.path)
            elif each.name not in (".git", "__pycache__"):
                waiting.append(each.path)
    return files, links - files


def _list_variables(code: Iterable[Path]) -> dict[str, str]:
    """Returns the variables whose names occur in the code. The others may be secrets that the test does not need."""
    own = [
        name
        for name in os.environ
        if not any(each.match(name) for each in (OF_SESSION, OF_START, OF_MACHINE))
    ]
    found = {name for name in own if name.startswith("COMPOSE_")}
    for content in (each.read_bytes() for each in code if each.is_file()):
        if b"\0" in content:  # a compiler may join texts, and a short name would occur by chance
            found.update(name for name in own if "_" in name and os.fsencode(name) in content)
        else:
            found.update({*re.findall(r"\w+", os.fsdecode(content))}.intersection(own))
    return {name: os.environ[name] for name in found}


@cache
def _list_secrets(file: str) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    if masking.has_secrets() and os.path.isfile(file):
        with open(file, "rb") as content:
            while chunk := content.read(masking.CHUNK_BYTES) + content.readline(masking.CHUNK_BYTES):
                found += masking.list_secrets_in(chunk)
    return found


# What is not sent


def _build_program(test: Test) -> Program | None:
    if not isinstance(test.world, RealWorld):
        return None
    programs = Programs(RunningCluster(test), test.world, test.database)
    return programs.build(test.nodes[0], dict.fromkeys(test.nodes, "127.0.0.1"))


def _hash_node_files(test: Test) -> str:
    root = os.fsencode(os.environ.get(ROOT, ""))
    contents = (each.replace(root, b"") for each in plugins.watch_nodes(test)[1])
    return xxh3_64_hexdigest("".join(sorted(map(xxh3_64_hexdigest, contents))).encode())


def _hash_installed(test: Test) -> dict[str, str]:
    """Returns the `installed` of `Needs`. Leaves out images that no run has pulled yet."""
    if not isinstance(world := test.world, ContainerWorld):
        return {}
    services, client = world.read_project(test.database).services.values(), test.database.client
    images = [test.database.image, *(each.get("image", "") for each in services if "build" not in each)]
    images += [client.image] if issubclass(client, ClientProgram) else []
    found = {
        f"the image {name}": digest for name in filter(None, images) if (digest := _identify_image(name))
    }
    # Nodes in lockstep see the files of their machine.
    if world.deterministic and not world.uses_images(test.database) and (program := _build_program(test)):
        found |= dict(_hash_programs(program))
    return found


def _hash_programs(program: Program) -> Iterator[tuple[str, str]]:
    """Yields the user's files that a node's command finds in PATH, or by an absolute path."""
    command = program.command if isinstance(program.command, str) else " ".join(program.command)
    words: list[str] = re.findall(r"[\w./+-]+", command)
    for word in {*words[:1], *filter(os.path.isabs, words)} - {*program.files}:
        if OF_SUNDER.fullmatch(word):
            continue
        file = Path(word if "/" in word else shutil.which(word) or word)
        if (
            file.is_absolute()
            and os.path.isfile(file)
            and not (_is_installed(file) or compose.is_interface(file))
        ):
            yield f"the file {word}", xxh3_64_hexdigest(file.read_bytes())


def _identify_image(name: str) -> str:
    from docker.errors import ImageNotFound

    from sunder.harness.worlds.containers.engine import open_engine

    with open_engine() as client, suppress(ImageNotFound):
        return hash_image(client.images.get(name).attrs)
    return ""
