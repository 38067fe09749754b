"""Reads the state of each node during a run, and records the answers in the history."""

from collections.abc import Mapping
from typing import Any

from sunder.harness.systems.probe import Probe
from sunder.harness.worlds.world import Refused, Silence, World
from sunder.history.op import PROBE, Op
from sunder.history.recorder import Recorder

LOOK_EVERY_NS = 250_000_000


class Inspector:
    """Asks nodes for the data that they store. `probes` is empty if the system does not support this."""

    def __init__(self, probes: Mapping[str, Probe], world: World, recorder: Recorder) -> None:
        self.probes = probes
        self._world = world
        self._recorder = recorder
        self.ranges: dict[str, list[str]] = {}
        """The home replicas of each token range, when the digests were last compared."""

    async def ask(self, f: str, node: str, *, stage: str = "", keys: list[str] | None = None) -> Any:
        """Calls the method `f` of a node's probe, and records the answer. Returns None if the node does not answer."""
        meta = {"stage": stage} if stage else {}
        invocation = Op(PROBE, "invoke", f, None, node=node, meta=meta)
        try:
            method = getattr(self.probes[node], f)
            answer: Any = await (method() if keys is None else method(keys))
        except (Refused, Silence) as problem:
            self._recorder.invoke(invocation)
            self._recorder.complete(
                invocation.complete_as("fail", error=str(problem) or type(problem).__name__)
            )
            return None
        more: dict[str, Any] = {}
        if f == "replica":
            answer, deleted = answer
            more = {"deleted": deleted} if deleted else {}
        # Record the request and the answer together, because requests to several nodes may overlap.
        self._recorder.invoke(invocation)
        self._recorder.complete(invocation.complete_as("ok", answer, **meta, **more))
        return answer

    async def ask_all(self, *methods: str, stage: str) -> None:
        """Asks every node the same questions, and records the answers. `methods` are names of methods of `Probe`."""
        for f in methods:
            for node in self.probes:
                await self.ask(f, node, stage=stage)

    async def hints_delivered(self, stage: str = "") -> bool:
        """Returns True if all nodes answer that they have no hints left."""
        return all([await self.ask("hints", node, stage=stage) == [] for node in self.probes])

    async def differing_ranges(self) -> set[str] | None:
        """Returns the token ranges whose home replicas have different digests. Returns None if a node does not answer."""
        try:
            ranges = self.ranges = await next(iter(self.probes.values())).ranges()
        except (Refused, Silence):
            return None
        digests = {node: await self.ask("digest", node) for node in self.probes}
        if any(digest is None for digest in digests.values()):
            return None
        return {r for r, homes in ranges.items() if len({digests[home].get(r) for home in homes}) > 1}

    async def outstanding(self, limit_ns: int) -> dict[str, object]:
        """Waits until all earlier acknowledged writes have reached their home replicas, but at most for `limit_ns`.

        Returns the nodes that may still have old hints, and the token ranges that may still differ.

        First, each node must report at least once that it has no hints. Then the replicas of each token range must be
        equal at least once. Hints and differences that appear later come from later writes.
        """
        deadline_ns = self._world.now_ns() + limit_ns
        with_hints = set(self.probes)
        differing: set[str] | None = None
        while True:
            for node in sorted(with_hints):
                if await self.ask("hints", node) == []:
                    with_hints.discard(node)
            if not with_hints:
                now = await self.differing_ranges()
                if now is not None:
                    differing = now if differing is None else differing & now
            if (not with_hints and differing == set()) or self._world.now_ns() >= deadline_ns:
                ranges = "unknown" if differing is None else sorted(differing)
                return {"hints": sorted(with_hints), "ranges": ranges}
            await self._world.sleep(LOOK_EVERY_NS)
