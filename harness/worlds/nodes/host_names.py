"""Lets clients in this process resolve the host names of the nodes, which otherwise only the nodes' DNS server knows.

Many databases send their clients the host names of the other members, and certificates contain these names too. This
module patches Python's resolver, so it does not help drivers that resolve names in C.
"""

import socket
import warnings
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any

import uvloop

_known: list[Mapping[str, Sequence[str]]] = []
"""The addresses of each name, for each run in this process. The latest run comes last."""


@contextmanager
def resolving(names: Mapping[str, Sequence[str]]) -> Generator[None]:
    """Makes these names resolve to these IPv4 addresses. Later changes of `names` count too."""
    _extend_resolver()
    _known.append(names)
    try:
        yield
    finally:
        _known[:] = [each for each in _known if each is not names]


def list_known() -> dict[str, Sequence[str]]:
    """Returns the names that resolve now, for another process."""
    return {name: addresses for names in _known for name, addresses in names.items()}


def _look_up(host: Any) -> Sequence[Any]:
    """Returns the addresses of a node. Returns any other host unchanged."""
    name = host.decode(errors="replace") if isinstance(host, bytes) else host
    return next((names[name] for names in reversed(_known) if names.get(name)), [host])


@cache  # never undone, because drivers may keep references to the patches
def _extend_resolver() -> None:
    getaddrinfo, gethostbyname, connect = socket.getaddrinfo, socket.gethostbyname, socket.socket.connect

    def connect_by_name(self: socket.socket, address: Any) -> None:
        is_inet = self.family == socket.AF_INET
        connect(self, (_look_up(address[0])[0], *address[1:]) if is_inet else address)

    def get_all(host: Any, *more: Any, **options: Any) -> list[Any]:
        return [found for each in _look_up(host) for found in getaddrinfo(each, *more, **options)]

    def get_one(host: str) -> str:
        return gethostbyname(_look_up(host)[0])

    socket.getaddrinfo, socket.gethostbyname = get_all, get_one
    socket.socket.connect = connect_by_name  # pyright: ignore[reportAttributeAccessIssue]


class Loop(uvloop.Loop):
    """An event loop that knows the same names. uvloop itself resolves names in C."""

    async def getaddrinfo(self, host: Any, *more: Any, **options: Any) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return await super().getaddrinfo(_look_up(host)[0], *more, **options)

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, *more: Any, **options: Any
    ) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        if options.get("ssl") and options.get("server_hostname") is None:
            options["server_hostname"] = host
        return await super().create_connection(protocol_factory, _look_up(host)[0], *more, **options)

    def close(self) -> None:
        """Closes the loop, and delays the warnings about open streams until it has closed them.

        uvloop warns first. If warnings are errors, as in many test suites, it then leaves the stream open and waits forever.
        """
        with warnings.catch_warnings(record=True, action="always") as caught:
            super().close()
        for each in caught:
            warnings.warn(each.message, stacklevel=2)
