"""txdb as a database under test: the small transactional database in `store/txdb/`, which runs in the simulator."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import msgspec

from sunder.checkers.registry import also_read
from sunder.harness.common.options import declare, options_of, struct_of
from sunder.harness.core.spec.client import Client, Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.guarantees import Checks, describe_to
from sunder.harness.core.spec.parts import Choices, Diagnostics, Replication, Timing, Tolerance
from sunder.harness.core.spec.transport import build_request, send_request, split_response
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.simulator.world import Simulated
from sunder.history.errors import ErrorClass
from sunder.nemeses.fault import MendDisk, select_families
from sunder.store.runtime import Runtime
from sunder.store.txdb.node import Node as TxdbNode
from sunder.store.txdb.transaction import Isolation
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.marks import earlier, operation
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.workload import Workload

TIMEOUT_NS = 2_000_000_000
"""The timeout of clients. It is longer than the timeout of nodes, so that clients still receive the nodes' error."""

NEEDS: dict[str, tuple[str, ...]] = {
    "bank": ("snapshot", "repeatable-read", "serializable", "strict-serializable"),
    "unique_ids": ("snapshot", "repeatable-read", "serializable", "strict-serializable"),
    "linearizability": ("strict-serializable",),
    "counter": ("strict-serializable",),
    "queue": ("strict-serializable",),
    "partitioned_log": ("strict-serializable",),
    "watch": ("strict-serializable",),
    "lock": ("snapshot", "repeatable-read", "serializable", "strict-serializable"),
    "api": ("strict-serializable",),
    "write_skew": ("repeatable-read", "serializable", "strict-serializable"),
}
"""The isolation levels at which txdb guarantees what each checker tests."""


@dataclass(frozen=True, kw_only=True)
class TxdbOptions:
    isolation: Isolation = declare("strict-serializable", "how txdb isolates its transactions")
    guaranteed_isolation: Literal["same", Isolation] = declare(
        "same", "isolation level that the checkers judge; `same` means the value of `isolation`"
    )
    clock_uncertainty_seconds: float = declare(
        0.0,
        "order transactions by clocks with at most this error, as Spanner does; 0 uses no clocks",
        high=0.3,
    )
    commit_wait: bool = declare(
        True, "with `clock_uncertainty`: acknowledge a commit only when its timestamp has certainly passed"
    )


REFUSALS: dict[str, ErrorClass] = {
    "another transaction came first": "conflict",
    "this node knows no leader": "unavailable",
    "no answer, but nothing was written": "timeout",
}
"""The classes of the answers with the status 409."""


class TxdbClient(Client):
    """Sends each operation to one node. A set is the text of one register."""

    timeout_seconds = 0  # each request has its own time limit
    indefinite = ()
    workloads = (
        *(
            name
            for name, workload in WORKLOADS.items()
            if isinstance(workload, PassThrough) and not workload.has_model
        ),
        "set",
    )

    async def open(self, node: Node) -> None:
        self._node = node.name

    async def perform(self, f: str, key: Any, value: Any) -> Any:
        body = msgspec.json.encode({"key": key or "", "value": value})
        payload = build_request("POST", f"/{f}", self._node, body)
        status, _, content = split_response(await send_request(self.transport, payload, TIMEOUT_NS))
        answer = msgspec.json.decode(content)
        match status:
            case 200:
                return answer
            case 409:
                raise Definite(answer, error_class=REFUSALS.get(answer, "other"))
            case _:
                raise Indefinite(answer, error_class="unavailable")

    async def read(self, key: str) -> str | None:
        return next(iter(await self.perform("get", key, None)), None)

    async def cas(self, key: str, old: str | None, new: str) -> None:
        await self.perform("cas", key, [old, new])

    # The workload `api`

    accepted: ClassVar = {
        "* fails: another transaction came first": "transactions that conflict are aborted",
        "replace fails: cas changed nothing*": "a node refuses by its own copy, which may be behind",
    }

    @operation
    async def store(self, key: str, value: str) -> Any:
        return await self.perform("put", key, value)

    @operation(old=earlier("store", of="store") | None)
    async def replace(self, key: str, old: str | None, value: str) -> Any:
        return await self.perform("cas", key, [old, value])

    @operation(amount=[1, 2, -1])
    async def increment(self, key: str, amount: int) -> Any:
        return await self.perform("add", f"{key}/sum", amount)

    @operation
    async def push(self, key: str, value: str) -> Any:
        return await self.perform("enqueue", f"{key}/queue", value)

    @operation
    async def pop(self, key: str) -> Any:
        return await self.perform("dequeue", f"{key}/queue", None)

    @operation(reads=True)
    async def look(self, key: str) -> Any:
        steps = await self.perform(
            "txn", "", [["r", name, None] for name in (key, f"{key}/sum", f"{key}/queue")]
        )
        return {"value": steps[0][2], "sum": steps[1][2], "queue": steps[2][2]}

    @operation(reads=True, after=[0, 0, 1, 2])
    async def list_changes(self, key: str, after: int) -> Any:
        return await self.perform("watch", key, after)


class TxdbReplication(Replication):
    database: Txdb
    read_every_node = False  # all nodes forward requests to the leader

    def find_leader(self, cluster: Cluster) -> str:
        """Reads the state of the simulated nodes. A stopped node counts as the leader until another node replaces it."""
        terms = {node.term: name for name, node in self.database.processes.items() if node.leads}
        return terms[max(terms)] if terms else ""


class TxdbChecks(Checks):
    database: Txdb

    def guarantees_by_checker(self, workload: Workload) -> dict[str, Any]:
        guaranteed = self.database.settings.guaranteed_isolation
        level = self.database.settings.isolation if guaranteed == "same" else guaranteed
        guarantees = {
            "transactions": "snapshot-isolation" if level == "snapshot" else level,
            **{checker: True for checker, levels in NEEDS.items() if level in levels},
        }
        judging = workload.checkers
        if "api" in guarantees and "api" in judging:
            guarantees |= workload.declare(
                describe_to(workload, self.database)._replace(levels={"api": "linearizable"})
            )
        return {name: each for name, each in guarantees.items() if name in (*judging, *also_read(judging))}


class Txdb(Database, Simulated):
    """A small transactional database with a choice of isolation levels; runs in the simulator."""

    client = TxdbClient
    timing = Timing(last_read_seconds=10.0)
    diagnostics = Diagnostics(logs_only_bugs=True)
    tolerance = Tolerance(
        excluded_faults={
            "membership": "its members are fixed during a run",
            **dict.fromkeys(
                select_families(lambda family: family.destructive or family.heal is MendDisk),
                "like Raft, it needs disks that keep all synced data",
            ),
        }
    )
    choices = Choices(complete={o.key: o for o in options_of(TxdbOptions)})
    replication = TxdbReplication()
    checks = TxdbChecks()

    def __init__(self, **chosen: Any) -> None:
        super().__init__(**chosen)
        self.settings = struct_of(TxdbOptions, self.choices.chosen)
        self.processes: dict[str, TxdbNode] = {}
        """The latest process of each node."""

    def problems(self) -> Iterator[str]:
        if self.settings.clock_uncertainty_seconds and self.settings.isolation != "strict-serializable":
            yield "clock_uncertainty needs the isolation level strict-serializable: leave out one of the two options"
        if self.test.hold_seconds and "lock" not in self.test.workload.name.split(","):
            yield f"the setting hold has no effect in the workload {self.test.workload.name}: leave it out, or use --workload lock"

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Runtime) -> SimNode:
        o = self.settings
        uncertainty_ns = round(o.clock_uncertainty_seconds * 1e9)
        self.processes[node] = TxdbNode(nodes, o.isolation, runtime, uncertainty_ns, o.commit_wait)
        return self.processes[node]

    def formed(self, cluster: Cluster) -> bool:
        """Does not wait for a leader, so that clients see the elections too."""
        return True
