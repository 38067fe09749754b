"""Declares the settings that a `Test` holds as plain values, and how the search varies, avoids and resets them.

A new setting needs one field in `Parameters`, and the code that reads it from the test. Its flag, its key in files, its
row in the docs and its place in saved runs follow from the field. So does its part in the search:

* With `varies`, the seed chooses among several values if the setting `vary` asks for that (config/variation.py).
* With a `hardship`, a share of the runs gets one harsh value.
* A campaign avoids a value that it suspects behind an error or a known failure (campaign/workarounds.py).
* Shrinking resets a setting to its default if it `is_tuning`, or if the seed draws its hardship. If the failure
  disappears then, the setting is one of the bug's conditions (reproduce/conditions.py).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from typing import Any

import msgspec

from sunder.harness.common.options import PATTERNS, PHRASES, RATE, declare, declare_rare, options_of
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
    """Without one, a campaign avoids the value only after a harness error, by skipping the seeds that draw it."""
    goal: Goal | None = None
    purpose: str = ""
    """The name of the seed's choice, if it is not that of the setting."""
    condition: str = ""
    """Its name among the conditions of a bug, if the name of the setting would say the opposite."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Parameters:
    """The fields that `Test` and `Settings` share."""

    # Faults

    time_seconds: float = declare(
        60.0,
        "how long clients send operations and faults are injected",
        low=0.001,
        high=limits.RUN_SECONDS_MAX,
    )
    """The checks between rounds, and a slow machine, add to this."""
    recovery_time_seconds: float = declare(
        30.0, "how long nodes may repair each other before the final reads", low=1, high=86_400
    )
    rounds: int = declare_rare(
        0,
        "divide --time into this many rounds; 1: a classic Jepsen test; 0: a round for most bursts of faults",
        high=100_000,
    )
    dense: bool = declare(
        False, "search as a campaign does: short faults that overlap, and bursts of requests around them"
    )
    plays: bool = declare_rare(
        False, "without a leader: dense rounds are plays, which each tell the story of a few keys"
    )
    reseed: Sequence[tuple[float, int]] = declare_rare(
        (), "from TIME on, choose operations and faults with this SEED", "TIME:SEED,...", by_file=True
    )
    failpoints: Sequence[str] = declare_rare(
        (),
        "a failpoint that `--nemesis failpoint` prefers, such as 'wal.*'; may be repeated",
        name="failpoint",
        form=PHRASES,
    )
    creeping_rot: bool = declare_rare(
        False,
        "damage the disks of all nodes, one after another, then restart all nodes; needs --nemesis rot,kill",
    )
    unrestricted: bool = declare_rare(
        False,
        "allow faults to destroy every copy of a write; lost writes are then counted, but do not affect the verdict",
    )

    # Load

    concurrency: int = declare(
        10, "number of clients", low=1, high=limits.CLIENTS_MAX, varies=(5, 15, 15, 15, 30, 30)
    )
    keys: int = declare(10, "number of keys", low=1, high=10_000_000, varies=(2, 3, 3, 10, 10, 10, 30))
    rate: float = declare(
        100.0,
        "operations per second, over all clients; max: no pauses",
        form=RATE,
        low=0.001,
        high=1e6,
        varies=(100.0, 100.0, 300.0),
    )
    """`max` is `math.inf`."""
    hold_seconds: float = declare_rare(
        0.0, "maximum time for which clients hold a lock, or keep a transaction open", high=3600
    )
    preload_mb: int = declare_rare(
        0, "amount of data to write to the database before the test, such as 2GB", high=1_000_000
    )
    trial: bool = declare_rare(
        False, "take the steps of `sunder try` instead of a test; repeats a crash that they have caused"
    )

    # Hardships. Many databases fail under one of them, which must not end all runs.

    jitter: bool = declare_rare(
        False,
        "sim, lockstep: some messages are late and some syncs are slow, but far below the timeouts",
        hardship=Hardship(
            "jitter", True, one_in=2, applies=lambda test: test.world.deterministic, purpose=JITTER_DRAWS
        ),
    )
    large_values: bool = declare_rare(
        False,
        "write some values as long text, up to a size that the database accepts",
        hardship=Hardship(
            "large values",
            True,
            one_in=5,
            applies=lambda test: test.schedule.value_bytes_max != 0 if test.schedule else not test.plays,
            goal=Goal("large values", lambda history: bool(read_value_limit(history))),
        ),
    )
    crashed_start: bool = declare_rare(
        False,
        "lockstep: crash a node in its very first start",
        hardship=Hardship(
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
    )
    synced_start: bool = declare_rare(
        True,
        "real nodes: sync the disks once after the cluster has formed, as most runs do",
        hardship=Hardship(
            "an unsynced start",
            False,
            one_in=5,
            applies=lambda test: test.uses_file_system,
            is_dense_only=False,
            workaround=Workaround(True, rank=2),
            purpose="unsynced",
            condition="unsynced_start",
        ),
    )
    file_system: FileSystemName = declare_rare(
        DEFAULT_FILE_SYSTEM,
        "real nodes: what a power loss may destroy; linux: whatever ext4, XFS or btrfs can lose",
        hardship=Hardship(
            "file systems harsher than ext4",
            DEFAULT_FILE_SYSTEM,
            applies=lambda test: test.uses_file_system,
            workaround=Workaround("ext4", rank=3),
        ),
    )
    """`ext4` is kinder than `linux`, and `posix` is harsher."""
    replace_broken_nodes: bool = declare_rare(
        False,
        "real nodes: replace a node that does not start after a round, and go on",
        hardship=Hardship(
            "broken nodes",
            False,
            applies=lambda test: test.can_replace_nodes,
            workaround=Workaround(True, rank=4, is_for_crashes=True),
        ),
    )
    """A run that has replaced a node cannot be valid."""

    # The verdict

    outage_max_seconds: float | None = declare(
        None, "fail if a fault leaves all clients without service for longer than this", low=0.001
    )
    convergence_max_seconds: float | None = declare(
        None, "fail if the replicas need longer than this to agree after a heal", low=0.001, high=86_400
    )
    memory_max_mb: int | None = declare_rare(None, "fail if a node uses more memory, such as 500MB", low=1)
    disk_max_mb: int | None = declare_rare(
        None, "fail if a node's data directory takes more space, such as 2GB", low=1
    )
    files_max: int | None = declare_rare(None, "fail if a node has more open files and sockets", low=1)
    latency_max_seconds: float | None = declare_rare(
        None,
        "fail if more than 1 % of a node's operations take longer, or get no answer",
        low=0.00001,
        high=240,
    )
    waive: Sequence[str] = declare(
        (), "obligations that shall not count, such as fault:clock (see `sunder docs verdicts`)", by_file=True
    )
    fail_fast: bool = declare(False, "stop at the first anomaly; docker: keep the nodes as they are then")
    go_on_after: Sequence[str] = declare_rare(
        (), "a fingerprint at which `--fail-fast` does not stop a short run; may be repeated", form=PHRASES
    )
    alarm_lines: Sequence[str] = declare_rare(
        (), "a log line that fails the test; may be repeated", name="alarm-line", form=PATTERNS
    )
    known_lines: Sequence[str] = declare_rare(
        (), "an alarm in a log that shall not count; may be repeated", name="known-line", form=PATTERNS
    )
    known_errors: Sequence[str] = declare_rare(
        (),
        "words of an error that clients may get without a fault; may be repeated",
        name="known-error",
        form=PHRASES,
    )


def get_parameters(source: object) -> dict[str, Any]:
    """Returns the shared fields of a test or of settings, by name. Lists become tuples."""
    values = ((each.name, getattr(source, each.name)) for each in fields(Parameters))
    return {name: (*value,) if isinstance(value, list) else value for name, value in values}


HARDSHIPS: dict[str, Hardship] = {
    each.field: each.hardship for each in options_of(Parameters) if each.hardship
}
"""By the name of the setting's field."""
