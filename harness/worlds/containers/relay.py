"""Offers an engine behind TLS or SSH on a private socket of this machine.

sunder hands the sockets of its shells to event loops and threads, which works only with plain sockets. Like `docker`,
the relay uses the user's `ssh`, so all its settings apply.
"""

import asyncio
import socket
import ssl
import subprocess
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

from sunder.harness.common import limits, scratch
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.containers.endpoint import Endpoint, Tls

TLS_PORT = 2376
CONNECT_S = 30


class Relay:
    def __init__(self, endpoint: Endpoint, path: Path) -> None:
        self._address, self._tls = urlsplit(endpoint.host), endpoint.tls
        self.path = path
        self.problem = ""
        """Why the last connection has failed."""

    def serve(self, listener: socket.socket) -> None:
        while True:
            limits.start_thread(self._forward, listener.accept()[0])

    def _forward(self, connection: socket.socket) -> None:
        # Note the problem before the connection closes, because the client then asks for it.
        with connection:
            try:
                if self._tls:
                    asyncio.run(self._forward_over_tls(connection.dup(), self._tls))
                else:
                    self._forward_over_ssh(connection)
            except (OSError, ValueError) as trouble:
                self.problem = str(trouble) or type(trouble).__name__

    def _forward_over_ssh(self, connection: socket.socket) -> None:
        address = self._address
        command = ["ssh", "-T", "-o", f"ConnectTimeout={CONNECT_S}"]
        command += ["-l", address.username] if address.username else []
        command += ["-p", str(address.port)] if address.port else []
        command += ["--", address.hostname or "", "docker"]
        command += [sh(t"--host=unix://{address.path}")] if address.path.strip("/") else []
        # In its own session, `ssh` survives Ctrl-C, after which sunder still cleans up.
        done = subprocess.run(
            [*command, "system", "dial-stdio"],
            stdin=connection.fileno(),
            stdout=connection.fileno(),
            stderr=subprocess.PIPE,
            start_new_session=True,
            check=False,
        )
        if done.returncode:
            raise OSError(done.stderr.decode(errors="replace").strip().rpartition("\n")[2])

    async def _forward_over_tls(self, connection: socket.socket, tls: Tls) -> None:
        requests, answers = await asyncio.open_unix_connection(sock=connection)
        with closing(answers):
            async with asyncio.timeout(CONNECT_S):
                reader, writer = await asyncio.open_connection(
                    self._address.hostname, self._address.port or TLS_PORT, ssl=_make_context(tls)
                )
            with closing(writer):
                copies = [
                    asyncio.create_task(_copy(*ends)) for ends in ((requests, writer), (reader, answers))
                ]
                # TLS cannot close only one direction.
                done, _ = await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
                for each in done:
                    each.result()
        with suppress(OSError):
            await answers.wait_closed()  # it may still hold the end of an answer
            await writer.wait_closed()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while part := await reader.read(1 << 16):
        writer.write(part)
        await writer.drain()


def _make_context(tls: Tls) -> ssl.SSLContext:
    # Python's default context is stricter than `docker`: it rejects an authority without the extension `keyUsage`.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not tls.verifies:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif (authority := tls.folder / "ca.pem").exists():
        context.load_verify_locations(authority)
    else:
        context.load_default_certs()
    if (certificate := tls.folder / "cert.pem").exists():
        context.load_cert_chain(certificate, tls.folder / "key.pem")
    return context


@cache
def open_relay(endpoint: Endpoint) -> Relay:
    """Returns a relay that serves until this process exits."""
    relay = Relay(endpoint, scratch.until_exit("engine", "/tmp") / "s")  # the path of a socket must be short
    listener = socket.create_server(str(relay.path), family=socket.AF_UNIX)
    limits.start_thread(relay.serve, listener)
    return relay
