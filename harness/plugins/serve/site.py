"""`sunder serve`: serves the folder of runs as files, with a list of all runs as its first page."""

from __future__ import annotations

import ipaddress
import socket
import sys
import traceback
from collections.abc import Iterable, Iterator
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlsplit

import msgspec

from sunder.harness.campaign.index import Index, read_change_time, when
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.report import lists
from sunder.harness.results.report.markup import Markup, el, join
from sunder.harness.results.report.parts import command_box
from sunder.harness.results.wording import mapping
from sunder.history import limits

HEADERS = {
    # Reports may come from strangers, so the sandbox keeps their scripts away from the network and from other pages.
    "Content-Security-Policy": "sandbox allow-scripts allow-popups; default-src 'none'; img-src data:; "
    "style-src 'unsafe-inline'; script-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}
PAGES = {".html": "text/html; charset=utf-8", ".svg": "image/svg+xml", ".png": "image/png"}
"""Browsers display these files as pages or pictures. They show text files as plain text, and download all other
files.
"""

COLUMNS = {
    "verdict": "Verdict",
    "run": "Run",
    "result": "Result",
    "started": "Started (UTC)",
    "seconds": "Duration",
}


class Site:
    """The folder of runs. Remembers the results of finished runs, so that it reads each of them only once."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._known: dict[str, dict[str, Any]] = {}

    def runs(self, index: Index) -> Iterator[dict[str, Any]]:
        """Yields a row for each run, the newest first."""
        for path in index.runs:
            run = self._known.get(path) or read(self.root, path)
            # Read unfinished and broken runs again next time, because they may still be in progress.
            if run["verdict"] not in (UNFINISHED, BROKEN):
                self._known[path] = run
            yield run

    def overview(self) -> str:
        """Returns the page with all campaigns and runs."""
        index = Index(self.root)
        rows = list(self.runs(index))
        return lists.page(
            "sunder",
            el("h1", f"Runs in {self.root}"),
            None if rows or index.campaigns else _first_steps(),
            self._campaigns(index.campaigns),
            lists={
                "runs": lists.List(
                    title="Runs", lead="Select two runs to compare them.", columns=COLUMNS, rows=rows
                )
            },
        )

    def _campaigns(self, folders: Iterable[str]) -> Markup | None:
        """Returns a list of the campaigns. Each entry shows the date and the first line of the latest summary."""
        items: list[Markup] = []
        for folder in folders:
            try:
                summary = limits.read_stored_file(self.root / folder / "summary.md").decode()
                first = f"{read_change_time(self.root / folder / 'summary.md')[:10]}: {summary.partition(chr(10))[0].removeprefix('# ')}"
            except (OSError, UnicodeDecodeError):
                first = f"{folder}: no campaign has ended yet"
            items.append(el("li", el("a", first, href=f"{quote(folder)}/")))
        return join(el("h2", "Campaigns"), el("ul", *items)) if items else None


def _first_steps() -> Markup:
    return join(
        el("p", "There are no runs yet. Start one of these commands, then reload this page."),
        command_box("sunder run"),
        command_box("sunder run --mutant hint-pop-first --seed 1"),
        command_box("sunder campaign nightly.yaml"),
    )


class Server(ThreadingHTTPServer):
    """Answers every connection in a thread of its own, so that a silent client does not block the other clients."""

    daemon_threads = True

    def __init__(self, listening: socket.socket, site: Site, names: Iterable[str] = ()) -> None:
        """`names` are the host names by which browsers reach the server, besides `localhost` and IP addresses."""
        self.address_family = listening.family
        handler = partial(_Handler, directory=str(site.root.absolute()))
        super().__init__(listening.getsockname(), handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listening
        self.site = site
        self.names = {"localhost", *(name.lower() for name in names)}

    def knows(self, host: str) -> bool:
        """Returns whether a Host header names this server. IP addresses are always accepted."""
        try:
            name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
            return name in self.names or bool(ipaddress.ip_address(name))
        except ValueError:
            return False

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Prints errors of this program, but not lost connections to browsers."""
        if not isinstance(sys.exception(), OSError):
            screen.lines(traceback.format_exc(), sys.stderr)


class _Handler(SimpleHTTPRequestHandler):
    """Handles GET and HEAD requests for files in the folder of runs."""

    server: Server  # pyright: ignore[reportIncompatibleVariableOverride]  no other server uses this class
    server_version, sys_version = "sunder", ""
    timeout = 20.0

    def send_head(self) -> BytesIO | BinaryIO | None:
        hosts = self.headers.get_all("Host", [])
        if len(hosts) != 1 or not self.server.knows(hosts[0]):
            # Another site could make its own host name point to this machine, and read the pages (DNS rebinding).
            said = "This server does not know that host name. Use its IP address, or start it with --host-name NAME."
            self.send_error(HTTPStatus.MISDIRECTED_REQUEST, said)
        elif urlsplit(self.path).path == "/":
            content = self.server.site.overview().encode()
            self.send_response(HTTPStatus.OK)
            self.send_header("Content-Type", PAGES[".html"])
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            return BytesIO(content)
        elif self._is_shown(Path(self.translate_path(self.path))):
            return super().send_head()
        else:
            self.send_error(HTTPStatus.NOT_FOUND, "There is no such file. The run may have been pruned.")
        return None

    def _is_shown(self, path: Path) -> bool:
        """Returns whether this is a file or folder below the root. Hidden files and links to the outside are not shown."""
        root = self.server.site.root
        try:
            real = path.resolve(strict=True)
            hidden = any(part.startswith(".") for part in path.relative_to(root.absolute()).parts)
            if hidden or not real.is_relative_to(root.resolve()) or not (real.is_file() or real.is_dir()):
                return False
            # The server shows these pages instead of a list of the folder's files, so check them too.
            pages = (path / name for name in ("index.html", "index.htm"))
            return all(self._is_shown(page) for page in pages if page.exists())
        except (OSError, RuntimeError, ValueError):
            # The file is missing, its links are circular, or its name is too long.
            return False

    def guess_type(self, path: Any) -> str:
        """Returns the media type of a file. Browsers display only pages, pictures and text, and download all other files."""
        if known := PAGES.get(Path(path).suffix):
            return known
        with Path(path).open("rb") as content:
            return "application/octet-stream" if b"\0" in content.read(4_096) else "text/plain; charset=utf-8"

    def end_headers(self) -> None:
        for name, value in HEADERS.items():
            self.send_header(name, value)
        super().end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


UNFINISHED, BROKEN = "unfinished", "broken"
"""What lists show instead of a verdict: UNFINISHED for runs that were not judged, and BROKEN for runs that cannot be
read."""


NO_VERDICT = "no verdict yet: the run is still active, or was interrupted"

DEFAULTS = configuration.encode_settings(Settings())


def read(root: Path, path: str) -> dict[str, Any]:
    """Reads a run folder, and returns a row for a list of runs.

    If the folder cannot be read, its verdict is BROKEN, and the field `result` says why.
    """
    folder = root / path
    started = when(path) or read_change_time(folder)
    row: dict[str, Any] = {"id": path, "href": quote(f"{path}/"), "run": path, "started": started}
    try:
        saved = run_folder.read_run(folder)
    except UsageError as problem:
        return row | {"verdict": BROKEN, "result": str(problem)}
    found = saved.result
    row |= {
        "verdict": found.verdict if found else UNFINISHED,
        "result": found.message.removeprefix(f"{found.verdict}: ") if found else NO_VERDICT,
        "seconds": saved.environment.get("duration_seconds"),
        "revision": saved.environment.get("revision"),
        "fingerprint": found.fingerprints if found else None,
        "checkers": [f"{v.checker} {v.valid}" for v in found.checks] if found else None,
    }
    if (folder / run_files.REPORT).is_file():
        row["href"] += run_files.REPORT
    settings = msgspec.json.decode(limits.read_stored_file(folder / run_files.SETTINGS), type=dict[str, Any])
    for name, value in settings.items():
        if value != DEFAULTS.get(name) and name not in ("runs", "name"):
            pairs = [f"{key}={one}" for key, one in mapping(value).items()]
            row.setdefault(name, pairs or value)  # `checkers` shows the checkers' results, not the setting
    return {name: value for name, value in row.items() if value not in (None, "", (), [], {})}
