"""Faults on clients, which may hold a lock or have an open transaction at that time."""

from sunder.nemeses.base import Disruption, Heal, NodeFault, some
from sunder.nemeses.draw import Draw, between
from sunder.nemeses.harm import Harm


class ResumeClients(Heal, frozen=True, tag="resume-clients"):
    """Continues all paused clients."""

    family, turn, proof = "client", 8, "no client was paused any more"
    lanes, is_single = ("clients",), True


class PauseClients(Disruption, frozen=True, tag="pause-clients"):
    """Suspends the processes of clients with SIGSTOP. Their connections stay open, but they renew no leases."""

    family, heal, effect = "client", ResumeClients, "clients paused"
    harm, lanes, color = Harm.CLIENT_FROZEN, ResumeClients.lanes, "pause"
    summary = "Pauses clients, kills them, or cuts them off from some nodes. They may hold locks or have open transactions."

    clients: tuple[int, ...]
    """The numbers of the clients, from 0."""


class KillClients(Disruption, frozen=True, tag="kill-clients"):
    """Kills the processes of clients with SIGKILL. New clients replace them."""

    family, heal, effect = "client", ResumeClients, "clients killed"
    harm, lanes, instant = Harm.CLIENT_DOWN, ResumeClients.lanes, True

    clients: tuple[int, ...]


class ReconnectClients(Heal, frozen=True, tag="reconnect-clients"):
    """Lets clients reach all nodes again."""

    family, turn, proof = "client", 9, "clients reached the nodes again"
    is_single = True


class CutOffClients(NodeFault, frozen=True, tag="cut-off-clients"):
    """Blocks all packets from clients to these nodes. The nodes can still reach each other."""

    family, heal, effect = "client", ReconnectClients, "cut off from clients"
    harm = Harm.CLIENT_CUT


ClientFault = PauseClients | KillClients | ResumeClients
"""The faults that affect the processes of clients."""

ClientLinkFault = CutOffClients | ReconnectClients
"""The faults between clients and nodes."""


def random_fault(
    nodes: tuple[str, ...], count: int, draw: Draw, number: int
) -> PauseClients | KillClients | CutOffClients:
    """In half of the cases, pauses up to half of the clients. Otherwise, kills them, or cuts off nodes from all clients."""
    choice = draw("clients-fault", number) % 4
    if choice == 0 and len(nodes) > 1:
        return CutOffClients(some(nodes, draw, "clients-nodes", number))
    most = max(1, count // 2)
    mixed = sorted(range(count), key=lambda client: draw("clients", number, client))
    chosen = mixed[: between(1, most, draw, "clients-count", number)]
    return (KillClients if choice == 1 else PauseClients)(tuple(sorted(chosen)))
