"""Reads files from untrusted sources within limits, and makes their text safe to show."""

import errno
import io
import os
import re
import stat
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO

from sunder.history.history import Malformed

HISTORY_BYTES_MAX = 4 << 30
"""The maximum size of a history from another tool, both before and after unpacking. Judging a history takes ten
times its size or more in memory. The option `--memory` limits this memory."""

STORED_BYTES_MAX = 256 << 20
"""The maximum size of a file in a run folder, except for the history."""

YAML_BYTES_MAX = 1 << 20
"""The maximum size of a settings file, a campaign file or a fault schedule. Parsing a file of this size takes about
five seconds."""

YAML_VALUES_MAX = 1_000_000
DEPTH_MAX = 200
"""The maximum depth of nested values. Real files need about ten."""

DIGITS_MAX = 400
"""The maximum number of digits in a number. Every 64-bit float has fewer."""

CLIENTS_MAX = 10_000
"""The maximum number of clients in a run."""

RUN_SECONDS_MAX = 30 * 86_400
"""The maximum length of a run: 30 days."""

CHUNK_BYTES = 1 << 20

_OPENED_BY = {b"\x1f\x8b": "gzip", b"BZh": "bz2", b"\xfd7zXZ": "lzma"}
"""Maps the first bytes of a compressed file to the module that opens it."""

COMPRESSED = tuple(_OPENED_BY)

COMPRESSED_SUFFIXES = (".gz", ".bz2", ".xz")


def regular(path: Path, *, follow_links: bool = True) -> BinaryIO:
    """Opens a file for reading. Raises OSError if it is not an ordinary file.

    All other files are refused because the folder may come from an untrusted source: reading from a pipe could block,
    and a device may have no end.
    """
    links = 0 if follow_links else os.O_NOFOLLOW
    file = open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | links), "rb")  # noqa: SIM115  the caller closes it
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise OSError(errno.EINVAL, "it is not a regular file", str(path))
    return file


def link_on_the_way(file: Path, folder: Path) -> Path | None:
    """Returns a symbolic link between a folder and a file inside it, or None. The file itself may be this link."""
    inner = file.relative_to(folder)
    return next(
        (folder / part for part in (inner, *inner.parents[:-1]) if (folder / part).is_symlink()), None
    )


def read_limited(path: Path, bytes_max: int = HISTORY_BYTES_MAX) -> bytes:
    """Reads a file, and unpacks it if it is compressed with gzip, bzip2 or xz.

    Raises Malformed if the content is too large or damaged. Raises OSError if the file cannot be read.
    """
    with path.open("rb") as file:
        # Read everything at once, because this avoids a copy. Ask for one byte more than expected, to notice the end
        # of the file.
        expected = os.fstat(file.fileno()).st_size
        if expected > bytes_max:  # reading it might exceed the memory limit first
            raise _too_large(bytes_max)
        return unpack_body(read_bounded(file, bytes_max, expected + 1), bytes_max)


def _too_large(bytes_max: int) -> Malformed:
    return Malformed(f"the file has more than {size(bytes_max)}, which is the limit; split it into parts")


def unreadable(problem: OSError | ValueError) -> Malformed:
    """Describes why a file cannot be opened. A ValueError means that the path contains a NUL character."""
    return Malformed(f"cannot be read ({getattr(problem, 'strerror', None) or problem}); check the path")


def read_stored_file(path: Path, bytes_max: int = STORED_BYTES_MAX) -> bytes:
    """Reads a file of a saved run. Raises OSError if it is too large, a link, or not an ordinary file.

    Such files are refused because the folder may come from an untrusted source. For example, a link could lead to a
    private file.
    """
    with regular(path, follow_links=False) as file:
        if os.fstat(file.fileno()).st_size > bytes_max:
            raise OSError(errno.EFBIG, f"it has more than {size(bytes_max)}", str(path))
        return file.read()


def head(path: Path, count: int) -> bytes:
    """Returns the first `count` bytes of a file, after unpacking. Raises OSError if the file cannot be read."""
    with regular(path) as file:
        begin = file.read(count)
        if not begin.startswith(COMPRESSED):
            return begin
        file.seek(0)
        try:
            with _open_compressed(file, begin) as inner:
                return inner.read(count)
        except _list_damage_errors():
            return b""


def _open_compressed(file: BinaryIO, begin: bytes) -> Any:
    module = next(name for mark, name in _OPENED_BY.items() if begin.startswith(mark))
    return import_module(module).open(file)


def _list_damage_errors() -> tuple[type[Exception], ...]:
    """Returns the exceptions that damaged compressed files cause."""
    return OSError, EOFError, import_module("zlib").error, import_module("lzma").LZMAError


def read_bounded(stream: BinaryIO, bytes_max: int, chunk_bytes: int = CHUNK_BYTES) -> bytes:
    """Reads a stream to its end, even if it has no known size. Raises Malformed after more than `bytes_max` bytes."""
    chunks: list[bytes] = []
    left = bytes_max
    while chunk := stream.read(max(chunk_bytes, CHUNK_BYTES)):
        left -= len(chunk)
        if left < 0:
            raise _too_large(bytes_max)
        chunks.append(chunk)
    return b"".join(chunks)


def unpack_body(body: bytes, bytes_max: int = HISTORY_BYTES_MAX) -> bytes:
    """Unpacks the content of a compressed file, and returns all other content unchanged.

    Raises Malformed if the content is damaged, compressed twice, or larger than `bytes_max` bytes after unpacking.
    """
    if body.startswith(b"\x28\xb5\x2f\xfd"):
        raise Malformed("the file is compressed with zstd; unpack it with `unzstd` first")
    if not body.startswith(COMPRESSED):
        return body
    try:
        with _open_compressed(io.BytesIO(body), body) as file:
            inner = read_bounded(file, bytes_max)
    except _list_damage_errors() as problem:
        raise Malformed(f"the compressed file is damaged ({problem}); get another copy") from None
    if inner.startswith(COMPRESSED):
        raise Malformed("the file is compressed twice; unpack it first")
    return inner


def size(count: int) -> str:
    """Formats a number of bytes.

    >>> size(1 << 30), size(3 << 20), size(500)
    ('1 GiB', '3 MiB', '500 bytes')
    """
    for unit, name in ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")):
        if count >= unit:
            return f"{count / unit:.3g} {name}"
    return f"{count} bytes"


def short(text: str, chars_max: int = 500) -> str:
    """Cuts the middle out of a long text, because a message may quote a whole file.

    >>> short("a" * 30 + "b" * 30, 20)
    'aaaaaaa ... bbbbbbbb'
    """
    half = (chars_max - 5) // 2
    return text if len(text) <= chars_max else f"{text[:half]} ... {text[len(text) - chars_max + half + 5 :]}"


def decode_text(content: bytes, errors: str = "strict") -> str:
    r"""Returns UTF-8 as text, without a byte order mark, and with `\n` for every line end. Raises Malformed if it is no UTF-8."""
    try:
        return io.TextIOWrapper(io.BytesIO(content), "utf-8-sig", errors).read()
    except UnicodeDecodeError as problem:
        line = problem.object.count(b"\n", 0, problem.start) + 1
        raise Malformed(f"line {line}: this is not valid UTF-8; give a text file in that encoding") from None


def printable(text: str, keep: str = "") -> str:
    r"""Escapes all that could control a terminal or disturb a page, except the characters in `keep`. White space becomes a blank.

    >>> print(printable("a\x1b[31m\tb"))
    a\x1b[31m b
    """

    def escape(found: re.Match[str]) -> str:
        if (char := found[0]).isprintable() or char in keep:
            return char
        return " " if char.isspace() else char.encode("unicode_escape").decode()

    return text if text.isprintable() else re.sub("[^ -~]", escape, text)
