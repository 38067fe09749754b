"""What a `World` opens for one run: time, connections, faults, and the control of each node."""

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Literal, NamedTuple, Protocol

import msgspec

from sunder.checkers.health.resources import Usage
from sunder.harness.core.spec.client import Client
from sunder.harness.core.spec.transport import Transport
from sunder.history.alarms import Exit, Processes
from sunder.history.cluster_state import ClusterState
from sunder.history.generator import NEVER, Generator
from sunder.history.recorder import Recorder
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.fault import Action, Evidence, Quiesce, Settle, tag_of
from sunder.nemeses.membership import RingFault

FIXED_ADDRESSES = "only nodes that sunder starts in containers or in lockstep can get new addresses"


Use = Literal["load", "checks", "hooks"]
"""What a client is for: the workload, sunder's own operations on the workload's keys, or the user's own code."""


class RunningWorld(Protocol):
    """The nodes of one run. Times are nanoseconds since `start` returned, from a monotonic clock."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """The nodes that clients use. The other methods also know the supporting nodes."""
        ...

    @property
    def restart_ns(self) -> int:
        """The maximum time until a restarted node serves clients again."""
        ...

    # Time and tasks

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        """Runs `main` on this world's event loop until it ends, and returns its result."""
        ...

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> Any:
        """Starts a task on this world's event loop and returns it."""
        ...

    def now_ns(self) -> int: ...

    def sleep(self, delay_ns: int) -> Awaitable[None]: ...

    async def call_blocking[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Calls a function that may wait or compute for long, without delaying the clients."""
        ...

    # Nodes

    async def start(self) -> None:
        """Cleans up after killed runs, starts every node, waits until each one answers, and calls `ClusterView.begin`.

        If the nodes are already running, only sets the clock to zero.
        """
        ...

    async def stop(self) -> None:
        """Stops the nodes, collects their logs and cleans up. May be called more than once, even after errors."""
        ...

    def keep(self) -> None:
        """Asks `stop` to leave the nodes as they are, for the user to examine. A world may be unable to do this."""

    def node(self, name: str) -> NodeControl:
        """Returns the control of a node that has started. Raises Unsupported if the nodes are no processes."""
        ...

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        """Injects a fault or a heal, and returns what was seen before and after it. Raises Unsupported if it cannot.

        Waits for restarted nodes until `until_ns` at the latest. If a pause is given such a time, real nodes resume by
        themselves at that time.
        """
        ...

    def support(self, family: str) -> Support: ...

    # Clients

    def endpoint(self, node: str) -> tuple[str, int]:
        """Returns the address and the port at which clients reach a node."""
        ...

    def transport(self, node: str, *, client: str) -> Transport:
        """Returns a new connection to the node's client port. `client` names the caller. Workers have numbers."""
        ...

    def host(self, client: type[Client], use: Use) -> type[Client]:
        """Returns the class to use for this client. It may run in another process, where faults can reach the load."""
        ...

    def open_pool(self, output: PoolOutput) -> Pool | None:
        """Returns a pool for the load of this run, or None if the interpreter is fast enough."""
        ...

    # Observations. None of them affects a simulated run.

    def report_to(self, recorder: Recorder) -> None:
        """Says where to record what the world notices by itself, such as a broken invariant."""
        ...

    async def scrape(self, node: str) -> bytes | None:
        """Returns the node's metrics page, or None if it does not answer. Raises Unsupported if there is no such page."""
        ...

    async def measure(self, node: str) -> Usage:
        """Returns what the node uses now, as far as this can be measured. Called only if `World.measures` is not empty."""
        ...

    async def cluster_state(self) -> ClusterState:
        """Returns the current state of every node and link."""
        ...

    async def absent(self) -> dict[str, str]:
        """Returns the nodes that do not serve clients, with the reasons. EXITED means that nothing starts the node again."""
        ...

    async def processes(self, *, recovered: bool) -> Processes:
        """Returns all exits so far. If the nodes should have `recovered`, also finds those that do not serve clients."""
        ...

    def list_exits(self) -> tuple[Exit, ...]:
        """Returns the exits that have been noticed so far, without asking the nodes."""
        ...

    async def take_output(self, node: str) -> Output:
        """Returns the text of all logs of a node, and its assertions, since the last call. The lines have no times."""
        ...

    def logs(self) -> dict[str, str]:
        """Each node's log so far. The logs are complete after `stop`."""
        ...

    async def copy_logs(self) -> None:
        """Lets `output` return what the running nodes have logged so far."""
        ...

    def output(self, node: str) -> Output:
        """Returns a node's log with the times of its lines. Call this after `stop` or `copy_logs`."""
        ...

    def summary(self) -> Summary:
        """Returns what else the world knows about the run. It is complete after `stop`."""
        ...


class Tap(Protocol):
    """What a running world can also do if its `World` has `sees_calls`. The nodes notice neither of these calls."""

    def listens(self, node: str) -> bool:
        """Whether the node's port for clients is open."""
        ...

    async def await_message(self, nodes: Sequence[str], count: int, limit_ns: int) -> tuple[str, str] | None:
        """Returns at the moment at which these nodes send each other their `count`-th message. Returns its sender and its
        receiver.

        Returns None if that takes longer than `limit_ns`.
        """
        ...


class PoolOutput(NamedTuple):
    """Where a pool records what its clients do."""

    recorder: Recorder
    errors: list[str]
    """The errors of the harness."""
    count_unjudged: Callable[[], int]
    """Returns by how many events the live judge is behind. 0 if the run has none."""


class Pool(Protocol):
    """Clients that take their operations straight from the generator, because the interpreter would be too slow for them."""

    async def start(self, operations: Generator) -> Generator:
        """Starts the clients, and returns a generator that yields no operations itself.

        The clients perform `operations` for as long as the interpreter keeps asking that generator.
        """
        ...

    async def finish(self, grace_ns: int) -> None:
        """Waits this long for the open operations, and ends the clients."""
        ...

    def close(self) -> None:
        """Ends all clients at once. May be called more than once."""
        ...


State = Literal["running", "paused", "dead"]


IN_BACKGROUND = ContextVar("in_background", default=False)
"""Whether the current task runs beside the nemesis, as maintenance does."""


ON_INJECTED = ContextVar[Callable[[], None]]("on_injected", default=lambda: None)
"""A world may call this during `inject`, as soon as the fault is in place and only its verification is left.

Further steps can then begin (core/nemesis/lanes.py).
"""


class NodeControl(Protocol):
    """Controls the process of a real node. The methods raise NodeProblem if the node's machine does not answer."""

    name: str
    address: str
    """The address at which the other nodes reach this one."""
    service_port: int
    """The port on this machine that is forwarded to the database's service, as the node's machine reaches it. 0 if there is none."""
    is_dismissed: bool
    """Whether sunder has asked the database to remove this node. Its process may then exit."""
    has_left: bool
    """Whether the node has left the cluster. Then only a membership change starts its program again."""

    async def state(self) -> State: ...

    async def launch(self) -> None:
        """Starts the process, but does not wait until it is ready."""
        ...

    async def kill(self) -> None:
        """Kills the process, and waits until it has exited."""
        ...

    async def unready(self) -> str:
        """Returns why the process does not serve clients, or "" if it does."""
        ...

    async def recovers(self) -> str:
        """Waits until the process serves clients. Returns "", or the reason if it does not do so in time."""
        ...

    async def execute(self, command: Sequence[str]) -> Reply:
        """Runs a command in the folder of the program, with its environment variables.

        If IN_BACKGROUND is set, faults on this node must not wait for the command.
        """
        ...

    async def write(self, path: str, content: bytes) -> None: ...

    async def keep_command(self, family: str, command: str) -> None:
        """Saves a command that ends a fault, and that the node runs if the harness dies. "" deletes it."""
        ...

    async def wipe(self) -> None:
        """Kills the process, and empties its data directory."""
        ...

    async def prepare_to_join(self, addresses: Mapping[str, str], number: int) -> None:
        """Makes `launch` start the program of a new member. `number` becomes `Membership.joins`."""
        ...

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        """Returns the versions of the tested software by name."""
        ...


class Reply(NamedTuple):
    """A command's exit status, and everything that it printed."""

    status: int
    output: str


class Callers(NamedTuple):
    """The TCP connections that others have made to a node."""

    accepted: int
    """The number of all connections so far."""
    segments: Mapping[tuple[str, int], int]
    """For the address and port of each caller on another machine, how many segments with data it has sent."""


CountCallers = Callable[[str], Coroutine[Any, Any, Callers | None]]
"""Asks the kernel of a node for its callers. Returns None if it cannot count them."""


class Support(msgspec.Struct, frozen=True):
    """Whether a family of faults can be injected. If not, `mechanism` is empty and `remedy` says what to do."""

    family: str
    mechanism: str = ""
    remedy: str = ""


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
    files: Mapping[str, Output] = {}
    """The log files that the node has written too, by their paths."""
    is_stderr: bool = True
    """Whether this log is the standard error, where a crashing process would write its last message."""
    writes_after_errors: Sequence[tuple[int, bool]] = ()
    """When the node wrote to a log soon after an injected file error, and whether the thread with the error did."""


class Summary(NamedTuple):
    """What a world knows about a run that has ended."""

    began_ns: int | None = None
    """The wall-clock time at which the run began. None if the nodes had no real clocks."""
    addresses: Mapping[str, str] | None = None
    """The URLs of the nodes, if they still run."""
    trace: str | None = None
    """A hash of all events, if the world sees all of them."""
    coverage: Mapping[str, bool] = {}
    """The coverage goals that the world can recognize, and whether the run reached each."""
    errors: Sequence[str] = ()
    """The world's own errors."""
    run_id: str = ""
    """The id with which `sunder reap` removes the nodes, if they still run."""
    capture: bytes = b""
    """The messages and disk events, if the world sees them (history/capture.py)."""


UNMOVABLE = Support("new-address", remedy=FIXED_ADDRESSES)

BY_THE_DATABASE = Support("membership", "administrative requests to the database")
"""A world only provides the nodes for membership changes."""

DatabaseFault = RingFault | Custom | EndCustom
"""The faults that the hooks of a `Database` or a `Fault` inject instead of the world."""


class Unsupported(Exception):
    """The fault cannot be injected. The message says what to do."""


def by_others(fault: DatabaseFault | Quiesce | Settle) -> Unsupported:
    """Returns the error for faults that no world can inject.

    Because `fault` accepts only these types, the type checker reports any world that forgets to handle another fault.
    """
    return Unsupported(f"{tag_of(fault)} is carried out by the database, so a world cannot inject it")
