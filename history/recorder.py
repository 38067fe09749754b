"""The recorder gives each event its index and time, and checks that clients complete what they invoke."""

from collections import Counter
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

from msgspec.structs import force_setattr, replace

from sunder.history.journal import MemoryJournal
from sunder.history.op import NEMESIS, PROBE, Op, Process


class Retired(Exception):
    """A client tried to record an event after the harness had given up on this client. The event is rejected."""


class Recorder:
    """Appends events to the journal in the order of calls.

    Operations of one process may be nested. For example, a client records each request of a larger operation under
    the same process number. Steps of the nemesis may also overlap, if they have different keys.
    A completion without an invocation is a bug and fails an assertion.
    """

    def __init__(self, journal: MemoryJournal | None, now_ns: Callable[[], int]) -> None:
        """Without a journal, events are checked, but not kept."""
        self._journal = journal
        self._now_ns = now_ns
        self._next = 0
        self._latest_ns = 0
        self._catch_up: Callable[[], None] | None = None
        self._open: dict[Process, list[Op]] = {}
        self.counts = {"ok": 0, "fail": 0, "info": 0}
        """The number of client operations that ended with each result. An operation with several requests counts once."""
        self.served = Counter[str]()
        """The number of successful client operations of each name."""
        self.completed = Counter[str]()
        """The same for all outcomes."""
        self.served_ns: dict[str, int] = {}
        """When an operation of each name last succeeded."""
        self.latest_served: dict[str, Op] = {}
        """The invocation of that operation."""
        self.asked_ns: dict[str, int] = {}
        """When the latest completed operation of each name had begun."""
        self._silence_ns = self._heard_ns = 0
        self.answered = ""
        """The node that answered a client most recently."""
        self.serving = set[str]()
        """All nodes that have answered a client."""
        self.phase = ""
        """The current phase of the run."""
        self._retired: set[Process] = set()

    def invoke(self, op: Op) -> Op:
        """Records an invocation and returns it with its index and time. Raises Retired if the process was retired."""
        assert op.type == "invoke", f"the type of an invocation must be invoke, not {op.type!r}: {op}"
        process = op.process
        if process in self._retired:
            raise Retired(f"process {process} was retired and cannot invoke {op.f!r}")
        recorded = self._record(op)
        stack = self._open.get(process)
        if stack is None:
            self._open[process] = [recorded]
        else:
            stack.append(recorded)
        return recorded

    def complete(self, op: Op) -> Op:
        """Records the completion of the process's innermost open operation.

        Raises Retired if the process was retired. `info` may also complete an outer operation. In this case, the
        operations inside it are first completed as `info`.
        """
        process = op.process
        if process in self._retired:
            raise Retired(f"process {process} was retired and cannot complete {op.f!r}")
        assert op.type != "invoke", f"the type of a completion must be ok, fail or info, not invoke: {op}"
        stack = self._open.get(process)
        assert stack, f"process {process} completes {op.f!r} but has no running operation"
        if process == NEMESIS:
            stack.sort(key=lambda each: each.key == op.key)
        if op.type == "info":
            assert any(o.f == op.f for o in stack), (
                f"process {process} completes {op.f!r} but has not invoked it"
            )
            while stack[-1].f != op.f:
                inner = stack.pop()
                self._record(inner.complete_as("info", error=f"still running when {op.f} ended"))
        assert stack[-1].f == op.f, f"process {process} completes {op.f!r} while {stack[-1].f!r} is open"
        recorded = self._record(op)
        self._close(recorded, stack)
        return recorded

    def _close(self, op: Op, stack: list[Op]) -> None:
        """Removes the invocation of this completion from the open operations of its process, and counts the result."""
        asked = stack.pop()
        if stack:
            return
        del self._open[op.process]
        if isinstance(op.process, int):
            self.counts[op.type] += 1
            self.served[op.f] += op.type == "ok"
            self.completed[op.f] += 1
            self.asked_ns[op.f] = asked.time
            if op.type == "ok":
                self._silence_ns = max(self._silence_ns, op.time - self._heard_ns)
                self.served_ns[op.f] = self._heard_ns = op.time
                self.latest_served[op.f] = asked
                self.answered = op.node or self.answered
                self.serving.add(self.answered)

    @contextmanager
    def merging(self, catch_up: Callable[[], None]) -> Generator[None]:
        """Calls `catch_up` before each event. It must pass all events that other processes have sent so far to `merge`."""
        self._catch_up = catch_up
        try:
            yield
        finally:
            self._catch_up = None

    def catch_up(self) -> None:
        """Records the events that clients in other processes have sent so far."""
        if self._catch_up is not None:
            self._catch_up()

    def merge(self, events: Sequence[Op]) -> int:
        """Records events of clients in other processes, and sets their indexes. Returns how many operations have begun.

        The events have their times already. An event that is older than the one before it gets the time of that one.
        An invocation then still precedes its call, because both events were sent before the call began.
        """
        begun, latest_ns, stacks = 0, self._latest_ns, self._open
        for index, op in enumerate(events, self._next):
            force_setattr(op, "index", index)
            if op.time < latest_ns:
                force_setattr(op, "time", latest_ns)
            latest_ns = op.time
            if op.type != "invoke":
                self._close(op, stacks[op.process])
            elif op.process in stacks:
                stacks[op.process].append(op)
            else:
                stacks[op.process] = [op]
                begun += 1
        if self._journal is not None:
            self._journal.extend(events)
        self._next += len(events)
        self._latest_ns = latest_ns
        return begun

    def event(self, op: Op) -> Op:
        """Records an event that is not part of an operation, such as the start of a phase."""
        assert op.type == "info", f"the type of this event must be info, not {op.type!r}: {op}"
        assert all(o.f != op.f for o in self._open.get(op.process, ())), (
            f"{op.f!r} is still running, and this event would complete it: {op}"
        )
        return self._record(op)

    def observe(
        self, f: str, value: Any, key: str | None = None, node: str | None = None, **meta: Any
    ) -> None:
        """Records what the harness has found out about the system."""
        asked = self.invoke(Op(PROBE, "invoke", f, key, node=node))
        self.complete(asked.complete_as("ok", value, **meta))

    def begin(self, phase: str) -> None:
        """Records that a phase of the run begins."""
        self.phase = phase
        self.event(Op(NEMESIS, "info", "phase", None, phase))

    def take_silence_ns(self) -> int:
        """Returns the longest wait for a client's success since the last call. A wait that goes on does not count."""
        silence_ns, self._silence_ns, self._heard_ns = self._silence_ns, 0, self._now_ns()
        return silence_ns

    def depth(self, process: Process) -> int:
        """The number of open operations of the process."""
        return len(self._open.get(process, ()))

    def has_open_parts(self, op: Op) -> bool:
        """Whether an operation that began inside this open one has not completed."""
        stack = self._open[op.process]
        if op.process == NEMESIS:
            stack = [each for each in stack if each.key == op.key]
        return stack[-1] is not op

    def list_open(self, process: Process) -> list[Op]:
        """Returns the open operations of the process. The innermost one comes last."""
        return [*self._open.get(process, ())]

    def list_running(self) -> list[Op]:
        """Returns the open operations of all clients, without their parts."""
        return [stack[0] for process, stack in self._open.items() if isinstance(process, int)]

    def retire(self, process: Process) -> None:
        """Rejects all further events of this client process."""
        assert process not in (NEMESIS, PROBE), f"{process} cannot retire"
        self._open.pop(process, None)
        self._retired.add(process)

    def is_retired(self, process: Process) -> bool:
        return process in self._retired

    def _record(self, op: Op) -> Op:
        now = self._now_ns()
        if self._catch_up is not None:
            # Read the clock first. Then no call whose invocation comes later has begun before this time.
            self._catch_up()
            now = self._latest_ns = max(now, self._latest_ns)
        index = self._next
        recorded = replace(op, time=now, index=index)
        if self._journal is not None:
            self._journal.append(recorded)
        self._next = index + 1
        return recorded
