"""The trace of a run: one line for each step on a node, for all bytes that are sent or written, and for each file of data.

Two runs are equal if their traces are. The lines contain no addresses, because these differ between machines.
"""

import gzip

from xxhash import xxh3_64, xxh32_hexdigest

LINES_MAX = 10_000


class Trace:
    """Writes to a gzip file. Drops all lines until `begin`."""

    def __init__(self, path: str) -> None:
        self._file = gzip.GzipFile(path, "wb", 1, mtime=0)
        self._hash = xxh3_64()
        self._lines: list[str] = []
        self._has_begun = False

    def begin(self) -> None:
        self._lines.clear()
        self._has_begun = True

    def add(self, now_ns: int, node: str, text: str) -> None:
        self._lines.append(f"{now_ns} {node} {text}\n")
        if len(self._lines) > LINES_MAX:
            self._flush()

    def add_bytes(self, now_ns: int, node: str, what: str, content: bytes) -> None:
        self.add(now_ns, node, f"{what}: {len(content)} bytes, hash {xxh32_hexdigest(content)}")

    def close(self) -> str:
        """Returns the hash of all lines."""
        self._flush()
        self._file.close()
        return self._hash.hexdigest()

    def _flush(self) -> None:
        if self._has_begun:
            text = "".join(self._lines).encode()
            self._hash.update(text)
            self._file.write(text)
        self._lines.clear()
