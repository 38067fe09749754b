"""The source that reads keys through every node, and compares the answers. Its reads may repair the replicas.

It also gives late writes the time to arrive, so that later reads do not report them as lost. Its answers may be stale, so
the history does not record them as client reads.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, groupby
from typing import Any

import msgspec

from sunder.checkers.health.agreement import SUMMARY, After, Summary
from sunder.harness.core.interpreter import OwnClient, Worker, perform_all
from sunder.harness.core.keys.reads import ask_for, count_readers
from sunder.harness.core.replicas.inspected import Comparison
from sunder.harness.core.session import Session
from sunder.harness.core.spec.client import has_method, takes
from sunder.harness.core.spec.inspector import Lag, Moment
from sunder.harness.core.spec.parts import Timing
from sunder.history import plural
from sunder.history.generator import NEVER
from sunder.history.op import PROBE, READER, Op
from sunder.history.recorder import Recorder
from sunder.workloads.keys import answer_of

CONFIRMATIONS = 2
"""The number of passes in a row in which the nodes must agree on a key, if nothing else shows that they do."""

CONFIRMATIONS_AFTER_DIFFERENCE = 8
"""The same for a key that has differed. A node that asks a random replica may agree by chance, so this number doubles
whenever the key differs again."""

LacksWrite = Callable[[Any, Sequence[Any]], bool]
"""Takes a key and the ids in an answer, and says whether an acknowledged write is missing."""


@dataclass
class _Key:
    """What the nodes have answered for one key."""

    part: Session
    """The session of the key's workload."""
    name: str
    needed: int
    """The number of passes in which the nodes must agree."""
    agreed: int = 0
    """The number of passes in a row in which they did."""
    since_ns: int = 0
    """The time at which the first of these passes had read the key."""
    looked_ns: int = 0
    """When the latest pass began."""
    differs: bool = False
    lag: Lag | None = None
    """Set if the nodes have ever differed on it."""
    lacks_write: bool = False
    """Whether no node shows an acknowledged write. It may still arrive."""
    answers: dict[str, Any] = field(default_factory=dict[str, Any])

    @property
    def is_confirmed(self) -> bool:
        return self.agreed >= self.needed

    def list_behind(self) -> list[str]:
        """Returns the nodes whose answers differ from that of most others."""
        texts = {node: repr(answer) for node, answer in self.answers.items()}
        (usual, _), *_ = Counter(texts.values()).most_common(1)
        return [node for node, text in texts.items() if text != usual]


class _IdRecorder(Recorder):
    """Keeps no events, but notes the ids that each key has returned. The answer of a set or a cart does not show them."""

    def __init__(self, now_ns: Callable[[], int], ids: dict[str, Sequence[Any]]) -> None:
        super().__init__(None, now_ns)
        self._ids = ids

    def complete(self, op: Op) -> Op:
        if op.f == "get" and op.type == "ok":
            self._ids[op.key] = op.value
        return super().complete(op)


class Answers(Comparison):
    """Compares the nodes' answers for some keys. Each key comes with the session of its workload.

    It waits for the `expected` nodes. Any other node may refuse reads, as a standby does. With `lacks_write`, it also waits
    while no node shows an acknowledged write. `written_ns` says when the last write of each key ended.
    """

    means = "answers"

    def __init__(
        self,
        session: Session,
        keys: Sequence[tuple[Session, str]],
        *,
        rest: Moment | None = None,
        written_ns: Mapping[str, int] = {},
        expected: Collection[str] = (),
        lacks_write: LacksWrite | None = None,
        is_judged: bool = False,
        are_replicas_equal: bool = False,
    ) -> None:
        super().__init__()
        self._session, self._world, self._rest = session, session.world, rest
        self._written_ns = written_ns
        self._expected, self._lacks_write, self._is_judged = expected, lacks_write, is_judged
        needed = CONFIRMATIONS if is_judged and not are_replicas_equal else 1
        self._keys = [_Key(part, key, needed) for part, key in keys]
        self._ids: dict[str, dict[str, Sequence[Any]]] = {node: {} for node in session.world.nodes}
        """The ids that each node has last returned for each key."""
        self._clients: dict[tuple[str, str], list[OwnClient]] = {}
        """The readers of each workload and node."""
        self.errors: dict[str, str | None] = {}
        """Says for each node why its last answers are missing."""
        self._attempts = 0
        """The number of passes since the nodes were ready."""
        self.note = _explain_lack_of_source(session)

    @property
    def has_agreed(self) -> bool:
        return all(key.is_confirmed for key in self._keys)

    @property
    def awaits_nodes(self) -> bool:
        return bool(self.silent)

    @property
    def is_done(self) -> bool:
        has_all = len(self.nodes) == len(self._world.nodes) or (self._attempts > 1 and not self.silent)
        return has_all and (super().is_done or not self.nodes)

    @property
    def differing_keys(self) -> list[str]:
        return [key.name for key in self._keys if key.differs]

    def is_settled(self, key: str) -> bool:
        # A node that has served clients, but does not answer now, may be the only one that has a write.
        members = self._session.recorder.serving - self._session.cluster.unusable - {""}
        has_all = members <= {*self.nodes} and not self.errors.keys() & self.nodes
        agrees = any(each.name == key and each.is_confirmed for each in self._keys)
        return self._lacks_write is not None and has_all and agrees

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        """That of the comparison's own reads."""
        client, n = self._session.cluster.client, self._session.test.workload_options.n
        return {name: n for name in ("r", "pr") if takes(client, "read", name)}

    async def poll(self, *, is_last: bool) -> None:
        """One key that still differs is enough to prove that the nodes do, so it is read first."""
        self._attempts += self.ready_ns != NEVER
        await self._find_serving_nodes()
        keys = [key for key in self._keys if not key.is_confirmed or key.lacks_write]
        if not is_last and (suspect := next((key for key in keys if key.differs), None)):
            await self._read_pass([suspect])
            keys = [key for key in keys if key is not suspect and (key.lacks_write or not suspect.differs)]
        await self._read_pass(keys)
        self.silent = tuple(node for node in self.errors if node in self._expected)
        self.missing = [key.name for key in self._keys if key.lacks_write]
        self.is_confirming = not self.has_agreed and all(key.agreed for key in self._keys)
        self.known_ns = max((key.since_ns - self._find_delay_ns(key) for key in self._keys), default=0)
        self.lags = [key.lag for key in self._keys if key.lag]
        for key in self._keys:
            if key.lag:
                key.lag.arrived_ns = key.since_ns - self._find_delay_ns(key) if key.is_confirmed else None

    def describe(self, lag: Lag, after: After) -> str:
        differing = sum(key.lag is not None and key.lag.lacked_ns >= lag.lacked_ns for key in self._keys)
        count = max(differing, len(self.differing_keys))
        keys = f"{count:,} of {plural.count(len(self._keys), 'key')}, such as {lag.key}"
        if not lag.node:
            return f"the values still changed for {keys}"
        return f"{lag.node} still differed from the other nodes on {keys}"

    def close(self) -> None:
        for client in chain(*self._clients.values()):
            client.close()

    def _find_delay_ns(self, key: _Key) -> int:
        """Returns how long after the rest began the last write of a key ended. Its time counts from there."""
        return max(0, self._written_ns.get(key.name, 0) - self._rest.at_ns) if self._rest else 0

    async def _find_serving_nodes(self) -> None:
        """Tries the nodes that have not answered yet. If one of them does, all keys must be compared again."""
        silent = [node for node in self._world.nodes if node not in self.nodes]
        answers = await asyncio.gather(*(self._read(node, self._keys[:1]) for node in silent))
        if new := [node for node, answered in zip(silent, answers, strict=True) if answered]:
            self.nodes = tuple(node for node in self._world.nodes if node in (*self.nodes, *new))
            for key in self._keys:
                key.agreed = 0

    async def _read_pass(self, keys: Sequence[_Key]) -> None:
        began_ns = self._world.now_ns()
        read = await asyncio.gather(*(self._read(node, keys) for node in self.nodes))
        for at, key in enumerate(keys):
            if got := {node: each[at] for node, each in zip(self.nodes, read, strict=True) if at in each}:
                self._compare(key, got, began_ns)

    def _compare(self, key: _Key, got: Mapping[str, Op], began_ns: int) -> None:
        answers = {node: answer_of(done) for node, done in got.items()}
        first = next(iter(answers.values()))
        equal = all(answer == first for answer in answers.values())
        changed = key.agreed > 0 and first not in key.answers.values()
        key.differs, key.answers = changed or not equal, answers
        shown = [self._ids[node][key.name] for node in got if key.name in self._ids[node]]
        if self._lacks_write is not None and shown:
            together = [*dict.fromkeys(chain(*shown))]
            key.lacks_write = all(self._lacks_write(key.name, ids) for ids in (together, *shown))
        if key.differs:
            seen_ns = (
                key.looked_ns if equal else began_ns
            )  # a value that has changed was old in the last pass
            key.lag = Lag(
                next(iter(key.list_behind()), ""), str(key.name), seen_ns - self._find_delay_ns(key)
            )
            if self._is_judged:
                key.needed = max(CONFIRMATIONS_AFTER_DIFFERENCE, key.needed * (2 if key.agreed else 1))
            key.agreed = 0
        elif len(got) == len(self.nodes):
            key.since_ns = key.since_ns if key.agreed else max(done.time for done in got.values())
            key.agreed += 1
        key.looked_ns = began_ns

    async def _read(self, node: str, keys: Sequence[_Key]) -> dict[int, Op]:
        """Reads keys through a node. Returns the completion of each successful read, by the position of its key."""
        limit_seconds, results = Timing.of(self._session.database).last_read_seconds, list[Op | None]()
        stop_ns = self._world.now_ns() + limit_seconds * 1e9

        def goes_on() -> bool:
            self._session.report_progress()
            return self._world.now_ns() < stop_ns

        for name, group in groupby(keys, lambda key: key.part.workload.name):
            own, clients = [*group], self._clients.setdefault((name, node), [])
            part, count = own[0].part, count_readers(self._session, len(own))
            clients += [self._open_reader(part, node, number) for number in range(len(clients), count)]
            asks = [ask_for(part, key.name, final=True) for key in own]
            results += await perform_all(self._world, clients[:count], asks, goes_on=goes_on)
        found = {at: done for at, done in enumerate(results) if done and done.type == "ok"}
        if found:
            self._session.cluster.patience.note_service(node)
        if len(found) < len(keys):
            errors = (done.error for done in results if done and done.type != "ok")
            self.errors[node] = next(errors, f"it had answered only some keys after {limit_seconds:g} s")
        elif keys:
            self.errors.pop(node, None)
        return found

    def _open_reader(self, part: Session, node: str, number: int) -> OwnClient:
        worker = Worker(part.invoker, _IdRecorder(self._world.now_ns, self._ids[node]), part.errors)
        return OwnClient(worker, [node], lambda: f"{READER}-{node}/{number}")

    def record_summary(self) -> None:
        """Records how the comparison at the end of the run has ended, and which nodes did not answer."""
        recorder = self._session.recorder
        summary = Summary(
            keys=len(self._keys),
            nodes=self.nodes,
            differing=len(self.differing_keys),
            agreed_ns=max((key.since_ns for key in self._keys), default=0) if self.has_agreed else None,
            empty=all(each in (None, [], {}) for key in self._keys for each in key.answers.values()),
        )
        recorder.observe(SUMMARY, msgspec.to_builtins(summary))
        for node, error in self.errors.items():
            asked = recorder.invoke(Op(PROBE, "invoke", "answer", node=node))
            recorder.complete(asked.complete_as("fail", error=error))

    def record_differences(self) -> None:
        for key in self._keys:
            for node, answer in key.answers.items() if key.differs else ():
                self._session.recorder.observe("answer", answer, key.name, node)


def _explain_lack_of_source(session: Session) -> str:
    """Says why a run may have only answers to go by."""
    client = session.cluster.client
    if has_method(client, "read_replica") or has_method(client, "digest"):
        return "this run did not measure the replicas"
    return "replicas were not measured: give the client `read_replica` or `digest`"
