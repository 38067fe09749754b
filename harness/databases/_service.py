"""What the cloud services have in common: how clients reach them, and where their emulators run."""

import time
from pathlib import Path

from msgspec.structs import replace

import sunder

ADDRESS = "127.0.0.1:18080"
"""Where the emulator listens on the first node."""

FOLDER = "/opt/emulator"
"""The folder of the emulator on the first node."""

PROXY = """Port {node.port}
Timeout 60
MaxClients 1000
LogLevel Warning
"""

OWN_NODES = "faults can affect only the network path to a cloud service, not its machines"


class Service(sunder.System):
    """A cloud service. Its clients connect through the nodes, which are HTTP proxies.

    Only the first node connects to the service. The other nodes forward all requests to the first node. If a partition
    cuts them off from the first node, their clients cannot reach the service. By default, the first node runs the
    emulator of the service.
    """

    packages = ("tinyproxy-bin",)
    port = 8888
    excluded_faults = dict.fromkeys(
        ("kill", "stop", "pause", "throttle", "clock", "power", "disk-full", "slow-disk"), OWN_NODES
    )
    emulator = ""
    """The command that starts the emulator in FOLDER."""
    install = ""
    """How to install the emulator, if it is missing."""

    def __init__(self, settings):
        super().__init__(settings)
        self.emulated = self.chosen_client.service == "emulator"
        self.isolated = self.emulated
        if not self.emulated:
            self.suffix = f"-{int(time.time())}"

    def emulator_folder(self):
        """Returns the folder on this machine that contains the emulator, or None if the emulator is missing."""

    def problems(self):
        yield from super().problems()
        if self.settings.world == "ssh":
            yield f"{self.name} needs containers, because its nodes would be open proxies on your hosts: add --world docker"
        if self.emulated and self.emulator_folder() is None:
            yield f"the emulator of {self.name} is missing: {self.install}, or name your own account with --option service"

    def command(self, node, nodes):
        proxy = "exec tinyproxy -d -c proxy.conf"
        return {"emulator": self.emulator, "proxy": proxy} if self.emulated and node == nodes[0] else proxy

    def files(self, node, nodes):
        first = nodes[0]
        onward = "" if node == first else f"Upstream http {first.address}:{first.port}\n"
        return {"proxy.conf": PROXY.format(node=node) + onward}

    def program(self, node, addresses):
        program = super().program(node, addresses)
        runs_emulator = self.emulated and node == next(iter(addresses))
        return replace(program, trees={FOLDER: Path(self.emulator_folder())}) if runs_emulator else program

    async def begin(self, nodes):
        await super().begin(nodes)
        # Record the name of the service instead of the nodes' software, because the nodes are only proxies.
        self.software = {self.name: self.chosen_client.service}


def results(steps, before):
    """Applies the steps of a transaction to the values `before`. Returns the steps with the values that they read, and
    the new value of each key.
    """
    now, done = dict(before), []
    for f, key, value in steps:
        if f != "r":
            now[key] = value if f == "w" else [*(now[key] or ()), value]
        done.append([f, key, now[key] if f == "r" else value])
    return done, now
