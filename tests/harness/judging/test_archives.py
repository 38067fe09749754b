"""An archive, such as the attachment of a bug report, is judged like the files in it. Opening it has no side
effects."""

import io
import lzma
import os
import tarfile
import zipfile
from collections.abc import Mapping
from pathlib import Path

import msgspec
import pytest
from commands import printed, refused

from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import sources

GOOD = b"""{:process 0, :type :invoke, :f :write, :value 1}
{:process 0, :type :ok, :f :write, :value 1}
{:process 0, :type :invoke, :f :read, :value nil}
{:process 0, :type :ok, :f :read, :value 1}
"""
BAD = GOOD.replace(b":read, :value 1", b":read, :value 2")
STORE = "store/etcd/20260105T100000.000Z"


def packed(name: str, files: Mapping[str, bytes], *links: tuple[str, str]) -> str:
    """Writes an archive with these files. Its name decides the format. `links` are pairs of a name and its target."""
    if name.endswith(".zip"):
        with zipfile.ZipFile(name, "w", zipfile.ZIP_DEFLATED) as archive:
            for path, content in files.items():
                archive.writestr(path, content)
        return name
    with tarfile.open(name, "w:" + name.partition(".tar")[2].lstrip(".")) as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
        for path, target in links:
            entry = tarfile.TarInfo(path)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
    return name


@pytest.fixture(autouse=True)
def _here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("name", "path"),
    [
        ("run.zip", f"{STORE}/history.edn"),
        ("run.tar.gz", "history.edn"),
        ("run.tar", "deep/history.edn.xz"),
        ("run.tar.xz", "mine/my-history.edn"),
        ("run.tar.bz2", f"{STORE}/history.edn"),
    ],
)
def test_every_command_reads_a_history_in_an_archive(name: str, path: str) -> None:
    content = lzma.compress(BAD) if path.endswith(".xz") else BAD
    archive = packed(name, {path: content, "__MACOSX/x/._history.edn": b"x", ".DS_Store": b"x"})
    assert call(["check", archive]) == 1
    assert call(["explain", archive]) == 1
    assert call(["export", "--edn", archive]) == 0
    assert Path(printed(["report", archive]).out.strip()).is_file()


def test_a_damaged_archive_is_refused_in_one_sentence() -> None:
    archive = Path(packed("run.tar.xz", {"history.edn": os.urandom(100_000)}))
    content = bytearray(archive.read_bytes())
    content[50_000:50_100] = bytes(100)
    archive.write_bytes(content)
    refused(["check", str(archive)])


def test_a_zip_archive_at_the_end_of_a_tar_archive_is_not_opened_instead() -> None:
    inner = Path(packed("inner.zip", {"history.edn": GOOD})).read_bytes()
    assert call(["check", packed("run.tar", {"a/history.edn": BAD, "a/site.zip": inner})]) == 1


def test_all_histories_of_a_store_folder_are_judged() -> None:
    archive = packed("store.tar.gz", {f"store/a/{i}/history.edn": body for i, body in enumerate((GOOD, BAD))})
    verdicts = [
        msgspec.json.decode(line)["verdict"]
        for line in printed(["check", "--json", archive], 1).out.splitlines()
    ]
    assert verdicts == ["valid", "invalid"]


def test_an_archive_writes_only_plain_files_into_its_own_folder() -> None:
    names = (
        "../outside.edn",
        "/tmp/outside.edn",
        "a/../../outside.edn",
        "run/evil.py",
        "run/a.edn",
        "run/b.edn",
    )
    for name in ("evil.tar", "evil.zip"):
        archive = packed(name, dict.fromkeys(names, GOOD), ("run/link.edn", "/etc/passwd"), ("out", "/tmp"))
        folder = sources.open_source(Path(archive))
        assert sorted(os.listdir(folder)) == ["a.edn", "b.edn"]
    assert [*Path().glob("outside*"), *Path("..").glob("outside*"), *Path("/tmp").glob("outside.edn")] == []


@pytest.mark.slow
def test_an_archive_that_would_fill_the_disk_is_refused() -> None:
    archive = packed("bomb.tar.gz", {"history.edn": bytes(64 << 20)})
    with pytest.raises(UsageError, match="is too large"):
        sources.open_source(Path(archive))
    assert list(Path("runs/capsules").iterdir()) == []


def test_an_archive_without_a_history_is_refused_in_one_sentence() -> None:
    refused(["check", packed("other.zip", {"a": b"b"})])
    refused(["check", packed("empty.zip", {"a.py": b"b"})])
