"""A node's shell that runs on this machine."""

import socket
import subprocess

from sunder.harness.worlds.nodes.remote import Remote


class LocalShell(Remote):
    def __init__(self) -> None:
        super().__init__("this machine")
        self._process: subprocess.Popen[bytes] | None = None

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(["bash", "--norc"], stdin=theirs, stdout=theirs)
        return ours

    def duplicate(self) -> LocalShell:
        return LocalShell()

    def _disconnect(self) -> None:
        super()._disconnect()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
