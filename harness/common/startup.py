"""Makes the start of a command or a worker cheap. A short run spends most of its CPU time on imports.

Modules leave hardly any garbage, and live as long as the process. Yet Python's collector walks through all of them
during the imports, in each later full collection, and several times at the exit.
"""

import gc
import os

_NO_COLLECTIONS = 0
"""The threshold that turns automatic collections off. Unlike `gc.disable`, nothing else in sunder uses it."""


def begin() -> None:
    """Pauses garbage collection. Call this before the imports, and only in a process that sunder owns."""
    gc.set_threshold(_NO_COLLECTIONS)
    # sunder needs no linear algebra. But numpy's OpenBLAS starts a thread for each core, and these spin for a while.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")


def finish(garbage_objects: int) -> None:
    """Hides what has been loaded from the collector, which then runs after each `garbage_objects` new objects.

    Does nothing unless `begin` was called. So a user's program that calls sunder keeps its own settings.
    """
    if gc.get_threshold()[0] == _NO_COLLECTIONS:
        gc.freeze()
        gc.set_threshold(garbage_objects)
