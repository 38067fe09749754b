"""The source that records each member's digest of its own data: after each round, and at the end.

checkers/health/digests.py judges the answers.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from sunder.checkers.health.digests import OBSERVATION, Digest, find_arrivals
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.digests import ask_for_digests, connect
from sunder.harness.core.replicas.loops import LoopWatch
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.harness.core.spec.inspector import Source
from sunder.harness.core.spec.test import Test
from sunder.history.generator import MS
from sunder.history.recorder import Recorder

PAUSE_NS = 250 * MS


def are_compared(test: Test) -> bool:
    """Whether a run records the digests of its members."""
    return compares_digests(test.database) and (test.world.deterministic or not test.ends_with_clients)


def record_digests(
    recorder: Recorder, digests: Iterable[tuple[str, Digest]], meta: Mapping[str, object]
) -> None:
    for node, said in digests:
        recorder.observe(OBSERVATION, msgspec.to_builtins(said), None, node, **meta)


class Members(Source):
    """Asks all running members for their digests. It does not wait for a digest of those that are `excused`.

    `meta` has the stage of the comparison, and its round. With `limit_ns`, a difference that stands still for so long is a
    proof.
    """

    means, unit, pause_ns_min = "digests", "nodes", PAUSE_NS

    def __init__(
        self,
        cluster: RunningCluster,
        recorder: Recorder,
        meta: Mapping[str, object],
        *,
        limit_ns: float | None = None,
        excused: Collection[str] = (),
    ) -> None:
        super().__init__()
        self._cluster, self._recorder, self._meta = cluster, recorder, meta
        self._limit_ns, self._excused = limit_ns, excused
        self._answers: dict[str, list[Digest]] = {}
        """The recorded answers of each running member."""
        self._connections: list[DriverConnection] = []
        self._loops = LoopWatch(cluster, recorder)
        self.changed_ns = cluster.world.now_ns()

    def list_without_digest(self) -> list[str]:
        return [node for node, own in self._answers.items() if not own[-1].digest]

    @property
    def has_agreed(self) -> bool:
        awaited = {
            node: own for node, own in self._answers.items() if own[-1].digest or node not in self._excused
        }
        return self._have_arrived(awaited)

    def _have_arrived(self, answers: Mapping[str, Sequence[Digest]]) -> bool:
        return len(find_arrivals(answers)) == len(answers)

    async def poll(self, *, is_last: bool) -> None:
        """Records each answer that is new, and all answers of the last poll."""
        if self.known_ns is None:
            await self._find_members()
        now_ns, still_since_ns = self._cluster.world.now_ns, self.changed_ns or 0
        asked_ns = now_ns()
        latest = dict(zip(self._answers, await ask_for_digests(self._connections), strict=True))
        for node, said in latest.items():
            own = self._answers[node]
            is_new = not own or (own[-1].digest, own[-1].position) != (said.digest, said.position)
            if is_new or is_last:
                own.append(said)
                record_digests(self._recorder, [(node, said)], self._meta)
            self.changed_ns = now_ns() if is_new else self.changed_ns
        has_stood_still = self._limit_ns and self.changed_ns == still_since_ns <= asked_ns - self._limit_ns
        if is_last and has_stood_still and len({each for each in latest.values() if each.digest}) > 1:
            self.proof = "the members reported different digests"
        if not (is_last or self.has_agreed):
            await self._look_for_loops(latest)

    async def _look_for_loops(self, latest: Mapping[str, Digest]) -> None:
        await self._loops.note(latest)
        self.is_confirming = self._loops.is_counting

    async def _find_members(self) -> None:
        cluster, world = self._cluster, self._cluster.world
        away = {node: f"it was not running ({why})" for node, why in (await world.absent()).items()}
        away |= dict.fromkeys(sorted(cluster.unusable), "it had left the cluster")
        record_digests(self._recorder, ((node, Digest(away=why)) for node, why in away.items()), self._meta)
        self._answers = {node: [] for node in world.nodes if node not in away}
        self._connections, self.known_ns = connect(cluster, self._answers), world.now_ns()

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


class MembersUnderLoad(Members):
    """The same while clients write. Then only positions can be compared."""

    def _have_arrived(self, answers: Mapping[str, Sequence[Digest]]) -> bool:
        is_blind = all(own[-1].digest and own[-1].position is None for own in answers.values())
        return is_blind or len(find_arrivals(answers, by_position=True)) == len(answers)

    async def _look_for_loops(self, latest: Mapping[str, Digest]) -> None:
        """A member that stays behind may just be busy."""
