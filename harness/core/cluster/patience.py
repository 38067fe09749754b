"""Keeps a run from waiting again and again for a node or a cluster that does not recover.

Many steps wait for service: the end of a round, the recovery, the final reads, and the last proofs. Each has its own
time limit. If one of them gives up, its *subject* (a node, or the whole cluster) is *overdue*, and the later waits for
it count the time already spent. They end when the database has had all the time that it declares. After a success, or a
step of the nemesis, each wait has its full limit again.
"""

from sunder.harness.core.spec.parts import Timing
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.history.generator import SECOND

CLUSTER = ""
"""The subject of a wait for the whole cluster: until it has formed, and serves every kind of operation."""


class Patience:
    """Tracks which subjects are overdue. The subject of a wait is `CLUSTER`, or a node that must serve reads."""

    def __init__(self, test: Test, world: RunningWorld) -> None:
        self._test, self._world = test, world
        self.has_roles = True
        """Whether a node may refuse reads by design. False once the first proof has found no standby."""
        self._since_ns: dict[str, int] = {}
        """For each overdue subject, the start of the first wait that has given up."""
        self._recovered_ns = 0

    def find_limit_ns(self, own_ns: float, *subjects: str) -> int:
        """Returns how long to wait from now, until one of the subjects serves. `own_ns` is the wait's own limit.

        Even an overdue subject gets a short wait, because it may have just come back.
        """
        test, world = self._test, self._world
        if test.is_impatient:
            return int(min(own_ns, test.short_wait_ns))
        if (since_ns := self.find_start_ns(*subjects)) is None:
            return int(own_ns)
        # The limits for reads and for forming the cluster count from the end of the recovery, which a slow restart
        # delays.
        timing, recovered_ns = Timing.of(test.database), max(since_ns + test.recovery_ns, self._recovered_ns)
        serving_ns = recovered_ns + max(timing.last_read_seconds, timing.formation_seconds) * SECOND
        end_ns = max(serving_ns, since_ns + world.restart_ns)
        return int(min(own_ns, max(test.short_wait_ns, end_ns - world.now_ns())))

    def find_start_ns(self, *subjects: str) -> int | None:
        """Returns since when the run has waited for all these subjects. Returns None unless all are overdue."""
        if subjects and all(each in self._since_ns for each in subjects):
            return max(self._since_ns[each] for each in subjects)
        return None

    def note_recovery(self) -> None:
        """Notes that a wait for the nodes has just succeeded: none is late, and the cluster has formed."""
        self._recovered_ns = self._world.now_ns()

    def give_up(self, since_ns: int, *subjects: str) -> None:
        """Notes that these subjects have not served during a whole wait, which began at `since_ns`."""
        if {*subjects} >= {*self._world.nodes}:
            subjects = (*subjects, CLUSTER)
        for each in subjects:
            if each == CLUSTER or not self.has_roles:
                self._since_ns.setdefault(each, since_ns)

    def note_service(self, subject: str) -> None:
        self._since_ns.pop(subject, None)

    def renew(self) -> None:
        """Forgets all earlier waits, because a fault or a heal has changed the cluster."""
        self._since_ns.clear()
