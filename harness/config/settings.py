"""Defines the settings that every run has. They are a test as plain data, which files and flags can describe."""

from dataclasses import dataclass
from typing import Any

import msgspec

from sunder.harness.common.dates import Date
from sunder.harness.common.options import Option, as_struct, declare, declare_rare
from sunder.harness.core.spec.parameters import Parameters
from sunder.history.op import BUILT_IN
from sunder.machine.disk.sabotage import SABOTAGE

SEED_MAX = 2**63 - 1

ALL = "all"
"""In `nemesis` and `vary`, this word lets the seed choose (harness/config/variation.py)."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Declarations(Parameters):
    """Adds the settings that describe the objects of a test, or the place of its files."""

    preset: str | None = declare(None, "start from a standard preset", by_file=True)
    system: str = declare(BUILT_IN, "database to test", by_file=True)
    options: tuple[tuple[str, str | int | float | bool], ...] = declare(
        (),
        "options of the database; `sunder run --system NAME --help` lists them",
        "NAME=VALUE",
        name="option",
        by_file=True,
    )
    """Options of the system under test that differ from their defaults, sorted by name."""
    workload: str = declare(
        "cart", "operations that clients send; several workloads are separated by commas", by_file=True
    )
    nemesis: tuple[str, ...] = declare(
        ("partition", "kill", "pause", "clock"),
        "kinds of faults, separated by commas; none; or all, to let the seed choose a few",
        by_file=True,
    )
    world: str = declare(
        "sim",
        "where nodes run, such as sim (the simulator), lockstep, docker or ssh (your hosts)",
        by_file=True,
    )
    hosts: str | None = declare(None, "ssh: YAML file that lists your hosts (see `sunder docs ssh`)", "FILE")
    nodes: int = declare(5, "number of nodes", low=1, high=1_000, varies=(1, *[3] * 8, 5))
    spares: int = declare_rare(0, "number of extra nodes that may join later", high=1_000)
    nemesis_interval_seconds: float = declare(5.0, "mean time between bursts of faults", low=1e-6)
    faults: str | None = declare(
        None, "inject exactly the faults in this YAML file (see `sunder docs faults`)", "FILE", by_file=True
    )
    """The content of the schedule as YAML text, so that a saved run doesn't need the file."""
    seed: int | None = declare(
        None, "decides every random choice  [default: random]", "INTEGER", high=SEED_MAX
    )
    date: Date | None = declare(
        None, "lockstep: the clocks begin at this time in UTC  [default: the coming midnight]", by_file=True
    )
    planted_bug: str | None = declare(
        None, "plant this known bug in the built-in store before the run", "BUG", name="plant", by_file=True
    )
    checkers: tuple[str, ...] | None = declare(
        None, "judge the data with these checkers, separated by commas", by_file=True
    )
    runs: str = declare("runs", "directory for run folders", "DIRECTORY")
    leave_running: bool = declare_rare(
        False, "docker: keep the nodes running (`sunder reap` removes them)", by_file=False
    )
    compose: str | None = declare(None, "docker, lockstep: start the database from this compose file", "FILE")
    containers: tuple[str, ...] = declare(
        (), "docker: test the database in these running containers", "NAME,..."
    )
    vary: tuple[str, ...] | None = declare_rare(
        None,
        "settings that the seed chooses, such as nodes, concurrency, keys and options; or all",
        by_file=True,
    )
    roles: tuple[str, ...] | None = declare_rare(
        None,
        "docker, lockstep: roles of the compose file's services: node (gets clients and faults), support (only faults) or other",
        "SERVICE=ROLE,...",
        by_file=True,
    )


class Settings(as_struct(Declarations), msgspec.Struct, frozen=True, kw_only=True):
    """All settings of a run. `configuration.resolve` collects and checks them."""

    of_world: tuple[tuple[str, str | int | float | bool], ...] = ()
    """The options that worlds declare themselves, if they differ from their defaults, sorted by key."""
    explicit: tuple[str, ...] = ()
    """The keys of the settings that the user has set to their default. The seed and the workarounds leave them alone."""
    withheld: tuple[tuple[str, str], ...] = ()
    """Settings that a file contained, although only the user may choose them (`configuration.read_saved_settings`). They have no effect.
    Each has its key and its value as text.
    """

    def get(self, option: Option) -> Any:
        """Returns the value of a setting, which may be an option of a world."""
        if option.field in self.__struct_fields__:
            return getattr(self, option.field)
        return dict(self.of_world).get(option.key, option.default)

    @property
    def sabotage(self) -> str:
        """The name of the way in which lockstep breaks the syncs, or ""."""
        return str(dict(self.of_world).get(SABOTAGE, ""))

    @property
    def title(self) -> str:
        """The run's name in paths and headers."""
        system = "" if self.system == BUILT_IN else f"{self.system}-"
        return self.preset or f"{system}{self.workload.replace(',', '+')}"
