"""The values that workloads store. Each of them has the unique id of its write, so that it can be traced.

A register stores only this id. Sets and carts store JSON text that starts with it.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from zlib import crc32

import msgspec

from sunder.workloads.connection import Value


class Body(msgspec.Struct, frozen=True):
    """The base of all values that are stored as JSON. It contains only the id of the write."""

    id: int


class Elements(Body, frozen=True):
    """A list or a set. To add an element, a client reads all elements and writes them back with the new one."""

    elements: list[Any]


RAW_BYTES_MAX = 80
"""How much of a malformed value the history keeps."""

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Body).decode


def encode(body: Body) -> str:
    return _encode(body).decode()


def readable[T: Body](values: Iterable[Value], kind: type[T]) -> list[T]:
    """Decodes values. Skips malformed ones."""
    found: list[T] = []
    for value in values:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            found.append(msgspec.json.decode(_as_bytes(value), type=kind))
    return found


def id_of(value: Value | bytes) -> int | str:
    """Returns the id of a value, or the quoted value if it is malformed. Checkers notice this, because the id of each
    write is a number."""
    if isinstance(value, int):
        return value
    try:
        return _decode(_as_bytes(value)).id
    except msgspec.DecodeError, UnicodeDecodeError:
        return quote_body(value)


def quote_body(value: Value | bytes) -> str:
    r"""Returns the first bytes of a value in quotes, with escapes for all that are not printable ASCII.

    >>> print(quote_body(b"caf\xe9\n"))
    'caf\xe9\n'
    """
    raw = _as_bytes(value)
    # The checksum keeps long answers apart that begin with the same bytes.
    rest = f"... ({len(raw):,} bytes, CRC {crc32(raw):08x})" if len(raw) > RAW_BYTES_MAX else ""
    return repr(raw[:RAW_BYTES_MAX]).removeprefix("b") + rest


def _as_bytes(value: Value | bytes) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode("utf-8", "surrogateescape")
