"""Lists the nodes that a fault affects, and replaces targets such as `leader` with nodes.

A fault can name a target instead of a node. For example, `primaries of k0` stands for the primary replicas of the key
`k0`. When the fault is due, the runner asks the system which nodes the target stands for (harness/core/nemesis/targets.py).
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec

from sunder.nemeses.base import Link
from sunder.nemeses.fault import Action

LINKS = ("blocked", "links")
"""The names of the fault fields that list network links."""


LEADER = "leader"
LAST = "last to answer"
"""The target that stands for the node that most recently answered a client."""

VICTIM = "last victim"
"""The target that stands for the node that the latest fault has hit."""

SENDER, RECEIVER = "last sender", "last receiver"
"""The targets for the two ends of the message that a step has waited for."""

FOLLOWER = "follower"
"""The target that stands for a random node other than the leader."""

MINORITY_WITH_LEADER = f"minority with {LEADER}"

_PRIMARIES_OF = "primaries of "
_GROUP = re.compile(f"(minority|majority) (with|without) {LEADER}")


def key_of(target: str) -> str:
    """Returns the key whose primary replicas are the target. Returns "" for other targets and for nodes.

    >>> key_of("primaries of k0"), key_of("n1")
    ('k0', '')
    """
    return target.removeprefix(_PRIMARIES_OF).strip() if target.startswith(_PRIMARIES_OF) else ""


def primaries_of(key: str) -> str:
    return f"{_PRIMARIES_OF}{key}"


def is_late(name: str) -> bool:
    """Whether this is a target and not a node. The nodes that a target stands for are known only when the fault is
    due."""
    return name in (LEADER, LAST, VICTIM, SENDER, RECEIVER) or bool(group_of(name)) or bool(key_of(name))


def group_of(target: str) -> tuple[str, ...]:
    """Returns the two parts of a group's name: its size, and whether it is `with` or `without` the leader.

    The target `follower` is a group of one node. Returns () if the target is not a group.

    >>> group_of("majority without leader"), group_of("leader")
    (('majority', 'without'), ())
    """
    if target == FOLLOWER:
        return "one", "without"
    found = _GROUP.fullmatch(target)
    return found.groups() if found else ()


def nodes_in(fault: msgspec.Struct) -> tuple[str, ...]:
    """Returns the nodes and targets that a fault names. They may occur more than once."""
    found: list[str] = []
    for field, value in msgspec.structs.asdict(fault).items():
        if field in LINKS:
            found += [node for link in value for node in link]
        elif field == "nodes" or isinstance(value, dict):
            found += value
        elif field in ("node", "dead"):
            found.append(value)
    return tuple(found)


def list_victims(fault: msgspec.Struct) -> list[str]:
    """Returns the nodes or targets that a fault names most often, such as those that a partition isolates."""
    counts = Counter(nodes_in(fault))
    return [name for name, count in counts.items() if count == max(counts.values())]


def find_victim(fault: msgspec.Struct) -> str:
    """Returns the first of `list_victims`, or ""."""
    return next(iter(list_victims(fault)), "")


def resolve_targets[AnyFault: Action](fault: AnyFault, found: Mapping[str, tuple[str, ...]]) -> AnyFault:
    """Replaces each target in a fault with its nodes.

    Leaves out links between nodes of the same target, and links from a node to itself.

    >>> from sunder.nemeses.fault import Kill, Partition
    >>> resolve_targets(Kill(("primaries of k",)), {"primaries of k": ("n1", "n3")})
    Kill(nodes=('n1', 'n3'))
    >>> cut = Partition("isolate", (("primaries of k", "n1"), ("primaries of k", "n2")))
    >>> resolve_targets(cut, {"primaries of k": ("n1",)}).blocked
    (('n1', 'n2'),)
    """

    def real(name: str) -> tuple[str, ...]:
        return found.get(name, (name,))

    def links(named: tuple[Link, ...]) -> tuple[Link, ...]:
        return tuple(
            (a, b)
            for source, destination in named
            for a in real(source)
            for b in real(destination)
            if a not in real(destination) and b not in real(source)
        )

    changed: dict[str, Any] = {}
    for field, value in msgspec.structs.asdict(fault).items():
        if field in LINKS:
            changed[field] = tuple(dict.fromkeys(links(value)))
        elif field == "nodes":
            changed[field] = tuple(dict.fromkeys(node for name in nodes_in(fault) for node in real(name)))
        elif isinstance(value, dict):
            changed[field] = {node: value[name] for name in nodes_in(fault) for node in real(name)}
        elif field in ("node", "dead"):
            changed[field] = real(value)[0]
    return msgspec.structs.replace(fault, **changed)
