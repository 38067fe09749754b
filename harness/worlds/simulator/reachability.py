"""Records which simulated nodes could reach each other, to find out whether a request had a reason to fail."""

from collections.abc import Callable, Mapping
from itertools import product

from sunder.harness.worlds.simulator.network import Network
from sunder.harness.worlds.simulator.runtime import Machine

STALLED_NS = 2_000_000_000
"""How long messages may be late after a partition, because TCP waits before it sends them again."""


class Reachability:
    def __init__(self, machines: Mapping[str, Machine], network: Network, now_ns: Callable[[], int]) -> None:
        self._machines = machines
        self._links = network.links
        self._now_ns = now_ns
        self._apart: set[tuple[str, str]] = set()
        """The pairs of nodes that could not reach each other after the last change. A node with a slow disk is apart
        from itself."""
        self._apart_until_ns: dict[tuple[str, str], int] = {}
        """For each pair of nodes, the last time at which they could not reach each other."""

    def note_change(self) -> None:
        """Must be called after each change of the nodes or their links."""
        self._apart_until_ns |= dict.fromkeys(self._apart, self._now_ns())
        self._apart = {(a, b) for a, b in product(self._machines, repeat=2) if not self._are_connected(a, b)}

    def find_reachable(self, name: str, duration_ns: int) -> list[str]:
        """Returns the nodes that `name` could always reach during the last `duration_ns`, including itself."""
        since_ns = self._now_ns() - duration_ns - STALLED_NS
        return [
            other
            for other in self._machines
            if self._apart_until_ns.get((name, other), -1) < since_ns and self._are_connected(name, other)
        ]

    def _are_connected(self, one: str, other: str) -> bool:
        """Whether both nodes run, and no fault affects their disks or the links between them."""
        return (
            self._links[one][other].clear
            and self._links[other][one].clear
            and all(
                machine.state == "running" and machine.serving and machine.platter.is_healthy
                for machine in (self._machines[one], self._machines[other])
            )
        )
