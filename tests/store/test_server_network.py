"""The real network between nodes, within one process: order, loss, limits, and peers that stall or misbehave."""

import asyncio
import datetime
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import simulated_time
import uvloop
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from node_processes import free_ports
from scenes import scene
from strangers import hello

from sunder.store.config import Config
from sunder.store.server import peers as way
from sunder.store.server.peers import RealNetwork


class Side:
    """The network of one node, with its received messages and log."""

    def __init__(self, name: str, ports: dict[str, int], **settings: Any) -> None:
        self.port = ports[name]
        self.received: list[tuple[str, bytes]] = []
        self.logged: list[str] = []
        peers = {peer: f"127.0.0.1:{port}" for peer, port in ports.items()}
        config = Config(node=name, peers=peers, **settings)
        self.net = RealNetwork(config, asyncio.get_running_loop(), self.logged.append)
        self.net.on_message(lambda src, frame: self.received.append((src, frame)))
        self._listener: asyncio.Server | None = None

    async def listen(self) -> None:
        context = self.net.tls and self.net.tls.listener
        self._listener = await asyncio.start_server(self.net.accept, "127.0.0.1", self.port, ssl=context)

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        self.net.close()


class Stranger:
    """A fake listener that answers a greeting, or stays silent, and never reads what follows."""

    def __init__(self, answer: bytes | None) -> None:
        self._answer = answer
        self.writers: list[asyncio.StreamWriter] = []

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        if self._answer is not None:
            writer.write(self._answer)

    def close(self) -> None:
        for writer in self.writers:
            writer.close()


async def until(condition: Callable[[], bool], meanwhile: Callable[[], None] = lambda: None) -> None:
    async with asyncio.timeout(600):
        while not condition():
            meanwhile()
            await asyncio.sleep(0.005)


def run(
    scene: Callable[[dict[str, int]], Awaitable[None]],
    loops: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> None:
    async def main() -> None:
        await scene(dict(zip("ab", free_ports(2), strict=True)))
        await asyncio.sleep(0.02)  # closed transports release their sockets in the next loop iterations

    with asyncio.Runner(loop_factory=loops) as runner:
        runner.run(main())


@scene(run)
async def test_frames_arrive_in_order_with_the_name_of_their_sender(where: dict[str, int]) -> None:
    a, b = Side("a", where), Side("b", where)
    await b.listen()
    frames = [b"%d" % i * i for i in range(200)]
    for frame in frames:
        a.net.send("b", frame)
    a.net.send("a", b"self")
    assert a.received == []
    await until(lambda: len(b.received) == len(frames) and len(a.received) == 1)
    assert b.received == [("a", frame) for frame in frames]
    assert a.received == [("a", b"self")]
    a.close()
    b.close()


@scene(run)
async def test_frames_to_an_unreachable_peer_are_dropped_and_counted(where: dict[str, int]) -> None:
    a, b = Side("a", where), Side("b", where)
    await until(lambda: a.net.metrics.frames_dropped >= 20, lambda: a.net.send("b", b"lost"))
    assert len(a.logged) == 1
    assert a.logged[0].startswith(f"no connection to b at 127.0.0.1:{where['b']}: ")
    await b.listen()
    await until(lambda: ("a", b"found") in b.received, lambda: a.net.send("b", b"found"))
    assert a.logged[1:] == [f"connected to b at 127.0.0.1:{where['b']}"]
    a.net.send("nobody", b"x")
    a.close()
    b.close()


@scene(run, loops=uvloop.new_event_loop)
async def test_a_peer_is_connected_to_again_if_its_connection_ends_while_a_frame_is_sent(
    where: dict[str, int],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    connections = list[asyncio.StreamWriter]()
    monkeypatch.setattr(way, "_prepare", connections.append)
    with closing(Side("a", where)) as a, closing(Side("b", where)) as b:
        await b.listen()
        a.net.send("b", b"before")
        await until(lambda: len(b.received) == 1)
        for each in connections:
            each.transport.abort()
        for _ in range(5):
            a.net.send("b", b"lost")
            await asyncio.sleep(0)
        await until(lambda: ("a", b"after") in b.received, lambda: a.net.send("b", b"after"))


@scene(run)
async def test_the_queue_for_a_silent_peer_is_limited(where: dict[str, int]) -> None:
    a = Side("a", where)
    stranger = Stranger(None)
    listener = await asyncio.start_server(stranger.accept, "127.0.0.1", where["b"])
    for _ in range(100):
        a.net.send("b", bytes(1 << 20))
    assert a.net.metrics.frames_dropped in range(80, 90)
    await until(lambda: len(stranger.writers) == 1)
    a.close()
    listener.close()
    stranger.close()


@scene(run)
async def test_a_stalled_connection_is_closed_and_opened_again(
    where: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(way, "STALL_SECONDS_MAX", 0.3)

    a = Side("a", where)
    stranger = Stranger(hello("b", "a", names="ab"))
    listener = await asyncio.start_server(stranger.accept, "127.0.0.1", where["b"])
    await until(lambda: len(stranger.writers) >= 2, lambda: a.net.send("b", bytes(1 << 16)))
    assert a.net.metrics.peer_connections_lost >= 1
    a.close()
    listener.close()
    stranger.close()


@scene(run)
async def test_too_many_silent_connections_do_not_keep_a_peer_out(where: dict[str, int]) -> None:
    a, b = Side("a", where), Side("b", where)
    await b.listen()
    silent = [await asyncio.open_connection("127.0.0.1", where["b"]) for _ in range(way.SILENT_MAX + 1)]
    assert await silent[0][0].read() == b""  # the node has closed the oldest connection
    a.net.send("b", b"x")
    await until(lambda: b.received == [("a", b"x")])
    for _, writer in silent:
        writer.close()
    a.close()
    b.close()


@scene(run, loops=simulated_time.Loop)
async def test_messages_of_any_size_arrive_in_order_without_delaying_others(where: dict[str, int]) -> None:
    a = Side("a", where)
    b = Side("b", where)
    await b.listen()
    sent = [b"small", bytes(20 << 20), b"", b"x" * 65_536, b"y" * 65_537, b"last"]
    for frame in sent:
        a.net.send("b", frame)
        await asyncio.sleep(0.02)
    await until(lambda: len(b.received) == len(sent))
    assert [frame for _, frame in b.received] == sent
    assert a.net.metrics.peer_connections_lost == 0
    a.close()
    b.close()


@pytest.mark.parametrize(
    ("settings", "difference"),
    [
        ({"token_ranges": 64}, "its `token_ranges` is 64, but this node's is 32"),
        ({"n": 2}, "its `n` is 2, but this node's is 3"),
        ({"mode": "lww"}, "its `mode` is lww, but this node's is siblings"),
        ({"members": ("b",)}, "its initial ring members (`members` or `peers`) differ from this node's"),
    ],
)
@scene(run)
async def test_a_node_with_other_settings_gets_no_messages_and_both_log_the_reason(
    where: dict[str, int], settings: dict[str, Any], difference: str
) -> None:
    a, b = Side("a", where), Side("b", where, **settings)
    judged: dict[str, dict[str, str]] = {"a": {}, "b": {}}
    a.net.judged, b.net.judged = judged["a"].__setitem__, judged["b"].__setitem__
    await a.listen()
    a.net.send("b", b"x")
    b.net.send("a", b"x")
    await until(lambda: bool(judged["a"] and judged["b"]))
    assert judged["a"] == {"b": difference}
    assert (a.received, b.received) == ([], [])
    a.close()
    b.close()


def _certificates(directory: Path, *names: str) -> dict[str, dict[str, str]]:
    """Creates an authority and a certificate for each name. Returns the settings of each node."""
    day = datetime.timedelta(days=1)
    now = datetime.datetime.now(datetime.UTC)
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("authority", *names)}
    settings: dict[str, dict[str, str]] = {}
    for name, key in keys.items():
        own, issuer = (
            x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)]) for text in (name, "authority")
        )
        builder = x509.CertificateBuilder(issuer, own, key.public_key(), x509.random_serial_number())
        builder = builder.not_valid_before(now - day).not_valid_after(now + day)
        builder = builder.add_extension(x509.BasicConstraints(name == "authority", None), critical=True)
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        certificate = builder.sign(keys["authority"], hashes.SHA256())
        (directory / f"{name}.pem").write_bytes(certificate.public_bytes(Encoding.PEM))
        (directory / f"{name}.key").write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        )
        settings[name] = {
            "tls_certificate": str(directory / f"{name}.pem"),
            "tls_key": str(directory / f"{name}.key"),
            "tls_authority": str(directory / "authority.pem"),
        }
    return settings


@pytest.mark.parametrize("loops", [None, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_a_certificate_is_valid_for_one_name_only(
    tmp_path: Path, loops: Callable[[], asyncio.AbstractEventLoop] | None
) -> None:
    settings = _certificates(tmp_path, "a", "b", "c")
    (tmp_path / "other").mkdir()
    foreign = _certificates(tmp_path / "other", "a")

    async def scene(_: dict[str, int]) -> None:
        where = dict(zip("abc", free_ports(3), strict=True))
        b = Side("b", where, **settings["b"])
        await b.listen()
        a = Side("a", where, **settings["a"])
        a.net.send("b", b"x" * 300_000)
        await until(lambda: b.received == [("a", b"x" * 300_000)])
        impostors = [Side("a", where, **settings["c"]), Side("a", where, **foreign["a"]), Side("a", where)]
        for impostor in impostors:
            impostor.net.send("b", b"forged")
            await until(lambda impostor=impostor: bool(impostor.logged))
        assert len(b.received) == 1
        assert "its certificate is not for 'a'" in "".join(b.logged)
        # The listener's certificate is checked too.
        c = Side("c", where, **settings["a"])
        await c.listen()
        b.net.send("c", b"confidential")
        await until(lambda: "no connection to c" in "".join(b.logged))
        assert c.received == []
        for side in (a, b, c, *impostors):
            side.close()

    run(scene, loops)
