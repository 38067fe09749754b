"""Compares the nodes after the heal, until all of them give the same answers.

`compare_digests` asks each member for a digest of its own copy (checkers/health/digests.py). `Comparison` reads keys through
every node. This measures the convergence time of a user's database (checkers/health/agreement.py). It also gives late writes the time to
arrive, so that the final reads do not report them as lost. The answers may be stale, so the history records them as
observations of the process PROBE, and not as reads by clients.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing, closing, suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec

from sunder.checkers.health.agreement import Round
from sunder.checkers.health.digests import OBSERVATION, Digest, find_common_digest
from sunder.checkers.registers.lost_writes import lacks_writes
from sunder.checkers.registers.overwrites import UNORDERED
from sunder.checkers.verdict import Undecidable
from sunder.harness.core.guarantees import compares_digests, needs_short_lived_keys
from sunder.harness.core.phases.observation import report_progress
from sunder.harness.core.session import Session
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import PROBE, READER, Header, Op
from sunder.history.recorder import Recorder
from sunder.workloads.invoker import Invoker
from sunder.workloads.pass_through import Declared

READERS = 8
"""The number of reads that run at the same time through one node."""

PATIENCE_NS = 8_000_000_000
"""How long to wait for agreement after all nodes are back, even if the database does not guarantee it."""

PAUSE_NS_MIN = 50_000_000
PAUSE_SHARE = 0.05
"""The pause between two rounds, as a share of the time so far. It decides how exact the convergence time is."""

CONFIRMATIONS = 2
"""If agreement is guaranteed, the number of rounds in a row in which the nodes must agree on a key."""

CONFIRMATIONS_AFTER_DIFFERENCE = 8
"""The same for a key that has differed. A node that asks a random replica may agree by chance, so this number doubles
whenever the key differs again."""


DIGEST_PAUSE_NS = 250_000_000
FIRST_DIGEST_ATTEMPTS = 8


async def record_first_digest(session: Session) -> None:
    """Records the digests before the clients start. A digest that is still the same at the end proves nothing."""
    if not compares_digests(session.database) or session.test.ends_with_clients:
        return
    cluster = session.cluster

    async def ask(node: str) -> Digest:
        async with aclosing(cluster.connection_to(lambda _: cluster.node(node))) as connection:
            return await connection.digest()

    for attempts_left in reversed(range(FIRST_DIGEST_ATTEMPTS)):
        answers = await asyncio.gather(*map(ask, session.world.nodes))
        if not attempts_left or not all(each.error for each in answers):
            for node, said in zip(session.world.nodes, answers, strict=True):
                _record_digest(session, node, said, "before")
            return
        await session.world.sleep(DIGEST_PAUSE_NS)


async def compare_digests(session: Session) -> None:
    """Asks all running members for their digests until they agree, or until no answer has changed for the recovery time.

    While answers still change, it waits up to three times as long.
    """
    if not compares_digests(session.database):
        return
    world, cluster, limit_ns = session.world, session.cluster, session.test.recovery_ns
    away = {node: f"it was not running ({why})" for node, why in (await world.absent()).items()}
    away |= dict.fromkeys(sorted(cluster.unusable), "it had left the cluster")
    for node, why in away.items():
        _record_digest(session, node, Digest(away=why), "after")
    answers: dict[str, list[Digest]] = {node: [] for node in world.nodes if node not in away}
    began_ns = changed_ns = world.now_ns()
    async with AsyncExitStack() as stack:
        connections = [
            await stack.enter_async_context(
                aclosing(cluster.connection_to(lambda _, node=node: cluster.node(node)))
            )
            for node in answers
        ]
        while answers:
            is_last = world.now_ns() > min(changed_ns + limit_ns, began_ns + 3 * limit_ns)
            latest = await asyncio.gather(*(each.digest() for each in connections))
            for (node, own), said in zip(answers.items(), latest, strict=True):
                is_new = not own or (own[-1].digest, own[-1].position) != (said.digest, said.position)
                if is_new or is_last:
                    own.append(said)
                    _record_digest(session, node, said, "after")
                    changed_ns = world.now_ns()
            if is_last or find_common_digest(answers):
                return
            report_progress(session)
            await world.sleep(DIGEST_PAUSE_NS)


def _record_digest(session: Session, node: str, said: Digest, stage: str) -> None:
    session.recorder.observe(OBSERVATION, msgspec.to_builtins(said), node=node, stage=stage)


def final_keys(session: Session) -> list[str]:
    """Returns the keys to read at the end."""
    test = session.test
    if test.schedule is not None and test.schedule.keys:
        return list(test.schedule.keys)
    workload = session.workload
    usual = workload.keys(test.workload_options)
    if session.windows is not None:
        return session.windows.final_keys or usual
    has_transactions = workload.final_f == "txn"
    chooses_keys = callable(session.cluster.client.load) or needs_short_lived_keys(session.database, workload)
    # A schedule may come from a longer run.
    is_long = test.workload_options.retires_keys or test.schedule is not None
    retires_keys = is_long and isinstance(workload, Declared) and workload.retires_keys
    if not (has_transactions or chooses_keys or retires_keys):
        return usual
    # Clients may have used new keys, so look for them in the history.
    events = [op for op in read_journal(session.journal.bytes()).events if op.f in workload.operations]
    if has_transactions:
        # An operation that was abandoned at the end has no value.
        return [*dict.fromkeys(step[1] for op in events for step in op.value or ())] or usual
    return [*dict.fromkeys([*usual, *(op.key for op in events if isinstance(op.key, str))])]


def _answer_of(read: Op) -> Any:
    """Returns what a final read has found, in a form that can be compared. Siblings come in any order."""
    if read.f == "txn":
        return read.value[0][2]
    return sorted(read.value, key=str) if read.f == "get" else read.value


@dataclass
class _Key:
    """What the nodes have answered for one key."""

    part: Session
    """The session of the key's workload."""
    name: str
    needed: int
    """The number of rounds in which the nodes must agree."""
    agreed: int = 0
    """The number of rounds in a row in which they did."""
    since_ns: int = 0
    """The time at which the first of these rounds had read the key."""
    differs: bool = False
    lacks_write: bool = False
    """Whether the nodes agree, but an acknowledged write is missing. It may still arrive."""
    answers: dict[str, Any] = field(default_factory=dict[str, Any])


class Comparison:
    """Compares the nodes' answers for some keys."""

    def __init__(self, session: Session, keys: Sequence[tuple[Session, str]]) -> None:
        """Each key comes with the session of its workload."""
        self._session = session
        self._world = world = session.world
        self._began_ns = world.now_ns()
        self._recovered_ns: int | None = None
        self._guarantees = guarantees = session.database.guarantees_by_checker(session.workload)
        judged = {*filter(guarantees.get, guarantees), *session.test.checker_names}
        self._judges_losses = "lost_writes" in judged and guarantees.get("lost_writes") != UNORDERED
        self._is_judged = self._judges_losses or "convergence" in judged
        self._keys = [_Key(part, key, CONFIRMATIONS if self._is_judged else 1) for part, key in keys]
        self._lacks_write: Callable[[Any, Sequence[Any]], bool] = lambda key, values: False
        self._unrecorded = Recorder(MemoryJournal(Header()), world.now_ns)
        self._serving: list[str] = []
        """The nodes that have answered a read."""
        self._errors: dict[str, str | None] = {}
        """Says for each node why its last answers are missing."""
        self._differed_ns = 0

    def nodes_are_back(self) -> None:
        """Says that the recovery has ended. If a node refuses reads now, it is not worth waiting for."""
        self._recovered_ns = self._world.now_ns()

    async def run(self, *, timed: bool) -> None:
        """Compares the keys until they agree or the time is over, and records the answers that still differ.

        With `timed`, also records the result of each round.
        """
        if self._judges_losses:
            with suppress(Undecidable):  # the checker reports this
                windows, journal = self._session.windows, self._session.journal
                self._lacks_write = lacks_writes(windows.latest if windows else read_journal(journal.bytes()))
        world, attempts = self._world, 0
        while True:
            attempts += self._recovered_ns is not None
            await self._find_serving_nodes()
            waiting = [key for key in self._keys if key.agreed < key.needed or key.lacks_write]
            await self._round(waiting)
            agreed = all(key.agreed >= key.needed for key in self._keys)
            complete = len(self._serving) == len(world.nodes) or attempts > 1
            settled = agreed and not any(key.lacks_write for key in self._keys)
            over = (complete and (settled or not self._serving)) or world.now_ns() >= self._end_ns()
            if timed and (waiting or over):
                self._session.recorder.observe(
                    "agreement", msgspec.to_builtins(self._result(over and agreed))
                )
            if over:
                break
            confirms = not agreed and all(key.agreed for key in self._keys)
            pause_ns = 0 if confirms else int((world.now_ns() - self._began_ns) * PAUSE_SHARE)
            await world.sleep(max(PAUSE_NS_MIN, pause_ns))
        self._record_answers(with_errors=timed)

    def _end_ns(self) -> float:
        if self._recovered_ns is None:
            return float("inf")
        parameters: Mapping[str, Any] = self._guarantees.get("convergence") or {}
        # Continue a little after the limit, because only a difference after the limit proves a violation.
        allowed_ns = max(self._session.test.recovery_ns, parameters.get("seconds_max", 0) * 1.2e9)
        return max(self._recovered_ns + PATIENCE_NS, self._began_ns + allowed_ns * self._is_judged)

    async def _find_serving_nodes(self) -> None:
        """Tries the nodes that have not answered yet. If one of them does, all keys must be compared again."""
        silent = [node for node in self._world.nodes if node not in self._serving]
        answers = await asyncio.gather(*(self._read(node, self._keys[:1]) for node in silent))
        if new := [node for node, answered in zip(silent, answers, strict=True) if answered]:
            self._serving = [node for node in self._world.nodes if node in (*self._serving, *new)]
            for key in self._keys:
                key.agreed = 0

    async def _round(self, keys: Sequence[_Key]) -> None:
        began_ns = self._world.now_ns()
        read = await asyncio.gather(*(self._read(node, keys) for node in self._serving))
        for at, key in enumerate(keys):
            got = {node: each[at] for node, each in zip(self._serving, read, strict=True) if at in each}
            if not got:
                continue
            answers = {node: _answer_of(done) for node, done in got.items()}
            first = next(iter(answers.values()))
            equal = all(answer == first for answer in answers.values())
            changed = key.agreed > 0 and first not in key.answers.values()
            key.differs, key.answers = changed or not equal, answers
            key.lacks_write = (
                equal and key.part.workload.final_f == "get" and self._lacks_write(key.name, first)
            )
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
        waiting, found = enumerate(keys), dict[int, Op]()
        limit_seconds = self._session.database.last_read_seconds
        stop_ns = self._world.now_ns() + limit_seconds * 1e9
        if keys:
            self._errors.pop(node, None)

        async def work(number: int) -> None:
            process = f"{READER}-{node}/{number}"
            clients: dict[str, Invoker] = {}
            with ExitStack() as stack:
                for at, key in waiting:
                    if self._world.now_ns() >= stop_ns:
                        self._errors[node] = f"it had answered only some keys after {limit_seconds:g} s"
                        return
                    workload = key.part.workload
                    if workload.name not in clients:
                        clients[workload.name] = stack.enter_context(closing(key.part.invoker(process, node)))
                    client, recorder = clients[workload.name], self._unrecorded
                    op = Op(process, "invoke", workload.final_f, key.name, node=node, meta={"final": True})
                    done = recorder.complete(
                        await client.invoke(recorder.invoke(client.prepare(op)), recorder)
                    )
                    if done.type != "ok":
                        self._errors[node] = done.error
                        return  # each further read would probably fail as well
                    found[at] = done
                    report_progress(self._session)

        readers = 1 if self._session.test.world.deterministic else READERS
        await asyncio.gather(*map(work, range(readers)))
        return found

    def _result(self, agreed: bool) -> Round:
        differing = [key for key in self._keys if key.differs]
        behind = set[str]()
        for key in differing:
            texts = {node: repr(answer) for node, answer in key.answers.items()}
            (usual, _), *_ = Counter(texts.values()).most_common(1)
            behind |= {node for node, text in texts.items() if text != usual}
        return Round(
            keys=len(self._keys),
            nodes=tuple(self._serving),
            differing=len(differing),
            behind=tuple(sorted(behind)),
            example=str(differing[0].name) if differing else "",
            differed_ns=self._differed_ns,
            agreed_ns=max((key.since_ns for key in self._keys), default=0) if agreed else None,
            empty=all(each in (None, [], {}) for key in self._keys for each in key.answers.values()),
        )

    def _record_answers(self, *, with_errors: bool) -> None:
        recorder = self._session.recorder
        for node, error in self._errors.items() if with_errors else ():
            asked = recorder.invoke(Op(PROBE, "invoke", "answer", node=node))
            recorder.complete(asked.complete_as("fail", error=error))
        for key in self._keys:
            for node, answer in key.answers.items() if key.differs else ():
                recorder.observe("answer", answer, key.name, node)
