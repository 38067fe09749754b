"""Prints the signs of a red run of etcd: python etcd_signs.py RUN.

It runs with the revision of sunder that has made the run, because another may not be able to read it.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from sunder.checkers.verdict import Anomaly
from sunder.harness.results.run_folder import read_run
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.timeline.maintenance import group_attempts


def list_signs(folder: Path) -> Iterator[str]:
    """Yields the signs of a red run: its faults, its changed options, and what its checkers have found."""
    saved = read_run(folder)
    assert saved.result is not None, folder
    history = read_journal((folder / "history.jsonl.gz").read_bytes())
    yield from saved.settings.nemesis
    audits = "audit" in group_attempts(history)
    yield from (name for name, value in saved.settings.options if value and (audits or name != "audit_lag"))
    yield from ["one-node"] * (saved.settings.nodes == 1)
    if any(b"unexpected non-snap file" in log.read_bytes() for log in folder.glob("nodes/*.log")):
        yield "stray-file"  # a crash has left it behind, which points to another cause
    for verdict in saved.result.checks:
        for anomaly in verdict.anomalies:
            yield from (verdict.checker, f"{verdict.checker}/{anomaly.kind}")
            if anomaly.kind == "other-position":
                own, others = map(int, re.findall(r"at position (\d+)", anomaly.message)[:2])
                if own > others:
                    yield "member-ahead"
                elif re.search(r"but n\d+, ", anomaly.message):  # if no two agree, all others may be ahead
                    yield "member-behind"
            if (
                verdict.checker == "watch"
                and "compact" in group_attempts(history)
                and _misses_compacted_delete(history, anomaly)
            ):
                yield "delete-missing"
            if verdict.checker == "watch" and _is_in_future(history, anomaly):
                yield "in-future"


def _misses_compacted_delete(history: History, anomaly: Anomaly) -> bool:
    """Whether a watch began right after a compaction, and lacks the delete that came next."""
    operations = history.at(anomaly.witness)
    deleted = {op.meta.get("revision") for op in operations if op.f == "delete"}
    deleted |= {at for op in operations if op.f == "watch" for at, _, value in op.value if value is None}
    starts = {op.meta.get("compacted") or op.invoke.value for op in operations if op.f == "watch"}
    return anomaly.kind in ("lost", "late") and any(start + 1 in deleted for start in starts)


def _is_in_future(history: History, anomaly: Anomaly) -> bool:
    """Whether a watch began after a position that no write had reached when it delivered a change."""
    reached = [(op.index, op.meta.get("revision", 0)) for op in history.client]
    watches = (op for op in history.at(anomaly.witness) if op.f == "watch" and op.value)
    return any(op.invoke.value > max(at for index, at in reached if index < op.end) for op in watches)


if __name__ == "__main__":
    print(*list_signs(Path(sys.argv[1])))
