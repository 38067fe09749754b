"""A simulated cluster must act like a small model, whatever its settings, and whichever nodes crash and return.

The cluster comes to rest after each step. So the model knows which requests must succeed, and which writes each primary
replica must have.
"""

from collections.abc import Awaitable, Iterable
from itertools import product
from typing import Any, NamedTuple

import msgspec
import pytest
from cluster import SECOND, Reply
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from simulated import NODES, Scene

from examples import FEW
from sunder.nemeses.fault import Action, Kill, Restart, Stop

PLACES, SIZES = st.integers(0, 4), st.integers(0, 3)
SETTINGS = st.fixed_dictionaries(
    {
        "n": st.sampled_from([3, 2, 1]),
        "mode": st.sampled_from(["siblings", "lww"]),
        "sloppy": st.sampled_from([True, False]),
        "hinted_handoff": st.sampled_from([True, True, False]),
        "read_repair": st.sampled_from(["blocking", "async", "off"]),
        "anti_entropy": st.booleans(),
        "reap_after_ms": st.sampled_from([10**9, 1_000]),
    }
)
FIXED: dict[str, Any] = {
    "token_ranges": 8,
    "log_segment_bytes": 128,  # so that a restart reads merged logs
    "clock_entries_max": 100,
    "anti_entropy_interval_ms": 2_000,
    "reap_interval_ms": 2_000,
}


class Write(NamedTuple):
    values: frozenset[bytes]
    """Empty for a delete."""
    replaced: frozenset[bytes]


class Store(RuleBasedStateMachine):
    """One key on five nodes. A `place` counts the nodes in the key's preference list."""

    scene: Scene | None = None

    @initialize(chosen=SETTINGS)
    def start(self, chosen: dict[str, Any]) -> None:
        self.scene = self.cluster = Scene(**FIXED, **chosen)
        self.broken: list[object] = []
        watcher: Any = self.cluster.world.watcher
        watcher.invariants.report = self.broken.append
        self.run(self.cluster.world.start())
        first = self.cluster.nodes["n1"]
        self.config, self.order = first.config, first.ring.preference(b"b/k")
        self.is_sloppy = self.config.sloppy and self.config.hinted_handoff
        self.down, self.writes, self.reads = set[str](), list[Write](), list[Reply]()
        self.known = {node: set[Write]() for node in self.order[: self.config.n]}
        """The writes that each primary replica has for certain."""

    def teardown(self) -> None:
        if self.scene:
            self.scene.world.run(self.scene.world.stop())

    @precondition(lambda self: len(self.up) > 1)
    @rule(place=PLACES, kind=st.sampled_from([Kill, Stop]))
    def crash(self, place: int, kind: Any) -> None:
        self.down.add(node := self.pick(place))
        self.inject(kind((node,)))

    @precondition(lambda self: self.down)
    @rule(place=PLACES)
    def restart(self, place: int) -> None:
        self.down.remove(node := sorted(self.down)[place % len(self.down)])
        self.inject(Restart((node,)))

    @precondition(lambda self: self.writes)
    @rule()
    def restart_all(self) -> None:
        self.run(self.cluster.world.inject(Kill(tuple(self.up))))
        self.down.clear()
        self.inject(Restart(NODES))

    @rule(place=PLACES, w=SIZES, pw=SIZES, age=SIZES, deletes=st.booleans())
    def write(self, place: int, w: int, pw: int, age: int = 0, deletes: bool = False) -> None:
        """Uses the context of the read with this age, if there is one."""
        w, pw = self.limit(w, pw)
        read = self.reads[-1 - age] if age < len(self.reads) else None
        method, value = "DELETE" if read and deletes else "PUT", b"%d" % len(self.writes)
        reply = self.ask(
            place, method, f"w={w}&pw={pw}", value, read.headers.get("x-causal-context", "") if read else ""
        )
        copies = min(self.config.n, len(self.reachable))
        assert reply.status == (204 if copies >= w and len(self.primaries) >= pw else 503), reply
        if not copies:
            return
        if reply.status == 503 and self.pick(place) in self.known:
            said = msgspec.json.decode(reply.body)
            assert (said["got"], said["needed"]) == ((copies, w) if copies < w else (len(self.primaries), pw))
        replaced = unite(self.writes).values if self.config.mode == "lww" else read.values if read else ()
        self.writes.append(Write(frozenset([value] if method == "PUT" else []), frozenset(replaced)))
        self.spread(self.writes[-1:])
        hinted = {target for node in self.up for target in self.cluster.nodes[node].hints.depths()}
        assert hinted == (self.down & self.known.keys() if self.is_sloppy else set())

    @rule(place=PLACES, r=SIZES, pr=SIZES)
    def read(self, place: int, r: int, pr: int) -> None:
        r, pr = self.limit(r, pr)
        is_found = any(
            self.run(self.cluster.ask(n, "GET", "/admin/replica/b/k")).status == 200 for n in self.up
        )
        informed = self.reachable if is_found else self.primaries
        reply = self.ask(place, "GET", f"r={r}&pr={pr}")
        assert reply.status in (
            (200, 300, 404) if len(informed) >= r and len(self.primaries) >= pr else (503,)
        ), reply
        if reply.status == 503:
            return
        asked = pr if self.is_sloppy and self.down else max(r, pr)
        self.check(
            reply.values,
            [w for w in self.writes if sum(w not in self.known[n] for n in self.primaries) < asked],
        )
        if self.config.read_repair != "off" and asked == len(self.primaries):
            self.exchange()
        if reply.values:
            self.reads.append(reply)

    @invariant()
    def each_primary_replica_has_its_writes(self) -> None:
        for node in self.primaries:
            self.check(self.run(self.cluster.held(node, "k")), self.known[node])

    @invariant()
    def nothing_is_left_to_do(self) -> None:
        for node in map(self.cluster.nodes.__getitem__, self.up):
            assert node.hints.depths().keys() <= self.down
            assert not node.eras.outstanding(b"b/k")
            assert node.config.node in self.known or not len(node.replica)
        assert (self.broken, self.cluster.world.errors) == ([], [])

    def check(self, values: list[bytes], known: Iterable[Write]) -> None:
        """The values must show the `known` writes, and may show any others."""
        least, most = unite(known), unite(self.writes)
        assert least.values - most.replaced <= {*values} <= most.values - least.replaced
        assert len({*values}) == len(values)

    def spread(self, writes: list[Write]) -> None:
        for node in self.primaries:
            self.known[node].update(writes)

    def exchange(self) -> None:
        self.spread([each for node in self.primaries for each in self.known[node]])

    @property
    def up(self) -> list[str]:
        return [each for each in self.order if each not in self.down]

    @property
    def primaries(self) -> list[str]:
        """Those that are up."""
        return [each for each in self.up if each in self.known]

    @property
    def reachable(self) -> list[str]:
        return self.up if self.is_sloppy else self.primaries

    def pick(self, place: int) -> str:
        return self.up[place % len(self.up)]

    def limit(self, responders: int, primaries: int) -> tuple[int, int]:
        return min(max(1, responders), self.config.n), min(primaries, self.config.n)

    def ask(self, place: int, method: str, query: str, body: bytes = b"", context: str = "") -> Reply:
        reply = self.run(
            self.cluster.ask(self.pick(place), method, f"/kv/b/k?{query}", body, context=context)
        )
        self.run(self.cluster.world.sleep(SECOND * 3 // 2 if self.down else SECOND // 10))
        return reply

    def inject(self, fault: Action) -> None:
        self.run(self.cluster.world.inject(fault))
        self.run(self.cluster.world.sleep(6 * SECOND))
        if self.config.anti_entropy:
            self.exchange()
        if self.is_sloppy and not self.down:
            self.spread(self.writes)

    def run[T](self, step: Awaitable[T]) -> T:
        return self.cluster.world.loop.run_until_complete(step)


def unite(writes: Iterable[Write]) -> Write:
    values, replaced = frozenset[bytes](), frozenset[bytes]()
    for each in writes:
        values, replaced = values | each.values, replaced | each.replaced
    return Write(values, replaced)


TestStore: Any = Store.TestCase
TestStore.settings = settings(max_examples=FEW, stateful_step_count=20)


@pytest.mark.parametrize("sloppy", [True, False])
@pytest.mark.parametrize("places", [(0, 0, 0, 0), (4, 3, 1, 1), (1, 1, 1, 1)])
def test_every_quorum_works_as_long_as_it_has_enough_nodes(sloppy: bool, places: tuple[int, ...]) -> None:
    store = Store()
    try:
        store.start({"sloppy": sloppy, "anti_entropy": False})
        for place in places:
            store.crash(place, Kill)
            for through, (responders, primaries) in enumerate(product((1, 2, 3), range(4))):
                store.read(through // 3, responders, primaries)
                store.write(through // 3, responders, primaries)
        store.restart_all()
        store.each_primary_replica_has_its_writes()
        store.nothing_is_left_to_do()
    finally:
        store.teardown()
