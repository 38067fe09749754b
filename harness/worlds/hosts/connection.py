"""Connects to hosts over SSH, and explains why a connection fails. All methods block."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import sys
import threading
import warnings
from typing import Any, cast

from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.hosts.inventory import Host

with warnings.catch_warnings():
    warnings.simplefilter("ignore")  # ignore warnings that paramiko imports deprecated ciphers
    import paramiko

CONNECT_S = 10.0
ALIVE_S = 3
"""Seconds between messages that keep the connection open."""
UNANSWERED_S = 20
"""The maximum time in seconds until a host acknowledges data. After this time, the connection is closed."""
CHUNK_BYTES = 65_536

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH for commands on hosts. Without it, non-login shells may not find iptables."""

_ssh = cast("Any", paramiko)
_KNOWN_HOSTS_LOCK = threading.Lock()


class Unreachable(NodeProblem):
    """The connection to a host failed. The message says what to do."""


class Connection:
    """An SSH connection to one host."""

    def __init__(self, host: Host) -> None:
        """Connects and logs in. Raises Unreachable if this fails."""
        # Hide the log messages, because they only repeat exceptions.
        logging.getLogger("paramiko").setLevel(logging.CRITICAL)
        self._host = host
        self._client = _ssh.SSHClient()
        self._socket = _reach(host)
        try:
            if host.known_hosts_file.exists():
                self._client.load_host_keys(str(host.known_hosts_file))
            self._client.set_missing_host_key_policy(_UnknownKeys(host))
            own = host.key is None and host.password_variable is None
            self._client.connect(
                host.address,
                host.port,
                host.user,
                password=host.password(os.environ),
                key_filename=os.path.expanduser(host.key) if host.key else None,
                allow_agent=own,
                look_for_keys=own,
                sock=self._socket,
                timeout=CONNECT_S,
                banner_timeout=CONNECT_S,
                auth_timeout=CONNECT_S,
                channel_timeout=CONNECT_S,
            )
        except Exception as trouble:
            said = self._socket.complaint() if isinstance(self._socket, _Proxy) else ""
            self.close()
            through = f"{host.called} cannot be reached through {host.jump}: {said}"
            raise Unreachable(through if said else _explain(host, trouble)) from None
        self._client.get_transport().set_keepalive(ALIVE_S)

    @property
    def has_ended(self) -> bool:
        transport = self._client.get_transport()
        return transport is None or not transport.is_active()

    def start(self, command: str) -> socket.socket:
        """Starts a command as root. Returns a socket for its input and output. Raises Unreachable.

        The connection is closed when the command exits.
        """
        sudo = "sudo -n -- " if self._host.needs_sudo else ""
        try:
            channel = self._client.get_transport().open_session(timeout=CONNECT_S)
            channel.set_combine_stderr(True)
            channel.exec_command(f"{sudo}env PATH={PATH} LC_ALL=C.UTF-8 {command}")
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
            transport = self._client.get_transport()
            place = ("127.0.0.1", 0)
            channel = transport.open_channel("direct-tcpip", (address, port), place, timeout=CONNECT_S)
        except Exception:  # nothing listens on this port, so the client sees a broken connection
            client.close()
        else:
            threading.Thread(target=_pass_on, args=(client, channel), daemon=True).start()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # otherwise, paramiko's `close` would wait for the host
        with contextlib.suppress(Exception):
            self._client.close()
        self._socket.close()


def _reach(host: Host) -> socket.socket | _Proxy:
    try:
        if host.proxy:
            return _Proxy(host.proxy)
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
        case _UnknownKey():
            return (
                f"The key of {host.called} ({reason}) is not in {host.known_hosts_file}: compare it with the real one "
                "(run `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host) and connect once with ssh, or set "
                "`accept_new: true` in the hosts file."
            )
        case _ssh.BadHostKeyException():
            return (
                f"The key of {host.called} differs from the one in {host.known_hosts_file}, so this may be another machine. "
                f"If the host was reinstalled, run `ssh-keygen -R {host.address}`."
            )
        case _ssh.AuthenticationException() | _ssh.PasswordRequiredException():
            return (
                f"{host.called} rejected the login of {host.user} ({reason}): in the hosts file, name a key that it accepts "
                "(`key:`) or the variable with the password (`password_variable:`), or add a key to the SSH agent."
            )
        case _:
            return f"The connection to {host.called} at port {host.port} failed: {reason}."


class _Proxy(_ssh.ProxyCommand):
    """A connection through a command such as `ssh -W`. It has the socket methods that paramiko calls."""

    def close(self) -> None:
        self.process.terminate()

    def shutdown(self, how: int) -> None:
        self.close()

    def complaint(self) -> str:
        """Returns why the command has exited, or "" if it still runs."""
        if self.process.poll() is None:
            return ""
        return " ".join(self.process.stderr.read().decode(errors="replace").split())


class _UnknownKey(Exception):
    """The host's key is not in the known_hosts file."""


class _UnknownKeys(_ssh.MissingHostKeyPolicy):
    """Rejects unknown keys, or adds them to the known_hosts file if the settings allow this."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def missing_host_key(self, client: Any, hostname: str, key: Any) -> None:
        if not self._host.accept_new:
            raise _UnknownKey(f"{key.get_name()} {key.fingerprint}")
        path = self._host.known_hosts_file
        with _KNOWN_HOSTS_LOCK:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with path.open("a") as file:
                file.write(f"{hostname} {key.get_name()} {key.get_base64()}\n")
