"""Large values: with `--set large_values=true`, clients get some of their numbers as long text, such as `large.41.qhxw...`.

The text depends only on the number and on the limit of the run. So a replay writes the same bytes, an answer can be
checked without memory, and the history keeps only the number.
"""

import re
from hashlib import shake_128
from string import ascii_lowercase
from typing import Any, cast

from msgspec.structs import replace

from sunder.machine.draws import Draws
from sunder.workloads import body
from sunder.workloads.connection import Siblings
from sunder.workloads.workload import Workload

WRITES = frozenset({"write", "cas", "enqueue", "send"})
"""The methods of a client that get large values. Their arguments after the key are values."""

SECTOR_BYTES = 512
BOUNDARIES = (SECTOR_BYTES, 4_096, 32_768, 65_536, 1 << 20)
"""Sizes at which storage and protocols often take another path: a sector, a page, a block of a log, a length of 16 bits,
and a buffer."""

BYTES_MAX = 16 << 20
"""The highest limit that a database may declare. One larger value could outlast a timeout, or fill a disk of the test."""

NEAR_BYTES = 64
"""A size is at most this far from its boundary, because a record also has a key and a header."""

EVERY_MIN, MEAN_BYTES_MAX = 8, 2_048
"""One value in so many is near each boundary. Large sizes are rarer, so that each adds at most so much to the mean size."""

CUT, CHANGED = "cut to", "changed after"
"""What an answer says about a damaged value, after its number."""

PREFIX = "large."
FORM = re.escape(PREFIX) + r"(\d{1,19})\.[a-z]*"
"""A regular expression for a large value, or its beginning. The padding has no digits, so it never looks like a key or a value."""

_LETTERS = bytes(ord(ascii_lowercase[byte % len(ascii_lowercase)]) for byte in range(256))
_DRAWS = Draws(0, "large values")


def suits(workload: Workload, client: type) -> bool:
    """Whether these clients can get large values. A client's own `perform` gets operations as the history has them."""
    return workload.allows_large_values and not hasattr(client, "perform")


def pad(value: Any, bytes_max: int) -> Any:
    """Returns what the database gets for a value: mostly the same, and otherwise ASCII text of at most `bytes_max` bytes."""
    if type(value) is not int or value < 0:
        return value
    for boundary in (bytes_max, *(each for each in reversed(BOUNDARIES) if each < bytes_max)):
        if _DRAWS.one_in(max(EVERY_MIN, boundary // MEAN_BYTES_MAX), "boundary", value, boundary):
            size = min(bytes_max, boundary + _DRAWS.between(-NEAR_BYTES, NEAR_BYTES, "size", value))
            head = f"{PREFIX}{value}."
            return head + shake_128(head.encode()).digest(size - len(head)).translate(_LETTERS).decode()
    return value


def unpad(answer: Any, bytes_max: int) -> Any:
    """Replaces each large value in an answer with its number.

    A damaged value becomes a short text. No client has written that, so the checkers report it.
    """
    match answer:
        case str():
            return _read_text(answer, bytes_max)
        case list():
            return [unpad(each, bytes_max) for each in cast("list[Any]", answer)]
        case Siblings():
            return replace(answer, values=tuple(unpad(each, bytes_max) for each in answer.values))
        case _:
            return answer


def _read_text(text: str, bytes_max: int) -> int | str:
    found = re.match(FORM, text)
    if not found or not isinstance(written := pad(number := int(found[1]), bytes_max), str):
        return body.quote_body(text) if len(text) > body.RAW_BYTES_MAX else text
    if text == written:
        return number
    pairs = enumerate(zip(text, written, strict=False))
    intact = next((at for at, (got, sent) in pairs if got != sent), min(len(text), len(written)))
    if intact == len(text):
        return f"{number}, {CUT} {intact:,} of its {len(written):,} bytes"
    return f"{number}, {CHANGED} {intact:,} of its {len(written):,} bytes"
