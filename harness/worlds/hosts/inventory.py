"""Reads the hosts for a run from a YAML file."""

import contextlib
import ipaddress
import os
import re
import socket
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

import msgspec

from sunder.harness.common import masking
from sunder.harness.common.decoding import decode
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.worlds.hosts import openssh
from sunder.harness.worlds.nodes.agents.host import has_address
from sunder.history import plural
from sunder.history.values import as_mapping

EXAMPLE = "hosts: [10.0.0.11, 10.0.0.12, 10.0.0.13]"


class _Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One host in the file. docs/guides/ssh.md describes the keys. Their values override the SSH configuration."""

    address: str = ""
    name: str = ""
    cluster_address: str | None = None
    port: int | None = None
    user: str | None = None
    jump: str | None = None
    key: str | None = None
    password_variable: str | None = None
    known_hosts: str | None = None
    accept_new: bool = False
    sudo: bool | None = None


@dataclass(frozen=True, kw_only=True)
class Host(openssh.Destination):
    """One host, and how to log in to it."""

    name: str = ""
    """The name of the host in messages."""
    cluster_address: str | None = None
    """The host's IPv4 address for connections from the other hosts. By default, sunder looks for it on the host."""
    password_variable: str | None = None
    """The environment variable that contains the password of the user or of the private key."""
    accept_new: bool = False
    """Whether to accept and store the key of an unknown host. A changed key is never accepted."""
    sudo: bool | None = None
    """Whether to use sudo. By default, sudo is used if the user is not root."""

    @property
    def called(self) -> str:
        """Returns the name of the host for messages."""
        return f"{self.name} ({self.address})" if self.name else self.address

    def is_at(self, address: str) -> bool:
        """Whether this machine can reach the host directly at this address."""
        if self.proxy:
            return False
        with contextlib.suppress(OSError):
            return any(place[0] == address for *_, place in socket.getaddrinfo(self.address, self.port))
        return False

    @property
    def needs_sudo(self) -> bool:
        return self.user != "root" if self.sudo is None else self.sudo

    def password(self, environment: Mapping[str, str]) -> str | None:
        """Returns the password from the environment, or None if the host needs no password.

        Raises UsageError if the environment variable is not set.
        """
        if self.password_variable is None:
            return None
        if self.password_variable not in environment:
            raise UsageError(
                f"{self.called}: the environment has no {self.password_variable}: set it to the password of {self.user}"
            )
        masking.add([(self.password_variable, environment[self.password_variable])])
        return environment[self.password_variable]


def read_hosts(path: Path) -> tuple[Host, ...]:
    """Reads the hosts from a YAML file. Raises UsageError if the file is not valid."""
    shared = read_yaml(path)
    entries: object = shared.pop("hosts", None)
    if not isinstance(entries, list) or not entries:
        raise UsageError(f"{path} names no hosts: write a list of addresses, such as `{EXAMPLE}`")
    hosts = {
        number: _host(path, number, entry, shared)
        for number, entry in enumerate(cast("list[object]", entries), start=1)
    }
    routes = Counter((host.address, host.port, host.proxy) for host in hosts.values())
    for (address, port, _), times in routes.items():
        if times > 1:
            raise UsageError(
                f"{path} has port {port} of the address {address} twice: each host runs one node, so list it once"
            )
    # Hosts may share an address, but messages must tell them apart.
    names = Counter(host.called for host in hosts.values())
    return tuple(
        replace(host, name=f"host {number}") if names[host.called] > 1 else host
        for number, host in hosts.items()
    )


def assign(hosts: tuple[Host, ...], nodes: Iterable[str], path: str) -> dict[str, Host]:
    """Assigns a host to each node, in order.

    Raises UsageError if there are too few hosts, or if the password of a host is missing.
    """
    names = tuple(nodes)
    if len(names) > len(hosts):
        raise UsageError(
            f"the test needs {plural.count(len(names), 'host')}, one for each node and spare, but {path} names {len(hosts)}: "
            f"add hosts, or use --nodes {len(hosts)}"
        )
    for host in hosts[: len(names)]:
        host.password(os.environ)
    return dict(zip(names, hosts, strict=False))


def _host(path: Path, number: int, written: object, shared: Mapping[str, Any]) -> Host:
    own: object = {"address": written} if isinstance(written, str) else written
    entry = decode({**shared, **as_mapping(own)}, _Entry, f"{path}, host {number}")
    if not entry.address:
        raise UsageError(f"{path}: host {number} has no address: write `address: 10.0.0.11`")
    try:
        _check_entry(entry)
        host = _resolve(entry)
        _check_address(host)
    except UsageError as problem:
        raise UsageError(f"{path}, host {number}: {problem}") from None
    return host


def _resolve(entry: _Entry) -> Host:
    found = openssh.resolve(entry.address, port=entry.port, user=entry.user, jump=entry.jump)
    login = found.login
    if entry.key is not None:
        login = replace(login, identity_files=(entry.key,), identities_only=True)
    if entry.known_hosts:
        login = replace(login, known_hosts_files=(entry.known_hosts,))
    return Host(
        address=found.address,
        port=found.port,
        user=found.user,
        proxy=found.proxy,
        login=login,
        name=entry.name or (entry.address if entry.address.lower() != found.address.lower() else ""),
        cluster_address=entry.cluster_address,
        password_variable=entry.password_variable,
        accept_new=entry.accept_new,
        sudo=entry.sudo,
    )


def _check_entry(entry: _Entry) -> None:
    if re.search(r"^-|[\s@'\"`$\\;&<>|(){},]", entry.address):
        raise _no_such_host(entry.address)
    if entry.cluster_address is not None:
        try:
            ipaddress.IPv4Address(entry.cluster_address)
        except ValueError:
            raise UsageError(
                f"cluster_address {entry.cluster_address!r} is not an IPv4 address: firewall rules need one"
            ) from None
    if entry.port is not None and not 0 < entry.port < 65_536:
        raise UsageError(f"there is no port {entry.port}: choose 1 to 65535")
    if entry.key is not None and not Path(entry.key).expanduser().is_file():
        raise UsageError(f"there is no key {entry.key}: name a file with a private key")


def _check_address(host: Host) -> None:
    if host.proxy:
        return  # only the proxy knows what the address means
    try:
        found = socket.getaddrinfo(host.address, host.port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        raise _no_such_host(host.address) from None
    # Another port may be forwarded to a virtual machine. `inspect_host` finds out where it leads.
    if host.port == 22 and any(has_address(str(place[0])) for *_, place in found):
        raise UsageError(
            f"{host.address} is this machine, and faults would disturb sunder itself: use another host"
        )


def _no_such_host(address: str) -> UsageError:
    return UsageError(f"there is no host {address}: write its address, or describe it in ~/.ssh/config")
