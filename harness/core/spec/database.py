"""`sunder.Database`: how a database starts, and what it guarantees."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, Self, cast

from sunder.harness.common import options
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.core.spec.client import Client, Node, check_attributes
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.maintenance import find_operations
from sunder.harness.core.spec.parts import (
    PARTS,
    RELEASE_OPTIONS,
    Backups,
    Choices,
    Deployment,
    Diagnostics,
    Membership,
    Part,
    Releases,
    Replication,
    Timing,
    Tolerance,
    list_names,
)

if TYPE_CHECKING:
    from sunder.harness.core.spec.test import Test

DIRECTORY = "/var/lib/sunder"
"""The default data directory. In containers it is in memory."""

TOPICS = (Deployment, Timing, Replication, Tolerance, Diagnostics, Releases, Membership, Backups, Checks)

ELSEWHERE = {
    **{name: f"use `{name}` of `sunder.{each.__name__}`" for each in TOPICS for name in list_names(each)},
    "workloads": "use `workloads` of the client",
    "options": "declare each option with `sunder.option`, and read its attribute",
}
"""The names that users may put into a database by mistake, each with where it belongs."""


class _ClientInSameFile:
    """The default of `Database.client`."""

    def __get__(self, _database: object, owner: type[Database]) -> type[Client]:
        found = [Client] if owner is Database else own_classes(sys.modules[owner.__module__], Client)
        if len(found) != 1:
            count = "no class" if not found else f"{len(found)} classes"
            raise UsageError(
                f"{owner.__module__} has {count} derived from sunder.Client: write one, or set `client` in {owner.__name__}"
            )
        return found[0]


class Database:
    """A database under test. All attributes and methods are optional, and `formed` and `set_up` may be `async`.

    Set `image`, `compose`, `packages` or `start` to say where the nodes come from, unless the world has running nodes.
    Everything else is an optional object, such as `timing = sunder.Timing(restart_seconds=120)`.

    The constructor takes the options of the database and of its client, as in `Etcd(reads="local")`.
    """

    name: ClassVar[str] = ""
    """The name for `--system`. By default, the name of the class in lower case."""
    client: ClassVar[type[Client]] = cast("type[Client]", _ClientInSameFile())
    """The class of its clients. By default, the class in the same file that derives from `sunder.Client`.
    `self.client` has the chosen options as attributes."""
    port: ClassVar[int] = 0
    """The port for clients. By default, the `port` of the client."""
    guarantees: ClassVar[Mapping[str, Any]] = {}
    """The consistency or isolation level for each workload, such as `{"append": "serializable"}`. Registers are
    linearizable by default, but may have weaker levels, such as `{"register": "no lost writes, converges within 10 s"}`.
    """
    image: ClassVar[str] = ""
    """The Docker image of a node. The image needs no shell and no tools."""
    compose: ClassVar[str] = ""
    """The path of a compose file, relative to the Python file with this class."""
    packages: ClassVar[tuple[str, ...]] = ()
    """Debian packages or Maven artifacts that contain the database. `command` then starts the nodes."""
    start: ClassVar[str] = ""
    """The command that starts the database on a host where it is installed, such as `systemctl start postgresql`."""
    stop: ClassVar[str] = ""
    """The command that stops the database on such a host."""
    data: ClassVar[str] = ""
    """The directory with the database's files. Disk faults need it. Without an image, sunder provides one."""
    test: Test
    """The test that this copy of the database belongs to. Each test has its own copy."""

    def command(self, node: Node, nodes: Sequence[Node]) -> str | Sequence[str] | Mapping[str, str]:
        """Returns the command that starts a node's program. By default, this is the command of the image.

        The program must stay in the foreground. Without an image, return a bash command. It runs in the folder that
        contains the node's `files`. If a node runs several programs, return a dict with the name and the command of
        each. sunder then restarts each program that exits, and judges the exit. A program that exits with the status 0
        before the run begins has done its job, and runs only once at each start of the node.
        """
        return ""

    def environment(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, str]:
        """Returns the environment variables of a node."""
        return {}

    def files(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, str | bytes | Path]:
        """Returns the files that a node needs: a dict from paths to contents. A `Path` is a local file or folder to copy.

        Without an image, a file name without a folder is enough.
        """
        return {}

    def formed(self, cluster: Cluster) -> Any:
        """Returns whether the cluster can serve clients. Called until it returns True. An exception counts as False.

        By default, waits for a leader if the client has a method `leader`. After the last fault, the cluster must form
        again within `--recovery-time`.
        """
        if cluster.leader_name == "":
            raise LookupError(cluster.missing_leader)
        return True

    def set_up(self, cluster: Cluster) -> Any:
        """Creates tables, topics and the like. Called when the cluster has formed, and again if the call fails.

        If there is no leader after a few seconds, it is called anyway, because it may have to form the cluster.
        """

    def problems(self) -> Iterator[str]:
        """Yields the reasons why the database cannot run `self.test`. Each of them should say what to do."""
        yield from ()

    def __init_subclass__(cls) -> None:
        declared = {**Choices.of(cls).declared, **options.collect_options(cls)}
        cls._choices = Choices(declared=declared)
        parts = _find_parts(cls)
        own = (*declared, *(each.attribute for each in find_operations(cls, of_client=False).values()))
        elsewhere = {name: advice for name, advice in ELSEWHERE.items() if name not in parts}
        check_attributes(cls, Database, own=(*own, *parts), elsewhere=elsewhere)
        if "name" not in vars(cls):
            cls.name = cls.__name__.lower()
        if has_program(cls) and not (cls.data or cls.image or cls.compose):
            cls.data = DIRECTORY

    def __init__(self, **chosen: Any) -> None:
        """Raises UsageError if an option is unknown, or has an impossible value."""
        if misplaced := _find_parts(self.client):
            raise UsageError(f"sunder never reads `{misplaced[0]}` in a client: move it to a sunder.Database")
        known, choices = list_options(type(self)), Choices.of(self)
        values = options.read(known, chosen, f"option of {self.name}")
        choices.chosen = {name: value for name, value in values.items() if value != known[name].default}
        vars(self).update((name, v) for name, v in choices.chosen.items() if name in choices.declared)
        vars(Releases.of(self)).update((n, v) for n, v in choices.chosen.items() if n in RELEASE_OPTIONS)
        if own := list_client_options(self):
            # Keep the name of the client's module, because it shows whether an error comes from the client's code.
            vars(self)["client"] = type(
                "Client", (self.client,), {**own, "__module__": self.client.__module__}
            )
        vars(self)["port"] = self.port or self.client.port

    def __repr__(self) -> str:
        chosen = (f"{name}={value!r}" for name, value in Choices.of(self).chosen.items())
        return f"{type(self).__name__}({', '.join(chosen)})"

    def __copy__(self) -> Self:
        other = object.__new__(type(self))
        parts: dict[type, Part] = {topic: copy(each) for topic, each in vars(self).get(PARTS, {}).items()}
        for each in parts.values():
            each.database = other
        vars(other).update(vars(self), **{PARTS: parts})
        return other

    if not TYPE_CHECKING:  # type checkers would accept every assignment

        def __setattr__(self, name, value):
            if isinstance(value, Part):
                raise UsageError(
                    f"sunder never reads `self.{name}`: assign it in the class {type(self).__name__}"
                )
            if name in ELSEWHERE:
                raise UsageError(f"sunder never reads `self.{name}`: {ELSEWHERE[name]}")
            object.__setattr__(self, name, value)


def defines(thing: object, method: str) -> bool:
    """Whether a database or a part, or its class, has replaced the default of a method."""
    kind = thing if isinstance(thing, type) else type(thing)
    defining_classes = [each for each in kind.__mro__ if method in vars(each)]
    return len(defining_classes) > 1 or (thing is not kind and method in vars(thing))


def has_program(database: Database | type[Database]) -> bool:
    """Whether the class says which program its nodes run."""
    return bool(database.packages) or defines(database, "command")


def list_options(kind: type[Database]) -> Mapping[str, Option]:
    """Returns the options that users can choose, by name: those of the class, and those of its client."""
    choices = Choices.of(kind)
    releases = {} if kind.image or kind.compose else RELEASE_OPTIONS
    return choices.complete or {**releases, **choices.declared, **kind.client.options}


def list_client_options(database: Database) -> dict[str, Any]:
    """Returns the chosen options, except those of the database that would replace a method of the client."""
    client, chosen = type(database).client, Choices.of(database).chosen
    methods = {name for name in chosen if hasattr(Client, name) or callable(getattr(client, name, None))}
    return {name: value for name, value in chosen.items() if name in client.options or name not in methods}


def own_classes(module: ModuleType, base: type[Any]) -> list[type[Any]]:
    """Returns the classes in a module that derive from `base`, except imported ones."""
    return [
        each
        for each in vars(module).values()
        if isinstance(each, type) and base in each.__mro__ and each.__module__ == module.__name__
    ]


def _find_parts(kind: type) -> list[str]:
    """Returns the attributes of a class that are parts. Raises UsageError for a part that sunder would overlook."""
    members = {name: each for owner in reversed(kind.__mro__) for name, each in vars(owner).items()}
    topics = {each.__name__.lower() for each in TOPICS} if issubclass(kind, Database) else set[str]()
    for name, each in members.items():
        if (isinstance(each, type) and issubclass(each, Part)) or (
            name in topics and isinstance(each, property)
        ):
            raise UsageError(
                f"`{name}` of {kind.__name__} must be an object: derive a class, and write `{name} = Name()`"
            )
        if isinstance(each, tuple) and any(isinstance(one, Part) for one in cast("tuple[object]", each)):
            raise UsageError(
                f"`{name}` of {kind.__name__} is a tuple, which sunder never reads: remove the comma"
            )
        if name in topics and (each is None or isinstance(each, dict)):
            raise UsageError(
                f"sunder never reads `{name} = {each}` of {kind.__name__}: write `{name} = sunder.{name.title()}(...)`. "
                f"If it is your own, give it another name, such as `_{name}`"
            )
    return [name for name, each in members.items() if isinstance(each, Part)]
