"""What the cloud services have in common: how clients reach them, and where their emulators run."""

from pathlib import Path

import sunder
from sunder import nemeses

ADDRESS = "127.0.0.1:18080"
"""Where the emulator listens on the first node."""

FOLDER = "/opt/emulator"
"""The folder of the emulator on the first node."""

PROXY = """Port {node.port}
Timeout 60
MaxClients 1000
LogLevel Warning
"""

FAMILIES = [getattr(nemeses, name) for name in nemeses.__all__]
ON_MACHINES = [each.name for each in FAMILIES if each.affects in ("processes", "clocks")]
OWN_NODES = "faults can affect only the network path to a cloud service, not its machines"


class Service(sunder.Database):
    """A cloud service. Its clients connect through the nodes, which are HTTP proxies.

    Only the first node connects to the service. The other nodes forward all requests to the first node. If a partition
    cuts them off from the first node, their clients cannot reach the service. By default, the first node runs the
    emulator of the service.
    """

    packages = ("tinyproxy-bin",)
    port = 8888
    tolerance = sunder.Tolerance(excluded_faults=dict.fromkeys(ON_MACHINES, OWN_NODES))
    emulator = ""
    """The command that starts the emulator in FOLDER."""
    install = ""
    """How to install the emulator, if it is missing."""

    def __init__(self, **options):
        super().__init__(**options)
        service = self.client.service
        self.emulated = sunder.Deployment.of(self).isolated = service == "emulator"
        sunder.Releases.of(self).software = {self.name: service}  # the nodes are only proxies

    def emulator_folder(self):
        """Returns the folder on this machine that contains the emulator, or None if the emulator is missing."""

    def problems(self):
        if self.test.world.is_shared:
            yield f"{self.name} needs containers, because its nodes would be open proxies on your hosts: add --world docker"
        if self.emulated and self.emulator_folder() is None:
            yield f"the emulator of {self.name} is missing: {self.install}, or name your own account with --option service"

    def command(self, node, nodes):
        proxy = "exec tinyproxy -d -c proxy.conf"
        return {"emulator": self.emulator, "proxy": proxy} if self.emulated and node == nodes[0] else proxy

    def files(self, node, nodes):
        first = nodes[0]
        onward = "" if node == first else f"Upstream http {first.address}:{first.port}\n"
        emulator = {FOLDER: Path(self.emulator_folder())} if self.emulated and node == first else {}
        return {"proxy.conf": PROXY.format(node=node) + onward, **emulator}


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
