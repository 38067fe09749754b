"""Checks whether the cluster serves clients: before the faults of a round, and again before the clients pause after them."""

from sunder.checkers.health.availability import OK_SHARE_MIN
from sunder.harness.core.session import Session
from sunder.history.generator import MS, NEVER, SECOND
from sunder.nemeses.plan import SERVED_SHARE

SERVED_MIN = 5
"""The minimum number of operations that must succeed. At very low rates, two seconds' worth of operations is enough."""

SHARE_MIN, CATCH_UP_NS_MAX = 3 * OK_SHARE_MIN, 8 * SECOND
"""After long outages, clients get up to CATCH_UP_NS_MAX of extra time without faults, until SHARE_MIN of all operations
so far have succeeded.
"""

SLOW_NS = SECOND
"""A database may be slower than the planned rate.

So once this time has passed since the first success, SERVED_MIN operations are enough.
"""

OUTAGE_NS_MIN, OUTAGE_OPERATIONS = 100 * MS, 20
"""A kind of operation counts as down if it has not succeeded for OUTAGE_NS_MIN, and also for as long as
OUTAGE_OPERATIONS operations of this kind usually take.
"""


def find_patience_ns(session: Session) -> int:
    """Returns how long clients may wait for service."""
    test = session.test
    return max(test.recovery_ns, CATCH_UP_NS_MAX + SLOW_NS) + int(OUTAGE_OPERATIONS * SECOND / test.rate)


class ServiceWatch:
    """Counts the operations that succeed after this object was created, to tell when the cluster serves clients."""

    def __init__(self, session: Session, served_max: int) -> None:
        self._recorder, self._now_ns, rate = session.recorder, session.world.now_ns, session.test.rate
        self._served, self._completed = self._recorder.served.copy(), self._recorder.completed.copy()
        self._least = min(SERVED_MIN, max(1, 2 * rate))
        self._planned = min(
            max(self._least, rate * session.test.interval_ns / SECOND * SERVED_SHARE), served_max
        )
        self._idle_ns = self._now_ns() + max(SLOW_NS, int(4 * SECOND / rate))
        self._first_ns = NEVER

    def is_served(self) -> bool:
        """Whether enough operations have succeeded. Reads alone are not enough: each kind of operation that clients send
        must have its share of the successes.

        A client's own `load` may change the kinds, or send nothing between the faults.
        """
        recorder, now_ns, usual = self._recorder, self._now_ns(), self._served
        served, tried = recorder.served - usual, recorder.completed - self._completed
        completed = tried.total()
        tried.update(op.f for op in recorder.list_running())
        if not served:
            return not tried and now_ns > self._idle_ns
        self._first_ns = min(self._first_ns, now_ns)
        # More time cannot raise the share if most clients always fail, for example because their nodes are standbys.
        is_behind = recorder.served.total() < SHARE_MIN * recorder.completed.total()
        if is_behind and served.total() > SHARE_MIN * completed and now_ns - self._first_ns < CATCH_UP_NS_MAX:
            return False
        needed = self._planned if now_ns - self._first_ns < SLOW_NS else self._least
        shares = {f: needed * usual[f] / (2 * usual.total()) for f in tried if usual[f]}
        return served.total() >= needed and all(
            served[f] >= min(round(n), 1 + tried[f] // 4) for f, n in shares.items()
        )


def is_down(session: Session) -> bool:
    """Whether clients send a kind of operation that has worked before, and does not succeed now."""
    recorder, now_ns = session.recorder, session.world.now_ns()
    running = {op.f: op.time for op in sorted(recorder.list_running(), key=lambda op: -op.time)}
    for f, served_ns in recorder.served_ns.items():
        usual_rate = session.test.rate * recorder.served[f] / recorder.completed.total()
        gap_ns = max(OUTAGE_NS_MIN, OUTAGE_OPERATIONS * SECOND / usual_rate)
        if (
            max(recorder.asked_ns[f], now_ns * (now_ns - running.get(f, now_ns) > gap_ns)) - served_ns
            > gap_ns
        ):
            return True
    return False
