"""The settings that all nodes of a cluster must share."""

from __future__ import annotations

import zlib

import msgspec

from .config import Config
from .membership import first_members

PROTOCOL = 4
"""The version of the messages between nodes."""


class Terms(msgspec.Struct, frozen=True, array_like=True):
    """The settings that decide where a key is stored and how its versions are merged.

    Nodes compare these settings when they connect, because two nodes with different settings would look for the same
    key in different places.
    """

    protocol: int
    token_ranges: int
    n: int
    mode: str
    members: int
    """A checksum of the ring's initial members. It is 0 after a membership change: nodes then send each other their
    current ring instead."""

    def difference(self, theirs: Terms) -> str:
        """Describes the first setting that differs on another node. Returns "" if the two nodes can work together."""
        for name in ("protocol", "token_ranges", "n", "mode"):
            own, other = getattr(self, name), getattr(theirs, name)
            if own != other:
                return f"its `{name}` is {other}, but this node's is {own}"
        if self.members and theirs.members and self.members != theirs.members:
            return "its initial ring members (`members` or `peers`) differ from this node's"
        return ""


def terms_of(config: Config, ring_version: int = 0) -> Terms:
    """Returns the terms of a node. `ring_version` is the node's current version of the ring."""
    names = "" if ring_version or config.join else "\n".join(sorted(first_members(config)))
    return Terms(PROTOCOL, config.token_ranges, config.n, config.mode, zlib.crc32(names.encode()))
