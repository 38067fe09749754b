"""All faults, as plain values. A world (simulator, containers or hosts) injects them."""

from functools import cache
from typing import get_args

import msgspec

from sunder.history.op import SETTLE
from sunder.nemeses import client, clock, disk, failpoint, membership, network, partition, process
from sunder.nemeses.base import Base, Family
from sunder.nemeses.client import CutOffClients, KillClients, PauseClients, ReconnectClients, ResumeClients
from sunder.nemeses.clock import Drift, ResetClocks, Skew, Strobe
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.disk import (
    Damage,
    FailFsync,
    FillDisk,
    MendDisk,
    Rollback,
    Rot,
    SlowFsync,
    Snapshot,
    Wipe,
)
from sunder.nemeses.failpoint import (
    ErrorAtFailpoint,
    HoldAtFailpoint,
    KillAtFailpoint,
    PowerLossAtFailpoint,
    StopAtFailpoint,
)
from sunder.nemeses.first_start import KillInFirstStart, PowerLossInFirstStart
from sunder.nemeses.harm import Harm
from sunder.nemeses.membership import Join, Leave, Replace, SettleRing
from sunder.nemeses.network import Impair, ResetConnections, RestoreLinks
from sunder.nemeses.partition import HealPartition, Partition
from sunder.nemeses.process import Kill, NewAddress, Pause, PowerLoss, Restart, Resume, Stop, Throttle


class Quiesce(Base, frozen=True, tag="quiesce"):
    """Heals everything and waits until all replicas agree, so that the next destructive faults can safely hit other nodes.

    The runner itself carries out this step, not a world.
    """

    family = ""


class Settle(Base, frozen=True, tag=SETTLE, omit_defaults=True):
    """Ends a round: heals what is broken, waits until the cluster has recovered, and examines it. Clients rest meanwhile.

    The runner itself carries out this step, not a world.
    """

    family = ""

    quiet: bool = False
    """Whether clients send nothing during the faults of this round.

    Some bugs show only if no further write follows the last one.
    """


Disruption = (
    Partition
    | Kill
    | Stop
    | NewAddress
    | PowerLoss
    | Pause
    | Throttle
    | Skew
    | Drift
    | Strobe
    | Impair
    | ResetConnections
    | Wipe
    | Rollback
    | Rot
    | Damage
    | FailFsync
    | SlowFsync
    | FillDisk
    | Join
    | Leave
    | Replace
    | PauseClients
    | KillClients
    | CutOffClients
    | HoldAtFailpoint
    | KillAtFailpoint
    | PowerLossAtFailpoint
    | StopAtFailpoint
    | ErrorAtFailpoint
    | KillInFirstStart
    | PowerLossInFirstStart
    | Custom
)
"""All faults except heals. Each of them is healed later."""

WorldHeal = (
    HealPartition
    | RestoreLinks
    | Resume
    | MendDisk
    | Restart
    | ResetClocks
    | SettleRing
    | ResumeClients
    | ReconnectClients
)
Heal = WorldHeal | EndCustom
"""The faults that end other faults. At the end of a run, they are injected in this order."""

REPLACED = (HealPartition, RestoreLinks, ResetClocks, ResumeClients, ReconnectClients)
"""The heals of faults that replace each other. For example, a new partition ends the previous one, because both are
ended by HealPartition.

ResetConnections is an exception: it breaks connections only once, and does not end earlier faults.
"""

STARTS = (Restart, MendDisk)
"""The heals that start dead processes, and wait until they serve clients."""

INSTANT = (ResetConnections, KillClients, HoldAtFailpoint, KillInFirstStart, PowerLossInFirstStart)
"""The built-in faults that end by themselves."""

Action = Disruption | Heal | Snapshot | Quiesce | Settle
"""Anything that the nemesis can do."""


def is_instant(fault: Action) -> bool:
    """Whether the fault lasts only a moment, so that it needs no heal."""
    return isinstance(fault, INSTANT) or (isinstance(fault, Custom) and fault.instant)


def takes_nodes(fault: Action) -> bool:
    """Whether the fault stops, pauses or disturbs the processes of nodes, or changes the members of the cluster."""
    family = FAMILY.get(fault.family) if isinstance(fault, Disruption) else None
    return family is not None and family.affects in ("processes", "members")


def spares_processes(family: str) -> bool:
    """Whether the faults and heals of a built-in family neither stop nor start the process of a node."""
    return family in FAMILIES and FAMILY[family].affects in ("links", "clocks", "clients")


class Evidence(msgspec.Struct, frozen=True):
    """Evidence that a fault took effect. Times are nanoseconds since the run began."""

    verified: bool
    """Whether the measurements show the effect of the fault."""
    mechanism: str
    injected_ns: int
    verified_ns: int
    before: dict[str, object] = {}
    """The measurements before the fault."""
    after: dict[str, object] = {}
    """The measurements after the fault."""
    fired: int | None = None
    """The number of packets, messages or writes that a fault affected, or None if they cannot be counted. For most
    faults, this number is known only when the fault ends. So it is recorded in the evidence of the heal, or of the
    newer fault that replaced this fault."""


FAMILY = {
    family.name: family
    for module in (partition, process, clock, network, disk, membership, client, failpoint)
    for family in vars(module).values()
    if isinstance(family, Family)
}
"""The families of faults by name, as `--nemesis` accepts them."""

FAMILIES = tuple(FAMILY)
"""The built-in families. `FAMILY` also contains the families that users define."""


def tag_of(fault: Action | type[Action]) -> str:
    """The fault's name in histories and schedules, such as `heal-partition`."""
    return str(fault.__struct_config__.tag)


FAULTS: dict[str, type[Action]] = {tag_of(each): each for each in get_args(Action)}
"""The class of each fault, by its name in histories and schedules."""

FAMILY_OF = {tag: "custom" if each in (Custom, EndCustom) else each.family for tag, each in FAULTS.items()}
"""Maps the name of each fault to its family. `custom` stands for all families that users define."""

DISRUPTIONS = {
    family: tuple(
        tag for tag, each in FAULTS.items() if issubclass(each, Disruption) and each.family == family
    )
    for family in FAMILIES
}
"""Maps each family to the names of its faults, without the heals."""

KILLING = frozenset(each.family for each in (Kill, PowerLoss, NewAddress))
"""The families after which a node must recover from SIGKILL with its own data."""

DESTRUCTIVE = tuple(
    family
    for family in FAMILIES
    if family != "membership" and any(FAULTS[tag].destructive for tag in DISRUPTIONS[family])
)
"""Families whose faults may destroy data that a node has acknowledged. Power loss is not one of them, because synced
data survives it."""


@cache
def list_similar_families(kind: type[Action], family: str, harm: Harm) -> frozenset[str]:
    """Returns the families whose declarations in `tolerance` apply to a fault that has done this harm.

    For each harm that a user's fault declares, it counts as the first built-in fault in `Disruption` that has this
    harm.

    >>> sorted(list_similar_families(Custom, "quota", Harm.DISK_FULL))
    ['disk-full', 'quota']
    """
    if kind is not Custom:
        return frozenset({family, kind.ends_like} - {""} if Harm.DOWN in harm else {family})
    plainest = {
        part: each.family
        for each in reversed(get_args(Disruption))
        if each is not Custom
        for part in each.harm
    }
    return frozenset({family, *(plainest[part] for part in harm if part in plainest)})


def make_heal(heal: type[WorldHeal], nodes: tuple[str, ...]) -> Heal:
    """Creates a heal for these nodes. Some heals always affect all nodes."""
    return heal(nodes) if issubclass(heal, Resume | MendDisk | Restart) else heal()


def undo(fault: Disruption) -> Heal:
    """Returns the fault that heals this one."""
    if isinstance(fault, Custom):
        return EndCustom(fault.nodes, fault.family)
    return make_heal(fault.heal, getattr(fault, "nodes", ()))


SUPPORT_FAMILIES = ("partition", "network", "kill", "stop", "new-address", "pause", "throttle", "clock")
"""The families that can also hit supporting nodes. The others need to know a node's port, files or program."""


def healers(
    families: tuple[str, ...], nodes: tuple[str, ...], supporting: tuple[str, ...] = ()
) -> list[Heal]:
    """Returns the heals for the end of a run. Together, they undo all faults of these families."""
    needed = {each.heal for each in get_args(Disruption) if each.family in families}
    custom = [
        EndCustom(nodes, each) for each in families if each not in FAMILIES and not FAMILY[each].instant
    ]
    # End network faults first, because they may keep a node from starting again.
    first = [each for each in custom if FAMILY[each.family].affects == "links"]
    rest = [each for each in custom if each not in first]
    of_all = {each.heal for each in get_args(Disruption) if each.family in SUPPORT_FAMILIES}
    own = [
        make_heal(heal, nodes + supporting if heal in of_all else nodes)
        for heal in get_args(WorldHeal)
        if heal in needed
    ]
    return [*first, *own, *rest]
