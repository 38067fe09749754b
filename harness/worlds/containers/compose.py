"""Lets Docker Compose read a compose file and build its images. `compose_run.py` starts the project."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache
from pathlib import Path
from string import Template
from typing import Any
from zlib import crc32

import msgspec

from sunder.harness.common import scratch
from sunder.harness.common.errors import NodeProblem, UsageError

Service = dict[str, Any]
"""A service in the canonical form of `docker compose config`. In its texts, `$$` stands for `$`."""

PLUGIN_FOLDERS = (
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
)
"""The folders in which `docker` looks for its plugins, besides that of the user."""

BUILT = "sunder-built"
"""The names of the images that sunder builds for a project begin with this."""

READ_S = 120
BUILD_S = 3600

NO_COMPOSE = (
    "a compose file needs Docker Compose 2 or later, which is not installed: install the package docker-compose-plugin "
    "of Docker, or docker-compose of conda-forge"
)


class Project(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a compose file. Each service has exactly one container."""

    name: str = ""
    services: dict[str, Service] = {}
    networks: dict[str, Any] = {}
    volumes: dict[str, Any] = {}
    configs: dict[str, Any] = {}
    secrets: dict[str, Any] = {}


def find_program() -> Path:
    """Returns the path of Docker Compose. Raises UsageError if it is not installed."""
    own = Path(os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")) / "cli-plugins"
    for folder in (str(own), *PLUGIN_FOLDERS, None):
        if (found := shutil.which("docker-compose", path=folder)) and (folder or _is_recent(found)):
            return Path(found)
    raise UsageError(NO_COMPOSE)


@cache
def _is_recent(program: str) -> bool:
    """Whether a program is Compose 2 or later. Only these versions can work as a plugin of `docker`."""
    return not subprocess.run(
        [program, "docker-cli-plugin-metadata"], capture_output=True, check=False
    ).returncode


def make_command(name: str, *words: str) -> list[str]:
    """Returns a command of Compose for the project with this name. It reads the project from its standard input."""
    # Variables have been replaced already, so no .env file may be read.
    usual = ("--ansi=never", "--progress=plain", "--env-file", os.devnull, "--file=-")
    return [str(find_program()), *usual, "--project-name", name, *words]


def explain_failure(printed: str) -> str:
    """Returns the last line that Compose has printed, without the name of its level."""
    lines = [line.strip() for line in printed.splitlines() if line.strip() and "level=warning" not in line]
    return lines[-1].removeprefix("Error response from daemon: ") if lines else "it printed nothing"


def read_project(path: Path, variables: Mapping[str, str] = {}) -> Project:
    """Reads a compose file. `variables` replace those of the environment.

    Raises UsageError if the file is invalid, or if Compose is not installed.
    """
    if not path.is_file():
        raise UsageError(f"there is no compose file {path}: give the path of the file")
    environment = frozenset({**os.environ, **variables}.items())
    return _read_unchanged(path, environment, path.resolve(), path.stat().st_mtime_ns)


@lru_cache(maxsize=64)
def _read_unchanged(path: Path, environment: frozenset[tuple[str, str]], *_state: object) -> Project:
    command = [find_program(), "--file", path, "config", "--format=json"]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=READ_S, env=dict(environment)
        )
    except subprocess.TimeoutExpired:
        raise UsageError(f"Docker Compose did not read {path} in time: try `docker compose config`") from None
    if done.returncode:
        raise UsageError(f"Docker Compose cannot read {path}: {explain_failure(done.stderr)}")
    project = _split_replicas(msgspec.json.decode(done.stdout, type=Project))
    if not project.services:
        raise UsageError(f"{path} has no service that starts: give a compose file, or set COMPOSE_PROFILES")
    return project


def _split_replicas(project: Project) -> Project:
    """Makes a service of each replica, such as `db-1` and `db-2`, so that each can keep its address.

    Each service also gets the names under which Compose would make it known, because a run renames the containers.
    """
    names: dict[str, list[str]] = {}
    for name, service in project.services.items():
        count = service.get("scale", service.get("deploy", {}).get("replicas", 1))
        names[name] = [name] if count == 1 else [f"{name}-{number + 1}" for number in range(count)]

    def split(name: str, service: Service) -> Iterator[tuple[str, Service]]:
        for number, own in enumerate(names[name], 1):
            one = {key: value for key, value in service.items() if key not in ("scale", "profiles")}
            if "deploy" in one:
                one["deploy"] = {**one["deploy"], "replicas": 1}
            container = one.pop("container_name", f"{project.name}-{name}-{number}")
            for key in {"networks"} & one.keys():
                one[key] = {
                    net: _add_aliases(attachment or {}, name, container)
                    for net, attachment in one[key].items()
                }
            for key in {"depends_on"} & one.keys():
                one[key] = {each: how for other, how in one[key].items() for each in names.get(other, ())}
            for key in {"links"} & one.keys():
                links = [link.partition(":") for link in one[key]]
                one[key] = [f"{each}:{alias or other}" for other, _, alias in links for each in names[other]]
            yield own, one

    services = dict(pair for each in project.services.items() for pair in split(*each))
    return msgspec.structs.replace(project, services=services)


def _add_aliases(network: dict[str, Any], *names: str) -> dict[str, Any]:
    return {**network, "aliases": [*dict.fromkeys([*names, *network.get("aliases", ())])]}


def build_images(project: Project) -> Project:
    """Builds the project's images from the current files. Returns the project with these images instead of `build`.

    The user's own tags stay as they are. Raises NodeProblem if a build fails.
    """
    repository = "-".join([BUILT, *re.findall("[a-z0-9]+", project.name)])
    tags = {
        name: f"{repository}:{_make_tag(each['build'])}"
        for name, each in project.services.items()
        if "build" in each
    }
    if not tags:
        return project
    # A service may name the image that another one builds.
    renamed = {
        project.services[name].get("image", f"{project.name}-{name}"): tag for name, tag in tags.items()
    }
    services: dict[str, Service] = {}
    for name, service in project.services.items():
        image = service.get("image", "")
        tag = tags.get(name) or renamed.get(image) or renamed.get(image.removesuffix(":latest"))
        services[name] = {**service, "image": tag, "pull_policy": "never"} if tag else service
    once = {tag: name for name, tag in tags.items()}.values()
    content = msgspec.json.encode(msgspec.structs.replace(project, services=services)).decode()
    try:
        done = subprocess.run(
            make_command(project.name, "build", *once),
            input=content,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            # An attestation has the time of the build. So each job would replace the image that another one is starting.
            env={"BUILDX_NO_DEFAULT_ATTESTATIONS": "1", **os.environ},
            text=True,
            errors="replace",
            check=False,
            timeout=BUILD_S,
        )
    except subprocess.TimeoutExpired:
        raise NodeProblem(
            f"The images were not built within {BUILD_S} s: try `docker compose build`."
        ) from None
    if done.returncode:
        reason = explain_failure(done.stdout)
        raise NodeProblem(f"An image could not be built ({reason}): `docker compose build` shows why.")
    built = {name: {key: v for key, v in each.items() if key != "build"} for name, each in services.items()}
    return msgspec.structs.replace(project, services=built)


def _make_tag(build: Mapping[str, Any]) -> str:
    """If the context is a temporary copy, the tag names it, so that the image can be removed after it (reap.py)."""
    return f"{crc32(json.dumps(build).encode()):08x}{scratch.find_name(build.get('context', ''))}"


def list_copied(build: Mapping[str, Any]) -> list[str]:
    """Returns the paths and patterns that the Dockerfile of a `build` copies from its context. "." is all of it."""
    steps = re.findall(r"(?im)^\s*(?:COPY|ADD)\s(?!.*--from=)(.*)", _read_dockerfile(build))
    sources = (word for step in steps for word in re.findall(r'[^\s"\[\],]+', step)[:-1])
    paths = (os.path.normpath(f"/{each}").lstrip("/") for each in sources if not each.startswith("--"))
    return [each or "." for each in paths]


def find_base(build: Mapping[str, Any]) -> str:
    """Returns the name of the image on which a `build` ends up, or "" if its Dockerfile names none."""
    text = _read_dockerfile(build)
    defaults = dict(reversed(re.findall(r"(?im)^\s*ARG\s+(\w+)=[\"']?([^\s\"']*)", text)))
    variables = defaults | {name: value for name, value in build.get("args", {}).items() if value}
    bases, base = dict[str, str](), ""
    for parent, stage in re.findall(r"(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)(?:\s+AS\s+(\S+))?", text):
        name = Template(parent).safe_substitute(variables)
        base = bases[stage] = bases.get(name, name)
    return bases.get(build["target"], base) if build.get("target") else base


def _read_dockerfile(build: Mapping[str, Any]) -> str:
    """Returns the Dockerfile with one step on each line, or "" if the context is remote."""
    file = Path(build["context"], build.get("dockerfile", "Dockerfile"))
    text = build.get("dockerfile_inline") or (
        file.read_text("utf-8-sig", "replace") if file.is_file() else ""
    )
    return re.sub(r"\\\s*\n", " ", text)


def unescape(value: Any) -> Any:
    """Replaces `$$` with `$` in all texts of a service, or of a part of it."""
    match value:
        case str():
            return value.replace("$$", "$")
        case list():
            return [*map(unescape, value)]  # pyright: ignore[reportUnknownArgumentType]
        case dict():
            return {name: unescape(each) for name, each in value.items()}  # pyright: ignore[reportUnknownVariableType]
        case _:
            return value


def find_source(volume: dict[str, Any]) -> Path | None:
    """Returns the file or directory of this machine that a service mounts. Returns None for other kinds of volumes."""
    return Path(volume["source"].replace("$$", "$")) if volume["type"] == "bind" else None


def is_interface(source: Path) -> bool:
    """Whether a path leads to the kernel or to running services of this machine, and not to files that can be copied."""
    services = source.is_relative_to("/run") and not source.is_relative_to("/run/media")
    if source.is_socket() or (services and any(each.is_socket() for each in source.glob("*"))):
        return True
    return f"{source}/".startswith(("/dev/", "/proc/", "/sys/")) and Path("/dev/shm") not in source.parents
