"""Says which steps of the nemesis may run beside each other on real nodes.

Each step runs in the lane of what it changes, and keeps this lane until it is proved. Steps begin in the order of the plan,
but a step waits only for the lanes that it needs. So a slow restart or a slow proof does not delay a partition.
"""

from typing import Literal, get_args

from sunder.nemeses import fault as faults
from sunder.nemeses.fault import Action

Lane = Literal["processes", "links", "clocks", "clients"]

ALL: tuple[Lane, ...] = get_args(Lane)


def list_lanes(fault: Action) -> tuple[Lane, ...]:
    """Returns the lanes that a step needs. It keeps the first one, and needs the others only until it has struck.

    >>> list_lanes(faults.HealPartition()), list_lanes(faults.Wipe(("n1",))) == ALL
    (('links',), True)
    """
    match fault:
        case faults.Kill() | faults.Stop() | faults.NewAddress() | faults.Restart(upgraded=False):
            # A container's network ends and begins with its process, and a new process gets all active faults again.
            return "processes", "links", "clocks"
        case faults.Pause() | faults.Throttle() | faults.Resume():
            return "processes", "clocks"  # a stopped process does not show its clock
        case faults.Partition() | faults.HealPartition() | faults.Impair() | faults.RestoreLinks():
            return ("links",)
        case faults.Skew() | faults.Drift() | faults.Strobe() | faults.ResetClocks():
            return ("clocks",)
        case faults.PauseClients() | faults.KillClients() | faults.ResumeClients():
            return ("clients",)
        case _:  # it may change anything, so it runs alone until it is proved
            return ALL
