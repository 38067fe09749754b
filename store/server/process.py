"""Runs one node as a process, until SIGTERM or SIGINT."""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import signal
import zlib
from typing import Any

import msgspec
import uvloop

from .. import log
from ..api import format_traceback
from ..config import Config
from ..node import Node
from ..runtime import DiskError
from .clients import READ_BYTES, REFUSED_MAX, HttpServer
from .disk import CannotServe, RealDisk
from .peers import BUFFER_BYTES, HELLO_SECONDS_MAX
from .runtime import RealRuntime

IDENTITY = "identity"
"""The name of the file that contains the `Identity` of a data directory."""

CLOSE_SECONDS_MAX = 10.0
"""Maximum time to finish writing the log when the node stops."""
DESCRIPTORS_KEPT = REFUSED_MAX + 256
"""The number of open files reserved for peers, the log and refused clients."""


async def _listen(accept: Any, host: str, port: int, **options: Any) -> asyncio.Server:
    """Binds a port, but does not accept connections yet. Raises CannotServe if the address can't be used."""
    try:
        return await asyncio.start_server(accept, host, port, start_serving=False, **options)
    except (OSError, UnicodeError) as problem:
        why = getattr(problem, "strerror", "invalid host name")
        raise CannotServe(f"cannot listen on {host}:{port}: {why}; correct `host` or the port") from problem


def _clients_max(wanted: int) -> int:
    """Raises this process's limit for open files as far as possible. Returns how many of the `wanted` clients can
    then connect."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return max(min(hard - DESCRIPTORS_KEPT, wanted), 1)


class Identity(msgspec.Struct, frozen=True):
    """Describes a data directory: the node that it belongs to, and how keys are distributed (store/terms.py)."""

    node: str
    token_ranges: int
    members: int
    checksum: int | None = None
    """Tells a flipped bit from the data of another node. A file without one is accepted."""
    version: int = 1
    """The version of the log's format. Every later one must keep these fields and their checksum."""

    def with_checksum(self) -> Identity:
        content = msgspec.json.encode((self.node, self.token_ranges, self.members))
        return msgspec.structs.replace(self, checksum=zlib.crc32(content, self.version - 1))


def _identity(disk: RealDisk) -> Identity | None:
    """Reads the `Identity` of the data directory. Returns None if the file is missing or damaged."""
    try:
        found = msgspec.json.decode(disk.read(IDENTITY), type=Identity)
    except (DiskError, msgspec.DecodeError, UnicodeDecodeError):
        return None
    return found if found.checksum is None or found == found.with_checksum() else None


async def _recover(config: Config, runtime: RealRuntime, node: Node) -> None:
    """Starts the node with the data in its directory. Raises CannotServe if it can't use the data."""
    directory, before = config.directory, _identity(runtime.disk)
    if before is not None and before.version > log.VERSION:
        raise CannotServe(
            f"{directory}: the store's log has format version {before.version}, "
            f"but this release reads only up to version {log.VERSION}: upgrade sunder"
        )
    if before is not None and (before.node, before.token_ranges) != (config.node, config.token_ranges):
        raise CannotServe(
            f"the data directory {directory} belongs to node {before.node!r} with {before.token_ranges} "
            "token ranges, which can't be changed; choose another one with `directory`"
        )
    try:
        await node.start()
        terms = node.terms()
        if before is not None and before.members and terms.members and before.members != terms.members:
            raise CannotServe(
                f"the data in {directory} belongs to a ring with other members; "
                "restore the old `peers` and `members`; to change the ring, use /admin/join or /admin/leave"
            )
        now = Identity(config.node, terms.token_ranges, terms.members, version=log.VERSION).with_checksum()
        if now != before:
            runtime.disk.append(IDENTITY, b"")
            runtime.disk.truncate(IDENTITY, 0)
            runtime.disk.append(IDENTITY, msgspec.json.encode(now))
            await runtime.disk.fsync(IDENTITY)
    except DiskError as problem:
        raise CannotServe(
            f"cannot recover from the data directory {directory}: {problem}; repair the directory, or choose another one with `directory`"
        ) from problem


async def _serve(config: Config) -> None:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    runtime = RealRuntime(config, loop)
    loop.set_exception_handler(lambda _, context: runtime.log(_describe_loop_error(context)))
    node = Node(config, runtime)
    runtime.net.metrics, runtime.net.terms, runtime.net.judged = node.metrics, node.terms, node.notices.peer
    http = HttpServer(config, node.api.handle, node.metrics, runtime.log)
    http.connections_max = _clients_max(config.http_connections_max)
    tls = runtime.net.tls
    secure = {"ssl": tls.listener, "ssl_handshake_timeout": HELLO_SECONDS_MAX} if tls else {}
    peer_listener = await _listen(
        runtime.net.accept, config.host, config.peer_port, limit=BUFFER_BYTES, **secure
    )
    http_listener = await _listen(http.accept, config.host, config.http_port, limit=READ_BYTES, backlog=1024)

    await _recover(config, runtime, node)
    for listener in (peer_listener, http_listener):
        await listener.start_serving()
    # These objects live as long as the process, so exclude them from garbage collection.
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)
    http_port, peer_port = (each.sockets[0].getsockname()[1] for each in (http_listener, peer_listener))
    runtime.log(f"listening: clients on {config.host}:{http_port}, peers on {config.host}:{peer_port}")
    if not tls and not config.host.startswith(("127.", "::1", "localhost")):
        runtime.log(
            "anyone who can reach the peer port can change all data; to prevent this, set `tls_certificate`"
        )

    await stopping.wait()
    runtime.log("stopping: completing open requests")
    http_listener.close()
    await http.drain()
    peer_listener.close()
    runtime.net.close()
    try:
        async with asyncio.timeout(CLOSE_SECONDS_MAX):
            await node.stop()
        runtime.disk.close()
        runtime.log("stopped")
    except (TimeoutError, DiskError) as problem:
        runtime.log(
            f"stopped without completing the log ({problem or 'the disk is too slow'}); no acknowledged data is lost"
        )
    # Exit immediately. Other tasks still run, and would report errors because the disk is closed.
    os._exit(0)


def _describe_loop_error(context: dict[str, Any]) -> str:
    problem = context.get("exception")
    return f"{context['message']}: {format_traceback(problem)}" if problem else str(context["message"])


def run(config: Config) -> None:
    """Runs a node until SIGTERM or SIGINT, then completes open requests and stops. Raises CannotServe if it can't start."""
    uvloop.run(_serve(config))
