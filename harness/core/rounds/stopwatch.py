"""Measures how long the replicas need to agree after a round, while clients send nothing. checkers/health/agreement.py
says what the times mean.
"""

from typing import Self

import msgspec

from sunder.checkers.health.agreement import CURVE_MAX, OBSERVATION, Last, RoundTime, Source, Unit
from sunder.harness.core.session import Session
from sunder.history.generator import MS

MOMENT_NS = 250 * MS
"""If clients kept working for longer than this after the last heal, the time counts from when they stopped."""

PAUSE_NS_MIN = 50 * MS
PAUSE_SHARE = 0.04
"""The pause between two passes over the replicas, as a share of the time so far.

It sets the precision of the measurement.
"""


class Stopwatch:
    """Collects the passes over the replicas after a round. `stopped_ns` is when the clients began to rest."""

    def __init__(self, session: Session, number: int, stopped_ns: int) -> None:
        nemesis = session.nemesis
        self._session, self.round, self._stopped_ns = session, number, stopped_ns
        self._has_tail = stopped_ns - nemesis.effects.completed_ns > MOMENT_NS or not nemesis.effects.ended_ns
        self.began_ns = max(nemesis.effects.ended_ns, stopped_ns * self._has_tail)
        self._is_after_heal = not self._has_tail and nemesis.effects.unhindered_ns == nemesis.effects.ended_ns
        self._lower_ns = 0
        self._what = ""
        self._last: Last | None = None
        self._curve: list[tuple[int, int]] = []
        self._is_resumed = False

    def resume(self) -> Self:
        """Continues the same measurement for a comparison of more data.

        The result is recorded only if replicas differ in this data.
        """
        self._is_resumed, self._what = True, ""
        return self

    @property
    def pause_ns(self) -> int:
        """The time until the next pass."""
        return max(PAUSE_NS_MIN, int((self._session.world.now_ns() - self.began_ns) * PAUSE_SHARE))

    def note_pass(self, differing: int, what: str, last: Last | None = None) -> None:
        """Notes how many parts of the data differ now. `what` describes them, and `last` names one."""
        self._curve.append((self._session.world.now_ns() - self.began_ns, differing))
        if differing:
            self._what, self._last = what, last

    def note_difference(self, seen_ns: int, written_ns: int = 0) -> None:
        """Notes that replicas differed at this time or later. `written_ns` is when the last write of this data ended."""
        self._lower_ns = max(self._lower_ns, seen_ns - max(self.began_ns, written_ns))

    def measure_agreement(self, agreed_ns: int, written_ns: int = 0) -> int:
        """Returns how long some data took to agree.

        If its last write was still in flight after the round, the time counts from the end of that write.
        """
        is_late = written_ns > max(self._stopped_ns, self.began_ns)
        return max(0, agreed_ns - (written_ns if is_late else self.began_ns))

    def record(self, upper_ns: int | None, source: Source, unit: Unit, nodes: tuple[str, ...]) -> None:
        """Records the time, if these nodes were compared at all. `upper_ns` is None if they were never seen to agree."""
        if not self._curve or len(nodes) < 2 or (self._is_resumed and not self._what):
            return
        time = RoundTime(
            round=self.round,
            began_ns=self.began_ns,
            after="heal" if self._is_after_heal else "write",
            lower_ns=self._lower_ns,
            upper_ns=upper_ns if upper_ns is None else max(upper_ns, self._lower_ns),
            source=source,
            unit=unit,
            nodes=nodes,
            what=self._what,
            last=self._last,
            curve=(*self._curve[: -1 : len(self._curve) // CURVE_MAX + 1], self._curve[-1]),
        )
        self._session.recorder.observe(OBSERVATION, msgspec.to_builtins(time))
