"""Copies the history out of lockstep while it grows, so that a killed run has it.

Its secrets are masked here, and not inside. The work of masking would change the run.
"""

import zlib
from dataclasses import dataclass
from pathlib import Path

from sunder.harness.common import masking
from sunder.history.blocks import compress


@dataclass
class HistoryCopy:
    path: Path
    _read_bytes: int = 0
    _unwritten: bytes = b""

    def update(self, source: Path) -> bool:
        """Appends the new blocks of the history. Returns whether the copy is complete."""
        try:
            with source.open("rb") as old:
                old.seek(self._read_bytes)
                self._take(old.read())
            with self.path.open("ab", buffering=0) as new:
                while self._unwritten:
                    self._unwritten = self._unwritten[new.write(self._unwritten) :]
        except OSError:
            return False
        return True

    def _take(self, blocks: bytes) -> None:
        if not masking.has_secrets():
            self._read_bytes += len(blocks)
            self._unwritten += blocks
            return
        while blocks:
            lines = (unpacker := zlib.decompressobj(wbits=31)).decompress(blocks)
            if not unpacker.eof:  # the controller is still writing this block
                return
            self._read_bytes += len(blocks) - len(unpacker.unused_data)
            self._unwritten += compress(masking.mask_history(lines))
            blocks = unpacker.unused_data
