"""Defines the settings that every run has. They are a test as plain data, which files and flags can describe."""

from typing import Annotated, Any

import msgspec

from sunder.harness.common.dates import Date
from sunder.harness.common.options import Help, Option, Rare, as_struct
from sunder.harness.core.spec.parameters import Parameters
from sunder.history.op import BUILT_IN
from sunder.machine.disk.sabotage import SABOTAGE

SEED_MAX = 2**63 - 1

ALL = "all"
"""In `nemesis` and `vary`, this word lets the seed choose (harness/config/variation.py)."""


class Settings(as_struct(Parameters), msgspec.Struct, frozen=True, kw_only=True):
    """All settings of a run: the `Parameters`, and those that describe the objects of a test or the place of its files.

    `configuration.resolve` collects and checks them.
    """

    preset: Annotated[str | None, Help("start from a standard preset", by_file=True)] = None
    system: Annotated[str, Help("database to test", by_file=True)] = BUILT_IN
    options: Annotated[
        tuple[tuple[str, str | int | float | bool], ...],
        Help(
            "options of the database; `sunder run --system NAME --help` lists them",
            "NAME=VALUE",
            "option",
            by_file=True,
        ),
    ] = ()
    """Options of the system under test that differ from their defaults, sorted by name."""
    workload: Annotated[
        str, Help("operations that clients send; several workloads are separated by commas", by_file=True)
    ] = "cart"
    nemesis: Annotated[
        tuple[str, ...],
        Help(
            "kinds of faults, separated by commas; none; or all, to let the seed choose a few", by_file=True
        ),
    ] = ("partition", "kill", "pause", "clock")
    world: Annotated[
        str,
        Help(
            "where nodes run, such as sim (the simulator), lockstep, docker or ssh (your hosts)",
            by_file=True,
        ),
    ] = "sim"
    hosts: Annotated[
        str | None, Help("ssh: YAML file that lists your hosts (see `sunder docs ssh`)", "FILE")
    ] = None
    nodes: Annotated[int, Help("number of nodes", low=1, high=1_000, varies=(1, *[3] * 8, 5))] = 5
    spares: Annotated[int, Rare("number of extra nodes that may join later", high=1_000)] = 0
    nemesis_interval_seconds: Annotated[float, Help("mean time between bursts of faults", low=1e-6)] = 5.0
    faults: Annotated[
        str | None,
        Help("inject exactly the faults in this YAML file (see `sunder docs faults`)", "FILE", by_file=True),
    ] = None
    """The content of the schedule as YAML text, so that a saved run doesn't need the file."""
    seed: Annotated[
        int | None, Help("decides every random choice  [default: random]", "INTEGER", high=SEED_MAX)
    ] = None
    date: Annotated[
        Date | None,
        Help("lockstep: the clocks begin at this time in UTC  [default: the coming midnight]", by_file=True),
    ] = None
    planted_bug: Annotated[
        str | None,
        Help("plant this known bug in the built-in store before the run", "BUG", "plant", by_file=True),
    ] = None
    checkers: Annotated[
        tuple[str, ...] | None, Help("judge the data with these checkers, separated by commas", by_file=True)
    ] = None
    runs: Annotated[str, Help("directory for run folders", "DIRECTORY")] = "runs"
    leave_running: Annotated[
        bool, Rare("docker: keep the nodes running (`sunder reap` removes them)", by_file=False)
    ] = False
    compose: Annotated[
        str | None, Help("docker, lockstep: start the database from this compose file", "FILE")
    ] = None
    containers: Annotated[
        tuple[str, ...], Help("docker: test the database in these running containers", "NAME,...")
    ] = ()
    of_world: tuple[tuple[str, str | int | float | bool], ...] = ()
    """The options that worlds declare themselves, if they differ from their defaults, sorted by key."""

    vary: Annotated[
        tuple[str, ...] | None,
        Rare(
            "settings that the seed chooses, such as nodes, concurrency, keys and options; or all",
            by_file=True,
        ),
    ] = None
    roles: Annotated[
        tuple[str, ...] | None,
        Rare(
            "docker, lockstep: roles of the compose file's services: node (gets clients and faults), support (only faults) or other",
            "SERVICE=ROLE,...",
            by_file=True,
        ),
    ] = None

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
