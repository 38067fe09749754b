"""Chooses the keys of each play, so that their replicas lie on the nodes that its faults hit."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.keys.new_keys import has_new_keys
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.test import Test
from sunder.history.op import Op
from sunder.history.own_keys import FIRST_PLAYED
from sunder.nemeses.cues import Casting
from sunder.workloads.workload import Workload

FIRST_KEYS, KEYS_PER_PLAY = 40, 5
"""How many keys are located before the first play, and after each one."""

OLD_SHARE = 3
"""One key in so many has been in an earlier play. It has lain idle since, and its tombstone may be gone."""


@dataclass(eq=False)
class PlayedKey:
    name: str
    replicas: Sequence[str]
    writer: str = ""
    """The node that was last asked to write it."""
    has_value: bool = False
    """Whether that write was a put."""


class PlayedKeys(Keys):
    """Each play brings its own keys, so none has to retire."""

    def __init__(self, test: Test) -> None:
        super().__init__(test)
        self.lifetime = None
        self.has_failed: dict[int, bool] = {}
        """Whether the latest request of each client thread has failed."""

    def note(self, events: Sequence[Op]) -> None:
        super().note(events)
        for event in events:
            if isinstance(event.process, int):
                self.has_failed[event.process % self._test.concurrency] = event.type in ("fail", "info")

    def choose_for_round(self, workload: Workload, count: int) -> list[Any]:
        return [key for key in self._list_free(workload) if key in self.written_ns][:count]

    def list_final(self, workload: Workload) -> list[Any]:
        return [key for key in super().list_final(workload) if key in self.used] or [*self.used]


class Cast(Participant):
    """Asks where keys lie. A replay asks the same, so that its nodes get the same requests."""

    def __init__(self, session: Session, keys: Keys, inspector: Inspector) -> None:
        super().__init__(session)
        self._keys, self._inspector = keys, inspector
        self._known: list[PlayedKey] = []

    async def set_up(self) -> None:
        session = self.session
        if has_new_keys(session, self._keys):
            await self._locate(self._name_keys(FIRST_KEYS))
        else:
            await self._locate(session.workload.keys(session.test.workload_options))

    async def end_round(self) -> None:
        if has_new_keys(self.session, self._keys):
            await self._locate(self._name_keys(KEYS_PER_PLAY))

    def _name_keys(self, count: int) -> list[str]:
        return [f"k{FIRST_PLAYED + len(self._known) + each}" for each in range(count)]

    async def _locate(self, names: Sequence[str]) -> None:
        found = await self._inspector.find_replicas(names) or {}
        self._known += [PlayedKey(name, found.get(name) or self.session.world.nodes) for name in names]

    def choose(self, casting: Casting, play: int) -> list[PlayedKey]:
        """Returns the keys whose replicas fit best. Of the old ones, deleted keys come first."""

        def rank(key: PlayedKey) -> tuple[int, ...]:
            return (
                *(node in key.replicas for node in casting.outsiders),
                *(node not in key.replicas for node in casting.nodes),
                key.has_value,
                self.session.draw("cast", play, key.name),
            )

        ranked, count = sorted(self._known, key=rank), casting.keys
        old, new = ([key for key in ranked if bool(key.writer) is is_old] for is_old in (True, False))
        return [*old[: count // OLD_SHARE], *new, *old[count // OLD_SHARE :]][:count]
