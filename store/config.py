"""The configuration of a node, read from a JSON file."""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec

from sunder.store.knobs import Knob
from sunder.store.merkle import HASH_VERSION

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
    peers: dict[str, str]
    """All known nodes, including this one. Maps each name to the address where the node listens for peers, as
    `host:port`. The simulator ignores the addresses."""
    members: tuple[str, ...] = ()
    """The initial members of the ring. If empty, all `peers` are members. Later changes are stored on disk, not
    here."""
    join: bool = False
    """Whether this node waits until `/admin/join` adds it to the ring of the other `peers`."""
    host: str = "0.0.0.0"
    http_port: Port = 8000
    peer_port: Port = 8001
    directory: str = "/var/lib/sunder"

    token_ranges: Annotated[Count, Knob(8, 64)] = 32
    """The number of equal token ranges into which the key hashes are divided. It can't be changed later. DeCandia et
    al. 2007 call it Q (section 6.2, strategy 3)."""
    n: Count = 3
    r: Count = 2
    w: Count = 2
    pr: Natural = 0
    """How many of the R answers must come from primary replicas."""
    pw: Natural = 0
    mode: Mode = "siblings"
    """`siblings` keeps all concurrent values. `lww` keeps only the value with the latest timestamp."""
    buckets: dict[str, Bucket] = {}
    """Buckets with their own settings, by name."""

    sloppy: bool = True
    hinted_handoff: bool = True
    read_repair: ReadRepair = "blocking"

    request_timeout_ms: Annotated[Count, Knob(500, 1_500)] = 1_000
    """How long a request waits for its quorum. After this time, the client gets a 503."""
    replica_timeout_ms: Annotated[Count, Knob(60, 500)] = 250
    """How long the coordinator waits for a replica before it tries fallback nodes."""
    gossip_interval_ms: Annotated[Count, Knob(250, 1_000)] = 1_000
    suspect_after_ms: Annotated[Count, Knob(1_500, 6_000)] = 2_500
    """How long a peer may be silent before it is considered down. A peer that is down stays a member of the ring."""
    hint_retry_ms: Annotated[Count, Knob(50, 2_000)] = 500
    hint_retry_max_ms: Annotated[Count, Knob(500, 4_000)] = 4_000
    hints_per_second: Annotated[Count, Knob(100, 2_000)] = 2_000

    horizon_mark_ms: Annotated[Count, Knob(500, 10_000)] = 10_000
    """The interval at which the node saves its consistency horizon (store/horizon.py)."""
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
    anti_entropy_bytes_per_second: Annotated[Count, Knob(4 << 10, 16 << 20)] = 16 << 20
    anti_entropy_rebuild_ms: Count = 3_600_000
    """Interval between full reads of the disk, which find and repair corrupted records."""
    hash_version: Count = HASH_VERSION
    """Version of the hashes in Merkle trees. Nodes with different versions do not compare their trees."""

    clock_entries_max: Annotated[Count, Knob(2, 10)] = 10
    siblings_warn: Count = 25
    siblings_max: Annotated[Count, Knob(10, 100)] = 100
    value_bytes_max: Count = 1 << 20
    siblings_bytes_max: Count = 4 << 20
    """Maximum total size of a key's siblings. Concurrent writes through several nodes can exceed this limit."""
    http_connections_max: Count = 4_096
    """Maximum number of client connections. Further clients get a 503 and are disconnected."""
    requests_in_flight_max: Count = 16_384
    """Maximum number of concurrent requests. Further requests get a 503."""
    log_segment_bytes: Annotated[Count, Knob(1 << 10, 64 << 10)] = 16 << 20
    """Size at which a log segment is closed and a new one begins."""
    log_idle_ms: Annotated[Count, Knob(10, 10_000)] = 1_000
    """How long the log must be idle before it marks its latest records as complete (store/log.py)."""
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
