"""Connects to hosts over SSH, and explains why a connection fails. All methods block."""

import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from string.templatelib import Template
from typing import Any, cast

import paramiko

from sunder.harness.common import own_processes
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.hosts.authentication import Rejected, log_in
from sunder.harness.worlds.hosts.host_keys import HostKeys, UntrustedKey
from sunder.harness.worlds.hosts.inventory import Host

CONNECT_S = 10.0
ALIVE_S = 3
"""Seconds between messages that keep the connection open."""
UNANSWERED_S = 20
"""The maximum time in seconds until a host acknowledges data. After this time, the connection is closed."""
PROXY_EXIT_S = 1.0
"""The maximum time to wait for the exit of a proxy command."""
CHUNK_BYTES = 65_536

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH for commands on hosts. Without it, non-login shells may not find iptables."""

_ssh = cast("Any", paramiko)


class Unreachable(NodeProblem):
    """The connection to a host failed. The message says what to do."""


class Connection:
    """An SSH connection to one host."""

    def __init__(self, host: Host) -> None:
        """Connects and logs in. Raises Unreachable if this fails."""
        # Hide the log messages, because they only repeat exceptions.
        logging.getLogger("paramiko").setLevel(logging.CRITICAL)
        self._host = host
        self._proxy: _Proxy | None = None
        self._transport: Any = None
        try:
            self._proxy = _Proxy(host.proxy) if host.proxy else None
            self._socket = self._proxy.socket if self._proxy else _reach(host)
        except OSError as trouble:
            raise Unreachable(_explain(host, trouble)) from None
        try:
            keys = HostKeys.read(host)
            self._transport = _Transport(self._socket, keys)
            self._transport.start_client(timeout=CONNECT_S)
            if not self._transport.initial_kex_done:
                raise TimeoutError(f"no SSH server has answered within {CONNECT_S:g} s")
            keys.check(self._transport.get_remote_server_key())
            log_in(self._transport, host)
        except Exception as trouble:
            is_answered = isinstance(trouble, UntrustedKey | Rejected)
            said = self._proxy.read_errors() if self._proxy and not is_answered else ""
            self.close()
            through = f"{host.called} cannot be reached through `{sh(t'{host.proxy}')}`: {said}"
            raise Unreachable(through if said else _explain(host, trouble)) from None
        self._transport.set_keepalive(ALIVE_S)

    @property
    def has_ended(self) -> bool:
        return not self._transport.is_active()

    def start(self, command: Template) -> socket.socket:
        """Starts a command as root. Returns a socket for its input and output. Raises Unreachable.

        The connection is closed when the command exits.
        """
        sudo = t"sudo -n -- " if self._host.needs_sudo else t""
        try:
            channel = self._transport.open_session(timeout=CONNECT_S)
            channel.set_combine_stderr(True)
            channel.exec_command(sh(t"{sudo}env PATH={PATH} LC_ALL=C.UTF-8 {command}"))
        except (OSError, EOFError, _ssh.SSHException) as trouble:
            self.close()
            raise Unreachable(_explain(self._host, trouble)) from None
        ours, theirs = socket.socketpair()

        def serve() -> None:
            _pass_on(theirs, channel)
            self.close()

        threading.Thread(target=serve, name=f"ssh {self._host.address}", daemon=True).start()
        return ours

    def forward(self, client: socket.socket, address: str, port: int) -> None:
        """Connects the socket `client` to a port that the host can reach."""
        try:
            place = ("127.0.0.1", 0)
            channel = self._transport.open_channel("direct-tcpip", (address, port), place, timeout=CONNECT_S)
        except Exception:  # nothing listens on this port, so the client sees a broken connection
            client.close()
        else:
            threading.Thread(target=_pass_on, args=(client, channel), daemon=True).start()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # otherwise, paramiko's `close` would wait for the host
        with contextlib.suppress(Exception):
            self._transport.close()
        self._socket.close()
        if self._proxy:
            self._proxy.end()


class _Transport(_ssh.Transport):
    """Asks the host first for a key that the known_hosts files can vouch for."""

    def __init__(self, connected: socket.socket, keys: HostKeys) -> None:
        _ssh.Transport.__init__(self, connected)
        self.banner_timeout = self.auth_timeout = self.channel_timeout = CONNECT_S
        self._keys = keys

    @property
    def preferred_keys(self) -> tuple[str, ...]:
        return tuple(sorted(_ssh.Transport.preferred_keys.fget(self), key=self._keys.rank))


def _reach(host: Host) -> socket.socket:
    try:
        connected = socket.create_connection((host.address, host.port), CONNECT_S)
    except OSError as trouble:
        raise Unreachable(
            f"{host.called} does not answer at port {host.port} ({trouble}): check the address and the port, "
            "and that an SSH server runs there."
        ) from None
    # Without this option, Nagle's algorithm makes commands ten times as slow.
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if sys.platform == "linux":
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNANSWERED_S * 1000)
    return connected


def _pass_on(client: socket.socket, channel: Any) -> None:
    """Copies bytes in both directions until one end closes the connection."""

    def copy(source: Any, sink: Any) -> None:
        with contextlib.suppress(OSError, EOFError):
            while received := source.recv(CHUNK_BYTES):
                sink.sendall(received)
        # Close both connections, which also ends the thread that copies in the other direction.
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)
        with contextlib.suppress(OSError, EOFError):  # the whole connection to the host may have ended
            channel.close()

    answers = threading.Thread(target=copy, args=(channel, client), daemon=True)
    answers.start()
    copy(client, channel)
    answers.join()
    client.close()


def _explain(host: Host, trouble: Exception) -> str:
    reason = str(trouble) or type(trouble).__name__
    match trouble:
        case UntrustedKey():
            return reason
        case Rejected():
            return (
                f"{host.called} rejected the login of {host.user} ({reason}): add a key that it accepts to the SSH agent. "
                "Or, in the hosts file, name the `user:`, the `key:`, or the variable with the password (`password_variable:`)."
            )
        case _:
            return f"The connection to {host.called} at port {host.port} failed: {reason}."


class _Proxy:
    """A command such as `ssh -W`, whose input and output lead to the host's SSH server."""

    def __init__(self, command: tuple[str, ...]) -> None:
        """Starts the command. Raises OSError if this fails."""
        self.socket, theirs = socket.socketpair()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115  `end` closes it
        self._ending = threading.Lock()
        with theirs:
            # In a session of its own, it survives Ctrl-C, so that sunder can still clean up the host.
            self._process = subprocess.Popen(
                command,
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=self._errors,
                env=own_processes.child_environment(os.environ),
                start_new_session=True,
            )

    def read_errors(self) -> str:
        """Returns what the command has printed about a failure."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(PROXY_EXIT_S)
        self._errors.seek(0)
        return " ".join(self._errors.read(CHUNK_BYTES).decode(errors="replace").split())

    def end(self) -> None:
        """Ends the command and its children. Any thread may call this, also repeatedly."""
        with self._ending:
            for number in (signal.SIGTERM, signal.SIGKILL):
                with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                    if self._process.returncode is None:
                        os.killpg(self._process.pid, number)
                        self._process.wait(PROXY_EXIT_S)
            self._errors.close()
