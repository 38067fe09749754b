"""The built-in store as a database under test: the configuration of its nodes, and what it guarantees."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from sunder import store
from sunder.checkers.guarantees import ExpectedExit
from sunder.harness.common.options import options_of, struct_of
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.fault import find_harm_of
from sunder.harness.core.spec.guarantees import Checks, describe_to
from sunder.harness.core.spec.parts import (
    Choices,
    Deployment,
    Diagnostics,
    Membership,
    Releases,
    Replication,
    Timing,
    Tolerance,
)
from sunder.harness.databases.dynamo import contents, rare_branches
from sunder.harness.databases.dynamo.client import DynamoClient
from sunder.harness.databases.dynamo.inspector import DynamoInspector
from sunder.harness.databases.dynamo.invariants.monitor import StoreWatcher
from sunder.harness.databases.dynamo.membership import RingOperator
from sunder.harness.databases.dynamo.options import DynamoOptions
from sunder.harness.databases.dynamo.probe import BUCKET
from sunder.harness.worlds.nodes.program import CODE, FOLDER, SITE, VERSION
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.simulator.simulation import SimWorld, Watcher
from sunder.harness.worlds.simulator.world import Simulated
from sunder.nemeses.fault import DESTRUCTIVE, Evidence
from sunder.nemeses.harm import DISK_ERRORS, TO_CLIENTS, Harm
from sunder.nemeses.membership import RingFault
from sunder.store.config import Bucket, Config
from sunder.store.merkle import HASH_VERSION
from sunder.store.node import Node as StoreNode
from sunder.store.runtime import Runtime
from sunder.workloads.workload import Workload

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


class DynamoChoices(Choices):
    database: Dynamo
    complete = {o.key: o for o in options_of(DynamoOptions)} | rare_branches.constant_options()

    def draw(self) -> Mapping[str, Any]:
        return {**self.database.constants, "draw_constants": False}


class DynamoTiming(Timing):
    database: Dynamo

    @property
    def repair_seconds(self) -> float:  # pyright: ignore[reportIncompatibleVariableOverride] # it is an option
        return self.database.settings.anti_entropy_interval_seconds

    @property
    def grace_seconds(self) -> float:  # pyright: ignore[reportIncompatibleVariableOverride] # it is an option
        return self.database.settings.reap_after_seconds


class DynamoReplication(Replication):
    database: Dynamo
    read_every_node = False  # the inspector reads each replica, and each final read asks all of them
    durable_replicas = True

    @property
    def copies_min(self) -> int:  # pyright: ignore[reportIncompatibleVariableOverride] # it depends on the test
        return self.database.settings.copies_min(self.database.test)

    @property
    def strict_quorums(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride] # it depends on the test
        o = self.database.settings
        return not (o.sloppy and o.hinted_handoff) or o.pw >= o.w or o.n == self.database.test.world.nodes


class DynamoDiagnostics(Diagnostics):
    def decode(self, content: bytes) -> str | None:
        return contents.decode(content)


class DynamoReleases(Releases):
    @property
    def release_folders(self) -> list[str]:
        """An empty list. For this store, `upgrade_to` names a source checkout, from which `files` copies only the store."""
        return []


class DynamoMembership(Membership):
    async def change_members(self, cluster: Cluster, change: RingFault) -> Evidence:
        return await RingOperator(cluster.world).inject(change)


class DynamoChecks(Checks):
    database: Dynamo

    def guarantees_by_checker(self, workload: Workload) -> dict[str, Any]:
        o, test = self.database.settings, self.database.test
        harm = find_harm_of(test.families)
        if workload.name == "api":
            holds = o.mode == "siblings" and not harm & RISKS_COPIES
            declared = describe_to(workload, self.database)._replace(levels={"api": "linearizable"})
            return workload.declare(declared) if holds else {}
        guaranteed: dict[str, Any] = {}
        if o.mode == "siblings":
            guaranteed |= {
                "lost_writes": "causal",
                "siblings": {"clock_entries": self.database.config("n1", {"n1": ""}).clock_entries_max},
                "resurrection": True,
                "set_full": True,
                "cart": True,
            }
            if not harm & RISKS_COPIES:
                if workload.name == "sessions" or self._quorums_overlap():
                    guaranteed["sessions"] = self._sessions()
                guaranteed["durability"] = {"w": o.w, "pw": o.pw}
        else:
            # On real nodes and after clock faults, the nodes' clocks may differ. If so, the value with the newest
            # timestamp may not be the last one written.
            skewed = not test.world.simulated or Harm.CLOCK in harm
            guaranteed["lost_writes"] = "lww-skewed" if skewed else "lww"
            # If clocks differ and a disk is lost, a deleted value may return.
            if not skewed or not harm & LOSES_DISK:
                guaranteed["resurrection"] = True
        guaranteed["convergence"] = self._convergence()
        if harm & LOSES_DISK and (o.read_repair != "blocking" or o.r < o.w):
            # An element may vanish after a read, if its only copies were on disks that are lost later. So do not judge
            # the set.
            guaranteed.pop("set_full", None)
        if test.unrestricted and harm & (LOSES_DISK | Harm.DISK_ERROR):
            for name in LOSSES:
                guaranteed.pop(name, None)
        return guaranteed

    def _convergence(self) -> dict[str, Any]:
        """Returns the guarantee for the checker `convergence`: when all primary replicas of a key must agree."""
        o, test, families = self.database.settings, self.database.test, set(self.database.test.families)
        guaranteed: dict[str, Any] = {
            "after": self._converges_after(),
            "bound_seconds": test.recovery_time_seconds,
            "comes_to_rest": o.anti_entropy,
        }
        if o.mixed_hashes:
            guaranteed["same_hashes"] = False
        if test.convergence_max_seconds is not None:
            guaranteed["seconds_max"] = test.convergence_max_seconds
        if o.reap_after_seconds <= test.time_seconds + CLOCK_SKEW_SECONDS_MAX:
            # Anti-entropy may find differences forever, because a replica can get a removed tombstone back from another
            # replica.
            guaranteed |= {"reaps": True, "comes_to_rest": False}
        if self.database.replication.converges:
            guaranteed["digests_seconds"] = DIGESTS_INTERVALS * o.anti_entropy_interval_seconds
        if "membership" in families:
            # Some hints never reach their target: hints for a node that has left go to other nodes, and hints that a
            # replaced node has stored are lost.
            guaranteed |= {"delivery": False, "one_ring": True}
        if find_harm_of(families) & LOSES_DISK:
            # Hints on a lost disk are never delivered.
            guaranteed["delivery"] = False
        return guaranteed

    def _converges_after(self) -> str:
        """Returns the mechanism that makes the primary replicas of a key agree.

        Without anti-entropy, the replicas agree after a read of the key, or after the delivery of hints.
        """
        o = self.database.settings
        if self.database.replication.converges:
            return "anti-entropy"
        if o.read_repair != "off":
            return "full-read"
        # Hints are lost when a node is replaced. But if membership changes are the only faults, there are hardly any
        # hints to lose.
        families = set(self.database.test.families)
        hints_survive = find_harm_of(families) in SPARES_HINTS or families == {"membership"}
        return "handoff" if o.hinted_handoff and o.sloppy and hints_survive else "delivery"

    def _sessions(self) -> dict[str, Any]:
        """Returns the settings that decide which session guarantees the store gives."""
        o = self.database.settings
        return {
            **{quorum: getattr(o, quorum) for quorum in ("n", "r", "w", "pr", "pw")},
            "strict": not (o.sloppy and o.hinted_handoff),
            "blocking": o.read_repair == "blocking",
            "regular": True,
        }

    def _quorums_overlap(self) -> bool:
        """Whether every read reaches a primary replica with the latest acknowledged write."""
        o = self.database.settings
        strict = not (o.sloppy and o.hinted_handoff)
        read, write = (max(o.pr, o.r), max(o.pw, o.w)) if strict else (o.pr, o.pw)
        return read + write > o.n


class Dynamo(Database, Simulated):
    """The built-in Dynamo-style store."""

    client = DynamoClient
    port = HTTP_PORT
    deployment = Deployment(health_path="/ping", data_mb=512, sizes=(3, 3, 4, 5, 5, 5, 7))
    timing = DynamoTiming(start_seconds=180.0, restart_seconds=20.0, last_read_seconds=10.0)
    diagnostics = DynamoDiagnostics(inspector=DynamoInspector, metrics_path="/metrics", logs_only_bugs=True)
    tolerance = Tolerance(
        survives=DESTRUCTIVE,
        value_bytes_max=0,  # the inspector must read numbers, so the option `value_bytes` pads them with spaces
        expected_exits=tuple(
            ExpectedExit(fault, log)
            for fault in ("fsync", "disk-full")
            for log in (
                "the log is broken",
                "left the log in doubt",
                "cannot recover from the data directory",
            )
        ),
    )
    choices = DynamoChoices()
    replication = DynamoReplication()
    releases = DynamoReleases()
    membership = DynamoMembership()
    checks = DynamoChecks()

    def __init__(self, **chosen: Any) -> None:
        super().__init__(**chosen)
        self.settings = o = struct_of(DynamoOptions, self.choices.chosen)
        self.replication.replicas = o.n
        # Nodes with different hash functions do not compare their trees, so their differences remain.
        self.replication.converges = o.anti_entropy and not o.mixed_hashes

    @cached_property
    def constants(self) -> dict[str, int]:
        """The internal constants of the store that differ from their defaults."""
        o, test = self.settings, self.test
        is_drawn = o.draw_constants and (test.world.simulated or (test.dense and test.world.deterministic))
        drawn = rare_branches.draw_constants(test.seed, is_dense=test.dense) if is_drawn else {}
        if not test.world.simulated:
            drawn = {name: value for name, value in drawn.items() if name.startswith(rare_branches.CONFIG)}
        if o.log_segment_bytes != DynamoOptions().log_segment_bytes:
            drawn.pop("config.log_segment_bytes", None)  # the user's choice has priority
        if test.creeping_rot:  # such a run loses data unless disk checks are fast
            drawn = {name: value for name, value in drawn.items() if name not in rare_branches.LOG}
        return drawn | rare_branches.constants_among(self.choices.chosen)

    def problems(self) -> Iterator[str]:
        if self.test.world.uses_images(self):
            yield "these nodes do not run the built-in store, so they need a client: add --client FILE (see `sunder docs your-database`)"
        yield from self.settings.problems(self.test)

    # Real nodes

    def command(self, node: Node, nodes: Sequence[Node]) -> str:
        return f"python3 -m sunder.store --config {CONFIG}"

    def files(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, bytes | Path]:
        peers = {each.name: f"{each.address}:{PEER_PORT}" for each in nodes}
        upgrade_to = self.releases.upgrade_to
        return {
            CONFIG: msgspec.json.encode(self.config(node.name, peers)),
            # Without this file, Python would prefer a sunder that is installed on the node's machine.
            **{f"{code}/sunder/__init__.py": b"" for code in ((CODE, NEXT) if upgrade_to else (CODE,))},
            # If the run has a planted bug, `store` is the copy with this bug.
            f"{CODE}/sunder/store": Path(store.__file__).parent,
            **({f"{NEXT}/sunder/store": Path(upgrade_to) / "store"} if upgrade_to else {}),
        }

    def environment(self, node: Node, nodes: Sequence[Node]) -> Mapping[str, str]:
        code = NEXT if self.releases.release else CODE
        return {
            VERSION: code,
            "PYTHONPATH": f"{SITE}:{code}",
            "PYTHONUNBUFFERED": "1",
            "PYTHONFAULTHANDLER": "1",
            "PYTHONDONTWRITEBYTECODE": "1",
        }

    # Simulated nodes

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Runtime) -> SimNode:
        return StoreNode(self.config(node, dict.fromkeys(nodes, "")), runtime)

    def watch(self, world: SimWorld) -> Watcher:
        return StoreWatcher(world)

    def while_simulated(self) -> AbstractContextManager[None]:
        return rare_branches.changed_constants(self.constants)

    # All nodes

    def config(self, node: str, peers: dict[str, str]) -> Config:
        """Returns one node's configuration. `peers` has the address of every node."""
        o = self.settings
        fields = {name: value for name, value in vars(o).items() if name in Config.__struct_fields__}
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
            members=tuple(list(peers)[: self.test.world.nodes]) if self.test.world.spares else (),
            hash_version=HASH_VERSION + (o.mixed_hashes and sorted(peers).index(node) % 2),
            anti_entropy_rebuild_ms=int(o.anti_entropy_rebuild_seconds * 1_000),
            anti_entropy_interval_ms=int(o.anti_entropy_interval_seconds * 1_000),
            reap_after_ms=int(o.reap_after_seconds * 1_000),
            reap_interval_ms=int(min(o.reap_after_seconds * 250, REAP_INTERVAL_MS_MAX)),
            **fields,
        )
        return msgspec.structs.replace(config, **rare_branches.constants_in_config(self.constants))


LOSES_DISK = Harm.WIPED | Harm.ROLLED_BACK | Harm.DAMAGED

LOSSES = ("lost_writes", "set_full", "cart", "resurrection", "sessions")
"""The checkers to skip if faults may destroy every copy of a write. Even a correct store would fail them."""

RISKS_COPIES = LOSES_DISK | DISK_ERRORS | Harm.MEMBERS | Harm.UNDECLARED
"""These harms may destroy or move a copy of an acknowledged write. Session guarantees are judged only without them."""

SPARES_HINTS = Harm.CUT | Harm.LOSSY | Harm.FROZEN | Harm.CLOCK | TO_CLIENTS
"""The harms that destroy no hints. If a test has only these, every hint is eventually delivered."""
