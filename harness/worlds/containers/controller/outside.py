"""Starts the controller in a container with the engine's own network, and waits for its answer."""

import os
import shutil
import socket
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from importlib import import_module, metadata
from pathlib import Path
from typing import IO, Any

import docker.errors
import docker.types
import msgspec

from sunder.harness.common import masking, own_code, own_processes, scratch
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import plugins
from sunder.harness.core.spec.parts import Releases
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import Diagnosis
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.containers import compose, image
from sunder.harness.worlds.containers.controller import messages
from sunder.harness.worlds.containers.engine import (
    BUILD_S,
    STANDARD_OUTPUT,
    DockerProblem,
    Engine,
    labels,
    new_run,
    open_engine,
    read_frames,
    take_socket,
)
from sunder.harness.worlds.containers.inner_socket import find_inner_socket, mount_socket
from sunder.harness.worlds.containers.reap import reap_containers
from sunder.harness.worlds.nodes.dependencies import RECORDING, requirements
from sunder.harness.worlds.nodes.program import SITE
from sunder.harness.worlds.packed_test import Answer, pack, read_answer

PROGRAM = "sunder.harness.worlds.containers.controller.inside"


SYSTEM = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr", "/var/run")
"""The folders in which the container needs its own files."""

OF_THIS_MACHINE = (
    "PATH",
    "HOME",
    "TMPDIR",
    "LANG",
    "LC_",
    "PYTHON",
    "DOCKER_",
    "LD_",
    "SSL_",
    "SUNDER_VARIANT",
)
"""Environment variables that begin like this would be wrong in the container."""

START = t'for each in "${{@:2}}"; do [ -e "$each" -o -L "$each" ] || {{ echo "$each"; exit 1; }}; done; python3 -P -m {PROGRAM} "$1"; exit'
"""The container's script. An engine in a virtual machine may mount an empty folder of its own instead of the user's, so
the script first looks for a file in each folder. Bash stays process 1, because that process ignores signals."""


def record(test: Test, folder: Path | None, progress: Callable[[Progress], None] | None) -> Recorded:
    """Does what `World.record` does. Raises UsageError or NodeProblem."""
    job = messages.Record(
        nodes=_describe_nodes(test), folder=None if folder is None else str(folder.resolve())
    )

    shared = [*_list_files(test, job.nodes.project), *([folder] if folder else [])]
    recorded = _ask(job, progress or (lambda _: None), test.database.name, shared).recorded
    assert recorded is not None
    return recorded


def diagnose() -> Diagnosis:
    """Finds out which faults work, and whether the engine sees the current folder. Raises NodeProblem."""
    found = _ask(messages.Diagnose(), lambda _: None, "", [Path.cwd()]).diagnosis
    assert found is not None
    return found


def build_image(client: Engine, system: str = "", *, needs_compose: bool = False) -> str:
    """Returns the image of the controller, with the drivers of the system and of the user's plugins."""
    # The user's own Compose can run in the container only if it was built for Linux.
    debian = ["docker-compose"] if needs_compose and sys.platform != "linux" else []
    wanted = [*requirements(RECORDING, system), *plugins.requirements()]
    return image.provide_controller_image(client, wanted, debian)


def _describe_nodes(test: Test) -> messages.Nodes:
    world: Any = test.world
    return messages.Nodes(test=pack(test), project=compose.build_images(world.read_project(test.database)))


def _list_files(test: Test, project: compose.Project) -> Iterator[Path]:
    """Yields the user's files and folders that the controller or the nodes may need."""
    here = Path.cwd()
    yield next((each for each in (here, *here.parents) if (each / ".git").exists()), here)
    yield from plugins.list_folders()
    yield from (each.folder / name for each in plugins.list_projects() for name in each.list_sources())
    yield from map(Path, Releases.of(test.database).release_folders)
    for service in project.services.values():
        sources = filter(None, map(compose.find_source, service.get("volumes", ())))
        yield from (source for source in sources if not compose.is_interface(source))
    for each in (*project.configs.values(), *project.secrets.values()):
        yield from [Path(each["file"])] if "file" in each else []


def _ask(
    job: messages.Job, tell: Callable[[Progress], object], system: str, shared: Iterable[Path]
) -> Answer:
    needs_compose = not isinstance(job, messages.Diagnose) and bool(job.nodes.project.services)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(OF_THIS_MACHINE)}
    request = messages.Request(job=job, owner=own_processes.unique_id(), environment=environment)
    with open_engine(BUILD_S) as client, scratch.folder("controller") as exchange:
        # Only this machine can see which of its runs are dead.
        reap_containers(client, all=False, wait_seconds=5.0)
        tag = build_image(client, system, needs_compose=needs_compose)
        _copy_code(exchange)
        if needs_compose and sys.platform == "linux":
            (exchange / "cli-plugins").mkdir()
            shutil.copy(compose.find_program(), exchange / "cli-plugins")
        (exchange / messages.REQUEST).write_bytes(msgspec.msgpack.encode(request))
        _run_container(client, tag, exchange, _choose_mounts([exchange, *shared]), tell)
        if not (exchange / messages.ANSWER).exists():
            raise DockerProblem(
                "The controller inside the engine has exited without an answer: see its output above."
            )
        return read_answer(exchange / messages.ANSWER)


def _copy_code(folder: Path) -> None:
    """Copies the code that this process has imported, with its planted bug. The engine may not see the original."""
    own_code.copy_package(folder, import_module("sunder").__path__)
    # The name of the node image depends on the declared requirements.
    declared = "".join(f"Requires-Dist: {line}\n" for line in metadata.requires("sunder-db") or ())
    (folder / "sunder_db.dist-info").mkdir()
    (folder / "sunder_db.dist-info/METADATA").write_text(f"Name: sunder-db\nVersion: 0\n{declared}")


def _choose_mounts(paths: Iterable[Path]) -> list[Path]:
    """Returns the outermost of these paths, both with and without symbolic links, such as /tmp on macOS."""
    found = {
        each for path in paths if path.exists() for each in (Path(os.path.abspath(path)), path.resolve())
    }
    own = {path for path in found if path.parent != path and not any(map(path.is_relative_to, SYSTEM))}
    return sorted(path for path in own if own.isdisjoint(path.parents))


def _run_container(
    client: Engine, tag: str, exchange: Path, mounts: list[Path], tell: Callable[[Progress], object]
) -> None:
    """Runs the controller until it exits. After Ctrl-C, waits until it has cleaned up."""
    try:
        try:
            container, connection = _start_container(client, tag, exchange, mounts, ["/dev/fuse"])
        except docker.errors.APIError:  # faults that need this device are refused later
            container, connection = _start_container(client, tag, exchange, mounts, [])
    except docker.errors.APIError as trouble:
        raise DockerProblem(
            f"The engine could not start the controller ({trouble.explanation}). It must see your files and TMPDIR at the same "
            "paths: see `sunder docs macos`."
        ) from None
    with own_processes.interruptible(), connection, connection.makefile("rb") as stream:
        try:
            _follow(stream, tell)
        finally:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
            with suppress(docker.errors.APIError):  # the container may be gone already
                container.wait(condition="removed")


def _start_container(
    client: Engine, tag: str, exchange: Path, mounts: list[Path], devices: list[str]
) -> tuple[Any, socket.socket]:
    """Returns the running container, and a socket for its input and output."""
    engine_socket = find_inner_socket(client, tag)
    own = {
        "PYTHONPATH": f"{exchange}:{SITE}",
        "PYTHONDONTWRITEBYTECODE": "1",
        "DOCKER_CONFIG": str(exchange),
        "DOCKER_HOST": f"unix://{engine_socket}",  # at the same path, so that the controller can give it to a guard
    }
    evidence = [str(next(path.iterdir(), path) if path.is_dir() else path) for path in mounts]
    container = client.containers.create(
        tag,
        ["-c", sh(START), "bash", str(exchange), *evidence],
        entrypoint=["bash"],
        labels=labels(new_run()),
        environment=own | {"TMPDIR": str(exchange)},
        working_dir=os.getcwd(),
        mounts=[
            *(docker.types.Mount(str(path), str(path.resolve()), "bind") for path in mounts),
            mount_socket(engine_socket, engine_socket),
        ],
        devices=devices,
        network_mode="host",
        stdin_open=True,
        auto_remove=True,
        log_config=docker.types.LogConfig(type="none"),
    )
    wanted = {"stdin": 1, "stdout": 1, "stderr": 1, "stream": 1}
    connection = take_socket(client.api.attach_socket(container.id, wanted))
    try:
        container.start()
    except BaseException:
        connection.close()
        with suppress(docker.errors.APIError):  # the engine may have removed it
            container.remove(force=True, v=True)
        raise
    connection.settimeout(None)
    return container, connection


def _follow(stream: IO[bytes], tell: Callable[[Progress], object]) -> None:
    """Passes on the controller's events and messages until it exits."""
    rest = b""
    for number, content in read_frames(stream):
        if number != STANDARD_OUTPUT:
            sys.stderr.write(masking.mask(content).decode(errors="replace"))
            continue
        *lines, rest = (rest + content).split(b"\n")
        for line in lines:
            if line.startswith(b"/"):
                raise DockerProblem(
                    f"The engine does not see {line.decode(errors='replace')}: share its folder with the engine, as "
                    "`sunder docs macos` describes."
                )
            tell(msgspec.json.decode(line, type=Progress))
