"""Follows the nodes that keep running after an error of their disk.

Such a node must still answer. The next kill would hide that it hangs, so sunder sends it requests right after the heal.
If the database declares that it needs a restart after this harm, the node is then restarted.
"""

from contextlib import closing

import msgspec

from sunder.checkers.health.recovery import SECONDS_MIN
from sunder.harness.common.tasks import wait_at_most
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.interpreter import RETRY_NS
from sunder.harness.core.spec.parts import Tolerance
from sunder.history.errors import classify_text
from sunder.history.generator import SECOND
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.nemeses.custom import DEAD
from sunder.nemeses.fault import Action, Disruption, Evidence
from sunder.nemeses.harm import Harm, read_harm
from sunder.nemeses.target import nodes_in
from sunder.timeline.observations import SILENCE, Silence


class Survivors:
    """The running nodes that have had a file error, or a harm listed in `Tolerance.needs_restart`, and are not healed yet."""

    def __init__(self, cluster: RunningCluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._declared = read_harm(Tolerance.of(cluster.database).needs_restart)
        self._hit: dict[tuple[str, type[Action]], Harm] = {}
        """Maps each node and the class of the heal that it waits for to the harm that it has had."""

    def concerns(self, step: Action) -> bool:
        """Whether this step may be the heal of one of these nodes."""
        return any(heal is type(step) for _, heal in self._hit)

    def follow(self, step: Action, harm: Harm, evidence: Evidence) -> dict[str, Harm]:
        """Notes a completed step. Returns the survivors that it has healed, each with its harm."""
        if isinstance(step, Disruption):
            if evidence.verified and Harm.DOWN not in harm and harm & (Harm.FILE_ERROR | self._declared):
                self._hit |= {(node, step.heal): harm for node in nodes_in(step)}
            return {}
        healed = {node: self._hit.pop((node, type(step)), None) for node in nodes_in(step)}
        return {node: harm for node, harm in healed.items() if harm and evidence.before.get(node) != DEAD}

    def needs_restart(self, harm: Harm) -> bool:
        return bool(harm & self._declared)

    async def ask(self, node: str) -> None:
        """Waits for any answer of a node, even an error. Records a `Silence` if none comes within the time to recover."""
        world, error = self._cluster.world, "no answer"
        patience_ns = max(round(SECONDS_MIN * SECOND), self._cluster.test.recovery_ns)

        async def await_answer() -> None:
            nonlocal error
            while await self._must_answer(node) and (error := await self._try_requests(node)):
                await world.sleep(RETRY_NS)

        # A client's own timeout may be longer than the time that is left for this step.
        asking = world.spawn(await_answer(), name="survivor")
        try:
            await wait_at_most(world.sleep(patience_ns), asking)
            if asking.done():
                return asking.result()
            self._recorder.observe(SILENCE, msgspec.to_builtins(Silence(node, patience_ns / SECOND, error)))
        finally:
            asking.cancel()

    async def _must_answer(self, node: str) -> bool:
        """Whether silence of this node would be a failure.

        It is not for a standby, which may ignore clients by design. Nor is it for a dead node, which some drivers
        report as a timeout.
        """
        formation = self._cluster.formation
        if (formed := formation.first) is None or formed.canary_error:
            return False
        has_role = node in (*formed.standbys, *formed.silent) or formation.refuses_by_design(node)
        return not has_role and await self._cluster.world.node(node).state() != DEAD

    async def _try_requests(self, node: str) -> str:
        """Sends reads and writes to a node. Returns the last error if all of them time out, or else "".

        A write follows each read, because some reads block until their key exists.
        """
        error = ""
        for operations in self._cluster.canaries.list_operations():
            with closing(self._cluster.canaries.make(operations)) as canary:
                for request in (canary.read, canary.write):
                    if not _is_timeout(done := await request(node)):
                        return ""
                    error = done.error or "no answer"
        return error


def _is_timeout(done: Op) -> bool:
    return done.type != "ok" and (done.error_class or classify_text(done.error or "no answer")) == "timeout"
