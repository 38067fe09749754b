"""Compares the consistency horizon that each simulated node reports with the true age of differences between replicas.

A node's horizon claims that it agrees with all other primary replicas on every write that is older than the horizon
(store/horizon.py). So if one primary replica has had a value for longer than that, the other one must have it too. The age
of a difference counts from the first poll that saw it, so it is never too high.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import permutations
from typing import NamedTuple

from sunder.harness.databases.dynamo.invariants.copies import find_primaries, missing
from sunder.harness.worlds.simulator.runtime import Machine
from sunder.store.node import Node
from sunder.store.versions import Version

POLL_EVERY_NS = 1_000_000_000

KEYS_MAX = 16
"""The maximum number of keys to watch, so that runs with many keys stay fast."""


class Difference(NamedTuple):
    """A value that the primary replica `holder` has stored durably, and `lacking` has not."""

    key: bytes
    value: Version
    holder: str
    lacking: str


class Horizons:
    """Watches the differences between the primary replicas of some keys."""

    def __init__(self, machines: Mapping[str, Machine], nodes: Mapping[str, Node]) -> None:
        self._machines = machines
        self._nodes = nodes
        self._since_ns: dict[Difference, int] = {}
        self._polled_ns = 0
        self._rings: object = None
        self._skewed = set[str]()
        """The nodes whose clock has been wrong."""
        self._unsure = set[str]()
        """The nodes in `_skewed` that have restarted.

        After a reboot, a node computes ages from its wall clock, so its horizon may be too low (store/horizon.py).
        """

    def is_due(self, now_ns: int) -> bool:
        return now_ns - self._polled_ns >= POLL_EVERY_NS

    def note_start(self, name: str, now_ns: int) -> None:
        """Notes that a node has started. If its clock has ever been wrong, its horizon is no longer checked."""
        if name in self._skewed or self._machines[name].deviation.at(now_ns):
            self._unsure.add(name)

    def forget(self, key: bytes) -> None:
        """Forgets the differences for a key, because a node has removed the key on purpose."""
        self._since_ns = {each: since for each, since in self._since_ns.items() if each.key != key}

    def too_low(self, keys: Sequence[bytes], now_ns: int) -> Iterator[tuple[str, Difference, str]]:
        """Polls the keys. Yields each node whose horizon is lower than the age of a difference, with the difference and a message."""
        # A destroyed disk or a new ring makes differences that no earlier exchange could have repaired.
        destroyed = any(machine.damaged_ns >= self._polled_ns for machine in self._machines.values())
        rings = {node.ring.version for node in self._nodes.values()}
        before = {} if destroyed or rings != self._rings or len(rings) > 1 else self._since_ns
        self._polled_ns, self._rings = now_ns, rings
        self._skewed |= {name for name, machine in self._machines.items() if machine.deviation.at(now_ns)}
        self._since_ns = {each: before.get(each, now_ns) for key in keys for each in self._differences(key)}
        horizons: dict[str, int] = {}
        for each, since_ns in self._since_ns.items():
            for name in (each.holder, each.lacking) if since_ns < now_ns else ():
                machine, node = self._machines[name], self._nodes[name]
                if machine.node is not node or machine.state != "running" or name in self._unsure:
                    continue
                if name not in horizons:
                    horizons[name] = node.horizon.age_ns()
                if horizons[name] < now_ns - since_ns:
                    why = (
                        f"its horizon was {horizons[name] / 1e9:.1f} s, but {each.holder} has had this value for at least "
                        f"{(now_ns - since_ns) / 1e9:.1f} s, and {each.lacking} still lacks it"
                    )
                    yield name, each, why

    def _differences(self, key: bytes) -> Iterator[Difference]:
        groups = find_primaries(next(iter(self._nodes.values())), key)
        nodes = {name: self._nodes[name] for name in groups[0] if name in self._nodes}
        if len(groups) > 1 or len({node.replica.load(key) for node in nodes.values()}) < 2:
            return
        records = {name: node.replica.record(key) for name, node in nodes.items()}
        for holder, lacking in permutations(nodes, 2):
            if nodes[holder].log.get_pending_sync(key) is None:
                for value in missing(nodes[holder], key, records[lacking], records[holder]):
                    if value.end is False:  # a tombstone or an expired value may be gone for a good reason
                        yield Difference(key, value, holder, lacking)
