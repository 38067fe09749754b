"""`sunder.Ssh`: each node is one of the user's hosts."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.database import Database, has_program
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import Diagnosis
from sunder.harness.worlds.nodes.world import RealWorld

if TYPE_CHECKING:
    from sunder.harness.worlds.nodes.provider import Provider

NO_HOSTS = "the ssh world needs hosts: list them in a file and add --hosts FILE (see `sunder docs ssh`)"


@dataclass(frozen=True, kw_only=True)
class Ssh(RealWorld):
    """Runs each node on a host that this machine reaches over SSH."""

    name = "ssh"
    where = "on hosts over SSH"
    is_shared = True

    hosts: str | None = None
    """The YAML file that lists the hosts (`sunder docs ssh`)."""

    def finds_running_nodes(self, database: Database) -> bool:
        return bool(database.start)

    def problems(self, test: Test) -> Iterator[str]:
        from sunder.harness.worlds.nodes.mechanisms.disks import Disks

        yield from super().problems(test)
        damaging = [family for family in test.families if family in Disks.families]
        if damaging and self.finds_running_nodes(test.database):
            yield f"{', '.join(damaging)} could destroy the data of a database that sunder did not install: leave out these faults"

    def missing(self, database: Database) -> Iterator[str]:
        if self.hosts is None:
            yield NO_HOSTS
        if not (has_program(database) or database.start):
            yield f"{database.name} does not say how hosts start it: add `start` and `stop`, such as `systemctl start {database.name}`"

    def provide(self, test: Test, folder: Path) -> Provider:
        from sunder.harness.worlds.hosts import inventory
        from sunder.harness.worlds.hosts.provider import Hosts

        assert self.hosts is not None, self
        chosen = inventory.assign(inventory.read_hosts(Path(self.hosts)), test.nodes, str(self.hosts))
        return Hosts(chosen, folder, packages=test.database.packages)

    def diagnose(self) -> Diagnosis:
        from sunder.harness.worlds.hosts.inventory import read_hosts
        from sunder.harness.worlds.hosts.provider import examine_hosts

        if self.hosts is None:
            raise UsageError(NO_HOSTS)
        return examine_hosts(read_hosts(Path(self.hosts)))
