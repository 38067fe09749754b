"""Starts the controller. Each run loads about 800 modules under the supervisor, so this makes loading cheaper first."""

import gc
import os
from importlib import import_module
from importlib.machinery import SourceFileLoader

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
    gc.enable()
    controller.main()
