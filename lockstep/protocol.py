"""What a run starts with, and what it leaves. The supervisor and its caller exchange both as files in one folder."""

from typing import Literal, NamedTuple

import msgspec

from sunder.history.capture import Awaited

REQUEST = 1000
"""The system call with which the controller asks the supervisor (wire.py)."""

CONTROLLER, CONTROLLER_ADDRESS = "sunder-controller", "10.0.0.254"
"""The machine with this name is the controller's."""

SCHEDULING = 6
"""Raise this number whenever a change of the supervisor gives seeds other runs. Saved runs and emitted tests record it."""

BEGIN_NS = 2_000 * 10**9
"""The monotonic clock after the request `begin`."""

BYTECODE = "/dev/.bytecode"
"""Set PYTHONPYCACHEPREFIX to this folder, so that the `.pyc` files of the host change no run."""

START, END, TRACE = "start", "end", "lockstep-trace.gz"
"""The supervisor reads the first file, and writes the others."""

STOPPED, DEBUGGER = b"\0", "debugger"
"""The supervisor prints a `Stop` behind this prefix, and then takes a debugger's connection from this Unix socket."""

NAME_BYTES_MAX = 15
"""The kernel cuts the name of a process after this."""

GoMode = Literal["full", "lean", "serial"]
"""How programs in Go run. With `lean`, their monitor thread sleeps longer, and few calls on sockets can end a turn.
With `serial`, they also see only one core. Both cost less CPU, and try fewer orders of threads."""


class Mount(msgspec.Struct, frozen=True):
    """Files of this machine that a node sees at `target`. What it changes there stays in memory."""

    target: str
    sources: tuple[str, ...] = ()
    """One file, or any number of folders. The first folder that has a name wins."""
    shared_as: str = ""
    """All mounts with this name see each other's changes."""
    writes_through: bool = False
    """Whether changes reach the only source. Only the controller gets such a mount."""


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """A node: its own files, processes, clock and IPv4 address."""

    name: str
    address: str
    hostname: str = ""
    mounts: tuple[Mount, ...]
    """The first one is the root."""
    links: dict[str, str] = {}
    files: dict[str, bytes] = {}
    """Those that begin with `#!` are executable."""
    data: str = ""
    """The data directory, which starts empty."""
    data_mb: int = 512
    has_disk_faults: bool = False
    sabotage: str = ""
    """The name of a way to break its syncs (machine/disk/sabotage.py). It needs disk faults."""
    logs: tuple[str, ...] = ()
    """Patterns for the files that are logs for certain."""
    assertion_folders: tuple[str, ...] = ()
    """All files in these folders have assertions of the Antithesis SDK."""
    go_mode: GoMode = "full"
    has_root: bool = True
    """Whether its programs have root's rights, whatever their user. Otherwise, they have those of the caller."""
    keeps_mount_options: bool = False
    """Whether a mount of the host stays read-only or `noexec`, unless the host's root has that option too."""


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A program with its arguments. It gets no other variables than these."""

    words: tuple[str, ...]
    environment: dict[str, str] = {}
    folder: str = "/"
    user: int = 0
    group: int = 0
    other_groups: tuple[int, ...] = ()
    umask: int = 0o022
    limits: dict[int, int] = {}
    """Soft limits by their numbers in the module `resource`."""


class Inspection(msgspec.Struct, frozen=True, kw_only=True):
    """Asks the run to stand still at one moment, for a look at a node. It changes no run."""

    node: str
    zero_ns: int
    at_ns: int | None
    """The moment counts from `zero_ns`, which is a time of a true wall clock. A run that hangs earlier stops there."""
    program: str | None = None
    """In place of a moment: the run stops when a program of this name starts. "" stands for the first one."""
    event: Awaited | None = None
    """An event of that moment. The run stops at the system call or the signal with which a thread causes it."""
    lists_functions: bool = False
    """Whether to fill `Stop.functions`. It rules out a live debugger, whose breakpoints are of the same kind."""
    files: str = ""
    """A new folder for the node's files."""
    cores: str = ""
    """A folder in which each process of the node gets a folder with a core dump, named by its id."""


class Program(NamedTuple):
    """A process of an inspected node."""

    pid: int
    name: str
    file: str
    """A copy of its executable file, which lasts as long as the run."""
    libraries: list[str]
    """The names of all files whose code it has loaded."""


class ThreadIds(NamedTuple):
    local_id: int
    """The id that the node sees."""
    pointer: int
    """The value of `pthread_self()`."""


class Stop(NamedTuple):
    """The run stands at the moment of an `Inspection`."""

    programs: list[Program]
    """The node's server comes first. A node that is down has none."""
    thread: ThreadIds | None
    """The thread that causes `Inspection.event`, if there is one. It belongs to the first program."""
    functions: list[str]
    """The own functions that this program has entered in that instant, in order of their first calls. Only Go has them."""
    recent: int
    """The result of `capture.hash_recent` for the node. It shows whether a replay has gone the same way so far."""
    clock: tuple[int, int]
    """The address at which each process has the time in nanoseconds, and its value at `Inspection.zero_ns`."""
    problem: str
    """Why the files or the core dumps could not be written."""


class Watchlist(msgspec.Struct, frozen=True):
    """Asks which functions the servers of these nodes call, apart from those that are `reached`. It changes no run."""

    nodes: tuple[str, ...]
    reached: frozenset[str] = frozenset()


class Start(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a run. With the same files, the same description gives the same run."""

    seed: int
    epoch_ns: int = 1_800_000_000 * 10**9
    """The wall clock at BEGIN_NS. By default, it is 15 January 2027."""
    stall_share: float = 0
    """In this share of its turns, a thread of a node stalls for 0.2 to 50 ms."""
    is_overloaded: bool = False
    """Whether a few more stalls come early in the run, and last up to 0.2 s."""
    preemption_share: float = 0
    """After this share of its system calls, a thread of a node is stopped between two instructions."""
    machine: Machine
    """The run ends when its command does. Unless its name is CONTROLLER, it is an ordinary node, and the only one."""
    command: Command
    has_checkpoint: bool = False
    """Whether the command makes the request `checkpoint`. The seed then decides nothing before that."""
    stdin: bytes | None = None
    is_piped: bool = False
    """The command's standard input, and whether it comes through a pipe. More than fits into one comes as a file."""
    timeout_ns: int = 1 << 61
    """A command that still runs after this simulated time hangs."""
    files: str = ""
    """If the command fails, this new folder gets the files that it has written."""
    inspection: Inspection | None = None
    watchlist: Watchlist | None = None


class Gap(NamedTuple):
    """A program has asked for a feature of Linux that lockstep lacks. Usually, it has got an error."""

    node: str
    program: str
    feature: str
    symptom: str
    """What a program that reports this error would print, such as `Function not implemented`."""
    at_ns: int
    last_ns: int
    """When it has last asked."""
    failed_ns: int | None = None
    """When the process has failed, if this gap can explain that."""

    @property
    def text(self) -> str:
        return f"{self.program} asked for {self.feature}, which lockstep lacks"


class Hang(NamedTuple):
    """A command does not end."""

    after_ns: int
    is_deadlock: bool
    """Whether no thread can ever run again. Otherwise, the time is over."""
    threads: list[tuple[str, str]]
    """The program of each thread, and what the thread does, such as `waits in futex`."""


class End(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a run. With a `refusal` or an `obstacle`, only `gaps` says more."""

    status: int = 0
    """The exit status of the controller."""
    hang: Hang | None = None
    """For the machine CONTROLLER, a hang is a `refusal` instead."""
    problem: str = ""
    """Why `Start.files` could not be written."""
    trace: str = ""
    """The hash of the trace."""
    capture: bytes = b""
    """The encoded events of the capture, on the monotonic clock."""
    inputs: list[tuple[str, str, str]] = []
    """The node, the path and the hash of each file from outside that a program has read."""
    hides_processor: bool = True
    gaps: list[Gap] = []
    functions: dict[str, bool] | None = None
    """With a watchlist: whether each function was called, by its program and its name, such as `etcd/wal.Open`."""
    refusal: str = ""
    """What a node has done that lockstep cannot model, as a sentence without its period."""
    obstacle: str = ""
    """What this machine does not allow."""
