"""Hosts for tests over SSH: containers with an SSH server, shared by all tests of a session."""

import contextlib
import io
import subprocess
import tarfile
import tempfile
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import docker.types
import pytest
from containers import ROOT, program

from sunder.harness.worlds.containers.engine import OWNER_LABEL, RUN_LABEL, Engine, engine, labels, new_run
from sunder.harness.worlds.containers.image import with_packages
from sunder.harness.worlds.containers.provider import free_subnets
from sunder.harness.worlds.containers.reap import remove
from sunder.harness.worlds.hosts import inventory, provider
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.nodes import dependencies
from sunder.harness.worlds.nodes.agents.host import CACHE, HOME
from sunder.harness.worlds.nodes.running import NodesWorld

REPOSITORY = "sunder-sshd"
COUNT = 6
"""Five nodes, and one that may join."""

INSTALL = (
    "if ! command -v sshd; then apt-get -qq update && "
    "DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends openssh-server sudo iproute2 procps; fi && "
    "mkdir -p /run/sshd /root/.ssh {cache} && useradd -m -s /bin/bash plain && "
    "useradd -m -s /bin/bash able && echo 'able ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/able && "
    "mkdir -p /home/plain/.ssh /home/able/.ssh && "
    # Move the installed packages to the place where an earlier run of sunder would have left them.
    "mv {home}/site {cache}/site-{digest} && rm -rf {home} /run/sunder /var/lib/sunder /etc/ssh/ssh_host_*"
)

FIRST = """\
import os, subprocess
subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "/etc/ssh/ssh_host_ed25519_key"], check=True)
os.makedirs("/run/sshd", exist_ok=True)
subprocess.Popen(["/usr/sbin/sshd", "-D", "-e", "-o", "PasswordAuthentication=no"])
while True:
    os.wait()
"""
"""The first process of a container, which must reap zombies."""


class Hosts:
    """Running containers with an SSH server, a temporary key, and hosts files."""

    def __init__(self, client: Engine, image: str, folder: Path, count: int = COUNT) -> None:
        self.client = client
        self.folder = folder
        self.run = new_run()
        self.key = folder / "key"
        self.known_hosts = folder / "known_hosts"
        subprocess.run(
            ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self.key)], check=True, timeout=30
        )
        self.addresses: list[str] = []
        self.containers: list[Any] = []
        subnet = next(iter(free_subnets()))
        network = f"sunder-ssh-{self.run}"
        client.api.create_network(
            network,
            driver="bridge",
            ipam=docker.types.IPAMConfig(
                pool_configs=[docker.types.IPAMPool(subnet=str(subnet), gateway=str(subnet[1]))]
            ),
            labels=labels(self.run),
            internal=True,
        )
        for index in range(count):
            self._make(image, network, str(subnet[2 + index]))
        for container, address in zip(self.containers, self.addresses, strict=True):
            self._learn(container, address)

    def written(self, count: int = COUNT, **more: object) -> Path:
        """Writes a hosts file with this many hosts."""
        settings = {"key": str(self.key), "known_hosts": str(self.known_hosts), **more}
        lines = [
            f"{key}: {str(value).lower() if isinstance(value, bool) else value}"
            for key, value in settings.items()
        ]
        path = self.folder / f"hosts-{new_run()}.yaml"
        path.write_text(
            "\n".join([*lines, "hosts:", *(f"  - {each}" for each in self.addresses[:count]), ""])
        )
        return path

    def lent(self, count: int = COUNT, **more: object) -> tuple[Host, ...]:
        return inventory.read_hosts(self.written(count, **more))

    def inside(self, index: int, script: str) -> str:
        """Runs a script in a host's container and returns its output."""
        return self.containers[index].exec_run(["bash", "-c", script]).output.decode()

    def _make(self, image: str, network: str, address: str) -> None:
        api = self.client.api
        made = api.create_container(
            image,
            command=["python3", "-c", FIRST],
            name=f"sunder-ssh-{self.run}-{len(self.containers) + 1}",
            labels=labels(self.run),
            host_config=api.create_host_config(
                cap_add=["NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_PTRACE"],
                devices=["/dev/fuse:/dev/fuse:rwm"] if Path("/dev/fuse").exists() else [],
                security_opt=["apparmor=unconfined"],
                network_mode=network,
                log_config=docker.types.LogConfig(type="none"),
            ),
            networking_config=api.create_networking_config(
                {network: api.create_endpoint_config(ipv4_address=address)}
            ),
            entrypoint=[],
        )
        api.start(made["Id"])
        self.containers.append(self.client.containers.get(made["Id"]))
        self.addresses.append(address)

    def _learn(self, container: Any, address: str) -> None:
        """Installs the key, and reads the host's own key."""
        public = self.key.with_suffix(".pub").read_bytes()
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for home, user in (("root", 0), ("home/plain", 1000), ("home/able", 1001)):
                entry = tarfile.TarInfo(f"{home}/.ssh/authorized_keys")
                entry.size, entry.mode, entry.uid, entry.gid = len(public), 0o600, user, user
                tar.addfile(entry, io.BytesIO(public))
        container.put_archive("/", packed.getvalue())
        wait = "until ss -tln | grep -q ':22 '; do sleep 0.05; done; cat /etc/ssh/*_ed25519_key.pub"
        status, said = container.exec_run(["timeout", "120", "bash", "-c", wait])
        assert status == 0, f"sshd did not start on {address}: {said}"
        with self.known_hosts.open("a") as file:
            file.write(f"{address} {' '.join(said.decode().split()[-3:-1])}\n")


def host_image(client: Engine, base: str) -> str:
    """The tag of an image with an SSH server. Files that a new host would not have are removed from it."""
    version = client.version()
    machine = {"amd64": "x86_64", "arm64": "aarch64"}.get(version["Arch"], version["Arch"])
    python = (
        client.containers.run(
            base,
            ["-c", "import sys; print('%d.%d' % sys.version_info[:2])"],
            entrypoint=["python3"],
            remove=True,
        )
        .decode()
        .strip()
    )
    script = INSTALL.format(cache=CACHE, home=HOME, digest=dependencies.packages_digest(python, machine))
    tag = f"{REPOSITORY}:{base.rpartition(':')[2]}-{zlib.crc32(script.encode()):x}"
    with contextlib.suppress(docker.errors.ImageNotFound):
        client.images.get(tag)
        return tag
    container = client.containers.create(
        base, ["-c", script], entrypoint=["sh"], labels=labels(new_run()), network_mode="host"
    )
    try:
        container.start()
        if container.wait()["StatusCode"]:
            pytest.fail(f"no sshd could be installed in a copy of {base}: {container.logs().decode()[-500:]}")
        container.commit(
            REPOSITORY,
            tag.partition(":")[2],
            changes=[f"LABEL {RUN_LABEL}= {OWNER_LABEL}=", "ENV PYTHONPATH="],
        )
    finally:
        container.remove(force=True)
    return tag


@contextlib.contextmanager
def lent_hosts() -> Iterator[Hosts]:
    """Creates the hosts, and removes them at the end."""
    with contextlib.closing(engine()) as client, tempfile.TemporaryDirectory(prefix="sunder-ssh-") as folder:
        # Install two databases that are tested over SSH.
        image = host_image(client, with_packages(client, ("etcd-server", "etcd-client", "redis-server")))
        made: Hosts | None = None
        run = ""
        try:
            made = Hosts(client, image, Path(folder))
            run = made.run
            yield made
        finally:
            if run:
                remove(client, run)


def over_ssh(
    names: Iterable[str],
    hosts: Iterable[Host],
    folder: Path,
    *,
    code: Path = ROOT,
    families: tuple[str, ...] = (),
) -> NodesWorld:
    """A world with these hosts, prepared for these families of faults."""
    names = tuple(names)
    chosen = dict(zip(names, hosts, strict=False))
    return NodesWorld(
        names,
        lambda node, addresses: program(node, addresses, code),
        provider.Hosts(chosen, folder),
        1,
        families=families,
    )
