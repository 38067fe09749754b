"""The lives of keys in a dense run without a leader: keys that are written a few times, and lie idle in between.

The workload's own keys are hot, so the next read or write repairs whatever went wrong with them. Many bugs need the
opposite: a delete and then silence, a write to an old key, or a key that is created again. So some writes of the workload
go to further keys, each with a life that the seed draws:

    put                               never touched again, so only the repair in the background can spread it
    put . . . . . put                 idle
    put . delete . . . . . . .        deleted
    put . . . delete . . . . put      created again

These are not scenarios. A life has a random number of writes, each of them may be a delete, and the times between them
are drawn like absences (nemeses/absences.py). `DenseRound` sends these writes while nodes are away, and to nodes that
have just returned. Until the final reads, only a client that needs a context reads such a key. A node's first free client
sends them, so that a client often returns with a context from before the key lay idle.

Most stores remove a tombstone only while all nodes are healthy, which is rare in a dense run. So if the grace period is
short, the run begins with a calm phase, in which the first lives take several steps.
"""

from dataclasses import dataclass, field
from itertools import chain

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.keys.new_keys import has_new_keys
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Timing
from sunder.history.generator import SECOND, Ask
from sunder.history.own_keys import FIRST_IDLE
from sunder.nemeses.absences import draw_long_time
from sunder.nemeses.draw import choose
from sunder.workloads.requests import REMEMBERED, MergingWorkload, StoreWorkload
from sunder.workloads.several import parts_of

WRITES = 1, 2, 2, 3, 5, 1_000
"""The number of writes in a life. Some lives go on, so that late faults have old keys too."""

CONTEXTS = 0, 0, 0, 1, 2, REMEMBERED, REMEMBERED
"""How many answers back the context of a put is. A client has forgotten the last of these, and then sends no context."""

NEW_EVERY = 4
"""One write in this many begins a new life, although an older key is due."""

OTHER_NODE_EVERY = 4
"""Only one write in this many takes any key. The others prefer a key that their node has written before, because a node
may forget its own counters and timestamps."""

CALM_STEPS, CALM_WRITES = 4, 18
"""The number of bursts in the calm phase, and the writes of each. Every second pause outlasts the grace period."""


@dataclass
class _Life:
    key: str
    writes_left: int
    due_ns: int = 0
    has_value: bool = False
    nodes: set[str] = field(default_factory=set[str])
    """The nodes through which it was written."""


def has_key_lives(session: Session, keys: Keys) -> bool:
    """Whether a dense run can draw the lives of keys."""
    is_possible = has_new_keys(session, keys) and session.cluster.client.load is None
    return is_possible and bool(session.test.periods_ns)


class KeyLives:
    """Moves writes to the keys whose turn has come."""

    def __init__(self, session: Session, keys_max: int) -> None:
        self._session, self._draw = session, session.draw
        self._parts = {
            f: part
            for part in parts_of(session.workload)
            if isinstance(part, StoreWorkload)
            for f in part.operations
        }
        self._lives: dict[str, list[_Life]] = {part.name: [] for part in self._parts.values()}
        self._keys_max = keys_max
        self._requests = session.test.workload_options.requests
        self._keys = self._writes = 0

    def list_calm_pauses(self) -> list[int]:
        """Returns the pauses between the bursts of the calm phase. There are none unless tombstones can be removed in time."""
        test, has_deletes = self._session.test, {"delete", "remove"} & self._parts.keys()
        grace_ns = int((Timing.of(test.database).grace_seconds or 0) * SECOND)
        is_merging = all(isinstance(each, MergingWorkload) for each in self._parts.values())
        if is_merging or not (has_deletes and self._requests.deletes and grace_ns in test.periods_ns):
            return []
        return [
            draw_long_time([grace_ns], self._draw, "calm", step) if step % 2 else 0
            for step in range(CALM_STEPS)
        ]

    def end_idle_times(self) -> None:
        """Lets each life take its next step at once."""
        for life in chain(*self._lives.values()):
            life.due_ns = 0

    def move(self, write: Ask, node: str) -> Ask:
        """Returns the next write of some life, made from a write of the workload. Returns `write` if there is none."""
        part, draw, now_ns = self._parts.get(write.f), self._draw, self._session.world.now_ns()
        if part is None or not part.can_move(write) or not (life := self._choose(part.name, now_ns, node)):
            return write
        self._writes += 1
        life.nodes.add(node)
        deletes = self._requests.deletes and life.has_value and draw("life-deletes", self._writes) % 2 == 0
        life.has_value, life.writes_left = not deletes, life.writes_left - 1
        test = self._session.test
        is_long = draw("life-is-idle", self._writes) % 2
        idle_ns = draw_long_time(test.periods_ns, draw, "life-idle", self._writes) if is_long else 0
        life.due_ns = now_ns + max(idle_ns, test.election_ns // 8)
        back = choose(CONTEXTS, draw, "life-context", self._writes) if self._requests.contexts else 0
        return part.move(write, life.key, deletes=deletes, back=back)

    def _choose(self, workload: str, now_ns: int, node: str) -> _Life | None:
        lives, has_room = self._lives[workload], self._keys < self._keys_max
        due = [each for each in lives if each.writes_left and each.due_ns <= now_ns]
        if self._draw("life-moves", self._writes) % OTHER_NODE_EVERY:
            due = [each for each in due if node in each.nodes] or due
        if due and (self._draw("life-is-new", self._writes) % NEW_EVERY or not has_room):
            return choose(due, self._draw, "life", self._writes)
        if not has_room:
            return None
        lives.append(
            _Life(f"k{FIRST_IDLE + self._keys}", choose(WRITES, self._draw, "life-writes", self._keys))
        )
        self._keys += 1
        return lives[-1]
