"""Finds out whether this machine can control containers itself, or needs a controller inside the engine (controller/)."""

import socket
from functools import cache
from ipaddress import IPv4Network

import docker.errors

from sunder.harness.common import processes
from sunder.harness.worlds.containers.engine import NoEngine, open_engine


def find_obstacle() -> str:
    """Returns why the controller must run inside the engine. Returns "" if it need not, or if there is no engine."""
    try:
        return _examine_route()
    except NoEngine:  # the next step reports this
        return ""


@cache
def _examine_route() -> str:
    with open_engine() as client:
        try:
            pools: list[dict[str, str]] = client.api.inspect_network("bridge")["IPAM"]["Config"] or []
        except docker.errors.NotFound:
            pools = []
    # A machine reaches the containers of all networks if the engine's default bridge is one of its own interfaces.
    # Until its first restart, the engine does not list the gateway.
    gateways = [
        pool.get("Gateway") or str(IPv4Network(pool["Subnet"])[1]) for pool in pools if "." in pool["Subnet"]
    ]
    if gateways and not any(map(_is_own_address, gateways)):
        return "this machine has no route to containers"
    return "" if processes.has_proc() else "this machine has no /proc"


def _is_own_address(address: str) -> bool:
    """Whether packets for this address stay on this machine. Nothing is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, 9))
        except OSError:
            return False
        return probe.getsockname()[0] == address
