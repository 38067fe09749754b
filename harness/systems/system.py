"""The interface of a system under test: how to run its nodes, what it guarantees, and how clients talk to it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, ClassVar, Protocol, TypeVar

import msgspec

from sunder.checkers.guarantees import ExpectedExit
from sunder.checkers.health.formation import Formed
from sunder.checkers.health.restore import Marked
from sunder.harness.config.options import Option, options_of
from sunder.harness.config.settings import Settings
from sunder.harness.systems.probe import Probe
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.world import Support, SystemFault, Transport, World
from sunder.history.generator import Generator
from sunder.nemeses.fault import Evidence
from sunder.store.runtime import Runtime
from sunder.workloads.connection import Connection, Operations
from sunder.workloads.workload import Options as LoadOptions
from sunder.workloads.workload import Workload

Options = TypeVar("Options", bound=msgspec.Struct)


def own_options(settings: Settings, struct: type[Options]) -> Options:
    """Returns the system's own options as an instance of `struct`."""
    chosen = dict(settings.options)
    return struct(**{o.field: chosen[o.key] for o in options_of(struct) if o.key in chosen})


class System(Protocol):
    """Describes a system under test for the given settings. Does not run the system.

    The defaults in this class describe a system without a simulator, probes, options or membership changes.
    """

    name: ClassVar[str]
    description: ClassVar[str]
    """Describes the system in `sunder run --list` and the docs."""
    packages: ClassVar[tuple[str, ...]]
    """Debian packages that the system's nodes need besides Python."""
    tools: ClassVar[tuple[str, ...]] = ()
    """Debian packages with programs for the shell of the emulated machine. The nodes work without them."""
    workloads: ClassVar[tuple[str, ...]]
    """Names of the workloads that the system can run. The first is the default."""
    excluded_faults: ClassVar[Mapping[str, str]]
    """Fault families that cannot be tested with this system, and the reasons."""
    protected: ClassVar[tuple[str, ...]] = ()
    """The nodes that planned faults must not stop or damage, for example because no other node can replace them.

    Partitions and slow links still affect these nodes.
    """
    nemesis_interval_seconds: ClassVar[float] = Settings().nemesis_interval_seconds
    """The default time between bursts of faults. Slow systems need a longer time to recover."""
    waived: ClassVar[Mapping[str, str]] = {}
    """Obligations that the user has waived for this system, with the reasons. The console and the report list them."""
    last_read_seconds: ClassVar[float] = 10.0
    """The maximum time from the recovery until all keys are readable."""

    expected_exits: ClassVar[tuple[ExpectedExit, ...]] = ()
    """The exits that are no bugs, such as `(sunder.ExpectedExit("disk-full", "No space left"),)`."""
    logs_only_bugs: ClassVar[bool] = False
    """Whether every traceback and every disk error in a log is an alarm. Most databases also log harmless ones."""

    # Some subclasses compute these attributes from the settings, in `__init__`.
    replicas: int | None = None
    """The number of home replicas of each key. None if every node has every key."""
    quorums: Mapping[str, int] = {}
    """The quorums of requests that do not set their own, such as `r` and `w`."""
    copies_min: int = 2
    """The minimum number of nodes that store an acknowledged write. Destructive faults hit fewer nodes than this, so
    that one copy remains."""
    converges: bool = False
    """Whether all replicas eventually have the same data and digests (`Probe.digest`), even if no key is read."""
    exchange_interval_seconds: float | None = None
    """The time between two background comparisons of the replicas. None if the system does not compare them."""
    repairs_after_reads: bool = False
    """Whether a read may start repairs that continue after the read has returned."""
    software: Mapping[str, str] = {}
    """The versions of the tested software by name, or the digests of its images. Empty until the nodes run."""
    formation: Formed | None = None
    """What showed that the nodes had formed a cluster. None until the nodes run, or if the system needs no such proof."""
    isolated: bool = True
    """Whether the nodes' containers can reach only each other."""
    drawn: Mapping[str, Any] = {}
    """The options that the seed has chosen, with their values. The history records them."""

    def __init__(self, settings: Settings) -> None: ...

    @classmethod
    def options(cls) -> Mapping[str, Option]:
        """Returns the options that users can set with `--option`, by name."""
        return {}

    def problems(self) -> Iterator[str]:
        """Yields the reasons why the system cannot run with these settings. The user sees the first one."""
        yield from ()

    def missing_nodes(self) -> str:
        """Returns a message if the user has not said where the nodes come from. Returns "" otherwise."""
        return ""

    def program(self, node: str, addresses: Mapping[str, str]) -> Program:
        """Returns the program to run on `node`. `addresses` has the address of every node."""
        ...

    def simulated(self, nodes: tuple[str, ...]) -> Callable[[str, Runtime], SimNode] | None:
        """Returns the function that makes a node in the simulator. Returns None if the system needs real nodes."""
        return None

    def simulating(self) -> AbstractContextManager[None]:
        """Returns a context manager that stays open during a run. The built-in store uses it to change its constants."""
        return nullcontext()

    def build_guarantees(self) -> dict[str, Any]:
        """Returns what the system guarantees. Checkers judge only these guarantees (docs/reference/checkers.md)."""
        ...

    def connection(self, transport: Transport, node: str) -> Connection | Operations:
        """Returns a client's connection to one node."""
        ...

    def generator(
        self, workload: Workload, options: LoadOptions, faults: Callable[[], Iterable[str]]
    ) -> Generator:
        """Returns the generator of the clients' operations. `faults` returns the families of the active faults."""
        return workload.generator(options)

    @property
    def chooses_keys(self) -> bool:
        """Whether clients may use other keys than those of the workload."""
        return False

    def only(self, workload: str) -> System:
        """Returns the same system for one of the workloads of a run."""
        return self

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the nodes, if the system decides them. Otherwise they are n1, n2 and so on."""
        return ()

    @property
    def asks_every_node(self) -> bool:
        """Whether each node serves some of the clients. If so, the final reads go through every node."""
        return False

    def nodes_with_all_data(self, nodes: Sequence[str]) -> Sequence[str]:
        """Returns the nodes through which all data must be readable. Empty if only the clients' own path must have it."""
        return nodes

    @property
    def compares_replicas(self) -> bool:
        """Whether all keys are read through every node after the heal, even through unused ones, until the replicas agree."""
        return False

    @property
    def leader_now(self) -> str | None:
        """The name of the leader, or "" if it is unknown. None if the system cannot say which node leads."""
        return None

    async def begin(self, nodes: Mapping[str, RunningNode]) -> None:
        """Prepares the cluster, for example by creating tables. All nodes already accept requests. Raises NodeProblem
        if this fails."""

    async def formation_again(self) -> Formed | None:
        """Repeats the proof in `formation`. Returns None if there was none."""
        return None

    async def recovered(self) -> bool:
        """Returns whether the cluster serves clients again. Called after all faults have ended."""
        return True

    async def watch_properties(self, node: str, record: Callable[[str, Any], None]) -> None:
        """Repeatedly asks a node about the user's own properties, until this task is cancelled.

        Calls `record` with the name of a property, and with the node's answer or the exception that took its place.
        """

    async def restored_markers(self, nodes: Sequence[str]) -> list[Marked]:
        """Reads the marker of each restored backup through these nodes."""
        return []

    def probe(self, transport: Transport, node: str) -> Probe | None:
        """Returns a probe of one node. Returns None if the system does not show the state of its nodes."""
        return None

    @classmethod
    def rejoins(cls) -> bool:
        """Whether a node that has left the cluster can join it again with an empty disk."""
        return False

    def upgrade_problem(self, version: str) -> str:
        """Returns the reason why nodes cannot restart with this version of the system. Returns "" if they can."""
        return f"sunder knows only one version of {self.name}"

    def supports(self, family: str) -> Support | None:
        """Returns how this class injects this family of faults. Returns None if the world injects it."""
        return Support(family, "frozen and cut connections of clients") if family == "client" else None

    def injector(self, world: World) -> Callable[[SystemFault], Awaitable[Evidence]] | None:
        """Returns the function for faults that are injected by requests to the system, such as membership changes.
        Returns None if there are none."""
        return None
