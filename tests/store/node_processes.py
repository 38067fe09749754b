"""Runs real node processes on the loopback interface, for tests that need sockets, signals or a disk."""

import http.client
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import quote

import msgspec

START_SECONDS_MAX = 300.0
"""The time limit of every wait in this file. It is long, because the machine may be slow."""


class Reply(NamedTuple):
    status: int
    body: bytes
    context: str | None


class NodeProcesses:
    """A ring of `python -m sunder.store` processes, which end with the test."""

    environment: Mapping[str, str] | None = None
    """The environment variables of the nodes, by default those of this process."""

    def __init__(self, directory: Path, names: str = "abc", **settings: Any) -> None:
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        ports = free_ports(2 * len(names))
        self.http_ports = dict(zip(names, ports[::2], strict=True))
        self.peer_ports = dict(zip(names, ports[1::2], strict=True))
        self._settings = {
            "peers": {name: f"127.0.0.1:{port}" for name, port in self.peer_ports.items()},
            "host": "127.0.0.1",
            "gossip_interval_ms": 200,
            "suspect_after_ms": 1_000,
            "hint_retry_ms": 100,
            **settings,
        }

    def __enter__(self) -> Self:
        try:
            for name in self.http_ports:
                self.launch(name)
            for name in self.http_ports:
                self.await_ping(name)
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def configure(self, name: str, **settings: Any) -> Path:
        """Writes the node's configuration and returns the file."""
        path = self._directory / f"{name}.json"
        own = {
            "node": name,
            "http_port": self.http_ports[name],
            "peer_port": self.peer_ports[name],
            "directory": str(self._directory / name),
        }
        path.write_bytes(msgspec.json.encode({**self._settings, **own, **settings}))
        return path

    def launch(self, name: str, **settings: Any) -> None:
        command = [sys.executable, "-m", "sunder.store", "--config", str(self.configure(name, **settings))]
        with (self._directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=self.environment)

    def start(self, name: str, **settings: Any) -> None:
        """Starts a node and waits until it answers."""
        self.launch(name, **settings)
        self.await_ping(name)

    def await_ping(self, name: str) -> None:
        process = self._processes[name]
        until = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < until and process.poll() is None:
            try:
                if self.ask(name, "GET", "/ping").status == 200:
                    return
            except OSError:
                time.sleep(0.02)
        raise AssertionError(f"{name} does not serve; its log:\n{self.log(name)}")

    def kill(self, name: str) -> None:
        self._end(name, signal.SIGKILL)

    def stop(self, name: str) -> int:
        """Stops a node with SIGTERM; returns its exit status."""
        return self._end(name, signal.SIGTERM)

    def signal(self, name: str, number: signal.Signals) -> None:
        self._processes[name].send_signal(number)

    def pids(self) -> list[int]:
        return [process.pid for process in self._processes.values()]

    def pid(self, name: str) -> int:
        return self._processes[name].pid

    def ended(self, name: str) -> int:
        """Waits until the node ends; returns its exit status."""
        return self._processes[name].wait(START_SECONDS_MAX)

    def alive(self, name: str) -> bool:
        return self._processes[name].poll() is None

    def _end(self, name: str, number: signal.Signals) -> int:
        self.signal(name, number)
        return self._processes[name].wait(START_SECONDS_MAX)

    def log(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text()

    def await_log(self, name: str, text: str) -> None:
        until = time.monotonic() + START_SECONDS_MAX
        while text not in self.log(name):
            assert time.monotonic() < until, f"the log of {name} does not contain {text!r}:\n{self.log(name)}"
            time.sleep(0.02)

    def ask(self, name: str, method: str, path: str, body: bytes = b"", context: str | None = None) -> Reply:
        """Sends one request on a new connection. Raises OSError if the node does not answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.http_ports[name], timeout=START_SECONDS_MAX)
        headers = {} if context is None else {"X-Causal-Context": context}
        try:
            connection.request(method, path, body or None, headers)
            response = connection.getresponse()
            return Reply(response.status, response.read(), response.getheader("X-Causal-Context"))
        except http.client.HTTPException as problem:
            raise ConnectionError(repr(problem)) from problem
        finally:
            connection.close()

    def put(self, name: str, key: str, body: bytes, context: str | None = None) -> Reply:
        return self.ask(name, "PUT", f"/kv/b/{quote(key, safe='')}", body, context)

    def get(self, name: str, key: str) -> Reply:
        return self.ask(name, "GET", f"/kv/b/{quote(key, safe='')}")

    def everything(self, bucket: str = "b") -> dict[str, Any]:
        """The records of the bucket on each node: name -> key -> values and clock."""
        return {
            name: msgspec.json.decode(self.ask(name, "GET", f"/admin/replica/{bucket}").body)
            for name in self.http_ports
        }

    def throw(self, name: str, content: bytes, *, port: str = "http") -> None:
        """Sends raw bytes and closes the connection."""
        ports = self.http_ports if port == "http" else self.peer_ports
        with socket.create_connection(("127.0.0.1", ports[name]), timeout=START_SECONDS_MAX) as sock:
            sock.sendall(content)

    def say(self, name: str, content: bytes, *, port: str = "http") -> bytes:
        """Sends raw bytes and returns everything received until the node closes the connection."""
        ports = self.http_ports if port == "http" else self.peer_ports
        with socket.create_connection(("127.0.0.1", ports[name]), timeout=START_SECONDS_MAX) as sock:
            parts: list[bytes] = []
            try:
                sock.sendall(content)
                while part := sock.recv(65_536):
                    parts.append(part)
            except ConnectionError:
                pass  # a reset also counts as closed
            return b"".join(parts)


def free_ports(count: int) -> list[int]:
    """Finds free, distinct ports.

    They are outside the range from which the system assigns ports, so that no other program gets one before
    the node starts.
    """
    found: list[int] = []
    with ExitStack() as held:
        while len(found) < count:
            port = random.SystemRandom().randrange(10_000, 32_000)
            sock = held.enter_context(socket.socket())
            with suppress(OSError):
                sock.bind(("127.0.0.1", port))
                found.append(port)
    return found
