"""Calls a gRPC method without arguments over a plain socket, so that a client needs no gRPC library for a single call."""

import socket
from io import BytesIO

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, GO_AWAY = 0, 1, 3, 4, 7
END_STREAM, END_HEADERS = 1, 4
PREFIX_BYTES = 5
"""Each message begins with a flag for compression, and with its length."""


def call(node, method, timeout_seconds, metadata):
    """Returns the decoded answer, which must fit into one frame. Raises ConnectionError if there is none."""
    fields = {":method": "POST", ":scheme": "http", ":path": method, ":authority": node.name}
    fields |= {"content-type": "application/grpc", "te": "trailers", **metadata}
    headers = b"".join(b"\0" + _encode_text(name) + _encode_text(text) for name, text in fields.items())
    request = _encode_frame(SETTINGS, 0, 0, b"") + _encode_frame(HEADERS, END_HEADERS, 1, headers)
    request += _encode_frame(DATA, END_STREAM, 1, bytes(PREFIX_BYTES))
    with socket.create_connection((node.address, node.port), timeout_seconds) as server:
        server.sendall(PREFACE + request)
        with server.makefile("rb") as frames:
            while head := frames.read(9):
                kind, flags, content = head[3], head[4], frames.read(int.from_bytes(head[:3]))
                if kind == DATA:
                    return decode(content[PREFIX_BYTES:])
                if kind in (RESET, GO_AWAY) or (kind == HEADERS and flags & END_STREAM):
                    break
    raise ConnectionError(f"{method} returned no answer")


def decode(message):
    r"""Returns the fields of a protobuf message by their numbers. Knows only whole numbers, and fields with a length.

    >>> decode(b"\x0a\x02\x18\x07\x10\xac\x02"), decode(b"\x18" + b"\xff" * 9 + b"\x01")
    ({1: b'\x18\x07', 2: 300}, {3: -1})
    """
    fields, rest = {}, BytesIO(message)
    while rest.tell() < len(message):
        tag, number = _read_number(rest), _read_number(rest)
        fields[tag >> 3] = rest.read(number) if tag & 7 else number - (number >> 63 << 64)
    return fields


def _read_number(rest):
    [byte] = rest.read(1)
    return byte & 0x7F | (_read_number(rest) << 7 if byte & 0x80 else 0)


def _encode_text(text):
    return bytes([len(text)]) + text.encode()


def _encode_frame(kind, flags, stream, content):
    return len(content).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + content
