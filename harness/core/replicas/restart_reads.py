"""Reads the latest writes on single nodes, and reads them again right after each restart, before a repair can bring them back.

checkers/dynamo/restarts.py judges the answers. The simulator needs neither, because it sees what each node stores.
"""

from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from sunder.checkers.dynamo.restarts import OBSERVATION, RESTART
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.participant import Participant
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS, Inspector
from sunder.harness.core.spec.parts import Replication
from sunder.history.generator import MS
from sunder.history.own_keys import is_idle_key
from sunder.nemeses.fault import find_harm
from sunder.nemeses.harm import Harm

NEW_KEYS_MAX, KEYS_MAX = 3, 12
"""Each look reads at most NEW_KEYS_MAX keys. After a restart, a node is asked for the last KEYS_MAX of them."""

MISSED_KEYS_MAX = 4
"""Each look also reads so many keys that were written during the node's last absence, because a repair must sync them too."""

RETRY_NS = 100 * MS


class Restarts(Participant):
    def __init__(self, session: Session, nemesis: Nemesis, inspector: Inspector, ledger: Ledger) -> None:
        super().__init__(session)
        self._nemesis, self._inspector, self._ledger = nemesis, inspector, ledger
        self._keys = {node: deque[str](maxlen=KEYS_MAX) for node in session.world.nodes}
        self._missed = {node: deque[str](maxlen=MISSED_KEYS_MAX) for node in session.world.nodes}
        self._looked_ns = dict.fromkeys(session.world.nodes, -1)
        self._restarting: dict[str, Any] = {}
        """The tasks that wait for the first answer of a node."""

    @property
    def is_useful(self) -> bool:
        has_crashes = any(Harm.DOWN in find_harm(step.fault) for step in self._nemesis.plan.steps)
        is_promised = Replication.of(self.session.database).durable_replicas
        return has_crashes and is_promised and self._inspector.reads_replicas

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        session = self.session
        self._nemesis.on_restart = self._note_restart
        looking = [session.world.spawn(self._look(node), name="stored") for node in session.world.nodes]
        try:
            yield
        finally:
            for task in looking:
                task.cancel()

    async def before_final_reads(self) -> None:
        for task in self._restarting.values():
            task.cancel()

    async def _look(self, node: str) -> None:
        session, missed = self.session, self._missed[node]
        while True:
            await session.world.sleep(2 * OBSERVE_EVERY_NS)
            session.recorder.catch_up()
            now_ns, effects = session.world.now_ns(), self._nemesis.effects
            keys = self._ledger.list_keys(self._looked_ns[node], now_ns)
            if node in effects.list_away():  # an idle key is the best test, because no later write saves it
                missed.extend(sorted((key for key in keys[::-1] if key not in missed), key=is_idle_key))
            wanted = [*dict.fromkeys((*keys[:NEW_KEYS_MAX], *missed))]
            if wanted and not effects.is_dead(node):
                self._looked_ns[node] = now_ns
                if held := await self._inspector.read_stored(node, wanted):
                    session.recorder.observe(OBSERVATION, held, node=node)
                    self._keys[node].extend(key for key in held if key not in self._keys[node])

    def _note_restart(self, nodes: Sequence[str]) -> None:
        session = self.session
        for node in filter(self._nemesis.effects.is_dead, nodes):
            if self._keys.get(node) and (node not in self._restarting or self._restarting[node].done()):
                self._restarting[node] = session.world.spawn(self._read_again(node), name="restarted")

    async def _read_again(self, node: str) -> None:
        session, world = self.session, self.session.world
        end_ns = world.now_ns() + world.restart_ns
        while world.now_ns() < end_ns:
            await world.sleep(RETRY_NS)
            if (held := await self._inspector.read_stored(node, [*self._keys[node]])) is not None:
                session.recorder.observe(OBSERVATION, held, node=node, stage=RESTART)
                return
