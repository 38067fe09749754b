"""Makes the start of a command or a worker cheap. A short run spends most of its CPU time on imports.

Modules leave hardly any garbage, and live as long as the process. Yet Python's collector walks through all of them
during the imports, in each later full collection, and several times at the exit.
"""

import gc
import os
from contextlib import ExitStack

BLAS_THREADS = "OPENBLAS_NUM_THREADS"
"""When numpy is imported, OpenBLAS starts a thread for each core. They spin for a while, and sunder never needs them."""

_at_finish = ExitStack()


def begin(garbage_objects: int) -> None:
    """Pauses garbage collection. Call this before the large imports, and only in a process that sunder owns.

    After `finish`, the collector runs each time that the process has made `garbage_objects` new objects.
    """
    gc.set_threshold(garbage_objects)
    gc.disable()
    _at_finish.callback(gc.enable)
    _at_finish.callback(gc.freeze)
    if BLAS_THREADS not in os.environ:
        os.environ[BLAS_THREADS] = "1"
        _at_finish.callback(os.environ.pop, BLAS_THREADS)  # the user's programs must not inherit it


def finish() -> None:
    """Freezes all existing objects, and resumes garbage collection. Does nothing unless `begin` was called.

    Call this before the user's code is loaded. Python would not close a file that a frozen module has left open.
    """
    _at_finish.close()
