"""Finds the images that the emulated machine needs for a database in its own containers."""

from __future__ import annotations

import re
from pathlib import Path

import docker.errors
from msgspec.structs import replace

from sunder.harness.worlds.containers.compose import Project, Service, is_interface
from sunder.harness.worlds.containers.engine import DockerProblem, Engine, open_engine
from sunder.harness.worlds.containers.foreign import build_service_image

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
    images: dict[str, str] = {}
    places: dict[Path, str] = {}
    services: dict[str, Service] = {}

    def move_path(service: Service, path: str) -> str:
        source = Path(path)
        if not source.exists():
            return path
        if not is_interface(source):
            return places.setdefault(source, f"{FOLDER}/{len(places)}")
        if not f"{path}/".startswith(OWN):
            raise DockerProblem(
                f"{service.name} mounts {path}, but the emulated machine has no such path: use --world docker."
            )
        return path

    with open_engine() as client:
        # Build first, because a service may name an image that another service builds.
        for service in sorted(project.services.values(), key=lambda each: not each.build):
            name = _name(service, project)
            if name not in images:
                images[name] = (
                    build_service_image(client, service) if service.build else _id(client, service.image)
                )
    for key, service in project.services.items():
        volumes = [each.partition(":") for each in service.volumes]
        services[key] = replace(
            service,
            image=_name(service, project),
            build={},
            volumes=tuple(
                f"{move_path(service, source) if source[0] == '/' and colon else source}{colon}{target}"
                for source, colon, target in volumes
            ),
            copies={
                target: Path(move_path(service, str(source))) for target, source in service.copies.items()
            },
        )
    return Project(services=services), images, {place: path for path, place in places.items()}


def _name(service: Service, project: Project) -> str:
    """Returns the name that a service's image has in the machine. Services that use the same image get the same name.

    Turns the digest in a name such as `redis@sha256:1234` into a tag, because `docker tag` does not accept digests.
    """
    if service.image:
        return re.sub(r"(:[\w.-]+)?@sha256:", ":", service.image)
    first = next(each for each in project.services.values() if each.build == service.build and not each.image)
    return f"built:{first.name}"


def _id(client: Engine, image: str) -> str:
    try:
        return client.images.get(image).id
    except docker.errors.ImageNotFound:
        raise DockerProblem(f"There is no local image {image}: run `docker pull {image}`.") from None
