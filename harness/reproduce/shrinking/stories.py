"""Guesses that a failure is the story of its keys: their operations, and the faults of a few rounds.

Without a leader, a round ends with all replicas equal, so other keys and other rounds rarely matter. A story *tells* some
rounds: it keeps their faults and their timing. Of the other rounds, it keeps only operations on its keys, which give these
their values and the clients their contexts. It begins at the start of the run.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import product

from msgspec.structs import replace

from sunder.harness.reproduce.shrinking import edits
from sunder.harness.reproduce.shrinking.witness import Witness
from sunder.history.history import NEVER
from sunder.machine.draws import MOMENT_BITS, moment
from sunder.nemeses import pacing
from sunder.nemeses.fault import STARTS, Heal, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.nemeses.target import nodes_in
from sunder.timeline.operations import READS

EVENTS_MAX = 200
"""A story with more events is no better guess than the removal of events."""

SINGLE_ROUNDS_MAX, STARTS_MAX = 3, 3
"""How many rounds are told alone, and with how many start times. The start decides the phase of the nodes' timers."""

Rounds = tuple[int, ...]
"""The numbers of the rounds that a story tells, in order. They count from 0, and each round ends with its `Settle`."""


def list_stories(schedule: Schedule, witness: Witness, pause_ns: int) -> Iterator[Schedule]:
    """Yields stories, the most promising first. `pause_ns` is the longest pause outside their rounds."""
    if not (witness.end_ns and any(isinstance(each.fault, Settle) for each in schedule.faults)):
        return
    run = _Run(schedule, witness)
    stories: list[tuple[Rounds, Schedule, int]] = []
    idle: list[tuple[Rounds, Schedule, int]] = []
    for told in run.choose_rounds():
        if own := run.list_own(told):
            outline, whole = run.keep(told, run.select_essential(told, own)), run.keep(told, own)
            stories += (told, run.remove_last_heals(outline), pause_ns), (told, whole, pause_ns)
            idle.append((told, whole, NEVER))  # a key may need its long pauses, until its tombstone is gone
        if len(told) == 1:  # other keys may have to fill a log, or share a counter with the key
            others = [o for o in schedule.ops if run.find_round(o) in told]
            stories.append((told, run.keep(told, [*own, *others]), pause_ns))
    short = [each for each in (*stories, *idle) if 0 < len(each[1].events) <= EVENTS_MAX]
    for start, (told, story, pause_ns_max) in product(range(STARTS_MAX), short):
        yield run.close_up(story, told, pause_ns_max, lead_ns=start * pause_ns // STARTS_MAX)


class _Run:
    """A failed run in rounds, from which stories are cut."""

    def __init__(self, schedule: Schedule, witness: Witness) -> None:
        self._schedule, self._events, anomaly = schedule, edits.in_order(schedule), witness.anomaly
        self._ends = sorted((f.time, f.order) for f in schedule.faults if isinstance(f.fault, Settle))
        self._named = [each for each in self._events if each.order in anomaly.witness]
        keys = {
            anomaly.key,
            witness.lagging_key,
            *(each.key for each in self._named if isinstance(each, TimedOp)),
        }
        self._keys = keys & {o.key for o in schedule.ops} - {None}
        # The witness may end with an event that no schedule lists, such as a crash or the reads after a round.
        earlier = [each for each in self._events if each.time <= witness.end_ns]
        self._last_round = self.find_round(earlier[-1]) if earlier else 0
        self._look_ns = witness.end_ns if witness.has_look else -1
        """The heals and checks up to this time must stay, because a look of the witness has followed them."""

    def find_round(self, event: pacing.Event) -> int:
        return bisect_left(self._ends, (event.time, event.order))

    def choose_rounds(self) -> list[Rounds]:
        """Returns what to tell: single rounds, those of the witness, those of its keys, and also all since it began."""
        last, named = self._last_round, [*map(self.find_round, self._named)]
        used = sorted({*map(self.find_round, self.list_own((last,)))})
        since = range(min(named, default=last), last + 1)
        singles = dict.fromkeys((each,) for each in (*named[::-1], *used[::-1], last) if each in since)
        first, *others = [*singles][:SINGLE_ROUNDS_MAX] or [(last,)]
        found = first, (*sorted({*named}),), *others, (*used,), (*sorted({*used, *since}),)
        return [each for each in dict.fromkeys(found) if each]

    def list_own(self, told: Rounds) -> list[TimedOp]:
        """Returns the operations on the witness's keys, up to the end of these rounds or of the witness's last operation."""
        last = max((*told, *map(self.find_round, self._named)))
        ops = (each for each in self._events if isinstance(each, TimedOp))
        return [o for o in ops if o.key in self._keys and self.find_round(o) <= last]

    def select_essential(self, told: Rounds, own: Sequence[TimedOp]) -> list[TimedOp]:
        """Returns the witness and the writes of the told rounds, with the values and the reads of their contexts."""
        kept, values, clients = list[TimedOp](), list[object](), set[tuple[int, object]]()
        for op in reversed(own):
            is_read, client = op.f in READS, (op.thread, op.key)
            is_told = op in self._named or (self.find_round(op) in told and not is_read)
            if is_told or (client in clients if is_read else op.value in values):
                kept.append(op)
            if is_read:
                clients.discard(client)
            elif is_told and (context := op.meta.get("context")):
                values += context
                clients.add(client)
        return kept

    def keep(self, told: Rounds, ops: Sequence[TimedOp]) -> Schedule:
        """Returns these operations with the faults of the told rounds, at their old times."""
        whole, orders = self._schedule, {o.order for o in ops}
        orders |= {*self._list_reconnections(told, orders)}
        last = max((*told, *map(self.find_round, ops)))
        story = replace(
            whole,
            ops=tuple(o for o in whole.ops if o.order in orders),
            faults=tuple(f for f in whole.faults if self.find_round(f) in told),
            end=self._ends[last][0] if last < len(self._ends) else whole.end,
            keys=(*sorted(each for each in self._keys if isinstance(each, str)),),
        )
        story = pacing.reconnect_events(story, whole)
        return story if story.length_ns <= self._look_ns else edits.remove_last_settle(story)

    def _list_reconnections(self, told: Rounds, orders: set[int]) -> Iterator[int]:
        """Yields the request with which a client has noticed that its node had restarted.

        Without it, the client's next operation would fail on the old connection.
        """
        nodes, connected, broken = self._schedule.nodes, set[int](), set[int]()
        noticed: dict[int, int] = {}
        for event in self._events:
            if isinstance(event, TimedFault):
                if isinstance(event.fault, STARTS) and self.find_round(event) in told:
                    broken |= {t for t in connected if nodes[t % len(nodes)] in nodes_in(event.fault)}
                continue
            if event.thread in broken:
                broken.remove(event.thread)
                noticed[event.thread] = event.order
            if event.order in orders:
                connected.add(event.thread)
                yield noticed.pop(event.thread, event.order)

    def close_up(self, story: Schedule, told: Rounds, pause_ns_max: int, lead_ns: int) -> Schedule:
        """Moves the first event to `lead_ns`, and shortens the pauses outside the told rounds.

        Events move by whole ticks, so that the last round keeps its random numbers in lockstep.
        """
        skipped, ticks, before = dict[int, int](), 0, None
        for event in edits.in_order(story):
            if before is None:
                ticks = moment(max(0, event.time - lead_ns))
            elif not ((number := self.find_round(event)) in told and self.find_round(before) == number):
                ticks += moment(max(0, event.time - before.time - pause_ns_max))
            skipped[event.order], before = ticks, event
        moved = pacing.change_events(story, lambda e: {"time": e.time - (skipped[e.order] << MOMENT_BITS)})
        end_ns = max(0, story.end - (ticks << MOMENT_BITS))
        return replace(moved, end=end_ns, leader_questions=(), skipped_ticks=story.skipped_ticks + ticks)

    def remove_last_heals(self, story: Schedule) -> Schedule:
        """The end of a run heals everything anyway. A restart stays, because sunder looks at the node right after it."""
        match edits.in_order(story)[-1:]:
            case [TimedFault(fault=Heal()) as last] if last.time > self._look_ns:
                return (
                    story
                    if isinstance(last.fault, STARTS)
                    else self.remove_last_heals(edits.without(story, [last]))
                )
            case _:
                return story
