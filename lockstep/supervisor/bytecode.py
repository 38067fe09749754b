"""Gives Python the same compiled modules in each run.

Compiling a module makes other system calls than loading it, and leaves other objects in memory. So programs must not
see the `.pyc` files of the host. They look in BYTECODE instead, which starts empty. To save their time, the supervisor
puts each file there just before they open it. It can do so only for its own version of Python.
"""

import marshal
import os
import re
import struct
import sys
import warnings
from contextlib import suppress
from functools import cache, partial
from importlib.util import MAGIC_NUMBER
from pathlib import Path

from xxhash import xxh3_64_digest, xxh3_128_hexdigest

from sunder.lockstep.host import find_cache
from sunder.lockstep.protocol import BYTECODE
from sunder.lockstep.supervisor import linux

SUFFIX = f".{sys.implementation.cache_tag}.pyc"
HEADER = struct.Struct("<4s4xII")
"""The version, and the time and the size of the source (PEP 552)."""
CACHE = find_cache() / "bytecode"
CHECKSUM_BYTES = 8
INSTALLED = re.compile(
    rf"/lib/python|-packages/|^/opt/sunder/|^{re.escape(str(Path(__file__).resolve().parents[2]))}/"
)
"""Matches the files of Python, of its packages and of sunder. Only these are cached, because the user's may hold secrets."""


def provide(root: int, path: str, began_ns: int) -> str:
    """Prepares a path that a node is about to read. Returns the source if the path is bytecode, or else the path itself.

    `root` is the node's root folder, and `began_ns` is as for `Metadata`.
    """
    if not (path.startswith(f"{BYTECODE}/") and path.endswith(SUFFIX)):
        return path
    source = path.removeprefix(BYTECODE).removesuffix(SUFFIX) + ".py"
    opener = partial(_open, root)
    # After an error, the program compiles the source itself, and reports what is wrong with it.
    with (
        suppress(OSError, SyntaxError, ValueError, RecursionError),
        open(source, "rb", opener=opener) as file,
    ):
        status = os.fstat(file.fileno())
        if status.st_mtime_ns < began_ns:  # a newer file shows a simulated time, and may change again
            header = HEADER.pack(MAGIC_NUMBER, int(status.st_mtime) % 2**32, status.st_size % 2**32)
            os.close(linux.make_folders(root, os.path.dirname(path)))
            with open(path, "xb", opener=opener) as compiled:
                make = _read_cached if INSTALLED.search(source) else _compile_once
                compiled.write(header + make(file.read(status.st_size)))
    return source


def _open(root: int, path: str, flags: int) -> int:
    return linux.open_in_root(root, path, flags | os.O_NONBLOCK, 0o644 if flags & os.O_CREAT else 0)


def _compile(source: bytes) -> bytes:
    """The code has no file name, because Python adds that when it loads the code. So copies of a file share the cache."""
    with warnings.catch_warnings(action="ignore"):
        return marshal.dumps(compile(source, "", "exec", dont_inherit=True, optimize=0))


_compile_once = cache(_compile)


def _read_cached(source: bytes) -> bytes:
    kept = CACHE / xxh3_128_hexdigest(sys.version.encode() + source)
    with suppress(OSError):
        content = kept.read_bytes()
        if content[:CHECKSUM_BYTES] == xxh3_64_digest(code := content[CHECKSUM_BYTES:]):
            return code
    code = _compile(source)
    with suppress(OSError):  # the cache only saves time
        CACHE.mkdir(parents=True, exist_ok=True)
        kept.write_bytes(xxh3_64_digest(code) + code)  # another run may read half of it
    return code
