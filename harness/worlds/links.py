"""Injects partitions and impaired links, and verifies them. All worlds share this code.

Each world provides two functions: one sets the faults of its links, and one measures which packets arrive.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field

from sunder.harness.worlds import link_quality
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Evidence
from sunder.nemeses.network import Impair, RestoreLinks
from sunder.nemeses.partition import Mode, Partition, PartitionFault

ATTEMPTS = 5
"""The maximum number of measurements to verify an impairment. On a busy machine, one may not be enough."""


@dataclass(eq=False)
class PartitionFaults:
    """Cuts and heals the links of one world."""

    mechanism: str
    now_ns: Callable[[], int]
    replace: Callable[[frozenset[Link], Mode], Awaitable[int]]
    """Cuts these links and heals all other links. Returns how many packets the previous partition has stopped."""
    carrying: Callable[[Collection[Link]], Awaitable[dict[Link, bool]]]
    """Returns whether each link carries packets. The argument contains the links that are expected to carry none."""
    blocked: frozenset[Link] = frozenset()
    """The links that are cut now."""
    mode: Mode = "drop"

    async def inject(self, fault: PartitionFault) -> Evidence:
        """Cuts these links and heals all other links.

        A partition is verified if no blocked link carries packets, another link works, and the partition differs from
        the previous one. A heal is verified if all links work.
        """
        cuts = isinstance(fault, Partition)
        blocked, mode = (frozenset(fault.blocked), fault.mode) if cuts else (frozenset[Link](), "drop")
        before = await self.carrying(self.blocked)
        fired = await self.replace(blocked, mode)
        injected_ns = self.now_ns()
        # Measurements cannot tell whether packets are dropped or rejected, so compare the modes too.
        changed, self.blocked, self.mode = mode != self.mode, blocked, mode
        after = await self.carrying(blocked)
        return Evidence(
            verified=_shows_partition(blocked, before, after) and (not cuts or changed or before != after),
            mechanism=f"{self.mechanism}, {mode}" if blocked else self.mechanism,
            injected_ns=injected_ns,
            verified_ns=self.now_ns(),
            before=working_links(before),
            after=working_links(after),
            fired=fired,
        )


def _shows_partition(
    blocked: frozenset[Link], before: Mapping[Link, bool], after: Mapping[Link, bool]
) -> bool:
    if not blocked:
        return all(after.values())
    # `after` has no links of dead nodes, because they cannot be probed.
    lost = all(not after[link] for link in blocked if link in after)
    others = [link for link in after if link not in blocked]
    # Links also seem dead if the measurement itself fails. So at least one link that is not blocked must work now. If
    # all links are blocked, at least one must have worked before the partition.
    return lost and (any(after[link] for link in others) if others else any(before.values()))


def working_links(links: Mapping[Link, bool]) -> dict[str, object]:
    """Summarizes a measurement for the evidence: the number of working links, and the names of the broken links."""
    lost = sorted(f"{source}>{destination}" for (source, destination), works in links.items() if not works)
    return {"carried": len(links) - len(lost), "lost": lost}


@dataclass(eq=False)
class Impairments:
    """Impairs and repairs the links of one world. Measures them with packet trains."""

    mechanism: str
    now_ns: Callable[[], int]
    replace: Callable[[Impair | None], Awaitable[Counter[str]]]
    """Impairs the links of this fault, and repairs all other links. Returns how many packets the previous impairment
    has affected, by kind."""
    trains: Callable[
        [link_quality.Train, Impair | None, frozenset[Link]], Awaitable[dict[Link, link_quality.Quality]]
    ]
    """Measures each link with a packet train. The second argument is the active impairment. The third contains the
    links that are expected to lose all packets."""
    healthy: dict[Link, link_quality.Quality] = field(default_factory=dict[Link, link_quality.Quality])
    """For each link, the last measurement from a time when no link was impaired."""
    active: Impair | None = None

    async def inject(self, fault: Impair | RestoreLinks) -> Evidence:
        if isinstance(fault, RestoreLinks):
            return await self._restore()
        before = await self.trains(link_quality.Train(), self.active, frozenset())
        if self.active is None:
            self.healthy |= {link: seen for link, seen in before.items() if not seen.dead}
        healthy = {link: seen if seen.dead else self.healthy.get(link, seen) for link, seen in before.items()}
        return await self._change(fault, fault, before, healthy)

    async def _restore(self) -> Evidence:
        """Repairs all links. The evidence describes the links that were impaired."""
        fault = self.active
        before = await self.trains(link_quality.Train(), fault, frozenset()) if fault else {}
        # After the repair, links should work as well as before the fault. But if a link is dead now, and this fault
        # does not drop all its packets, a partition has cut it. Then it should stay dead.
        all_lost = fault.links if fault and fault.loss_percent >= 100 else ()
        healthy = {
            link: seen if seen.dead and link not in all_lost else self.healthy.get(link, seen)
            for link, seen in before.items()
        }
        return await self._change(None, fault, before, healthy)

    async def _change(
        self,
        new: Impair | None,
        fault: Impair | None,
        before: Mapping[Link, link_quality.Quality],
        healthy: Mapping[Link, link_quality.Quality],
    ) -> Evidence:
        """Replaces the active impairment with `new`. Measures the links until they show that `fault` began or ended."""
        hit = await self.replace(new)
        self.active = new
        injected_ns = self.now_ns()
        after: dict[Link, link_quality.Quality] = {}
        verified = True
        if fault is not None:
            sent, shows = (
                link_quality.train_for(fault),
                link_quality.shows_fault if new else link_quality.shows_recovery,
            )
            dead = frozenset(link for link, seen in healthy.items() if seen.dead)
            attempts = 1 if new and dead >= set(fault.links) else ATTEMPTS
            after = await self.trains(sent, new, dead)
            while not (verified := shows(fault, sent, healthy, after)) and (attempts := attempts - 1):
                after = link_quality.faster(after, await self.trains(sent, new, dead), new)
        shown = [
            link_quality.trains_summary(
                {link: seen for link, seen in each.items() if fault and link in fault.links}, self.healthy
            )
            for each in (before, after)
        ]
        shown[1] |= {} if new else {"hit": dict(hit)}
        return Evidence(verified, self.mechanism, injected_ns, self.now_ns(), shown[0], shown[1], hit.total())
