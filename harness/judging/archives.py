"""Unpacks capsules of sunder and archives of other tools' runs."""

import hashlib
import lzma
import shutil
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import IO

from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.history import limits

SUFFIX = ".sunder"
UNPACKED = Path("runs/capsules")

BYTES_MAX = 8 << 30
"""The maximum size of an archive's unpacked content."""

RATIO_MAX = 200
"""The maximum ratio between the size of the unpacked content and the size of the archive. Histories usually compress to
about a tenth of their size.
"""

ENTRIES_MAX = 10_000

SUFFIXES = frozenset({"", ".bz2", ".edn", ".gz", ".json", ".jsonl", ".log", ".txt", ".xz", ".yaml"})
"""The suffixes of files that are unpacked. Only these files can belong to a history."""


def unpack_archive(path: Path) -> Path:
    """Unpacks an archive. Returns the folder with its content, or the only file or folder in it.

    If the file is not an archive, returns its path unchanged. Raises UsageError if the archive is damaged.
    """
    if not _is_archive(path):
        return path
    try:
        with path.open("rb") as content:
            digest = hashlib.file_digest(content, "sha256").hexdigest()[:12]
        folder = UNPACKED / f"{path.name.removesuffix(SUFFIX)}-{digest}"
        if not folder.is_dir():
            _unpack(_harmless(path), folder)
        while folder.is_dir() and len(inside := list(folder.iterdir())) == 1:
            [folder] = inside
        return folder
    except OSError as problem:
        raise UsageError(
            f"{path} cannot be unpacked into {UNPACKED}: {problem.strerror or problem}"
        ) from None
    except (
        zipfile.BadZipFile,
        tarfile.TarError,
        zlib.error,
        lzma.LZMAError,
        EOFError,
        ValueError,
        NotImplementedError,
        RuntimeError,
    ) as problem:
        raise UsageError(f"{path} is damaged and cannot be unpacked ({problem}): get another copy") from None


def _is_archive(path: Path) -> bool:
    with suppress(OSError, EOFError, zlib.error, lzma.LZMAError):  # treat a damaged file as an ordinary file
        if limits.head(path, 4) == b"PK\3\4":  # `is_zipfile` does not recognise capsules that were cut off
            return True
        return _is_tar(path) or zipfile.is_zipfile(path)
    return False


def _is_tar(path: Path) -> bool:
    # tarfile would take a file of zeros for the old format of lzma, and search all of it for an entry.
    return any(limits.head(path, tarfile.BLOCKSIZE)) and tarfile.is_tarfile(path)


def _harmless(path: Path) -> Iterator[tuple[str, IO[bytes]]]:
    """Yields the files that can belong to a history, each with its name. Leaves out links, and names that lead out of the
    archive.
    """
    left = min(BYTES_MAX, RATIO_MAX * path.stat().st_size)
    for count, (name, size, file) in enumerate(_files(path)):
        left -= size
        if count >= ENTRIES_MAX or left < 0:
            raise UsageError(f"{path} is too large: unpack it, and give the folder")
        parts = PurePosixPath(name).parts
        # Skip `..` and absolute paths, which lead out of the archive. Also skip hidden files, and __MACOSX, which macOS adds.
        hidden = any(part.startswith((".", "/", "__MACOSX")) for part in parts)
        if parts[:1] == (run_files.CLIENT,) and name.endswith(".txt"):  # such as the copy of .env
            hidden = ".." in parts
        if PurePosixPath(name).suffix in SUFFIXES and name.isprintable() and not hidden:
            yield name, file


def _files(path: Path) -> Iterator[tuple[str, int, IO[bytes]]]:
    """Yields the name, the size and the content of each file in an archive."""
    if not _is_tar(path):
        with zipfile.ZipFile(path) as archive:
            for entry in archive.infolist():
                if not entry.is_dir():
                    yield entry.filename, entry.file_size, archive.open(entry)
        return
    with tarfile.open(path) as archive:
        for member in archive:
            if member.isreg() and (file := archive.extractfile(member)) is not None:
                yield member.name, member.size, file


def _unpack(files: Iterator[tuple[str, IO[bytes]]], folder: Path) -> None:
    """Unpacks into a temporary directory first, so that the final folder is never incomplete."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    temporary = Path(tempfile.mkdtemp(prefix=f".{folder.name}-", dir=folder.parent))
    try:
        for name, content in files:
            (temporary / name).parent.mkdir(parents=True, exist_ok=True)
            with content, (temporary / name).open("wb") as file:
                shutil.copyfileobj(content, file)
        temporary.chmod(0o755)
        # The folder may already exist if another process has unpacked the same archive.
        with suppress(OSError):
            temporary.rename(folder)
    finally:
        shutil.rmtree(temporary, ignore_errors=True)
