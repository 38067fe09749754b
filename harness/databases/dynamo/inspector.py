"""Looks inside the nodes of the built-in store: records their hints, digests and replicas, and says when they agree."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from sunder.harness.common.options import struct_of
from sunder.harness.core.replicas.inspected import Hints
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.inspector import (
    OBSERVE_EVERY_NS,
    POLLS_BYTES_MAX,
    Acknowledged,
    Copy,
    Inspector,
    Moment,
    Source,
)
from sunder.harness.core.spec.parts import Choices, Replication
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.databases.dynamo.backlog import ChangeLogs, Rings
from sunder.harness.databases.dynamo.options import DynamoOptions
from sunder.harness.databases.dynamo.probe import Probe
from sunder.history import capture
from sunder.history.op import PROBE, Op
from sunder.history.recorder import Recorder
from sunder.store.changes import Query

AIM = "aim"
"""The client name for probes that choose the targets of faults, or measure convergence. Their requests are not in the history."""

HINTS = "hints"
"""The same for the probes that look for hints beside a comparison. With a name of their own, they leave its timing unchanged."""

STORED = "stored"
"""The same for the probes that read single keys."""

OVERLAP_NS = 100_000_000
"""How much further back each poll asks, because a node measures ages from the moment at which the request arrives."""

REPAIR_NS = 500_000_000
"""How long to wait for the background repairs that the final reads trigger."""

REST_POLLS = 4
"""How many times to check, at the end of a run, whether anti-entropy has stopped sending keys."""


class DynamoInspector(Inspector):
    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        super().__init__(cluster, recorder)
        self._world = cluster.world
        self._test: Test = cluster.database.test
        self._options = struct_of(DynamoOptions, Choices.of(cluster.database).chosen)
        self._probes = self._open_probes(PROBE)
        self._aiming, self._comparing = self._open_probes(AIM), self._open_probes(AIM)
        self._following, self._rings = self._open_probes(AIM), Rings()
        self._hinting = self._open_probes(HINTS)
        # Otherwise, only fallback nodes may answer, which hold nothing once their hints are delivered.
        self.settled_quorum = {} if self._options.pr else {"pr": 1}
        self._ranges: dict[str, list[str]] = {}
        """The primary replicas of each token range, when the digests were last compared."""
        self._primaries: dict[str, list[str]] = {}
        """The primary replicas of the keys that `read_stored` has read."""
        self._polls = capture.Capture(POLLS_BYTES_MAX)
        self._polled_ns: dict[str, int] = {}

    def _open_probes(self, caller: str) -> dict[str, Probe]:
        return {node: Probe(self._world.transport(node, client=caller), node) for node in self._world.nodes}

    async def watch(self, node: str, goes_on: Callable[[], bool]) -> None:
        probe = self._open_probes(PROBE)[node]  # its own, so that no other request waits for it
        turn = 0
        while goes_on():
            await self._world.sleep(OBSERVE_EVERY_NS)
            turn += 1
            await self._ask(probe, "hints")
            # Without faults, replicas rarely differ, so read the digest only every second time.
            if turn % 2 == 0 or self.recorder.phase != "safety" or self._test.families:
                await self._ask(probe, "digest")
            # Deterministic runs need no polls, because the simulator captures each change. Runs with a preload skip
            # them, because after a restart a node would list all its records, including the preloaded ones.
            if not (self._test.world.deterministic or self._test.preload_mb):
                await self._poll_changes(probe)

    async def _poll_changes(self, probe: Probe) -> None:
        """Asks for the node's latest changes, and saves them undecoded. Only a failed run decodes them (explain/life/dynamo/)."""
        asked_ns = self._world.now_ns()
        age_ns = asked_ns - self._polled_ns.get(probe.node, 0) + OVERLAP_NS
        with suppress(Refused, Silence):
            report = await probe.encoded_changes(Query(age_ns, None, only_changes=True, with_steps=True))
            self._polled_ns[probe.node], now_ns = asked_ns, self._world.now_ns()
            middle_ns = (asked_ns + now_ns) // 2
            self._polls.add(capture.Event(middle_ns, "note", probe.node, "", report, now_ns, size=age_ns))

    def pack_changes(self) -> bytes:
        return capture.pack(self._polls.encode(), 0) if self._polls.events else b""

    async def find_replicas(self, keys: Sequence[str]) -> Mapping[str, Sequence[str]] | None:
        for probe in self._aiming.values():
            try:
                return await probe.primaries([*keys])
            except Refused, Silence:
                continue
        return None

    @property
    def sees_differences(self) -> bool:
        """Nodes with different hash functions have different digests for equal data."""
        return not self._options.mixed_hashes

    async def find_differences(self) -> set[str] | None:
        try:
            ranges = await next(iter(self._comparing.values())).ranges()
            digests = {node: await probe.digest() for node, probe in self._comparing.items()}
        except Refused, Silence:
            return None
        return _select_differing(ranges, digests)

    async def find_pending_keys(self) -> set[str] | None:
        async def ask(probe: Probe) -> list[list[Any]] | None:
            with suppress(Refused, Silence):
                return await probe.hints()

        answers = await asyncio.gather(*map(ask, self._hinting.values()))
        return None if None in answers else {key for hints in answers for _, key, _ in hints or ()}

    async def read_stored(self, node: str, keys: Sequence[str]) -> Mapping[str, Copy] | None:
        probe = Probe(self._world.transport(node, client=STORED), node)
        with suppress(Refused, Silence), closing(probe.transport):
            self._primaries |= await probe.primaries([key for key in keys if key not in self._primaries])
            return {
                key: (await probe.stored(key))._replace(replicas=tuple(self._primaries[key]))
                for key in keys
                if node in self._primaries[key]
            }

    def follow_writes(self, moment: Moment, find_acknowledged: Callable[[], Acknowledged]) -> list[Source]:
        return [ChangeLogs(self._following, self._rings, self._world.now_ns, moment.at_ns, find_acknowledged)]

    async def is_settled(self) -> bool:
        """Whether no hints are left and, if the store has anti-entropy, all digests are equal."""
        if not await self._has_no_hints():
            return False
        return (
            not Replication.of(self.cluster.database).converges
            or await self._find_differing_ranges() == set()
        )

    def after_recovery(self) -> None:
        if self._ranges:
            self.recorder.observe("ranges", self._ranges)

    async def before_final_reads(self, keys: Sequence[str]) -> None:
        for probe in self._probes.values():
            if await self._ask(probe, "primaries", keys=[*keys]) is not None:
                self.recorder.observe(
                    "quorums", {name: getattr(self._options, name) for name in ("r", "w", "pr", "pw")}
                )
                break
        await self._ask_all("hints", "replica", stage="quiet")

    def follow_repairs(self) -> list[Source]:
        """The final reads can cause new hints."""
        return [Hints(self, delay_ns=REPAIR_NS if self._options.read_repair == "async" else 0)]

    async def after_final_reads(self) -> None:
        await self._ask_all("hints", "replica", stage="read")
        if self._options.anti_entropy and self._test.observes:
            await self._await_rest()

    async def _await_rest(self) -> None:
        """Records how many keys anti-entropy has sent, until it has sent none for a whole interval."""
        sent = list[Any]()
        for turn in range(REST_POLLS):
            if turn:
                await self._world.sleep(int(self._options.anti_entropy_interval_seconds * 1.25e9))
            before = sent
            sent = [await self._ask(each, "exchanged", stage="rest") for each in self._probes.values()]
            if sent == before and None not in sent:
                return

    async def _ask(self, probe: Probe, f: str, *, stage: str = "", keys: list[str] | None = None) -> Any:
        """Calls the method `f` of a node's probe, and records the answer. Returns None if the node does not answer."""
        meta = {"stage": stage} if stage else {}
        invocation = Op(PROBE, "invoke", f, None, node=probe.node, meta=meta)
        try:
            method = getattr(probe, f)
            answer: Any = await (method() if keys is None else method(keys))
        except (Refused, Silence) as problem:
            self.recorder.invoke(invocation)
            self.recorder.complete(
                invocation.complete_as("fail", error=str(problem) or type(problem).__name__)
            )
            return None
        more: dict[str, Any] = {}
        if f == "replica":
            answer, deleted = answer
            more = {"deleted": deleted} if deleted else {}
        # Record the request and the answer together, because requests to several nodes may overlap.
        self.recorder.invoke(invocation)
        self.recorder.complete(invocation.complete_as("ok", answer, **meta, **more))
        return answer

    async def _ask_all(self, *methods: str, stage: str) -> None:
        """Asks every node the same questions, and records the answers. `methods` are names of methods of `Probe`."""
        for f in methods:
            for node in self._probes:
                await self._ask(self._probes[node], f, stage=stage)

    async def _has_no_hints(self) -> bool:
        """Returns True if all nodes answer that they have no hints left."""
        return all([await self._ask(self._probes[node], "hints") == [] for node in self._probes])

    async def _find_differing_ranges(self) -> set[str] | None:
        """Returns the token ranges whose primary replicas have different digests. Returns None if a node does not answer."""
        try:
            ranges = self._ranges = await next(iter(self._probes.values())).ranges()
        except Refused, Silence:
            return None
        digests = {node: await self._ask(self._probes[node], "digest") for node in self._probes}
        if any(digest is None for digest in digests.values()):
            return None
        return _select_differing(ranges, digests)


def _select_differing(ranges: Mapping[str, Sequence[str]], digests: Mapping[str, Any]) -> set[str]:
    return {
        r for r, primaries in ranges.items() if len({digests[primary].get(r) for primary in primaries}) > 1
    }
