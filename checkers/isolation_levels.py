"""The isolation levels, and the anomalies that each level forbids.

At `strong-partition-serializable`, real time orders only transactions that use the same key. So a transaction sees
everything that was committed to its keys before, but writes of different keys may become visible in a different order
than they were committed.

Sources: Adya (1999); Bailis et al. (VLDB 2013); Cerone, Bernardi and Gotsman (CONCUR 2015); Abadi, "Correctness Anomalies
Under Serializable Isolation" (2019).
"""

from functools import cache
from typing import Any

import msgspec

from sunder.history.history import History


class Level(msgspec.Struct, frozen=True):
    """An isolation level. It forbids the anomalies in `forbids`, and all anomalies that the levels in `weaker` forbid."""

    name: str
    forbids: frozenset[str]
    weaker: tuple[str, ...] = ()


def _level(name: str, forbids: str, *weaker: str) -> Level:
    return Level(name, frozenset(forbids.split()), weaker)


LEVELS: dict[str, Level] = {
    level.name: level
    for level in (
        _level("read-uncommitted", "G0 duplicate-elements unwritten future-read"),
        _level("read-committed", "G1a G1b G1c dirty-update incompatible-order", "read-uncommitted"),
        _level("read-atomic", "internal fractured-read", "read-committed"),
        _level("causal", "G0-process G1c-process causal-read", "read-atomic"),
        _level("parallel-snapshot-isolation", "lost-update G-single", "read-atomic"),
        _level("snapshot-isolation", "G-nonadjacent", "parallel-snapshot-isolation"),
        _level(
            "strong-snapshot-isolation",
            " ".join(
                f"{name}-{order}"
                for name in ("G0", "G1c", "G-single", "G-nonadjacent")
                for order in ("process", "realtime")
            ),
            "snapshot-isolation",
            "causal",
        ),
        _level("repeatable-read", "lost-update G-single G-nonadjacent G2-item", "read-atomic"),
        _level("serializable", "G2-item", "repeatable-read", "snapshot-isolation"),
        _level(
            "strong-session-serializable",
            "G0-process G1c-process G-single-process G-nonadjacent-process G2-item-process",
            "serializable",
            "causal",
        ),
        _level(
            "strong-partition-serializable",
            "G0-partition G1c-partition G-single-partition G-nonadjacent-partition G2-item-partition",
            "serializable",
        ),
        _level(
            "strict-serializable",
            "G2-item-realtime",
            "strong-session-serializable",
            "strong-partition-serializable",
            "strong-snapshot-isolation",
        ),
    )
}
"""Every level by its name, weaker ones first."""


STRICTEST = "strict-serializable"


class Guarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a system guarantees about its transactions."""

    level: str = STRICTEST
    timed: bool = True
    """Whether the real-time order of the transactions is known."""
    initial: str | int | float | bool | dict[str, str | int | float | bool] | None = None
    """The value of every register before its first write. A dict maps keys to their initial values. Registers that it
    does not contain begin empty."""
    preloaded: bool = False
    """Whether a register may start with a value other than `initial`, so that clients may read a value that no
    transaction in the history wrote."""
    durable: bool = True
    """Whether committed writes must still be there at the end, unless later writes replaced them."""

    def __post_init__(self) -> None:
        if self.level not in LEVELS:
            raise ValueError(f"{self.level!r} is not an isolation level; choose one of {', '.join(LEVELS)}")

    def first(self, key: Any) -> str | int | float | bool | None:
        """Returns the initial value of a register."""
        return self.initial.get(str(key)) if isinstance(self.initial, dict) else self.initial

    @property
    def may_be_stale(self) -> bool:
        """Whether a transaction may read values that were replaced before it began."""
        return self.level not in NEED_TIMES


DEFAULT = Guarantee()


def read_guarantee(history: History) -> Guarantee:
    declared = history.header.guarantees.get("transactions")
    return (
        Guarantee(declared)
        if declared and isinstance(declared, str)
        else msgspec.convert(declared if isinstance(declared, dict) else {}, Guarantee)
    )


@cache
def forbidden(name: str) -> frozenset[str]:
    """Returns every anomaly that a level forbids."""
    level = LEVELS[name]
    return level.forbids.union(*(forbidden(each) for each in level.weaker))


NEED_TIMES = frozenset(
    name for name in LEVELS if any(each.endswith(("-partition", "-realtime")) for each in forbidden(name))
)
"""The levels that depend on real time."""


def ruled_out(anomalies: frozenset[str]) -> tuple[str, ...]:
    """Returns the isolation levels that these anomalies rule out, weaker ones first."""
    return tuple(name for name in LEVELS if forbidden(name) & anomalies)
