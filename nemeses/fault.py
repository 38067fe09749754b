"""All faults, and the lists that follow from their traits. A world (simulator, containers or hosts) injects them."""
# Other modules import the faults from here too.
# ruff: noqa: F401
# pyright: reportUnusedImport=false

from collections.abc import Callable, Collection
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Union

import msgspec

from sunder.history.op import SETTLE
from sunder.nemeses import process
from sunder.nemeses.base import Affects, Base, Disruption, Family, Heal, OfNodes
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
from sunder.nemeses.harm import TO_CLIENTS, Harm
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


def tag_of(fault: Base | type[Base]) -> str:
    """The fault's name in histories and schedules, such as `heal-partition`."""
    return str(fault.__struct_config__.tag)


_MODULES = "partition process clock network disk membership client failpoint first_start custom"
"""The files that declare faults. Seeds depend on the order of the declarations."""

_DECLARED = [
    each
    for name in _MODULES.split()
    for each in vars(import_module(f"sunder.nemeses.{name}")).values()
    # The tag of a base class is its own name, which has capitals.
    if isinstance(each, type) and issubclass(each, Base) and tag_of(each).islower()
]

BUILT_IN = [each for each in dict.fromkeys(_DECLARED) if issubclass(each, Disruption) and each is not Custom]
"""The faults that break something, in the order of their declarations."""

HEALS = sorted({each.heal for each in BUILT_IN}, key=lambda heal: heal.turn)
"""The heals of those faults. At the end of a run, they are injected in this order."""

FAULTS = {tag_of(each): each for each in (*BUILT_IN, *HEALS, *_DECLARED, Quiesce, Settle)}
"""The class of each step, by its name in histories and schedules."""

if TYPE_CHECKING:
    Action = Base
    """Anything that the nemesis can do."""
else:
    Action = Union[*FAULTS.values()]  # msgspec decodes only a union of the classes

INSTANT = tuple(each for each in BUILT_IN if each.instant)
REPLACED = tuple(each for each in HEALS if each.is_single)
STARTS = tuple(each for each in HEALS if each.starts)

_AFFECTED: dict[Affects, Harm] = {
    "links": Harm.CUT | Harm.LOSSY,
    "clocks": Harm.CLOCK,
    "members": Harm.MEMBERS,
    "clients": TO_CLIENTS,
    "processes": ~Harm(0),
}


def _make_family(name: str) -> Family:
    first, *_ = faults = tuple(each for each in BUILT_IN if each.family == name)
    return Family(
        name,
        first.summary,
        next(part for part in _AFFECTED if _AFFECTED[part] & first.harm),
        first.choose,
        first.harm,
        faults,
        color=first.color or name,
        is_orderly=first.is_orderly,
        on_request=first.on_request,
    )


FAMILIES = tuple(dict.fromkeys(each.family for each in BUILT_IN))
"""The built-in families."""

FAMILY = {name: _make_family(name) for name in FAMILIES}
"""The families by name, as `--nemesis` accepts them. Those that users define are added when their code is loaded."""

FAMILY_OF = {tag: "custom" if each in (Custom, EndCustom) else each.family for tag, each in FAULTS.items()}
"""Maps the name of each fault to its family. `custom` stands for all families that users define."""


def select_families(fits: Callable[[Family], object], among: Collection[str] = FAMILIES) -> tuple[str, ...]:
    """Returns those of the families that fit, in the order of their declarations. Ignores unknown names.

    >>> select_families(lambda family: family.crashes, ["power", "pause", "kill", "wipe"])
    ('kill', 'power')
    """
    return tuple(name for name, family in FAMILY.items() if name in among and fits(family))


DESTRUCTIVE = select_families(lambda family: family.destructive)

SUPPORT_FAMILIES = select_families(
    lambda family: family.affects in ("links", "clocks") or issubclass(family.faults[0], process.ProcessFault)
)
"""The families that can also hit supporting nodes. The others need to know a node's port, files or program."""


def keeps_away(fault: Action) -> bool:
    """Whether a fault or its heal belongs to a family that makes nodes unavailable, and leaves them their data."""
    return fault.family in FAMILY and FAMILY[fault.family].keeps_away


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


@cache
def list_similar_families(kind: type[Base], family: str, harm: Harm) -> frozenset[str]:
    """Returns the families whose declarations in `tolerance` apply to a fault that has done this harm.

    For each harm that a user's fault declares, it counts as the first fault in BUILT_IN that has this harm.

    >>> sorted(list_similar_families(Custom, "quota", Harm.DISK_FULL))
    ['disk-full', 'quota']
    """
    if kind is not Custom:
        like = kind.ends_like if issubclass(kind, Disruption) and Harm.DOWN in harm else ""
        return frozenset({family, like or family})
    plainest = {part: each.family for each in reversed(BUILT_IN) for part in each.harm}
    return frozenset({family, *(plainest[part] for part in harm if part in plainest)})


def find_harm(step: Action) -> Harm:
    """Returns what a step can do to its nodes. A user's fault declares that in its class."""
    if isinstance(step, Custom):
        return FAMILY[step.family].harm & ~Harm.UNDECLARED if step.family in FAMILY else Harm(0)
    return step.find_harm(msgspec.structs.asdict(step))


def make_heal(heal: type[Heal], nodes: tuple[str, ...]) -> Heal:
    """Creates a heal for these nodes. Some heals always affect all nodes."""
    return heal(*[nodes] if issubclass(heal, OfNodes) else [])


def undo(fault: Disruption) -> Heal:
    """Returns the fault that heals this one."""
    if isinstance(fault, Custom):
        return EndCustom(fault.nodes, fault.family)
    return make_heal(fault.heal, getattr(fault, "nodes", ()))


def healers(
    families: tuple[str, ...], nodes: tuple[str, ...], supporting: tuple[str, ...] = ()
) -> list[Heal]:
    """Returns the heals for the end of a run. Together, they undo all faults of these families."""
    needed = {each.heal for each in BUILT_IN if each.family in families}
    ends = [EndCustom(nodes, each) for each in families if each not in FAMILIES and not FAMILY[each].instant]
    # End network faults first, because they may keep a node from starting again.
    first = [each for each in ends if FAMILY[each.family].affects == "links"]
    rest = [each for each in ends if each not in first]
    of_all = {each.heal for each in BUILT_IN if each.family in SUPPORT_FAMILIES}
    own = [
        make_heal(heal, nodes + supporting if heal in of_all else nodes) for heal in HEALS if heal in needed
    ]
    return [*first, *own, *rest]
