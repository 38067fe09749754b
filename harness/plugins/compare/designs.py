"""Reads the designs that `sunder compare` shows (designs.yaml), and plans the run that measures each of them."""

from pathlib import Path

import msgspec

from sunder.harness.common.errors import refuse_unknown
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import declaration

WORKLOAD = "set"


class Claims(msgspec.Struct, frozen=True):
    """What people usually say about a database."""

    consistency: str = ""
    availability: str = ""
    conflicts: str = ""
    other: str = ""


class Design(msgspec.Struct, frozen=True, kw_only=True):
    """One row of the page.

    `idea` explains the design in a sentence or two. If something else was measured in place of the real product, such as
    an emulator, `note` names it.
    """

    name: str
    title: str
    system: str
    options: dict[str, str] = {}
    nodes: int = 5
    claims: Claims = Claims()
    idea: str = ""
    note: str = ""
    replicated: bool = True
    """Whether the nodes have replicas. An emulator is a single process, so a partition can only separate clients from it."""


def _designs() -> tuple[Design, ...]:
    content = read_yaml(Path(__file__).with_name("designs.yaml"))
    every = ({"name": name, "system": name, **fields} for name, fields in content.items())
    return msgspec.convert(tuple(every), tuple[Design, ...])


DESIGNS = _designs()


class Fault(msgspec.Struct, frozen=True):
    """A fault that every run injects, if the system supports it.

    `entry` is an entry of a fault schedule (docs/reference/faults.md), with the placeholders SMALL and LEADER for nodes. If this
    is the last fault of a run, the clients stop `until` seconds after the start of the run.
    """

    family: str
    entry: str
    until: int


FAULTS = (
    Fault("partition", "{at: 10s, fault: partition, shape: halves, nodes: SMALL, for: 40s}", 70),
    Fault("clock", "{at: 70s, fault: skew, offsets: {LEADER: 5s}, for: 40s}", 120),
    Fault("kill", "{at: 120s, fault: kill, nodes: LEADER}", 160),
)


def select_designs(names: tuple[str, ...]) -> tuple[Design, ...]:
    """Returns the designs with these names, or all designs if there are no names. The name of a system is also accepted."""
    if not names:
        return DESIGNS
    found: list[Design] = []
    for name in names:
        known = [d for d in DESIGNS if name in (d.name, d.name.partition("-")[0], d.system)]
        if not known and name not in DATABASES:
            raise refuse_unknown("database", name, (*DATABASES, *(design.name for design in DESIGNS)))
        found += known or [Design(name=name, title=name, system=name)]
    return tuple({design.name: design for design in found}.values())


def settings(design: Design, runs: Path, seed: int) -> Settings:
    """Returns the settings of the run that measures a design. Raises UsageError if the system does not support them."""
    faults = [
        fault
        for fault in FAULTS
        if fault.family not in declaration.list_refused_faults(DATABASES[design.system])
    ]
    asked = {
        "system": design.system,
        "workload": WORKLOAD,
        "options": design.options,
        "nodes": design.nodes,
        "concurrency": design.nodes,  # with more clients, most of Cassandra's transactions fail because of conflicts
        "rate": 10,
        "time": f"{faults[-1].until}s",
        "seed": seed,
        "runs": str(runs),
    }
    plain = configuration.resolve({**asked, "nemesis": "none"})
    return configuration.resolve({**asked, "faults": _schedule(faults, plain)})


def _schedule(faults: list[Fault], plain: Settings) -> str:
    """Returns the schedule as YAML, with nodes in place of SMALL and LEADER.

    SMALL becomes a minority of the nodes that includes the leader. If the system has no leader, LEADER becomes a node
    of this minority.
    """
    small, leader = "minority with leader", "leader"
    if not declaration.knows_leader(DATABASES[plain.system]):
        # Hit the last nodes, because in some databases the first ones run services that no other node has.
        minority = [f"n{plain.nodes - i}" for i in range(max(1, (plain.nodes - 1) // 2))]
        small, leader = f"[{', '.join(minority)}]", minority[0]
    return "\n".join(f"- {fault.entry}" for fault in faults).replace("SMALL", small).replace("LEADER", leader)
