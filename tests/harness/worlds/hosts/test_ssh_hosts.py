"""The hosts file, and the clean-up on hosts."""

import asyncio
import base64
import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import paramiko
import pytest

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.worlds.hosts import inventory, openssh, shell
from sunder.harness.worlds.hosts.host_keys import HostKeys, UntrustedKey
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.nodes.agents import host


@pytest.fixture(autouse=True)
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only configuration that ssh reads in these tests."""
    (tmp_path / "config").touch()
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path / "config"


def read(folder: Path, text: str) -> tuple[Host, ...]:
    path = folder / "hosts.yaml"
    path.write_text(text)
    return inventory.read_hosts(path)


def test_settings_of_a_host_override_shared_ones(tmp_path: Path) -> None:
    first, second = read(
        tmp_path,
        "user: ops\nport: 2222\nhosts:\n  - 10.0.0.1\n  - {address: 10.0.0.2, name: rack2, user: root}\n",
    )
    assert first == Host(address="10.0.0.1", user="ops", port=2222, login=first.login)
    assert first.needs_sudo
    assert second == Host(address="10.0.0.2", name="rack2", user="root", port=2222, login=second.login)
    assert not second.needs_sudo
    assert second.called == "rack2 (10.0.0.2)"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "names no hosts: write a list of addresses, such as `hosts: [10.0.0.11, "),
        ("hosts: []", "names no hosts"),
        ("hosts: 10.0.0.1", "names no hosts"),
        ("usr: root\nhosts: [10.0.0.1]", "'usr': did you mean 'user'?"),
        ("hosts: [{adress: 10.0.0.1}]", "host 1 'adress': did you mean 'address'?"),
        ("hosts: [{name: a}]", "host 1 has no address"),
        ("hosts: [7]", "host 1 has no address"),
        ("hosts: [{address: 10.0.0.1, port: ssh}]", "port: expected a whole number or nothing, got text"),
        ("hosts: [{address: 10.0.0.1, port: 70000}]", "there is no port 70000"),
        ("hosts: [rack2.invalid]", "there is no host rack2.invalid: write its address, or describe it in"),
        ("hosts: ['10.0.0.1; reboot']", "there is no host 10.0.0.1; reboot"),
        ("hosts: [-oProxyCommand=reboot]", "there is no host -oProxyCommand=reboot"),
        ("hosts: [localhost]", "localhost is this machine"),
        ("hosts: ['::1']", "::1 is this machine"),
        ("hosts: [{address: 10.0.0.1, cluster_address: 'fd00::1'}]", "'fd00::1' is not an IPv4 address"),
        ("hosts: [10.0.0.1, 10.0.0.1]", "address 10.0.0.1 twice: each host runs one node"),
        ("key: nowhere/key\nhosts: [10.0.0.1]", "there is no key nowhere/key"),
    ],
)
def test_mistakes_in_the_file_are_explained(tmp_path: Path, text: str, said: str) -> None:
    with pytest.raises(UsageError) as caught:
        read(tmp_path, text)
    assert said in str(caught.value)
    assert "\n" not in str(caught.value)


CONFIG = """
Host rack*
  HostName %h.lab.example
  User ops
  Port 2222
  ProxyJump gate.example
Host old
  HostName 10.0.0.7
  ProxyJump none
Host *
  ProxyJump other.example
  IdentityFile {0}/first
  IdentityFile {0}/%r@%h
"""


def test_names_are_looked_up_in_the_ssh_configuration(tmp_path: Path, config: Path) -> None:
    (tmp_path / "included").write_text(CONFIG.format(tmp_path))
    config.write_text(f"Include {tmp_path}/included")
    rack, old = read(tmp_path, "hosts: [rack1, {address: old, user: root, port: 23}]")
    assert (rack.address, rack.name, rack.user, rack.port) == ("rack1.lab.example", "rack1", "ops", 2222)
    assert " ".join(rack.proxy) == "ssh -o BatchMode=yes -W [rack1.lab.example]:2222 ssh://gate.example"
    assert (old.address, old.user, old.port, old.proxy) == ("10.0.0.7", "root", 23, ())
    assert old.login.identity_files == (f"{tmp_path}/first", f"{tmp_path}/root@10.0.0.7")


def test_several_servers_can_lie_between(tmp_path: Path) -> None:
    (host,) = read(tmp_path, "hosts: [{address: 'fd00::11', jump: 'a@first:23,second'}]")
    assert " ".join(host.proxy) == "ssh -o BatchMode=yes -J a@first:23 -W [fd00::11]:22 ssh://second"


def test_a_mistake_in_the_ssh_configuration_is_reported(tmp_path: Path, config: Path) -> None:
    config.write_text("Prot 22")
    with pytest.raises(UsageError, match=r"host 1: ssh does not know how to reach db1 .*line 1: Bad conf"):
        read(tmp_path, "hosts: [db1]")


@pytest.mark.parametrize(
    ("options", "problem"),
    [("-h -n db1", None), ("-h -n db2", "is not in"), ("-n db1", "is not for a host")],
    ids=["valid", "altered", "for a user"],
)
def test_a_certificate_must_be_signed_for_this_host(
    tmp_path: Path, options: str, problem: str | None
) -> None:
    script = f"for key in ca host; do ssh-keygen -q -t ed25519 -N '' -C '' -f $key; done; ssh-keygen -q -s ca -I id {options} host.pub"
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    (tmp_path / "known").write_text(f"@cert-authority db* {(tmp_path / 'ca.pub').read_text()}")
    blob = base64.b64decode((tmp_path / "host-cert.pub").read_text().split()[1])
    presented = paramiko.Ed25519Key(data=blob.replace(b"db2", b"db1"))
    keys = HostKeys.read(Host(address="db1", login=openssh.Login(known_hosts_files=(f"{tmp_path}/known",))))
    with pytest.raises(UntrustedKey, match=problem) if problem else contextlib.nullcontext():
        keys.check(presented)


def test_a_password_must_be_in_the_environment() -> None:
    host = Host(address="10.0.0.1", user="ops", password_variable="LAB")
    assert host.password({"LAB": "secret"}) == "secret"
    with pytest.raises(UsageError, match="no LAB: set it to the password of ops"):
        host.password({})


def test_hosts_may_share_an_address(tmp_path: Path) -> None:
    routes = ("port: 22", "port: 2222", "jump: east", "jump: west, name: far")
    hosts = read(tmp_path, "hosts:\n" + "".join(f"- {{address: 10.0.0.1, {each}}}\n" for each in routes))
    assert [each.called for each in hosts] == [
        f"{name} (10.0.0.1)" for name in ("host 1", "host 2", "host 3", "far")
    ]


def test_more_nodes_than_hosts_are_rejected() -> None:
    two = (Host(address="10.0.0.1"), Host(address="10.0.0.2"))
    assert list(inventory.assign(two, ("n1",), "f")) == ["n1"]
    with pytest.raises(UsageError, match=r"needs 3 hosts, .* names 2: add hosts, or use --nodes 2"):
        inventory.assign(two, ("n1", "n2", "n3"), "f")


def test_the_ssh_world_needs_a_hosts_file() -> None:
    with pytest.raises(UsageError, match="add --hosts FILE"):
        resolve({"world": "ssh"})
    settings: Settings = resolve({"world": "ssh", "hosts": "hosts.yaml"})
    assert settings.hosts == "hosts.yaml"


def test_only_chains_of_sunder_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    saved = (
        "*filter\n:SUNDER - [0:0]\n:SUNDERLAND - [0:0]\n-A INPUT -j SUNDER\n-A INPUT -j SUNDERLAND\nCOMMIT\n"
    )
    ran: list[list[str]] = []

    def run(command: list[str], **_how: object) -> subprocess.CompletedProcess[str]:
        ran.append(command)
        return subprocess.CompletedProcess(command, 0, saved if command[0].endswith("-save") else "")

    def which(name: str) -> str | None:
        return name if name.startswith("iptables-legacy") else None

    monkeypatch.setattr(host.shutil, "which", which)
    monkeypatch.setattr(host.subprocess, "run", run)
    assert host.drop_chains() == ["removed chain SUNDER of iptables-legacy"]
    assert not any("SUNDERLAND" in command for command in ran)
    assert ["iptables-legacy", "-w", "-t", "filter", "-D", "INPUT", "-j", "SUNDER"] in ran


def test_a_host_that_hangs_does_not_hide_the_results_of_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(on: shell.HostShell) -> str:
        if on.host.address == "hangs":
            await asyncio.sleep(60)
        return "done"

    monkeypatch.setattr(shell, "WORK_S", 1.0)
    hung, done = shell.on_each([Host(address="hangs"), Host(address="works")], work)
    assert str(hung) == "hangs was not ready within 1 s"
    assert done == "done"
