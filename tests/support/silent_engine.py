"""A proxy for the Docker engine that withholds one of the engine's answers."""

import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from sunder.harness.worlds.containers.endpoint import LOCAL

ENGINE = LOCAL.removeprefix("unix://")


class SilentEngine:
    """Listens on a socket in `folder`, and passes everything on to the engine and back.

    Never passes on the answer with the number `withheld`, nor anything that follows on the same connection. The
    connection stays open. `asked` has the first line of each request that was answered.
    """

    def __init__(self, folder: Path, withheld: int) -> None:
        self.host = f"unix://{folder}/engine.sock"
        self.asked: list[str] = []
        self._withheld = withheld
        self._lock = threading.Lock()
        self._listening = socket.socket(socket.AF_UNIX)
        self._listening.bind(self.host.removeprefix("unix://"))
        self._listening.listen(64)
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()

    def _serve(self) -> None:
        with suppress(OSError):  # the proxy was closed
            while True:
                client = self._listening.accept()[0]
                engine = socket.socket(socket.AF_UNIX)
                engine.connect(ENGINE)
                last = [""]
                threading.Thread(target=self._ask, args=(client, engine, last), daemon=True).start()
                threading.Thread(target=self._answer, args=(engine, client, last), daemon=True).start()

    def _ask(self, client: socket.socket, engine: socket.socket, last: list[str]) -> None:
        with suppress(OSError):
            while part := client.recv(1 << 16):
                line = part.partition(b"\r\n")[0]
                if line.endswith(b" HTTP/1.1"):
                    last[0] = line.decode()
                engine.sendall(part)
            engine.shutdown(socket.SHUT_WR)

    def _answer(self, engine: socket.socket, client: socket.socket, last: list[str]) -> None:
        is_silent = False
        with suppress(OSError):
            while part := engine.recv(1 << 16):
                if part.startswith(b"HTTP/1."):
                    with self._lock:
                        is_silent = is_silent or len(self.asked) == self._withheld
                        self.asked.append(last[0])
                if not is_silent:
                    client.sendall(part)
        if not is_silent:
            client.close()


@contextmanager
def silent_engine(folder: Path, withheld: int) -> Generator[SilentEngine]:
    proxy = SilentEngine(folder, withheld)
    try:
        yield proxy
    finally:
        proxy.close()
