"""Finds the images that the emulated machine needs for a database in its own containers."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import docker.errors
from msgspec.structs import replace

from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project, Service
from sunder.harness.worlds.containers.engine import DockerProblem, Engine, open_engine

FOLDER = "/opt/sunder/files"
"""The folder in the machine with copies of the files and folders that services mount."""

OWN = ("/dev/", "/proc/", "/sys/", "/run/docker.sock/", "/var/run/docker.sock/")
"""Interfaces that also exist in the emulated machine."""


def find_images(project: Project) -> tuple[Project, dict[str, str], dict[str, Path]]:
    """Finds everything that the machine needs for a compose project. Builds images if necessary.

    Returns a copy of the project that uses the machine's image names and paths. Also returns two dicts: from the names
    of images to their IDs, and from paths in the machine to local files and folders. Raises DockerProblem if something
    is missing.
    """
    built = [name for name, each in project.services.items() if "build" in each]
    project = compose.build_images(project)
    # The tags of built images depend on the path of the project, but the machine must not.
    names = {each["image"]: _name(each["image"]) for each in project.services.values()}
    names |= {project.services[name]["image"]: f"built:{name}" for name in reversed(built)}
    places: dict[Path, str] = {}

    def move(user: str, path: str) -> str:
        source = Path(path.replace("$$", "$"))
        if not source.exists():
            return path
        if not compose.is_interface(source):
            return places.setdefault(source, f"{FOLDER}/{len(places)}")
        if not f"{path}/".startswith(OWN):
            raise DockerProblem(
                f"{user} mounts {path}, but the emulated machine has no such path: use --world docker."
            )
        return path

    def move_service(name: str, service: Service) -> Service:
        volumes = [
            {**each, "source": move(name, each["source"])} if each["type"] == "bind" else each
            for each in service.get("volumes", ())
        ]
        return {**service, "image": names[service["image"]], "pull_policy": "never", "volumes": volumes}

    def move_files(listed: dict[str, Any]) -> dict[str, Any]:
        return {
            name: {**each, "file": move(name, each["file"])} if "file" in each else each
            for name, each in listed.items()
        }

    with open_engine() as client:
        images = {name: _id(client, image) for image, name in names.items()}
    moved = replace(
        project,
        name="",
        services={name: move_service(name, each) for name, each in project.services.items()},
        configs=move_files(project.configs),
        secrets=move_files(project.secrets),
    )
    return moved, images, {place: path for path, place in places.items()}


def _name(image: str) -> str:
    """Returns the name that an image has in the machine.

    Turns the digest in a name such as `redis@sha256:1234` into a tag, because `docker tag` does not accept digests.
    """
    return re.sub(r"(:[\w.-]+)?@sha256:", ":", image)


def _id(client: Engine, image: str) -> str:
    try:
        return client.images.get(image).id
    except docker.errors.ImageNotFound:
        raise DockerProblem(f"There is no local image {image}: run `docker pull {image}`.") from None
