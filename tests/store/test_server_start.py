"""The start of `python -m sunder.store`. Mistakes give a one-line message and exit status 254."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from commands import python
from node_processes import NodeProcesses, free_ports
from stored_samples import unpack

from sunder.store.__main__ import load
from sunder.store.config import Config
from sunder.store.log import VERSION
from sunder.store.server.process import Identity


def python_m_store(*arguments: str) -> tuple[int, str, str]:
    done = python("-m", "sunder.store", *arguments, at=Path.cwd())
    return done.returncode, done.stdout, done.stderr


def configured(path: Path, **settings: Any) -> str:
    http, peer, other = free_ports(3)
    usual = {
        "node": "a",
        "peers": {"a": f"127.0.0.1:{peer}", "b": f"127.0.0.1:{other}", "c": f"127.0.0.1:{other}"},
        "host": "127.0.0.1",
        "http_port": http,
        "peer_port": peer,
        "directory": str(path / "a"),
    }
    file = path / "a.json"
    file.write_bytes(msgspec.json.encode({**usual, **settings}))
    return str(file)


def test_the_example_configuration_is_valid() -> None:
    status, example, _ = python_m_store("--print-example")
    assert status == 0
    assert msgspec.json.decode(example, type=Config).node == "a"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"node": "z"}, "`peers` must include this node, 'z'"),
        ({"peers": {"a": "here", "b": "h:1", "c": "h:1"}}, "the address of 'a' in `peers` must be host:port; got 'here'"),
        ({"peers": {"a": "x..y:1", "b": "h:1", "c": "h:1"}}, "the address of 'a' in `peers` must be host:port; got 'x..y:1'"),
        ({"http_port": 8_001, "peer_port": 8_001}, "`http_port` and `peer_port` must differ; both are 8001"),
        ({"peers": {"a": "h:1", "b/c": "h:1", "c": "h:1"}}, "letters, digits, `.`, `_` and `-`, at most 64 of them; got 'b/c'"),
        ({"n": 4}, "`n` is 4, but the ring has only 3 nodes"),
        ({"w": 4}, "`w` must be at most n, which is 3"),
        ({"r": 0}, "Expected `int` >= 1 - at `$.r`"),
        ({"client_token": "c"}, "`client_token` needs an `admin_token`"),
        ({"tls_key": "a.key"}, "TLS needs three files; not set: `tls_certificate`, `tls_authority`"),
        ({"request_timeout": 5}, "unknown field `request_timeout`"),
    ],
)  # fmt: skip
def test_a_mistake_in_the_configuration_gives_one_sentence(
    tmp_path: Path, settings: dict[str, Any], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        load(configured(tmp_path, **settings))
    complaint = capsys.readouterr().err
    assert (end.value.code, message in complaint, complaint.count("\n")) == (254, True, 1)


@pytest.mark.parametrize("host", ["x..y", "192.0.2.1"])
def test_an_address_that_cannot_be_used_gives_one_sentence(tmp_path: Path, host: str) -> None:
    status, _, complaint = python_m_store("--config", configured(tmp_path, host=host))
    assert (status, "correct `host` or the port" in complaint, complaint.count("\n")) == (254, True, 1)


@pytest.mark.parametrize("content", [b"", b"{", b"[1]", b"\xff\xfe\x00", b"null"])
def test_an_invalid_configuration_file_gives_one_sentence(
    tmp_path: Path, content: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "broken.json"
    file.write_bytes(content)
    with pytest.raises(SystemExit) as end:
        load(str(file))
    complaint = capsys.readouterr().err
    assert (end.value.code, "is not a valid configuration" in complaint, complaint.count("\n")) == (
        254,
        True,
        1,
    )


@pytest.mark.parametrize("arguments", [(), ("--config", "/nowhere/at/all.json")])
def test_a_wrong_command_line_gives_one_sentence(arguments: tuple[str, ...]) -> None:
    status, _, complaint = python_m_store(*arguments)
    assert (status, complaint.count("\n")) == (254, 1)


@pytest.mark.slow
def test_the_directory_of_another_node_is_refused_and_not_changed(tmp_path: Path) -> None:
    with NodeProcesses(tmp_path) as ring:
        assert ring.put("b", "k", b"x").status == 204
        ring.stop("b")
        before = {file.name: file.read_bytes() for file in (tmp_path / "b").iterdir()}
        status, _, complaint = python_m_store("--config", configured(tmp_path, directory=str(tmp_path / "b")))
        assert (status, complaint) == (
            254,
            f"the data directory {tmp_path / 'b'} belongs to node 'b' with 32 token ranges, which can't be changed; "
            "choose another one with `directory`\n",
        )
        assert before == {file.name: file.read_bytes() for file in (tmp_path / "b").iterdir()}
        # A directory without a known owner is accepted, and belongs to this node from then on.
        file = tmp_path / "b" / "identity"
        owner = file.read_bytes()
        file.unlink()
        ring.start("b")
        assert ring.get("b", "k").body == b"x"
        assert file.read_bytes() == owner
        # A damaged file is replaced in the same way.
        ring.stop("b")
        file.write_bytes(bytes(byte ^ 0xA5 for byte in owner))
        ring.start("b")
        assert file.read_bytes() == owner


def test_an_unusable_directory_gives_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    status, _, complaint = python_m_store("--config", configured(tmp_path, directory=str(tmp_path / "file")))
    assert (status, complaint.count("\n")) == (254, 1)
    assert complaint.startswith("cannot use the data directory")


@pytest.mark.slow
def test_a_node_does_not_start_if_its_keys_were_distributed_differently(tmp_path: Path) -> None:
    with NodeProcesses(tmp_path, "a", n=1, r=1, w=1) as ring:
        assert ring.put("a", "k", b"x").status == 204
        ring.stop("a")
        where = {"directory": str(tmp_path / "a")}
        for settings, message in (
            ({"token_ranges": 64}, "belongs to node 'a' with 32 token ranges"),
            ({}, "belongs to a ring with other members"),
        ):
            status, _, complaint = python_m_store("--config", configured(tmp_path, **where, **settings))
            assert (status, message in complaint) == (254, True), complaint
        ring.start("a")
        assert ring.get("a", "k").body == b"x"


@pytest.mark.slow
def test_a_flipped_bit_does_not_make_the_data_look_like_that_of_another_ring(tmp_path: Path) -> None:
    with NodeProcesses(tmp_path, "a", n=1, r=1, w=1) as ring:
        ring.stop("a")
        intact = (file := tmp_path / "a/identity").read_bytes()
        damaged = bytearray(intact)
        damaged[intact.index(b'"members":') + 12] ^= 1
        file.write_bytes(damaged)
        ring.start("a")
        assert file.read_bytes() == intact


@pytest.mark.slow
def test_the_directory_of_the_oldest_release_opens(tmp_path: Path) -> None:
    unpack("da7f0f59f/dynamo.tar.xz", tmp_path)
    (tmp_path / "node").rename(tmp_path / "a")
    with NodeProcesses(tmp_path, "a", n=1, r=1, w=1) as ring:
        assert ring.get("a", "k").body == b"kept"


def test_the_directory_of_a_later_release_is_refused_and_not_changed(tmp_path: Path) -> None:
    (folder := tmp_path / "a").mkdir()
    identity = Identity("a", 32, 0, version=VERSION + 1).with_checksum()
    files = {"identity": msgspec.json.encode(identity), "log-000001": b"another format"}
    for name, content in files.items():
        (folder / name).write_bytes(content)
    status, _, complaint = python_m_store("--config", configured(tmp_path))
    assert (status, complaint.endswith(": upgrade sunder\n"), complaint.count("\n")) == (254, True, 1)
    assert {name: (folder / name).read_bytes() for name in files} == files
    flipped = msgspec.structs.replace(Identity("a", 32, 0).with_checksum(), version=3)
    assert flipped != flipped.with_checksum()
