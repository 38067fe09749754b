"""Turns bytes into readable text without knowing their protocol.

It tries common encodings, and accepts one only if it accounts for every byte: HTTP/1 and HTTP/2, text, MessagePack and
Protocol Buffers. If none fits, it looks for length-prefixed messages within the bytes, and for words. All of this is a
guess.
"""

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, cast

import msgspec
import numpy as np

BYTES_MAX, DEPTH_MAX, LENGTHS_MAX, HEX_BYTES_MAX = 8_192, 8, 48, 12
CHANGED_BYTES_MAX, CONTEXT_BYTES, GLUED_BYTES_MAX = 32, 32, 2

_HTTP = re.compile(rb"(?s)([A-Z]+ \S+(?= HTTP/1)|HTTP/1\.\d \d+).*?\r\n\r\n")
_CHUNK = re.compile(rb"([0-9a-f]{1,6})\r\n")
_BASE64 = re.compile(r'"(?![a-z]+")([A-Za-z0-9+/]{2,}={0,2})"(?!:)')
_LENGTH = re.compile(rb"(?s)(?=\0\0(?!\0\0)..|(?!\0\0)..\0\0)")
_NAMED_MAP = re.compile(rb"(?s)(?:[\x81-\x8f]|\xde\0.)[\xa1-\xbf]\w")
_SHORT_ARRAY, _SHORT_STRING, VALUES_MAX = 0x90, 0xA0, 16
_WORD = re.compile(rb"[ -~]{4,}|\w{2,}|(?<=\x01)\w")
_FRAMES = ("DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH", "PING", "GOAWAY", "WINDOW_UPDATE")


def describe(content: bytes, depth: int = 0) -> str:
    r"""Returns one line. Fields of Protocol Buffers appear as `{number:value}`, and unknown bytes as `<hex>`.

    Frames of HTTP/2 without content are left out, so the line may be empty.

    >>> describe(b"\x01\0\0\0\x08\x08\x03\x12\x04\x0a\x02k7")
    '<01> {1:3 2:{1:"k7"}}'
    """
    content = content[:BYTES_MAX]
    if content and not any(content):
        return "<00>"
    if depth > DEPTH_MAX:
        return _find_words(content)
    for decode in (_read_http, _read_text, _read_http2, _read_message):
        with suppress(ValueError):
            return decode(content, depth + 1)
    return (
        " ".join(filter(None, _split_at_lengths(content, depth + 1))) if depth < 3 else _find_words(content)
    )


def may_have(content: bytes, word: bytes) -> bool:
    """Whether a word may be in the description of some bytes. This is much cheaper than `describe`."""
    return word in content or base64.b64encode(word) in content


def count_changes(old: bytes, new: bytes) -> int:
    """Returns how many bytes differ between two contents of one size."""
    return int(np.count_nonzero(np.frombuffer(old, np.uint8) != np.frombuffer(new, np.uint8)))


def describe_changes(old: bytes, new: bytes) -> str:
    r"""Lists the bytes that differ, each with the word before it. Returns nothing if they are too many.

    >>> describe_changes(b"index\0\x07", b"index\0\x09")
    'byte 6 (after index) <07> → <09>'
    """
    if count_changes(old, new) > CHANGED_BYTES_MAX:
        return ""
    parts: list[str] = []
    for changed in re.finditer(rb"\x01+", bytes(a != b for a, b in zip(old, new, strict=True))):
        start, end = changed.span()
        words = re.findall(rb"\w{4,}", new[max(0, start - CONTEXT_BYTES) : start])
        place = f"byte {start} (after {words[-1].decode()})" if words else f"byte {start}"
        parts.append(f"{place} <{old[start:end].hex()}> → <{new[start:end].hex()}>")
    return ", ".join(parts)


def _read_http(content: bytes, depth: int) -> str:
    if head := _HTTP.match(content):
        return f"{head[1].decode()} {describe(content[head.end() :], depth)}".rstrip()
    chunks: list[bytes] = []
    while (size := _CHUNK.match(content)) and content.startswith(
        b"\r\n", end := size.end() + int(size[1], 16)
    ):
        chunks.append(content[size.end() : end])
        content = content[end + 2 :]
    if content or not chunks:
        raise ValueError
    return describe(b"".join(chunks), depth)


def _read_text(content: bytes, depth: int) -> str:
    text = re.sub(r"[\r\n\t]+", " ", content.decode()).strip(" ")
    if not text.isprintable():
        raise ValueError
    return _BASE64.sub(_read_base64, text)


def _read_base64(quoted: re.Match[str]) -> str:
    with suppress(ValueError):
        if (text := base64.b64decode(quoted[1]).decode("ascii")).isprintable():
            return f"base64({text})"
    return quoted[0]


def _read_http2(content: bytes, depth: int) -> str:
    frames: list[tuple[str, int, bytes]] = []
    while content:
        end, stream = 9 + int.from_bytes(content[:3]), int.from_bytes(content[5:9])
        if end > len(content) or content[3] >= len(_FRAMES) or stream >> 24 or not (stream or content[3] > 3):
            raise ValueError
        frames.append((_FRAMES[content[3]], stream, content[9:end]))
        content = content[end:]
    return " ".join(
        f"{name}({stream})" + (f" {describe(body, depth)}" if name == "DATA" else "")
        for name, stream, body in frames
        if name in ("RST_STREAM", "GOAWAY") or (name == "DATA" and body)
    )


def _read_message(content: bytes, depth: int) -> str:
    if values := _read_message_pack(content):
        return " ".join(_show(each, depth) for each in values)
    fields = [*_read_fields(iter(content))]
    return (
        "{" + " ".join(f"{number}:{_show(value, depth)}" for number, value in fields if _is_set(value)) + "}"
    )


def _read_message_pack(content: bytes) -> list[Any]:
    """Decodes a sequence of MessagePack values, such as the type, header and body of an RPC. Returns [] if the bytes are not one.

    Many arbitrary bytes are valid MessagePack for small numbers. So a sequence of several values counts only if it
    contains a map with string keys.
    """
    is_single = b"\x81" <= content[:1] <= b"\x9f"  # a short map or array
    for number in range(1, VALUES_MAX if _NAMED_MAP.search(content) else 1 + is_single):
        with suppress(ValueError, msgspec.MsgspecError, RecursionError, TypeError):
            values: list[Any] = msgspec.msgpack.decode(bytes([_SHORT_ARRAY + number]) + content)
            if (is_single and number == 1) or any(type(each) is dict and each != {} for each in values):
                return values
    return []


def _is_set(value: int | bytes) -> bool:
    """Whether a field differs from its default. Some encoders also send zeros, and messages that have only zeros."""
    with suppress(ValueError):
        if isinstance(value, bytes) and len(value) < 32:
            return any(_is_set(each) for _, each in _read_fields(iter(value)))
    return bool(value)


def _read_fields(stream: Iterator[int]) -> Iterator[tuple[int, int | bytes]]:
    """Yields the fields of a Protocol Buffers message. Raises ValueError if the bytes are not such a message."""
    for first in stream:
        number, kind = divmod(first if first < 128 else first - 128 + (_read_varint(stream) << 7), 8)
        if not 0 < number < 2_048 or kind not in (0, 1, 2, 5):
            raise ValueError
        if kind == 0:
            yield number, _read_varint(stream)
            continue
        size = {1: 8, 5: 4}.get(kind) or _read_varint(stream)
        if len(content := bytes(islice(stream, size))) < size:
            raise ValueError
        yield number, content if kind == 2 else int.from_bytes(content, "little")


def _read_varint(stream: Iterator[int]) -> int:
    value = 0
    for place, byte in enumerate(islice(stream, 10)):
        value |= (byte & 127) << 7 * place
        if byte < 128:
            return value
    raise ValueError


def _show(value: Any, depth: int) -> str:
    match value:
        case list() | dict() if depth > DEPTH_MAX:
            return "…"
        case list():
            return f"[{' '.join(_show(each, depth + 1) for each in cast('list[Any]', value))}]"
        case dict():
            pairs = cast("dict[Any, Any]", value).items()
            return "{" + " ".join(f"{name}:{_show(each, depth + 1)}" for name, each in pairs) + "}"
        case bytes():
            is_word = value.isascii() and value.decode().isprintable()
            return _quote(value.decode()) if is_word else describe(value, depth)
        case int() if value >= 1 << 48:  # probably an id, which logs tend to have in hex
            return f"{f'{value:x}'[:4]}…{value & 0xFFFF:04x}"
        case _:
            return msgspec.json.encode(value, enc_hook=lambda _: "?").decode()


def _quote(text: str) -> str:
    return text if text.startswith('"') else f'"{text}"'


def _split_at_lengths(content: bytes, depth: int) -> Iterator[str]:
    """Yields text for the length-prefixed messages in the bytes, and for the words between them.

    The length has four bytes, in either byte order. Four more bytes may lie between it and the message.
    """
    done = 0
    for at in (each.start() for each in islice(_LENGTH.finditer(content), LENGTHS_MAX)):
        size = min(int.from_bytes(content[at : at + 4]), int.from_bytes(content[at : at + 4], "little"))
        for start in (at + 4, at + 8):
            end = start + size
            if at >= done and start + 4 <= end <= len(content):
                with suppress(ValueError):
                    yield from (_find_words(content[done:at]), _read_message(content[start:end], depth))
                    done = end
    yield _find_words(content[done:])


def _find_words(content: bytes) -> str:
    """Returns the words, and the bytes between them in hex. Leaves out zeros, which mostly pad numbers."""
    parts: list[str] = []
    done = 0
    while word := _WORD.search(content, done):
        start, end = word.span()
        # A length-prefixed word ends where its length says, even if the next byte looks like a letter.
        length = content[start - 1] if start else 0
        length -= _SHORT_STRING if length > _SHORT_STRING else 0
        if length >= 2 and 0 < end - start - length <= GLUED_BYTES_MAX:
            end = start + length
            parts += (
                _show_bytes(content[done:start]),
                content[start:end].decode(),
                _show_bytes(content[end : word.end()]),
            )
        else:
            parts += _show_bytes(content[done:start]), word[0].decode()
        done = word.end()
    return " ".join(filter(None, (*parts, _show_bytes(content[done:]))))


def _show_bytes(content: bytes) -> str:
    part = re.sub(rb"\0\0+", b"\0", content).strip(b"\0")
    return f"<{part[:HEX_BYTES_MAX].hex()}{'…' if len(part) > HEX_BYTES_MAX else ''}>" if part else ""
