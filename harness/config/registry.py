"""The systems that `sunder run --system` accepts. Plugins can add more."""

from __future__ import annotations

import ast
from collections import UserDict
from collections.abc import Iterable, Mapping
from importlib import import_module
from importlib.resources import files
from typing import Any

from sunder.harness.common.options import Option
from sunder.harness.common.errors import UsageError
from sunder.harness.core.cluster import backup, custom_faults as faults
from sunder.harness.worlds.kubernetes import faults as pod_faults
from sunder.harness.core.database import SHIPPED, systems_in
from sunder.harness.databases.dynamo.database import Dynamo
from sunder.harness.systems.system import System
from sunder.harness.databases.txdb import Txdb
from sunder.workloads import WORKLOADS
from sunder.workloads.pass_through import PassThrough


class MissingDriver(UsageError):
    """A database cannot be used, because its Python driver is not installed. The message says how to install it."""


class Systems(UserDict[str, type[System]]):
    """The systems by name.

    A database's module is imported only when the database is used, because its driver may not be installed. Until then,
    its entry in `data` is the base class `System`.
    """

    def __getitem__(self, key: str) -> type[System]:
        if self.data[key] is System:
            try:
                [self.data[key]] = systems_in(import_module(f"{SHIPPED}.{key}"))
            except ModuleNotFoundError as missing:
                raise MissingDriver(
                    f"{key} needs the Python package {missing.name}: run `pip install sunder-db[{key}]`"
                ) from None
        return self.data[key]

    def description(self, name: str) -> str:
        """Describes a system without importing its driver."""
        if self.data[name] is not System:
            return self.data[name].description
        source = (files(SHIPPED) / f"{name}.py").read_text("utf-8")
        return (ast.get_docstring(ast.parse(source)) or name).partition("\n")[0]


_DATABASES = sorted(
    path.name.removesuffix(".py")
    for path in files(SHIPPED).iterdir()
    if path.name.endswith(".py") and path.name[0] != "_"
)
_BUILT_IN: dict[str, type[System]] = {Dynamo.name: Dynamo, Txdb.name: Txdb}
SYSTEMS = Systems(_BUILT_IN | dict.fromkeys(_DATABASES, System))


for _fault in (*pod_faults.FAULTS, backup.Backup):
    faults.add(_fault, _fault.__module__)


def usual_system(workload: str) -> str:
    """Returns the system to use for a workload if the user does not name a system."""
    # The Dynamo store has only reads and writes. Workloads of the class PassThrough may need other operations, such as
    # transactions.
    whole = isinstance(WORKLOADS.get(workload), PassThrough)
    in_txdb = set(workload.split(",")) <= {*Txdb.workloads}
    return Txdb.name if whole and in_txdb else Dynamo.name


def options_of_system(system: str) -> Mapping[str, Option] | None:
    """Returns the options of a system by name.

    Returns None if the system's plugin is not loaded, or if its driver is not installed.
    """
    try:
        return SYSTEMS[system].options()
    except (KeyError, MissingDriver):
        return None


def fitting(pairs: Iterable[tuple[str, Any]], system: str, world: str | None) -> tuple[tuple[str, Any], ...]:
    """Returns the options that have an effect in this world."""
    known = options_of_system(system) or {}
    here = "simulator" if world in (None, "sim") else "real nodes"
    return tuple(pair for pair in pairs if pair[0] not in known or known[pair[0]].only_in in ("", here))
