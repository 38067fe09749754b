"""The handoff of hints raised a KeyError if two hints were for the same key, and the targets of both had left.

The hints were passed on at the same time, and shared one entry in a table that was indexed by key. So the membership
change never finished. The table is gone now (store/hints.py); the patch adds it again.
"""

from ringed import ALL, SPARES, Ringed, play
from scenes import scene

from sunder.store import versions
from sunder.store.versions import Record, Version


@scene(play, anti_entropy=False)
async def test_hints_on_one_key_for_two_departed_nodes_are_passed_on(c: Ringed) -> None:
    record = versions.encode(Record(((7, 1, 0),), (Version(7, 1, 0, b"v"),)))
    for target in SPARES:  # like nodes that have left, they are not members
        c.nodes["n1"].hints.store(target, b"b/k", record)

    async def state() -> tuple[list[str], list[object]]:
        return c.holders("k"), [hint for node in ALL for hint in await c.hints(node)]

    await c.until(state, (sorted(await c.primaries("k")), []))
