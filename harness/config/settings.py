"""Defines the settings that every run has. They are a test as plain data, which files and flags can describe."""

from functools import partial
from typing import Annotated, Any

import msgspec

from sunder.harness.common.dates import Date
from sunder.harness.common.options import Help, Option, Pattern, Phrase
from sunder.history import limits
from sunder.history.op import BUILT_IN
from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM, FileSystemName
from sunder.machine.disk.sabotage import SABOTAGE

SEED_MAX = 2**63 - 1

ALL = "all"
"""In `nemesis` and `vary`, this word lets the seed choose (harness/config/variation.py)."""

SIZES: dict[str, tuple[float, ...]] = {
    "nodes": (1, 3, 3, 3, 3, 3, 3, 3, 3, 5),
    "concurrency": (5, 15, 15, 15, 30, 30),
    "keys": (2, 3, 3, 10, 10, 10, 30),
    "rate": (100.0, 100.0, 300.0),
}
"""The settings of every run that the seed can vary, with their values. A value that is listed twice is twice as likely."""

Rare = partial(Help, has_flag=False)
"""Describes a setting that few users need."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """All settings of a run. `configuration.resolve` collects and checks them."""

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
    nodes: Annotated[int, Help("number of nodes", low=1, high=1_000)] = 5
    spares: Annotated[int, Rare("number of extra nodes that may join later", high=1_000)] = 0
    time_seconds: Annotated[
        float,
        Help(
            "how long clients send operations and faults are injected", low=0.001, high=limits.RUN_SECONDS_MAX
        ),
    ] = 60.0
    recovery_time_seconds: Annotated[
        float, Help("how long nodes may repair each other before the final reads", low=1, high=86_400)
    ] = 30.0
    nemesis_interval_seconds: Annotated[float, Help("mean time between bursts of faults", low=1e-6)] = 5.0
    faults: Annotated[
        str | None,
        Help("inject exactly the faults in this YAML file (see `sunder docs faults`)", "FILE", by_file=True),
    ] = None
    """The content of the schedule as YAML text, so that a saved run doesn't need the file."""
    rate: Annotated[
        float, Help("operations per second, over all clients; max: no pauses", low=0.001, high=1e6)
    ] = 100.0
    concurrency: Annotated[int, Help("number of clients", low=1, high=limits.CLIENTS_MAX)] = 10
    keys: Annotated[int, Help("number of keys", low=1, high=10_000_000)] = 10
    seed: Annotated[
        int | None, Help("decides every random choice  [default: random]", "INTEGER", high=SEED_MAX)
    ] = None
    date: Annotated[
        Date | None,
        Help("lockstep: the clocks begin at this time in UTC  [default: the coming midnight]", by_file=True),
    ] = None
    reseed: Annotated[
        tuple[tuple[float, int], ...] | None,
        Rare("from TIME on, choose operations and faults with this SEED", "TIME:SEED,...", by_file=True),
    ] = None
    """The seeds that replace `seed` during the run, each with the time in seconds from which it is used."""
    planted_bug: Annotated[
        str | None,
        Help("plant this known bug in the built-in store before the run", "BUG", "plant", by_file=True),
    ] = None
    creeping_rot: Annotated[
        bool,
        Rare(
            "damage the disks of all nodes, one after another, then restart all nodes; needs --nemesis rot,kill"
        ),
    ] = False
    unrestricted: Annotated[
        bool,
        Rare(
            "allow faults to destroy every copy of a write; lost writes are then counted, but do not affect the verdict"
        ),
    ] = False
    checkers: Annotated[
        tuple[str, ...] | None, Help("judge the data with these checkers, separated by commas", by_file=True)
    ] = None
    outage_max_seconds: Annotated[
        float | None,
        Help("fail if a fault leaves all clients without service for longer than this", low=0.001),
    ] = None
    convergence_max_seconds: Annotated[
        float | None,
        Help("fail if the replicas need longer than this to agree after a heal", low=0.001, high=86_400),
    ] = None
    memory_max_mb: Annotated[int | None, Rare("fail if a node uses more memory, such as 500MB", low=1)] = None
    disk_max_mb: Annotated[
        int | None, Rare("fail if a node's data directory takes more space, such as 2GB", low=1)
    ] = None
    files_max: Annotated[int | None, Rare("fail if a node has more open files and sockets", low=1)] = None
    latency_max_seconds: Annotated[
        float | None,
        Rare(
            "fail if more than 1 % of a node's operations take longer, or get no answer",
            low=0.00001,
            high=240,
        ),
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
    hold_seconds: Annotated[
        float, Rare("maximum time for which clients hold a lock, or keep a transaction open", high=3600)
    ] = 0.0
    preload_mb: Annotated[
        int, Rare("amount of data to write to the database before the test, such as 2GB", high=1_000_000)
    ] = 0
    large_values: Annotated[
        bool | None,
        Rare("write some values as long text, up to a size that the database accepts", by_file=True),
    ] = None

    of_world: tuple[tuple[str, str | int | float | bool], ...] = ()
    """The options that worlds declare themselves, if they differ from their defaults, sorted by key."""

    waive: Annotated[
        tuple[str, ...] | None,
        Help(
            "obligations that shall not count, such as fault:clock (see `sunder docs verdicts`)", by_file=True
        ),
    ] = None
    rounds: Annotated[
        int,
        Rare(
            "divide --time into this many rounds; 1: a classic Jepsen test; 0: a round for most bursts of faults",
            high=100_000,
        ),
    ] = 0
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

    dense: Annotated[
        bool | None,
        Help(
            "search as a campaign does: short faults that overlap, and bursts of requests around them",
            by_file=True,
        ),
    ] = None
    jitter: Annotated[
        bool | None,
        Rare(
            "sim, lockstep: some messages are late and some syncs are slow, but far below the timeouts",
            by_file=True,
        ),
    ] = msgspec.field(default=None, name="weather")  # its name in the logs of campaigns
    failpoints: Annotated[
        tuple[Phrase, ...] | None,
        Rare(
            "a failpoint that `--nemesis failpoint` prefers, such as 'wal.*'; may be repeated",
            name="failpoint",
            by_file=True,
        ),
    ] = None
    fail_fast: Annotated[
        bool | None, Help("stop at the first anomaly; docker: keep the nodes as they are then", by_file=True)
    ] = None
    go_on_after: Annotated[
        tuple[Phrase, ...] | None,
        Rare("a fingerprint at which `--fail-fast` does not stop a short run; may be repeated", by_file=True),
    ] = None
    alarm_lines: Annotated[
        tuple[Pattern, ...] | None,
        Rare("a log line that fails the test; may be repeated", name="alarm-line", by_file=True),
    ] = None
    known_lines: Annotated[
        tuple[Pattern, ...] | None,
        Rare("an alarm in a log that shall not count; may be repeated", name="known-line", by_file=True),
    ] = None
    known_errors: Annotated[
        tuple[Phrase, ...] | None,
        Rare(
            "words of an error that clients may get without a fault; may be repeated",
            name="known-error",
            by_file=True,
        ),
    ] = None
    file_system: Annotated[
        FileSystemName,
        Rare("real nodes: what a power loss may destroy; linux: whatever ext4, XFS or btrfs can lose"),
    ] = DEFAULT_FILE_SYSTEM
    synced_start: Annotated[
        bool | None,
        Rare("real nodes: sync the disks once after the cluster has formed, as most runs do"),
    ] = None
    crashed_start: Annotated[bool | None, Rare("lockstep: crash a node in its very first start")] = None
    replace_broken_nodes: Annotated[
        bool | None,
        Rare("real nodes: replace a node that does not start after a round, and go on", by_file=True),
    ] = None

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
