"""Reads what sunder has observed, such as each node's data and hints after the heal, and the primary replicas of each key."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from sunder.history.alarms import Exit, Processes
from sunder.history.history import History, Operation, Undecidable
from sunder.history.op import PROBE

STAGES = ("quiet", "read")
"""The times at which nodes are observed. `quiet` is after recovery, but before any final read. `read` is after every
key was read from all its primary replicas."""

STORED = "stored"
"""The observation with the ids that one node stores for some keys, at any time of a run."""


class Stage(msgspec.Struct, frozen=True):
    """The last observation of each node in a stage."""

    replicas: dict[str, Operation]
    hints: dict[str, Operation]

    @property
    def keys_with_hints(self) -> set[Any]:
        """The keys for which a node kept a hint. Their newest values may not have reached all primary replicas."""
        return {key for probe in self.hints.values() for _, key, _ in probe.value}

    def holds(self, node: str, key: Any) -> list[Any]:
        """Returns the ids that a node holds for a key as a primary replica."""
        return list(self.replicas[node].value.get(key) or ())

    def has_tombstone(self, node: str, key: Any) -> bool:
        """Whether a node holds a tombstone for a key."""
        return key in (self.replicas[node].meta.get("deleted") or ())


def read_observation[T](probe: Operation, kind: type[T]) -> T:
    """Returns the value of an observation. Raises Undecidable if it does not have this type."""
    try:
        return msgspec.convert(probe.value, kind)
    except msgspec.ValidationError as problem:
        raise Undecidable(
            f"the observation `{probe.f}` (event {probe.index}) is malformed: {problem}"
        ) from None


def read_observations[T](history: History, name: str, kind: type[T]) -> list[tuple[Operation, T]]:
    """Returns each observation of this name with its value. Raises Undecidable if one does not have this type."""
    return [(probe, read_observation(probe, kind)) for probe in history.select_observations(name)]


def read_valid[T](probes: Iterable[Operation], kind: type[T]) -> T | None:
    """Returns the value of the first of these observations that has this type, or None."""
    for probe in probes:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(probe.value, kind)
    return None


def stage(history: History, name: str) -> Stage:
    return Stage(
        {o.node: o for o in history.select_observations("replica", name) if o.node is not None},
        {o.node: o for o in history.select_observations("hints", name) if o.node is not None},
    )


def find_primaries(history: History) -> dict[Any, list[str]]:
    """Returns the primary replicas of each key, as last observed."""
    seen = history.select_observations("primaries")
    return dict(seen[-1].value) if seen else {}


def silent_hint_holders(history: History) -> list[str]:
    """Returns the nodes whose hints were never observed after the heal."""
    asked = [
        o
        for o in history.harness_operations
        if o.process == PROBE and o.f == "hints" and o.invoke.meta.get("stage")
    ]
    answered = {o.node for o in asked if o.type == "ok"}
    return sorted({o.node for o in asked if o.node is not None} - answered)


def keys_with_hints(history: History) -> set[Any]:
    """Returns the keys for which a node kept a hint in any stage."""
    return {key for name in STAGES for key in stage(history, name).keys_with_hints}


def list_exits(history: History) -> Sequence[Exit]:
    """Returns the exits of the nodes' programs, without children. If they cannot be read, the checker `crashes` reports that."""
    with suppress(msgspec.ValidationError):
        probes = select_records(history, "processes")
        return [
            each
            for probe in probes
            for each in msgspec.convert(probe.value, Processes).exits
            if not each.child
        ]
    return ()


def select_records(history: History, name: str) -> Sequence[Operation]:
    """Returns the last complete observation `logs` or `processes`. If the run ended before it, returns the partial ones."""
    probes = history.select_observations(name)
    return [each for each in probes if not is_partial(each)][-1:] or probes


def is_partial(probe: Operation) -> bool:
    """Whether an observation lists only the findings since the previous one.

    It can break an obligation, but not meet one.
    """
    return bool(probe.meta.get("partial"))


MAJORITY_WRITE = "majority-write"


class MajorityWrite(msgspec.Struct, frozen=True):
    """An attempt of sunder to write a test key (a canary) while a minority was paused, so that only a bare majority ran."""

    paused: tuple[str, ...]
    seconds: float
    error: str = ""
    """The last error, if no attempt has succeeded."""


def list_majority_writes(history: History) -> list[tuple[Operation, MajorityWrite]]:
    """Returns the writes that test the members (health/members.py). Raises Undecidable if one is malformed."""
    return read_observations(history, MAJORITY_WRITE, MajorityWrite)


SILENCE = "silence"


class Silence(msgspec.Struct, frozen=True):
    """Records a node that kept running after a disk error, but answered none of sunder's requests after the heal."""

    node: str
    seconds: float
    error: str
