"""The built-in store as a system under test: the configuration of its nodes, its guarantees, and its HTTP protocol.

This module builds requests and parses responses, but does not send them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

import msgspec

from sunder.checkers.guarantees import ExpectedExit
from sunder.harness.config.options import Option, options_of
from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.systems import http, rare_branches
from sunder.harness.systems.dynamo_options import DynamoOptions
from sunder.harness.systems.guarantees import of_nodes
from sunder.harness.systems.membership import RingNemesis
from sunder.harness.systems.probe import BUCKET, Probe
from sunder.harness.systems.system import System, own_options
from sunder.harness.worlds.nodes.program import CODE, FOLDER, SITE, VERSION, Program
from sunder.harness.worlds.nodes.transport import answers_http
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.world import SystemFault, Transport, World
from sunder.nemeses.fault import DESTRUCTIVE, Evidence
from sunder.store.config import Bucket, Config
from sunder.store.merkle import HASH_VERSION
from sunder.store.node import Node
from sunder.store.runtime import Runtime
from sunder.workloads.connection import Definite, Indefinite, Siblings

HTTP_PORT = 8000
PEER_PORT = 8001
CONFIG = f"{FOLDER}/config.json"

NEXT = f"{CODE}-next"
"""The directory with the new version of the store on each node, for the fault `rolling-upgrade`."""

DIGESTS_INTERVALS = 8
"""The number of rounds of anti-entropy after which the digests of all nodes must agree. Two are usually enough."""

REAP_INTERVAL_MS_MAX = 300_000
CLOCK_SKEW_SECONDS_MAX = 1_800
"""The largest clock error to expect. If a node's clock is ahead, the node removes tombstones too early."""

CLIENT_TIMEOUT_NS = 2_000_000_000
"""The timeout of clients. It is longer than the coordinator's timeout, so that clients still receive the coordinator's error."""


class Dynamo(System):
    """The built-in store."""

    logs_only_bugs = True
    expected_exits = tuple(
        ExpectedExit(fault, log)
        for fault in ("fsync", "disk-full")
        for log in ("the log is broken", "left the log in doubt", "cannot recover from the data directory")
    )
    name: ClassVar[str] = BUILT_IN
    description: ClassVar[str] = "The built-in Dynamo-style store."
    packages: ClassVar[tuple[str, ...]] = ()
    workloads: ClassVar[tuple[str, ...]] = ("cart", "set", "register", "sessions", "deletes")
    excluded_faults: ClassVar[Mapping[str, str]] = {}

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._options = o = own_options(settings, DynamoOptions)
        self.replicas = o.n
        self.quorums = {name: getattr(o, name) for name in ("r", "w", "pr", "pw")}
        self.copies_min = o.copies_min(settings)
        # Nodes with different hash functions do not compare their trees, so their differences remain.
        self.converges = o.anti_entropy and not o.mixed_hashes
        self.exchange_interval_seconds = o.anti_entropy_interval_seconds if o.anti_entropy else None
        self.repairs_after_reads = o.read_repair == "async"
        varies = o.draw_constants and settings.world == "sim"
        drawn = rare_branches.draw_constants(settings.seed) if varies and settings.seed is not None else {}
        if o.log_segment_bytes != DynamoOptions().log_segment_bytes:
            drawn.pop("config.log_segment_bytes", None)  # the user's choice has priority
        if settings.creeping_rot:  # such a run loses data unless disk checks are fast
            drawn = {name: value for name, value in drawn.items() if name not in rare_branches.LOG}
        self.constants = drawn | rare_branches.constants_among(dict(settings.options))
        """The internal constants of the store that differ from their defaults."""
        self.drawn = {**self.constants, "draw_constants": False}

    @classmethod
    def options(cls) -> Mapping[str, Option]:
        return {o.key: o for o in options_of(DynamoOptions)} | rare_branches.constant_options()

    def problems(self) -> Iterator[str]:
        return self._options.problems(self._settings)

    def upgrade_problem(self, version: str) -> str:
        if self._options.upgrade_to is None:
            return "an upgrade needs the new version: add --option upgrade_to=DIRECTORY"
        return "leave out `version`: the option upgrade_to says which version to install" if version else ""

    def program(self, node: str, addresses: Mapping[str, str], code: str = CODE) -> Program:
        """Returns the program that runs the store's code in the folder `code` of the node."""
        from sunder import store

        next_version = self._options.upgrade_to
        # If the run has a planted bug, `store` is the copy with this bug.
        trees = {f"{CODE}/sunder/store": Path(store.__file__).parent}
        if next_version is not None:
            trees[f"{NEXT}/sunder/store"] = Path(next_version) / "store"
        peers = {name: f"{address}:{PEER_PORT}" for name, address in addresses.items()}
        return Program(
            command=f"python3 -m sunder.store --config {CONFIG}",
            port=HTTP_PORT,
            ready=answers_http(http.request("GET", "/ping", node)),
            scrape=http.request("GET", "/metrics", node),
            files={CONFIG: msgspec.json.encode(self.config(node, peers))},
            trees=trees,
            another=lambda _: self.program(node, addresses, NEXT),
            environment={
                VERSION: code,
                "PYTHONPATH": f"{SITE}:{code}",
                "PYTHONUNBUFFERED": "1",
                "PYTHONFAULTHANDLER": "1",
                "PYTHONDONTWRITEBYTECODE": "1",
            },
        )

    def simulated(self, nodes: tuple[str, ...]) -> Callable[[str, Runtime], SimNode]:
        peers = dict.fromkeys(nodes, "")
        return lambda node, runtime: Node(self.config(node, peers), runtime)

    def simulating(self) -> AbstractContextManager[None]:
        return rare_branches.changed_constants(self.constants)

    def connection(self, transport: Transport, node: str) -> DynamoConnection:
        return DynamoConnection(
            transport, node, self._options.value_bytes, returnbody=self._options.returnbody
        )

    def probe(self, transport: Transport, node: str) -> Probe:
        return Probe(transport, node)

    def injector(self, world: World) -> Callable[[SystemFault], Awaitable[Evidence]]:
        return RingNemesis(world).inject

    def config(self, node: str, peers: dict[str, str]) -> Config:
        """Returns one node's configuration. `peers` has the address of every node."""
        o = self._options
        fields: dict[str, Any] = {
            field: getattr(o, field) for field in o.__struct_fields__ if field in Config.__struct_fields__
        }
        if o.bucket_properties or self.constants.get(rare_branches.OWN_BUCKET):
            fields.setdefault("ttl_seconds", 0)
            own = Bucket(**{field: v for field, v in fields.items() if field in Bucket.__struct_fields__})
            # Give all other buckets different settings. This tests whether the settings of the test's bucket take
            # precedence.
            mode = "siblings" if o.mode == "lww" else "lww"
            fields |= {"mode": mode, "r": 1, "w": 1, "read_repair": "off"}
            # If one of these numbers is 0 for the test's bucket, it is 1 for all others. This tests whether the 0 takes
            # precedence.
            fields |= {name: int(not fields.get(name)) for name in ("pr", "pw", "ttl_seconds")}
            fields["buckets"] = {BUCKET: own}
        config = Config(
            node=node,
            peers=peers,
            members=tuple(list(peers)[: self._settings.nodes]) if self._settings.spares else (),
            hash_version=HASH_VERSION + (o.mixed_hashes and sorted(peers).index(node) % 2),
            anti_entropy_rebuild_ms=int(o.anti_entropy_rebuild_seconds * 1_000),
            anti_entropy_interval_ms=int(o.anti_entropy_interval_seconds * 1_000),
            reap_after_ms=int(o.reap_after_seconds * 1_000),
            reap_interval_ms=int(min(o.reap_after_seconds * 250, REAP_INTERVAL_MS_MAX)),
            **fields,
        )
        return msgspec.structs.replace(config, **rare_branches.constants_in_config(self.constants))

    def build_guarantees(self) -> dict[str, Any]:
        o, settings, families = self._options, self._settings, set(self._settings.families)
        guaranteed: dict[str, Any] = {"availability": True, **of_nodes(self, settings.families)}
        if o.mode == "siblings":
            guaranteed |= {
                "lost_writes": "causal",
                "siblings": True,
                "resurrection": True,
                "set_full": True,
                "cart": True,
            }
            if families <= KEEP_DISKS:
                if settings.workload == "sessions" or self._quorums_overlap():
                    guaranteed["sessions"] = self._sessions()
                guaranteed["durability"] = {"w": o.w, "pw": o.pw}
        else:
            # On real nodes and after clock faults, the nodes' clocks may differ. If so, the value with the newest
            # timestamp may not be the last one written.
            skewed = settings.world != "sim" or "clock" in families
            guaranteed["lost_writes"] = "lww-skewed" if skewed else "lww"
            # If clocks differ and a disk is lost, a deleted value may return.
            if not skewed or not LOSE_DISKS & families:
                guaranteed["resurrection"] = True
        guaranteed["convergence"] = self._convergence()
        if LOSE_DISKS & families and (o.read_repair != "blocking" or o.r < o.w):
            # An element may vanish after a read, if its only copies were on disks that are lost later. So do not judge
            # the set.
            guaranteed.pop("set_full", None)
        if settings.unrestricted and families & set(DESTRUCTIVE):
            for name in LOSSES:
                guaranteed.pop(name, None)
        return guaranteed

    def _convergence(self) -> dict[str, Any]:
        """Returns the guarantee for the checker `convergence`: when all home replicas of a key must agree."""
        o, settings, families = self._options, self._settings, set(self._settings.families)
        guaranteed: dict[str, Any] = {
            "after": self._converges_after(),
            "bound_seconds": settings.recovery_time_seconds,
            "comes_to_rest": o.anti_entropy,
        }
        if o.mixed_hashes:
            guaranteed["same_hashes"] = False
        if settings.convergence_max_seconds is not None:
            guaranteed["seconds_max"] = settings.convergence_max_seconds
        if o.reap_after_seconds <= settings.time_seconds + CLOCK_SKEW_SECONDS_MAX:
            # Anti-entropy may find differences forever, because a replica can get a removed tombstone back from another
            # replica.
            guaranteed |= {"reaps": True, "comes_to_rest": False}
        if self.converges:
            guaranteed["digests_seconds"] = DIGESTS_INTERVALS * o.anti_entropy_interval_seconds
        if "membership" in families:
            # Some hints never reach their target: hints for a node that has left go to other nodes, and hints that a
            # replaced node has stored are lost.
            guaranteed |= {"delivery": False, "one_ring": True}
        if LOSE_DISKS & families:
            # Hints on a lost disk are never delivered.
            guaranteed["delivery"] = False
        return guaranteed

    def _converges_after(self) -> str:
        """Returns the mechanism that makes the home replicas of a key agree.

        Without anti-entropy, the replicas agree after a read of the key, or after the delivery of hints.
        """
        o = self._options
        if self.converges:
            return "anti-entropy"
        if o.read_repair != "off":
            return "full-read"
        # Hints are lost when a node is replaced. But if membership changes are the only faults, there are hardly any
        # hints to lose.
        families = set(self._settings.families)
        unharmed = {"partition", "network", "pause", "clock", "client"}
        hints_survive = families <= unharmed or families == {"membership"}
        return "handoff" if o.hinted_handoff and o.sloppy and hints_survive else "delivery"

    def _sessions(self) -> dict[str, Any]:
        """Returns the settings that decide which session guarantees the store gives."""
        o = self._options
        return {
            **{quorum: getattr(o, quorum) for quorum in ("n", "r", "w", "pr", "pw")},
            "strict": not (o.sloppy and o.hinted_handoff),
            "blocking": o.read_repair == "blocking",
            "regular": True,
        }

    def _quorums_overlap(self) -> bool:
        """Whether every read reaches a home replica with the latest acknowledged write."""
        o = self._options
        strict = not (o.sloppy and o.hinted_handoff)
        read, write = (max(o.pr, o.r), max(o.pw, o.w)) if strict else (o.pr, o.pw)
        return read + write > o.n


LOSE_DISKS = frozenset(("wipe", "rollback", "rot"))

LOSSES = ("lost_writes", "set_full", "cart", "resurrection", "sessions")
"""The checkers to skip if faults may destroy every copy of a write. Even a correct store would fail them."""

KEEP_DISKS = frozenset(
    ("partition", "network", "kill", "stop", "pause", "clock", "power", "slow-disk", "client")
)
"""Fault families that never destroy an acknowledged write on a disk. Session guarantees are judged only in runs where
all faults belong to these families."""


UNSHOWN = Siblings(shown=False)

_listed = msgspec.json.Decoder(list[bytes | None]).decode
"""Decodes the JSON list of a key's siblings. `null` stands for a tombstone."""


def parse_siblings(response: bytes) -> tuple[int, Siblings]:
    """Returns the HTTP status and the siblings (concurrent values) from a response about a key."""
    status, head, body = http.parts(response)
    _, _, after = head.partition(b"\r\nX-Causal-Context: ")
    context = after.partition(b"\r\n")[0].decode("latin-1") or None
    truncated = b"\r\nX-Clock-Truncated: true" in head
    match status:
        case 200:
            return status, Siblings((body,), context, False, truncated)
        case 300:
            listed = _listed(body)
            values = tuple([v for v in listed if v is not None])
            return status, Siblings(values, context, None in listed, truncated)
        case _:
            return status, Siblings((), context, context is not None, truncated)


@lru_cache(4_096)
def _path(key: str) -> str:
    return f"/kv/{BUCKET}/{quote(key, safe='')}"


Quorum = Mapping[str, int | None]
"""The parameters of a request: its quorums, such as `r` and `pw`, and `ttl_seconds`."""


def _query(quorum: Quorum) -> str:
    """Returns all parameters except those that are None, in the form of a URL query."""
    return "".join([f"&{name}={count}" for name, count in quorum.items() if count is not None])


@dataclass(eq=False)
class DynamoConnection:
    """A client's connection to one node."""

    transport: Transport
    node: str
    value_bytes: int = 0
    """The minimum size of written values. Shorter values are padded with spaces."""
    returnbody: bool = True
    """Whether the response to a write contains the key's values."""

    async def get(self, key: str, **quorum: int | None) -> Siblings:
        query = _query(quorum)
        target = f"{_path(key)}?{query[1:]}" if query else _path(key)
        status, siblings = await self._ask(http.request("GET", target, self.node))
        if status not in (200, 300, 404):
            raise Indefinite(f"status {status}")
        return siblings

    async def put(
        self, key: str, body: bytes, *, context: str | None = None, **quorum: int | None
    ) -> Siblings:
        return await self._write("PUT", key, body.ljust(self.value_bytes), context, quorum)

    async def delete(self, key: str, *, context: str | None, **quorum: int | None) -> Siblings:
        return await self._write("DELETE", key, b"", context, quorum)

    async def _write(
        self, method: str, key: str, body: bytes, context: str | None, quorum: Quorum
    ) -> Siblings:
        more = f"X-Causal-Context: {context}\r\n" if context else ""
        target = f"{_path(key)}?returnbody={str(self.returnbody).lower()}{_query(quorum)}"
        status, siblings = await self._ask(http.request(method, target, self.node, body, more))
        if status in (200, 204, 300):
            return siblings if self.returnbody else UNSHOWN
        if 400 <= status < 500:
            raise Definite(f"status {status}")
        raise Indefinite(f"status {status}")

    async def _ask(self, payload: bytes) -> tuple[int, Siblings]:
        return parse_siblings(await http.send_request(self.transport, payload, CLIENT_TIMEOUT_NS))

    def close(self) -> None:
        self.transport.close()
