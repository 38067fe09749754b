"""Lockstep: runs unmodified Linux programs in simulated time, so that the same seed gives the same run.

Theory of operation

A supervisor runs all threads of all nodes under ptrace, one at a time. A thread stops at each system call that
could affect another thread. There the seed chooses who continues. When all threads wait, the clock jumps to the next
timer. So no two threads ever race, and nothing depends on the real clock. Time stands still while threads
compute, so a further log line moves nothing (supervisor/scheduler.py).

The real kernel still does most of the work: memory, files, pipes, signals, processes. It is deterministic as long as
only one thread runs and no call blocks. The supervisor models the rest: waiting, time, random numbers, the network,
and whatever would show the host. One table says how each system call is treated (supervisor/syscalls.py).

How to use it

`supervise` runs one command, the controller, on a machine that `Start` describes:

    mounts, links = mount_machine()
    machine = Machine(name=CONTROLLER, address=CONTROLLER_ADDRESS, mounts=(*mounts,), links=links)
    end = supervise(Start(seed=1, machine=machine, command=Command(words=("/opt/raft.test",))), empty_folder, print)

The controller may be any program. One in Python can also add nodes and inject faults, as sunder does:

    supervisor = connect()
    supervisor.add_node(Machine(name="n1", address="10.0.0.1", mounts=(*mounts,), links=links))
    job, _ = supervisor.start("n1", Command(words=("/usr/bin/etcd",)), is_program=True)
    supervisor.partition([(CONTROLLER, "n1")])

    protocol     what a run starts with, and what it leaves
    requests     what the controller can ask
    launch, wire, host     implement `supervise`, `connect` and `mount_machine`
    supervisor/  the simulated kernel; no other package imports it

Weak spots

* Computing takes no simulated time. Timeouts that expire during long work appear only through stalls and pauses.
* More work makes a garbage collector run earlier. That changes the order of threads, and may change the run.
* Many readings put a wall clock up to a few milliseconds ahead. It then runs slow until it is right again.
* Timeouts end up to a millisecond late, as in a kernel without high-resolution timers.
* A thread that waits in a loop without system calls costs real time. If it counts its turns, the count differs between
  runs. A loop that computes for seconds in little memory looks the same.
* An endless loop is recognized only if it makes no system call, and does not read the clock (supervisor/deaths.py).
  In Go, the runtime makes such calls.
* A race between two plain instructions is found only within some thousand instructions after a system call.
* A seed belongs to one version of all files that the run reads. The run folder has their hashes.
* Python still reads existing `.pyc` files in an image, and if it ignores its environment, as with `-I`.
* Listings leave out each `__pycache__` of the host or an image.
* Nodes can reach the host's Unix sockets on a file system that overlays do not support.
* A driver may act differently if it orders objects by address. Objects in Python get one fixed hash, but only if
  their class was imported with the user's plugin, and not under faults on clients.
* Without a trap for `cpuid`, programs see the real processor. `rdrand` is then patched in memory, but not in
  generated code.
* `cpuid` and `rdtsc` trap as SIGSEGV. That unblocks this signal in a program that has no handler for it.
* A watchlist or a breakpoint shows to a program that reads its own code. If a thread blocks SIGILL, it also resets
  that signal.
* Only SIGSTOP stops a process. SIGTSTP does not, and the parent gets no SIGCHLD for a stop.
* The cookie of a rename in inotify, and the CPU times in a SIGCHLD, come from the real kernel.
* O_DIRECT needs no alignment.
* An unreadable sector does not affect a mapped file.
* Reads, and writes through a mapping, change no time of a file.
* A machine has only one real user. So permissions are checked only without `Machine.has_root`, and only for that user.
* A folder of the host gets a new inode when it is first renamed. A process that is inside stays in the old one.
* The first change of a file of the host separates it from its other hard links.
* Beside a mount of the host, a rename may make a copy, and so does the first change of a large file
  (supervisor/splits.py). Descriptors, locks, mappings and working directories stay with the original, and the run
  records a gap. It records none for inotify watches, or for sockets and hard links inside a copied folder.
"""

from sunder.lockstep.host import find_cache, mount_machine
from sunder.lockstep.launch import (
    KERNEL_MIN,
    Debugger,
    InspectionHook,
    Run,
    SupervisorDied,
    find_wrong_system,
    start_run,
    supervise,
)
from sunder.lockstep.protocol import (
    BEGIN_NS,
    BYTECODE,
    CONTROLLER,
    CONTROLLER_ADDRESS,
    NAME_BYTES_MAX,
    SCHEDULING,
    TRACE,
    Command,
    End,
    Gap,
    GoMode,
    Hang,
    Inspection,
    Machine,
    Mount,
    Program,
    Start,
    Stop,
    ThreadIds,
    Watchlist,
)
from sunder.lockstep.requests import Death, Pieces, Supervisor
from sunder.lockstep.wire import connect

__all__ = [
    "BEGIN_NS",
    "BYTECODE",
    "CONTROLLER",
    "CONTROLLER_ADDRESS",
    "KERNEL_MIN",
    "NAME_BYTES_MAX",
    "SCHEDULING",
    "TRACE",
    "Command",
    "Death",
    "Debugger",
    "End",
    "Gap",
    "GoMode",
    "Hang",
    "Inspection",
    "InspectionHook",
    "Machine",
    "Mount",
    "Pieces",
    "Program",
    "Run",
    "Start",
    "Stop",
    "Supervisor",
    "SupervisorDied",
    "ThreadIds",
    "Watchlist",
    "connect",
    "find_cache",
    "find_wrong_system",
    "mount_machine",
    "start_run",
    "supervise",
]
