"""Compares the lanes of explanations with the real state of all simulated replicas.

It looks at that state before each step of a key, and after each instant with one. To check planted bugs with their first seeds:

    python tests/harness/explain/replica_truth.py SEEDS [BUG ...]
"""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, NamedTuple, cast
from unittest import mock

import msgspec
import networkx

from sunder.checkers import graphs
from sunder.harness.config import configuration
from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.explain import explanation
from sunder.harness.explain.life_picture import Life
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.worlds.simulator.runtime import SimRuntime
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history import capture
from sunder.history.history import History
from sunder.store import versions
from sunder.workloads.body import id_of


class Held(NamedTuple):
    """The encoded records that one node has for a key."""

    record: bytes
    durable_hints: list[bytes]
    merged_hints: bytes
    """Includes hints that are not durable yet, and deleted ones while another hint for the key is left."""


Truth = dict[bytes, dict[int, list[dict[str, Held]]]]
"""The states of all nodes within each instant, by key and time. A node that is down has what it had in memory last."""


def run_with_truth(settings: Settings) -> tuple[Result, Truth]:
    worlds, due, truth = list[SimWorld](), set[tuple[int, bytes]](), Truth()
    run, note = SimWorld.run, SimRuntime.note

    def look(at_ns: int, key: bytes) -> None:
        nodes: dict[str, Any] = cast("Any", worlds[0].watcher).invariants.nodes
        state = {
            name: Held(
                node.replica.load(key),
                [hint for _, of, hint in node.hints.pending() if of == key] if node.hints.holds(key) else [],
                node.hints._by_key.get(key, (0, b""))[1],
            )
            for name, node in nodes.items()
        }
        truth.setdefault(key, {}).setdefault(at_ns - worlds[0].started_ns, []).append(state)

    def note_and_look(process: SimRuntime, step: Any) -> None:
        note(process, step)
        loop = worlds[0].loop
        for key in [step.key] if hasattr(step, "key") else truth:
            look(loop.now_ns, key)
            if (loop.now_ns, key) not in due:
                due.add((loop.now_ns, key))
                loop.post_ns(loop.now_ns + 1, look, loop.now_ns, key)

    def remember_and_run(world: SimWorld, main: Any) -> Any:
        worlds.append(world)
        return run(world, main)

    with (
        mock.patch.object(SimWorld, "run", remember_and_run),
        mock.patch.object(SimRuntime, "note", note_and_look),
    ):
        return run_settings(settings), truth


def list_ids(record: bytes) -> list[int | str]:
    try:
        return [id_of(each.body) for each in versions.decode(record).versions if not each.deleted]
    except msgspec.DecodeError:  # the record is empty or damaged
        return []


def check_claims(life: Life, history: History, truth: Truth) -> Iterator[tuple[bool, str]]:
    """Yields for each claim whether it is true. Several steps may share an instant, and any of its states counts."""
    states = truth.get(f"b/{life.key}".encode(), {})
    value = int(life.followed[4:]) if life.followed.startswith("put ") else None
    puts = graphs.put_graph(history, life.key)
    successors = {value, *(networkx.descendants(puts, value) if value in puts else ())}
    own = [op for op in history.client if op.key == life.key]
    may_vanish = any(op.f == "delete" or op.invoke.meta.get("ttl_seconds") for op in own)
    may_vanish |= str(history.header.guarantees.get("lost_writes")).startswith("lww")

    def agrees(copy: str | None, held: Held) -> bool:
        ids, hinted = list_ids(held.record), [each for hint in held.durable_hints for each in list_ids(hint)]
        if copy == "record":
            return bool(successors & {*ids} or (may_vanish and held.record))
        if copy == "hint":
            return value not in ids and bool(hinted or held.merged_hints)
        return value not in ids + hinted

    for row in life.rows:
        earlier = max((at for at in states if at < row.at_ns), default=None)
        instant = [*(states[earlier][-1:] if earlier is not None else ()), *states.get(row.at_ns, ())]
        lanes = {node: [each[node] for each in instant if node in each] for node in life.nodes}
        if row.holds is not None:
            yield (
                any(Counter(row.holds) == Counter(list_ids(e.record)) for e in lanes[row.node]),
                f"holds: {row}",
            )
        if row.mark == f"loses {value}" and row.holds is not None:
            changes = (pair for pair in pairwise(lanes[row.node]) if pair[0].record != pair[1].record)
            is_lost = any(agrees("record", old) and value not in list_ids(new.record) for old, new in changes)
            yield is_lost, f"loses: {row}"
        for node, lane in lanes.items() if value is not None else ():
            if lane and (copy := row.after.get(node)) != "unknown":
                yield any(agrees(copy, each) for each in lane), f"{node} has {copy}: {row}"


def check_runs(bug: str, seeds: int) -> Counter[str]:
    """Checks the first anomaly of each kind, and prints its first clue and the false claims. The process must have the planted bug."""
    counts = Counter[str]()
    for seed in range(PLANTED_BUGS[bug].seed, PLANTED_BUGS[bug].seed + seeds):
        result, truth = run_with_truth(
            configuration.settings_of(configuration.complete_settings({"planted_bug": bug, "seed": seed}))
        )
        events = capture.unpack(result.recorded.capture)
        counts["red runs"] += bool(events)
        for anomaly in {each.kind: each for each in result.anomalies[::-1]}.values():
            found = explanation.explain(
                RunData(result.history, [anomaly]), anomaly, (), explanation.Evidence(events)
            )
            print(bug, seed, anomaly.kind, *found.clues[:1])
            for is_true, claim in check_claims(found.life, result.history, truth) if found.life else ():
                counts["true claims" if is_true else "false claims"] += 1
                if not is_true:
                    print("false claim:", claim)
    return counts


def check_bug(bug: str, seeds: int) -> str:
    """Returns the output of a process with this planted bug."""
    with apply.copy_with_bug(PLANTED_BUGS[bug]) as variant:
        command = [sys.executable, __file__, str(seeds), bug]
        return subprocess.check_output(command, env=variant.environment(os.environ), text=True)


if __name__ == "__main__":
    for name in sys.argv[2:] or [each for each in PLANTED_BUGS if configuration.system_of(each) == "dynamo"]:
        if apply.current():
            print(name, dict(check_runs(name, int(sys.argv[1]))))
        else:
            print(check_bug(name, int(sys.argv[1])), end="", flush=True)
