"""Ends a run with writes that cannot succeed without each member, because a working majority can hide a broken member.

Different minorities are paused in turn, so that each write needs all the remaining nodes. Nodes are paused and not
killed, because a restart would repair state that is wrong only in memory. checkers/health/members.py judges the writes.
"""

from contextlib import closing
from itertools import product

import msgspec

from sunder.checkers.health.members import UNTESTED
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.cluster.patience import CLUSTER
from sunder.harness.core.interpreter import RETRY_NS, begin_at
from sunder.harness.core.participant import Participant
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.harness.core.spec.parts import Replication, Tolerance
from sunder.harness.core.spec.test import Test
from sunder.history.cluster_state import EXITED
from sunder.history.generator import SECOND
from sunder.nemeses.process import Pause, Resume
from sunder.timeline.observations import MAJORITY_WRITE, MajorityWrite


def needs_member_proof(test: Test) -> bool:
    can_fail_over = Tolerance.of(test.database).fails_over and len(test.nodes) > 2
    # Without faults, the user expects that sunder leaves the nodes alone. A shrunk schedule may have lost its faults.
    may_pause = bool(test.families) or test.schedule is not None
    return can_fail_over and may_pause and not compares_digests(test.database)


class MemberProof(Participant):
    async def finish(self) -> None:
        session, nodes = self.session, self.session.world.nodes
        if reason := await self._explain_impossible():
            session.recorder.observe(UNTESTED, reason)
            return
        unproved = {*nodes}
        for first in range(len(nodes)):
            write = await self._write_without(begin_at(nodes, first)[: (len(nodes) - 1) // 2])
            session.recorder.observe(MAJORITY_WRITE, msgspec.to_builtins(write))
            unproved = unproved if write.error else unproved.intersection(write.paused)
            if not await self._await_nodes() or not unproved:
                return

    async def _explain_impossible(self) -> str:
        session, tolerance = self.session, Tolerance.of(self.session.database)
        formed, exits = session.cluster.formation.first, [each.fault for each in tolerance.expected_exits]
        if tolerance.protected or Pause.family in (*tolerance.excluded_faults, *exits):
            return "`tolerance` does not allow a pause of every node"
        if formed is None or not formed.writer:
            return "the client cannot write a key of sunder's choice"
        if Replication.of(session.database).replicas not in (None, len(session.world.nodes)):
            return "not every node stores every key"
        return (
            "a node was missing at the end"
            if session.cluster.unusable or await session.world.absent()
            else ""
        )

    async def _write_without(self, paused: tuple[str, ...]) -> MajorityWrite:
        world, began_ns = self.session.world, self.session.world.now_ns()
        try:
            if not (await world.inject(Pause(paused))).verified and not await world.absent():
                raise NodeProblem(f"{', '.join(paused)} could not be paused to test the other members")
            error = await self._write([node for node in world.nodes if node not in paused])
        finally:
            await world.inject(Resume(paused))
        return MajorityWrite(paused, round((world.now_ns() - began_ns) / SECOND, 3), error)

    async def _write(self, nodes: list[str]) -> str:
        """Writes through each node in turn. Returns the last error if all still fail after the time for a failover."""
        cluster, world = self.session.cluster, self.session.world
        limits_ns = (cluster.patience.find_limit_ns(cluster.test.recovery_ns, e) for e in (CLUSTER, *nodes))
        # Use the shortest limit, because the write needs all these nodes.
        end_ns, error = world.now_ns() + min(limits_ns), ""
        while True:
            is_last = world.now_ns() > end_ns
            for node, operations in product(nodes, cluster.canaries.list_operations()):
                with closing(cluster.canaries.make(operations)) as canary:
                    if (done := await canary.write(node)).type == "ok":
                        return ""
                error = done.error or "no answer"
            if is_last:
                return error
            await world.sleep(max(RETRY_NS, self.session.test.election_ns // 2))

    async def _await_nodes(self) -> bool:
        """Returns whether all nodes serve again. A former leader first has to find the new one."""
        world = self.session.world
        end_ns = world.now_ns() + world.restart_ns
        while absent := await world.absent():
            if EXITED in absent.values() or world.now_ns() > end_ns:
                return False
            await world.sleep(RETRY_NS)
        return True
