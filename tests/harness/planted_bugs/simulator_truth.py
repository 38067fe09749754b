"""Runs a test in the simulator and compares the losses that `lost_writes` reports with those found in the nodes themselves.

Shares no code with the checker. The surviving values come from the nodes' replicas and hints. The journal shows which values
replaced others, and which of them the final reads returned.
"""

from collections.abc import Iterable
from typing import Any
from unittest import mock

import msgspec
from other_process import Run, summarise

from sunder.checkers import verdict
from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.store import versions
from sunder.workloads.body import id_of


class Truth(msgspec.Struct, frozen=True, kw_only=True):
    """The lost writes of one run, and what the checker says about them. Ids are unique, even across keys."""

    acknowledged: int
    """Puts."""
    lost: list[int]
    """Acknowledged puts that are in no replica or hint, or in no final read, and that no surviving put has overwritten."""
    told: list[int]
    """The puts that the checker reports as lost."""
    undecided: list[int]
    """Lost puts to keys that the checker cannot judge."""

    def check(self) -> None:
        """Checks that the checker reports exactly the lost puts, except those in `undecided`."""
        assert sorted(self.told) == sorted(set(self.lost) - set(self.undecided)), self


class ComparedRun(Run, frozen=True, kw_only=True):
    """Makes one run, and checks the losses that it reports."""

    def run(self) -> Result:
        result, truth = compared(self.settings)
        truth.check()
        return summarise(result)


def compared(settings: Settings) -> tuple[Result, Truth]:
    assert settings.seed is not None
    if settings.system != "dynamo":  # `lost_writes` judges only the built-in store
        return run_settings(settings), Truth(acknowledged=0, lost=[], told=[], undecided=[])
    snapshots: list[dict[bytes, set[int]]] = []
    stop = SimWorld.stop

    async def look_and_stop(world: SimWorld) -> None:
        snapshots.append(_left(world))
        await stop(world)

    with (
        mock.patch.object(SimWorld, "stop", look_and_stop),
        mock.patch.object(verdict, "ANOMALIES_MAX", 10**9),
    ):
        outcome = run_settings(settings)
        assert snapshots, outcome.message
        [left] = snapshots
        [found] = [each for each in outcome.checks if each.checker == "lost_writes"]
    lines = [msgspec.json.decode(line) for line in outcome.recorded.journal.splitlines()[1:]]
    acknowledged, lost, keys = _lost(lines, left, skewed="clock" in settings.nemesis)
    read = {
        op.key.encode(): {*op.value}
        for op in outcome.history.select("get")
        if op.type == "ok" and op.meta.get("final")
    }
    _, unreadable, _ = _lost(lines, left | read, skewed="clock" in settings.nemesis)
    lost = unreadable | {id for id in lost if keys[id] not in map(keys.get, unreadable)}
    doubtful = found.evidence["undecided"]
    truth = Truth(
        acknowledged=acknowledged,
        lost=sorted(lost),
        told=sorted(found.evidence["lost"]),
        undecided=sorted(id for id in lost if any(why.startswith(f"key {keys[id]}:") for why in doubtful)),
    )
    return outcome, truth


def _left(world: SimWorld) -> dict[bytes, set[int]]:
    """The ids on the disks and in the hints of all running nodes, by key."""
    found: dict[str, set[int]] = {}
    for machine in world.machines.values():
        node: Any = machine.node
        if node is None or machine.process is None:
            continue
        held = list(node.replica.items())
        held += [(key, record) for _, key, record in node.hints.pending()]
        for name, record in held:
            try:
                known = versions.decode(record).versions
            except msgspec.MsgspecError:
                continue  # the record is damaged and cannot be read
            for version in known:
                if not version.deleted:
                    found.setdefault(name.partition(b"/")[2], set()).add(id_of(version.body))
    return found


def _lost(
    lines: list[dict[str, Any]], left: dict[bytes, set[int]], *, skewed: bool
) -> tuple[int, set[int], dict[int, str]]:
    """Returns the number of acknowledged puts, the ids of lost puts, and the key of each put."""
    end_ns = lines[-1].get("time", 0)
    asked: dict[tuple[Any, str], list[dict[str, Any]]] = {}
    writes: list[tuple[dict[str, Any], str]] = []
    for line in lines:
        if line["f"] not in ("put", "delete"):
            continue
        waiting = asked.setdefault((line["process"], line["f"]), [])
        if line["type"] == "invoke":
            waiting.append(line)
        else:
            writes.append((waiting.pop(), line["type"]))
    writes += [(line, "info") for waiting in asked.values() for line in waiting]
    keys = {w["value"]: w["key"] for w, _ in writes if w["f"] == "put"}
    covers = {
        w["value"]: w.get("meta", {}).get("context") or []
        for w, how in writes
        if w["f"] == "put" and how != "fail"
    }

    def below(ids: Iterable[int]) -> set[int]:
        found: set[int] = set()
        todo = list(ids)
        while todo:
            id = todo.pop()
            if id not in found:
                found.add(id)
                todo += covers.get(id, [])
        return found

    gone = {
        w["value"]
        for w, _ in writes
        if (ttl := w.get("meta", {}).get("ttl_seconds"))
        and (skewed or end_ns - w.get("time", 0) >= ttl * 1e9)
    }
    removed = [
        v for w, how in writes if w["f"] == "delete" and how != "fail" for v in w["meta"].get("context") or []
    ]
    safe = below({*(id for ids in left.values() for id in ids), *gone, *removed})
    acknowledged = {w["value"] for w, how in writes if w["f"] == "put" and how == "ok"}
    lost = acknowledged - safe
    return len(acknowledged), lost - {v for id in lost for v in below(covers[id])}, keys
