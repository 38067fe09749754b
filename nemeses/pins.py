"""Pins: the few random choices that a rare failure needs.

Each attempt to reproduce the failure keeps these choices as in the original run, and draws all others again.
"""

from typing import Annotated, Literal, get_args

import msgspec

from sunder.history.generator import NEVER

Kind = Literal["disk", "threads", "messages", "random"]
KINDS: tuple[Kind, ...] = get_args(Kind)

Choice = tuple[Kind, str]
"""A kind of random choice, and the node that it applies to."""

ALL_NODES, CLIENTS = "", "the clients"

_WORDS: dict[Kind, str] = {
    "disk": "the syncs and lost writes of",
    "threads": "the turns and stalls of the threads of",
    "messages": "the delays of messages from",
    "random": "the random numbers of",
}

Moment = Annotated[int, msgspec.Meta(ge=0, le=NEVER)]


class Pins(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Says which random choices an attempt keeps from the original run.

    By default, all choices are pinned. The start of the cluster is always pinned, so its first leader stays the same.
    """

    begin_ns: Moment = 0
    end_ns: Moment = NEVER
    choices: tuple[Choice, ...] = tuple((kind, ALL_NODES) for kind in KINDS)
    """The choices that are pinned from `begin_ns` to `end_ns`."""
    attempt: Annotated[int, msgspec.Meta(ge=0, le=2**62)] = 0
    """The number of the attempt, which seeds all choices that are not pinned. Attempt 0 is the original run."""

    def has(self, kind: Kind, node: str) -> bool:
        return (kind, node) in self.choices or (kind, ALL_NODES) in self.choices

    def holds(self, kind: Kind, node: str, now_ns: int) -> bool:
        return not self.attempt or (self.has(kind, node) and self.begin_ns <= now_ns < self.end_ns)

    def describe(self) -> list[str]:
        """
        >>> Pins(0, 5 * 10**8, (("random", "n1"), ("random", "n2"))).describe()
        ['the start of the cluster', 'from 0.000 s to 0.500 s, the random numbers of n1, n2']
        """
        end = f"{self.end_ns / 1e9:.3f} s" if self.end_ns < NEVER else "the end"
        span = f"from {self.begin_ns / 1e9:.3f} s to {end}"
        nodes: dict[Kind, list[str]] = {
            kind: [node or "all nodes" for own, node in self.choices if own == kind] for kind in KINDS
        }
        pinned = [f"{span}, {_WORDS[kind]} {', '.join(own)}" for kind, own in nodes.items() if own]
        return ["the start of the cluster", *(pinned if self.begin_ns < self.end_ns else ())]
