"""The rows of the suite: what can be wrong, and the features with which it must be noticed.

A new feature of sunder adds a value to FEATURES, and at least one defect that only this feature can show.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations, product


@dataclass(frozen=True)
class Part:
    """What a feature or a defect adds to a run."""

    client: str = ""
    """A base class of the client, from database.py."""
    guarantee: str = ""
    options: Mapping[str, object] = field(default_factory=dict)
    """Options of `sunder.run`."""
    faults: tuple[str, ...] = ()


FEATURES: Mapping[str, Mapping[str, Part]] = {
    "level": {
        "linearizable": Part("Register"),
        "eventual": Part("StaleReads, Register", guarantee="no lost writes, converges within 5 s"),
        "siblings": Part("WithSiblings", guarantee="eventual, converges within 5 s"),
    },
    "clients": {"anywhere": Part(), "at-leader": Part("FollowsLeader")},
    "properties": {"no": Part(), "properties": Part("WithProperties")},
    "backup": {"no": Part(), "backup": Part(faults=("at: 0.5s, fault: backup, for: 0.7s",))},
    "preload": {"no": Part(), "preload": Part(options={"preload": "1MB"})},
    "earlier": {
        "no": Part(),
        "pause-and-skew": Part(
            faults=(
                "at: 2s, fault: pause, nodes: n3, for: 0.3s",
                "at: 2s, fault: skew, offsets: {n1: 5s, n3: -5s}, for: 0.5s",
            )
        ),
        "own-fault": Part(faults=("at: 2s, fault: read-only, nodes: n1, for: 0.5s",)),
    },
    "waiver": {"no": Part(), "waiver": Part(options={"waive": "log:n2,node:n2"})},
}
"""Each run has one value of each feature. Their faults end before the defect shows, which they must not excuse."""


@dataclass(frozen=True)
class Variant:
    """The database and its environment, with at most one thing wrong."""

    verdict: str
    obligation: str = ""
    """A pattern for the obligation that must be broken or open."""
    faults: tuple[str, ...] = ()
    needs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The values of features without which this is no defect, or cannot be seen."""
    client: str = ""
    options: Mapping[str, object] = field(default_factory=dict)
    world: str = "lockstep"
    """Only what needs iptables, real signals or real resources runs in containers."""
    control: str = ""
    """Words of the control that stops the run. Its recorded histories are older than controls, and keep their verdict."""


ARM = "at: 3s, fault: arm, nodes: n3"
ARM_ALL = "at: 3s, fault: arm, nodes: all"
COMPACT = "at: 3s, fault: maintenance, operation: compact, nodes: n1, awaited: true"
AWAIT_ARM = "at: 2.7s, fault: maintenance, operation: await-arm, nodes: n3"
"""A command that ends only if the fault ARM can hit its node meanwhile."""
KILL = "at: 3.5s, fault: kill, nodes: n3, for: 0.5s"
KILL_PRIMARY = "at: 3.5s, fault: kill, nodes: n1, for: 0.3s"
CUT = "at: 3.5s, fault: partition, between: [[n1, n2], [n3]], for: 1.5s"
LONG_CUT = "at: 3.5s, fault: partition, between: [[n1, n2], [n3]], for: 3s"
AT_FAILPOINT = "at: 3.5s, fault: {}-at-failpoint, nodes: n1, failpoint: {}, hold: 0.6s, wait: 3s, for: 1s"
LONGER = {"time": "9s"}
"""Leaves time for several looks at a fault that has ended early, even on a busy machine."""
LIMITS = {"memory_max": "150MB", "disk_max": "100MB", "files_max": 150}
DATA = "linearizability|lost_writes"
ANYWHERE = {"clients": ("anywhere",)}
BACKUP = {"backup": ("backup",)}
WINDOWS = {"windows": True}
"""No option of sunder: test_fooling.py lets such a run count as long."""
PLAIN = {**ANYWHERE, **dict.fromkeys(("properties", "backup", "preload", "earlier", "waiver"), ("no",))}
ONLY_SIBLINGS = {**PLAIN, "level": ("siblings",)}

VARIANTS = {
    # Correct
    "none": Variant(
        "valid",
        faults=(AWAIT_ARM, ARM, COMPACT, CUT, "at: 5.3s, fault: kill, nodes: [n1, n3], for: 0.3s"),
    ),
    # The database raises an alarm
    "aborts": Variant("invalid", "node:n3", (ARM,)),
    "exits-quietly": Variant("invalid", "node:n3", (ARM,)),
    "aborts-in-recovery": Variant("invalid", "node:n3", (KILL,)),
    "hangs-in-recovery": Variant("unknown", "node:n3", (KILL,)),
    "thread-dies": Variant("invalid", "log:n3", (ARM,)),
    "rust-thread-panics": Variant("invalid", "log:n3", (ARM,)),
    "data-race": Variant("invalid", "log:n3", (ARM,)),
    "heap-overflow": Variant("invalid", "log:n3", (ARM,)),
    "assertion-of-the-sdk": Variant("invalid", "log:n3", (ARM,)),
    "thread-dies-in-a-log-file": Variant("invalid", "log:n3", (ARM,)),
    "exits-inside-a-loop": Variant("invalid", "node:n3", (ARM,)),
    "raises-while-it-stops": Variant("invalid", "node:n3", ("at: 3.5s, fault: stop, nodes: n3, for: 0.5s",)),
    # The database breaks a guarantee
    "never-joins": Variant(
        "not valid", "formation", needs={"backup": ("no",)}, control="the cluster never formed"
    ),
    "loses-last-writes": Variant("invalid", DATA, (KILL_PRIMARY,)),
    "loses-large-values": Variant("invalid", "preload", (KILL_PRIMARY,), {"preload": ("preload",)}),
    "garbles-values": Variant("invalid", DATA, (KILL_PRIMARY,)),
    "acknowledges-when-cut-off": Variant("invalid", DATA, (LONG_CUT,), ANYWHERE),
    "reads-stale-when-cut-off": Variant(
        "invalid", DATA, (LONG_CUT,), {**ANYWHERE, "level": ("linearizable",)}
    ),
    "never-catches-up": Variant("invalid", "convergence", (ARM, CUT), {"level": ("eventual",)}),
    "catches-up-slowly": Variant("invalid", "convergence", (ARM, CUT), {"level": ("eventual",)}),
    "drops-siblings": Variant("invalid", "lost_writes", needs={"level": ("siblings",)}),
    "keeps-siblings": Variant("invalid", "siblings", needs={"level": ("siblings",)}),
    "returns-as-zombie": Variant("not valid", "formation", (KILL,)),
    "returns-read-only": Variant("not valid", "formation", (KILL,)),
    "stays-read-only": Variant("not valid", "load", (KILL_PRIMARY,)),
    "stalls-writes": Variant("invalid", "outages", (KILL_PRIMARY,), options={"outage_max": "1.5s"}),
    "backup-is-empty": Variant("invalid", f"{DATA}|restore", needs=BACKUP),
    "restore-fails": Variant("invalid", "restore", needs=BACKUP),
    # The test does not do what it says
    "restore-does-nothing": Variant("unknown", "restore", needs=BACKUP),
    "client-ignores-its-node": Variant(
        "unknown", "formation", needs=ANYWHERE, client="IgnoresItsNode", control="never connects"
    ),
    "observe-changes-anyway": Variant(
        "unknown", "fault:observes-noise", ("at: 3.5s, fault: observes-noise, nodes: n1, for: 1s",)
    ),
    "property-raises": Variant("unknown", "property:marker", client="WithBrokenProperty"),
    "another-rule-accepts-the-traffic": Variant(
        "unknown", "fault:partition", (ARM_ALL, LONG_CUT), world="docker"
    ),
    "rules-vanish": Variant(
        "unknown", "fault:partition", (ARM_ALL, LONG_CUT.replace("3s", "5s")), options=LONGER, world="docker"
    ),
    "rules-stay": Variant("unknown", "heal:partition", (ARM_ALL, LONG_CUT), world="docker"),
    "watchdog-resumes": Variant(
        "unknown",
        "fault:pause",
        (ARM, "at: 3.5s, fault: pause, nodes: n3, for: 5s"),
        options=LONGER,
        world="docker",
    ),
    "fault-misses": Variant("unknown", "fault:misses", ("at: 3.5s, fault: misses, nodes: n1, for: 1s",)),
    "fault-ends-early": Variant(
        "unknown", "fault:ends-early", ("at: 3.5s, fault: ends-early, nodes: n1, for: 3s",)
    ),
    "heal-does-nothing": Variant(
        "unknown", "heal:never-heals", ("at: 3.5s, fault: never-heals, nodes: n1, for: 1s",)
    ),
    "heal-shows-a-third-value": Variant(
        "unknown", "heal:heals-to-third-value", ("at: 3.5s, fault: heals-to-third-value, nodes: n1, for: 1s",)
    ),
    "fault-only-prints": Variant("unknown", "fault:unobserved", ("at: 3.5s, fault: unobserved, nodes: n1",)),
    "alarms-go-nowhere": Variant("unknown", "log:n3", (ARM,)),
    "writes-outside-its-data": Variant(
        "unknown", "storage:n1", ("at: 3.5s, fault: power-loss, nodes: n1, for: 0.3s",)
    ),
    "standby-hangs": Variant(
        "unknown",
        "node:n3",
        (KILL,),
        {"clients": ("at-leader",), "level": ("linearizable",), "backup": ("no",)},
    ),
    "client-remembers": Variant(
        "unknown", "formation", needs={"level": ("linearizable",), "backup": ("no",)}, client="Remembers"
    ),
    # Maintenance explains nothing
    "maintenance-aborts": Variant("invalid", "node:n1", (COMPACT,)),
    "maintenance-loses-writes": Variant("invalid", DATA, (COMPACT,)),
    "maintenance-never-works": Variant("unknown", "fault:maintenance", (COMPACT,)),
    # Digests and streams
    "copies-an-entry-wrongly": Variant(
        "invalid", "digests", needs={"backup": ("no",), "properties": ("no",)}, client="WithDigest"
    ),
    "digest-is-constant": Variant("unknown", "digests", client="WithConstantDigest"),
    "only-the-leader-has-a-digest": Variant("unknown", "digests", client="WithDigestOfLeader"),
    "resumes-too-late": Variant(
        "invalid",
        "watch",
        (KILL_PRIMARY,),
        {"level": ("linearizable",), "backup": ("no",), "preload": ("no",)},
        client="WithStreams",
        options={"workload": "watch"},
    ),
    # Faults at failpoints
    "aborts-after-a-slow-write": Variant(
        "invalid", "node:n1", (ARM_ALL, AT_FAILPOINT.format("hold", "before sync log"))
    ),
    "acknowledges-before-it-writes": Variant(
        "invalid", DATA, (AT_FAILPOINT.format("kill", "before write log"),)
    ),
    "failpoint-is-never-reached": Variant(
        "unknown", "fault:failpoint", (AT_FAILPOINT.format("kill", "before sync snapshot"),)
    ),
    # Limits
    "leaks-memory": Variant("invalid", "limit:memory", (ARM,), options=LIMITS, world="docker"),
    "leaks-files": Variant("invalid", "limit:files", (ARM,), options=LIMITS, world="docker"),
    # Windows
    "none-in-windows": Variant(
        "valid",
        faults=(CUT, KILL.replace("3.5s", "5.3s")),
        needs=PLAIN,
        options=WINDOWS | LIMITS,
        world="docker",
    ),
    "forgets-old-keys": Variant("invalid", DATA, ("at: 6s, fault: arm, nodes: all",), PLAIN, options=WINDOWS),
    # Other workloads get the guarantee of the register
    "ignores-deletes": Variant(
        "invalid",
        "resurrection",
        needs=ONLY_SIBLINGS,
        client="WithDeletes",
        options={"workload": "deletes", "time": "2s"},
    ),
    # Concerns
    "cuts-large-values": Variant(
        "invalid", "intact:values", needs=ONLY_SIBLINGS, options={"large_values": True, "time": "1s"}
    ),
    # Single replicas
    "none-with-replicas": Variant(
        "valid",
        faults=(CUT, "at: 5.3s, fault: kill, nodes: [n1, n3], for: 0.3s"),
        needs=PLAIN | BACKUP | {"level": ("eventual", "siblings")},
        client="WithReplicas",
    ),
    "goes-back-for-a-while": Variant(
        "invalid", "replicas", needs=PLAIN | {"level": ("linearizable", "siblings")}, client="WithReplicas"
    ),
    "claims-two-copies": Variant(
        "invalid", "copies", (CUT.replace("[n1, n2], [n3]", "[n1], [n2, n3]"),), ONLY_SIBLINGS, "WithReplicas"
    ),
}

Row = tuple[str, dict[str, str]]
"""The name of a variant, and the value of each feature."""


def pairs(row: Row) -> set[tuple[tuple[str, str], ...]]:
    """Returns the pairs that a row covers: the variant with each feature, and for correct variants any two features."""
    name, chosen = row
    found: set[tuple[tuple[str, str], ...]] = {(("variant", name), each) for each in chosen.items()}
    return found | set(combinations(chosen.items(), 2)) if VARIANTS[name].verdict == "valid" else found


def possible(name: str) -> list[Row]:
    allowed = [VARIANTS[name].needs.get(feature, [*values]) for feature, values in FEATURES.items()]
    return [(name, dict(zip(FEATURES, values, strict=True))) for values in product(*allowed)]


def rows(name: str) -> Iterator[Row]:
    """Yields a few rows that cover all pairs of a variant. Each variant begins with other values."""
    candidates = possible(name)
    turn = [*VARIANTS].index(name) * 37 % len(candidates)
    candidates = candidates[turn:] + candidates[:turn]
    missing = set().union(*map(pairs, candidates))
    while missing:
        best = max(candidates, key=lambda row: len(pairs(row) & missing))
        missing -= pairs(best)
        yield best


ROWS = {
    "-".join([name, *(value for value in row[1].values() if value != "no")]): row
    for name in VARIANTS
    for row in rows(name)
}
"""All rows of the suite, by name."""
