"""Starts the controller. It loads about 800 modules under the supervisor, so later runs begin at a checkpoint behind that."""

import gc
import os
import signal
from importlib import import_module, invalidate_caches
from importlib.machinery import SourceFileLoader

LOADED_LATER = ("forked_clients", "log_controls", "pool.pool", "programs")
"""The modules of `harness.worlds.nodes` that most runs would load after the checkpoint."""

CHUNK_BYTES = 1 << 16


def read_file(self: SourceFileLoader, path: str) -> bytes:
    """Replaces the loader's `get_data`, which causes nine stops. For most files, this causes three."""
    fd = os.open(path, os.O_RDONLY)
    try:
        chunks = [os.read(fd, CHUNK_BYTES)]
        while len(chunks[-1]) == CHUNK_BYTES:
            chunks.append(os.read(fd, CHUNK_BYTES))
    finally:
        os.close(fd)
    return b"".join(chunks)


if __name__ == "__main__":
    SourceFileLoader.get_data = read_file
    gc.disable()  # modules leave hardly any garbage
    controller = import_module("sunder.harness.worlds.lockstep.controller.main")
    for name in LOADED_LATER:
        import_module(f"sunder.harness.worlds.nodes.{name}")
    dict(import_module("sunder.checkers.registry").CHECKERS)  # this loads them
    controller.hide_addresses()
    gc.collect()
    gc.freeze()
    controller.supervisor.checkpoint()
    for number in signal.valid_signals():
        if handler := signal.getsignal(number):
            signal.signal(number, handler)
    invalidate_caches()
    gc.enable()
    controller.main()
