"""Declares the settings that a `Test` holds as plain values, and how the search varies, avoids and resets them.

A new setting needs one field in `Parameters`, and the code that reads it from the test. Its flag, its key in files, its
row in the docs and its place in saved runs follow from the field. So does its part in the search:

* With `varies`, the seed chooses among several values if the setting `vary` asks for that (config/variation.py).
* With a `Hardship`, a share of the runs gets one harsh value.
* A campaign avoids a value that it suspects behind a known failure (campaign/workarounds.py).
* Shrinking resets a setting to its default if it `is_tuning`, or if the seed draws its hardship. If the failure
  disappears then, the setting is one of the bug's conditions (reproduce/conditions.py).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from typing import Annotated, Any

import msgspec

from sunder.harness.common.options import PATTERNS, PHRASES, RATE, Help, Rare
from sunder.history import limits
from sunder.history.history import History
from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM, FileSystemName
from sunder.machine.jitter import JITTER_DRAWS
from sunder.nemeses.schedule import read_value_limit


class Workaround(msgspec.Struct, frozen=True):
    """A value with which a job gets past a known failure, and still has all its faults."""

    value: Any
    rank: int
    """A campaign tries the lowest rank first."""
    is_for_crashes: bool = False
    """Whether it only helps against failures that break a node. It costs nothing then, so all jobs get it."""


class Goal(msgspec.Struct, frozen=True):
    """A coverage goal of the jobs that have a hardship."""

    name: str
    is_reached: Callable[[History], bool]


class Hardship(msgspec.Struct, frozen=True):
    """A value of a setting that changes no guarantee, but under which more bugs show."""

    trait: str
    """Its name in the logs and reports of campaigns."""
    value: Any
    one_in: int = 0
    """One run in so many gets the value, if the seed chooses the faults or all settings. 0 if the value is the default."""
    applies: Callable[[Any], bool] = lambda test: True
    """Whether the setting can have an effect in a `Test`."""
    is_dense_only: bool = True
    """Whether only dense runs get the value. Their seeds then take turns, so that a short campaign cannot miss it."""
    workaround: Workaround | None = None
    """Without one, a campaign avoids the value by skipping the seeds that draw it."""
    goal: Goal | None = None
    purpose: str = ""
    """The name of the seed's choice, if it is not that of the setting."""
    condition: str = ""
    """Its name among the conditions of a bug, if the name of the setting would say the opposite."""

    def __repr__(self) -> str:
        return "..."  # for the signature in `help(sunder.Test)`


@dataclass(frozen=True, kw_only=True, eq=False)
class Parameters:
    """The fields that `Test` and `Settings` share."""

    # Faults

    time_seconds: Annotated[
        float,
        Help(
            "how long clients send operations and faults are injected", low=0.001, high=limits.RUN_SECONDS_MAX
        ),
    ] = 60.0
    """The checks between rounds, and a slow machine, add to this."""
    recovery_time_seconds: Annotated[
        float, Help("how long nodes may repair each other before the final reads", low=1, high=86_400)
    ] = 30.0
    rounds: Annotated[
        int,
        Rare(
            "divide --time into this many rounds; 1: a classic Jepsen test; 0: a round for most bursts of faults",
            high=100_000,
        ),
    ] = 0
    dense: Annotated[
        bool, Help("search as a campaign does: short faults that overlap, and bursts of requests around them")
    ] = False
    reseed: Annotated[
        Sequence[tuple[float, int]],
        Rare("from TIME on, choose operations and faults with this SEED", "TIME:SEED,...", by_file=True),
    ] = ()
    failpoints: Annotated[
        Sequence[str],
        Rare(
            "a failpoint that `--nemesis failpoint` prefers, such as 'wal.*'; may be repeated",
            name="failpoint",
            form=PHRASES,
            by_file=True,
        ),
    ] = ()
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

    # Load

    concurrency: Annotated[
        int, Help("number of clients", low=1, high=limits.CLIENTS_MAX, varies=(5, 15, 15, 15, 30, 30))
    ] = 10
    keys: Annotated[int, Help("number of keys", low=1, high=10_000_000, varies=(2, 3, 3, 10, 10, 10, 30))] = (
        10
    )
    rate: Annotated[
        float,
        Help(
            "operations per second, over all clients; max: no pauses",
            form=RATE,
            low=0.001,
            high=1e6,
            varies=(100.0, 100.0, 300.0),
        ),
    ] = 100.0
    """`max` is `math.inf`."""
    hold_seconds: Annotated[
        float, Rare("maximum time for which clients hold a lock, or keep a transaction open", high=3600)
    ] = 0.0
    preload_mb: Annotated[
        int, Rare("amount of data to write to the database before the test, such as 2GB", high=1_000_000)
    ] = 0

    # Hardships. Many databases fail under one of them, which must not end all runs.

    jitter: Annotated[
        bool,
        Rare("sim, lockstep: some messages are late and some syncs are slow, but far below the timeouts"),
        Hardship(
            "jitter", True, one_in=2, applies=lambda test: test.world.deterministic, purpose=JITTER_DRAWS
        ),
    ] = False
    large_values: Annotated[
        bool,
        Rare("write some values as long text, up to a size that the database accepts"),
        Hardship(
            "large values",
            True,
            one_in=5,
            applies=lambda test: not test.schedule or test.schedule.value_bytes_max != 0,
            goal=Goal("large values", lambda history: bool(read_value_limit(history))),
        ),
    ] = False
    crashed_start: Annotated[
        bool,
        Rare("lockstep: crash a node in its very first start"),
        Hardship(
            "a crashed start",
            True,
            one_in=5,
            applies=lambda test: test.draws_hard_crashes,
            workaround=Workaround(False, rank=1),
            goal=Goal(
                "a crash in the first start",
                lambda history: any(op.type == "ok" for op in history.first_crashes),
            ),
        ),
    ] = False
    synced_start: Annotated[
        bool,
        Rare("real nodes: sync the disks once after the cluster has formed, as most runs do"),
        Hardship(
            "an unsynced start",
            False,
            one_in=5,
            applies=lambda test: test.uses_file_system,
            is_dense_only=False,
            workaround=Workaround(True, rank=2),
            purpose="unsynced",
            condition="unsynced_start",
        ),
    ] = True
    file_system: Annotated[
        FileSystemName,
        Rare("real nodes: what a power loss may destroy; linux: whatever ext4, XFS or btrfs can lose"),
        Hardship(
            "file systems harsher than ext4",
            DEFAULT_FILE_SYSTEM,
            applies=lambda test: test.uses_file_system,
            workaround=Workaround("ext4", rank=3),
        ),
    ] = DEFAULT_FILE_SYSTEM
    """`ext4` is kinder than `linux`, and `posix` is harsher."""
    replace_broken_nodes: Annotated[
        bool,
        Rare("real nodes: replace a node that does not start after a round, and go on"),
        Hardship(
            "broken nodes",
            False,
            applies=lambda test: test.can_replace_nodes,
            workaround=Workaround(True, rank=4, is_for_crashes=True),
        ),
    ] = False
    """A run that has replaced a node cannot be valid."""

    # The verdict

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
    waive: Annotated[
        Sequence[str],
        Help(
            "obligations that shall not count, such as fault:clock (see `sunder docs verdicts`)", by_file=True
        ),
    ] = ()
    fail_fast: Annotated[bool, Help("stop at the first anomaly; docker: keep the nodes as they are then")] = (
        False
    )
    go_on_after: Annotated[
        Sequence[str],
        Rare(
            "a fingerprint at which `--fail-fast` does not stop a short run; may be repeated",
            form=PHRASES,
            by_file=True,
        ),
    ] = ()
    alarm_lines: Annotated[
        Sequence[str],
        Rare(
            "a log line that fails the test; may be repeated", name="alarm-line", form=PATTERNS, by_file=True
        ),
    ] = ()
    known_lines: Annotated[
        Sequence[str],
        Rare(
            "an alarm in a log that shall not count; may be repeated",
            name="known-line",
            form=PATTERNS,
            by_file=True,
        ),
    ] = ()
    known_errors: Annotated[
        Sequence[str],
        Rare(
            "words of an error that clients may get without a fault; may be repeated",
            name="known-error",
            form=PHRASES,
            by_file=True,
        ),
    ] = ()


def get_parameters(source: object) -> dict[str, Any]:
    """Returns the shared fields of a test or of settings, by name. Lists become tuples."""
    values = ((each.name, getattr(source, each.name)) for each in fields(Parameters))
    return {name: (*value,) if isinstance(value, list) else value for name, value in values}


HARDSHIPS = {
    field.name: each
    for field in fields(Parameters)
    for each in getattr(field.type, "__metadata__", ())
    if isinstance(each, Hardship)
}
"""By the name of the setting's field."""
