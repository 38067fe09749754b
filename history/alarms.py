"""Describes the exits of the nodes' processes, and the alarms in their logs."""

import re
from typing import Literal, get_args

import msgspec

STARTING_CLUSTER = "the cluster had not formed yet"
"""Stands for the cause of an exit before the run, if the history does not tell the next two apart."""

PEERS_STARTING, PEERS_READY = EARLY = "the nodes were still starting", "the run had not begun yet"
"""Stand for the cause of an exit before the run. With the second, a server has exited after all nodes had answered."""

LEFT_CLUSTER = "sunder removed the node from the cluster"

DELETED_POD = "sunder deleted the pod"

RESTARTED = "its wrapper started it again"
"""How a server exited whose parent is a shell or a supervisor. Only this parent knows the exit status."""

REPLACED = "another process took over its port"
"""How a server exited that a manager such as Patroni, or a command of the user, may have stopped on purpose."""

LOOPED = "a program without a socket started it again"
"""How a server exited whose parent is no shell, but no manager either, because it cannot hear of a fault."""

VANISHED = "its server was gone, and only shells and idle programs were left"
"""How a server exited that ran in the background, if no program on its node could have decided to stop it."""

MANAGED = "its server was gone, and another program went on"
"""How a server exited that a manager may have stopped on purpose, if no other process has taken over its port."""

ENDLESS_LOOP = "it looped forever"
"""How a process exited that a world with simulated time has killed, because it would never have gone on."""

SHELL_NOTICE = (
    r"(?:^|: line \d+: +\d+ )(?:Aborted|Bus error|Illegal instruction|Floating point exception)"
    r"(?: \(core dumped\)|$|  )|\(terminated by SIG(?:ABRT|BUS|ILL|FPE|SEGV)\b"
)
"""Matches what a shell or a supervisor prints when its child has died of a fatal signal."""

FILE_ERROR_TEXT = re.compile(
    r"input/output error|\bi/?o error|no space left|too many open files|no file descriptors|\bE(?:IO|NOSPC|MFILE)\b"
    r"|\berrno\W{0,3}(?:5|24|28)\b",
    re.IGNORECASE,
)
"""Matches the names, numbers and texts of the file errors that sunder injects."""

CONTROL = "sunder wrote this line to test that it can read the log"
CONTROL_LINE = f'{{"msg": "{CONTROL}"}}'
"""The known signal for logs. It is JSON, because the log may pass a program that accepts nothing else."""

CONTROL_ASSERTION = (
    '{"antithesis_assert": {"hit": true, "must_hit": false, "assert_type": "reachability", "condition": false, '
    f'"message": "{CONTROL}"}}}}'
)
"""The known signal for files with assertions."""

GAP = "sunder found a gap in "
"""With a path, this line stands for the assertions that a file may have lost."""


class Child(msgspec.Struct, frozen=True, omit_defaults=True):
    """Describes a process that a node's program has started."""

    age_ns: int
    is_server: bool = False
    """Whether it is a fork of the server, and its status does not stand for a lost connection."""


class Gap(msgspec.Struct, frozen=True):
    """A program has asked for a feature of Linux that lockstep lacks. `symptom` is the text of the error that it got."""

    node: str
    text: str
    symptom: str
    at_ns: int
    last_ns: int
    """When it has last asked."""

    def is_quoted_in(self, line: str) -> bool:
        return self.symptom.lower() in line.lower()


class Frame(msgspec.Struct, frozen=True, omit_defaults=True):
    """A function in a stack that a world has read."""

    function: str
    place: str = ""
    """The file and the line, if they are known."""

    def __str__(self) -> str:
        return f"{self.place} in {self.function}" if self.place else self.function


class Exit(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The end of a process. It happened after `running_ns`, and no later than `at_ns`."""

    node: str
    how: str
    """Such as `exit status 134`. Empty if this is unknown."""
    running_ns: int
    at_ns: int
    cause: str = ""
    """What sunder did to end the process, such as sending SIGKILL. Empty if it did nothing."""
    program: str = ""
    """The name of the program, if the node runs several."""
    is_job: bool = False
    """Whether the program has no port for clients, and was never seen to listen on another one."""
    child: Child | None = None
    """Set if this is no program of the node, but one of their descendants. Only those that fail are recorded."""
    gap: Gap | None = None
    """The gap that the process had just met, and that no process of its program had survived before."""
    stack: tuple[Frame, ...] = ()
    """The program's own functions at a fatal signal or in an endless loop, the innermost first. Only some worlds see them."""


DEVIATION = "departure"
"""The name of the observation in saved histories."""


class Deviation(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of this observation: sunder has stopped or started a node in a way that the user did not describe."""

    node: str
    text: str
    has_killed: bool = False


class Processes(msgspec.Struct, frozen=True):
    """The value of the observation `processes`."""

    exits: tuple[Exit, ...] = ()
    down: dict[str, str] = {}
    """The nodes that did not serve clients at the end of the run, with the reasons."""
    up: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    """What shows that each of the others was back. Missing if nobody has checked that, as in a run without a recovery."""
    children: dict[str, int] | msgspec.UnsetType = msgspec.UNSET
    """For each node whose child processes were watched, how many have ended in an ordinary way."""
    gaps: tuple[Gap, ...] | msgspec.UnsetType = msgspec.UNSET
    """The gaps that the nodes have met, if there are any."""


Alarm = Literal[
    "assertion", "crash", "sanitizer", "race", "thread", "recovered", "declared", "traceback", "disk"
]
"""The kinds of log lines that show a bug, the worst first."""

Remark = Literal["exception", "expected", "last", "uncaught", "known", "stack"]
"""The other kinds of recorded lines: an exception that the program has handled, the text of an expected exit, the
last lines before an exit, an exception that ended a process while sunder stopped it, an alarm that the user
knows, and a stack trace that belongs to none of these."""


class Match(msgspec.Struct, frozen=True, omit_defaults=True):
    """A notable line in a node's log, or a failed assertion of the Antithesis SDK."""

    line: int
    """The number of the line, from 1. It is 0 for an assertion of the SDK."""
    kind: Alarm | Remark
    text: str
    at_ns: int | None = None
    """When the line was written."""
    between_ns: tuple[int, int] | None = None
    """The earliest and the latest possible time, by the harness's clock. None if only the node's clock is known."""
    where: str = ""
    """The top frames of the database's own code, with their files and lines."""
    origin: str = ""
    """The functions of these frames. Unlike `where`, they stay the same when other code changes."""
    trace: tuple[str, ...] = ()
    """The first lines of the report, with its stack trace."""
    file: str = ""
    """The path of the log file on the node. Empty for the node's own output."""
    signal: str | None = None
    """If the frames are not from the log, but from the stack at an exit: the signal of that exit, or ""."""

    @property
    def is_alarm(self) -> bool:
        return self.kind in get_args(Alarm)
