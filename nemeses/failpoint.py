"""Faults at a failpoint inside the database's program: a function, a file operation or a log line.

A failpoint fault holds one thread at the failpoint, while the other threads continue. Then sunder kills the node, stops
it, cuts its power, or releases the thread. Alternatively, the file operation at the failpoint fails. The failpoints are
known only when the program runs, so the plan does not name them, and `Catalog` chooses them during the run.

The labels that this module passes to `draw` begin with `point`. Do not rename them: other labels would give other
random numbers, also in a replay.
"""

import fnmatch
import math
import re
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import asdict, replace

from sunder.nemeses.base import Disruption, NodeFault, one
from sunder.nemeses.draw import Draw, choose, log_uniform
from sunder.nemeses.harm import Harm
from sunder.nemeses.process import Restart

HOLD_MS_MIN, HOLD_MS_MAX = 3, 300
"""The range for how long a random fault holds a thread.

With a shorter hold, no other thread gets ahead. With a longer one, the other threads end up waiting too.
"""

HOLD_NS_MAX = 5_000_000_000
WAIT_NS_MAX = 60_000_000_000

SEND_UNSYNCED, SEND_AFTER_SILENCE = "after send with unsynced data", "after send on a silent link"
WRITE_ACROSS_SECTORS = "after a write across sectors"
"""The failpoints that only lockstep sees."""

DESTRUCTIVE = ("after delete *", "after truncate *")

MOMENTS = {
    "after create *": 2,
    "after write *": 1,
    "after sync *": 1,
    "after rename *": 2,
    **dict.fromkeys(DESTRUCTIVE, 8),
    "log *": 6,
    SEND_AFTER_SILENCE: 1,
    SEND_UNSYNCED: 2,
    WRITE_ACROSS_SECTORS: 6,
}
"""The kinds of failpoints that most databases have, called moments, each with its weight in the random choice.

A kind weighs more if data has just been removed or can be torn there, or if it marks a change of state. Those of weight
1 are so frequent that a fault at a random time often hits them anyway.
"""

ERRORS = {"open": "EMFILE", "create": "EMFILE", "allocate": "ENOSPC", "mkdir": "ENOSPC"} | dict.fromkeys(
    ("read", "write", "sync", "rename", "link", "truncate", "delete"), "EIO"
)
"""The file operations that can fail, each with its error. `open` and `read` are failpoints only for `ErrorAtFailpoint`."""
ANY_OPERATION, USUAL_OPERATIONS = "before *", ("before write *", "before sync *")
RECOVERY_OPERATIONS = (("before read *", 16), (ANY_OPERATION, 64))
"""The patterns of file operations that may fail while a node recovers.

With a limit of n, one of the first n matches fails.
"""

STOP_HOLD_NS_MIN, STOP_HOLD_NS = 50_000_000, 100_000_000
"""The shortest and the usual hold before a stop. sunder needs some time to notice the held thread, and to send the signal."""

ANY_MOMENT = "any moment"
"""As the name of a failpoint, this lets sunder choose among the MOMENTS. Unlike functions, they need no time for learning."""


class AtFailpoint(NodeFault, frozen=True):
    """A fault that begins when a thread of one node reaches a failpoint."""

    family, heal, color = "failpoint", Restart, "kill"
    summary = "Holds a thread at a function, a file operation or a log line for 3 to 300 ms. Then usually kills its node."

    failpoint: str = ""
    """The name of the failpoint, in which `*` stands for any text. If it is empty, sunder learns failpoints and chooses some."""
    hold_ns: int = 30_000_000
    wait_ns: int = 3_000_000_000
    """The maximum time to wait until a thread reaches the failpoint."""
    during: str = ""
    """The activity that runs at the same time, such as a maintenance operation.

    Each activity has its own set of failpoints.
    """
    delay_ns: int = 0
    """The delay before the wait begins.

    If the fault hits a node while it starts, the node uses this time for one more start.
    """

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        hit, end = one(nodes, draw, "point-node", number), draw("point-end", number) % 8
        hold_ns = log_uniform(HOLD_MS_MIN, HOLD_MS_MAX, draw, "point-hold", number) * 1_000_000
        if end < 2:
            return HoldAtFailpoint(hit, hold_ns=hold_ns)
        return KillAtFailpoint(hit, hold_ns=hold_ns, starting=end == 2)

    @property
    def ends_process(self) -> bool:
        """Whether sunder ends the process after the hold."""
        return Harm.DOWN in self.harm

    def problem(self) -> str:
        if len(self.nodes) != 1:
            return "a failpoint is inside one process: name one node"
        if not 0 <= self.hold_ns <= HOLD_NS_MAX:
            return "hold must be between 0s and 5s"
        has_time = 0 <= self.wait_ns <= WAIT_NS_MAX and self.delay_ns + self.wait_ns > 0
        return "" if has_time else "wait must be longer than 0s, and at most 60s"


class HoldAtFailpoint(AtFailpoint, frozen=True, tag="hold-at-failpoint"):
    """Holds one thread at a failpoint, and then lets it go on. This widens races between threads."""

    effect = "held"
    harm, instant = Harm.SLOW, True

    lasting: bool = False
    """Whether later faults are injected while the thread is held."""


class CrashAtFailpoint(AtFailpoint, frozen=True):
    """A fault at a failpoint that ends the process."""

    starting: bool = False
    """Whether the failpoint is in the node's recovery. Then the node is first killed and started again."""


class KillAtFailpoint(CrashAtFailpoint, frozen=True, tag="kill-at-failpoint"):
    """Holds one thread at a failpoint, and then kills the process with SIGKILL."""

    effect = "killed"
    harm = Harm.DOWN
    ends_like, milder = "kill", ("kill",)


class PowerLossAtFailpoint(CrashAtFailpoint, frozen=True, tag="power-loss-at-failpoint"):
    """Holds one thread at a failpoint, and then cuts the node's power. Some or all of its unsynced data may be lost."""

    effect = "power lost"
    harm = Harm.DOWN | Harm.UNSYNCED_LOST
    ends_like, milder = "power", ("kill", "power-loss", "kill-at-failpoint")


class StopAtFailpoint(CrashAtFailpoint, frozen=True, tag="stop-at-failpoint"):
    """Holds one thread at a failpoint, and sends SIGTERM meanwhile. The other threads begin to shut down without it."""

    effect = "stopped"
    harm = Harm.DOWN
    ends_like, milder = "stop", ("kill", "stop")

    hold_ns: int = STOP_HOLD_NS

    def problem(self) -> str:
        return super().problem() or ("" if self.hold_ns >= STOP_HOLD_NS_MIN else "hold must be at least 50ms")


class ErrorAtFailpoint(CrashAtFailpoint, frozen=True, tag="error-at-failpoint"):
    """Lets one file operation fail without any effect, while later ones work. Lockstep only.

    The node must then answer or exit. The heal starts it if it has exited.
    """

    effect = "file error"
    harm = Harm.FILE_ERROR
    ends_like, milder = "kill", ("kill",)

    failpoint: str = ANY_MOMENT
    skip: int = 0
    """How many operations pass the failpoint before the one that fails."""
    kills: bool = False
    """Whether sunder kills the process `hold_ns` after the error.

    A kill reveals data that it failed to store, but hides a hang.
    """

    @classmethod
    def find_harm(cls, fields: Mapping[str, Any]) -> Harm:
        return cls.harm | Harm.DOWN if fields.get("kills") or fields.get("starting") else cls.harm

    @property
    def ends_process(self) -> bool:
        return self.kills

    def problem(self) -> str:
        if not (self.failpoint == ANY_MOMENT or self.failpoint.startswith("before ")):
            return "only a file operation can fail: name a failpoint such as `before write *`"
        return super().problem() or ("" if self.skip >= 0 else "skip cannot be negative")


FailpointFault = HoldAtFailpoint | CrashAtFailpoint


def add_power_loss(fault: KillAtFailpoint, draw: Draw, number: int) -> KillAtFailpoint | PowerLossAtFailpoint:
    """In half of the cases, cuts the power instead of killing. Use this if the database must survive power losses."""
    if draw("point-power", number) % 2:
        return fault
    return PowerLossAtFailpoint(**asdict(fault))


def vary_error(fault: ErrorAtFailpoint, draw: Draw, number: int) -> ErrorAtFailpoint:
    """In half of the cases, moves the error to one of the first file operations after a restart.

    Most file reads happen then.
    """
    if draw("point-recovery", number) % 2:
        return fault
    failpoint, most = choose(RECOVERY_OPERATIONS, draw, "point-operations", number)
    skip = log_uniform(1, most, draw, "point-skip", number) - 1
    return replace(fault, failpoint=failpoint, starting=True, skip=skip)


def _draw_delay(draw: Draw, *identity: object) -> float:
    """Returns an exponentially distributed random number. To sort items by `delay / weight` is a weighted shuffle."""
    return -math.log(((draw(*identity) >> 12) + 0.5) / (1 << 52))


KINDS = {"function": 3, "file": 3, "log": 1}
"""The weight of each kind of failpoint. `Catalog.choose` multiplies it by the logarithm of the number of failpoints of the kind.

Programs have far more functions than file operations and log lines, so a uniform choice would hardly ever hit the
latter two.
"""

LIBRARY_WEIGHT = 0.05
"""The weight of a function in a library, if a function of the database itself has the weight 1."""

CODEC_WEIGHT = 0.02
CODEC = re.compile(
    r"marshal|serializ|(en|de)cod|pb\b|proto|json|(\.|::)(size|string|len|hash|fmt)$", re.IGNORECASE
)
"""Matches the functions that only convert data. They change nothing that another thread or a recovery could see."""

EXPLORING_WEIGHT, EXPLORING_HITS_MAX = 8, 4
"""The weight of the choice to arm only the DESTRUCTIVE moments. This choice exists until the first sample is complete.

Each of these moments is left out of it after EXPLORING_HITS_MAX hits.
"""

UNUSUAL_WEIGHT, PREFERRED_WEIGHT = 20, 50
"""The weights of a failpoint that only the current activity reaches, and of one that the test asks for."""


def kind_of(name: str) -> str:
    """Returns the kind of a failpoint.

    >>> kind_of("wal.Log.sync"), kind_of("before sync wal/#.wal"), kind_of("log lost leader")
    ('function', 'file', 'log')
    """
    first, space, _ = name.partition(" ")
    return "function" if not space else "log" if first == "log" else "file"


def describe_place(name: str) -> str:
    """Says where a thread is, as a part of a sentence.

    >>> describe_place("wal.Log.sync"), describe_place("after rename snap"), describe_place("log lost leader")
    ('in `wal.Log.sync`', 'after `rename snap`', 'at the log line `lost leader`')
    """
    first, _, rest = name.partition(" ")
    places = {"function": f"in `{name}`", "file": f"{first} `{rest}`", "log": f"at the log line `{rest}`"}
    return places[kind_of(name)]


def describe_injection(fault: FailpointFault) -> str:
    """Says what happens at the failpoint of a fault.

    >>> describe_injection(KillAtFailpoint(("n1",), "wal.sync", 12_000_000))
    'killed in `wal.sync`, after 12 ms'
    """
    place, hold = describe_place(fault.failpoint), f"{fault.hold_ns / 1e6:g} ms"
    if isinstance(fault, HoldAtFailpoint):
        return f"{fault.effect} {place}, for {hold}"
    start = " while starting" if fault.starting else ""
    if isinstance(fault, ErrorAtFailpoint):
        error, operation = find_error(fault.failpoint), fault.failpoint.removeprefix("before ")
        what = f"`{operation}` fails once with {error}" if error else "a file operation fails once"
        return f"{what}{start}; killed {hold} later" if fault.kills else f"{what}{start}"
    if isinstance(fault, StopAtFailpoint):
        return f"{fault.effect}{start}, with a thread held {place} for {hold}"
    return f"{fault.effect} {place}{start}, after {hold}"


def find_error(failpoint: str) -> str:
    """Returns the name of the error with which an operation fails, or "" if the failpoint names no single kind.

    >>> find_error("before create snap/#.tmp"), find_error("before *")
    ('EMFILE', '')
    """
    return ERRORS.get(failpoint.removeprefix("before ").partition(" ")[0], "")


def _name_package(failpoint: str) -> str:
    """
    >>> _name_package("wal.Log.sync"), _name_package("db::log::sync"), _name_package("before sync wal")
    ('wal', 'db', 'before')
    """
    return re.split(r"[.:_ ]", failpoint, maxsplit=1)[0]


class Catalog:
    """The failpoints that a program has passed, and how often."""

    def __init__(self) -> None:
        self.samples = 0
        self.seen: Counter[str] = Counter()
        """For each failpoint, the number of samples in which a thread has passed it."""
        self.hits: Counter[str] = Counter()
        self._publishers: dict[str, str] = {}

    def add_sample(self, seen: Mapping[str, str]) -> None:
        """Adds the failpoints that threads passed in one short sampling period.

        `seen` maps each failpoint to the publisher of its code, or to "".
        """
        self.samples += 1
        self.add(seen)

    def add(self, seen: Mapping[str, str]) -> None:
        self.seen.update(seen.keys())
        self._publishers |= seen

    def choose_moments(self, draw: Draw, number: int) -> list[str]:
        """Returns the patterns to arm: usually one moment that has been seen, and all rare kinds of moments that have not.

        If all moments were armed, a frequent one would always fire first. Even a single armed moment hides the moments
        that follow it. So early in a run, this often returns only the DESTRUCTIVE ones, which tend to come last.
        """
        names = {kind: fnmatch.filter(self.seen, kind) for kind in MOMENTS}
        new = [kind for kind, weight in MOMENTS.items() if weight > 1 and not names[kind]]
        weights = {name: MOMENTS[kind] / len(own) for kind, own in names.items() for name in own}
        if not (self.samples and weights):
            weights[""] = EXPLORING_WEIGHT
        chosen = min(weights, key=lambda name: _draw_delay(draw, "moment", number, name) / weights[name])
        if chosen:
            return [chosen, *new]
        return [
            kind for kind in DESTRUCTIVE if sum(self.hits[name] for name in names[kind]) < EXPLORING_HITS_MAX
        ]

    def choose_operations(self, draw: Draw, number: int) -> list[str]:
        """Returns the file operations that may fail.

        These are one operation that has been seen, preferably a seldom hit one, and all rare kinds of operation that
        have not been seen.
        """
        known = fnmatch.filter(self.seen, ANY_OPERATION)
        known.sort(key=lambda name: _draw_delay(draw, "error", number, name) * (1 + self.hits[name]))
        kinds = (f"before {verb} *" for verb in ERRORS)
        return [*known[:1], *(k for k in kinds if k not in USUAL_OPERATIONS and not fnmatch.filter(known, k))]

    def choose(
        self, draw: Draw, number: int, usual: Collection[str] = (), preferred: Collection[str] = ()
    ) -> list[str]:
        """Returns all failpoints in the order in which to arm them. The failpoints of one random kind come first.

        A failpoint is more likely to come early if it is in `preferred`, or if it is not in `usual`. In half of the
        cases, rarely seen failpoints are also favored. A failpoint is less likely to come early if it has been hit
        before, or if it is a codec, a function of a large package, or library code. Code counts as a library if its
        publisher is not the most frequent one.
        """
        sizes = Counter(map(_name_package, self.seen))
        shares = {kind: KINDS[kind] * math.log(1 + n) for kind, n in Counter(map(kind_of, self.seen)).items()}
        kinds = sorted(shares)
        kinds.sort(key=lambda kind: _draw_delay(draw, "point-kind", number, kind) / shares[kind])
        prefers_rare = draw("point-rare", number) % 2
        own = {"", *(each for each, _ in Counter(filter(None, self._publishers.values())).most_common(1))}

        def rank(name: str) -> tuple[int, float]:
            weight = (1 if self._publishers[name] in own else LIBRARY_WEIGHT) / (1 + self.hits[name])
            weight *= (1 if name in usual else UNUSUAL_WEIGHT) * (
                PREFERRED_WEIGHT if name in preferred else 1
            )
            weight *= (CODEC_WEIGHT if CODEC.search(name) else 1) / math.sqrt(sizes[_name_package(name)])
            weight /= self.seen[name] ** 2 if prefers_rare else 1
            return kinds.index(kind_of(name)), _draw_delay(draw, "point", number, name) / weight

        return sorted(self.seen, key=rank)
