"""The values that workloads store: JSON that starts with the unique id of the write, so that each value can be traced."""

from contextlib import suppress
from typing import Any, TypeVar
from zlib import crc32

import msgspec


class Body(msgspec.Struct, frozen=True):
    """The base of all stored values. It contains only the id of the write."""

    id: int


class Elements(Body, frozen=True):
    """A list or a set. To add an element, a client reads all elements and writes them back with the new one."""

    elements: list[Any]


RAW_BYTES_MAX = 80
"""How much of a malformed body the history keeps."""

encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Body).decode

T = TypeVar("T", bound=Body)


def readable(bodies: tuple[bytes, ...], kind: type[T]) -> list[T]:
    """Decodes bodies. Skips malformed ones."""
    found: list[T] = []
    for body in bodies:
        with suppress(msgspec.DecodeError):
            found.append(msgspec.json.decode(body, type=kind))
    return found


def id_of(body: bytes) -> int | str:
    """Returns the id in a stored body, or the quoted body if it is malformed. Checkers notice this, because the id of each
    write is a number."""
    try:
        return _decode(body).id
    except (msgspec.DecodeError, UnicodeDecodeError):
        return quote_body(body)


def quote_body(body: bytes) -> str:
    r"""Returns the first bytes of a body in quotes, with escapes for all that are not printable ASCII.

    >>> print(quote_body(b"caf\xe9\n"))
    'caf\xe9\n'
    """
    # The checksum keeps long answers apart that begin with the same bytes.
    rest = f"... ({len(body):,} bytes, CRC {crc32(body):08x})" if len(body) > RAW_BYTES_MAX else ""
    return repr(body[:RAW_BYTES_MAX]).removeprefix("b") + rest


def ids(bodies: tuple[bytes, ...]) -> list[Any]:
    """The ids of stored bodies, in order."""
    return [id_of(b) for b in bodies]
