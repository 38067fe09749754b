"""Decides whether the key that a host presents is its own. `ssh-keygen` searches the known_hosts files."""

import base64
import threading
import time
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, NamedTuple

import paramiko
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from sunder.harness.common import limits, scratch
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.hosts import openssh
from sunder.harness.worlds.hosts.inventory import Host

CERTIFICATE = "-cert-v01@openssh.com"
"""The end of the name of each type of certificate."""
AUTHORITY, REVOKED = "@cert-authority", "@revoked"

_APPENDING = threading.Lock()


class UntrustedKey(Exception):
    """The host's key is unknown, changed or revoked. The message says what to do."""


class _Line(NamedTuple):
    file: Path
    marker: str
    """AUTHORITY, REVOKED, or "" for the key of a host."""
    key: str
    """The key's type, a space, and the key in Base64."""


class HostKeys:
    """What the known_hosts files say about one host."""

    def __init__(self, host: Host, name: str, lines: list[_Line], portless: list[_Line]) -> None:
        self._host, self._name, self._lines = host, name, lines
        self._all = [*lines, *portless]

    @classmethod
    def read(cls, host: Host) -> HostKeys:
        plain = host.login.host_key_alias or host.address
        if host.port == 22 or host.login.host_key_alias:
            return cls(host, plain, [*_find(host, plain)], [])
        # Like ssh, also trust the lines without a port. They may belong to another server, so they prove no change.
        name = f"[{plain}]:{host.port}"
        return cls(host, name, [*_find(host, name)], [*_find(host, plain)])

    def rank(self, algorithm: str) -> int:
        """Returns a lower number for the algorithms of the keys that can be checked. A host has several keys."""
        if algorithm.endswith(CERTIFICATE):
            return 0 if any(line.marker == AUTHORITY for line in self._all) else 3
        kind = "ssh-rsa" if algorithm.startswith("rsa-") else algorithm
        known = [line.key.split()[0] for line in self._keys(self._lines) or self._keys(self._all)]
        return 1 if kind in known else 2

    def check(self, presented: Any) -> None:
        """Raises UntrustedKey unless the files vouch for this key of paramiko. Adds a new key if the host allows it."""
        host, key = self._host, f"{presented.get_name()} {presented.get_base64()}"
        described = f"The key of {host.called} ({presented.get_name()} {presented.fingerprint})"
        signed = format_certificate(presented.public_blob) if presented.public_blob else ""
        certificate = load_certificate(signed)
        authority = format_key(certificate.signature_key()) if certificate else ""
        if file := self._find_revocation({key, signed, authority} - {""}):
            raise UntrustedKey(f"{described} is revoked in {file}: give the host a new key.")
        problem = ""
        if certificate and any((line.marker, line.key) == (AUTHORITY, authority) for line in self._all):
            problem = _find_problem(certificate, host)
            if not problem:
                return
        known = self._keys(self._lines)
        if any(line.key == key for line in known or self._keys(self._all)):
            return
        if problem:
            raise UntrustedKey(f"{described} has a certificate that {problem}: give the host a new one.")
        if known:
            raise UntrustedKey(
                f"The key of {host.called} differs from the one in {known[0].file}, so this may be another machine. "
                f"If the host was reinstalled, run `{sh(t'ssh-keygen -f {known[0].file} -R {self._name}')}`."
            )
        file = Path(host.login.known_hosts_files[0]).expanduser()
        if not host.accept_new:
            raise UntrustedKey(
                f"{described} is not in {file}: compare it with the real one "
                "(run `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host) and connect once with ssh, or set "
                "`accept_new: true` in the hosts file."
            )
        with _APPENDING:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with file.open("a") as lines:
                if file.read_bytes()[-1:] not in (b"", b"\n"):
                    lines.write("\n")
                lines.write(f"{self._name} {key}\n")

    @staticmethod
    def _keys(lines: list[_Line]) -> list[_Line]:
        return [line for line in lines if not line.marker]

    def _find_revocation(self, keys: set[str]) -> Path | None:
        """Returns the file that revokes one of these keys. Raises OSError if RevokedHostKeys cannot be read."""
        for line in self._all:
            if line.marker == REVOKED and line.key in keys:
                return line.file
        if not self._host.login.revoked_keys_file:
            return None
        file = Path(self._host.login.revoked_keys_file)
        content = file.read_bytes()
        if not content.startswith(b"SSHKRL"):  # a list of keys, and not OpenSSH's binary format
            listed = {" ".join(line.split()[:2]) for line in content.decode(errors="replace").splitlines()}
            return file if keys & listed else None
        with scratch.folder("ssh") as folder:
            asked = {folder / f"{number}.pub": key for number, key in enumerate(keys)}
            for path, key in asked.items():
                path.write_text(f"{key}\n")
            done = limits.output(openssh.ANSWER_S, ["ssh-keygen", "-Q", "-f", str(file), *map(str, asked)])
        return file if done.returncode else None


def _find(host: Host, name: str) -> Iterator[_Line]:
    """Yields the lines that apply to a name."""
    for file in (Path(each).expanduser() for each in host.login.known_hosts_files):
        if not file.is_file():
            continue
        if openssh.is_installed():
            found = limits.output(openssh.ANSWER_S, ["ssh-keygen", "-q", "-F", name, "-f", str(file)])
            for words in (line.split() for line in found.stdout.splitlines() if line[:1] != "#"):
                marker = words.pop(0) if words[0] in (AUTHORITY, REVOKED) else ""
                yield _Line(file, marker, " ".join(words[1:3]))
        else:
            keys: Any = paramiko.HostKeys(str(file)).lookup(name) or {}
            yield from (_Line(file, "", f"{kind} {keys[kind].get_base64()}") for kind in keys)


def load_certificate(line: str) -> serialization.SSHCertificate | None:
    """Returns None unless this is a certificate that the key in it has really signed."""
    try:
        certificate = serialization.load_ssh_public_identity(line.encode())
        if not isinstance(certificate, serialization.SSHCertificate):
            return None
        certificate.verify_cert_signature()
    except ValueError, UnsupportedAlgorithm, InvalidSignature:
        return None
    return certificate


def format_certificate(blob: Any) -> str:
    """Returns a `PublicBlob` of paramiko as in a file of OpenSSH."""
    return f"{blob.key_type} {base64.b64encode(blob.key_blob).decode()}"


def format_key(key: serialization.SSHCertPublicKeyTypes) -> str:
    return key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()


def _find_problem(certificate: serialization.SSHCertificate, host: Host) -> str:
    """Returns why a certificate does not identify the host, or "". The rules are those of OpenSSH 10.3 and later."""
    name = host.login.host_key_alias or host.address
    if certificate.type != serialization.SSHCertificateType.HOST or certificate.critical_options:
        return "is not for a host"
    # Only * and ? are special in a principal. A certificate without principals names no host.
    patterns = (each.replace(b"[", b"[[]") for each in certificate.valid_principals)
    if not any(fnmatchcase(name.encode(), each) for each in patterns):
        return f"does not name {name}"
    if (algorithm := _read_signature_algorithm(certificate)) not in host.login.authority_algorithms:
        return f"is signed with {algorithm}, which CASignatureAlgorithms does not allow"
    if time.time() < certificate.valid_after:
        return "is not valid yet"
    return "has expired" if time.time() >= certificate.valid_before else ""


def _read_signature_algorithm(certificate: serialization.SSHCertificate) -> str:
    """The signature follows the authority's key, and begins with this name. cryptography does not show it."""
    whole, authority = (
        base64.b64decode(each.split()[1])
        for each in (certificate.public_bytes().decode(), format_key(certificate.signature_key()))
    )
    signature = paramiko.Message(whole.rpartition(authority)[2]).get_binary()
    return paramiko.Message(signature).get_text()
