"""Reads the hosts for a run from a YAML file."""

import contextlib
import ipaddress
import os
import shlex
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, cast

import msgspec

from sunder.harness.common import masking
from sunder.harness.common.decoding import decode
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.worlds.nodes.agents.host import has_address
from sunder.history import plural
from sunder.history.values import as_mapping

SSH_CONFIG = Path("~/.ssh/config")
EXAMPLE = "hosts: [10.0.0.11, 10.0.0.12, 10.0.0.13]"


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """One host, and how to log in to it."""

    address: str
    """The name or IP address for SSH, or the name of a host in ~/.ssh/config."""
    name: str = ""
    """The name of the host in messages."""
    cluster_address: str | None = None
    """The host's IPv4 address for connections from the other hosts. By default, sunder looks for it on the host."""
    port: int = 22
    user: str = "root"
    jump: str | None = None
    """The SSH server through which this machine reaches the host, as `USER@HOST:PORT`."""
    key: str | None = None
    """The file with the private key. By default, the keys of the SSH agent and those in ~/.ssh are tried."""
    password_variable: str | None = None
    """The environment variable that contains the password of the user or of the private key."""
    known_hosts: str | None = None
    """The file with the keys of known hosts. By default, ~/.ssh/known_hosts."""
    accept_new: bool = False
    """Whether to accept and store the key of an unknown host. A changed key is never accepted."""
    sudo: bool | None = None
    """Whether to use sudo. By default, sudo is used if the user is not root."""

    @property
    def called(self) -> str:
        """Returns the name of the host for messages."""
        return f"{self.name} ({self.address})" if self.name else self.address

    @property
    def proxy(self) -> str:
        """The command that connects to the host's SSH server. Empty if this machine connects directly."""
        if not self.jump:
            return ""
        *others, last = self.jump.split(",")
        through = ["-J", ",".join(others)] if others else []
        place = f"[{self.address}]:{self.port}"
        return shlex.join(["ssh", "-o", "BatchMode=yes", *through, "-W", place, f"ssh://{last}"])

    def is_at(self, address: str) -> bool:
        """Whether this machine can reach the host directly at this address."""
        if self.jump:
            return False
        with contextlib.suppress(OSError):
            return any(place[0] == address for *_, place in socket.getaddrinfo(self.address, self.port))
        return False

    @property
    def needs_sudo(self) -> bool:
        return self.user != "root" if self.sudo is None else self.sudo

    @property
    def known_hosts_file(self) -> Path:
        return Path(self.known_hosts or "~/.ssh/known_hosts").expanduser()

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
    hosts = tuple(
        _host(path, number, entry, shared)
        for number, entry in enumerate(cast("list[object]", entries), start=1)
    )
    for what in ("address", "name"):
        values = [getattr(host, what) for host in hosts if getattr(host, what)]
        for value in values:
            if values.count(value) > 1:
                raise UsageError(
                    f"{path} has the {what} {value} twice: each host runs one node, so list it once"
                )
    return hosts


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


def _host(path: Path, number: int, entry: object, shared: Mapping[str, Any]) -> Host:
    own: object = {"address": entry} if isinstance(entry, str) else entry
    written = as_mapping(own)
    explicit = {**shared, **written}
    configured = _from_ssh_config(explicit.get("address"))
    place = configured.pop("address", "")
    host = decode({"address": "", **configured, **explicit}, Host, f"{path}, host {number}")
    if place:
        host = msgspec.structs.replace(host, address=place, name=host.name or host.address)
    if not host.address:
        raise UsageError(f"{path}: host {number} has no address: write `address: 10.0.0.11`")
    problem = _problem(host)
    if problem:
        raise UsageError(f"{path}, host {number}: {problem}")
    return host


def _from_ssh_config(name: object) -> dict[str, Any]:
    file = SSH_CONFIG.expanduser()
    if not isinstance(name, str) or not name or not file.is_file():
        return {}
    from paramiko import SSHConfig

    found: dict[str, Any] = dict(cast("Any", SSHConfig).from_path(str(file)).lookup(name))
    jump = found.get("proxyjump")
    settings = {
        "user": found.get("user"),
        "jump": None if jump == "none" else jump,
        # Like ssh, skip keys that do not exist.
        "key": next((key for key in found.get("identityfile", ()) if Path(key).is_file()), None),
    }
    if "port" in found:
        settings["port"] = int(found["port"])
    if found["hostname"] != name:
        settings["address"] = found["hostname"]
    return {key: value for key, value in settings.items() if value is not None}


def _problem(host: Host) -> str:
    if not host.jump:
        try:
            found = socket.getaddrinfo(host.address, host.port, type=socket.SOCK_STREAM)
        except OSError:
            return f"there is no host {host.address}: write its address, or describe it in ~/.ssh/config"
        if any(has_address(str(place[0])) for *_, place in found):
            return f"{host.address} is this machine, and faults would disturb sunder itself: use another host"
    if host.cluster_address is not None:
        try:
            ipaddress.IPv4Address(host.cluster_address)
        except ValueError:
            return f"cluster_address {host.cluster_address!r} is not an IPv4 address: firewall rules need one"
    if not 0 < host.port < 65_536:
        return f"there is no port {host.port}: choose 1 to 65535"
    if host.key is not None and not Path(host.key).expanduser().is_file():
        return f"there is no key {host.key}: name a file with a private key"
    return ""
