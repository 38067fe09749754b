"""Reads compose files. sunder creates the containers with the Docker SDK, so the plugin `docker compose` is optional.

If the plugin is installed, it first resolves variables and references in the file, so that all features of compose
files work.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, cast

import msgspec

from sunder.harness.common.errors import UsageError, duration_seconds
from sunder.harness.common.yaml_text import read_yaml

DEFAULT = "default"
"""The network of a service that lists no networks."""

SAME = (
    "hostname",
    "user",
    "working_dir",
    "stop_signal",
    "domainname",
    "tty",
    "stdin_open",
    "cap_add",
    "cap_drop",
    "privileged",
    "security_opt",
    "shm_size",
    "mem_limit",
    "init",
    "read_only",
    "dns",
)
"""Keys of a service that are passed unchanged to `containers.create` of the Docker SDK."""

IGNORED = frozenset(
    {
        "container_name",
        "ports",
        "expose",
        "restart",
        "labels",
        "logging",
        "pull_policy",
        "deploy",
        "profiles",
        "links",
        "platform",
        "mem_reservation",
        "mem_swappiness",
        "memswap_limit",
        "cpus",
        "stop_grace_period",
    }
)
"""The keys of a service that sunder ignores. Only the number of replicas in `deploy` is used.

The `ports` are not published, so several runs on one machine can use the same file.
"""


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """Describes one container to create."""

    name: str
    image: str = ""
    build: dict[str, Any] = {}
    """The arguments for building the image. Empty if the image need not be built."""
    options: dict[str, Any] = {}
    """Arguments for `containers.create` of the Docker SDK."""
    files: dict[str, bytes] = {}
    """The files to write into the container before it starts, by their paths."""
    networks: dict[str, dict[str, Any]] = msgspec.field(default_factory=lambda: {DEFAULT: {}})
    """The networks of this service by name, each with `aliases` and `ipv4_address`."""
    volumes: tuple[str, ...] = ()
    """The volumes, each as `NAME:PATH`, `/DIRECTORY:PATH` or `PATH`."""
    copies: dict[str, Path] = {}
    """The files and directories of this machine to copy into the container, by their paths there."""
    after: dict[str, str] = {}
    """The services that must start first, each with the condition to wait for."""


class Project(msgspec.Struct, frozen=True, kw_only=True):
    services: dict[str, Service] = {}

    @property
    def nodes(self) -> tuple[str, ...]:
        """The database's nodes: the largest group of services with the same image."""
        images = Counter(each.image or json.dumps(each.build) for each in self.services.values())
        [(most, _)] = images.most_common(1)
        return tuple(
            name for name, each in self.services.items() if (each.image or json.dumps(each.build)) == most
        )


def read_project(path: Path) -> Project:
    """Reads a compose file. Raises UsageError if the file is invalid or uses an unsupported feature."""
    return _read_unchanged(path, path.stat().st_mtime_ns if path.is_file() else 0)


@lru_cache(maxsize=4)
def _read_unchanged(path: Path, _changed_ns: int) -> Project:
    content = _resolve_file(path) or _interpolate_variables(read_yaml(path), _variables(path.parent), path)
    services = {name: _mapping(each) for name, each in _mapping(content.get("services")).items()}
    groups = {name: _replicas(path, _service(path, name, each), each) for name, each in services.items()}
    if not any(groups.values()):
        raise UsageError(f"{path} has no services: give a compose file")
    return Project(
        services={
            each.name: msgspec.structs.replace(
                each,
                after={one.name: how for name, how in each.after.items() for one in groups.get(name, ())},
            )
            for group in groups.values()
            for each in group
        }
    )


def _replicas(path: Path, service: Service, written: Mapping[str, Any]) -> list[Service]:
    """Returns one service for each replica. Other services reach all replicas under the service's name in the file."""
    count = str(_mapping(written.get("deploy")).get("replicas", 1))
    if not count.isdecimal():
        raise UsageError(f"{path}: `replicas` of the service {service.name} must be a number, not {count}")
    if int(count) == 1:
        return [service]
    networks = {
        network: {**given, "aliases": [service.name, *(given.get("aliases") or ())]}
        for network, given in service.networks.items()
    }
    return [
        msgspec.structs.replace(service, name=f"{service.name}-{number + 1}", networks=networks)
        for number in range(int(count))
    ]


def _resolve_file(path: Path) -> dict[str, Any]:
    """Returns the content of the file after `docker compose` has resolved it. Returns an empty dict if this plugin is not
    installed.
    """
    command = ["docker", "compose", "-f", str(path), "config", "--format", "json"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    except (OSError, subprocess.TimeoutExpired):
        return {}
    return json.loads(done.stdout) if done.returncode == 0 and done.stdout.startswith("{") else {}


def chosen_variables(path: Path) -> dict[str, str]:
    """Returns the variables of the user's environment that the file uses, such as the version of an image.

    Leaves out those that may contain a secret.
    """
    try:
        found = _VARIABLE.findall(path.read_text())
    except (OSError, UnicodeDecodeError):
        return {}
    names = sorted({plain or braced for plain, braced, *_ in found} & os.environ.keys())
    chosen = {name: os.environ[name] for name in names if not _SECRET.search(name)}
    return {name: value for name, value in chosen.items() if not _LOGIN.search(value)}


def _variables(folder: Path) -> dict[str, str]:
    """Returns the variables of the file .env and of the environment. The environment takes precedence."""
    file = folder / ".env"
    return {**(_of_file(file) if file.is_file() else {}), **os.environ}


def _of_file(file: Path) -> dict[str, str]:
    """Reads a file with one variable on each line."""
    lines = (line.strip().removeprefix("export ") for line in file.read_text().splitlines())
    pairs = _pairs(line for line in lines if line and line[0] != "#")
    return {name: _unquote_value(value) for name, value in pairs.items()}


def _unquote_value(text: str) -> str:
    """Removes quotes and comments, as shells do.

    >>> _unquote_value('"a # b" # c'), _unquote_value("a#b # c")
    ('a # b', 'a#b')
    """
    quoted = re.match(r"""\s*(["'])(.*?)\1""", text)
    return quoted[2] if quoted else re.sub(r"(^|\s)#.*", "", text).strip()


_VARIABLE = re.compile(r"\$(?:\$|(\w+)|\{(\w+)(?:(:?[-?+])([^}]*))?\})")


_SECRET = re.compile("PASS|PWD|SECRET|TOKEN|KEY|CREDENTIAL|AUTH|PRIVATE", re.IGNORECASE)
_LOGIN = re.compile(r"://[^/\s]*@")
"""Finds a user name or password in an address, such as `postgres://me:secret@db`."""


def _interpolate_variables(value: Any, variables: Mapping[str, str], path: Path) -> Any:
    """Replaces `$NAME`, `${NAME}` and `${NAME:-default}`."""

    def replace_variable(found: re.Match[str]) -> str:
        name, how, other = found[1] or found[2], found[3] or "", found[4] or ""
        if name is None:
            return "$"
        given = variables.get(name)
        missing = not given if how.startswith(":") else given is None
        if how.endswith("+"):
            return "" if missing else other
        if missing and how.endswith("?"):
            raise UsageError(f"{path} needs the environment variable {name}: {other or 'set it'}")
        return other if missing else given or ""

    match value:
        case str():
            return _VARIABLE.sub(replace_variable, value)
        case dict():
            items = cast("dict[str, Any]", value).items()
            return {key: _interpolate_variables(each, variables, path) for key, each in items}
        case list():
            return [_interpolate_variables(each, variables, path) for each in cast("list[Any]", value)]
        case _:
            return value


def _service(path: Path, name: str, written: dict[str, Any]) -> Service:
    given = {key: value for key, value in written.items() if value is not None}
    options: dict[str, Any] = {key: given.pop(key) for key in SAME if key in given}
    for key in ("command", "entrypoint"):
        if (words := given.pop(key, None)) is not None:
            options[key] = shlex.split(words) if isinstance(words, str) else [str(word) for word in words]
    environment: dict[str, str] = {}
    for file in _as_list(given.pop("env_file", None)):
        named = path.parent / str(_mapping(file)["path"] if isinstance(file, dict) else file)
        if not named.is_file():
            raise UsageError(f"{path}: there is no {named}, which the service {name} needs")
        environment |= _of_file(named)
    environment |= _pairs(given.pop("environment", None))
    if extra := given.pop("extra_hosts", None):
        options["extra_hosts"] = _pairs(extra, ":")
    if sysctls := given.pop("sysctls", None):
        options["sysctls"] = _pairs(sysctls)
    if tmpfs := _as_list(given.pop("tmpfs", None)):
        options["tmpfs"] = {place: rest for place, _, rest in (str(each).partition(":") for each in tmpfs)}
    if limits := given.pop("ulimits", None):
        options["ulimits"] = [_limit(key, each) for key, each in _mapping(limits).items()]
    if check := given.pop("healthcheck", None):
        options["healthcheck"] = _health(check)
    volumes = [_volume(path, each) for each in _as_list(given.pop("volumes", None))]
    copied = [each for each in volumes if _is_copied(each)]
    build = given.pop("build", "")
    after = _mapping(given.pop("depends_on", None))
    service = Service(
        name=name,
        image=given.pop("image", ""),
        build=_build(path, {"context": build} if isinstance(build, str) and build else _mapping(build)),
        options={**options, "environment": environment},
        networks={key: _mapping(each) for key, each in _mapping(given.pop("networks", [DEFAULT])).items()},
        volumes=tuple(each for each in volumes if each not in copied),
        copies={each.split(":")[1]: Path(each.split(":")[0]) for each in copied},
        after={key: _mapping(each).get("condition", "service_started") for key, each in after.items()},
    )
    strange = sorted(key for key in given if key not in IGNORED and not key.startswith("x-"))
    if strange:
        raise UsageError(
            f"{path}: the service {name} uses `{strange[0]}`, which sunder does not support: start the project yourself "
            "(docker compose up -d) and name its containers with --containers"
        )
    if not service.image and not service.build:
        raise UsageError(f"{path}: the service {name} has no image")
    return service


def _build(path: Path, given: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the arguments for `images.build` of the Docker SDK."""
    if not given:
        return {}
    return {
        "path": str(path.parent / given.get("context", ".")),
        "dockerfile": given.get("dockerfile", "Dockerfile"),
        "buildargs": _pairs(given.get("args")),
        "target": given.get("target", ""),
    }


def _volume(path: Path, given: Any) -> str:
    if isinstance(given, dict):
        long = cast("dict[str, Any]", given)
        mode = ":ro" if long.get("read_only") else ""
        given = f"{long['source']}:{long['target']}{mode}" if "source" in long else long["target"]
    source, colon, rest = str(given).partition(":")
    if colon and source[0] in "./~":
        source = str((path.parent / Path(source).expanduser()).resolve())
    return f"{source}{colon}{rest}"


def _is_copied(volume: str) -> bool:
    """Whether a service could change files of this machine through the volume. If so, the service gets copies of the
    files.
    """
    source, *rest = volume.split(":")
    return (
        source[0] == "/" and bool(rest) and "ro" not in rest[-1].split(",") and not is_interface(Path(source))
    )


def is_interface(source: Path) -> bool:
    """Whether a path leads to the kernel or to running services of this machine, and not to files that can be copied."""
    services = source.is_relative_to("/run") and not source.is_relative_to("/run/media")
    if source.is_socket() or (services and any(each.is_socket() for each in source.glob("*"))):
        return True
    return f"{source}/".startswith(("/dev/", "/proc/", "/sys/")) and Path("/dev/shm") not in source.parents


def _limit(name: str, given: Any) -> dict[str, Any]:
    both = _mapping(given) if isinstance(given, dict) else {"soft": given, "hard": given}
    return {"Name": name, "Soft": int(both["soft"]), "Hard": int(both["hard"])}


def _health(given: Mapping[str, Any]) -> dict[str, Any]:
    test = given.get("test", ["NONE"] if given.get("disable") else [])
    durations = ("interval", "timeout", "start_period")
    times = {key: int(duration_seconds(given[key]) * 1e9) for key in durations if key in given}
    return {"test": test, **times, **({"retries": int(given["retries"])} if "retries" in given else {})}


def _as_list(given: Any) -> list[Any]:
    return [] if given is None else cast("list[Any]", given) if isinstance(given, list) else [given]


def _mapping(given: Any) -> dict[str, Any]:
    """Returns a mapping as a new dict. If the compose file has a list instead, the items become keys without values."""
    return dict.fromkeys(cast("list[str]", given)) if isinstance(given, list) else dict(given or {})


def _pairs(given: Mapping[str, Any] | Iterable[str] | None, separator: str = "=") -> dict[str, str]:
    """Reads `[NAME=VALUE]` or `{NAME: VALUE}`. If a name has no value, the value comes from the environment."""
    if isinstance(given, Mapping):
        pairs = [(name, value) for name, value in cast("Mapping[str, Any]", given).items()]
    else:
        split = [line.partition(separator) for line in given or ()]
        pairs = [(name, value if equals else None) for name, equals, value in split]
    return {
        name.strip(): os.environ.get(name, "") if value is None else _text(value) for name, value in pairs
    }


def _text(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
