"""Nodes, processes and threads, and the scheduler that decides which thread runs next, and what time it is.

A system call that may wait is a generator. It yields a `Wait`, and checks its condition again when it continues. So
waking a thread too often is harmless, as in a real kernel.

The scheduler is *steady*: work that changes no decision, such as a log line, moves no other event.

* Only waits take time. All that threads do in between happens in one *instant*.
* Nodes cannot see each other within an instant, so the seed chooses only among the threads of one node.
* A random number depends on its purpose, its node and the millisecond, and not on earlier numbers (`Stream`).
* Timeouts end at ticks (clock.py), so a small delay does not last.
"""

import os
import select
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, NamedTuple
from weakref import ref

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from sunder.history.capture import Capture
from sunder.lockstep.protocol import GoMode
from sunder.lockstep.supervisor.clock import BOOT_NS, MS, NEVER, Clock
from sunder.lockstep.supervisor.splits import Splits
from sunder.lockstep.supervisor.trace import Trace
from sunder.lockstep.supervisor.tracee import (
    RESTART_UNLESS_HANDLED,
    Address,
    Memory,
    Tracee,
    Tracer,
)
from sunder.machine.draws import MOMENT_BITS, Draws
from sunder.machine.failpoints.functions import Function
from sunder.machine.jitter import JITTER_DRAWS
from sunder.nemeses.pins import CLIENTS, Kind, Pins

FIRST_MAPPING = 0x7E80_0000_0000
"""All sanitizers leave the addresses from here on to the program."""
READING = select.EPOLLIN | select.EPOLLRDNORM | select.EPOLLPRI | select.EPOLLRDHUP | select.EPOLLET
WRITING = select.EPOLLOUT | select.EPOLLWRNORM
ERRORS = select.EPOLLERR | select.EPOLLHUP
FREE_YIELDS, YIELD_NS_MAX = 4, 4 * MS
"""A thread that gives way more often in a row waits longer and longer, up to this time, because each turn costs CPU."""

PURPOSES: dict[str, Kind] = {
    **dict.fromkeys(("disk", "damage"), "disk"),
    **dict.fromkeys(("turns", "switches", "stalls", "walks", "starts"), "threads"),
    **dict.fromkeys(("link", JITTER_DRAWS, "impair", "bursts", "buffers", "datagrams"), "messages"),
    **dict.fromkeys(("go", "random", "rdrand", "ports"), "random"),
}
"""All purposes of random numbers, each with the kind of pin that holds it."""


@dataclass(eq=False)
class Node:
    """A machine, with its own files, process ids, address and clock. The controller has one too."""

    name: str
    address: str
    pidfd: int
    """The process that keeps the node's namespaces."""
    root: int
    """The node's root folder, opened."""
    clock: Clock
    is_controller: bool
    go_mode: GoMode
    has_root: bool
    splits: Splits
    jitter_ns: Sequence[int] = ()
    """Equally likely delays of its syncs, and of its messages to other nodes that have jitter."""
    processes: list[Process] = field(default_factory=list["Process"])
    threads: dict[int, Thread] = field(default_factory=dict[int, "Thread"])
    """The threads by the ids that the node sees."""
    packets_sent: int = 0
    """The number of its attempts to connect or to send."""
    messages: int = 0
    """The number of messages from it and to it."""
    instant_ns: int = 0
    turns: int = 0
    """When its threads last ran, and how many turns they had then."""
    calls: int = 0
    """Counts its system calls for the coarse clock. Writes do not count, because they may be log lines."""
    folder_seed: int = 0
    """Decides the order in which its folders are listed."""
    worked_ns: int = 0
    """When one of its threads last made a step that was no turn of a cycle (deaths.py)."""
    file_error: tuple[Thread, int] | None = None
    """The thread that has got the latest injected file error, and when."""
    writes_after_errors: dict[int, bool] = field(default_factory=dict[int, bool])
    """When it wrote to a log soon after such an error, and whether the thread with the error did."""


@dataclass(eq=False)
class Job:
    """A command that the controller has started, with all its descendants."""

    node: Node
    is_program: bool
    """Whether it is the node's server, and not a command of a hook."""
    ends_with_first: bool
    """Whether all processes end when the first one does, as in a container."""
    first: Process | None = None
    status: int | None = None
    """The exit status of the first process, as a shell reports it."""
    ended_ns: int = 0
    """When one of its processes has last ended."""
    waiters: list[Thread] = field(default_factory=list["Thread"])

    @property
    def processes(self) -> list[Process]:
        return [each for each in self.node.processes if each.job is self]


class SharedMapping(NamedTuple):
    start: Address
    end: Address
    offset: int
    file: tuple[int, int]
    """The real device and inode."""


@dataclass(eq=False)
class Process:
    pid: int
    node: Node
    job: Job
    pidfd: int
    memory: Memory
    local_id: int = 0
    """The id that the node sees."""
    started_ns: int = 0
    threads: list[Thread] = field(default_factory=list["Thread"])
    descriptors: dict[int, Any] = field(default_factory=dict[int, Any])
    """The file descriptors that the supervisor has needed so far (descriptors.py)."""
    is_stopped: bool = False
    next_mapping: Address = FIRST_MAPPING
    shared_mappings: list[SharedMapping] | None = None
    """None if they have changed since the last poll."""
    vfork_parent: Thread | None = None
    parent_id: int = 0
    name: str = ""
    is_fork: bool = True
    """Whether it still runs the program of its parent."""
    cpu_ns: int = 0
    """The CPU time that it sees. It grows with each step of its threads."""
    status: int | None = None
    """Its exit status, as a shell reports it."""
    unreported: int = 0
    """SIGSTOP or SIGCONT, if another process has sent it, and the parent has not waited for that yet."""
    memory_of: int = 0
    """The pid of another process, if it runs in that one's memory."""
    attached: int = 0
    """A thread to which it has attached, until it has waited for its stop (leaks.py)."""
    auxiliary_vector: bytes = b""
    segv_action: bytes = b""
    """Its `struct sigaction` for SIGSEGV, if it has a handler (processor.py)."""
    watched: dict[Address, Function] = field(default_factory=dict[Address, Function])
    """The functions that had not run yet when its program started (coverage.py)."""
    loops: set[tuple[Address, ...]] = field(default_factory=set[tuple[Address, ...]])
    """The instructions of each loop in which a thread has waited, and counted (preemption.py)."""
    mazes: set[Address] = field(default_factory=set[Address])
    """Likewise for all loops whose turns differ."""
    is_lean: bool = False
    """Whether it is written in Go, and may save stops (go.py)."""
    monitor: Monitor | None = None


@dataclass(eq=False)
class Monitor:
    """The monitor thread of a lean process."""

    thread: Thread
    code: Address
    """Where it sleeps."""
    checks_due: int = 0
    """How many of its next sleeps must be short."""
    stuck_ns: int = 0
    """How long goroutines have waited in system calls since the last poll or alert."""


class Scheduling(NamedTuple):
    """What a thread has asked of the scheduler. It has no effect, because the seed tries all orders anyway."""

    niceness: int = 0
    policy: int = 0
    cores: int = -1
    """A bit for each core that it may use."""


class Wait(Struct, frozen=True):
    """A thread waits until this time, until one of these descriptors has one of its events, or until it is woken."""

    until_ns: int = NEVER
    watched: Sequence[tuple[Watched, int]] = ()
    interrupted: int | None = RESTART_UNLESS_HANDLED
    """The result of the call if a signal interrupts it. None if no signal can."""
    mask: Address = 0
    """The signals that are blocked meanwhile, if they are not the usual ones."""


OTHERS_FIRST = Wait(interrupted=None)
"""Waits until no other thread can run. That takes no time."""


class Interrupted(Exception):
    """Raised inside a waiting system call when a signal is due."""


Blocking = Generator[Wait, None, int | None]
Outcome = int | None | Blocking
"""What the model of a system call returns: its result, or None to let the kernel make the call. OSError is an errno."""


class Modelled(Struct, frozen=True):
    """A system call that has a model (syscalls.py)."""

    model: Callable[..., Outcome]
    unpack: Callable[[Any], tuple[int, ...]]
    """Takes the registers, and returns those with the model's arguments."""
    order: Callable[[tuple[int, ...]], Any]
    """Puts them into the order of the arguments."""
    is_quiet: Callable[[Thread], bool] | bool


class Thread(Tracee):
    def __init__(self, tid: int, process: Process, local_id: int, tracer: Tracer) -> None:
        super().__init__(tid, tracer, process.memory)
        self.process = process
        self.node = process.node
        self.local_id = local_id
        self.label = f"{self.node.name} thread {local_id}:"
        self.call: Blocking | None = None
        """The system call that has begun to wait."""
        self.wait: Wait | None = None
        """None unless the thread is blocked."""
        self.timer: Timer | None = None
        self.new_call: Modelled | None = None
        """The system call at which the thread has stopped, until its model starts."""
        self.signal = 0
        """The signal to deliver when it continues."""
        self.is_signalled = False
        """Whether a signal may be pending. Each wait then begins by reading the kernel's lists."""
        self.is_parent = self.is_dead = False
        self.groups: tuple[int, int, int] = (0, 0, 0)
        self.users: tuple[int, int, int] = (0, 0, 0)
        """The real, effective and saved ids."""
        self.supplementary_groups: tuple[int, ...] = ()
        self.scheduling = Scheduling()
        self.cpu_ns = 0
        self.exit_futex: Address = 0
        self.deadline_ns: int | None = None
        """The end of a call that the kernel repeats."""
        self.polls = self.steps = self.quiet_calls = 0
        """How often it has polled in vain, its steps since its last wait, and its quiet calls since its last step."""
        self.log_lines = 0
        """How many it has written since any other step."""
        self.is_timing = False
        """Whether it reads the clock in a loop. Then each reading takes as long as a real one."""


class Watched:
    """An open file descriptor of the supervisor. The scheduler calls `notice` when it gets new events."""

    def __init__(self, fd: int, scheduler: Scheduler) -> None:
        self.fd = fd
        self.scheduler = scheduler
        self.waiters: dict[Thread, int] = {}
        self.is_watched = False
        self._poller, self._polled = select.poll(), -1

    def poll(self, events: int) -> int:
        """Returns those of the events that the descriptor has now, and its errors."""
        if events != self._polled:
            self._polled = events
            self._poller.register(self.fd, events)
        return found[0][1] if (found := self._poller.poll(0)) else 0

    def notice(self, events: int) -> None:
        for thread, wanted in [*self.waiters.items()] if self.waiters else ():
            if events & (wanted | ERRORS):
                self.scheduler.wake(thread)

    def close(self) -> None:
        if self.is_watched:
            self.scheduler.unwatch(self.fd)
        os.close(self.fd)


Timer = list[Any]
"""A time, a serial number, and a function. The function is None if the timer is cancelled."""


class Stream(Random):
    """The random numbers for one purpose. They begin anew in each millisecond."""

    def __init__(self, scheduler: Scheduler, key: int) -> None:
        self._scheduler, self.key = scheduler, key
        self._place = 0
        """The millisecond, and below it a count."""

    def _draw(self) -> int:
        now_ns = self._scheduler.now_ns + self._scheduler.skipped_ns
        self._place = max(self._place + 1, now_ns >> MOMENT_BITS << 32)
        return xxh3_64_intdigest(self._place.to_bytes(10), self.key)

    def random(self) -> float:
        return (self._draw() >> 11) / (1 << 53)

    def getrandbits(self, k: int, /) -> int:
        return self._draw() >> 64 - k if k <= 64 else Random(self._draw()).getrandbits(k)


class Scheduler:
    """The threads that can run, the timers, and the random numbers of a run."""

    def __init__(self, seed: int, trace: Trace) -> None:
        self.now_ns = BOOT_NS
        self.trace = trace
        self.capture = Capture()
        self.watch_thread: Callable[[Thread], None] | None = None
        """Gets each thread just before it goes on: with its system call, with its `signal`, or with its own code."""
        self.nodes: dict[str, Node] = {}
        self.draws = Draws(seed, "lockstep")
        self.skipped_ns, self.roles = 0, dict[str, str]()
        """See the request `skip_draws`."""
        self._pins, self._pinned_ns = Pins(), 0
        self._streams: dict[tuple[str, ...], Stream] = {}
        self._ready: list[Thread] = []
        self._deferred: list[Thread] = []
        """The threads that can run, but only after those that are ready."""
        self.preferred: Thread | None = None
        """A thread that gets the next turn if it is ready, because it must take a signal before another thread does."""
        self._paused: list[Thread] = []
        """The threads that would be ready if their processes were not stopped."""
        self._timers: list[Timer] = []
        self._serials = count()
        self._poller = select.epoll()
        self._watched: dict[int, tuple[int, Callable[[int], None]]] = {}

    @property
    def is_idle(self) -> bool:
        """Whether only the thread that has its turn could ever let another one run."""
        self.notice_events()
        return not (self._ready or self._deferred or any(each[2] for each in self._timers))

    @property
    def first_node(self) -> Node:
        """The machine of `Start`."""
        return next(iter(self.nodes.values()))

    # Random numbers

    def get_stream(self, *purpose: str) -> Random:
        """Returns the random numbers for one of the PURPOSES, and a node. They do not depend on those for other purposes."""
        if purpose not in self._streams:
            self._streams[purpose] = Stream(self, self._find_key(purpose))
        return self._streams[purpose]

    def find_draws(self, purpose: str, node: str) -> Draws:
        """Returns `draws` if the pins hold this choice now. Otherwise, returns those of the attempt."""
        name = CLIENTS if node in self.nodes and self.nodes[node].is_controller else node
        if self._pins.holds(PURPOSES[purpose], name, self.now_ns - self._pinned_ns):
            return self.draws
        return Draws(self.draws.seed, "attempt", self._pins.attempt)

    def find_roles(self, *names: str) -> list[str]:
        """Returns the names under which these nodes draw. Other words stay."""
        return [self.roles.get(each, each) for each in names]

    def reseed(self, seed: int) -> None:
        self.draws = Draws(seed, "lockstep")
        self._renew_keys()

    def pin(self, pins: Pins) -> None:
        self._pins, self._pinned_ns = pins, self.now_ns
        self._renew_keys()
        for time_ns in (self.now_ns + pins.begin_ns, self.now_ns + pins.end_ns):
            if time_ns < NEVER:
                self.call_at(time_ns, self._renew_keys)

    def _renew_keys(self) -> None:
        for purpose, stream in self._streams.items():
            stream.key = self._find_key(purpose)

    def _find_key(self, purpose: tuple[str, ...]) -> int:
        return self.find_draws(*purpose[:2])("stream", self.find_roles(*purpose))

    # Events

    def call_at(self, time_ns: int, function: Callable[[], object]) -> Timer:
        timer = [time_ns, next(self._serials), function]
        heappush(self._timers, timer)
        return timer

    def watch(self, fd: int, notice: Callable[[int], None]) -> None:
        """Calls a function with the events of a file descriptor, whenever it gets something to read, or an error."""
        self._poller.register(fd, READING)
        self._watched[fd] = next(self._serials), notice

    def watch_writing(self, fd: int) -> None:
        """Also calls the function when there is new room. Few descriptors need that, and it doubles their events."""
        self._poller.modify(fd, READING | WRITING)

    def unwatch(self, fd: int) -> None:
        self._poller.unregister(fd)
        del self._watched[fd]

    def notice_events(self) -> None:
        watched = self._watched
        while events := self._poller.poll(0, len(watched) or 1):
            if len(events) == 1:
                watched[events[0][0]][1](events[0][1])
            else:  # the kernel's order is a race when processes die
                for (_, notice), found in sorted([(watched[fd], found) for fd, found in events]):
                    notice(found)

    # Threads

    def add(self, thread: Thread) -> None:
        """Gives a thread a turn soon. It must be neither blocked nor ready."""
        self._ready.append(thread)

    def defer(self, thread: Thread) -> None:
        """Like `add`, but all other threads go first, until they wait."""
        self._deferred.append(thread)

    def block(self, thread: Thread, wait: Wait) -> None:
        thread.wait = wait
        if wait.until_ns < NEVER:
            thread.timer = self.call_at(wait.until_ns, partial(self.wake, thread))
        for watched, events in wait.watched:
            watched.waiters[thread] = watched.waiters.get(thread, 0) | events
            if not watched.is_watched:
                with suppress(PermissionError):  # a regular file never gets new events
                    self.watch(watched.fd, _weakly(watched))
                    watched.is_watched = True
            if events & WRITING and watched.is_watched:
                self.watch_writing(watched.fd)

    def suspend(self, thread: Thread, duration_ns: int) -> None:
        """Gives a thread that could run no turn for this time."""
        self.call_at(self.now_ns + duration_ns, lambda: thread.is_dead or self.add(thread))

    def wake(self, thread: Thread) -> None:
        """Lets a thread check again what it waits for. Does nothing if it is not blocked."""
        if (wait := thread.wait) is None:
            return
        for watched, _ in wait.watched:
            watched.waiters.pop(thread, None)
        if thread.timer is not None:
            thread.timer[2] = None
        thread.wait = thread.timer = None
        self._ready.append(thread)

    def wake_all(self, node: Node) -> None:
        for thread in node.threads.values():
            self.wake(thread)

    def remove(self, thread: Thread) -> None:
        self.wake(thread)
        for threads in (self._ready, self._deferred, self._paused):
            if thread in threads:
                threads.remove(thread)

    def let_continue(self, process: Process) -> None:
        process.is_stopped = False
        self._ready += [each for each in self._paused if each.process is process]
        self._paused = [each for each in self._paused if each.process is not process]

    def choose(self) -> Thread | None:
        """Returns the thread that runs next.

        If all threads wait, the clock jumps to the next timer. Returns None if there is none.
        """
        ready, timers = self._ready, self._timers
        self.notice_events()
        while True:
            if timers and timers[0][0] <= self.now_ns:
                while timers and timers[0][0] <= self.now_ns:
                    if function := heappop(timers)[2]:
                        function()
                self.notice_events()
            if preferred := self.preferred:
                self.preferred = None
                if preferred in ready and not preferred.process.is_stopped:
                    ready.remove(preferred)
                    return preferred
            while ready or self._deferred:
                thread = self._take_ready() if ready else self._deferred.pop(0)
                if not thread.process.is_stopped:
                    return thread
                self._paused.append(thread)
            while timers and timers[0][2] is None:
                heappop(timers)
            if not timers:
                return None
            self.now_ns = max(self.now_ns, timers[0][0])

    def _take_ready(self) -> Thread:
        """The controller is not under test, so its threads run in the order in which they became ready."""
        ready, node = self._ready, self._ready[0].node
        if len(ready) == 1 or node.is_controller:
            return ready.pop(0)
        places = [place for place, each in enumerate(ready) if each.node is node]
        return ready.pop(self.get_stream("turns", node.name).choice(places) if places[1:] else 0)

    # Waits that many calls share

    def stall(self, duration_ns: int) -> Generator[Wait]:
        """Waits for this time, whatever signals arrive."""
        until_ns = self.now_ns + duration_ns
        while self.now_ns < until_ns:
            yield Wait(until_ns, interrupted=None)

    def give_way(self, thread: Thread) -> Generator[Wait]:
        """Lets others run."""
        thread.polls += 1
        if thread.polls <= FREE_YIELDS:
            yield OTHERS_FIRST
        else:
            span_ns = min((thread.polls - FREE_YIELDS) * MS // 4, YIELD_NS_MAX)
            yield from self.stall(thread.node.clock.find_tick_ns(self.now_ns, span_ns) - self.now_ns)


def spread(random: Random, low: int, doublings: int) -> int:
    """Returns a number from `low` to `low << doublings`. Each doubling is equally likely."""
    return int((low << int(random.random() * doublings)) * (1 + random.random()))


def _weakly(watched: Watched) -> Callable[[int], None]:
    """Returns `watched.notice` without keeping the descriptor open."""
    reference = ref(watched)
    return lambda events: None if (found := reference()) is None else found.notice(events)
