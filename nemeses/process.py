"""Process faults: kill, stop, pause and power loss."""

from sunder.nemeses.base import OfNodes, family
from sunder.nemeses.draw import Draw, between, shuffle_items
from sunder.nemeses.harm import Harm


class Restart(OfNodes, frozen=True, omit_defaults=True, tag="restart"):
    """Starts the nodes that are not running. If `upgraded` is true, they start with another version of the database."""

    family = "kill"

    upgraded: bool = False
    version: str = ""
    """The version to start if `upgraded` is true. The built-in store gets it from its option `upgrade_to` instead."""
    new_address: bool = False
    """Whether the nodes return with new IP addresses, to which their names resolve."""


class Resume(OfNodes, frozen=True, tag="resume"):
    """Continues paused processes with SIGCONT."""

    family = "pause"


class Kill(OfNodes, frozen=True, tag="kill"):
    """Kills the process with SIGKILL. Data that it wrote but did not sync survives in the page cache."""

    family, heal, effect = "kill", Restart, "killed"
    harm = Harm.DOWN


class Stop(OfNodes, frozen=True, tag="stop"):
    """Sends SIGTERM, which asks the process to exit. Operators do the same before an upgrade."""

    family, heal, effect = "stop", Restart, "stopped"
    harm = Harm.DOWN


class NewAddress(OfNodes, frozen=True, tag="new-address"):
    """Kills the process, and gives its node a new IP address, as a replaced pod gets one. The name and the data stay."""

    family, heal, effect = "new-address", Restart, "killed, new address"
    harm = Harm.DOWN
    ends_like = "kill"


class PowerLoss(OfNodes, frozen=True, tag="power-loss"):
    """Kills the process. Some or all of its unsynced data may be lost."""

    family, heal, effect = "power", Restart, "power lost"
    harm = Harm.DOWN | Harm.UNSYNCED_LOST


class Pause(OfNodes, frozen=True, tag="pause"):
    """Suspends the process with SIGSTOP. Its connections stay open."""

    family, heal, effect = "pause", Resume, "paused"
    harm = Harm.FROZEN


class Throttle(OfNodes, frozen=True, tag="throttle"):
    """Lets the process run for only `percent` % of the time, in many short intervals, as on an overloaded machine."""

    family, heal, effect = "throttle", Resume, "throttled"
    harm = Harm.SLOW

    percent: int

    def problem(self) -> str:
        return "" if 1 <= self.percent <= 90 else "percent must be between 1 and 90"


ProcessFault = Kill | Stop | Restart | Pause | Resume | Throttle
"""The faults that send signals to a process, or start it."""


def some(
    nodes: tuple[str, ...], draw: Draw, what: str, number: int, *, all_too: bool = False
) -> tuple[str, ...]:
    """In half of the cases, chooses one random node. Otherwise, chooses a random minority or, if `all_too` is true,
    sometimes all nodes."""
    choice = draw(what + "-count", number) % 8
    minority = max(1, (len(nodes) - 1) // 2)
    count = 1 if choice < 4 else minority if choice < 7 or not all_too else len(nodes)
    return tuple(sorted(shuffle_items(nodes, draw, what + "-nodes", number)[:count]))


@family("processes")
def kill(nodes: tuple[str, ...], draw: Draw, number: int) -> Kill:
    """Kills one, some or all nodes with SIGKILL and restarts them later. Data in the page cache survives."""
    return Kill(some(nodes, draw, "kill", number, all_too=True))


@family("processes", color="kill")
def stop(nodes: tuple[str, ...], draw: Draw, number: int) -> Stop:
    """Stops nodes with SIGTERM and restarts them later. Sometimes restarts all nodes, one after another."""
    return Stop(some(nodes, draw, "stop", number, all_too=True))


@family("processes")
def pause(nodes: tuple[str, ...], draw: Draw, number: int) -> Pause:
    """Freezes one or several processes for a while. Their connections stay open."""
    return Pause(some(nodes, draw, "pause", number))


@family("processes")
def power(nodes: tuple[str, ...], draw: Draw, number: int) -> PowerLoss:
    """Cuts the power of nodes, which then lose some or all of their unsynced data.

    In half of the cases, cuts the power of all nodes, so that only synced data is certain to survive.
    """
    return PowerLoss(nodes if draw("power-all", number) % 2 else some(nodes, draw, "power", number))


@family("processes", color="kill")
def new_address(nodes: tuple[str, ...], draw: Draw, number: int) -> NewAddress:
    """Kills one, some or all nodes, and restarts them later with new IP addresses. Their names stay."""
    return NewAddress(some(nodes, draw, "new-address", number, all_too=True))


@family("processes", color="pause")
def throttle(nodes: tuple[str, ...], draw: Draw, number: int) -> Throttle:
    """Lets nodes run for only a part of the time, as on an overloaded machine."""
    percent = between(5, 50, draw, "throttle-percent", number)
    return Throttle(some(nodes, draw, "throttle", number), percent)
