"""What the controller can ask the supervisor. `connect` returns an object with these methods."""

from collections.abc import Sequence
from signal import Signals
from typing import Literal, NamedTuple, Protocol

from sunder.lockstep.protocol import Command, Gap, Machine
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.failpoints.requests import FailpointAnswer, FailpointRequest
from sunder.machine.links import Quality, Train
from sunder.machine.wallclock import Deviation
from sunder.nemeses.base import Link
from sunder.nemeses.network import Impair
from sunder.nemeses.partition import Mode
from sunder.nemeses.pins import Pins

State = Literal["running", "paused", "dead"]

Pieces = list[tuple[int, bytes]]
"""What was written, each piece with its time."""


class Supervisor(Protocol):
    """The requests. Each takes effect at once, and only `wait` waits.

    `node` is the name of a machine, and a path or a `pid` is what that machine sees. Times are nanoseconds of the
    monotonic clock. A job is a started command with all its descendants. A node's program is its server, together with
    the processes that ended jobs have left behind.

    A request raises the OSError of a failed file operation. An unknown node or job is a bug, and ends the run.
    """

    # The run

    def checkpoint(self) -> None:
        """Lets later runs of the same command begin here, as long as the files that it has read stay the same.

        Call it before any other request, with one thread and no open file. It keeps only memory, so set the handlers of
        signals again. It needs `Start.has_checkpoint`.
        """
        ...

    def begin(self, seed: int) -> None:
        """Sets the clock to BEGIN_NS, and starts the trace and the random numbers anew. Call it at most once.

        What follows is then independent of what the controller has done to load its code.
        """
        ...

    def reseed(self, seed: int) -> None:
        """Takes all further turns and delays from another seed."""
        ...

    def skip_draws(self, ticks: int, roles: dict[str, str]) -> None:
        """From now on, each node gets the random numbers that its role would get so many ticks later. Call it at most once.

        So the end of a run keeps its delays and stalls, even without its beginning, and with another first leader.
        """
        ...

    def pin(self, pins: Pins) -> None:
        """From now on, the seed decides only the pinned choices. The times of the pins count from this moment."""
        ...

    def set_jitter(self, nodes: Sequence[str], longest_ns: int) -> None:
        """Delays some syncs of these nodes, and some messages between them (machine/jitter.py)."""
        ...

    def tell(self, line: bytes) -> bytes:
        """Passes a line to the function `hear` of `supervise`, and returns its reply. The whole run stands still meanwhile."""
        ...

    # Nodes and their files

    def add_node(self, machine: Machine) -> None:
        """Builds a machine, on which nothing runs yet."""
        ...

    def write_file(self, node: str, path: str, content: bytes, *, is_input: bool = False) -> None:
        """Replaces a file with an executable one, and makes its folders. With `is_input`, `End.inputs` lists it."""
        ...

    def read_file(self, node: str, path: str, offset: int = 0) -> bytes: ...

    def list_files(self, node: str, folder: str) -> list[str]:
        """Returns the paths of the regular files below a folder, or none if it does not exist."""
        ...

    def resolve(self, node: str, path: str) -> str:
        """Returns an absolute path without links. Its last parts need not exist."""
        ...

    def empty_folder(self, node: str, path: str, *, kept: Sequence[str]) -> None:
        """Deletes all that a folder has, except the `kept` paths. They must include all mounts, and have no links."""
        ...

    def empty_data(self, node: str) -> None:
        """Empties the data directory for good."""
        ...

    # Jobs

    def start(
        self,
        node: str,
        command: Command,
        *,
        is_program: bool = False,
        ends_with_first: bool = False,
        pipes: tuple[int, int] | None = None,
    ) -> Started:
        """Starts a job. With `ends_with_first`, all its processes end when the first one does, as in a container.

        `pipes` are descriptors of the controller, which become the job's standard input and output.
        """
        ...

    def wait(self, job: int) -> Exit:
        """Blocks the calling thread until the first process of a job has ended."""
        ...

    def read_status(self, job: int) -> int | None:
        """Returns `Exit.status`, or None while the first process runs."""
        ...

    def read_job_state(self, job: int) -> State: ...

    def signal_job(self, job: int, number: Signals) -> None:
        """Sends a signal to all processes of a job."""
        ...

    def kill_commands(self, node: str) -> None:
        """Kills all jobs of a node that were started without `is_program`."""
        ...

    # The program of a node

    def read_state(self, node: str) -> State: ...

    def signal_program(self, node: str, number: Signals, *, stopping: int | None = None) -> None:
        """Sends a signal to all processes of the program.

        To stop a job as a service manager does, pass it as `stopping`. While its first process lives, only that one
        gets the signal. Without `ends_with_first`, so do its process group and the processes that have opened a port.
        """
        ...

    def read_end_ns(self, node: str) -> int:
        """Returns when a process of the program has last ended."""
        ...

    def take_child_exits(self, node: str) -> list[ChildExit]:
        """Returns the processes of the program that have ended since the last call, except the first ones of jobs."""
        ...

    def list_deaths(self, node: str) -> list[Death]:
        """Returns the processes of the program that have died of a fatal signal, or were killed in an endless loop."""
        ...

    def list_gaps(self, node: str) -> list[Gap]:
        """Returns each gap that the node has met once, and once more for each failure that it can explain."""
        ...

    def list_processes(self, node: str) -> list[ProcessInfo]:
        """Returns the processes of the program, oldest first."""
        ...

    def has_process(self, node: str, pid: int) -> bool: ...

    def find_stream(self, node: str, pid: int, descriptor: int) -> str:
        """Returns where a descriptor leads, such as `/dev/null` or `pipe:`. Returns "" if it is not open."""
        ...

    # Output

    def read_log(self, node: str) -> Pieces:
        """Returns all that the program has printed."""
        ...

    def list_writes_after_errors(self, node: str) -> list[tuple[int, bool]]:
        """Returns when the node wrote to a log soon after a file error, and whether the thread with the error did."""
        ...

    def take_logs(self, node: str) -> bytes:
        """Returns what the program has printed, or written to log files, since the last call."""
        ...

    def take_assertions(self, node: str) -> list[tuple[str, bytes]]:
        """Returns the writes of the Antithesis SDK since the last call, each with its file."""
        ...

    def list_logs(self, node: str) -> list[FileInfo]:
        """Returns the log files that a node has written."""
        ...

    def list_stores(self, node: str, since_ns: int, spared: tuple[str, ...]) -> list[str]:
        """Returns the files in which a node may have stored data since this time.

        Leaves out logs, deleted files, the `spared` folders, and a single burst of new files.
        """
        ...

    def write_control(self, node: str, pid: int, kind: str, place: str, line: str) -> str:
        """Records a line as if a process had written it. Returns the path under which the requests above report it.

        `kind` is `stream` if `place` is the number of a descriptor, and `log` or `assertions` if it is a path.
        """
        ...

    # The network

    def count_packets(self) -> int:
        """Returns how often the controller's machine has tried to connect or to send."""
        ...

    def list_ports(self, node: str) -> list[int]:
        """Returns the TCP ports on which the node listens for other machines."""
        ...

    def find_listener(self, node: str, port: int, callers: Sequence[str]) -> Listener | None:
        """Returns None unless these machines could connect to a port now, without loss or further delay."""
        ...

    def find_server(self, node: str, port: int) -> ServerInfo | None:
        """Returns the oldest process that listens on a port."""
        ...

    def list_callers(self, node: str) -> tuple[int, list[tuple[str, int, int]]]:
        """Returns how many connections the node has accepted, and the address, port and segments of each open one."""
        ...

    def set_address(self, node: str, address: str) -> list[str]:
        """Gives a node a new IPv4 address. Returns the names of all machines, whose files may still have the old one."""
        ...

    def await_message(self, nodes: Sequence[str], count: int, limit_ns: int) -> Link | None:
        """Blocks the calling thread until these nodes send each other their `count`-th message, and returns its link.

        Returns None after `limit_ns`.
        """
        ...

    def partition(self, links: Sequence[Link], mode: Mode = "drop") -> int:
        """Cuts these links, and heals all others. Returns how many packets the previous partition has stopped."""
        ...

    def block(self, links: Sequence[Link]) -> None:
        """Drops all packets on these links until the next call, whatever `partition` does."""
        ...

    def unplug(self, node: str) -> None:
        """Makes a machine silent, as if it had no power: it neither closes nor refuses connections."""
        ...

    def plug_in(self, node: str) -> None:
        """Ends the silence. The machine has forgotten its connections, and resets each when the peer next sends."""
        ...

    def impair(self, fault: Impair | None) -> dict[str, int]:
        """Replaces the impairment. Returns how many packets the previous one has affected, by kind."""
        ...

    def measure_links(self, nodes: Sequence[str], train: Train) -> dict[Link, Quality]:
        """Calculates how test packets would arrive between these nodes. Sends nothing."""
        ...

    def reset_connections(self, links: Sequence[Link]) -> int:
        """Breaks the connections on these links, in both directions. Returns their number."""
        ...

    # Clocks, disks and failpoints

    def set_clock(self, node: str, deviation: Deviation) -> None: ...

    def read_clock(self, node: str) -> Deviation: ...

    def ask_disk(self, node: str, request: DiskRequest) -> DiskAnswer:
        """The node must have `has_disk_faults`."""
        ...

    def ask_failpoints(self, node: str, request: FailpointRequest) -> FailpointAnswer: ...


class Started(NamedTuple):
    job: int
    pid: int
    """The job's first process, or -1 if it could not start."""


class Exit(NamedTuple):
    status: int
    """As a shell reports it: 128 and the number of the signal, if one has ended the process."""
    output: bytes


class ChildExit(NamedTuple):
    name: str
    status: int
    age_ns: int
    is_fork: bool
    """Whether it has run no program of its own."""
    parent: int


class Death(NamedTuple):
    name: str
    at_ns: int
    functions: tuple[str, ...]
    """The stack, with the innermost first. It lacks the functions of the system, and those without a symbol."""
    is_loop: bool


class ProcessInfo(NamedTuple):
    pid: int
    names: tuple[str, ...]
    """The names of the process and of its executable file, which differ for a script."""
    has_socket: bool
    folder: str
    variables: list[str]
    """Its environment, as `NAME=value`."""


class ServerInfo(NamedTuple):
    pid: int
    opener: int
    """The process that has opened the port."""
    parent_names: tuple[str, ...]


class Listener(NamedTuple):
    opener: int
    """The process that has opened the port."""
    exchanges: int
    """Grows with each message from or to the callers, whatever its other end, and with each command on any node."""


class FileInfo(NamedTuple):
    path: str
    is_stderr: bool
    pieces: Pieces
