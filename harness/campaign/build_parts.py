"""Lists the parts of a build, each with the hash of its bytes: the test's code, and the files or images of the nodes."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec
from xxhash import xxh3_64, xxh3_64_hexdigest

from sunder.harness.common import masking, secret_hashes
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.secret_names import is_settings_file
from sunder.harness.config import plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.own_files import watch_opens
from sunder.harness.config.settings import Settings
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.database import Database
from sunder.harness.results import environment
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.identity import hash_image
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.nodes.programs import Programs
from sunder.harness.worlds.nodes.world import RealWorld
from sunder.history.op import OWN_SYSTEMS

CHUNK_BYTES = 1 << 20

ON_NODES, IMAGE_OF = " on the nodes", "the image of "
"""The end of the name of a file or folder, and the beginning of the name of an image."""

BASE_OF = "the base image of "
"""The beginning of the name of the local image on which Compose builds another one."""


class Part(msgspec.Struct, frozen=True):
    """A file, a folder or an image that runs in a test."""

    digest: str
    """Empty for an image that the first job will pull."""
    files: tuple[Path, ...] = ()
    """The files of this machine that it consists of."""
    tagged_ns: int = 0
    """When an image got its name on this machine."""
    build: Mapping[str, Any] = {}
    """How Compose builds an image."""


def list_test_parts() -> dict[str, Part]:
    """Returns the code of the test, by name."""
    files = plugins.list_files_by_label()
    found = {name: Part(digest, (*files[name],)) for name, digest in plugins.hash_plugins().items()}
    return found | {os.path.relpath(each): read_part(each) for each in plugins.list_test_files()}


def list_node_parts(configurations: Iterable[Settings]) -> dict[str, Part]:
    """Returns what the nodes run, by name. Leaves out what cannot be found now: the jobs report that."""
    found: dict[str, Part] = {}
    for each in {(s.system, s.world, s.options, s.compose): s for s in configurations}.values():
        if each.system in OWN_SYSTEMS:
            found["sunder"] = Part(environment.build().source)
            continue
        with suppress(UsageError, MachineProblem, OSError):
            for name, part in _list_of_nodes(each):
                found.setdefault(name, part)
    return found


def list_other_files(configurations: Iterable[Settings]) -> set[Path]:
    """Returns the client programs, the files of the workloads, and those that only some nodes get."""
    found = {file for files in plugins.list_files_by_label().values() for file in files}
    for each in {(s.system, s.world, s.options, s.workload): s for s in configurations}.values():
        with suppress(UsageError, OSError):
            opened, sent = plugins.watch_nodes(make_test(each))
            found |= {file for file in opened - found if file.is_file() and file.read_bytes() in sent}
    return found


def read_part(path: Path) -> Part:
    """Hashes a file, or all files in a folder."""
    listed = sorted(path.rglob("*")) if path.is_dir() else [path]
    files = tuple(each for each in listed if each.is_file() and "__pycache__" not in each.parts)
    digest, is_blanked = xxh3_64(), False
    for file in files:
        with suppress(OSError), file.open("rb") as content:
            chunk = content.read(CHUNK_BYTES)
            blanked = secret_hashes.blank(file, chunk) if file == path or is_settings_file(file) else chunk
            digest.update(blanked)
            is_blanked |= blanked != chunk
            while chunk := content.read(CHUNK_BYTES):
                digest.update(chunk)
    return Part(secret_hashes.mark(digest.hexdigest(), is_blanked=is_blanked), files)


def _read_node_file(path: str, content: bytes, copied: Iterable[Path]) -> Part:
    """A database may give the content of a file, and not its path. If it has made the file, that may have secret options."""
    for file in sorted(copied):
        if file.stat().st_size == len(content) and file.read_bytes() == content:
            return read_part(file)
    blanked = secret_hashes.blank(path, masking.mask_file(content))
    return Part(secret_hashes.mark(xxh3_64_hexdigest(blanked), is_blanked=blanked != content))


def _list_of_nodes(settings: Settings) -> Iterator[tuple[str, Part]]:
    test = make_test(settings)
    if isinstance(world := test.world, ContainerWorld) and world.uses_images(test.database):
        yield from _list_images(world, test.database)
    if isinstance(world, RealWorld):
        addresses, opened = dict.fromkeys(test.nodes, "127.0.0.1"), set[Path]()
        with watch_opens(opened):
            program = Programs(RunningCluster(test), world, test.database).build(test.nodes[0], addresses)
        for path, content in program.files.items():
            yield path + ON_NODES, _read_node_file(path, content, filter(Path.is_file, opened))
        yield from ((path + ON_NODES, read_part(tree)) for path, tree in program.trees.items())


def _list_images(world: ContainerWorld, database: Database) -> Iterator[tuple[str, Part]]:
    from docker.errors import APIError, ImageNotFound

    from sunder.harness.worlds.containers.engine import open_engine

    project = world.read_project(database)
    services = compose.build_images(project).services
    builds = {
        services[name]["image"]: each["build"] for name, each in project.services.items() if "build" in each
    }
    images = {name: each.get("image") for name, each in services.items()} | {database.name: database.image}
    with open_engine() as client:
        for name, image in images.items():
            try:
                if image:
                    found = client.api.inspect_image(image)
                    yield IMAGE_OF + name, _describe_image(found, builds.get(image, {}))
            except ImageNotFound:
                yield IMAGE_OF + name, Part("")
        for name, image in images.items():
            with suppress(APIError):  # BuildKit does not show the images that it has pulled
                if image in builds and (base := compose.find_base(compose.unescape(builds[image]))):
                    yield BASE_OF + name, _describe_image(client.api.inspect_image(base), {})
    for name, service in services.items():
        for volume in service.get("volumes", ()):
            source = compose.find_source(volume) if volume.get("read_only") else None
            if source and not compose.is_interface(source):
                yield f"{volume['target']} of {name}", read_part(source)


def _describe_image(image: Mapping[str, Any], build: Mapping[str, Any]) -> Part:
    from sunder.harness.worlds.containers.image import IMAGE, VERSION_LABEL

    # Each runner builds sunder's own image anew. Images that are built on it inherit its label.
    is_own = any(each.startswith(f"{IMAGE}:") for each in image.get("RepoTags") or ())
    version = is_own and dict[str, str](image["Config"].get("Labels") or {}).get(VERSION_LABEL)
    tagged = image.get("Metadata", {}).get("LastTagTime")
    tagged_ns = int(datetime.fromisoformat(tagged).timestamp() * 1e9) if tagged else 0
    return Part(version or hash_image(image), tagged_ns=tagged_ns, build=compose.unescape(build))
