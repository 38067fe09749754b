"""Compares the replicas after a round, until all of them agree.

`KeyComparison` reads keys through every node. At the end of a run, it also gives late writes the time to arrive, so
that the final reads do not report them as lost. Its answers may be stale, so the history does not record them as client
reads. `InspectedComparison` is for a database whose inspector can compare the replicas directly.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import chain, groupby
from typing import Any

import msgspec

from sunder.checkers.health.agreement import Last, Round, describe_keys
from sunder.checkers.registers.overwrites import UNORDERED
from sunder.harness.core.interpreter import OwnClient, Worker, perform_all
from sunder.harness.core.rounds.reads import ask_for, count_readers
from sunder.harness.core.rounds.stopwatch import PAUSE_NS_MIN, Stopwatch
from sunder.harness.core.session import Session
from sunder.harness.core.spec.client import takes
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Replication, Timing
from sunder.history.op import PROBE, READER, Op
from sunder.history.recorder import Recorder
from sunder.workloads.keys import answer_of

PATIENCE_NS = 8_000_000_000
"""How long to wait for agreement after all nodes are back, even if the database does not guarantee it."""

SHORT_PATIENCE_NS = 1_000_000_000
"""Replaces it after an earlier round has waited for agreement in vain."""

CONFIRMATIONS = 2
"""If agreement is guaranteed, the number of passes in a row in which the nodes must agree on a key."""

CONFIRMATIONS_AFTER_DIFFERENCE = 8
"""The same for a key that has differed. A node that asks a random replica may agree by chance, so this number doubles
whenever the key differs again."""

LacksWrite = Callable[[Any, Sequence[Any]], bool]
"""Takes a key and the ids in an answer, and says whether an acknowledged write is missing."""


class Comparison:
    """Compares the replicas while the nodes recover. `run` does not give up before `nodes_are_back` was called."""

    def __init__(self, session: Session, stopwatch: Stopwatch | None) -> None:
        self._session, self._world, self._stopwatch = session, session.world, stopwatch
        self._began_ns = session.world.now_ns()
        self._recovered_ns: int | None = None
        self._guarantees = Checks.of(session.database).guarantees_by_checker(session.workload)
        self._judged = {*filter(self._guarantees.get, self._guarantees), *session.test.checker_names}
        self.must_agree = "convergence" in self._judged
        self.judges_losses = (
            "lost_writes" in self._judged and self._guarantees.get("lost_writes") != UNORDERED
        )
        self.patience_ns = PATIENCE_NS
        self.difference = ""
        """What still differed when `run` ended."""

    @property
    def silent(self) -> dict[str, str | None]:
        """The expected nodes that did not answer, each with its error."""
        return {}

    def nodes_are_back(self) -> None:
        self._recovered_ns = self._world.now_ns()

    async def run(self) -> None:
        """Compares until the replicas agree or the time is over. Records the convergence time if there is a stopwatch."""

    def is_settled(self, key: str) -> bool:
        """Whether an acknowledged write is certainly lost if a read of this key lacks it after `run`."""
        return False

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        """The quorum that such a read needs."""
        return {}

    def _is_late(self, *, is_judged: bool) -> bool:
        if self._recovered_ns is None:
            return False
        parameters: Mapping[str, Any] = self._guarantees.get("convergence") or {}
        # Continue a little after the limit, because only a difference after the limit proves a violation.
        allowed_ns = max(self._session.test.recovery_ns, parameters.get("seconds_max", 0) * 1.2e9)
        patience_ns = self._session.cluster.patience.find_limit_ns(self.patience_ns)
        return self._world.now_ns() >= max(
            self._recovered_ns + patience_ns, self._began_ns + allowed_ns * is_judged
        )


class InspectedComparison(Comparison):
    """Asks the inspector which parts of the data differ.

    If the cluster `is_loaded`, new writes keep making differences. Then each part only has to be equal once.
    """

    def __init__(self, session: Session, stopwatch: Stopwatch, *, is_loaded: bool, is_last: bool) -> None:
        super().__init__(session, stopwatch)
        self._watch, self._is_loaded, self._is_last = stopwatch, is_loaded, is_last
        self.must_agree = Replication.of(session.database).converges or bool(
            session.test.convergence_max_seconds
        )
        self._pending: Any = None
        """The task that looks for writes outside the replicas, such as hints. The comparison does not wait for it."""
        self._unsettled: Collection[str] | None = None

    def is_settled(self, key: str) -> bool:
        return self._unsettled is not None and key not in self._unsettled

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        return self._session.inspector.settled_quorum

    async def run(self) -> None:
        try:
            await self._compare()
        finally:
            if self._pending is not None:
                self._pending.cancel()

    async def _compare(self) -> None:
        world, watch, upper_ns = self._world, self._watch, None
        differing: set[str] | None = None
        settles = self.judges_losses and not (self._is_loaded or self._is_last)
        while True:
            looked_ns, is_over = world.now_ns(), await self._is_over()
            if settles and (self._pending is None or self._pending.done()):
                self._pending = world.spawn(self._session.inspector.find_pending_keys(), name="pending-keys")
            if (found := await self._session.inspector.find_differences()) is not None:
                differing = differing & {*found} if differing and self._is_loaded else {*found}
                more = f" (and {len(differing) - 1} more)" if len(differing) > 1 else ""
                self.difference = (
                    f"the replicas of {min(differing)}{more} still differed" if differing else ""
                )
                watch.note_pass(len(differing), self.difference)
                if not differing:
                    upper_ns = watch.measure_agreement(world.now_ns())
                    self._unsettled = self._pending.result() if settles and self._pending.done() else None
                    break
                watch.note_difference(looked_ns)
            if is_over:
                break
            await world.sleep(watch.pause_ns)
        watch.record(upper_ns, "digests", "token ranges", world.nodes)

    async def _is_over(self) -> bool:
        if self._recovered_ns is None:
            return False
        if self._is_last or self._is_late(is_judged=self.must_agree):  # the last recovery has its own rules
            return True
        return not self.must_agree and (self._is_loaded or await self._session.inspector.is_settled())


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
    lacks_write: bool = False
    """Whether the nodes agree, but an acknowledged write is missing. It may still arrive."""
    answers: dict[str, Any] = field(default_factory=dict[str, Any])

    def list_behind(self) -> list[str]:
        """Returns the nodes whose answers differ from that of most others."""
        if not self.differs:
            return []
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


class KeyComparison(Comparison):
    """Compares the nodes' answers for some keys. Each key comes with the session of its workload.

    It waits for the `expected` nodes. Any other node may refuse reads, as a standby does.
    """

    def __init__(
        self,
        session: Session,
        stopwatch: Stopwatch | None,
        keys: Sequence[tuple[Session, str]],
        expected: Collection[str] = (),
    ) -> None:
        super().__init__(session, stopwatch)
        self._is_judged = self.must_agree
        self._expected = expected
        self._keys = [_Key(part, key, CONFIRMATIONS if self.must_agree else 1) for part, key in keys]
        self._lacks_write: LacksWrite | None = None
        self._ids: dict[str, Sequence[Any]] = {}
        self._clients: dict[tuple[str, str], list[OwnClient]] = {}
        """The readers of each workload and node."""
        self._serving: list[str] = []
        """The nodes that have answered a read."""
        self._errors: dict[str, str | None] = {}
        """Says for each node why its last answers are missing."""
        self._differed_ns = 0
        self._has_agreed = False

    def await_writes(self, lacks_write: LacksWrite, *, is_last: bool) -> None:
        """Also waits while the nodes agree on values that lack an acknowledged write. It may still arrive.

        The comparison that `is_last` waits as long for nodes that differ, because the final reads must judge every key.
        """
        self._lacks_write = lacks_write
        self._is_judged |= is_last
        for key in self._keys if is_last else ():
            key.needed = CONFIRMATIONS

    def is_settled(self, key: str) -> bool:
        # A node that has served clients, but does not answer now, may be the only one that has a write.
        members = self._session.recorder.serving - self._session.cluster.unusable - {""}
        has_all = members <= {*self._serving} and not self._errors.keys() & self._serving
        agrees = any(each.name == key and each.agreed >= each.needed for each in self._keys)
        return self._lacks_write is not None and has_all and agrees

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        """That of the comparison's own reads."""
        client, n = self._session.cluster.client, self._session.test.workload_options.n
        return {name: n for name in ("r", "pr") if takes(client, "read", name)}

    @property
    def lacking_keys(self) -> list[str]:
        """The keys on which the nodes agree, although an acknowledged write is missing."""
        return [key.name for key in self._keys if key.lacks_write]

    @property
    def differing_keys(self) -> list[str]:
        return [key.name for key in self._keys if key.differs]

    @property
    def silent(self) -> dict[str, str | None]:
        return {node: error for node, error in self._errors.items() if node in self._expected}

    async def run(self) -> None:
        world, watch, attempts = self._world, self._stopwatch, 0
        with closing(self):
            while True:
                attempts += self._recovered_ns is not None
                await self._find_serving_nodes()
                await self._read_pass(
                    [key for key in self._keys if key.agreed < key.needed or key.lacks_write]
                )
                self._has_agreed = all(key.agreed >= key.needed for key in self._keys)
                complete = len(self._serving) == len(world.nodes) or (attempts > 1 and not self.silent)
                settled = self._has_agreed and not self.lacking_keys
                self.difference = describe_keys(self._summarize()) if self.differing_keys else ""
                if watch:
                    watch.note_pass(len(self.differing_keys), self.difference, self._find_last())
                if complete and (settled or not self._serving):
                    break
                if self._is_late(is_judged=self._is_judged or bool(self.silent or self.lacking_keys)):
                    break
                confirms = not self._has_agreed and all(key.agreed for key in self._keys)
                await world.sleep(watch.pause_ns if watch and not confirms else PAUSE_NS_MIN)
        if watch:
            written = self._session.keys.written_ns
            times = (watch.measure_agreement(key.since_ns, written.get(key.name, 0)) for key in self._keys)
            watch.record(max(times) if self._has_agreed else None, "answers", "keys", tuple(self._serving))

    def close(self) -> None:
        for client in chain(*self._clients.values()):
            client.close()

    async def _find_serving_nodes(self) -> None:
        """Tries the nodes that have not answered yet. If one of them does, all keys must be compared again."""
        silent = [node for node in self._world.nodes if node not in self._serving]
        answers = await asyncio.gather(*(self._read(node, self._keys[:1]) for node in silent))
        if new := [node for node, answered in zip(silent, answers, strict=True) if answered]:
            self._serving = [node for node in self._world.nodes if node in (*self._serving, *new)]
            for key in self._keys:
                key.agreed = 0

    async def _read_pass(self, keys: Sequence[_Key]) -> None:
        began_ns = self._world.now_ns()
        read = await asyncio.gather(*(self._read(node, keys) for node in self._serving))
        for at, key in enumerate(keys):
            got = {node: each[at] for node, each in zip(self._serving, read, strict=True) if at in each}
            if not got:
                continue
            answers = {node: answer_of(done) for node, done in got.items()}
            first = next(iter(answers.values()))
            equal = all(answer == first for answer in answers.values())
            changed = key.agreed > 0 and first not in key.answers.values()
            key.differs, key.answers = changed or not equal, answers
            if self._lacks_write is not None and key.name in self._ids:
                key.lacks_write = equal and self._lacks_write(key.name, self._ids[key.name])
            if self._stopwatch and key.differs:
                seen_ns = (
                    key.looked_ns if equal else began_ns
                )  # a value that has changed was old in the last pass
                self._stopwatch.note_difference(seen_ns, self._session.keys.written_ns.get(key.name, 0))
            key.looked_ns = began_ns
            if key.differs:
                self._differed_ns = began_ns
                if self._is_judged:
                    key.needed = max(CONFIRMATIONS_AFTER_DIFFERENCE, key.needed * (2 if key.agreed else 1))
                key.agreed = 0
            elif len(got) == len(self._serving):
                key.since_ns = key.since_ns if key.agreed else max(done.time for done in got.values())
                key.agreed += 1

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
            self._errors[node] = next(errors, f"it had answered only some keys after {limit_seconds:g} s")
        elif keys:
            self._errors.pop(node, None)
        return found

    def _open_reader(self, part: Session, node: str, number: int) -> OwnClient:
        worker = Worker(part.invoker, _IdRecorder(self._world.now_ns, self._ids), part.errors)
        return OwnClient(worker, [node], lambda: f"{READER}-{node}/{number}")

    def _find_last(self) -> Last | None:
        """Returns a key that still differs, with a node that differs from most others."""
        return next((Last(node, str(key.name)) for key in self._keys for node in key.list_behind()), None)

    def _summarize(self) -> Round:
        differing = [key for key in self._keys if key.differs]
        behind = {node for key in differing for node in key.list_behind()}
        return Round(
            keys=len(self._keys),
            nodes=tuple(self._serving),
            differing=len(differing),
            behind=tuple(sorted(behind)),
            example=str(differing[0].name) if differing else "",
            differed_ns=self._differed_ns,
            agreed_ns=max((key.since_ns for key in self._keys), default=0) if self._has_agreed else None,
            empty=all(each in (None, [], {}) for key in self._keys for each in key.answers.values()),
        )

    def record_summary(self) -> None:
        """Records how the comparison at the end of the run has ended, and which nodes did not answer."""
        recorder = self._session.recorder
        recorder.observe("agreement", msgspec.to_builtins(self._summarize()))
        for node, error in self._errors.items():
            asked = recorder.invoke(Op(PROBE, "invoke", "answer", node=node))
            recorder.complete(asked.complete_as("fail", error=error))

    def record_differences(self) -> None:
        for key in self._keys:
            for node, answer in key.answers.items() if key.differs else ():
                self._session.recorder.observe("answer", answer, key.name, node)
