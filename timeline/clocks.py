"""Says when the wall clocks of the nodes may have put two writes into the wrong order."""

from collections.abc import Iterable

from sunder.history.history import NEVER, History, Operation
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of

ON_ONE_MACHINE = ("lockstep", "docker")

ERROR_MS_ON_ONE_MACHINE, ERROR_MS_ON_SEVERAL = 1, 250
"""How far apart two writes must be for correct clocks to order them. On one machine, only the usual resolution of
timestamps matters. On several, the clocks also differ a little."""


class Clocks:
    """Get it with `history.once(Clocks)`."""

    def __init__(self, history: History) -> None:
        header = history.header
        error_ms = ERROR_MS_ON_ONE_MACHINE if header.world in ON_ONE_MACHINE else ERROR_MS_ON_SEVERAL
        self._error_ms = 0 if header.simulated else error_ms
        faults = (each.cause.index for each in timeline_of(history).select(Harm.CLOCK))
        is_unrecorded = history.is_excerpt and "clock" in header.families  # a window lacks the faults
        self._wrong_since = -1 if is_unrecorded else min(faults, default=NEVER)

    def explain_misorder(self, earlier: Operation, later: Operation) -> str:
        """Says why the earlier write may have got the later timestamp. Returns "" if it cannot have.

        A wrong timestamp outlasts the fault, so each fault on a clock explains all writes after it.
        """
        if self._wrong_since < later.end:
            return "a clock was wrong"
        apart_ns = later.invoke.time - (earlier.complete or earlier.invoke).time
        if self._error_ms and apart_ns < self._error_ms * 1_000_000:
            return f"clocks cannot order writes that are less than {self._error_ms} ms apart"
        return ""

    def explain_loss(self, write: Operation, winners: Iterable[Operation]) -> str:
        """Says why a write may have lost against one of these earlier ones, if timestamps order them. Else returns ""."""
        cause = next(filter(None, (self.explain_misorder(each, write) for each in winners)), "")
        return cause and f"timestamps order the writes, and {cause}"
