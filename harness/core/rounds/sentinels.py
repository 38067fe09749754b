"""Sentinels: keys that are written once, shortly before a crash, and never changed again. The final reads ask for them.

Without them, clients could overwrite every value that a restart has lost before anything reads it. A sentinel is an
ordinary write of the workload under a new key. So the workload's checkers judge it, and it is replayed and shrunk like
any other operation.
"""

from msgspec.structs import replace

from sunder.harness.core.keys.keys import Keys, can_retire
from sunder.harness.core.keys.new_keys import has_new_keys
from sunder.harness.core.keys.reads import ask_for
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.session import Session
from sunder.history.generator import SECOND, Ask, Context, Generator, Step
from sunder.history.own_keys import FIRST_SENTINEL
from sunder.nemeses.fault import Action, find_harm
from sunder.nemeses.harm import Harm
from sunder.nemeses.target import nodes_in
from sunder.workloads.keys import find_written_key

ACKNOWLEDGED, ATTEMPTS_MAX = 2, 8
"""Before each crash, clients write sentinels until ACKNOWLEDGED of them are acknowledged, or ATTEMPTS_MAX were tried."""

LEAD_OPERATIONS = 20
"""The sentinels begin about this many operations before the crash is due."""


class Sentinels:
    """A generator that wraps another one, and redirects a few of its writes to new keys."""

    @classmethod
    def around(cls, operations: Generator, session: Session, nemesis: Nemesis, keys: Keys) -> Generator:
        """Returns the operations with sentinels among them, if this run needs any."""
        if session.header.simulated and session.header.has_quorums:
            return operations  # the simulator shows the replicas themselves
        has_crashes = any(Harm.DOWN in find_harm(step.fault) for step in nemesis.plan.steps)
        return cls(operations, session, nemesis, keys) if has_crashes else operations

    def __init__(self, operations: Generator, session: Session, nemesis: Nemesis, keys: Keys) -> None:
        self._operations, self._session, self._nemesis = operations, session, nemesis
        self._parts = {
            f: part for part in session.parts() if _overwrites(part) for f in part.workload.operations
        }
        """The session of each operation's workload."""
        self._keys = {
            key for part in self._parts.values() for key in part.workload.keys(session.test.workload_options)
        }
        self._count = 0
        self._crash: int | None = None
        """The position in the plan of the crash for which sentinels are being written.

        While it is None, the run writes its first sentinels, which serve for any crash.
        """
        self._tried, self._acknowledged = set[str](), set[str]()
        self._has_new_keys = has_new_keys(session, keys)
        self._reads_first = not self._has_new_keys or session.cluster.client.load is None
        """Whether writes are replaced by reads after all nodes were dead (`_read_first`).

        This is off if the client has its own `load` and sentinels are possible: that load may choose too few reads, and
        extra reads must not hide that.
        """

    def op(self, ctx: Context) -> Step | None:
        if (step := self._operations.op(ctx)) is None:
            return None
        ask, self._operations = step
        if isinstance(ask, Ask) and ask.f in self._parts and ask.key in self._keys:
            ask = self._read_first(ask) or (self._move(ask) if self._has_new_keys else ask)
        return ask, self

    def _move(self, ask: Ask) -> Ask:
        if (crash := self._find_crash()) not in (None, self._crash):
            self._crash, self._tried, self._acknowledged = crash, set[str](), set[str]()
        self._acknowledged |= self._tried.intersection(
            op.key for op in self._session.recorder.latest_served.values()
        )
        if (
            self._has_enough()
            or crash != self._crash
            or not find_written_key(ask, self._parts[ask.f].workload.final_f)
        ):
            return ask
        self._tried.add(key := f"k{FIRST_SENTINEL + self._count}")
        self._count += 1
        return replace(ask, key=key)

    def _has_enough(self) -> bool:
        return len(self._acknowledged) >= ACKNOWLEDGED or len(self._tried) >= ATTEMPTS_MAX

    def _find_crash(self) -> int | None:
        """Returns the position in the plan of a step that is about to put data at risk, or None.

        Open steps count too, because a crash at a failpoint has already begun while it waits for the failpoint.
        """
        nemesis, lead_ns = self._nemesis, LEAD_OPERATIONS * SECOND / self._session.test.rate
        plan = nemesis.plan
        for position in (*(each.position for each in nemesis.lanes.open.values()), plan.position):
            for step in plan.steps[position : position + 1]:
                if step.time <= plan.now_ns + lead_ns and self._is_risky(step.fault):
                    return position
        return None

    def _is_risky(self, fault: Action) -> bool:
        """Whether a fault leaves at least half of the nodes dead or away, so that the others may not have all the data."""
        gone = {*nodes_in(fault), *self._nemesis.effects.list_away()}
        return Harm.DOWN in find_harm(fault) and 2 * len(gone) >= len(self._session.world.nodes)

    def _read_first(self, ask: Ask) -> Ask | None:
        """Returns a read to send in place of this operation, or None.

        After all nodes were dead at once, clients only read until one read has succeeded. So even the last writes
        before the crash are read before they can be overwritten.
        """
        part = self._parts[ask.f]
        read = part.recorder.latest_served.get(part.workload.final_f)
        if not self._reads_first or self._nemesis.effects.all_dead_ns <= (read.time if read else 0):
            return None
        return replace(ask_for(part, ask.key), thread=ask.thread)


def _overwrites(part: Session) -> bool:
    """Whether a write of this workload can hide the loss of an earlier one."""
    workload = part.workload
    return can_retire(workload) and (
        "put" in workload.operations or bool(part.header.guarantees.get("siblings"))
    )
