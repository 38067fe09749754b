"""Follows the nodes that keep running after an error of their disk.

Such a node must still answer. The next kill would hide a hang, so sunder asks the node right after the heal. If it needs
a restart by design, it then gets one.
"""

from contextlib import closing

import msgspec

from sunder.checkers.observations import SILENCE, Silence
from sunder.harness.core.cluster.canaries import Canary, list_canary_operations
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


class Survivors:
    """The nodes that have met a file error, or a harm in `needs_restart`, and await their heal."""

    def __init__(self, cluster: RunningCluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._declared = read_harm(Tolerance.of(cluster.database).needs_restart)
        self._hit: dict[tuple[str, type[Action]], Harm] = {}
        """The harm of each node, by the heal that ends it."""

    def concerns(self, step: Action) -> bool:
        """Whether this step may be such a heal."""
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
        world = self._cluster.world
        began_ns = world.now_ns()
        while error := await self._try_requests(node):
            if (waited_ns := world.now_ns() - began_ns) >= self._cluster.test.recovery_ns:
                silence = Silence(node, round(waited_ns / SECOND, 3), error)
                self._recorder.observe(SILENCE, msgspec.to_builtins(silence))
                return
            await world.sleep(RETRY_NS)

    async def _try_requests(self, node: str) -> str:
        """Returns the last error if all requests time out. A write follows the read, because some reads wait for their key."""
        cluster, formed = self._cluster, self._cluster.formation.first
        operations = next(list_canary_operations(cluster), None)
        if operations is None or formed is None or node in (*formed.standbys, *formed.silent):
            return ""
        with closing(Canary(cluster, operations)) as canary:
            done = await canary.read(node)
            if _is_timeout(done):
                done = await canary.write(node)
        return (done.error or "no answer") if _is_timeout(done) else ""


def _is_timeout(done: Op) -> bool:
    return done.type != "ok" and (done.error_class or classify_text(done.error or "no answer")) == "timeout"
