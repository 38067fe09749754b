"""Sends requests to the supervisor (supervisor/control.py)."""

import ctypes
from typing import Any

import msgspec

from sunder.lockstep.protocol import REQUEST

ANSWER_BYTES = 4096

_LIBC = ctypes.CDLL(None)


def ask(name: str, *arguments: object) -> Any:
    """Calls a method of `Control`, and returns its result as plain data. Raises its OSError."""
    request, answer = msgspec.msgpack.encode((name, arguments)), ctypes.create_string_buffer(ANSWER_BYTES)
    size = _LIBC.syscall(REQUEST, request, ctypes.c_long(len(request)), answer, ctypes.c_long(ANSWER_BYTES))
    assert size > 0, "this process does not run in lockstep"
    if size > ANSWER_BYTES:
        answer = ctypes.create_string_buffer(size)
        _LIBC.syscall(REQUEST, None, ctypes.c_long(0), answer, ctypes.c_long(size))
    error, result = msgspec.msgpack.decode(answer.raw[:size])
    if error:
        raise OSError(error, result)
    return result
