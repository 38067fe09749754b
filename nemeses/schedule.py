"""A schedule lists every operation and fault of a run with its time, so that the run can be repeated, edited and shrunk."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from sunder.history import limits, plural, versions
from sunder.history.concerns import CONCERN
from sunder.history.generator import (
    NEMESIS_THREAD,
    NEVER,
    PENDING,
    Ask,
    Context,
    Generator,
    Pending,
    Step,
    bit,
)
from sunder.history.history import History, Malformed, Operation
from sunder.history.journal import UNDECODABLE, describe_decoding_error
from sunder.history.op import NEMESIS, SHORT_VALUES
from sunder.nemeses.failpoint import ANY_MOMENT, WAIT_NS_MAX, AtFailpoint, CrashAtFailpoint, ErrorAtFailpoint
from sunder.nemeses.fault import Action, Disruption, Heal, Restart, Settle, tag_of, takes_nodes, undo
from sunder.nemeses.migrations import migrate_schedule
from sunder.nemeses.pins import Pins
from sunder.nemeses.target import LEADER, LINKS, nodes_in, resolve_targets

FORMAT = "sunder-schedule"
_BYTES_MAX = 1 << 30

LEFT_STARTING = "left_starting"
"""The field of a completed fault's `meta` that says whether restarted nodes were still starting."""

LOOKAHEAD, LEADER_QUESTION = "lookahead", "leader-question"
"""The names under which a history records the data for an exact replay: a field in each step's `meta`, and an observation."""

VALUE_LIMIT = "value-limit"
"""The kind of observation with the limit for large values."""

Moment = Annotated[int, msgspec.Meta(ge=0)]


class TimedOp(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A client operation with its start time."""

    time: Moment
    """Nanoseconds since the run began."""
    thread: int
    """The client thread that runs the operation: 0 to `concurrency` - 1."""
    f: str
    key: str | int | float | bool | None = None
    value: Any = None
    meta: dict[str, Any] = {}
    order: int = 0
    """Identifies the event within the schedule, and decides which of two events with the same time comes first."""
    after: tuple[int, ...] = ()
    """The events that must complete before this event starts, identified by their `order`. If they complete late, this
    event also starts late.
    """


SERIES_MAX = 1_000
"""An upper limit for the number of faults in one injection. The faults of injection i are numbered from `SERIES_MAX * i`."""


class Lookahead(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The values that a step derives from the other steps of its plan.

    A step that carries them behaves the same in any schedule, even if shrinking removes the other steps.
    """

    gap_ns: int = 0
    """The planned time until the next step."""
    delay_ns: Moment = 0
    """How long a heal waits, because its fault was injected late."""
    is_brief: bool = False
    """Whether the step is a pause that ends by itself after `gap_ns`."""
    patience_ns: int = NEVER
    """How long the step waits for nodes that are starting or joining."""
    has_more: bool = False
    """For the end of a round: whether another one follows."""


class TimedFault(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A fault to inject. `time`, `order` and `after` have the same meaning as for operations.

    In a series of faults, such as a crash loop, `time` counts from the beginning of the series.
    """

    time: Moment
    fault: Action
    order: int = 0
    after: tuple[int, ...] = ()
    aim: str = ""
    """The target of the fault in the original run, such as `leader`. See `aimed_at_leader`."""
    left_starting: bool = False
    """Whether restarted nodes were still starting after this fault. A replay does not wait for them either."""
    overlaps: bool = False
    """Whether this step began before the effect of an earlier step was verified.

    A replay does not wait for that check either.
    """
    awaits_write_ns: int = 0
    """In a dense plan, how long this step waits for an acknowledged write. It is injected right after that write."""
    awaits_messages: int = 0
    """In a dense plan, the step waits until the available nodes have sent each other this many messages."""
    leader: str = ""
    lookahead: Lookahead | None = None
    """The leader and the lookahead in the original run, if its world repeats exactly."""


class Schedule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The operations and faults of a run, and the settings needed to repeat it.

    The schedule ends when all faults are healed. It does not list the recovery and the final reads, because `config`
    determines them.
    """

    format: Literal["sunder-schedule"] = FORMAT
    version: int = versions.SCHEDULE.version
    name: str = "run"
    world: str = "sim"
    system: str = "dynamo"
    workload: str = ""
    seed: int = 0
    nodes: tuple[str, ...] = ()
    concurrency: int = 1
    config: dict[str, Any] = {}
    ops: tuple[TimedOp, ...] = ()
    faults: tuple[TimedFault, ...] = ()
    end: int = 0
    """The earliest time (in nanoseconds) at which all faults are healed. If the last event is later, the faults are
    healed after this event."""
    keys: tuple[str, ...] = ()
    """Keys for the final reads. If there are none, all keys of the workload are read."""
    leader_questions: tuple[Moment, ...] = ()
    """The times at which sunder asked the nodes for their leader, in addition to its regular polls."""
    skipped_ticks: Annotated[int, msgspec.Meta(ge=0, le=2**40)] = 0
    roles: dict[str, str] = {}
    """Set if the schedule is the last part of a longer run in lockstep.

    `skipped_ticks` is the length of the part that was cut off. `roles` maps each node to the name that it had in the
    longer run. With these, the nodes draw the same random numbers as in that run.
    """
    fails_fast: bool = False
    """Whether a run stops at `end` if it has failed by then, as with `--fail-fast`."""
    pins: Pins | None = None
    value_bytes_max: Annotated[int, msgspec.Meta(ge=0, le=2**24)] | None = None
    """The limit for large values in the original run. It decides which text stands for each number."""
    trial_problem: str = ""
    """The reason why the original run could not use larger values."""
    trial_saw_damage: bool = False
    """Whether the reason in `trial_problem` is that a large value came back damaged."""

    @property
    def events(self) -> tuple[TimedOp | TimedFault, ...]:
        return (*self.ops, *self.faults)

    @property
    def length_ns(self) -> int:
        return max((self.end, *(event.time for event in self.events)))

    def threads(self) -> dict[int, list[TimedOp | TimedFault]]:
        """The events of each thread in order. Faults belong to NEMESIS_THREAD."""
        threads: dict[int, list[TimedOp | TimedFault]] = {
            thread: [] for thread in range(NEMESIS_THREAD, self.concurrency)
        }
        for event in sorted(self.events, key=lambda event: (event.time, event.order)):
            threads[event.thread if isinstance(event, TimedOp) else NEMESIS_THREAD].append(event)
        return threads

    @classmethod
    def from_history(cls, history: History) -> Schedule:
        """Recovers the schedule of a finished run. Requests that were part of a larger operation are left out.

        Raises Malformed if a fault is unknown, or if the header's `config` does not contain the number of clients.
        """
        header = history.header
        concurrency = header.config.get("concurrency")
        if not isinstance(concurrency, int) or isinstance(concurrency, bool) or concurrency < 1:
            raise Malformed("the history's header does not say how many clients there were")
        healed = history.phases.get("heal", NEVER)
        found = [(o.invoke, o) for o in select_scheduled_operations(history)]
        ops = (
            TimedOp(op.time, o.process % concurrency, op.f, op.key, op.value, op.meta, op.index)
            for op, o in found
            if isinstance(o.process, int)
        )
        try:
            faults = [
                TimedFault(
                    op.time,
                    _pin_failpoint(o, msgspec.convert(op.value, Action)),
                    op.index,
                    aim=str(op.meta.get("aim", "")),
                    left_starting=o.complete is not None and bool(o.complete.meta.get(LEFT_STARTING)),
                    overlaps=op.key is not None,
                    leader=str(op.meta.get(LEADER, "")),
                    lookahead=msgspec.convert(op.meta.get(LOOKAHEAD), Lookahead | None),
                )
                for op, o in found
                if o.process == NEMESIS
            ]
        except msgspec.ValidationError as problem:
            raise Malformed(f"the history contains a fault that cannot be repeated ({problem})") from None
        is_exact = header.simulated or any(each.lookahead for each in faults)
        last_ns = history.last_ns if history.is_stopped else 0  # the faults of a stopped run last until then
        return cls(
            name=header.name,
            world=header.world,
            system=header.system,
            workload=header.workload,
            seed=header.seed,
            nodes=header.nodes,
            concurrency=concurrency,
            config=header.config,
            ops=tuple(ops),
            faults=tuple(faults),
            end=history.event(healed).time if healed != NEVER else last_ns,
            leader_questions=tuple(o.invoke.time for o in history.select_observations(LEADER_QUESTION)),
            fails_fast=is_exact and history.is_stopped,
            value_bytes_max=read_value_limit(history),
            trial_problem=next((str(op.value) for op in history.select_observations(SHORT_VALUES)), ""),
            trial_saw_damage=bool(describe_damaged_value(history)),
        )


def describe_damaged_value(history: History) -> str:
    """Says how a large value that was acknowledged before the run has come back damaged. Returns "" if none has."""
    concerns = (op.value for op in history.select_observations(CONCERN))
    return next((each["text"] for each in concerns if each["kind"] == "intact"), "")


def read_value_limit(history: History) -> int | None:
    """Returns the last limit for large values that a history has recorded."""
    return next((op.value for op in reversed(history.select_observations(VALUE_LIMIT))), None)


class _Reached(msgspec.Struct):
    """The part of the evidence of a fault at a failpoint that a replay needs."""

    failpoint: str = ""
    armed: str = ""
    reached: str = ""
    delay_ns: Moment | None = None


class _FailpointEvidence(msgspec.Struct):
    after: _Reached


def _pin_failpoint(o: Operation, fault: Action) -> Action:
    """Rewrites a failpoint fault for a replay: names the failpoint that it hit, and allows enough time to reach it.

    If the fault reached no failpoint, it gets the first one that was armed, so that a replay does not choose a new one.
    In an exact schedule, the failpoint is armed at the original time, and a fault that missed becomes a wait of the
    same length. Other faults are returned unchanged.
    """
    if not isinstance(fault, AtFailpoint) or o.complete is None or o.type != "ok":
        return fault
    # `skip` counts the matches of the original pattern, so keep it.
    if isinstance(fault, ErrorAtFailpoint) and fault.skip:
        return fault
    seen = msgspec.convert(o.complete.value, _FailpointEvidence).after
    if LOOKAHEAD in o.invoke.meta and seen.delay_ns is not None:
        is_missed = not (seen.reached or (isinstance(fault, CrashAtFailpoint) and fault.starting))
        return msgspec.structs.replace(
            fault,
            failpoint=seen.reached or seen.armed or fault.failpoint or ANY_MOMENT,  # it must not learn again
            delay_ns=seen.delay_ns,
            wait_ns=0 if is_missed and seen.delay_ns else fault.wait_ns,
        )
    # The original fault first spent time learning the failpoints, but a replay begins to wait at once. So add that time
    # to the wait.
    if seen.failpoint and not fault.failpoint:
        wait_ns = min(fault.wait_ns + o.complete.time - o.invoke.time, WAIT_NS_MAX)
        fault = msgspec.structs.replace(fault, wait_ns=wait_ns)
    return msgspec.structs.replace(fault, failpoint=seen.failpoint or seen.armed or fault.failpoint)


def select_scheduled_operations(history: History) -> Iterator[Operation]:
    """Yields the operations that belong to a run's schedule. These are the operations that clients and the
    nemesis began before the final healing of all faults. Parts of larger operations are left out."""
    healed = history.phases.get("heal", NEVER)
    for o in history.operations:
        planned = isinstance(o.process, int) and not o.invoke.meta.get("final")
        if o.index < healed and o.parent is None and (planned or o.process == NEMESIS):
            yield o


def split_round(planned: Sequence[TimedFault]) -> tuple[Sequence[TimedFault], TimedFault | None]:
    """Returns the faults and heals of the first round, and the step that ends it. A last round needs no such step."""
    end = next((at for at, each in enumerate(planned) if isinstance(each.fault, Settle)), None)
    return planned[:end], None if end is None else planned[end]


def reseeded(schedule: Schedule, step: int) -> Schedule:
    """Returns the schedule with a later seed. In simulated time, its messages then have other delays.

    A schedule with pins keeps its seed for the pinned choices.
    """
    if pins := schedule.pins:
        return msgspec.structs.replace(
            schedule, pins=msgspec.structs.replace(pins, attempt=(pins.attempt + step) % 2**62)
        )
    return msgspec.structs.replace(schedule, seed=(schedule.seed + step) % 2**63)


def aimed_at_leader(schedule: Schedule) -> Schedule:
    """Aims each fault that hit the leader in the original run at the leader again.

    Real nodes may elect a different leader in each run, so the original node may not be the leader.
    """
    heals: dict[Heal, list[Heal]] = {}
    faults: list[TimedFault] = []
    for each in schedule.faults:
        fault = each.fault
        if each.aim == LEADER and isinstance(fault, Disruption) and len(hit := _center(fault)) == 1:
            aimed = resolve_targets(fault, dict.fromkeys(hit, (LEADER,)))
            heals.setdefault(undo(fault), []).append(undo(aimed))
            fault = aimed
        elif isinstance(fault, Heal) and (waiting := heals.get(fault)):
            fault = waiting.pop(0)
        faults.append(msgspec.structs.replace(each, fault=fault))
    return msgspec.structs.replace(schedule, faults=tuple(faults))


def _center(fault: Action) -> set[str]:
    """Returns the nodes that a fault hits. If it cuts or slows links, these are the nodes that all links have in common."""
    links = [link for name in LINKS for link in getattr(fault, name, ())]
    return set[str].intersection(*map(set, links)) if links else {*nodes_in(fault)}


def encode_schedule(schedule: Schedule) -> bytes:
    """Encodes a schedule as indented JSON."""
    return msgspec.json.format(msgspec.json.encode(schedule), indent=1) + b"\n"


def load_schedule(source: str | Path | bytes) -> Schedule:
    """Reads a schedule from a file, or from a file's content. Raises Malformed if it is not a valid schedule."""
    name = "the given bytes" if isinstance(source, bytes) else limits.printable(str(source))
    try:
        return _decode_schedule(
            limits.decode_text(source if isinstance(source, bytes) else _content(Path(source)))
        )
    except Malformed as problem:
        raise Malformed(f"{name}: {problem}") from None


def _content(path: Path) -> bytes:
    try:
        with limits.regular(path) as file:
            if os.fstat(file.fileno()).st_size > _BYTES_MAX:
                raise Malformed(
                    "the file is too large for a schedule; use the output of `sunder replay --dry-run`"
                )
            return file.read()
    except (OSError, ValueError) as problem:
        raise limits.unreadable(problem) from None


def _decode_schedule(content: str) -> Schedule:
    if FORMAT not in content:
        raise Malformed(
            f"this is not a schedule (no format {FORMAT!r}); use the output of `sunder replay --dry-run`"
        )
    try:
        versions.SCHEDULE.check(msgspec.json.decode(content, type=versions.Stamp).version, Malformed)
        schedule = msgspec.json.decode(migrate_schedule(content), type=Schedule)
    except UNDECODABLE as problem:
        raise Malformed(
            f"this is not a schedule ({describe_decoding_error(problem)}); use the output of `sunder replay --dry-run`"
        ) from None
    if wrong := _mistake(schedule):
        raise Malformed(wrong)
    return schedule


def _mistake(schedule: Schedule) -> str:
    """Describes the first contradiction in a schedule. Returns "" if there is none."""
    if not 1 <= schedule.concurrency <= limits.CLIENTS_MAX:
        return f"concurrency is {schedule.concurrency}; choose 1 to {limits.CLIENTS_MAX} clients"
    latest_ns = schedule.length_ns
    if latest_ns > limits.RUN_SECONDS_MAX * 1e9:
        return f"the schedule takes {latest_ns / 1e9:g} s; at most {limits.RUN_SECONDS_MAX:g} s are possible"
    for i, op in enumerate(schedule.ops):
        if not 0 <= op.thread < schedule.concurrency:
            return (
                f"operation {i} is for thread {op.thread}, but the schedule has {plural.count(schedule.concurrency, 'thread')}, "
                "numbered from 0; correct the thread or raise the concurrency"
            )
    latest: dict[int, tuple[int, int]] = {}
    for event in schedule.events:
        latest[event.order] = max(latest.get(event.order, (0, 0)), (event.time, event.order))
    for event in schedule.events:
        for other in event.after:
            if other in latest and latest[other] >= (event.time, event.order):
                return (
                    f"event {event.order} waits for event {other}, which is not scheduled before it; "
                    "correct its 'after'"
                )
    return ""


class _Event(msgspec.Struct, frozen=True, gc=False):
    time: int
    order: int
    ask: Ask
    after: tuple[tuple[int, int], ...] = ()
    """The events that must complete before this one, each as (queue, position)."""
    is_restart: bool = False
    takes_nodes: bool = False
    """Whether the event is a fault that stops or disturbs nodes."""


class _Script(msgspec.Struct, frozen=True):
    queues: tuple[tuple[_Event, ...], ...]
    """The events of each thread in order. The first queue belongs to the nemesis."""
    heads: tuple[int, ...]
    """For each queue, the number of events that have started."""
    end: int
    ordered: bool
    """Whether the schedule has events that must wait for other events (`after`). In this case, a late event delays
    all later events."""
    unhurried: bool = False
    """Whether the schedule's time stands still while nodes restart, if more nodes are taken away next."""
    lateness_max: int = NEVER
    """If an event starts more than this many nanoseconds late, all later events are delayed by the excess."""
    lag: int = 0
    """How far the run is behind the schedule, in nanoseconds."""
    restarting_since: int = -1
    """The time at which the current restart began. -1 if no node restarts, or if `unhurried` is False."""

    def op(self, ctx: Context) -> Step | None:
        if self.restarting_since >= 0 and not ctx.busy & bit(NEMESIS_THREAD):
            # Other faults are injected on time, because they may also hit a node that is still starting.
            late = any(event.takes_nodes for event in self.queues[0][self.heads[0] :][:1])
            lag = self.lag + (ctx.time - self.restarting_since if late else 0)
            return msgspec.structs.replace(self, lag=lag, restarting_since=-1).op(ctx)
        now, busy = ctx.time - self.lag, ctx.busy
        until, left, steady, best, chosen = NEVER, False, True, (NEVER, NEVER), -1
        for i, (queue, head) in enumerate(zip(self.queues, self.heads, strict=True)):
            if head == len(queue):
                continue
            left = True
            event = queue[head]
            # Bit i of `busy` shows whether thread i is busy.
            if busy >> i & 1 or (event.after and not self._may_start(event, busy)):
                steady = False
            elif event.time > now:
                until = min(until, event.time)
            elif (event.time, event.order) < best:
                best, chosen = (event.time, event.order), i
        if chosen >= 0:
            head = self.heads[chosen]
            heads = (*self.heads[:chosen], head + 1, *self.heads[chosen + 1 :])
            lag = max(self.lag, ctx.time - best[0] - (0 if self.ordered else self.lateness_max))
            event = self.queues[chosen][head]
            since = ctx.time if self.unhurried and event.is_restart else self.restarting_since
            return event.ask, msgspec.structs.replace(self, heads=heads, lag=lag, restarting_since=since)
        if left:
            return (Pending(until + self.lag, steady) if until < NEVER else PENDING), self
        return (Pending(self.end + self.lag, True), self) if now < self.end else None

    def _may_start(self, event: _Event, busy: int) -> bool:
        return all(
            self.heads[queue] > position + 1 or (self.heads[queue] == position + 1 and not busy >> queue & 1)
            for queue, position in event.after
        )


def follow_schedule(
    schedule: Schedule, *, lag_ns: int = 0, unhurried: bool = False, lateness_max_ns: int = NEVER
) -> Generator:
    """Runs each operation of a schedule `lag_ns` after its time, on its thread.

    If the thread is still busy, the operation starts late. Normally, this delays only the later operations of the
    same thread. But if the schedule has events that must wait for other events (`after`), a late event delays all
    later events.

    If `unhurried`, and the next fault after a restart takes nodes away too, the restart delays all later events by the
    time that it takes. So a database that starts slowly also gets the planned time between two such faults.

    If an event starts more than `lateness_max_ns` late, the excess delays all later events, and the end.
    """
    queues = [queue for _, queue in sorted(schedule.threads().items())]
    positions = {event.order: (q, i) for q, queue in enumerate(queues) for i, event in enumerate(queue)}

    def prepare_event(event: TimedOp | TimedFault) -> _Event:
        # Shrinking may have removed an event that this one waited for.
        after = tuple(positions[order] for order in event.after if order in positions)
        if isinstance(event, TimedOp):
            ask = Ask(event.f, event.key, event.value, event.meta, event.thread)
            return _Event(event.time, event.order, ask, after)
        fault, meta = event.fault, {"aim": event.aim} if event.aim else {}
        ask = Ask(tag_of(fault), value=fault, meta=meta, thread=NEMESIS_THREAD)
        return _Event(event.time, event.order, ask, after, isinstance(fault, Restart), takes_nodes(fault))

    return _Script(
        tuple(tuple(prepare_event(event) for event in queue) for queue in queues),
        (0,) * len(queues),
        schedule.end,
        any(event.after for event in schedule.events),
        unhurried,
        lateness_max_ns,
        lag_ns,
    )
