"""Keeps machines reserved for a run, and forwards connections to them. Uses threads, so no event loop is needed."""

import contextlib
import socket
import threading
from collections.abc import Callable

from sunder.harness.common.errors import NodeProblem

RENEW_S = 3.0
"""Seconds between renewals of a machine's lease."""
LEASE_S = 20.0
"""The duration of a lease, in seconds. If the lease is not renewed within this time, the machine ends all faults
itself.
"""


class Lease(threading.Thread):
    """Renews the lease of a machine until `ended` is set. The thread also ends if the reservation has expired."""

    def __init__(self, machine: str, connect: Callable[[], socket.socket]) -> None:
        """`connect` starts a program on the machine, and returns a socket for the program's input and output. The
        program renews the lease whenever it reads a line, and prints something if the reservation has expired.
        """
        super().__init__(name=f"lease of {machine}", daemon=True)
        self.ended = threading.Event()
        self.seconds = 0
        """The duration of the lease, in seconds, if it should be longer than LEASE_S."""
        self._connect = connect
        self.start()

    def run(self) -> None:
        has_expired = False
        while not has_expired and not self.ended.is_set():
            # If the connection breaks, the loop opens another one.
            with contextlib.suppress(OSError, NodeProblem), self._connect() as line:
                try:
                    while not self.ended.is_set():
                        line.sendall(b"%d\n" % self.seconds)
                        self.ended.wait(RENEW_S)
                except OSError:
                    has_expired = bool(line.recv(1))
            self.ended.wait(RENEW_S)


class Tunnel:
    """Listens on `port` of this machine, and forwards all connections."""

    def __init__(self, called: str, forward: Callable[[socket.socket], None]) -> None:
        """`called` is the machine's name. `forward` connects a client's socket to it, and must not block for long."""
        self._forward = forward
        self._listening = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listening.getsockname()[1]
        threading.Thread(target=self._serve, name=f"tunnel to {called}", daemon=True).start()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)  # ends `accept` in the other thread
        self._listening.close()

    def _serve(self) -> None:
        with contextlib.suppress(OSError):  # the tunnel was closed
            while True:
                self._forward(self._listening.accept()[0])
