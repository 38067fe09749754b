"""Connects to the Docker engine, and opens shells in containers. Defines the labels of containers, networks and images."""

import asyncio
import os
import secrets
import socket
import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import IO, Any, cast

import docker
import docker.errors
import requests
import urllib3.exceptions

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.own_processes import is_in_container, unique_id
from sunder.harness.worlds.containers.endpoint import find_endpoint
from sunder.harness.worlds.containers.relay import open_relay
from sunder.harness.worlds.nodes.remote import Remote, RemoteBroken
from sunder.history.cluster_state import OUT_OF_MEMORY

Engine = Any
"""Stands for `docker.DockerClient`, because the SDK has no type annotations."""

STANDARD_OUTPUT = 1

RUN_LABEL = "sunder.run"
"""The label with the name of the run that a container or network belongs to. It is empty in images."""

OWNER_LABEL = "sunder.owner"
"""The label with the `unique_id` of the process that created a container or network."""

KEEP_LABEL = "sunder.keep"
"""The label of containers that keep running after the run. `sunder reap` removes them."""

UNCONFINED = ["apparmor=unconfined"]
"""The option for containers that mount file systems. Without it, AppArmor's default profile forbids mounting."""


class DockerProblem(NodeProblem):
    """A problem with the engine, the image or the containers. The message says what to do."""


ANSWER_S = 60
"""The maximum time for an answer of the engine."""

COPY_S = 300
"""The maximum time for copying a log."""

BUILD_S = 3600
"""The maximum time for a part of an answer while the engine builds, loads or packs images."""

POLL_S = 1.0
"""The time between two looks at something that the engine is doing."""


class NoEngine(DockerProblem):
    """No Docker engine is reachable."""


@contextmanager
def limited_answers() -> Generator[None]:
    """Turns the errors that occur when the engine does not answer into DockerProblem."""
    try:
        yield
    except (
        TimeoutError,
        requests.ConnectionError,
        requests.Timeout,
        urllib3.exceptions.HTTPError,
    ) as trouble:
        raise DockerProblem(
            f"The Docker engine did not answer in time ({type(trouble).__name__}): check it with `docker info`, and restart it if "
            "it hangs."
        ) from None


def call[T](limit_s: float, function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function that uses the engine. Raises DockerProblem if there is no result within `limit_s`.

    The time limits of the SDK are not enough, because it turns them off when it reads the output of a command.
    """
    with limited_answers():
        return limits.call_with_limit(limit_s, function, *arguments)


async def call_async[T](limit_s: float, function: Callable[..., T], *arguments: Any) -> T:
    """Does the same as `call`, without blocking the event loop."""
    with limited_answers():
        return await limits.in_thread(limit_s, function, *arguments)


def engine(answer_s: float = ANSWER_S) -> Engine:
    """Connects to the engine that `docker` uses. Raises NoEngine if no engine answers.

    `answer_s` is the maximum time for each part of an answer.
    """
    try:
        endpoint = find_endpoint()
    except ValueError as mistake:
        raise NoEngine(str(mistake)) from None
    relay = open_relay(endpoint) if endpoint.tls or endpoint.host.startswith("ssh://") else None
    try:
        if endpoint.socket:
            # Try to connect first, because the SDK leaves its socket open if it cannot connect.
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(answer_s)
                probe.connect(endpoint.socket)
        return cast("Any", docker).DockerClient(
            f"unix://{relay.path}" if relay else endpoint.host, timeout=answer_s
        )
    except (OSError, docker.errors.DockerException) as trouble:
        why = f" ({relay.problem})" if relay and relay.problem else ""
        advice = _advise(trouble) if endpoint.socket else "make `docker info` work, or choose another engine"
        raise NoEngine(f"No Docker engine answers at {endpoint.host}{why}: {advice}.") from trouble


def _advise(trouble: Exception) -> str:
    """Says how to get an engine that answers."""
    if sys.platform != "linux":
        return "start one, and choose it with `docker context use` (see `sunder docs macos`)"
    if isinstance(trouble, PermissionError):
        return "this user may not use it. Run `sudo usermod -aG docker $USER`, and log in again"
    if is_in_container():
        return (
            "start this container with `--privileged --volume /var/lib/docker`, and install one in it "
            "(apt-get install docker.io; dockerd &)"
        )
    return "install one (sudo apt-get install docker.io), and start it (sudo systemctl start docker, or dockerd as root)"


def refuse_podman(client: Engine) -> None:
    """Raises NoEngine if Podman answers in place of Docker."""
    if any(part["Name"] == "Podman Engine" for part in client.version().get("Components", ())):
        raise NoEngine(
            "Podman is not supported: choose a Docker engine with `docker context use` or DOCKER_HOST."
        )


@contextmanager
def open_engine(answer_s: float = ANSWER_S) -> Generator[Engine]:
    """Connects to the engine, and disconnects at the end. Raises DockerProblem if an answer takes too long."""
    with limited_answers(), closing(engine(answer_s)) as client:
        yield client


async def ask_engine[T](question: Callable[[Any], T], limit_s: float = ANSWER_S) -> T:
    """Calls a function with the SDK's low-level client, in a thread. Raises DockerProblem after the time limit."""

    def ask() -> T:
        with open_engine() as client:
            return question(client.api)

    return await call_async(limit_s, ask)


def new_run() -> str:
    """Returns a random name for a run."""
    return secrets.token_hex(5)


def run_once(client: Engine, image: str, command: list[str], **options: Any) -> tuple[int, str]:
    """Runs a command in a new container and removes the container. Returns the exit status and the output.

    Raises the SDK's APIError if the container cannot start.
    """
    container = client.containers.create(
        image, command[1:], entrypoint=command[:1], labels=labels(new_run()), **options
    )
    try:
        container.start()
        status = int(container.wait(timeout=ANSWER_S)["StatusCode"])
        return status, str(container.logs().decode(errors="replace"))
    finally:
        container.remove(force=True, v=True)


def labels(run: str, *, keep: bool | Path = False) -> dict[str, str]:
    """Returns the labels for a container or network that this process creates.

    `keep` says whether it shall outlive its run. A path means that it does while this file exists.
    """
    kept = {KEEP_LABEL: "1" if keep is True else str(keep)} if keep else {}
    return {RUN_LABEL: run, OWNER_LABEL: unique_id()} | kept


def is_kept(labels: Mapping[str, str]) -> bool:
    """Whether something with these labels shall outlive its run."""
    return KEEP_LABEL in labels and (labels[KEEP_LABEL] == "1" or Path(labels[KEEP_LABEL]).is_file())


class ContainerShell(Remote):
    """A bash shell in a container. It runs a command in 0.1 ms, while `docker exec` needs 50 ms."""

    def __init__(
        self,
        called: str,
        client: Engine,
        container: str,
        command: Callable[[], list[str]] = lambda: ["bash", "--noprofile", "--norc"],
    ) -> None:
        """`command` is called for each new shell, and returns the command that starts it."""
        super().__init__(called)
        self._command = command
        self._client = client
        self._container = container

    def connect(self) -> socket.socket:
        try:
            return start_command(self._client, self._container, self._command())
        except Exception as trouble:
            raise RemoteBroken(
                self._why_stopped()
                or f"no shell could be opened in the container of {self.called}: {trouble}"
            ) from trouble

    def _why_stopped(self) -> str:
        """Returns how the container ended, or "" if it still runs or no longer exists."""
        with suppress(docker.errors.APIError, OSError):
            state = self._client.api.inspect_container(self._container)["State"]
            how = OUT_OF_MEMORY if state.get("OOMKilled") else f"exit status {state['ExitCode']}"
            return "" if state["Running"] else f"the container of {self.called} has stopped ({how})"
        return ""

    async def _read(self, reader: asyncio.StreamReader) -> bytes:
        """Commands print only to descriptor 1. Warnings from the shell's start can arrive in the middle of a reply."""
        header = await reader.readexactly(8)
        part = await reader.readexactly(int.from_bytes(header[4:], "big"))
        return part if header[0] == 1 else b""


def start_command(client: Engine, container: str, command: list[str]) -> socket.socket:
    """Starts a command with `docker exec`. Returns a socket for its input and output."""
    return attach_command(client, container, command)[1]


def attach_command(client: Engine, container: str, command: list[str]) -> tuple[str, socket.socket]:
    """Does the same as `start_command`, and also returns the engine's id for this execution."""
    made = client.api.exec_create(container, command, stdin=True)["Id"]
    return made, take_socket(client.api.exec_start(made, socket=True))


def take_socket(original: Any) -> socket.socket:
    """Returns a copy of a socket of the SDK, which closes its own together with its response."""
    copy = socket.socket(fileno=os.dup(original.fileno()))
    response = getattr(original, "_response", None)
    # If the original socket belongs to a response, close the response, which also closes the socket.
    (original if response is None else response).close()
    return copy


def read_frames(stream: IO[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yields the parts of a program's output, each with its file descriptor. The engine sends all in one stream."""
    while len(header := stream.read(8)) == 8:
        yield header[0], stream.read(int.from_bytes(header[4:], "big"))
