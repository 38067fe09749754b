"""Decides when sunder looks at the logs and the processes of the nodes: on demand, or all the time."""

from typing import Any

from sunder.harness.core.logs.watch import AlarmWatch
from sunder.harness.core.monitoring.usage import has_limits
from sunder.harness.core.nemesis.probes import Probes
from sunder.harness.core.session import Session


class Polling:
    """Looks only on demand. That is enough for nodes that cannot end unnoticed."""

    def __init__(self, session: Session, alarms: AlarmWatch, probes: Probes) -> None:
        self._session, self._alarms, self._probes = session, alarms, probes

    @property
    def samples_usage(self) -> bool:
        return has_limits(self._session.test)

    def follow_alarms(self) -> list[Any]:
        """Returns the tasks that do so."""
        return []

    async def update_alarms(self) -> None:
        await self._alarms.poll()

    async def look_for_exits(self) -> None:
        """Called after the final reads."""


class ConstantPolling(Polling):
    """Follows the nodes all the time, so that an interrupted run keeps their alarms and their use of resources."""

    @property
    def samples_usage(self) -> bool:
        return True

    def follow_alarms(self) -> list[Any]:
        return [self._session.world.spawn(self._alarms.follow(), name="alarms")]

    async def update_alarms(self) -> None:
        """They are up to date."""

    async def look_for_exits(self) -> None:
        await self._probes.probe()
