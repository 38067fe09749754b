"""Network faults.

Links delay, lose, duplicate or reorder packets, or have little bandwidth. Other faults break connections.
"""

from typing import Any

from sunder.nemeses.base import Disruption, Heal, Link, itself
from sunder.nemeses.draw import Draw, between, shuffle_items
from sunder.nemeses.harm import Harm


class RestoreLinks(Heal, frozen=True, tag="restore-links"):
    """Ends the impairment of all links. Links that a partition has cut remain cut."""

    family, turn, proof = "network", 2, "the links were as good as before"
    lanes, is_single = ("links",), True


class Impair(Disruption, frozen=True, tag="impair"):
    """Delays, loses, duplicates or reorders packets on these links, or limits their bandwidth. Replaces any previous impairment.

    `kind` is only a description. A bandwidth of 0 is unlimited.
    """

    family, heal, effect = "network", RestoreLinks, "links impaired"
    harm, lanes = Harm.LOSSY, RestoreLinks.lanes
    summary = "Makes links slow or lossy, limits their bandwidth, duplicates or reorders packets, and breaks connections."

    kind: str
    links: tuple[Link, ...]
    delay_ms: int = 0
    jitter_ms: int = 0
    loss_percent: float = 0.0
    duplicate_percent: float = 0.0
    reorder_percent: float = 0.0
    bandwidth_kbit: int = 0

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        """One fault in six breaks connections, and all other faults impair links."""
        where = WHERE[draw("impair-where", number) % len(WHERE)]
        chosen = links(where, shuffle_items(nodes, draw, "impair-nodes", number))
        if draw("impair-reset", number) % 6 == 0:
            return ResetConnections(chosen)
        kind = KINDS[draw("impair-kind", number) % len(KINDS)]
        parts: tuple[str, ...] = (kind,)
        if kind == "mixed":
            count = between(2, 4, draw, "impair-how-many", number)
            parts = shuffle_items(KINDS[:-1], draw, "impair-parts", number)[:count]
        parameters: dict[str, Any] = {
            # Use floats for percentages, as schedules do. With integers, a replay would give a different history.
            name: (float if "percent" in name else int)(between(low, high, draw, what, number))
            for part in parts
            for name, (what, low, high) in PARAMETERS[part].items()
        }
        return Impair(kind, chosen, **parameters)

    def problem(self) -> str:
        shares = self.loss_percent, self.duplicate_percent, self.reorder_percent
        if not all(0 <= share <= 100 for share in shares) or self.bandwidth_kbit < 0:
            return "percentages go from 0 to 100, and a bandwidth cannot be negative"
        if not any((self.delay_ms, self.jitter_ms, self.bandwidth_kbit, *shares)):
            return "it changes nothing: set delay, jitter, loss_percent, duplicate_percent, reorder_percent or bandwidth_kbit"
        return itself(self.links)


class ResetConnections(Disruption, frozen=True, tag="reset-connections"):
    """Breaks all current connections on these links. New connections work immediately."""

    family, heal, effect = "network", RestoreLinks, "connections reset"
    harm, instant = Harm.LOSSY, True

    links: tuple[Link, ...]

    def problem(self) -> str:
        return itself(self.links)


NetworkFault = Impair | ResetConnections | RestoreLinks

PARAMETERS = {
    "slow": {"delay_ms": ("impair-delay", 20, 400)},
    "jittery": {"delay_ms": ("impair-base", 0, 50), "jitter_ms": ("impair-jitter", 50, 400)},
    "lossy": {"loss_percent": ("impair-loss", 2, 30)},
    "duplicating": {"duplicate_percent": ("impair-duplicates", 5, 50)},
    "reordering": {"reorder_percent": ("impair-reorder", 5, 50)},
    "narrow": {"bandwidth_kbit": ("impair-bandwidth", 100, 1_000)},
}
"""Maps each kind of impairment to its parameters. For each parameter, the tuple contains
the name of its random number, its minimum and its maximum."""

KINDS = (*PARAMETERS, "mixed")
WHERE = ("one node", "one node, outwards", "one node, inwards", "one pair", "one link", "all")


def links(where: str, mixed: tuple[str, ...]) -> tuple[Link, ...]:
    """Returns the links that a fault affects. `mixed` has the nodes in random order.

    >>> links("one node, inwards", ("b", "a", "c"))
    (('a', 'b'), ('c', 'b'))
    """
    first, *others = mixed
    out = [(first, other) for other in others]
    back = [(other, first) for other in others]
    chosen = {
        "one node": out + back,
        "one node, outwards": out,
        "one node, inwards": back,
        "one pair": [out[0], back[0]],
        "one link": out[:1],
        "all": [(a, b) for a in mixed for b in mixed if a != b],
    }
    return tuple(sorted(chosen[where]))
