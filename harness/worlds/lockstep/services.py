"""Reads from an image and a compose file how a node starts."""

from collections.abc import Iterator
from pathlib import Path
from signal import Signals
from typing import Any

from sunder.harness.common.errors import UsageError
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project, Service
from sunder.harness.worlds.containers.lifecycle import read_health_check
from sunder.harness.worlds.lockstep import roots
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.lockstep.layers import Layers
from sunder.harness.worlds.nodes.programs import PATH
from sunder.lockstep import Command, Mount

UNMODELLED = (
    "devices",
    "network_mode",
    "pid",
    "ipc",
    "volumes_from",
    "extra_hosts",
    "post_start",
    "pre_stop",
    "gpus",
)
"""The settings of a service that would change what its programs see. Limits, ports and rights do not."""


def plan_project(layers: Layers, project: Project) -> dict[str, Blueprint]:
    """Builds the images of a compose project, and returns a node for each service."""
    for name, service in project.services.items():
        for setting in filter(service.get, UNMODELLED):
            raise UsageError(
                f"lockstep cannot model `{setting}` of the service {name}: remove it, or use --world docker"
            )
    project = compose.build_images(project)
    return {
        name: plan_service(layers, compose.unescape(each), project) for name, each in project.services.items()
    }


def plan_service(layers: Layers, service: Service, project: Project) -> Blueprint:
    """Returns the node of a service. It needs only an `image`."""
    layer = roots.unpack_image(layers, service["image"])
    image = layer.config
    networks: list[dict[str, Any]] = [each for each in service.get("networks", {}).values() if each]
    has_entrypoint = service.get("entrypoint") is not None
    entrypoint = service["entrypoint"] if has_entrypoint else image.get("Entrypoint") or ()
    words = service.get("command") or (() if has_entrypoint else image.get("Cmd")) or ()
    user, group, home = _find_user(Path(layer.folder), service.get("user") or image.get("User") or "0")
    environment = {"PATH": PATH, "HOME": home} | dict(
        each.partition("=")[::2] for each in image.get("Env") or ()
    )
    environment |= {
        name: value for name, value in service.get("environment", {}).items() if value is not None
    }
    health: dict[str, list[str]] = image.get("Healthcheck") or {}
    test: list[str] = service.get("healthcheck", {}).get("test") or health.get("Test") or ["NONE"]
    test = [] if service.get("healthcheck", {}).get("disable") else test
    volumes: dict[str, str] = dict.fromkeys(image.get("Volumes") or (), "volume")
    volumes |= {each["target"]: each["type"] for each in service.get("volumes", ())}
    volumes |= {each.partition(":")[0]: "tmpfs" for each in service.get("tmpfs", ())}
    folder = service.get("working_dir") or image.get("WorkingDir") or "/"
    return Blueprint(
        mounts=(
            Mount("/", (layer.folder,)),
            *sorted(_list_mounts(service, project), key=lambda each: each.target),
        ),
        files=dict(_list_texts(service, project)),
        command=Command(
            words=(*entrypoint, *words), environment=environment, folder=folder, user=user, group=group
        ),
        entrypoint=(*entrypoint,),
        software=layer.software,
        address=next((each["ipv4_address"] for each in networks if each.get("ipv4_address")), ""),
        hostname=service.get("hostname", ""),
        aliases=tuple(alias for each in networks for alias in each.get("aliases", ())),
        conditions={name: how["condition"] for name, how in service.get("depends_on", {}).items()},
        health_check=read_health_check(test),
        temporary=("/dev/shm", *(path for path, how in volumes.items() if how == "tmpfs")),
        volumes=tuple(path for path, how in volumes.items() if how != "tmpfs"),
        restart=_read_restart(service),
        stop_signal=_read_signal(service.get("stop_signal") or image.get("StopSignal") or "TERM"),
    )


def _read_signal(text: str) -> str:
    """
    >>> _read_signal("SIGINT"), _read_signal("quit"), _read_signal("10")
    ('INT', 'QUIT', 'USR1')
    """
    for each in Signals:
        if text.upper() in (each.name, each.name[3:], str(each.value)):
            return each.name[3:]
    raise UsageError(f"lockstep cannot send the stop signal {text}: set `stop_signal`, or use --world docker")


def _read_restart(service: Service) -> str:
    """
    >>> _read_restart({"deploy": {"restart_policy": {"condition": "on-failure", "max_attempts": 3}}}), _read_restart({})
    ('on-failure:3', 'no')
    """
    if not (policy := service.get("deploy", {}).get("restart_policy")):
        return service.get("restart") or "no"
    condition = policy.get("condition", "any")
    return {"none": "no", "on-failure": f"on-failure:{policy.get('max_attempts', 0)}"}.get(
        condition, "always"
    )


def _list_mounts(service: Service, project: Project) -> Iterator[Mount]:
    """Yields a mount for each bind and each shared volume. Other volumes need none, because a node keeps all its files."""
    volumes = [each for other in project.services.values() for each in other.get("volumes", ())]
    for volume in service.get("volumes", ()):
        name, target = volume.get("source", ""), volume["target"]
        if volume["type"] == "bind":
            if compose.is_interface(source := Path(name)):
                raise UsageError(f"nodes in lockstep cannot reach {name} of this machine: use --world docker")
            yield Mount(target, (str(source.resolve()),) if source.exists() else (), name)
        elif name and sum(each.get("source") == name for each in volumes) > 1:
            yield Mount(target, (), name)


def _list_texts(service: Service, project: Project) -> Iterator[tuple[str, bytes]]:
    """Yields the path and the content of each config and secret."""
    for kind, folder in (("configs", "/"), ("secrets", "/run/secrets")):
        for used in service.get(kind, ()):
            definition = compose.unescape(getattr(project, kind)[used["source"]])
            if not ("file" in definition or "content" in definition):
                raise UsageError(
                    f"lockstep needs a `file` or a `content` for {used['source']}: add one, or use --world docker"
                )
            content = (
                Path(definition["file"]).read_bytes()
                if "file" in definition
                else definition["content"].encode()
            )
            yield str(Path(folder, used.get("target") or used["source"])), content


def _find_user(root: Path, named: str) -> tuple[int, int, str]:
    """Returns the user, the group and the home folder for a text such as `postgres` or `1000:1000`."""

    def look_up(file: str, name: str, otherwise: str) -> list[str]:
        path = root / "etc" / file
        rows = [each.split(":") for each in path.read_text().splitlines()] if path.is_file() else []
        row = next((each for each in rows if len(each) > 2 and name in (each[0], each[2])), None)
        if row is None and not name.isdecimal():
            raise UsageError(f"the image has no {name} in /etc/{file}: correct its user")
        return row or otherwise.split(":")

    user, _, group = named.partition(":")
    _, _, uid, gid, _, home, *_ = look_up("passwd", user, f"::{user}:0::/")
    return int(uid), int(look_up("group", group, f"::{group}")[2] if group else gid), home
