"""The names of functions in C++ and Rust. The harness demangles them, because a node has no library for that.

The agent reports the symbols that it has no name for. The harness appends a line to a file, with a JSON object that
maps these symbols to their names. The file outlives the agent.
"""

import contextlib
import json


class Names:
    def __init__(self, path: str) -> None:
        self._path, self._read_bytes = path, 0
        self._names: dict[str, str] = {}
        self._unreported: list[str] = []

    def look_up(self, symbol: str) -> str:
        """Returns "" until the harness has sent the name."""
        if symbol not in self._names:
            self._names[symbol] = ""
            self._unreported.append(symbol)
        return self._names[symbol]

    def take_unreported(self) -> list[str]:
        symbols, self._unreported = self._unreported, []
        return symbols

    def read_new(self) -> bool:
        """Reads the names that the harness has added since the last call. Returns whether there were any."""
        before = self._read_bytes
        with contextlib.suppress(FileNotFoundError), open(self._path, "rb") as file:
            file.seek(before)
            for line in file:
                self._read_bytes += len(line)
                with contextlib.suppress(
                    ValueError
                ):  # the connection broke while the harness wrote this line
                    self._names |= json.loads(line)
        return self._read_bytes > before
