"""Keeps other code from choosing the exit code of this process, because 0, 1 and 2 are verdicts.

Libraries end the process themselves. OpenBLAS calls `exit(1)` if memory is short, and no Python code runs after that. So
the guard registers functions of the C library as exit handlers: one prints a message, and one calls `_exit(255)`. Handlers
run in reverse order, so `conclude` overrides these by adding another. Only native code that bypasses `exit` gets past them.

This module is loaded before all others, so it imports as little as possible.
"""

import ctypes
import os
from typing import NoReturn

FAILED = 255

MESSAGE = (
    b"a library or a plugin has ended sunder, so there is no verdict. "
    b"If memory is limited, as by `ulimit -v`, allow more"
)

_libc = ctypes.CDLL(None)
_exit = os._exit
_codes: list[int] = []
"""The exit code of the command, once it has one."""


def begin() -> None:
    """Makes each exit of this process a failure, until `conclude`. Call this only in a process that sunder owns."""
    own_pid = os.getpid()

    def exit_at_once(status: int) -> NoReturn:
        if os.getpid() != own_pid:
            _exit(status)
        if not _codes:
            _libc.warnx(MESSAGE)
        _exit(_codes[0] if _codes else FAILED)

    os._exit = exit_at_once
    _call_at_exit("_exit", FAILED)
    _libc.strdup.restype = ctypes.c_void_p
    _call_at_exit("warnx", _libc.strdup(MESSAGE))


def conclude(code: int) -> None:
    """Sets the exit code of this process. Python still shuts down as usual."""
    _codes.append(code)
    _call_at_exit("_exit", code)
    _call_at_exit("fflush", 0)


def _call_at_exit(function: str, argument: int) -> None:
    _libc["__cxa_atexit"](_libc[function], ctypes.c_void_p(argument), None)
