"""Compiles kernels with numba and caches the machine code.

Loading numba takes most of a second and compiling the kernels takes half a minute. So import modules with kernels
only for large histories (see `worthwhile`).

Only numba's public interface is used, because users may have any release of it.
"""

import os
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import cache
from mmap import mmap
from pathlib import Path
from typing import Any, cast

from sunder.history.user_folders import find_user_folder


class NoColumns(Exception):
    """The history contains something that does not fit into columns. It can still be judged in ordinary Python."""


COLUMN_EVENTS_MIN = 20_000
"""The minimum number of events for which it pays to load numpy, and to build columns."""

KERNEL_EVENTS_MIN = 100_000
"""The minimum number of events for which cached kernels save the time that it takes to load them, and numba."""

COMPILING_EVENTS_MIN = 400_000
"""The minimum number of events for which it pays to compile the kernels first."""

EVENT_BYTES = 200
"""The typical length of an event in a file, in bytes."""

KERNEL_SOURCES = (
    "history/columns.py",
    "history/stored.py",
    "history/maps.py",
    "history/steps.py",
    "history/tokens.py",
    "checkers/kernels.py",
    "checkers/collections/kernels.py",
    "checkers/transactions/kernels.py",
    "checkers/transactions/precedence.py",
    "checkers/transactions/serial.py",
)
"""The files with the code of all kernels. If any of them changes, all kernels are compiled again."""

CACHE_BYTES = 8 << 20
"""The room that the cache needs. The kernels for transactions and registers take 3 MB."""

_SAMPLE_BYTES = 1024 * 1024
"""The number of lines in a file is estimated from so many of its first bytes."""

COMPILING = "compiling the checkers for large histories; this takes half a minute, but only once"
MISSING = "this history is large, and the package numba would judge it faster"
UNCACHED = "compiled code cannot be cached, so every command will compile it again"


def worthwhile(events: int) -> bool:
    """Whether compiled kernels save CPU time for a history of this size, even if they must be compiled first."""
    return events >= COMPILING_EVENTS_MIN or (events >= KERNEL_EVENTS_MIN and has_cached_kernels())


def worthwhile_for(text: bytes | mmap, begin: int = 0) -> bool:
    """Whether compiled kernels save CPU time for this file. Long events count as several short ones."""
    size, sample = len(text) - begin, text[begin : begin + _SAMPLE_BYTES]
    events = max(size * sample.count(b"\n") // max(len(sample), 1), size // EVENT_BYTES)
    return worthwhile(events)


def has_cached_kernels() -> bool:
    """Whether the cache has any kernel. This is the case if a large history was judged on this machine before."""
    folder = _cache_directory()
    return folder is not None and any(folder.glob("*/*.nbi"))


@cache
def available() -> bool:
    """Whether numba works here. If it does not, says once what to install, and ordinary Python judges the history."""
    try:
        import numba as _  # noqa: F401, PLC0415  costs most of a second  # pyright: ignore[reportMissingTypeStubs]
    except ImportError, OSError:  # OSError: numba's native library cannot be loaded
        _report_once(MISSING)
        return False
    return True


@contextmanager
def unwrapped_signals() -> Generator[None]:
    """Raises the exceptions of signal handlers unchanged. If a signal interrupts compiled code, Python raises a
    SystemError, and the exception of the signal handler is only its cause.
    """
    try:
        yield
    except SystemError as problem:
        if problem.__cause__ is None:
            raise
        raise problem.__cause__ from None


def portable[F: Callable[..., Any]](function: F) -> Callable[[bool], F]:
    """Offers a function in two versions: `portable(f)(True)` is compiled, and `portable(f)(False)` is ordinary Python.

    Use it for functions that also judge small histories. These functions must not call other kernels.
    """
    compiled = cache(lambda: kernel(function))
    return lambda fast: compiled() if fast else function


def inlined[F: Callable[..., Any]](function: F) -> F:
    """Like `kernel`, but each caller gets its own copy of the machine code.

    Use it for functions that take tuples of arrays, if they are short or have only one caller. Without a copy, passing
    the tuples may take longer than the function itself.
    """
    return kernel(function, forceinline=True)


def kernel[F: Callable[..., Any]](function: F, **options: Any) -> F:
    """Compiles a function when it is first called, or loads its machine code from the cache. `options` are those of numba.

    Kernels only work on numbers and numpy arrays. They may call other kernels, but no Python functions.
    """
    return cast("F", _numba().njit(cache=_cache_directory() is not None, **options)(function))


report: Callable[[str], None] | None = None
"""A function that receives notices about compiling and caching. The command line sets it."""


@cache
def _report_once(notice: str) -> None:
    if report is not None:
        report(notice)


@cache
def _numba() -> Any:
    import numba  # noqa: PLC0415  costs most of a second  # pyright: ignore[reportMissingTypeStubs]
    from numba.core import event  # noqa: PLC0415  # pyright: ignore

    loaded, events = cast("Any", numba), cast("Any", event)
    if folder := _cache_directory():
        loaded.config.CACHE_DIR = str(folder)

    class Compiling(events.Listener):
        """Reports when numba compiles a kernel. This happens if its machine code is not in the cache."""

        def on_start(self, event: Any) -> None:
            _report_once(COMPILING)

        def on_end(self, event: Any) -> None:
            pass

    events.register("numba:compile", Compiling())
    return loaded


@cache
def _cache_directory() -> Path | None:
    """Returns the folder for the machine code of the current kernels, or None if it is not writable.

    The folder's name contains a hash of all kernels, because numba itself would only notice changes to the file of the
    called kernel. The hash includes their location, because numba does not find its cache after they have moved.
    """
    import hashlib  # noqa: PLC0415  small histories do not need it

    top = Path(__file__).resolve().parents[1]
    code = hashlib.blake2b(os.fsencode(top), digest_size=8)
    for file in sorted(file for pattern in KERNEL_SOURCES for file in top.glob(pattern)):
        code.update(file.name.encode() + file.read_bytes())
    configured = os.environ.get("NUMBA_CACHE_DIR")
    return prepare_folder(
        Path(configured) if configured else find_user_folder("XDG_CACHE_HOME"), f"kernels-{code.hexdigest()}"
    )


def prepare_folder(parent: Path, name: str) -> Path | None:
    """Creates the folder `name` in `parent`. Returns None if it is not writable or has no room for the machine code.

    numba would raise an error in the middle of a checker if it could not save a kernel.
    """
    import tempfile  # noqa: PLC0415  small histories do not need it

    folder = parent / name
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(bytes(CACHE_BYTES))
    except OSError as problem:
        _report_once(
            f"cannot write to {folder} ({problem.strerror}): {UNCACHED}; set NUMBA_CACHE_DIR to another folder"
        )
        return None
    return folder
