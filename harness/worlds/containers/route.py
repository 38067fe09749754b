"""Finds out whether this machine can control containers itself, or needs a controller inside the engine (controller/).

An address proves nothing, because two engines give the same addresses to their default networks. So this module starts
a container on a new network, as a run does, and connects to it.
"""

import socket
from contextlib import ExitStack

import docker.errors

from sunder.harness.common import own_processes
from sunder.harness.worlds.containers import image
from sunder.harness.worlds.containers.endpoint import find_endpoint
from sunder.harness.worlds.containers.engine import (
    ANSWER_S,
    DockerProblem,
    Engine,
    labels,
    new_run,
    open_engine,
    take_socket,
)
from sunder.harness.worlds.containers.provider import create_network, free_subnets
from sunder.harness.worlds.containers.recent_probes import recall

PORT = 7000

LISTEN = (
    f"import signal, socket; server = socket.create_server(('', {PORT})); print(flush=True); signal.pause()"
)
"""The container's program. It prints a line when it accepts connections."""

CONNECT_S = 5.0
"""The maximum time for the connection. It runs out if a firewall drops the packets."""


def find_obstacle() -> str:
    """Returns why the controller must run inside the engine. Returns "" if it need not.

    Raises DockerProblem if there is no engine, or if it cannot start a container.
    """
    try:
        return _examine_route()
    except docker.errors.APIError as trouble:
        raise DockerProblem(f"The engine could not start a container: {trouble.explanation}") from trouble


def _examine_route() -> str:
    with open_engine() as client:
        tag = image.provide_node_image(client)
        if not own_processes.has_proc():
            return "this machine has no /proc"
        if find_endpoint().host.startswith("ssh://"):
            return "each connection to an engine behind SSH takes long"
        answer = recall(("route", tag), lambda: "reached" if _reaches_container(client, tag) else "", bool)
        return "" if answer else "this machine has no route to containers"


def _reaches_container(client: Engine, tag: str) -> bool:
    run = new_run()
    network = f"sunder-{run}"
    with ExitStack() as later:
        subnet = create_network(client, network, free_subnets(), labels=labels(run), internal=True)
        later.callback(client.api.remove_network, network)
        # If the bridge is not on this machine, a connection would leave through the default route.
        if not _is_own_address(str(subnet[1])):
            return False
        container = client.containers.create(
            tag,
            ["-S", "-c", LISTEN],
            entrypoint=["python3"],
            labels=labels(run),
            network=network,
            networking_config={network: client.api.create_endpoint_config(ipv4_address=str(subnet[2]))},
        )
        later.callback(container.remove, force=True, v=True)
        output = later.enter_context(take_socket(container.attach_socket(params={"stdout": 1, "stream": 1})))
        container.start()
        output.settimeout(ANSWER_S)
        output.recv(1)
        try:
            socket.create_connection((str(subnet[2]), PORT), CONNECT_S).close()
        except OSError:
            return False
        return True


def _is_own_address(address: str) -> bool:
    """Whether packets for this address stay on this machine. Nothing is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, 9))
        except OSError:
            return False
        return probe.getsockname()[0] == address
