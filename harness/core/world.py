"""Defines worlds. A world runs the nodes, provides time and connections for clients, and injects faults."""

from collections.abc import Awaitable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from sunder.history.alarms import Processes
from sunder.history.cluster_state import ClusterState
from sunder.history.generator import NEVER
from sunder.nemeses.client import ClientFault, ClientLinkFault
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.fault import Evidence, Fault, Quiesce, tag_of
from sunder.nemeses.membership import RingFault


class Refused(Exception):
    """The connection was refused, so the request had no effect."""


class Silence(Exception):
    """No answer arrived. The request may or may not have had an effect."""


class Transport(Protocol):
    """A client's connection to one node. It can handle only one request at a time."""

    async def request(self, payload: bytes, timeout_ns: int) -> bytes:
        """Sends a complete request and returns the complete response.

        Raises Refused if the connection was refused, and Silence if no answer arrived.
        """
        ...

    def close(self) -> None: ...


class Support(msgspec.Struct, frozen=True):
    """Whether a world can inject a family of faults.

    If not, `mechanism` is empty and `remedy` says what to do.
    """

    family: str
    mechanism: str = ""
    remedy: str = ""


class Check(msgspec.Struct, frozen=True):
    """The result of checking one requirement of a world, such as disk space. `advice` says how to solve a problem."""

    what: str
    found: str
    advice: str = ""


class Diagnosis(msgspec.Struct, frozen=True):
    """The families of faults that a world supports, and the requirements that were checked."""

    supports: dict[str, Support]
    checks: tuple[Check, ...]
    """The requirements that were checked. For hosts, there is one check for each host."""


BY_THE_SYSTEM = Support("membership", "POST to /admin/join, /admin/leave or /admin/replace on a member")
"""Membership changes are requests to the system under test. The world only provides the spare nodes."""


class Written(NamedTuple):
    """Says when the lines of a log were written, from the line with the index `line` until the next `Written`."""

    line: int
    earliest_ns: int
    latest_ns: int


class Output(NamedTuple):
    """Everything that a node has written."""

    text: str
    """The log."""
    times: Sequence[Written] = ()
    assertions: Sequence[tuple[str, int, int]] = ()
    """The lines of the Antithesis SDK, each with the earliest and the latest time at which it was written."""
    problem: str = ""
    """Why the log could not be read completely."""
    files: Mapping[str, "Output"] = {}
    """The log files that the node has written too, by their paths."""
    is_stderr: bool = True
    """Whether the last words of a process would be here."""


class World(Protocol):
    """Runs the nodes. The worlds are `sim`, `docker`, `ssh` and `kubernetes`.

    Times are nanoseconds since `start` returned, from a monotonic clock.
    """

    @property
    def name(self) -> str: ...

    @property
    def nodes(self) -> tuple[str, ...]: ...

    def now_ns(self) -> int: ...

    def sleep(self, delay_ns: int) -> Awaitable[None]: ...

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> Any:
        """Starts a task on this world's event loop and returns it."""
        ...

    async def start(self) -> None:
        """Cleans up after earlier runs that were killed. Then starts every node, and waits until each one answers."""
        ...

    async def stop(self) -> None:
        """Stops the nodes, collects their logs and cleans up. May be called more than once, even after errors."""
        ...

    def transport(self, node: str, *, client: str) -> Transport:
        """Returns a new connection to the node's client port. `client` is the name of the caller in the simulator's trace."""
        ...

    async def scrape(self, node: str) -> bytes | None:
        """Returns the node's metrics page, or None if it does not answer. Raises Unsupported if the system has no such page.

        Does not affect a simulated run.
        """
        ...

    async def cluster_state(self) -> ClusterState:
        """Returns the current state of every node and link. Does not affect a simulated run."""
        ...

    async def absent(self) -> dict[str, str]:
        """Asks every node whether it serves clients. Returns those that do not, with the reasons.

        The reason is EXITED if nothing will start the node again. Always empty in the simulator.
        """
        ...

    @property
    def restart_ns(self) -> int:
        """The maximum time until a restarted node serves clients again. 0 in the simulator."""
        ...

    async def inject(self, fault: Fault, until_ns: int = NEVER) -> Evidence:
        """Injects the fault. Raises Unsupported if this world does not support it.

        Returns what probes saw before and after the injection. Waits for restarted nodes until `until_ns` at the
        latest.
        """
        ...

    def support(self, family: str) -> Support: ...

    def addresses(self) -> dict[str, str]:
        """The URLs at which other programs can reach the nodes. Empty in the simulator."""
        ...

    def logs(self) -> dict[str, str]:
        """Each node's log so far. The logs are complete after `stop`."""
        ...

    def output(self, node: str) -> Output:
        """Returns a node's log with the times of its lines. Call this after `stop`."""
        ...

    async def processes(self, *, recovered: bool) -> Processes:
        """Returns all exits so far. If the nodes should have `recovered`, also finds those that do not serve clients.

        Does not affect a simulated run.
        """
        ...

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        """Runs `main` on this world's event loop until it ends, and returns its result."""
        ...


SystemFault = RingFault | ClientFault | Custom | EndCustom
"""The faults that a `System` injects instead of the world: membership changes, faults on clients, and users' own
faults."""


class Unsupported(Exception):
    """This world cannot inject the fault. The message says what to do."""


def by_others(fault: SystemFault | ClientLinkFault | Quiesce) -> Unsupported:
    """Returns the error for requests that only the system under test can carry out.

    Because `fault` accepts only these types, the type checker reports any world that forgets to handle another fault.
    """
    return Unsupported(
        f"{tag_of(fault)} is carried out by the system under test, so a world cannot inject it"
    )
