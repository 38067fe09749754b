"""Finds out which simulated nodes of the built-in store have durably stored a record. Changes nothing on the nodes."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from sunder.harness.worlds.simulator.disk import Platter
from sunder.harness.worlds.simulator.runtime import Machine
from sunder.store import versions
from sunder.store.frames import HEAD_BYTES, SECTOR_BYTES, Reader
from sunder.store.log import DROP, PUT, inventory
from sunder.store.node import Node
from sunder.store.replica import pack_payload, unpack_payload
from sunder.store.versions import EMPTY, Record, Version
from sunder.workloads.body import id_of

ALL = 1 << 30
"""A number of bytes that is larger than any log file."""


class Copies:
    """The records and hints of all nodes."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self._machines = machines
        self.nodes: dict[str, Node] = {}
        """For each machine, the latest `Node` that has recovered its data. It stays here after its process has died, to
        show what the disk contains.
        """

    def has(self, name: str, key: bytes, record: Record) -> bool:
        """Whether a node has durably stored this record or a newer one as a replica."""
        node = self.nodes.get(name)
        if node is None or missing(node, key, node.replica.record(key), record):
            return False
        if node.log.get_pending_sync(key) is None:
            return True
        platter = self._machines[name].platter
        if not missing(node, key, durable(platter, key), record):
            return True
        return is_on_disk(platter, pack_payload(b"", key, versions.encode(record)))

    def put_synced_first(self, names: Iterable[str], key: bytes) -> Iterator[str]:
        """Yields the nodes that have synced a key before the others, because searching their disks is slow."""
        later: list[str] = []
        for name in names:
            if name in self.nodes and self.nodes[name].log.get_pending_sync(key) is not None:
                later.append(name)
            else:
                yield name
        yield from later

    def hinting(self, primary: str, key: bytes, record: Record) -> list[str]:
        """Returns the nodes that keep this record or a newer one as a durable hint for `primary`."""
        return [
            name
            for name, node in self.nodes.items()
            if node.hints.holds(key) and not node.hints.frozen
            for target, of, hint in node.hints.pending()
            if of == key and target == primary and not missing(node, key, versions.decode(hint), record)
            # The key and the record are next to each other in the log, as in `pack_payload`.
            if is_on_disk(self._machines[name].platter, pack_payload(b"", key, hint))
        ]

    def holds(self, name: str, key: bytes, record: Record) -> bool:
        """Whether a node has this record or a newer one, as a replica or as a hint."""
        node = self.nodes.get(name)
        if node is None:
            return False
        if self.has(name, key, record):
            return True
        hinted = node.hints.record(key)
        return hinted is not None and not missing(node, key, hinted, record)

    def describe_key(self, key: bytes) -> dict[str, str]:
        """Describes what each node has stored for a key."""
        found: dict[str, str] = {}
        for name, node in sorted(self.nodes.items()):
            unsynced = " (not synced yet)" if node.log.get_pending_sync(key) is not None else ""
            record = _text(node.replica.record(key))
            hints = [
                f"a hint for {target}: {_text(versions.decode(hint))}"
                for target, of, hint in node.hints.pending()
                if of == key
            ]
            found[name] = "; ".join([*([record + unsynced] if record else []), *hints]) or "nothing"
        return found


def _text(record: Record) -> str:
    return ", ".join(
        "a tombstone" if version.deleted else str(id_of(version.body)) for version in record.versions
    )


def setting(node: Node, key: bytes, name: str) -> Any:
    """Returns a setting of the key's bucket."""
    buckets = node.config.buckets
    own = getattr(buckets.get(key.partition(b"/")[0].decode()), name, None) if buckets else None
    return getattr(node.config, name) if own is None else own


def find_primaries(node: Node, key: bytes) -> tuple[tuple[str, ...], ...]:
    """Returns the primary replicas of a key, as this node knows them.

    While the token range moves, there are two groups: the old and the new primary replicas.
    """
    ring, n = node.ring, node.config.n
    token_range = ring.range_of(key)
    return ring.joint(token_range, n) or (ring.order(token_range)[:n],)


def missing(node: Node, key: bytes, held: Record, record: Record) -> tuple[Version, ...]:
    """Returns the versions of `record` that `held` neither contains nor has replaced with newer ones.

    The settings of `node` say whether the last write wins for this key.
    """
    if setting(node, key, "mode") == "lww":
        newest = max(((v.wall_ns, v.actor, v.counter) for v in held.versions), default=(-1, 0, 0))
        return tuple(v for v in record.versions if (v.wall_ns, v.actor, v.counter) > newest)
    if held.truncated:
        return ()  # the vector clock of `held` is incomplete, so `held` may have replaced these versions
    known = versions.counters(held.clock)
    return tuple([v for v in record.versions if v.counter > known.get(v.actor, 0)])


def is_on_disk(platter: Platter, content: bytes) -> bool:
    """Whether a file durably contains these bytes. Searches from the end, because they are usually recent."""
    return any(file.durable.rfind(content) >= 0 for file in reversed(platter.durable_names.values()))


def durable(platter: Platter, key: bytes) -> Record:
    """Returns the record that the node would find after a restart if it lost power now.

    Searches the log from its end, so the time does not grow with the length of the run.
    """
    disk: Any = _DurableFiles(platter)
    packed = pack_payload(b"", key)
    for segment in reversed(inventory(sorted(platter.durable_names))[0]):
        content = platter.durable_names[segment.name].durable
        at = len(content)
        while (at := content.rfind(packed, 0, at + len(packed) - 1)) > HEAD_BYTES:
            reader, parts = Reader(disk, segment.name, len(content), at - 1 - HEAD_BYTES), []
            while parts == []:
                parts = reader.slice(SECTOR_BYTES)
            if parts and (payload := parts[0].payload) and payload[:1] in (PUT, DROP):
                _, *record = unpack_payload(payload)
                return versions.decode(record[0]) if record and record[0] else EMPTY
    return EMPTY


def payloads(disk: Any, name: str, size: int) -> Iterable[bytes | None]:
    """Returns the payloads in a log file. Damaged parts are None."""
    return (part.payload for part in Reader(disk, name, size).slice(ALL) or ())


class _DurableFiles:
    """The part of a `Disk` that `Reader` needs."""

    def __init__(self, platter: Platter) -> None:
        self._files = platter.durable_names

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        return bytes(self._files[name].durable[offset : offset + size])
