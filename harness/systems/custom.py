"""`sunder.System`: how to run a database of your own, and what it guarantees (docs/guides/your-database.md)."""

from __future__ import annotations

import asyncio
import contextlib
import math
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from functools import cached_property
from importlib import import_module
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import Any, ClassVar, TypeVar, cast

import msgspec

from sunder.checkers.health.faults import BACKUP
from sunder.checkers.health.formation import Formed
from sunder.checkers.health.restore import Marked
from sunder.checkers.models import MODELS
from sunder.harness.config.options import Option, declared, option
from sunder.harness.config.settings import Settings, UsageError, unknown
from sunder.harness.systems import backup, faults, guarantees, load, system
from sunder.harness.systems.client_process import Processes
from sunder.harness.systems.cluster import LOOK_S, Cluster
from sunder.harness.systems.driver import (
    METHODS,
    Client,
    DriverConnection,
    Node,
    accept_second_spelling,
    check_attributes,
    describe,
    has_leader,
)
from sunder.harness.systems.formation import Formation
from sunder.harness.systems.members import Members
from sunder.harness.systems.properties import Violated, properties_of
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.kubernetes.cluster import names_of_pods
from sunder.harness.worlds.kubernetes.objects import names_in_manifest
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.node import ASSERTIONS, BEGUN, ENDED, RunningNode, connection_problem
from sunder.harness.worlds.nodes.program import (
    DIRECTORY,
    FOLDER,
    HOME,
    JARS,
    SDK_OUTPUT,
    VERSION,
    Program,
    Ready,
)
from sunder.harness.worlds.nodes.remote import NodeProblem
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.harness.worlds.processes import concurrently
from sunder.harness.worlds.world import Support, SystemFault, Transport, Unsupported, World
from sunder.history.generator import Generator
from sunder.history.op import READER
from sunder.nemeses.client import ClientFault
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.fault import FAMILIES, FAMILY, Evidence
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.several import Several
from sunder.workloads.workload import Options, Workload

_Answer = TypeVar("_Answer")

POLL_S = 0.1

UNFORMED_SECONDS = 5.0
"""How long to wait for a leader before calling `set_up`. Some clusters have no leader until `set_up` forms them."""

NEEDED = {"register": ("read", "write"), "set": ("read", "cas")}
"""The methods that a client needs for these workloads. For any other workload, it needs one method for each operation."""

WHOLE_READS = ("get", "read", "txn", "balances")
"""The final reads that change nothing and return all data of a key. Only their answers can be compared."""

DAMAGES = ("wipe", "rollback", "rot", "fsync")
"""The fault families that destroy synced data. Most databases need an operator to repair such damage."""

START_ORDERS = ("together", "first-alone", "one-by-one")

SHIPPED = "sunder.harness.systems.databases"
"""The package with the shipped databases. Each module describes one."""

RELEASES = f"{HOME}/releases"
"""The folder on every node that contains copies of the user's unpacked releases. Each copy has a number as its name."""

OF_SUNDER = frozenset(("bash", "sh", "sleep", "python3", "python3.11"))
"""The programs that sunder itself runs on every node."""

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

OPENED = (
    "java.io",
    "java.lang",
    "java.lang.reflect",
    "java.nio",
    "jdk.internal.misc",
    "jdk.internal.ref",
    "sun.nio.ch",
)
"""Internal Java packages that databases use. Without `--add-opens`, Java denies access to them."""

JAVA = {
    "CLASSPATH": f"{FOLDER}:{JARS}/*:/usr/share/java/*",
    "JDK_JAVA_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:ActiveProcessorCount=1 "
    "-XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote"
    + "".join(f" --add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED),
}
"""Environment variables for Java. With them, Java finds the node's files and jars, starts faster and needs less memory."""


class _FromClient:
    """Provides the attribute `workloads` of a class: all workloads whose operations the client implements."""

    def __get__(self, _instance: object, owner: type[System]) -> tuple[str, ...]:
        client = owner.client_type()
        found = [
            name
            for name, workload in WORKLOADS.items()
            if (needed := methods_of(workload)) and all(hasattr(client, method) for method in needed)
        ]
        # The first workload is the default: the user's own model, or `register`.
        found.sort(key=lambda name: (name not in MODELS, owner.lacks_guarantee(name), name != "register"))
        return tuple(found)


class System(system.System):
    """A database under test: where its nodes come from, and what it guarantees.

    Set one of `image`, `compose` or `packages`, unless the command line names running containers or hosts. The clients
    are instances of the class in the same file that derives from `sunder.Client`.
    """

    name: ClassVar[str] = ""
    """The name for `--system`. By default, the name of the class in lower case."""
    description: ClassVar[str] = ""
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
    port: ClassVar[int] = 0
    """The port for clients."""
    data: ClassVar[str] = ""
    """The directory on each node where the database stores its files. Disk faults need it.

    Without an image, sunder provides a directory.
    """
    data_mb: ClassVar[int] = 1024
    """The size of the directory `data`, which is kept in memory."""
    guarantees: ClassVar[Mapping[str, Any]] = {}
    """The consistency or isolation level for each workload, such as `{"append": "serializable"}`.

    Registers are linearizable by default. They can also guarantee several weaker levels, such as
    `{"register": "no lost writes, converges within 10 s"}`. `promises` is a second spelling of this attribute.
    """
    excluded_faults: ClassVar[Mapping[str, str]] = {}
    """Fault families that sunder must not inject, because the database cannot keep its guarantees after them. Maps each
    family to the reason."""
    joins: int = 0
    """0 if `command` describes a node of the original cluster. Otherwise, a number that is different for each join."""
    survives: ClassVar[tuple[str, ...]] = ()
    """The faults among `wipe`, `rollback`, `rot` and `fsync` after which the database still keeps its guarantees."""
    replicas_agree: ClassVar[bool] = False
    """Whether every node that answers a read returns the latest data, once clients have stopped writing.

    sunder compares the answers of all nodes after the last heal. Differences count as bugs only if this attribute is
    True, or if a register guarantees to converge.
    """
    standbys_serve: ClassVar[bool] = True
    """Whether nodes that do not lead accept connections. If this is False, a node without an open port counts as ready
    while another node leads. The client then needs a method `leader`."""
    logs: ClassVar[tuple[str, ...]] = ()
    """Log files that sunder does not find itself, such as `("/srv/db/trace-*",)`. If `start` starts the database, the
    first one is read instead of its standard error or the journal, and must have no `*`."""
    nodes_min: ClassVar[int] = 1
    """The smallest number of nodes that form a cluster."""
    start_seconds: ClassVar[float] = 300.0
    """The maximum time from the start of the nodes until all of them serve clients."""
    start_order: ClassVar[str] = "together"
    """How the nodes start at the beginning of a run: `together`, `first-alone` (the others start when the first node
    accepts clients), or `one-by-one`. For a compose file, use `depends_on`."""
    formation_seconds: ClassVar[float] = 20.0
    """The maximum time until a write through one node is seen through all nodes that serve reads, before the first fault."""
    restart_seconds: ClassVar[float] = 60.0
    """The maximum time until a restarted node serves clients again."""
    last_read_seconds: ClassVar[float] = 30.0
    """The maximum time from the recovery until all keys are readable."""
    release: str = option("folder with another release of the database; the nodes run its programs", "")
    upgrade_to: str = option("folder with the release to which the fault `rolling-upgrade` upgrades", "")
    arguments: str = option("more arguments for the database's program", "")
    client: ClassVar[type[Client] | None] = None
    workloads: ClassVar[tuple[str, ...]] = cast("tuple[str, ...]", _FromClient())
    _declared_exclusions: ClassVar[Mapping[str, str]] = {}
    """The `excluded_faults` that the class or a base class declares, without those that sunder adds."""
    _first_number: int = 0
    """The number of the first client of this workload."""
    _options: ClassVar[Mapping[str, Option]]
    """The options that this class declares. Its client may declare more."""

    def __init_subclass__(cls) -> None:
        cls._options = {**cls._options, **declared(cls)}
        accept_second_spelling(cls)
        check_attributes(cls, System)
        if "name" not in vars(cls):
            cls.name = cls.__name__.lower()
        if "description" not in vars(cls):
            cls.description = (cls.__doc__ or cls.__name__).strip().splitlines()[0]
        has_program = cls.packages or cls.command is not System.command
        if has_program and not (cls.data or cls.image or cls.compose):
            cls.data = DIRECTORY
        reason = f"a damaged disk may lose acknowledged data; if {cls.name} prevents this, add the fault to `survives` in its class"
        # Do not inherit the exclusions that sunder added to the base class, because this class may survive more faults
        # or have more methods.
        cls._declared_exclusions = vars(cls).get("excluded_faults", cls._declared_exclusions)
        excluded = {
            **({} if cls.rejoins() else {"membership": "its class has no methods `leave` and `join`"}),
            **dict.fromkeys(DAMAGES, reason),
            **cls._declared_exclusions,
        }
        cls.excluded_faults = {family: why for family, why in excluded.items() if family not in cls.survives}

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        vars(self).update((name, value) for name, value in settings.options if name in self._options)
        self.release_folders = [each for each in (self.release, self.upgrade_to) if each]
        self._versions: dict[str, dict[str, Any]] = {}
        """The attributes that an upgrade has changed, for each upgraded node."""
        self._drained: dict[Any, list[Any]] = {}
        self._understood = set[str]()
        self._cluster: Cluster | None = None
        self._processes: Processes | None = None
        self._members: Members | None = None
        self._formation: Formation | None = None
        self.suffix = f"-{int(time.time())}" if self._ran_before else ""
        """The suffix of all keys. It keeps a run from seeing the values of an earlier run."""

    # Attributes and methods that users can define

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
        """Returns the files that a node needs: a dict from paths to contents. A `Path` stands for a local file to copy.

        Without an image, a file name without a folder is enough.
        """
        return {}

    def formed(self, cluster: Cluster) -> Any:
        """Returns whether the cluster can serve clients. Called repeatedly until it returns True. An exception counts
        as False.

        By default, waits for a leader if the client has a method `leader`. After the last fault, the cluster must form
        again within `--recovery-time`.
        """
        if self.leader_now == "":
            raise LookupError(cluster.missing_leader)
        return True

    def set_up(self, cluster: Cluster) -> Any:
        """Creates tables, topics and the like. May be an `async` method.

        Called when the cluster has formed, and again if the call fails. If there is no leader after a few seconds, it
        is called anyway, because it may have to form the cluster.
        """

    def leave(self, cluster: Cluster, node: Node) -> None:
        """Removes a node from the cluster. Write this and `join` to test the database with `--nemesis membership`."""
        raise NotImplementedError

    def join(self, cluster: Cluster, node: Node) -> None:
        """Tells the cluster that a node with an empty disk is about to join it. May be called again after an error.

        Afterwards, `command` is called with `self.joins` set, and the node starts.
        """
        raise NotImplementedError

    def joined(self, cluster: Cluster, node: Node) -> Any:
        """Called when a new member serves clients. Write this method if the database does not move data to new members
        itself."""

    def members(self, cluster: Cluster) -> Any:
        """Returns the names or addresses of all members, as the database reports them. They prove that a node left or joined."""

    def back_up(self, cluster: Cluster) -> Any:
        """Takes a backup, and returns it or its location. Write this and `restore` to test with `--nemesis backup`."""
        raise NotImplementedError

    def restore(self, cluster: Cluster, backup: Any) -> Any:
        """Replaces all data with the backup. May be called again after an error."""
        raise NotImplementedError

    # Methods that the harness calls

    @property
    def nodes(self) -> tuple[str, ...]:
        s = self.settings
        if s.kubernetes and s.manifest:
            return names_in_manifest(s.manifest, s.kubernetes)
        if s.kubernetes and s.context:
            return names_of_pods(s.context, s.namespace or "", s.kubernetes)
        return s.containers or (self.project().nodes if self._compose else ())

    @property
    def _ran_before(self) -> bool:
        """Whether the nodes run before the test starts, and continue afterwards."""
        s = self.settings
        return bool(s.containers or s.kubernetes or (s.world == "ssh" and self.start))

    @property
    def asks_every_node(self) -> bool:
        return self.chosen_client.follow_leader != "all" and not self.settings.service

    def nodes_with_all_data(self, nodes: Sequence[str]) -> Sequence[str]:
        return nodes if self.asks_every_node or self.replicas_agree else ()

    @property
    def compares_replicas(self) -> bool:
        workload = WORKLOADS[self.settings.workload]
        if isinstance(workload, Several):
            return any(self.only(part.name).compares_replicas for part in workload.parts)
        return workload.name not in MODELS and workload.final_f in WHOLE_READS

    @property
    def leader_now(self) -> str | None:
        leader = self._cluster.leader if self._cluster else None
        return leader.name if leader else "" if has_leader(self.client_type()) else None

    @property
    def _compose(self) -> Path | None:
        if self.settings.compose:
            return Path(self.settings.compose)
        file = sys.modules[type(self).__module__].__file__
        return Path(file or ".").parent / self.compose if self.compose else None

    @property
    def is_foreign(self) -> bool:
        """Whether the nodes run in the database's own images, instead of sunder's image."""
        return bool(self.image or self._compose or self.settings.containers or self.settings.kubernetes)

    def project(self) -> Project:
        """Returns the services of the compose file, if there is one. Raises UsageError if the file is invalid."""
        return compose.read_project(self._compose) if self._compose else Project()

    @classmethod
    def client_type(cls) -> type[Client]:
        """Returns the client class: the attribute `client` if it is set, otherwise the only client class in the same file."""
        if cls.client is not None:
            return cls.client
        module = sys.modules[cls.__module__]
        found = own_classes(module, Client)
        if len(found) != 1:
            count = "no class" if not found else f"{len(found)} classes"
            raise UsageError(
                f"{cls.__module__} has {count} derived from sunder.Client: write one, or set `client` in {cls.__name__}"
            )
        return found[0]

    @classmethod
    def options(cls) -> Mapping[str, Option]:
        own = dict(cls._options)
        if cls.image or cls.compose:  # these options do not work with images
            own = {name: each for name, each in own.items() if name not in System._options}
        return {**own, **cls.client_type().options}

    @cached_property
    def chosen_client(self) -> type[Client]:
        """The client, with the options of this run as attributes."""
        client, chosen = self.client_type(), self._options_of_client()
        # Keep the name of the client's module, because it shows whether an error comes from the client's code.
        return type("Client", (client,), {**chosen, "__module__": client.__module__}) if chosen else client

    def _options_of_client(self) -> dict[str, Any]:
        """Returns the chosen options. Leaves out options of the system that would replace a method of the client."""
        client, chosen = self.client_type(), self.settings.options
        return {name: v for name, v in chosen if name in client.options or not hasattr(client, name)}

    def problems(self) -> Iterator[str]:
        if problem := guarantees.problem_of_exits(self):
            yield problem
            return
        for kind, names, known in (
            ("workload", self.merge_guarantees(), WORKLOADS),
            ("fault", self.excluded_faults, FAMILIES),
            ("fault", self.survives, DAMAGES),
            ("fault", [each.fault for each in self.expected_exits], FAMILY),
        ):
            yield from (
                f"{self.name} names an {unknown(kind, each, known)}" for each in names if each not in known
            )
        yield from self._problems_of_options()
        starts_nodes = not (self._compose or self._ran_before) and (self.data or not self.image)
        if "membership" in self.settings.families and not starts_nodes:
            yield (
                "membership needs nodes that sunder starts from `command`, or from `image` and `data`: "
                f"add them to {self.name}, or leave out membership"
            )
        if BACKUP in self.settings.families and type(self).restore is System.restore:
            yield f"{self.name} does not say how to restore a backup: add `back_up` and `restore` to its class, or leave out backup"
        if {BACKUP, "membership"} <= {*self.settings.families}:
            yield "a restore starts all nodes, even those that have left the cluster: remove `backup` or `membership`"
        if self.start_order not in START_ORDERS:
            yield f"{self.name} has an {unknown('start_order', self.start_order, START_ORDERS)}"
        elif self.start_order != "together" and self._compose:
            yield f"the compose file decides in which order its services start: use `depends_on`, and remove `start_order` from {self.name}"
        if not self._port:
            yield f"{self.name} has no port: add `port = 5432` to the class, with the port that clients use"
        if not (self.standbys_serve or has_leader(self.client_type())):
            yield "with `standbys_serve = False`, sunder must know the leader: add a method `leader` to the client"
        if self.settings.nodes < self.nodes_min and not self.nodes:
            yield f"{self.name} needs at least {self.nodes_min} nodes: add --nodes {self.nodes_min}"
        if self.settings.world == "vm" and self.settings.containers:
            yield "running containers cannot be moved into the emulated machine: name an image or a compose file, or use --world docker"
        if self.settings.preload_mb > self.data_mb and self.settings.world != "ssh" and self.data:
            yield f"{self.settings.preload_mb} MB do not fit into the data directory: increase `data_mb` of {self.name}"
        if self.settings.preload_mb and not all(hasattr(self.client_type(), f) for f in NEEDED["register"]):
            yield "--preload needs the methods `write(key, value)` and `read(key)`, which must handle text: add them to the client"
        damaging = [family for family in self.settings.families if family in Disks.families]
        if self.settings.world == "ssh" and self.start and damaging:
            yield f"{', '.join(damaging)} could destroy the data of a database that sunder did not install: leave out these faults"
        own_faults = [family for family in self.settings.families if family in faults.CUSTOM_FAULTS]
        for name in own_faults if self.suffix else ():
            if name == BACKUP:
                yield "sunder restores backups only on nodes that it starts: leave out backup"
            elif faults.command_that_heals(name, Node("", "", 0)) is None:
                yield (
                    f"the fault {name} is ended by Python code, which cannot run if sunder is killed: "
                    "if the nodes were already running before the test, write `heal` as a shell command"
                )
        workload = self.settings.workload
        if self.settings.convergence_max_seconds and not self.compares_replicas:
            yield f"the workload {workload} has no read with which replicas could be compared: leave out --convergence-max"
        try:
            self.build_guarantees()
        except ValueError as problem:
            yield f"what {self.name} guarantees for {workload} is not clear: {problem}"

    def _problems_of_options(self) -> Iterator[str]:
        chosen = [name for name in ("release", "upgrade_to", "arguments") if getattr(self, name)]
        if chosen and (self.is_foreign or self._ran_before):
            yield f"{chosen[0]} has no effect on nodes that come from an image or are already running: leave it out"
        for name in ("release", "upgrade_to"):
            if (folder := getattr(self, name)) and not Path(folder).is_dir():
                yield f"there is no folder {folder} for the option {name}: unpack a release of {self.name} there"

    def missing_nodes(self) -> str:
        if self.packages or type(self).command is not System.command:
            return ""
        if self.settings.world == "ssh" and not self.start:
            return f"{self.name} does not say how hosts start it: add `start` and `stop`, such as `systemctl start {self.name}`"
        if self.settings.world in ("docker", "vm") and not self.is_foreign:
            return f"{self.name} does not say where its nodes come from: add --compose FILE or --containers NAMES, or `image` to its class"
        return ""

    @property
    def _port(self) -> int:
        return self.port or self.client_type().port

    def _nodes(self, addresses: Mapping[str, str]) -> tuple[Node, ...]:
        return tuple(Node(name, address, self._port) for name, address in addresses.items())

    @classmethod
    def rejoins(cls) -> bool:
        return cls.join is not System.join

    def upgrade_problem(self, version: str) -> str:
        if self._compose or self._ran_before:
            return "sunder can upgrade only nodes that it starts from `image` or `command`"
        known = self._options.get("version")
        if not version:
            needed = "an upgrade needs the new version: add --option upgrade_to=FOLDER"
            return "" if self.upgrade_to else needed + (", or `version` to the fault" if known else "")
        if known is None:
            return f"{self.name} has no option `version` in its class: add --option upgrade_to=FOLDER instead"
        choices = [str(each) for each in known.form.choices]
        return "" if version in choices else str(unknown("version", version, choices))

    def _another(self, version: str, node: str, addresses: Mapping[str, str]) -> Program:
        """Returns the program for another version. Raises Unsupported if the user did not name this version."""
        if problem := self.upgrade_problem(version):
            raise Unsupported(problem)
        changed = (
            {"version": self._options["version"].read(version)} if version else {"release": self.upgrade_to}
        )
        self._versions[node] = changed
        return self._changed(**changed).program(node, addresses)

    def program_to_join(self, node: str, addresses: Mapping[str, str], number: int) -> Program:
        """Returns the program with which a node joins the cluster. `number` is different for each join."""
        return self._changed(joins=number, **self._versions.get(node, {})).program(node, addresses)

    def _changed(self, **attributes: Any) -> System:
        """Returns a copy of this system with some attributes changed. The copy describes a program, but runs no
        nodes."""
        changed = copy(self)
        vars(changed).update(attributes)
        return changed

    def program(self, node: str, addresses: Mapping[str, str]) -> Program:
        nodes = self._nodes(addresses)
        own = next(each for each in nodes if each.name == node)
        files = self._described(self._files, own, nodes)
        command = self._described(self.command, own, nodes)
        environment = self._described(self.environment, own, nodes)
        version: Any = getattr(self, "version", "")
        if self.release:
            place = f"{RELEASES}/{self.release_folders.index(self.release)}"
            environment = {"PATH": f"{place}/bin:{place}:{PATH}", **environment}
        if self.arguments:
            if not isinstance(command, str):
                raise UsageError(
                    f"{self.name} has no single command to which `arguments` could be added: leave them out"
                )
            command = f"{command} {self.arguments}"
        return Program(
            start=self.start if self.settings.world == "ssh" else "",
            stop=self.stop,
            logs=tuple(self.logs),
            image=self.image,
            command=_together(command) if isinstance(command, Mapping) else command,
            environment={
                **({} if self.is_foreign else JAVA),
                VERSION: f"{self.release or version}",
                **environment,
            },
            another=lambda other: self._another(other, node, addresses),
            trees=self._trees(),
            files=files,
            directory=self.data or DIRECTORY,
            directory_mb=self.data_mb,
            port=self._port,
            ready=self._ready(node),
            after=self._starts_after(node, [*addresses]),
            start_seconds=self.start_seconds,
            restart_seconds=self.restart_seconds,
        )

    def _starts_after(self, node: str, nodes: Sequence[str]) -> str:
        """Returns the node that must accept clients before this one starts, or ""."""
        position = nodes.index(node)
        if not position or self.start_order == "together":
            return ""
        return nodes[position - 1 if self.start_order == "one-by-one" else 0]

    def _trees(self) -> dict[str, Path]:
        """Returns the local folders to copy to a node. The keys are their paths on the node."""
        found = {f"{RELEASES}/{i}": Path(folder).resolve() for i, folder in enumerate(self.release_folders)}
        # Some programs, such as those of conda-forge, find their files only in the folder where they were installed.
        own = (
            {str(folder): folder for folder in found.values()}
            if self.settings.world in ("docker", "vm")
            else {}
        )
        return {**found, **own}

    def _files(self, own: Node, nodes: Sequence[Node]) -> dict[str, bytes]:
        """Returns the content of each file on the node, by its full path."""
        found = dict[str, bytes]()
        for path, file in self.files(own, nodes).items():
            content = file.read_bytes() if isinstance(file, Path) else file
            found[str(PurePosixPath(FOLDER, path))] = (
                content.encode() if isinstance(content, str) else content
            )
        return found

    def _described(
        self, method: Callable[[Node, Sequence[Node]], _Answer], own: Node, nodes: Sequence[Node]
    ) -> _Answer:
        """Calls a method that describes a node. If the method fails, raises UsageError, because users write these
        methods."""
        try:
            return method(own, nodes)
        except Exception as raised:
            raise UsageError(
                f"`{method.__name__.lstrip('_')}` of {self.name} failed: {describe(raised)}"
            ) from raised

    def _ready(self, node: str) -> Ready:
        async def ready(address: str, port: int) -> str:
            with contextlib.closing(
                DriverConnection(self.chosen_client, lambda _: Node(node, address, port))
            ) as connection:
                # Check the port first, because some drivers connect only when they are first used.
                problem = await connection_problem(address, port) or await connection.ready()
            if self.standbys_serve:
                return problem
            if self._cluster is None:  # no leader is known yet, and `formed` waits for one
                return ""
            stands_by = (
                self.leader_now not in ("", node) and await self._cluster.running(node).state() != "dead"
            )
            return "" if stands_by else problem

        return ready

    @classmethod
    def merge_guarantees(cls) -> Mapping[str, Any]:
        """Returns the guarantee for each workload. Those of the client take precedence."""
        return {**cls.guarantees, **cls.client_type().guarantees}

    @classmethod
    def lacks_guarantee(cls, workload: str) -> bool:
        """Whether the class must guarantee an isolation level before this workload can be judged."""
        return workload not in cls.merge_guarantees() and "transactions" in WORKLOADS[workload].checkers

    def build_guarantees(self) -> dict[str, Any]:
        """Returns the guarantees that checkers judge. Raises ValueError if the guarantee for this workload is not valid."""
        return guarantees.of(self)

    def connection(self, transport: Transport, node: str) -> DriverConnection:
        cluster = self._cluster
        assert cluster is not None, "clients connect after `begin`"
        assert isinstance(transport, NodeTransport)
        share = self.chosen_client.follow_leader
        find: Callable[[str], Node] = cluster.node
        # After an operation without an answer, the client continues under a new process number, but with the same node.
        process = transport.client
        number = int(process) % self.settings.concurrency if process.isdecimal() else None
        if process.startswith(f"{READER}-"):
            share = "none"
        elif self.settings.service:  # the service chooses the node
            share, find = "none", cluster.service
        elif share == "half" and number is not None:
            names = [each.name for each in cluster.nodes]
            share = "none" if number // len(names) % 2 else "all"
            node = names[number % len(names)]
        kind = self.chosen_client
        if self._processes and number is not None:
            kind = self._processes.kind()
        return DriverConnection(
            kind,
            (lambda _: find(node)) if share == "none" else cluster.followed,
            workload=self.settings.workload,
            drained=self._drained,
            understood=self._understood,
            suffix=self.suffix,
            number=None if number is None else number + self._first_number,
        )

    def only(self, workload: str) -> System:
        # A client has a connection for each of its workloads, and each connection needs a number of its own.
        workloads = self.settings.workload.split(",")
        position = workloads.index(workload) if workload in workloads else 0
        first = self._first_number + position * self.settings.concurrency
        settings = msgspec.structs.replace(self.settings, workload=workload)
        return self._changed(settings=settings, _first_number=first)

    @property
    def chooses_keys(self) -> bool:
        return callable(self.client_type().load) or guarantees.needs_short_lived_keys(self)

    def generator(
        self, workload: Workload, options: Options, faults: Callable[[], Iterable[str]]
    ) -> Generator:
        if guarantees.needs_short_lived_keys(self):
            options = msgspec.structs.replace(options, short_lived_seconds=self.settings.time_seconds)
        return load.shaped(workload, options, self.chosen_client(), faults)

    def supports(self, family: str) -> Support | None:
        fault = faults.CUSTOM_FAULTS.get(family)
        if fault is None:
            return None
        if fault.world not in ("", self.settings.world):
            return Support(family, remedy=f"{family} needs --{fault.world}")
        return Support(family, f"`inject` of {fault.__name__}")

    def injector(self, world: World) -> Callable[[SystemFault], Awaitable[Evidence]]:
        async def inject(fault: SystemFault) -> Evidence:
            cluster = self._cluster
            assert cluster is not None, "faults are injected after `begin`"
            if isinstance(fault, Custom | EndCustom):
                return await faults.inject(fault, cluster, world.now_ns)
            if isinstance(fault, ClientFault):
                if self._processes is None:
                    raise Unsupported("the clients have no processes of their own: add --nemesis client")
                return await self._processes.inject(fault, world.now_ns)
            self._members = self._members or Members(cluster, world)
            return await self._members.inject(fault)

        return inject

    async def watch_properties(self, node: str, record: Callable[[str, Any], None]) -> None:
        cluster, properties = self._cluster, properties_of(self.chosen_client)
        assert cluster is not None, "the nodes are running"
        async with contextlib.aclosing(
            DriverConnection(self.chosen_client, lambda _: cluster.node(node))
        ) as connection:
            while properties:
                for name, about in properties.items():
                    try:
                        record(name, await connection.hold(name, about))
                    except (Violated, Definite, Indefinite) as problem:
                        record(name, problem)
                await asyncio.sleep(LOOK_S)

    async def recovered(self) -> bool:
        return self._formation is None or await self._formation.formed()

    async def begin(self, nodes: Mapping[str, RunningNode]) -> None:
        """Waits until the cluster has formed, then calls `set_up`.

        Raises NodeProblem if the cluster does not form or `set_up` fails.
        """
        self._cluster = Cluster(
            nodes, self.chosen_client, system=self, has_faults=bool(self.settings.families)
        )
        waits = UNFORMED_SECONDS if type(self).formed is System.formed else math.inf
        formation = self._formation = Formation(self._cluster, waits)
        if "client" in self.settings.families:
            self._processes = Processes(
                self.client_type(), self._options_of_client(), self.settings.concurrency
            )
        found = await concurrently(node.software(self.packages) for node in nodes.values())
        self.software = {name: version for each in found for name, version in each.items()}
        if self.release_folders:
            await concurrently(self._check_releases(node) for node in nodes.values())
        if self.release:
            self.software = {self.name: Path(self.release).name}
        try:
            async with asyncio.timeout(self.start_seconds):
                await formation.begin()
        except TimeoutError:
            raise NodeProblem(
                f"{self.name} was not ready after {self.start_seconds:g} s{formation.problem}: read the nodes' logs, or increase "
                "`start_seconds`"
            ) from None
        self.formation = await formation.prove()

    async def formation_again(self) -> Formed | None:
        if self._formation is None or self.formation is None or not self.formation.saw:
            return None
        return None if self.formation.problem() else await self._formation.prove_again(self.formation)

    async def prove_formation(self) -> Formed:
        """Tests again whether the nodes share their data."""
        assert self._formation is not None, "the nodes are running"
        return await self._formation.prove()

    async def restored_markers(self, nodes: Sequence[str]) -> list[Marked]:
        return await backup.restored_markers(self._cluster, [*nodes]) if self._cluster else []

    async def _check_releases(self, node: RunningNode) -> None:
        """Raises UsageError if the folders of the releases do not contain the programs that the nodes run."""
        printed = (await node.remote.run("readlink /proc/[0-9]*/exe")).output.split()
        if self.release and not any(
            path.startswith(tuple(f"{tree}/" for tree in self._trees())) for path in printed
        ):
            raise UsageError(
                f"{self.name} runs no program from {self.release}: name the folder that contains its program"
            )
        programs = {PurePosixPath(path).name for path in printed} - OF_SUNDER
        for folder in map(Path, self.release_folders):
            if not any((folder / place / name).exists() for place in ("", "bin") for name in programs):
                raise UsageError(
                    f"{folder} contains none of the running programs: name the folder of an unpacked release"
                )


# `__init_subclass__` runs only for derived classes, so collect the options of `System` here.
System._options = declared(System)  # pyright: ignore[reportPrivateUsage]


def _together(commands: Mapping[str, str]) -> str:
    """Returns a shell command that runs several programs. It records each exit, and starts the program again.

    A program that exits with the status 0 before the run has done its job. It runs once at each start of the node.
    """
    kept = (
        f"while :; do ( export {SDK_OUTPUT}={ASSERTIONS}/program-$BASHPID; {command}\n); "
        f"set -- $? {shlex.quote(name)}; "
        f"[ $1 = 0 ] && [ ! -e {BEGUN} -o -e {BEGUN}-after-{number} ] && : >{BEGUN}-after-{number} && break; "
        "echo $2 ended with status $1, and starts again; "
        f"echo $1 $2 >>{PurePosixPath(ENDED).name}; sleep 1; done &"
        for number, (name, command) in enumerate(commands.items())
    )
    return "\n".join([*kept, "wait"])


def methods_of(workload: Workload) -> tuple[str, ...]:
    """Returns the methods that a client needs for a workload. Empty if only the built-in store can run it."""
    if workload.name in NEEDED:
        return NEEDED[workload.name]
    if isinstance(workload, StoreWorkload):
        return ()
    asked = cast("Mapping[str, Any]", getattr(workload, "values", {}))
    if workload.name in MODELS:
        return tuple(asked)
    # Clients need no methods for `drain` and `assign`, because sunder handles these operations itself.
    return tuple(METHODS.get(f, f) for f in asked if f not in ("drain", "assign"))


def own_classes(module: ModuleType, base: type[Any]) -> list[type[Any]]:
    """Returns the classes in a module that derive from `base`, except imported ones."""
    return [
        each
        for each in vars(module).values()
        if isinstance(each, type) and issubclass(each, base) and each.__module__ == module.__name__
    ]


def systems_in(module: ModuleType) -> list[type[System]]:
    """Returns the databases that a plugin defines.

    If it defines only a client, the database gets the name of the file.
    """
    found = own_classes(module, System)
    if not found and (clients := own_classes(module, Client)):
        found = [system_of(clients[0], module.__name__.rpartition(".")[2])]
    return found


def system_of(client: type[Client], name: str = "") -> type[System]:
    """Returns a subclass of `System` for a user who has written only a client.

    The command line says where the database's nodes come from.
    """
    module = sys.modules[client.__module__]
    base: type[System] = System
    if client.system:
        try:
            [base] = systems_in(import_module(f"{SHIPPED}.{client.system}"))
        except ModuleNotFoundError as missing:
            raise UsageError(
                f"{client.__name__} cannot use the system {client.system!r}: {missing}"
            ) from None
    doc = client.__doc__ or module.__doc__
    own = {"client": client, "__module__": client.__module__, "__doc__": doc}
    return type(name or client.__name__, (base,), own)
