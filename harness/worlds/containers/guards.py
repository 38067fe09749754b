"""Starts and ends the guards of users' containers. nodes/agents/guard.py is their program."""

import socket
import time
from contextlib import suppress

import docker.errors

from sunder.harness.worlds.containers.engine import POLL_S, DockerProblem, Engine, start_command
from sunder.harness.worlds.nodes.agents.guard import FAILED, GUARDING, REPAIR, RESTORED
from sunder.harness.worlds.nodes.program import HOME

GUARDS_LABEL = "sunder.guards"
"""A label of helper containers. Its value is the id of the user's container that the helper guards."""

RESTORE_S = 60.0
"""The maximum time to remove all faults from running containers."""


class NotRestored(DockerProblem):
    """A user's container still has a fault. Its helper stays, so that the repair can be tried again."""


def start_guard(client: Engine, helper: str, container: str) -> socket.socket:
    """Returns the input and output of a new guard."""
    command = ["env", "-C", HOME, "python3", "-S", "-m", "agents.guard", container, helper]
    connection = start_command(client, helper, command)
    if GUARDING not in (said := _read_until(client, helper, connection, GUARDING)):
        connection.close()
        raise DockerProblem(
            f"The guard of {container[:12]} did not start: {said.strip()[-200:] or 'no answer'}"
        )
    return connection


def end_guard(client: Engine, helper: str, connection: socket.socket, order: bytes = REPAIR) -> None:
    """Makes a guard remove all faults, and closes its connection.

    Raises NotRestored if the repair has failed, and DockerProblem if the guard does not answer.
    """
    with connection:
        with suppress(OSError):
            connection.sendall(order)
        said = _read_until(client, helper, connection, RESTORED, FAILED)
    if RESTORED in said:
        return
    if FAILED not in said:  # another guard may have finished, and removed the helper
        raise DockerProblem(f"The guard in {helper[:12]} does not answer: run `sunder reap`.")
    guarded = client.api.inspect_container(helper)["Config"]["Labels"][GUARDS_LABEL]
    name = client.api.inspect_container(guarded)["Name"].lstrip("/")
    why = said.partition(FAILED)[2].partition("\n")[0]
    raise NotRestored(
        f"The container {name} may still have a fault ({why}): remove that cause, and run `sunder reap`. To give up, run "
        f"`docker rm --force {helper[:12]}`."
    )


def _read_until(client: Engine, helper: str, connection: socket.socket, *texts: str) -> str:
    """Returns what a guard has printed, once a whole line has one of these texts, or once no more will come."""
    deadline, said = time.monotonic() + RESTORE_S, ""
    with suppress(OSError, docker.errors.NotFound):
        connection.settimeout(POLL_S)
        while (
            not (said.endswith("\n") and any(each in said for each in texts)) and time.monotonic() < deadline
        ):
            try:
                if not (more := connection.recv(4096)):
                    break
                said += more.decode(errors="replace")
            except (
                TimeoutError
            ):  # the engine does not always close the connection when the container disappears
                client.api.inspect_container(helper)
    return said
