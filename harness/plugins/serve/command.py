"""`sunder serve`: serves the pages of runs and campaigns until Ctrl-C."""

import ipaddress
import socket
import threading
import webbrowser
from pathlib import Path

import click

from sunder.harness.cli.options import FILE, option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.plugins.serve.site import Server, Site


@click.command()
@click.argument("runs", type=FILE, default="runs", metavar="[RUNS]")
@option(
    "--port", "port to listen on; 0 picks a free port", "PORT", type=click.IntRange(0, 65535), default=8420
)
@option("--host", "address to listen on", "ADDRESS", default="127.0.0.1")
@option(
    "--host-name names",
    "another name under which browsers reach this server; may be repeated",
    "NAME",
    multiple=True,
)
@option("--open opens", "open the pages in a browser")
def serve(runs: Path, port: int, host: str, names: tuple[str, ...], opens: bool) -> int:
    """Browse runs and campaigns in a web browser.

    Serves the files in the directory RUNS (default: runs), with a list of all runs as its first page. Never writes
    anything. The pages have no password, so only this machine can open them unless you choose another --host.

    \b
        sunder serve
        sunder serve /var/lib/sunder/runs --port 0 --open
    """
    if runs.exists() and not runs.is_dir():
        raise UsageError(f"{runs} is not a directory: give the directory that contains your runs")
    listening = listen(host, port)
    site = Site(runs)
    with listening:
        url = f"http://{f'[{host}]' if ':' in host else host}:{listening.getsockname()[1]}/"
        if not _is_loopback(host):
            screen.note(f"there is no password: everyone who can reach {host} can read everything in {runs}")
        screen.out(url)
        if not runs.exists():
            screen.note(f"{runs} does not exist yet; new runs will appear on the pages")
        screen.note("press Ctrl-C to stop")
        # Read all runs now, so that the first page loads fast.
        threading.Thread(target=site.overview, daemon=True).start()
        try:
            with Server(listening, site, [*names, host]) as server:
                if opens:
                    webbrowser.open(url)
                server.serve_forever()
        except KeyboardInterrupt:
            pass
    return exits.VALID


def listen(host: str, port: int) -> socket.socket:
    """Opens the port. Raises UsageError if that is not possible."""
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return socket.create_server(
            (host, port), family=family, backlog=512, dualstack_ipv6=family is socket.AF_INET6
        )
    except (OSError, ValueError, TypeError) as problem:  # for example, the host name cannot be encoded
        why = str(getattr(problem, "strerror", None) or problem).partition(" (while")[0]
        raise UsageError(
            f"cannot listen on {host} port {port} ({why}): choose another --port or --host"
        ) from None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
