"""A real server for the web pages, in a thread of its own, and a simple client."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from sunder.harness.plugins.serve.command import listen
from sunder.harness.plugins.serve.site import Server, Site


class Answer(msgspec.Struct, frozen=True):
    status: int
    headers: dict[str, str]
    text: str


class Served(msgspec.Struct, frozen=True):
    port: int

    def get(self, path: str, *, method: str = "GET", headers: dict[str, str] | None = None) -> Answer:
        """Sends the path unchanged, even if it contains `..`."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=600)
        try:
            connection.putrequest(method, path, skip_host=True)
            for name, value in {"Host": f"127.0.0.1:{self.port}", **(headers or {})}.items():
                connection.putheader(name, value)
            connection.endheaders()
            answer = connection.getresponse()
            named = {name.lower(): value for name, value in answer.getheaders()}
            return Answer(answer.status, named, answer.read().decode("utf-8", "replace"))
        finally:
            connection.close()

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{path}"


@contextmanager
def serving(runs: Path) -> Iterator[Served]:
    with listen("127.0.0.1", 0) as listening:
        server = Server(listening, Site(runs))
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, name="pages")
        thread.start()
        try:
            yield Served(listening.getsockname()[1])
        finally:
            server.shutdown()
            thread.join(600)
            assert not thread.is_alive()
