"""The network between nodes: frames over TCP, on connections that are opened when there is something to send.

Messages go one way: from the node that opened the connection to the one that accepted it. Before the first message,
both nodes send a `Hello`. Each frame begins with the length of its content, as 4 bytes in big-endian order.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress

import msgspec

from ..api import format_traceback
from ..config import Config
from ..metrics import Metrics
from ..terms import Terms, terms_of
from . import tls
from .limited_log import LimitedLog

HELLO_BYTES_MAX = 4_096
HELLO_SECONDS_MAX = 5.0
SILENT_MAX = 64
"""Maximum number of accepted connections without a greeting. If there are more, the oldest one is closed."""
DIAL_SECONDS_MAX = 1.0
STALL_SECONDS_MAX = 2.0
"""How long a connection may make no progress before it is closed and opened again."""
REDIAL_SECONDS_MIN = 0.05
REDIAL_SECONDS_MAX = 1.0
QUEUE_BYTES_MAX = 16 << 20
"""The maximum total size of the messages that wait for a peer. Further messages are dropped. A single message may be
larger than this.
"""
BUFFER_BYTES = 1 << 20


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The greeting on a new connection. Names the sender, and the node that it expects at the other end."""

    src: str
    dst: str
    terms: Terms


class BadFrame(Exception):
    """The other side violated the protocol, or is not allowed to connect."""


_LENGTH = struct.Struct(">I")
_encode = msgspec.msgpack.encode


def frame_content(content: bytes) -> bytes:
    return _LENGTH.pack(len(content)) + content


async def _read_frames(reader: asyncio.StreamReader) -> AsyncGenerator[bytes]:
    """Yields the content of each frame until the connection ends. Frames that arrived together are read with one call,
    because two calls of `readexactly` for each frame would take longer than all other work on a small frame."""
    while data := await reader.read(BUFFER_BYTES):
        start = 0
        while start < len(data):
            if len(data) < start + 4:
                data += await reader.readexactly(start + 4 - len(data))
            end = start + 4 + _LENGTH.unpack_from(data, start)[0]
            if end > len(data):
                data += await reader.readexactly(end - len(data))
            yield data[start + 4 : end]
            start = end


async def _read_hello(reader: asyncio.StreamReader) -> Hello:
    """Raises BadFrame if the greeting is not valid, and EOFError at the end of the connection."""
    async with asyncio.timeout(HELLO_SECONDS_MAX):
        (length,) = _LENGTH.unpack(await reader.readexactly(4))
        if length > HELLO_BYTES_MAX:
            raise BadFrame(f"a greeting of {length} bytes; the limit is {HELLO_BYTES_MAX}")
        content = await reader.readexactly(length)
    try:
        return msgspec.msgpack.decode(content, type=Hello)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as problem:
        raise BadFrame(f"not a valid greeting: {problem}") from None


def _prepare(writer: asyncio.StreamWriter) -> None:
    sock = writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(STALL_SECONDS_MAX * 1000))


class Peer:
    """Sends frames to one peer, and connects to it when necessary.

    Frames are dropped if the peer is unreachable or the queue is full. This is safe, because nodes do not rely on
    getting an answer.
    """

    def __init__(self, name: str, address: str, network: RealNetwork) -> None:
        self.name = name
        self.address = address
        self._network = network
        self._queue: list[bytes] = []
        self._queue_bytes = 0
        self._awake = asyncio.Event()
        """Set if there are frames to send, or if the connection has ended."""
        self._seen = asyncio.Event()
        """Set when the peer connects to this node. This ends the pause before the next attempt to connect to the peer,
        because the attempt will probably succeed now.
        """
        self._reachable = True
        """False after a failed attempt to connect."""
        self._task = network.loop.create_task(self._work())
        self.seen, self.close = self._seen.set, self._task.cancel

    def send(self, frame: bytes) -> None:
        if self._queue_bytes > QUEUE_BYTES_MAX:
            self._network.metrics.frames_dropped += 1
            return
        if not self._queue:
            self._awake.set()
        self._queue_bytes += len(frame) + 4
        self._queue += (_LENGTH.pack(len(frame)), frame)

    def _take(self) -> list[bytes]:
        """Empties the queue, and returns its content."""
        queue, self._queue, self._queue_bytes = self._queue, [], 0
        self._awake.clear()
        return queue

    async def _work(self) -> None:
        network = self._network
        pause_seconds = REDIAL_SECONDS_MIN
        while True:
            await self._awake.wait()
            self._seen.clear()
            try:
                async with asyncio.timeout(DIAL_SECONDS_MAX):
                    reader, writer = await self._connect()
                try:
                    await self._greet(reader, writer)
                    pause_seconds = REDIAL_SECONDS_MIN
                    await self._send_all(reader, writer)
                finally:
                    writer.close()
                    network.metrics.peer_connections_lost += 1
            except BadFrame as problem:
                network.metrics.bad_frames += 1
                network.warn(f"closed the connection to {self.name}: {problem}")
            # OSError includes timeouts and TLS errors. uvloop raises RuntimeError if a connection has just been closed.
            except (OSError, EOFError, RuntimeError) as problem:
                if self._reachable:
                    self._reachable = False
                    ended = "it closed the connection; see its log"
                    why = getattr(problem, "strerror", ended) or "no answer"
                    network.log(f"no connection to {self.name} at {self.address}: {why}; trying again")
            network.metrics.frames_dropped += len(self._take()) >> 1
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_seconds):
                    await self._seen.wait()
            pause_seconds = min(2 * pause_seconds, REDIAL_SECONDS_MAX)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = self._network.tls and self._network.tls.dialler
        name = self.name if context else None
        return await asyncio.open_connection(*split_address(self.address), ssl=context, server_hostname=name)

    async def _greet(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        network = self._network
        _prepare(writer)
        terms = network.terms()
        writer.write(frame_content(_encode(Hello(network.config.node, self.name, terms))))
        difference = terms.difference((await _read_hello(reader)).terms)
        network.judged(self.name, difference)
        if difference:
            raise ConnectionError(0, "its settings differ from this node's")
        if not self._reachable:
            network.log(f"connected to {self.name} at {self.address}")
        self._reachable = True

    async def _send_all(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Sends all frames until the connection ends. Frames that were queued at the same time are sent in a single
        write."""
        ended = asyncio.ensure_future(reader.read(1))
        ended.add_done_callback(lambda _: self._awake.set())
        try:
            while not ended.done():
                stream = b"".join(self._take())
                self._network.metrics.peer_bytes_sent += len(stream)
                writer.write(stream)
                await writer.drain()
                await self._awake.wait()
            raise ended.exception() or EOFError
        finally:
            ended.cancel()


def split_address(address: str) -> tuple[str, int]:
    """Splits `host:port` or `[v6]:port`. Raises ValueError if the address is invalid."""
    host, _, port = address.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65_536:
        raise ValueError(f"{address!r} is not host:port")
    host.encode("idna")  # raises UnicodeError, which is a ValueError, if no host can have this name
    return host.strip("[]"), int(port)


class RealNetwork:
    """The network of a real node."""

    def __init__(self, config: Config, loop: asyncio.AbstractEventLoop, log: Callable[[str], None]) -> None:
        self.config = config
        self.loop = loop
        self.log = log
        self.metrics = Metrics()
        """The node replaces this object with its own metrics."""
        self.terms: Callable[[], Terms] = lambda: terms_of(config)
        """Returns the settings that this node must share with its peers. The node replaces this function with one that
        also considers changes of the ring."""
        self.judged: Callable[[str, str], None] = lambda peer, difference: None
        """Called with (peer, difference) after each greeting. `difference` says how the peer's terms differ from this
        node's. It is "" if the two nodes can work together."""
        self.tls = tls.contexts(config)
        self.handler: Callable[[str, bytes], None] = lambda src, frame: None
        self.warn = LimitedLog(log, loop.time)
        self._incoming: dict[asyncio.StreamWriter, str] = {}
        """Maps each accepted connection to the name of the peer, which is "" before the greeting."""
        self._peers = {
            name: Peer(name, address, self) for name, address in config.peers.items() if name != config.node
        }

    def send(self, dst: str, frame: bytes) -> None:
        peer = self._peers.get(dst)
        if peer is not None:
            peer.send(frame)
        elif dst == self.config.node:
            self.loop.call_soon(self._take, dst, frame)
        else:
            self.metrics.frames_dropped += 1

    def meet(self, node: str, address: str) -> None:
        known = self._peers.get(node)
        if node != self.config.node and address and (known is None or known.address != address):
            self._peers[node] = Peer(node, address, self)
            if known is not None:
                known.close()

    def forget(self, node: str) -> None:
        known = self._peers.pop(node, None)
        if known is not None:
            known.close()
        for connection, src in list(self._incoming.items()):
            if src == node:
                connection.transport.abort()

    def on_message(self, handler: Callable[[str, bytes], None]) -> None:
        self.handler = handler

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves a connection that another node has opened."""
        self._incoming[writer] = src = ""
        silent = [connection for connection, name in self._incoming.items() if not name]
        if len(silent) > SILENT_MAX:
            silent[0].transport.abort()
        try:
            _prepare(writer)
            hello = await _read_hello(reader)
            if not self._admits(hello, writer):
                return
            self._incoming[writer] = src = hello.src
            self._peers[src].seen()
            async for frame in _read_frames(reader):
                self._take(src, frame)
            self.metrics.peer_connections_lost += 1
        except BadFrame as problem:
            self.metrics.bad_frames += 1
            address = ":".join(map(str, writer.get_extra_info("peername", ())[:2]))
            self.warn(f"closed the connection from {src or 'an unknown peer'} at {address}: {problem}")
        except (OSError, EOFError):
            self.metrics.peer_connections_lost += bool(src)
        finally:
            del self._incoming[writer]
            writer.close()

    def _admits(self, hello: Hello, writer: asyncio.StreamWriter) -> bool:
        """Answers a greeting. Returns whether the two nodes can work together. Raises BadFrame if the peer is not
        allowed to connect."""
        if hello.dst != self.config.node:
            raise BadFrame(f"it expected to reach {hello.dst!r}; correct `peers` in its configuration")
        if hello.src not in self._peers:
            raise BadFrame(f"its name {hello.src!r} is neither in `peers` nor a member of the ring")
        if self.tls is not None and hello.src not in tls.names(writer):
            raise BadFrame(f"its certificate is not for {hello.src!r}")
        terms = self.terms()
        writer.write(frame_content(_encode(Hello(hello.dst, hello.src, terms))))
        difference = terms.difference(hello.terms)
        self.judged(hello.src, difference)
        return not difference

    def _take(self, src: str, frame: bytes) -> None:
        """Passes a frame to the node."""
        try:
            self.handler(src, frame)
        except Exception as problem:
            # A bug in the node. Only this frame is lost.
            self.log(f"bug in taking a frame from {src}: {format_traceback(problem)}")

    def close(self) -> None:
        for peer in self._peers.values():
            peer.close()
        for connection in list(self._incoming):
            connection.transport.abort()
