"""Notes where clients connect to, because a client that ignores its node would test only one node, or another database.

Python reports each connection of a driver that uses its module `socket`. Drivers in C stay unseen, and nothing is said
about them.
"""

import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from typing import Any, cast

from sunder.harness.core.client import Node

_seen: set[tuple[str, int]] = set()
"""The hosts and ports to which this process has connected since the last call of `watch`."""


@cache  # Python cannot remove an audit hook, so add it only once
def _listen() -> None:
    def note(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.connect" and isinstance(arguments[1], tuple):
            _seen.add(cast("tuple[str, int]", arguments[1][:2]))

    sys.addaudithook(note)


def watch() -> None:
    """Begins to note connections."""
    _listen()
    _seen.clear()


def unreached(nodes: Iterable[Node]) -> tuple[str, ...]:
    """Returns the nodes to which no client has connected, although clients were seen to connect to the database's port."""
    nodes = [*nodes]
    seen = {
        place
        for host, port in _seen.copy()
        if port in {n.port for n in nodes}
        for place in _places(host, port)
    }
    return tuple(node.name for node in nodes if seen and seen.isdisjoint(_places(node.address, node.port)))


def _places(host: str, port: int) -> set[tuple[str, int]]:
    found = {host}
    with suppress(OSError):
        found |= {str(each[4][0]) for each in socket.getaddrinfo(host, port)}
    return {(address.removeprefix("::ffff:"), port) for address in found}
