"""Limits for files from other people: their size before and after unpacking."""

import gzip
import resource
from pathlib import Path

import pytest
from commands import python

from sunder.history import limits
from sunder.history.history import Malformed


def test_a_compressed_file_reads_like_the_plain_one(tmp_path: Path) -> None:
    (tmp_path / "h.gz").write_bytes(gzip.compress(b"one ") + gzip.compress(b"two"))
    assert limits.read_limited(tmp_path / "h.gz") == b"one two"
    assert limits.head(tmp_path / "h.gz", 5) == b"one t"


def test_a_bomb_is_refused_before_it_fills_the_memory() -> None:
    bomb = gzip.compress(bytes(1 << 26), 6)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    with pytest.raises(Malformed, match="more than 1 MiB"):
        limits.unpack_body(bomb, 1 << 20)
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 16 << 10  # KiB


def test_a_device_without_an_end_is_refused() -> None:
    with pytest.raises(Malformed, match="more than 1 MiB"):
        limits.read_limited(Path("/dev/zero"), 1 << 20)


@pytest.mark.parametrize(
    "body",
    [
        gzip.compress(gzip.compress(b"inner")),
        gzip.compress(b"cut off" * 99)[:-9],
        gzip.compress(b"flipped" * 99)[:-5] + b"\xff" * 5,
        b"\x1f\x8b no gzip at all",
        gzip.compress(b"whole") + b"rubbish",
        b"\x28\xb5\x2f\xfd\x24",
    ],
    ids=[
        "twice",
        "cut off",
        "flipped",
        "no gzip",
        "rubbish after it",
        "zstd",
    ],  # pytest's own ids would contain the time stamps of the archives
)
def test_a_damaged_archive_is_refused(body: bytes) -> None:
    with pytest.raises(Malformed, match="compressed"):
        limits.unpack_body(body)


def test_text_from_a_file_cannot_control_the_terminal() -> None:
    assert limits.printable("a\x1b[2Jb\x07\u202e\u009b") == r"a\x1b[2Jb\x07\u202e\x9b"
    assert limits.printable("a\tb\r\n", keep="\n") == "a b \n"
    assert limits.printable("käse 漢字") == "käse 漢字"


@pytest.mark.slow
@pytest.mark.parametrize("start", [b"{:type :invoke, :f :read, :process 0}\n", b""], ids=["EDN", "zeros"])
def test_a_file_above_the_size_limit_gets_no_advice_to_raise_the_memory_limit(
    tmp_path: Path, start: bytes
) -> None:
    with (tmp_path / "large.edn").open("wb") as file:
        file.write(start)
        file.truncate(5 << 30)
    done = python("-m", "sunder", "check", "large.edn", "--memory", "1GB", at=tmp_path, COLUMNS="500")
    assert "more than 4 GiB, which is the limit" in done.stdout + done.stderr
