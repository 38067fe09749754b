"""Logs in to a host with the keys that ssh would offer, and then with the password."""

import contextlib
import os
import socket
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, cast

import paramiko
from cryptography.exceptions import UnsupportedAlgorithm
from paramiko import agent

from sunder.harness.common import limits
from sunder.harness.worlds.hosts import openssh
from sunder.harness.worlds.hosts.host_keys import (
    CERTIFICATE,
    format_certificate,
    format_key,
    load_certificate,
)
from sunder.harness.worlds.hosts.inventory import Host

_ssh = cast("Any", paramiko)


class Rejected(Exception):
    """The host has accepted no key and no password. The message says what was tried."""


def log_in(transport: Any, host: Host) -> None:
    """Authenticates a transport of paramiko. Raises Rejected if this fails."""
    password, tried = host.password(os.environ), list[str]()
    with _open_agent(host.login.agent) as held:
        for source, key in _list_keys(host, held, password):
            if key is None:
                tried.append(source)
                continue
            tried.append(f"tried {source}")
            for certificate in (*_list_certificates(host, key, held), None):
                key.public_blob = certificate
                with contextlib.suppress(_ssh.SSHException):
                    transport.auth_publickey(host.user, key)
                if transport.is_authenticated():
                    return
            if not transport.is_active():
                raise Rejected("; ".join([*tried, "then the host closed the connection"]))
    if password is not None:
        tried.append("tried the password")
        with contextlib.suppress(_ssh.SSHException):
            transport.auth_password(host.user, password)
    if not transport.is_authenticated():
        raise Rejected("; ".join(tried) or "found no key")


def _list_keys(host: Host, held: list[Any], password: str | None) -> Iterator[tuple[str, Any]]:
    """Yields each key with its source, or None with the reason why a file cannot be used.

    The order is that of ssh. It matters, because a server allows only a few attempts.
    """
    files = [path for each in host.login.identity_files if (path := Path(each).expanduser()).is_file()]
    others = {key.fingerprint: key for key in held if not key.name.endswith(CERTIFICATE)}
    unheld: list[Path] = []
    for file in files:
        if others and (key := others.pop(_read_fingerprint(file), None)):
            yield f"{file} from the agent", key
        else:
            unheld.append(file)
    if not host.login.identities_only and password is None:
        yield from ((f"the agent's key {key.comment or name}", key) for name, key in others.items())
    for file in unheld:
        yield _load_key(file, password)


def _load_key(file: Path, password: str | None) -> tuple[str, Any]:
    try:
        try:
            return str(file), _ssh.PKey.from_path(file)
        except TypeError:  # the file is encrypted
            if not password:
                return f"{file} needs a passphrase", None
            return str(file), _ssh.PKey.from_path(file, password.encode())
    except OSError, ValueError, UnsupportedAlgorithm, _ssh.SSHException, _ssh.UnknownKeyType:
        return f"{file} is no private key that sunder can read, or its passphrase is wrong", None


def _read_fingerprint(file: Path) -> str:
    """Returns the fingerprint of a public key, or of a private one even if it is encrypted. Returns "" if it is unknown."""
    if not openssh.is_installed():
        return ""
    words = limits.output(openssh.ANSWER_S, ["ssh-keygen", "-l", "-f", str(file)]).stdout.split()
    return words[1] if len(words) > 1 else ""


def _list_certificates(host: Host, key: Any, held: list[Any]) -> list[Any]:
    """Returns the certificates for a key, from the agent and from files."""
    blobs = [each.blob for each in held if each.name.endswith(CERTIFICATE)]
    for path in (*host.login.certificate_files, *(f"{each}-cert.pub" for each in host.login.identity_files)):
        with contextlib.suppress(OSError, ValueError):
            blobs.append(_ssh.PublicBlob.from_file(os.path.expanduser(path)).key_blob)
    certificates = [_ssh.PublicBlob.from_message(_ssh.Message(blob)) for blob in dict.fromkeys(blobs)]
    return [
        each
        for each in certificates
        if (loaded := load_certificate(format_certificate(each)))
        and format_key(loaded.public_key()) == f"{key.get_name()} {key.get_base64()}"
    ]


@contextlib.contextmanager
def _open_agent(place: str) -> Generator[list[Any]]:
    """Yields the keys of the agent, which can sign until the context ends. Like ssh, ignores an agent that is gone."""
    path = os.environ.get(place[1:], "") if place.startswith("$") else os.path.expanduser(place)
    client: Any = agent.AgentSSH()  # paramiko's class `Agent` knows only SSH_AUTH_SOCK
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(openssh.ANSWER_S)
        with contextlib.suppress(OSError, _ssh.SSHException):
            if path:
                connection.connect(path)
                client._connect(connection)
        yield [*client.get_keys()]
