"""Performs plays: follows the cues before each step, and then hands that step to the nemesis."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle

from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.replicas.looks import Looks
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.session import Session
from sunder.history.generator import NEVER, SECOND, TICK_NS, Context, wait_until
from sunder.nemeses.cues import Backlog, Casting, Cue, CuedFault, Recall, Rest, Silence, Stream, Turn
from sunder.nemeses.draw import choose, shuffle_items
from sunder.nemeses.fault import STARTS
from sunder.nemeses.harm import Harm
from sunder.nemeses.target import nodes_in

from .cast import Cast, PlayedKey, PlayedKeys
from .moves import Moves

FIRST_MOVES = (
    "blind",
    "blind",
    "blind",
    "blind",
    "blind",
    "blind put",
    "blind get",
    "blind delete",
    "put | put",
)
"""The moves of a key without a value. They name the requests of `moves.py`.

A `read` is a get that only fetches a context. The requests after `|` race with the others, through another replica.
"""

MOVES = {
    "delete": ("read delete", "read delete", "read delete", "read put read delete", "delete get"),
    "replace": ("read put", "read put", "put", "put get", "read delete put"),
    "add": ("blind", "blind", "stale", "put | put", "put | put"),
    "race": ("get get | put put", "get get | put put", "get get | put delete", "get get | delete put"),
}
"""The moves of any other key, by their kind."""

USUAL_KINDS = "delete", "replace", "add"
"""The keys of a turn take these in turn, so that even a few keys get all of them."""

READ_GUARANTEES = "sessions", "linearizability", "sequential", "causal", "staleness"
"""Without one of these, a read may return any older value, so that reading a key again would only repair it."""

AIMED_PERCENT, FORWARDED_PERCENT = 70, 20
"""The shares of the moves that go through the nodes of their cue, and through a node that does not store their key.

The others go through any node.
"""

TURN_ELECTIONS = 3
"""How long a turn waits for its requests, in election timeouts. Those to a node that is cut off may take that long."""

TRIES = 4
"""How often a move is tried, unless its node is away.

After a heal or a start, nodes refuse requests until they have found each other again. A move should come right after that,
before the repairs.
"""

STREAM_WRITES = 6
"""The most writes of a stream through one node."""


class Performance(Round):
    def __init__(
        self, session: Session, nemesis: Nemesis, keys: PlayedKeys, clients: Clients, cast: Cast, looks: Looks
    ) -> None:
        super().__init__(session, nemesis, keys, clients)
        self._cast, self._looks, self._effects = cast, looks, nemesis.effects
        self._moves = clients.operations = Moves(session, keys)
        self._played: list[PlayedKey] = []
        self._roles: Sequence[str] = ()
        self._cues = 0
        """The number of cues so far, which makes their random choices differ."""

    async def await_service(self) -> bool:
        """The examination of the last play has shown that the nodes serve."""
        return True

    async def inject(self) -> bool:
        steps, settle = self.plan.next_round
        steps, followed = [*steps, settle] if settle else steps, None
        for place, step in enumerate(steps):
            # A maintenance operation that awaits a write belongs between the cues of the next step and that step.
            cued = next((each for each in steps[place:] if isinstance(each, CuedFault)), None)
            if cued and cued is not followed and (cued is step or step.awaits_write_ns):
                followed = cued
                for cue in cued.cues:
                    await self._follow(cue)
            if step is settle or self.clients.interpreter.is_stopped:
                break
            self.plan.align(planned_ns=step.time, run_ns=self.now_ns())
            await self.clients.hand_to_nemesis(step)
            await self._await(lambda _: not self.clients.interpreter.is_nemesis_busy, self.find_deadline_ns())
            self._moves.clear()
            if self.clients.interpreter.is_nemesis_busy:
                return False
            if isinstance(step.fault, STARTS):
                await self._welcome(nodes_in(step.fault))
        return True

    async def await_heals(self) -> None:
        await self.clients.await_nemesis(rest=True)

    async def _welcome(self, nodes: Sequence[str]) -> None:
        """Waits until sunder has seen what these nodes still store after their start."""
        for node in nodes:
            self._moves.note_crash(node)
        await self._await_looks()

    # Cues

    async def _follow(self, cue: Cue) -> None:
        self._cues += 1
        match cue:
            case Casting():
                self._roles, self._played = cue.nodes, self._cast.choose(cue, self.number)
            case Turn():
                kinds = cycle(shuffle_items(USUAL_KINDS, self.session.draw, "kinds", self._cues))
                for key in self._select(cue.percent):
                    self._move(
                        key, cue, MOVES[cue.kind or next(kinds)] if cue.kind or key.has_value else FIRST_MOVES
                    )
                await self._await_moves(cue.span_ns)
                await self._await_looks()
            case Recall(node):
                await self._recall(node)
            case Silence():
                self._played = self._shuffle()[::2]
            case Backlog(writes):
                keys = self._played[-2:]
                for key in keys:
                    self._add(key, self._choose_node(key, ()), "read put " * (writes // len(keys)), tries=1)
                await self._await_moves()
            case Rest(span_ns):
                await self._await(lambda _: False, self.now_ns() + span_ns)
            case Stream(nodes, answers):
                completed, end_ns = self.session.recorder.completed, self.now_ns() + self.test.election_ns
                enough = completed.total() + answers
                for node, key in zip(filter(self._is_serving, nodes), reversed(self._played), strict=False):
                    self._add(key, node, "blind " * STREAM_WRITES, tries=1)
                await self._await(
                    lambda ctx: completed.total() >= enough or self._moves.are_over(ctx), end_ns
                )

    def _shuffle(self) -> list[PlayedKey]:
        return sorted(self._played, key=lambda key: self.session.draw("order", self._cues, key.name))

    def _select(self, percent: int) -> list[PlayedKey]:
        """Returns about this share of the keys, and at least one."""
        hundredths = len(self._played) * percent + self.session.draw("share", self._cues) % 100
        return self._shuffle()[: max(1, hundredths // 100)]

    async def _recall(self, node: str) -> None:
        if any(map(self.session.header.guarantees.get, READ_GUARANTEES)):
            for key in (key for key in self._played if key.writer):
                for reader in filter(self._is_serving, dict.fromkeys((node, key.writer))):
                    self._add(key, reader, "get")
            await self._await_moves()

    def _move(self, key: PlayedKey, turn: Turn, moves: Sequence[str]) -> None:
        draw = partial(self.session.draw, "move", self._cues, key.name)
        node = self._choose_node(key, self._list_preferred(key, turn, draw("is aimed") % 100))
        move, _, rival = choose(moves, draw, "kind").partition(" | ")
        due_ns = self.now_ns() + draw("delay") % (turn.span_ns + 1)
        self._add(key, node, move, due_ns)
        if rival:
            if turn.kind == "race":
                due_ns = self.now_ns() + draw("rival's delay") % (turn.span_ns + 1)
            others = [each for each in key.replicas if each != node]
            self._add(key, self._choose_node(key, others), rival, due_ns)

    def _list_preferred(self, key: PlayedKey, turn: Turn, percentile: int) -> Sequence[str]:
        if percentile < AIMED_PERCENT:
            return turn.nodes or self._list_differing(key)
        outsiders = [node for node in self.session.world.nodes if node not in key.replicas]
        return outsiders if percentile < AIMED_PERCENT + FORWARDED_PERCENT else ()

    def _add(self, key: PlayedKey, node: str, move: str, due_ns: int = 0, *, tries: int = TRIES) -> None:
        """A node that is away cannot read for a context, so its client keeps the one that it has."""
        if not node:
            return
        is_away = node in self._effects.list_away()
        reads = self.test.workload_options.requests.contexts and not is_away
        requests = ["get" if each == "read" else each for each in move.split() if reads or each != "read"]
        self._moves.add(due_ns, node, key.name, requests, 1 if is_away else tries)
        if writes := [each for each in requests if each != "get"]:
            key.writer, key.has_value = node, writes[-1] != "delete"

    def _list_differing(self, key: PlayedKey) -> Sequence[str]:
        """Returns the replicas that have shown something else than most did, or else the victim and the absentee."""
        held = {node: (*self._looks.held(key.name).get(node, ()),) for node in key.replicas}
        [(usual, _)] = Counter(held.values()).most_common(1)
        return [node for node, ids in held.items() if ids != usual] or self._roles[:2]

    def _choose_node(self, key: PlayedKey, preferred: Sequence[str]) -> str:
        """Returns one of the preferred nodes if it can serve, or else any node. Returns "" if none can."""
        serving = [*filter(self._is_serving, self.session.world.nodes)]
        present = [node for node in serving if node not in self._effects.list_away()]
        nodes = [node for node in preferred if node in serving] or present or serving or [""]
        return choose(nodes, self.session.draw, "coordinator", self._cues, key.name, *preferred)

    def _is_serving(self, node: str) -> bool:
        """Whether a node has a client, and can answer it."""
        halts = (
            fault.harm & (Harm.DOWN | Harm.FROZEN) for each, fault in self._effects.absences if each == node
        )
        return self._moves.has_client(node) and not any(halts) and node not in self.session.cluster.unusable

    # Waiting

    async def _await_moves(self, span_ns: int = 0) -> None:
        await self._await(
            self._moves.are_over, self.now_ns() + span_ns + TURN_ELECTIONS * self.test.election_ns
        )
        self._moves.clear()

    async def _await_looks(self) -> None:
        looking: asyncio.Task[None] = self.session.world.spawn(self._looks.catch_up(), name="looking")
        looking.add_done_callback(lambda _: self.clients.interpreter.wake())
        await self._await(lambda _: looking.done(), self.now_ns() + TURN_ELECTIONS * self.test.election_ns)
        looking.cancel()

    async def _await(self, is_over: Callable[[Context], bool], end_ns: int = NEVER) -> None:
        """Lets the clients work until the condition holds. Waits one more tick, so that a replay keeps the order."""
        await self.clients.work(wait_until(is_over, end_ns, poll_ns=SECOND))
        await self.clients.work(wait_until(lambda _: False, self.now_ns() + TICK_NS))
