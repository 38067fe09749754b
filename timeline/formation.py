"""Reads which nodes served clients before the first fault, and how the clients were connected to them."""

import msgspec

from sunder.history.history import History
from sunder.timeline.observations import read_valid

FORMATION = "formation"
"""The name of the observation whose value is a `Formed`."""


class Formed(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the harness saw before the first fault, or at the end of the run. It is the value of the observation `formation`."""

    writer: str = ""
    """The node through which the canaries were written. Empty if none could be written."""
    saw: tuple[str, ...] = ()
    """The nodes that returned their canary."""
    missed: tuple[str, ...] = ()
    """The nodes that answered reads, but never returned their canary."""
    standbys: tuple[str, ...] = ()
    """The nodes that refuse reads by design."""
    silent: dict[str, str] = {}
    """The nodes that answered no read, each with its last error."""
    seconds: float = 0
    """How long the harness waited."""
    canary_error: str = ""
    """Why no canary could be written."""
    read_only: dict[str, str] = {}
    """The nodes that returned their canary, but did not accept a write, each with its error."""
    unreached: tuple[str, ...] = ()
    """The nodes to which no client connected, although a client was opened for each of them."""
    following: tuple[str, ...] = ()
    """The nodes that named another node as their leader."""
    unanswered: bool = False
    """Whether no canary could be written because no node answered."""
    waited_seconds: float = 0
    """How long the harness kept retrying at the end of the run, if the nodes served less than before the faults."""
    bypassed: tuple[str, ...] = ()
    """The nodes whose clients sent sunder's test reads to other nodes, as drivers with their own routing do."""
    exited: tuple[str, ...] = ()
    """The nodes that had exited before the first fault, and had not returned their canary."""

    @property
    def outsiders(self) -> tuple[str, ...]:
        """The nodes that have not joined the cluster."""
        return tuple(dict.fromkeys([*self.exited, *self.missed, *self.silent]))

    def problem(self) -> str:
        """Says why the cluster has not formed. Returns "" if nothing shows this."""
        if self.exited:
            return (
                f"the cluster never formed: {', '.join(self.exited)} exited at the start. "
                "Read the nodes' logs, and check how the nodes find each other"
            )
        if self.unreached:
            return (
                f"the client never connects to {', '.join(self.unreached)}, so it tests other nodes or another database. "
                "Let `open` connect to `node.address`"
            )
        if self.missed:
            return (
                f"the cluster never formed: a write through {self.writer} was not seen through {', '.join(self.missed)} "
                f"within {self.seconds:.0f} s. Check how the nodes find each other, or increase `formation_seconds`"
            )
        if self.silent:
            return (
                f"the cluster never formed: {', '.join(self.silent)} answered no read within {self.seconds:.0f} s "
                f"({next(iter(self.silent.values()))}). If such nodes refuse reads by design, add the exception to `definite`"
            )
        return ""

    def decline(self, before: Formed) -> str:
        """Describes what worked `before` the faults and no longer works. Returns "" if everything still works.

        A failover exchanges the roles of nodes, so only the numbers of standbys are compared. Read-only nodes count only
        if no node had such a role before.
        """
        if not self.saw:
            return f"no node accepted a write ({self.canary_error})"
        if self.missed:
            return f"a write through {self.writer} was not seen through {', '.join(self.missed)}"
        if self.silent:
            return f"{', '.join(self.silent)} answered no read ({next(iter(self.silent.values()))})"
        if len(self.standbys) > len(before.standbys):
            return f"{', '.join(self.standbys)} refused all reads"
        if self.read_only and not (before.read_only or before.standbys):
            return f"{', '.join(self.read_only)} refused all writes ({next(iter(self.read_only.values()))})"
        return ""

    def summary(self) -> str:
        refusing = f"; {', '.join(self.standbys)} served no reads" if self.standbys else ""
        return f"a write through {self.writer} was seen through {', '.join(self.saw)}{refusing}"


class Connections(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the harness saw of the clients' traffic during the whole run. It is the value of the observation `connections`."""

    direct: bool = False
    """Whether each client was seen to connect to only one node."""
    unsent: str = ""
    """The name of a client method that returned an answer without sending a packet, although the client was new."""


def connections_of(history: History) -> Connections:
    return read_valid(history.select_observations("connections")[-1:], Connections) or Connections()


def list_standbys(history: History, *, at_first: bool = False) -> tuple[str, ...]:
    """Returns the nodes that refused reads when the harness last tested the formation, or before the first fault."""
    probes = history.select_observations(FORMATION)
    formed = read_valid(probes[:1] if at_first else probes[-1:], Formed)
    return formed.standbys if formed else ()


def read_first_formation(history: History) -> Formed | None:
    """Returns the result of the canary test before the first fault, or None if the history has none."""
    return read_valid(history.select_observations(FORMATION)[:1], Formed)


def serving(history: History) -> tuple[str, ...]:
    """Returns all nodes if each of them served reads before the first fault. Otherwise, returns none."""
    formed = read_first_formation(history)
    return history.header.serving if formed and {*formed.saw} == {*history.header.serving} else ()


def has_equal_nodes(history: History) -> bool:
    """Whether every node served reads and writes before the first fault."""
    formed = read_first_formation(history)
    return bool(formed and serving(history) and not formed.read_only)
