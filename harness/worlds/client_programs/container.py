"""Starts client programs in one container beside the nodes, where they can resolve the nodes' names.

The image needs no shell. The container's first process is a client that never gets a request, and the others start with
`docker exec`. A helper container sends the signals of faults.
"""

import os
import signal
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import docker.errors
import docker.types

from sunder.harness.common import limits
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import Script
from sunder.harness.worlds.client_programs.protocol import LOG, START_S, Conversation
from sunder.harness.worlds.containers import image as images
from sunder.harness.worlds.containers.engine import (
    ANSWER_S,
    STANDARD_OUTPUT,
    UNCONFINED,
    ContainerShell,
    DockerProblem,
    Engine,
    attach_command,
    call,
    call_async,
    engine,
    labels,
    new_run,
    open_engine,
    read_frames,
)
from sunder.harness.worlds.nodes.client_processes import Launcher, Process, Surroundings, parse_state


def _create(client: Engine, image: str, command: Sequence[str], run_id: str, **options: Any) -> Any:
    """Creates a container for a program. Without a command, it runs that of the image."""
    own = {"entrypoint": list(command), "command": []} if command else {}
    return client.containers.create(image, labels=labels(run_id), **own, **options)


def run_without_input(image: str, command: Sequence[str]) -> tuple[str, str]:
    """Returns the standard output and the standard error of a program. Raises UsageError if it cannot start."""
    with open_engine(START_S) as client:
        try:
            log = docker.types.LogConfig(type="json-file")
            made = _create(client, image, command, new_run(), network_mode="none", log_config=log)
            try:
                made.start()
                made.wait(timeout=START_S)
                return made.logs(stderr=False).decode(errors="replace"), made.logs(stdout=False).decode(
                    errors="replace"
                )
            finally:
                made.remove(force=True, v=True)
        except docker.errors.APIError as problem:
            raise UsageError(
                f"cannot start the client in {image} ({problem.explanation}): build or pull the image, or correct its command"
            ) from None


class ContainerPrograms(Launcher):
    def __init__(self, image: str, command: Sequence[str], surroundings: Surroundings) -> None:
        self._image = image
        self._command = command
        self._surroundings = surroundings
        self._turn = threading.Lock()
        self._container: Any = None
        self._helper: ContainerShell | None = None
        self._clients: list[Engine] = []
        self._made: list[Any] = []
        self._is_closed = False

    def start(self) -> Process:
        with open_engine() as client:
            container = self._find_container()
            command = [container.attrs["Path"], *container.attrs["Args"]]
            execution, connection = attach_command(client, container.id, command)
            program = _Program(connection, self._surroundings)
            program.await_hello()
            # The program may speak before the engine has noted its PID.
            while not (found := client.api.exec_inspect(execution))["Pid"] and found["Running"]:
                time.sleep(0.01)
            program.pid = found["Pid"]
        return program

    def _find_container(self) -> Any:
        """Returns the container of the clients. Starts it first, if necessary."""
        with self._turn:
            if self._container is None:
                client = self._connect()
                first, *others = self._find_networks(client)
                options = {
                    "network": first,
                    "stdin_open": True,
                    "name": f"sunder-{self._surroundings.run_id}--clients",
                }
                self._container = self._run(client, self._image, self._command, **options)
                for network in others:
                    client.api.connect_container_to_network(self._container.id, network)
            return self._container

    def _find_networks(self, client: Engine) -> list[str]:
        """Returns the networks in which clients reach the nodes. For nodes outside the engine, that is the engine's own."""
        addresses = {node.address for node in self._surroundings.list_nodes()}
        found = {
            name
            for container in client.api.containers()
            for name, network in container["NetworkSettings"]["Networks"].items()
            if network["IPAddress"] in addresses
        }
        return sorted(found) or ["host"]

    def _connect(self) -> Engine:
        if self._is_closed:
            raise ConnectionError("the run has ended")
        self._clients.append(engine())
        return self._clients[-1]

    def _run(self, client: Engine, image: str, command: Sequence[str], **options: Any) -> Any:
        made = _create(client, image, command, self._surroundings.run_id, **options)
        self._made.append(made)
        made.start()
        return made

    def _start_helper(self) -> ContainerShell:
        with self._turn:
            client = self._connect()
            options = {"pid_mode": "host", "network_mode": "none", "security_opt": UNCONFINED}
            made = self._run(client, images.provide_node_image(client), ["sleep", "infinity"], **options)
            return ContainerShell("the clients", client, made.id)

    async def _ask_helper(self, command: Script) -> str:
        self._helper = self._helper or await call_async(ANSWER_S, self._start_helper)
        return (await self._helper.run(command)).output

    async def prepare_signals(self) -> None:
        await self._ask_helper("true")

    async def send(self, process: Process, number: signal.Signals) -> None:
        await self._ask_helper(t"kill -s {number.name} -- -{process.pid}")

    async def read_state(self, process: Process) -> str:
        assert isinstance(process, _Program), process
        if process.has_ended:  # another process may have its PID by now
            return "dead"
        return parse_state(await self._ask_helper(t"cat /proc/{process.pid}/stat 2>/dev/null"))

    def disconnect(self) -> None:
        if self._helper is not None:
            self._helper.close()

    def close(self) -> None:
        with self._turn:
            self._is_closed = True
            while self._made:
                # The containers have the label of the run, so its clean-up or `sunder reap` tries again.
                with suppress(docker.errors.APIError, DockerProblem):
                    call(ANSWER_S, lambda: self._made.pop().remove(force=True, v=True))
            while self._clients:
                self._clients.pop().close()


class _Program(Conversation):
    has_ended = False

    def __init__(self, connection: socket.socket, surroundings: Surroundings) -> None:
        connection.settimeout(None)
        self._connection = connection
        reading, writing = os.pipe()
        super().__init__(connection.makefile("wb"), os.fdopen(reading, "rb"), surroundings.list_nodes)
        limits.start_thread(self._split_output, writing, surroundings)

    def _split_output(self, pipe: int, surroundings: Surroundings) -> None:
        """Copies standard output to the pipe, and standard error to the log."""
        with (
            suppress(OSError),
            os.fdopen(pipe, "wb") as answers,
            self._connection,
            self._connection.makefile("rb") as stream,
            (surroundings.folder / LOG).open("ab") as log,
        ):
            for number, content in read_frames(stream):
                target = answers if number == STANDARD_OUTPUT else log
                target.write(content)
                target.flush()
            self.has_ended = True

    def kill(self) -> None:
        # This ends the program's input. If it does not exit then, it ends with the container.
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
