"""Computes the consistency horizon: the maximum age of any difference between replicas.

    horizon = max(age of the oldest hint, longest time since a complete exchange)

For the second value, the node remembers when its last complete exchange began, for each token range and each peer
that shares the range. The oldest of these exchanges counts. A complete exchange repairs every difference that existed
when it began (store/exchange.py). So the horizon may be too large but never too small.

Ages must survive a restart. So each timestamp in the log contains the monotonic time, the wall-clock time and an id of
the machine's boot. Until the machine reboots, the monotonic clock gives exact ages. After a reboot, ages are computed
from the wall clock. If the wall clock is behind, these ages are too low until the clock is corrected.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from xxhash import xxh3_64_intdigest

from .log import AGE
from .replica import pack_payload, unpack_payload

if TYPE_CHECKING:
    from .node import Node

_STAMP = struct.Struct(">qqQ")

Pair = tuple[int, str]
"""A token range, and another node that stores it."""


class Horizon:
    """Computes this node's consistency horizon. All times are nanoseconds on the monotonic clock."""

    def __init__(self, node: Node) -> None:
        config = node.config
        self._node = node
        self._runtime, self._log, self._metrics = node.runtime, node.log, node.metrics
        self._mono_ns = node.runtime.clock.mono_ns
        self._interval_ns = config.horizon_mark_ms * 1_000_000
        self._shared_ns: dict[Pair, int] = {}
        """For each token range and each other node that stores it, the time at which the two nodes began to share it.
        Earlier exchanges do not count."""
        self._boot = 0
        self._started_ns = 0
        self._wall_at_start_ns = 0
        self._marked: list[bytes] = []
        """The content of the last AGE payload in the log."""
        self._rebooted = False
        """Whether some times come from before a reboot. They may be wrong, because they rely on the wall clock."""
        self._jumped_ns = 0
        """How far the wall clock has jumped forward since the start. Usually, such a jump corrects a clock that was behind."""

    def ring_changed(self) -> None:
        """Updates the token ranges that other nodes share with this one."""
        now = self._mono_ns()
        self._shared_ns = {pair: self._shared_ns.get(pair, now) for pair in self._node.anti_entropy.pairs()}

    # Times in the log

    def begin(self) -> None:
        """Records the start time. Must be called before anything is restored."""
        clock = self._runtime.clock
        self._boot = xxh3_64_intdigest(clock.boot.encode()) if clock.boot else 0
        self._started_ns = clock.mono_ns()
        self._wall_at_start_ns = clock.wall_ns()
        self._metrics.turn(self._started_ns)

    def stamp(self, at_ns: int) -> bytes:
        """Encodes a time for the log."""
        # Store the corrected time, because a restarted node no longer knows how far the wall clock had jumped.
        at_ns = self._correct_time(at_ns)
        clock = self._runtime.clock
        return _STAMP.pack(clock.wall_ns() - (clock.mono_ns() - at_ns), at_ns, self._boot)

    def time_of(self, stamp: bytes) -> int:
        """Decodes a time from the log."""
        wall_ns, mono_ns, boot = _STAMP.unpack(stamp)
        if boot == self._boot != 0:
            return mono_ns
        self._rebooted = True
        return self._started_ns - max(self._wall_at_start_ns - wall_ns, 0)

    def restore(self, payload: bytes) -> None:
        """Restores an AGE payload from the log. If the log has several AGE payloads, the last one counts."""
        self._marked = unpack_payload(payload)

    def payload(self) -> bytes:
        """Returns the log payload: the current time and the age of the oldest exchange."""
        behind_ns = max(self.lags_ns().values(), default=0)
        return pack_payload(AGE, self.stamp(self._mono_ns()), behind_ns.to_bytes(8, "big"))

    def restore_from_data(self) -> None:
        """Calculates the horizon from the restored data. Must be called at the end of the recovery."""
        since_ns = self._started_ns
        if self._marked:
            stamp, behind = self._marked
            since_ns = self.time_of(stamp) - int.from_bytes(behind, "big")
        self._shared_ns = dict.fromkeys(self._node.anti_entropy.pairs(), since_ns)
        self._log.append(self.payload())

    def start(self) -> None:
        """Starts the regular updates."""
        self._runtime.spawn(self._run_periodically(), name="horizon")

    async def _run_periodically(self) -> None:
        clock = self._runtime.clock
        while True:
            await self._runtime.sleep(self._interval_ns)
            now = clock.mono_ns()
            self._metrics.turn(now)
            expected_ns = self._wall_at_start_ns + now - self._started_ns
            self._jumped_ns = max(self._jumped_ns, clock.wall_ns() - expected_ns)
            # If this entry is lost, the previous one counts. It gives a larger age, which is safe.
            self._log.append(self.payload())

    # The horizon

    def _correct_time(self, at_ns: int) -> int:
        """Returns the earliest time that `at_ns` can stand for.

        This differs from `at_ns` only for times from before a reboot, because they rely on the wall clock.
        """
        if self._rebooted and at_ns <= self._started_ns:
            return at_ns - self._jumped_ns
        return at_ns

    def lags_ns(self) -> dict[str, int]:
        """Returns the time since the last complete exchange with each peer. If a peer shares several token ranges,
        the longest time counts.
        """
        now = self._mono_ns()
        oldest: dict[str, int] = {}
        for pair, shared_ns in self._shared_ns.items():
            exchanged_ns = self._node.anti_entropy.exchanged_ns.get(pair)
            since = self._correct_time(shared_ns) if exchanged_ns is None else max(exchanged_ns, shared_ns)
            oldest[pair[1]] = min(oldest.get(pair[1], now), since)
        return {peer: now - since for peer, since in oldest.items()}

    def age_ns(self) -> int:
        """Returns the consistency horizon."""
        return max(self.oldest_hint_ns(), 0, *self.lags_ns().values())

    def oldest_hint_ns(self) -> int:
        """Returns the age of the oldest hint, or 0 if there are no hints."""
        now = self._mono_ns()
        return now - min(map(self._correct_time, self._node.hints.times_ns()), default=now)
