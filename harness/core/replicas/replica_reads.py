"""Times the convergence with replica reads, and records what each node stores at the end.

Theory of operation. After a heal, the first pass reads every key that was written since the replicas last agreed, on all
of its replicas. A replica that lacks a write from before the heal has a lag. One open lag is enough to prove that the
replicas still differ, so later passes take the keys in turn, and stop at the first one that still has one. That keeps the load
on the nodes low.

A write that all replicas lack may wait in a hint. It is followed too, but counts as a lag only if it arrives. Otherwise it
is lost, and the checker `lost_writes` judges that.

No replica must get an unacknowledged write. But once the clients rest, all replicas must hold the same, so every
difference is a lag then.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Any

from sunder.checkers.registers.overwrites import BY_TIMESTAMPS, IN_REAL_TIME, UNORDERED
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.control import ONE_REPLICA, record_problem
from sunder.harness.core.replicas.digests import Digests
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.polls import Polls
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.replicas.reader import Pool, ReplicaReader
from sunder.harness.core.spec.inspector import Acknowledged, Copy, Lag, Moment, Source
from sunder.harness.core.spec.parts import Replication
from sunder.history.generator import MS
from sunder.history.recorder import Recorder

BATCH_KEYS = 8

LATE_NS = 1_000 * MS
"""With strict quorums, a write that all replicas lack is awaited only this long."""

SAMPLE_KEYS = 8
"""So many older keys are read too after a heal, because a node that has restarted may have lost them. If it has, all are read."""

WATCH_PAUSE_NS, WATCH_SHARE = 350 * MS, 0.2
"""The pause between two turns of `watch`. It is longer if the reads would otherwise fill more than this share of the time."""

Copies = dict[str, dict[str, Copy]]
"""What the replicas hold, by key and node."""


class ReplicaInspector(ClientInspector):
    def __init__(
        self,
        cluster: RunningCluster,
        recorder: Recorder,
        promise: Promise,
        ledger: Ledger,
        digests: Digests | None,
        workload: str,
    ) -> None:
        super().__init__(cluster, recorder, promise, ledger, digests)
        self._workload, self._polls = workload, Polls()
        self._pool: Pool = {node: [] for node in cluster.world.nodes}
        self._replicas: dict[str, tuple[str, ...]] = {}
        """The replicas of the keys that get final reads."""
        self._quiet: Copies = {}
        self._read: Copies = {}
        """What they held before and after the final reads."""
        self._located: dict[str, tuple[str, ...]] = {}
        """The replicas of the keys that have been asked for during the rounds."""
        self._locating = asyncio.Lock()

    def open_reader(self) -> ReplicaReader:
        return ReplicaReader(self.cluster, self._workload, self._polls, self._pool)

    def end_run(self) -> None:
        while self._pool:
            for connection in self._pool.popitem()[1]:
                connection.close()

    async def watch(self, node: str, goes_on: Callable[[], bool]) -> None:
        """Reads the keys that are changing, so that a report can say when a replica went wrong. Lockstep shows the disks instead."""
        world = self.cluster.world
        with closing(self.open_reader()) as reader:
            while goes_on() and not self.cluster.test.world.deterministic:
                began_ns = world.now_ns()
                self.recorder.catch_up()
                if node not in self.cluster.unusable:
                    await self._read_node(
                        reader, node, self._polls.choose_keys(node, self.ledger, self._located)
                    )
                # A read that waited for a stopped node has caused no load.
                busy_ns = 0 if node in reader.errors else world.now_ns() - began_ns
                end_ns = world.now_ns() + max(WATCH_PAUSE_NS, busy_ns / WATCH_SHARE - busy_ns)
                while goes_on() and world.now_ns() < end_ns:
                    await world.sleep(50 * MS)

    def pack_changes(self) -> bytes:
        return self._polls.pack()

    async def find_replicas(self, keys: Sequence[str]) -> Mapping[str, Sequence[str]] | None:
        with closing(self.open_reader()) as reader:
            return {key: self._located[key] for key in keys} if await self._locate(reader, keys) else None

    async def read_stored(self, node: str, keys: Sequence[str]) -> Mapping[str, Copy] | None:
        with closing(self.open_reader()) as reader:
            return await self._read_node(reader, node, keys)

    async def _locate(self, reader: ReplicaReader, keys: Sequence[str], first: str = "") -> bool:
        """Asks for the replicas of each key once. Returns False if no node answers."""
        for key in (key for key in keys if key not in self._located):
            async with self._locating:
                if (nodes := self._located.get(key) or await reader.find_replicas(key, first)) is None:
                    return False
                self._located[key] = nodes
        return True

    async def _read_node(
        self, reader: ReplicaReader, node: str, keys: Sequence[str]
    ) -> Mapping[str, Copy] | None:
        if not await self._locate(reader, keys, node):
            return None
        copies = await reader.read({key: [node] for key in keys if node in self._located[key]})
        if not all(copies.values()):
            return None
        return {key: each[node]._replace(replicas=self._located[key]) for key, each in copies.items()}

    @property
    def follows_writes(self) -> bool:
        return Replication.of(self.cluster.database).replicas != 1

    def open_sources(self, moment: Moment, find_acknowledged: Callable[[], Acknowledged]) -> list[Source]:
        """Digests also show what the ledger does not follow. Replica reads are more exact, so they alone follow a heal."""
        reads = _ReplicaReads(self, moment, of_all_keys=find_acknowledged().keys is None)
        return [reads, *(super().open_sources(moment, find_acknowledged) if moment.is_quiet else ())]

    async def before_final_reads(self, keys: Sequence[str]) -> None:
        """Records what the replicas hold. For a key that an earlier call has read, the earlier state stays."""
        new: dict[str, tuple[str, ...]] = {}
        with closing(self.open_reader()) as reader:
            for key in (key for key in keys if key in self.ledger and key not in self._replicas):
                if (nodes := await reader.find_replicas(key)) is None:
                    break
                new[key] = nodes
            self._replicas |= new
            self._quiet |= await reader.read(new)
        if new:
            self._record(self._quiet, "quiet")
        alone = next((key for key, nodes in new.items() if len(nodes) < 2), None)
        if alone is not None and self.follows_writes and not self.cluster.unusable:
            record_problem(self.recorder, "replicas", ONE_REPLICA.format(alone))

    def follow_repairs(self) -> list[Source]:
        return [_EqualCopies(self.open_reader(), self._replicas, self._read)]

    async def after_final_reads(self) -> None:
        if self._replicas:
            self._record(self._read, "read")

    def _record(self, copies: Copies, stage: str) -> None:
        self.recorder.observe("primaries", {key: [*nodes] for key, nodes in self._replicas.items()})
        for node in self.list_members():
            own = [key for key, nodes in self._replicas.items() if node in nodes]
            if all(node in copies[key] for key in own):
                held = {key: [*ids] for key in own if (ids := copies[key][node].ids)}
                self.recorder.observe("replica", held, node=node, stage=stage)


class _EqualCopies(Source):
    """Reads each key on its replicas, until they hold the same. Keeps their latest `copies`."""

    means = "replica reads"

    def __init__(
        self, reader: ReplicaReader, replicas: Mapping[str, tuple[str, ...]], copies: Copies
    ) -> None:
        super().__init__()
        self._reader, self._unequal, self._copies = reader, dict(replicas), copies

    @property
    def has_agreed(self) -> bool:
        return not self._unequal

    async def poll(self, *, is_last: bool) -> None:
        first = dict(islice(self._unequal.items(), 1 if self.known_ns is not None and not is_last else None))
        await self._read(first)
        if first.keys().isdisjoint(self._unequal):
            await self._read(self._unequal)
        self.known_ns = 0

    async def _read(self, replicas: Mapping[str, tuple[str, ...]]) -> None:
        self._copies |= (copies := await self._reader.read(replicas))
        equal = {key for key, own in copies.items() if len({copy.ids for copy in own.values()}) < 2}
        self._unequal = {key: nodes for key, nodes in self._unequal.items() if key not in equal}

    def close(self) -> None:
        self._reader.close()


def _find_unusual(held: Mapping[str, tuple[Any, ...]]) -> list[str]:
    """Returns the replicas that hold something else than most do."""
    [(usual, _)] = Counter(held.values()).most_common(1)
    return [node for node, ids in held.items() if ids != usual]


def _list_ids(copies: Mapping[str, Copy]) -> dict[str, tuple[Any, ...]]:
    return {node: copy.ids for node, copy in copies.items()}


class _ReplicaReads(Source):
    means = "replica reads"

    def __init__(self, inspector: ReplicaInspector, moment: Moment, *, of_all_keys: bool) -> None:
        super().__init__()
        healed_ns = moment.at_ns
        self._inspector, self._ledger, self._healed_ns = inspector, inspector.ledger, healed_ns
        self._now_ns = inspector.cluster.world.now_ns
        self._reader = inspector.open_reader()
        self.nodes = inspector.list_members()
        recent = self._ledger.list_keys(-1 if of_all_keys else self._ledger.agreed_ns, healed_ns)
        if self._ledger.has_rested_since(healed_ns):
            recent = [*dict.fromkeys([*recent, *self._ledger.unsure])]
        known = {*recent}
        self._older = [key for key in self._ledger.list_keys(-1, healed_ns) if key not in known]
        self._sample = [] if moment.is_quiet else self._older[:: len(self._older) // SAMPLE_KEYS + 1]
        self._unread = deque([*recent, *self._sample])
        self._open = deque[str]()
        """The keys that have been read, and that a replica lacked. The next one to read comes first."""
        self._replicas: dict[str, tuple[str, ...]] = {}
        self._lags: dict[str, dict[str, Lag]] = {}
        """The open lags by key and node."""
        self._missing: dict[str, tuple[set[Any], int]] = {}
        """The writes that all replicas of a key lacked, and when they did."""
        self._previous: Copies = {}

    @property
    def has_agreed(self) -> bool:
        return not self._unread and super().has_agreed

    @property
    def is_done(self) -> bool:
        is_overdue = self._inspector.promise.has_strict_quorums and self._now_ns() > self._healed_ns + LATE_NS
        return super().is_done or (self.has_agreed and is_overdue)

    async def poll(self, *, is_last: bool) -> None:
        is_first = self.known_ns is None
        while self._unread:
            if not await self._read_batch(self._unread, BATCH_KEYS):
                return
        self.known_ns = self.known_ns or self._now_ns()
        count, left = 1, 0 if is_first else len(self._open)
        while left > 0:
            keys = await self._read_batch(self._open, min(count, left))
            if not keys or (any(self._lags[key] for key in keys) and not is_last):
                return
            count, left = BATCH_KEYS, left - len(keys)

    def close(self) -> None:
        super().close()
        self._reader.close()

    async def _read_batch(self, queue: deque[str], count: int) -> list[str]:
        """Reads the next keys of a queue, and returns them. Returns none if a node did not answer."""
        keys = [*islice(queue, count)]
        for key in (key for key in keys if key not in self._replicas):
            if (nodes := await self._reader.find_replicas(key)) is None:
                self.silent = self.nodes
                return []
            self._replicas[key] = nodes
        asked_ns = self._now_ns()
        copies = await self._reader.read({key: self._replicas[key] for key in keys})
        self.silent = tuple(
            sorted({node for key in keys for node in {*self._replicas[key]} - {*copies[key]}})
        )
        if self.silent:
            return []
        self._inspector.recorder.catch_up()  # a replica may hold a write that the history does not have yet
        for key in keys:
            queue.popleft()
            if self._follow(key, copies[key], asked_ns):
                self._open.append(key)
                if key in self._sample:
                    self._unread += [each for each in self._older if each not in self._sample]
                    self._sample = []
        self.missing = [*self._missing]
        return keys

    def _follow(self, key: str, copies: dict[str, Copy], asked_ns: int) -> bool:
        """Updates the lags of a key. Returns whether a replica still lacks a write."""
        held, lags = _list_ids(copies), self._lags.setdefault(key, {})
        is_truncated = any(copy.is_truncated for copy in copies.values())
        behind, missing = self._ledger.compare(key, held, self._healed_ns, is_truncated=is_truncated)
        if not behind and self._ledger.has_rested_since(self._healed_ns):
            behind = _find_unusual(held)
            if not behind:
                self._ledger.unsure.pop(key, None)
        lacked = dict.fromkeys(behind, asked_ns)
        were_missing, missed_ns = self._missing.pop(key, (set[Any](), 0))
        if were_missing & self._ledger.find_shown(key, (id for ids in held.values() for id in ids)):
            lacked = dict.fromkeys(held, missed_ns) | lacked
        for node, lacked_ns in lacked.items():
            if node not in lags:
                lags[node] = Lag(node, key, lacked_ns)
                self.lags.append(lags[node])
            lags[node].lacked_ns = lacked_ns
        previous, self._previous[key] = self._previous.get(key, {}), copies
        changed = [node for node in previous if previous[node] != copies[node]]
        for lag in [lags.pop(node) for node in [*lags] if node not in behind]:
            lag.arrived_ns = self._now_ns()
            if changed and lag.node not in changed:  # its value has won, so the other replica was behind
                lag.node = changed[0]
        if self._awaits(held) and (late := self._ledger.select_late(key, missing, self._ledger.agreed_ns)):
            self._missing[key] = late, asked_ns
        return bool(lags) or key in self._missing

    def _awaits(self, held: Mapping[str, Sequence[Any]]) -> bool:
        """Whether a write that all replicas lack must still arrive. Weak registers may let an older value win instead."""
        losses = self._inspector.promise.losses
        if losses in (None, UNORDERED):
            return False
        return (
            self._ledger.keeps_siblings or losses in (IN_REAL_TIME, BY_TIMESTAMPS) or not any(held.values())
        )
