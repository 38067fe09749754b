"""Times the convergence with digests, as well as they allow.

Theory of operation. Once every node has reported the same digest after a heal, all of them have the writes from before
it. That is the upper bound. With a leader, it is enough that each node reaches the highest position of the first answers.

The lower bound is harder, because new writes make digests differ too. A difference counts in three cases:

* A node has not reached that position.
* No client has written since some time. The difference has then lasted from that time on.
* The digests of this database usually agree right after a write, which a *control* shows. A long series of differences
  is then no chance.

If none of them applies, and the digests agree only when the clients rest, the time counts from the last write.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256

from sunder.checkers.health.agreement import After
from sunder.checkers.health.digests import Digest, find_arrivals
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.spec.client import has_leader
from sunder.harness.core.spec.inspector import Lag, Source
from sunder.history.generator import MS, SECOND
from sunder.history.recorder import Recorder

CONTROL_POLLS, CONTROL_DIFFERENCES_MAX = 10, 2
"""The control polls so often, each time after a new write. It fails if the digests differ more often than this."""

CONTROL_PAUSE_NS, REST_NS = 25 * MS, SECOND
"""How often the control looks for a new write, and how long it waits for one."""

CHANCE_POLLS = 2
"""Even after a successful control, so many differences before the agreement may come from new writes."""

LOADED_NS_MAX = SECOND
"""If clients write for longer than this after a heal, and no difference counts, the bounds would be too wide to be of use."""


async def ask_for_digests(connections: Iterable[DriverConnection]) -> list[Digest]:
    """Returns a digest of each node. Those of nodes with different parts of the data can be compared too."""
    answers = await asyncio.gather(*(each.digest() for each in connections))
    parts: dict[str, Counter[str]] = {}
    for answer in answers:
        for part, digest in answer.items() if isinstance(answer, dict) else ():
            parts.setdefault(part, Counter())[digest] += 1
    # For a part that a node does not store, it gets the digest that most replicas of this part have.
    usual = {part: counts.most_common(1)[0][0] for part, counts in parts.items()}
    return [_combine(usual | answer) if isinstance(answer, dict) else answer for answer in answers]


def _combine(parts: Mapping[str, str]) -> Digest:
    return Digest(f"hash {sha256(repr(sorted(parts.items())).encode()).hexdigest()[:16]}")


def connect(cluster: RunningCluster, nodes: Iterable[str]) -> list[DriverConnection]:
    return [cluster.connection_to(lambda _, node=node: cluster.node(node)) for node in nodes]


class Digests:
    """What a run knows about the digests of its database."""

    def __init__(
        self, cluster: RunningCluster, recorder: Recorder, ledger: Ledger, *, reads_may_repair: bool
    ) -> None:
        self.cluster, self.recorder, self.ledger = cluster, recorder, ledger
        self.is_ordered = has_leader(cluster.client) or not reads_may_repair
        """Whether all nodes apply the same writes in the same order, so that positions can be compared."""
        self.has_passed_control = False

    async def control(self, connections: Sequence[DriverConnection]) -> bool:
        """Finds out whether the digests agree although clients write. Returns False if they have stopped writing."""
        world, differences = self.cluster.world, 0
        for _ in range(CONTROL_POLLS):
            since_ns = world.now_ns()
            while self.ledger.written_ns <= since_ns:
                if world.now_ns() > since_ns + REST_NS:
                    return False
                await world.sleep(CONTROL_PAUSE_NS)
                self.recorder.catch_up()
            first, *others = await ask_for_digests(connections)
            differences += not first.digest or any(each != first for each in others)
            if differences > CONTROL_DIFFERENCES_MAX:
                return True
        self.has_passed_control = True
        return True


class EqualDigests(Source):
    """Polls the digests of some members after a heal."""

    means, unit = "digests", "nodes"

    def __init__(self, digests: Digests, nodes: tuple[str, ...], healed_ns: int) -> None:
        super().__init__()
        self._digests, self._healed_ns, self._now_ns = digests, healed_ns, digests.cluster.world.now_ns
        self.nodes, self._connections = nodes, connect(digests.cluster, nodes)
        self._answers: dict[str, list[Digest]] = {node: [] for node in self.nodes}
        self._differed_ns: list[int] = []
        """When each poll began that found a difference."""
        self._proved_ns = 0
        """The longest lag that needs no control to be certain."""
        self._loaded_until_ns = healed_ns
        """Until when clients have written during the polls, unless positions were compared."""
        self._odd = Counter[str]()
        """How often each node has differed from most others."""

    async def poll(self, *, is_last: bool) -> None:
        asked_ns = self._now_ns()
        latest = dict(zip(self.nodes, await ask_for_digests(self._connections), strict=True))
        self.silent = tuple(node for node, said in latest.items() if not said.digest)
        if self.silent:
            return
        self.known_ns = self.known_ns or self._now_ns()
        for node, said in latest.items():
            self._answers[node] += [] if said in self._answers[node] else [said]
        has_positions = self._digests.is_ordered and all(
            said.position is not None for said in latest.values()
        )
        arrived = find_arrivals(self._answers, by_position=has_positions)
        if len(arrived) == len(self.nodes):
            await self._end()
            return
        self._differed_ns.append(asked_ns)
        if has_positions:
            self._odd = Counter(node for node in self.nodes if node not in arrived)
            self._proved_ns = asked_ns - self._healed_ns
        else:
            usual, _ = Counter(latest.values()).most_common(1)[0]
            self._odd.update(node for node, said in latest.items() if said != usual)
            self._note_load()
            self._proved_ns = max(self._proved_ns, asked_ns - self._loaded_until_ns)
        self._set_lag(None, is_vague=self._is_vague)

    def describe(self, lag: Lag, after: After) -> str:
        return f"the digest of {lag.node} still differed"

    def close(self) -> None:
        super().close()
        for connection in self._connections:
            connection.close()

    @property
    def _is_vague(self) -> bool:
        return (
            self._loaded_until_ns - self._healed_ns > LOADED_NS_MAX and not self._digests.has_passed_control
        )

    def _note_load(self) -> None:
        ledger = self._digests.ledger
        self._digests.recorder.catch_up()
        self._loaded_until_ns = max(
            self._healed_ns, self._now_ns() if ledger.is_writing else ledger.written_ns
        )

    async def _end(self) -> None:
        if not self._differed_ns:
            return
        agreed_ns = self._now_ns()
        self._set_lag(agreed_ns, is_vague=False)
        if self._is_vague:
            clients_write = await self._digests.control(self._connections)
            is_at_rest = not clients_write and self._digests.ledger.written_ns <= agreed_ns
            if is_at_rest:
                self._note_load()
            self._set_lag(agreed_ns, is_vague=is_at_rest)

    def _set_lag(self, arrived_ns: int | None, *, is_vague: bool) -> None:
        """Describes the difference as one lag, because digests do not show when each single node has caught up."""
        lacked_ns = self._healed_ns + self._proved_ns
        if is_vague:
            lacked_ns = self._differed_ns[-1]
        elif self._digests.has_passed_control:
            lacked_ns = max([lacked_ns, *self._differed_ns[:-CHANCE_POLLS][-1:]])
        self.written_ns = self._loaded_until_ns if is_vague else None
        self.lags = [Lag(self._odd.most_common(1)[0][0], "", lacked_ns, arrived_ns)]
