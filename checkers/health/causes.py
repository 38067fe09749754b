"""Says which fault can explain an error of a client: by its time, its nodes, and the class of the error.

In dense rounds, some fault is nearly always active. So a fault must not excuse everything that happens meanwhile.
"""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate

from sunder.checkers.health import formation, maintenance
from sunder.checkers.health.expected import nodes_hit
from sunder.checkers.health.faults import HEAL_OF, description, family_of
from sunder.checkers.observations import list_exits
from sunder.history.errors import UNSENT, ErrorClass
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import MAINTENANCE, SETTLE

AFTERMATH_NS = 10_000_000_000
"""After a heal, nodes may need this long for elections and new connections. A round that has settled has no aftermath."""

EXIT = "exit"
"""Stands for the family if a node has exited by itself. The checker `crashes` judges that."""

TRANSIENT = ("unavailable", "timeout", "disconnected", "wrong-role", *UNSENT)
"""The classes of the errors of elections, of new connections, and of nodes that catch up."""

SPARE_DISKS = (
    "partition",
    "network",
    "clock",
    "client",
    "pause",
    "throttle",
    "kill",
    "stop",
    "new-address",
    "slow-disk",
)
"""The families that leave every file intact."""

ENDS_NODES = ("kill", "stop", "power", "new-address", "wipe", "rollback")


@dataclass
class Cause:
    """A fault, an exit or a maintenance operation, from its beginning to the end of its aftermath."""

    family: str
    nodes: list[str]
    begin_ns: int
    end_ns: int = NEVER
    clients: list[int] | None = None
    """The clients whose processes it hits, if it is such a fault."""
    heal_began_ns: int = NEVER
    """When the heal of its last node began."""
    fault: str = ""
    """The name of its operation in the history, if it is a fault."""


class Causes:
    """Everything in a history that can make operations fail."""

    def __init__(self, history: History) -> None:
        self._header = history.header
        self._all = sorted([*_list_faults(history), *_list_others(history)], key=lambda each: each.begin_ns)
        self._begins = [each.begin_ns for each in self._all]
        self._latest_ends = [*accumulate((each.end_ns for each in self._all), max)]
        # A failover may restart a standby, and a driver that finds its nodes may report the error of another node.
        self._is_direct = history.header.simulated or formation.connections_of(history).direct
        self._refuses_alone = self._is_direct and formation.has_equal_nodes(history)

    def list_between(self, first_ns: int, last_ns: int) -> Iterator[Cause]:
        """Yields the causes that overlap this time, the latest first."""
        at = bisect_right(self._begins, last_ns) - 1
        while at >= 0 and self._latest_ends[at] >= first_ns:
            if self._all[at].end_ns >= first_ns:
                yield self._all[at]
            at -= 1

    def explain(self, op: Operation, client: int, error_class: ErrorClass, since_ns: int) -> str:
        """Returns the family of a fault since this time that can have caused such an error, or ""."""
        if error_class == "bug":
            return ""
        if error_class == "client-killed":  # an idle connection finds its process dead only at its next call
            kills = (each for each in self.list_between(0, op.end_ns) if each.fault == "kill-clients")
            return next((each.family for each in kills if client in (each.clients or ())), "")
        found = self.list_between(since_ns, op.end_ns if op.complete else NEVER)
        if error_class not in TRANSIENT:  # the client was served after these heals
            found = (
                each for each in found if each.family not in SPARE_DISKS or since_ns <= each.heal_began_ns
            )
        if error_class == "damage":  # damage outlasts its heal, and other nodes pass the error on
            found = (each for each in self.list_between(0, op.end_ns) if each.family not in SPARE_DISKS)
        hit = set[str | None]()
        for cause in found:
            if cause.family == "client":
                if self._hinders(cause, op, client):
                    return cause.family
            else:
                # A node closes its port only if it is hit itself, or if it has lost its majority.
                hit.update(cause.nodes)
                is_spared = op.node not in hit and 2 * len(hit) < len(self._header.serving)
                if not (
                    self._refuses_alone and is_spared and op.node and error_class == "connection-refused"
                ):
                    return cause.family
        return ""

    def explain_by_death(self, op: Operation) -> str:
        """Returns the family of a fault that had ended the operation's node, so that it cannot have answered, or ""."""
        standing = (
            each for each in self.list_between(op.end_ns, op.end_ns) if op.end_ns < each.heal_began_ns
        )
        deadly = (each for each in standing if each.family in ENDS_NODES and op.node in each.nodes)
        return next((each.family for each in deadly if self._is_direct), "")

    def is_calm(self, op: Operation) -> bool:
        """Whether no fault stood during an operation. An aftermath counts only for a cause that has no heal."""
        return all(
            each.heal_began_ns < op.invoke.time for each in self.list_between(op.invoke.time, op.end_ns)
        )

    def _hinders(self, cause: Cause, op: Operation, client: int) -> bool:
        """Whether a fault on clients can hit this operation. Their locks and open transactions also hold up others."""
        if op.f not in ("get", "put", "delete"):
            return True
        if cause.clients is not None:
            return client in cause.clients
        return op.node in cause.nodes or not self._refuses_alone


def _list_faults(history: History) -> list[Cause]:
    found: list[Cause] = []
    unhealed: list[tuple[Operation, Cause, set[str]]] = []
    round_at = 0
    for op in history.nemesis:
        about, end_ns = description(op), op.end_ns if op.complete else NEVER
        if not op.possible:
            continue
        if op.f == SETTLE:
            for cause in found[round_at:]:
                cause.end_ns, cause.heal_began_ns = end_ns, min(cause.heal_began_ns, op.invoke.time)
            round_at, unhealed = len(found), []
        elif not op.invoke.meta.get("heal"):
            nodes = nodes_hit(op, history.header.nodes)
            found.append(
                Cause(family_of(op), nodes, op.invoke.time, clients=about.get("clients"), fault=op.f)
            )
            if op.f in HEAL_OF and not about.get("instant"):
                unhealed.append((op, found[-1], {*nodes}))
            else:
                found[-1].end_ns = end_ns + AFTERMATH_NS
        else:
            for fault, cause, left in unhealed:
                if HEAL_OF[fault.f] == op.f and (fault.f != "custom" or cause.family == family_of(op)):
                    left.difference_update(about.get("nodes") or cause.nodes)
                    if not left:
                        cause.heal_began_ns, cause.end_ns = op.invoke.time, end_ns + AFTERMATH_NS
            unhealed = [each for each in unhealed if each[2]]
    return found


def _list_others(history: History) -> Iterator[Cause]:
    for ended in list_exits(history):
        if not ended.cause:
            yield Cause(EXIT, [ended.node], ended.running_ns, ended.at_ns + AFTERMATH_NS)
    for op, attempt in maintenance.list_attempts(history):
        yield Cause(MAINTENANCE, [*history.header.nodes], attempt.began_ns, op.end_ns + AFTERMATH_NS)
