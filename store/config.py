"""The configuration of a node, read from a JSON file."""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec

from .knobs import Knob
from .merkle import HASH_VERSION

NAME_RULE = "letters, digits, `.`, `_` and `-`, at most 64 of them"


def is_name(text: str) -> bool:
    return re.fullmatch(r"[\w.-]{1,64}", text, re.ASCII) is not None


Count = Annotated[int, msgspec.Meta(ge=1)]
Natural = Annotated[int, msgspec.Meta(ge=0)]
Port = Annotated[int, msgspec.Meta(ge=0, lt=65_536)]
"""0 means any free port."""

Mode = Literal["siblings", "lww"]
ReadRepair = Literal["blocking", "async", "off"]


class Bucket(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of one bucket. If a setting is `None`, the bucket uses the node's setting."""

    mode: Mode | None = None
    r: Count | None = None
    w: Count | None = None
    pr: Natural | None = None
    pw: Natural | None = None
    read_repair: ReadRepair | None = None
    ttl_seconds: Natural | None = None


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All settings of a node. Names end in their unit: `_ms` is milliseconds, `_bytes` is bytes."""

    node: str
    """The name of this node."""
    peers: dict[str, str]
    """All known nodes, including this one. Maps each name to the address where the node listens for peers, as
    `host:port`. The simulator ignores the addresses."""
    members: tuple[str, ...] = ()
    """The initial members of the ring. If empty, all `peers` are members. Later changes are stored on disk, not
    here."""
    join: bool = False
    """Whether this node waits until `/admin/join` adds it to the ring of the other `peers`."""
    host: str = "0.0.0.0"
    """The address on which both ports listen."""
    http_port: Port = 8000
    """The port for clients and operators; 0 means any free port."""
    peer_port: Port = 8001
    """The port for other nodes; 0 means any free port."""
    directory: str = "/var/lib/sunder"
    """The directory with the node's log."""

    token_ranges: Annotated[Count, Knob(8, 64)] = 32
    """The number of equal token ranges into which the key hashes are divided. It can't be changed later. DeCandia et
    al. 2007 call it Q (section 6.2, strategy 3)."""
    n: Count = 3
    """The number of primary replicas of each key."""
    r: Count = 2
    """How many nodes must answer a read."""
    w: Count = 2
    """How many primary replicas must have a write, or a hint for it, before it is acknowledged."""
    pr: Natural = 0
    """How many of the R answers must come from primary replicas."""
    pw: Natural = 0
    """How many of the W copies must be on primary replicas, and not in hints."""
    mode: Mode = "siblings"
    """`siblings` keeps all concurrent values. `lww` keeps only the value with the latest timestamp."""
    buckets: dict[str, Bucket] = {}
    """Buckets with their own settings, by name. Each may set `mode`, `r`, `w`, `pr`, `pw`, `read_repair` and
    `ttl_seconds`."""

    sloppy: bool = True
    """Whether fallback nodes stand in for primary replicas that are down. Otherwise, quorums are strict, and there
    are no hints."""
    hinted_handoff: bool = True
    """Whether nodes keep writes for primary replicas that are down, and deliver them later. Without it, quorums are
    strict, whatever `sloppy` says."""
    read_repair: ReadRepair = "blocking"
    """When a read repairs stale replicas: before it answers (`blocking`), afterwards (`async`), or never (`off`)."""

    request_timeout_ms: Annotated[Count, Knob(500, 1_500)] = 1_000
    """How long a request waits for its quorum. After this time, the client gets a 503."""
    replica_timeout_ms: Annotated[Count, Knob(60, 500)] = 250
    """How long the coordinator waits for a replica before it tries fallback nodes."""
    gossip_interval_ms: Annotated[Count, Knob(250, 1_000)] = 1_000
    """Interval at which the node exchanges heartbeats with a random peer."""
    suspect_after_ms: Annotated[Count, Knob(1_500, 6_000)] = 2_500
    """How long a peer may be silent before it is considered down. A peer that is down stays a member of the ring."""
    hint_retry_ms: Annotated[Count, Knob(50, 2_000)] = 500
    """The pause after a failed delivery of hints. It doubles with each further failure."""
    hint_retry_max_ms: Annotated[Count, Knob(500, 4_000)] = 4_000
    """The longest pause between two attempts to deliver hints."""
    hints_per_second: Annotated[Count, Knob(100, 2_000)] = 2_000
    """Maximum rate at which the node delivers hints to one peer."""

    horizon_mark_ms: Annotated[Count, Knob(500, 10_000)] = 10_000
    """Interval at which the node saves its consistency horizon."""
    ttl_seconds: Natural = 0
    """Default time to live of a value; 0 means no expiry."""
    reap_after_ms: Natural = 3_600_000
    """Minimum age at which a tombstone may be removed. Deleted keys do not come back, even if this time is short."""
    reap_interval_ms: Natural = 300_000
    """Interval between scans for expired values and old tombstones."""
    reap_batch: Annotated[Count, Knob(2, 1_000)] = 1_000
    """Maximum number of tombstones in one removal request."""

    anti_entropy: bool = True
    """Whether this node starts comparisons with other primary replicas. It always answers comparisons that other nodes
    start."""
    anti_entropy_interval_ms: Count = 5_000
    """Interval between comparisons with each other primary replica."""
    anti_entropy_bytes_per_second: Annotated[Count, Knob(4 << 10, 16 << 20)] = 16 << 20
    """Maximum network bandwidth for comparisons and their repairs."""
    anti_entropy_rebuild_ms: Count = 3_600_000
    """Interval between full reads of the disk, which find and repair corrupted records."""
    hash_version: Count = HASH_VERSION
    """Version of the hashes in Merkle trees. Nodes with different versions do not compare their trees."""

    clock_entries_max: Annotated[Count, Knob(2, 10)] = 10
    """A longer vector clock drops its oldest entries, except those of current values."""
    siblings_warn: Count = 25
    """A write that leaves this many other siblings gets a warning in the node's log."""
    siblings_max: Annotated[Count, Knob(10, 100)] = 100
    """Maximum number of a key's siblings. A write that would add more gets a 409."""
    value_bytes_max: Count = 1 << 20
    """Maximum size of a value. A larger one gets a 413."""
    siblings_bytes_max: Count = 4 << 20
    """Maximum total size of a key's siblings. Concurrent writes through several nodes can exceed this limit."""
    http_connections_max: Count = 4_096
    """Maximum number of client connections. Further clients get a 503 and are disconnected."""
    requests_in_flight_max: Count = 16_384
    """Maximum number of concurrent requests. Further requests get a 503."""
    log_segment_bytes: Annotated[Count, Knob(1 << 10, 64 << 10)] = 16 << 20
    """Size at which a log segment is closed and a new one begins."""
    log_idle_ms: Annotated[Count, Knob(10, 10_000)] = 1_000
    """How long the log must be idle before it marks its latest records as complete."""
    log_merge_bytes_per_second: Annotated[Count, Knob(32 << 10, 512 << 10)] = 8 << 20
    """Maximum disk bandwidth for merging log segments and checking the disk."""
    client_token: str = ""
    """Token that clients must send as `Authorization: Bearer TOKEN`. If empty, anyone may read and write."""
    admin_token: str = ""
    """Token for `/admin`. If empty, anyone may use `/admin`."""
    tls_certificate: str = ""
    """File with this node's certificate. If set, nodes use TLS for their connections, and refuse each node whose
    certificate does not contain its name. If empty, anyone can connect to the peer port."""
    tls_key: str = ""
    """File with the private key of `tls_certificate`."""
    tls_authority: str = ""
    """File with the certificates of the authorities that sign the nodes' certificates."""
