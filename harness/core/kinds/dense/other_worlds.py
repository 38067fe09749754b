"""How a dense round differs in real time and in the simulator. `DenseRound` itself suits real processes in simulated time."""

from sunder.history.generator import NEVER
from sunder.nemeses.schedule import TimedFault

from .round import DenseRound

ENDING, ENDING_SHARE_MAX = 6, 0.15
"""The time that a run in real time keeps for its last heals and its last crash: in election timeouts, and as a share."""

EFFECT = 4
"""The first fault of a family gets this many election timeouts to have an effect, also if the time is over."""


class RealTimeRound(DenseRound):
    """Each step takes a while, so a round may last several times as long as planned. It is then cut short."""

    _tried_all_ns = NEVER
    """The time of the run by which each family had been injected."""

    def _find_end_ns(self) -> int:
        time_ns = self.test.time_ns
        return time_ns - min(ENDING * self._election_ns, int(ENDING_SHARE_MAX * time_ns))

    def _find_cut_ns(self) -> int:
        """Not before each family has been injected, and the last of them has had time for an effect."""
        if self._is_ending or not self._has_tried_all():
            return NEVER
        self._tried_all_ns = min(self._tried_all_ns, self.now_ns())
        return max(self._find_end_ns(), self._tried_all_ns + EFFECT * self._election_ns)


class SimulatorRound(DenseRound):
    async def _update_leader(self, step: TimedFault) -> None:
        """Asks nothing, because a schedule must repeat all messages of its run."""
