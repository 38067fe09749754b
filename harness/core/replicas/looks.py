"""Reads single replicas while a run lasts. A *look* reads a few keys on one node, and records the answer.

The checkers of single replicas (checkers/dynamo/sightings.py) judge all looks, at whatever time they were made. Each look
follows from an event of the run, so a replay repeats it, and a schedule need not name it:

| after           | sunder reads                                                                    |
|-----------------|---------------------------------------------------------------------------------|
| a write         | its key on all replicas, and again a second later if they differed              |
| a node's start  | the latest keys on that node, as soon as it answers                             |
| the last heal   | the keys whose replicas differed, a few times, to see what the repairs bring    |
"""

import asyncio
from collections.abc import AsyncGenerator, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from sunder.checkers.dynamo.sightings import SETTLE_NS
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Copy, Inspector
from sunder.history.generator import MS
from sunder.history.op import NEMESIS, Op
from sunder.nemeses.fault import FAULTS, Heal, find_harm
from sunder.nemeses.harm import Harm
from sunder.timeline.observations import STORED

REST_NS = 20 * MS
"""The time from a write to its look, in which it usually reaches all replicas."""

REVIEWS_NS = (SETTLE_NS + REST_NS, SETTLE_NS, 2 * SETTLE_NS)
"""The pauses between the looks at replicas that differ. A write gets only the first."""

RETRY_NS = 50 * MS

LATEST_KEYS, OLDEST_KEYS, REVIEWED_KEYS, KEYS_MAX = 12, 3, 4, 200
"""A node that starts is asked for its latest and its oldest keys. The answers for KEYS_MAX keys are remembered."""


class Looks(Participant):
    """Looks after every write. `note` must get all events of the history."""

    def __init__(self, session: Session, nemesis: Nemesis, inspector: Inspector) -> None:
        super().__init__(session)
        self._nemesis, self._inspector, self._world = nemesis, inspector, session.world
        self._copies: dict[str, dict[str, Copy]] = {}
        """The latest answers by key and node. The key with the latest write comes last."""
        self._written: dict[str, None] = {}
        """The keys whose look after a write has not begun."""
        self._asked: dict[str, dict[str, None]] = {}
        """For each node that is being read: the keys that come next."""
        self._starting = set[str]()
        self._tasks: dict[Any, bool] = {}
        """The running tasks, and whether `catch_up` waits for each."""
        self._heals = 0
        self._is_following = False

    def held(self, key: str) -> Mapping[str, Sequence[int | str]]:
        """Returns the ids that each replica of a key has shown last. It lacks those that have never answered."""
        return {node: copy.ids for node, copy in self._copies.get(key, {}).items()}

    def ask(self, keys: Iterable[str], nodes: Iterable[str] | None = None) -> None:
        """Begins to read keys on their replicas, or only on those among `nodes`. It leaves out dead and paused nodes."""
        keys, absences = dict.fromkeys(keys), self._nemesis.effects.absences
        silent = {node for node, fault in absences if find_harm(fault) & (Harm.DOWN | Harm.FROZEN)}
        for node in self._world.nodes if nodes is None else nodes:
            if node not in silent and node not in self.session.cluster.unusable:
                self._enqueue(node, keys)

    async def catch_up(self) -> None:
        """Returns when the looks after all writes and starts so far have ended, and those that `ask` has begun."""
        self.session.recorder.catch_up()
        while task := next((task for task, is_due in self._tasks.items() if is_due), None):
            await asyncio.wait([task])

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        self._nemesis.on_restart, self._is_following = self._note_restart, True
        try:
            yield
        finally:
            self._is_following = False
            await self._cancel()

    async def before_final_reads(self) -> None:
        await self._cancel()

    async def _cancel(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._asked.clear()
        self._starting.clear()

    def note(self, events: Sequence[Op]) -> None:
        for event in events if self._is_following else ():
            if event.f in ("put", "delete"):
                if event.type in ("ok", "info") and event.key not in self._written and self._selects(event):
                    self._note_write(event.key)
            elif (
                event.process == NEMESIS
                and event.type == "ok"
                and issubclass(FAULTS.get(event.f, object), Heal)
            ):
                self._heals += 1
                self._spawn(self._review_heal(self._heals), is_due=False)

    def _selects(self, write: Op) -> bool:
        """Whether a write that has just ended gets a look."""
        return True

    def _note_write(self, key: str) -> None:
        self._copies[key] = self._copies.pop(key, {})
        if len(self._copies) > KEYS_MAX:
            del self._copies[[*self._copies][OLDEST_KEYS]]
        if not self._written:
            self._spawn(self._follow_writes(), is_due=True)
        self._written[key] = None

    async def _follow_writes(self) -> None:
        await self._world.sleep(REST_NS)
        keys, self._written = [*self._written], {}
        self.ask(keys)
        self._spawn(self._review_writes(keys), is_due=False)

    async def _review_writes(self, keys: Sequence[str]) -> None:
        await self._world.sleep(REVIEWS_NS[0])
        self.ask(filter(self._differs, keys))

    async def _review_heal(self, number: int) -> None:
        for pause_ns in REVIEWS_NS:
            await self._world.sleep(pause_ns)
            if number != self._heals:
                return
            self.ask([*filter(self._differs, self._copies)][-REVIEWED_KEYS:])

    def _differs(self, key: str) -> bool:
        """Whether the latest answers for a key differ, or a replica has given none."""
        copies = self._copies.get(key, {})
        return len({*copies.values()}) > 1 or any(
            len(each.replicas) > len(copies) for each in copies.values()
        )

    def _note_restart(self, nodes: Sequence[str]) -> None:
        """Called before the nodes start, so that the look can come before a repair."""
        for node in filter(self._nemesis.effects.is_dead, nodes):
            own = [key for key, copies in self._copies.items() if _is_replica(node, copies)]
            if own and node in self._world.nodes:
                self._starting.add(node)
                self._enqueue(node, dict.fromkeys([*own[: -LATEST_KEYS - 1 : -1], *own[:OLDEST_KEYS]]))

    def _enqueue(self, node: str, keys: Mapping[str, None]) -> None:
        wanted = {key: None for key in keys if _is_replica(node, self._copies.get(key, {}))}
        if wanted and node not in self._asked:
            self._asked[node] = {}
            self._spawn(self._read_node(node), is_due=True)
        if wanted:
            self._asked[node] |= wanted

    async def _read_node(self, node: str) -> None:
        """Makes one look after another, until no key is left. It gives up on a silent node, unless that is starting."""
        end_ns = self._world.now_ns() + max(self._world.restart_ns, SETTLE_NS)
        try:
            while keys := self._asked[node]:
                self._asked[node] = {}
                if node in self._starting:
                    await self._world.sleep(RETRY_NS)
                if await self._look(node, [*keys]):
                    self._starting.discard(node)
                elif node in self._starting and self._world.now_ns() < end_ns:
                    self._asked[node] = keys | self._asked[node]
                else:
                    return
        finally:
            self._starting.discard(node)
            del self._asked[node]

    async def _look(self, node: str, keys: Sequence[str]) -> bool:
        """Returns whether the node has answered."""
        began_ns = self._world.now_ns()
        copies = await self._inspector.read_stored(node, keys)
        if copies:
            self.session.recorder.observe(
                STORED,
                {key: [*copy.ids] for key, copy in copies.items()},
                node=node,
                began_ns=began_ns,
                replicas={key: [*copy.replicas] for key, copy in copies.items()},
                truncated=[key for key, copy in copies.items() if copy.is_truncated],
            )
            for key, copy in copies.items():
                self._copies.setdefault(key, {})[node] = copy
        return copies is not None

    def _spawn(self, coroutine: Coroutine[Any, Any, None], *, is_due: bool) -> None:
        task = self._world.spawn(coroutine, name="looks")
        self._tasks[task] = is_due
        task.add_done_callback(self._tasks.pop)


def _is_replica(node: str, copies: Mapping[str, Copy]) -> bool:
    """Whether a node may be a replica of the key with these answers."""
    return all(node in each.replicas for each in copies.values())


CALM_PAUSE_NS, SUSPECT_PAUSE_NS, BURST = 500 * MS, 100 * MS, 3
"""The mean time between two writes that get a look, and how many more may get one at once."""

REREAD_KEYS = 3
"""A key is read again when so many others have had a look."""


class SampledLooks(Looks):
    """Looks after a few writes each second. It prefers those that a node has acknowledged while it was cut off."""

    def __init__(self, session: Session, nemesis: Nemesis, inspector: Inspector) -> None:
        super().__init__(session, nemesis, inspector)
        self._next_ns = {CALM_PAUSE_NS: 0, SUSPECT_PAUSE_NS: 0}
        """When the budget of each kind of write will be full again."""

    def _selects(self, write: Op) -> bool:
        is_suspect = write.type == "ok" and any(
            node == write.node for node, _ in self._nemesis.effects.absences
        )
        pause_ns = SUSPECT_PAUSE_NS if is_suspect else CALM_PAUSE_NS
        if self._next_ns[pause_ns] > write.time + BURST * pause_ns:
            return False
        self._next_ns[pause_ns] = max(self._next_ns[pause_ns], write.time) + pause_ns
        return True

    def _note_write(self, key: str) -> None:
        """Also reads an earlier key again. Clients move on to new keys, and one look at a key shows no setback."""
        super()._note_write(key)
        earlier = [*self._copies][-1 - REREAD_KEYS : -1]
        self._written |= dict.fromkeys(earlier[:1])
