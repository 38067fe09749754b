"""The databases and the worlds by name. A plugin can add more of both."""

from collections.abc import Iterable, Mapping
from importlib import import_module
from itertools import chain
from pkgutil import iter_modules
from types import ModuleType
from typing import Any

from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.common.packages import list_requirements, make_install_command
from sunder.harness.config.fault_text import SERIES
from sunder.harness.core.nemesis.administrator import Maintenance
from sunder.harness.core.nemesis.backup import Backup
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Client
from sunder.harness.core.spec.database import Database, list_options, own_classes
from sunder.harness.core.spec.fault import Fault, add_fault
from sunder.harness.core.spec.world import World
from sunder.harness.databases.dynamo.database import Dynamo
from sunder.harness.databases.txdb import Txdb
from sunder.harness.worlds.hosts.world import Ssh
from sunder.harness.worlds.simulator.world import Simulator
from sunder.registry import Registry
from sunder.workloads import WORKLOADS
from sunder.workloads.pass_through import PassThrough

SHIPPED = "sunder.harness.databases"
"""The package with the shipped databases. Each module describes one."""

WORLDS = Registry[type[World]](
    "world",
    {
        "sim": Simulator,
        "docker": "sunder.harness.worlds.containers.world:Docker",
        "ssh": Ssh,
        "lockstep": "sunder.harness.worlds.lockstep.world:Lockstep",
    },
)
"""Docker and Lockstep are loaded by name, because they import this folder: they send a test to another process as settings."""


def find_world(name: str) -> type[World]:
    """Returns the class of a world, which says what the world can do.

    If a saved run names a world whose plugin is not loaded, returns `World`: real nodes that do not repeat a run.
    """
    return WORLDS.get(name, World)


class MissingDriver(UsageError):
    """A database cannot be used, because its Python driver is not installed. The message says how to install it."""


class Databases(Registry[type[Database]]):
    """The databases by name. A database's module is imported only when it is used, because its driver may be missing."""

    def load(self, name: str) -> type[Database]:
        try:
            found: Any = super().load(name)
        except ModuleNotFoundError as missing:
            # A module's name may belong to a stranger on PyPI, so only an extra says what to install.
            command = make_install_command(*list_requirements(name) or ["PACKAGE"])
            raise MissingDriver(f"{name} needs the Python package {missing.name}: run `{command}`") from None
        [database] = databases_in(found) if isinstance(found, ModuleType) else [found]
        return database

    def describe(self, name: str) -> str:
        """Describes a database without importing its driver."""
        return self.read_summary(name) if name in self.places else declaration.summarize(self[name])


_SIMULATED: dict[str, type[Database]] = {Dynamo.name: Dynamo, Txdb.name: Txdb}
_WITH_DRIVERS = {
    name: f"{SHIPPED}.{name}"
    for _, name, is_package in iter_modules(import_module(SHIPPED).__path__)
    if not (is_package or name[0] == "_" or name in _SIMULATED)
}
DATABASES = Databases("system", {**_SIMULATED, **_WITH_DRIVERS})

DEFAULTS: dict[str, dict[str, Any]] = {}
"""For the database of each `sunder.yaml`, the settings that replace the usual defaults."""

for _fault in (*chain(*Registry[Iterable[type[Fault]]]("faults").values()), Backup, Maintenance):
    add_fault(_fault, _fault.__module__, (*SERIES,))


def databases_in(module: ModuleType) -> list[type[Database]]:
    """Returns the databases that a module defines. If it defines only a client, the database gets the name of the file."""
    found = [each for each in own_classes(module, Database) if each.__name__[0] != "_"]
    if not found and (clients := own_classes(module, Client)):
        found = [database_of(clients[0], module.__name__.rpartition(".")[2])]
    return found


def database_of(client: type[Client], name: str = "") -> type[Database]:
    """Returns a subclass of `Database` for a user who has written only a client.

    The client may name a shipped database. Otherwise, the world says where the nodes come from.
    """
    base: type[Database] = Database
    if client.system:
        try:
            [base] = databases_in(import_module(f"{SHIPPED}.{client.system}"))
        except ModuleNotFoundError as missing:
            raise UsageError(
                f"{client.__name__} cannot use the system {client.system!r}: {missing}"
            ) from None
    doc = client.__doc__ or import_module(client.__module__).__doc__
    own = {"client": client, "__module__": client.__module__, "__doc__": doc}
    return type(name or client.__name__, (base,), own)


def usual_system(workload: str) -> str:
    """Returns the system to use for a workload if the user does not name a system."""
    # The Dynamo store has only reads and writes. Workloads of the class PassThrough may need other operations, such as
    # transactions.
    whole = isinstance(WORKLOADS.get(workload), PassThrough)
    in_txdb = set(workload.split(",")) <= {*declaration.list_workloads(Txdb)}
    return Txdb.name if whole and in_txdb else Dynamo.name


def options_of_system(system: str) -> Mapping[str, Option] | None:
    """Returns the options of a system by name.

    Returns None if the system's plugin is not loaded, or if its driver is not installed.
    """
    try:
        return list_options(DATABASES[system])
    except KeyError, MissingDriver:
        return None


def fitting(pairs: Iterable[tuple[str, Any]], system: str, world: str | None) -> tuple[tuple[str, Any], ...]:
    """Returns the options that have an effect in this world."""
    known = options_of_system(system) or {}
    here = "simulator" if find_world(world or Simulator.name).simulated else "real nodes"
    return tuple(pair for pair in pairs if pair[0] not in known or known[pair[0]].only_in in ("", here))
