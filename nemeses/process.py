"""Process faults: kill, stop, pause and power loss."""

from typing import ClassVar

from sunder.nemeses.base import Disruption, Heal, NodeFault, OfNodes, some
from sunder.nemeses.draw import Draw, between
from sunder.nemeses.harm import Harm


class Restart(OfNodes, Heal, frozen=True, omit_defaults=True, tag="restart"):
    """Starts the nodes that are not running. If `upgraded` is true, they start with another version of the database."""

    family, turn, proof = "kill", 5, "the nodes were started again"
    starts = takes_time = True
    # A container's network starts and ends with its process, and all active faults are applied again to a new process.
    lanes = "processes", "links", "clocks"

    upgraded: bool = False
    version: str = ""
    """The version to start if `upgraded` is true. The built-in store gets it from its option `upgrade_to` instead."""
    new_address: bool = False
    """Whether the nodes return with new IP addresses, to which their names resolve."""


class Resume(OfNodes, Heal, frozen=True, tag="resume"):
    """Continues paused processes with SIGCONT."""

    family, turn, proof = "pause", 3, "no node was paused any more"
    lanes = "processes", "clocks"  # a paused process cannot report its clock


class Crash(NodeFault, frozen=True):
    """Ends the process with a signal. Every world can inject such a fault. A random one may hit all nodes."""

    heal, harm, lanes, color = Restart, Harm.DOWN, Restart.lanes, "kill"
    ends_like, milder = "kill", ("kill",)
    signal: ClassVar[str]
    """The name of the signal, without `SIG`."""

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        return cls(some(nodes, draw, cls.family, number, all_too=True))


class Kill(Crash, frozen=True, tag="kill"):
    """Kills the process with SIGKILL. Data that it wrote but did not sync survives in the page cache."""

    family, effect, signal, milder = "kill", "killed", "KILL", ()
    summary = (
        "Kills one, some or all nodes with SIGKILL and restarts them later. Data in the page cache survives."
    )


class Stop(Crash, frozen=True, tag="stop"):
    """Sends SIGTERM, which asks the process to exit. Operators do the same before an upgrade."""

    family, effect, signal = "stop", "stopped", "TERM"
    ends_like, is_orderly = "", True
    summary = (
        "Stops nodes with SIGTERM and restarts them later. Sometimes restarts all nodes, one after another."
    )


class Pause(NodeFault, frozen=True, tag="pause"):
    """Suspends the process with SIGSTOP. Its connections stay open."""

    family, heal, effect = "pause", Resume, "paused"
    harm, lanes = Harm.FROZEN, Resume.lanes
    summary = "Freezes one or several processes for a while. Their connections stay open."


class PowerLoss(NodeFault, frozen=True, tag="power-loss"):
    """Kills the process. Some or all of its unsynced data may be lost."""

    family, heal, effect = "power", Restart, "power lost"
    harm, milder = Harm.DOWN | Harm.UNSYNCED_LOST, ("kill",)
    summary = "Cuts the power of nodes, which fall silent and lose some or all of their unsynced data."

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        """In half of the cases, cuts the power of all nodes, so that only synced data is certain to survive."""
        return cls(nodes) if draw("power-all", number) % 2 else super().choose(nodes, draw, number)


class NewAddress(Crash, frozen=True, tag="new-address"):
    """Kills the process, and gives its node a new IP address, as a replaced pod gets one. The name and the data stay."""

    family, effect, signal = "new-address", "killed, new address", "KILL"
    on_request = True  # many databases need fixed addresses by design
    summary = "Kills one, some or all nodes, and restarts them later with new IP addresses. Their names stay."


class Throttle(NodeFault, frozen=True, tag="throttle"):
    """Lets the process run for only `percent` % of the time, in many short intervals, as on an overloaded machine."""

    family, heal, effect = "throttle", Resume, "throttled"
    harm, lanes, color = Harm.SLOW, Resume.lanes, "pause"
    summary = "Lets nodes run for only 5 to 50 % of the time, as on an overloaded machine."

    percent: int

    @classmethod
    def choose(cls, nodes: tuple[str, ...], draw: Draw, number: int) -> Disruption:
        return cls(some(nodes, draw, "throttle", number), between(5, 50, draw, "throttle-percent", number))

    def problem(self) -> str:
        return "" if 1 <= self.percent <= 90 else "percent must be between 1 and 90"


ProcessFault = Crash | Restart | Pause | Resume | Throttle
"""The steps that worlds carry out with signals, or by starting a process."""
