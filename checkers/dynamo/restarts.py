"""Checks that a restarted node still has the acknowledged writes that it had time to sync (setbacks.py).

The other replicas soon repair such a node, so the final reads cannot see the loss.
"""

from sunder.checkers.dynamo.setbacks import Setbacks
from sunder.checkers.dynamo.sightings import RESTART, ReplicaChecker
from sunder.checkers.guarantees import REPLICATION
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.verdict import Findings, Verdict
from sunder.history.history import History, get_guarantee_options
from sunder.timeline.observations import STORED


class Restarts(ReplicaChecker):
    name = "restarts"
    claim = "a restarted node has the acknowledged writes that it had before"
    rank = (Kind("forgotten-write", "Forgotten write", Category.DIVERGENCE),)

    @classmethod
    def notices(cls, history: History) -> bool:
        is_durable = get_guarantee_options(history, REPLICATION).get("durable")
        return bool(history.select_observations(STORED, None if is_durable else RESTART))

    def check(self, history: History) -> Verdict:
        setbacks, found, kind = history.once(Setbacks), Findings(self), "forgotten-write"
        for each in setbacks.found[True]:
            found.add(kind, [each.after.probe.index], setbacks.explain, kind, each, key=each.write.key)
        return self.conclude(
            history, found, setbacks.judged[True], "no node was read before and after a restart"
        )
