"""txdb as a system under test: the small transactional database in `store/txdb/`, which runs in the simulator."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Literal

import msgspec

from sunder.checkers.guarantees import also_read
from sunder.checkers.models import MODELS
from sunder.harness.config.options import Option, options_of
from sunder.harness.config.settings import Help, Settings
from sunder.harness.systems import http
from sunder.harness.systems.guarantees import of_nodes
from sunder.harness.systems.system import System, own_options
from sunder.harness.worlds.simulator.runtime import SimNode
from sunder.harness.worlds.world import Transport
from sunder.store.runtime import Runtime
from sunder.store.txdb.node import Node
from sunder.store.txdb.transaction import Isolation
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Definite, Indefinite, Siblings
from sunder.workloads.pass_through import PassThrough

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
    "write_skew": ("repeatable-read", "serializable", "strict-serializable"),
}
"""The isolation levels at which txdb guarantees what each checker tests."""


class TxdbOptions(msgspec.Struct, frozen=True, kw_only=True):
    isolation: Annotated[Isolation, Help("how txdb isolates its transactions")] = "strict-serializable"
    guaranteed_isolation: Annotated[
        Literal["same", Isolation],
        Help("isolation level that the checkers judge; `same` means the value of `isolation`"),
    ] = "same"
    clock_uncertainty_seconds: Annotated[
        float,
        Help(
            "order transactions by clocks with at most this error, as Spanner does; 0 uses no clocks",
            high=0.3,
        ),
    ] = 0.0
    commit_wait: Annotated[
        bool,
        Help("with `clock_uncertainty`: acknowledge a commit only when its timestamp has certainly passed"),
    ] = True


class Txdb(System):
    """A cluster of txdb in which every node is a member."""

    logs_only_bugs = True
    name: ClassVar[str] = "txdb"
    description: ClassVar[str] = (
        "A small transactional database with a choice of isolation levels; runs in the simulator."
    )
    packages: ClassVar[tuple[str, ...]] = ()
    workloads: ClassVar[tuple[str, ...]] = (
        *(
            name
            for name, workload in WORKLOADS.items()
            if isinstance(workload, PassThrough) and name not in MODELS
        ),
        "set",
    )
    excluded_faults: ClassVar[Mapping[str, str]] = {
        "membership": "its members are fixed during a run",
        **dict.fromkeys(
            ("wipe", "rollback", "rot", "fsync", "disk-full", "slow-disk"),
            "like Raft, it needs disks that keep all synced data",
        ),
    }

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._options = own_options(settings, TxdbOptions)
        self._nodes: dict[str, Node] = {}

    @classmethod
    def options(cls) -> Mapping[str, Option]:
        return {o.key: o for o in options_of(TxdbOptions)}

    def problems(self) -> Iterator[str]:
        if self._settings.world != "sim":
            yield f"txdb runs only in the simulator: leave out --world {self._settings.world}, or choose another --system"
        if self._options.clock_uncertainty_seconds and self._options.isolation != "strict-serializable":
            yield "clock_uncertainty needs the isolation level strict-serializable: leave out one of the two options"

    def simulated(self, nodes: tuple[str, ...]) -> Callable[[str, Runtime], SimNode]:
        def made(node: str, runtime: Runtime) -> SimNode:
            o = self._options
            uncertainty_ns = round(o.clock_uncertainty_seconds * 1e9)
            self._nodes[node] = Node(nodes, o.isolation, runtime, uncertainty_ns, o.commit_wait)
            return self._nodes[node]

        return made

    @property
    def leader_now(self) -> str:
        """The name of the leader, or "" if there is none.

        Reads the state of the simulated nodes directly. A stopped node counts as the leader until another node replaces
        it.
        """
        terms = {node.term: name for name, node in self._nodes.items() if node.leads}
        return terms[max(terms)] if terms else ""

    def build_guarantees(self) -> dict[str, Any]:
        guaranteed = self._options.guaranteed_isolation
        level = self._options.isolation if guaranteed == "same" else guaranteed
        guarantees = {
            "availability": True,
            **of_nodes(self, ()),
            "transactions": "snapshot-isolation" if level == "snapshot" else level,
            **{checker: True for checker, levels in NEEDS.items() if level in levels},
        }
        judging = WORKLOADS[self._settings.workload].checkers
        return {name: each for name, each in guarantees.items() if name in (*judging, *also_read(judging))}

    def connection(self, transport: Transport, node: str) -> TxdbConnection:
        return TxdbConnection(transport, node)


@dataclass(eq=False)
class TxdbConnection:
    """A client's connection to one node. Implements both protocols of sunder.workloads.connection."""

    transport: Transport
    node: str
    hold_ns: int = 0

    async def perform(self, f: str, key: Any, value: Any) -> Any:
        body = msgspec.json.encode({"key": key or "", "value": value})
        payload = http.request("POST", f"/{f}", self.node, body)
        status, _, content = http.parts(await http.send_request(self.transport, payload, TIMEOUT_NS))
        answer = msgspec.json.decode(content)
        match status:
            case 200:
                return answer
            case 409:
                raise Definite(answer)
            case _:
                raise Indefinite(answer)

    async def get(self, key: str, **_quorum: int | None) -> Siblings:
        found = await self.perform("get", key, None)
        return Siblings(tuple(text.encode() for text in found), "".join(found))

    async def put(
        self, key: str, body: bytes, *, context: str | None = None, **_quorum: int | None
    ) -> Siblings:
        """Writes the value only if the register still has the value that the client has read."""
        await self.perform("cas", key, [context or None, body.decode()])
        return Siblings((body,))

    def close(self) -> None:
        self.transport.close()
