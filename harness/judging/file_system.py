"""Says which model of a file system a run had, and which real one can lose what its power losses have lost."""

import re

from msgspec.structs import replace

from sunder.checkers.health.episodes import timeline_of
from sunder.checkers.health.steps import seen_after
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import LOST, Anomaly, Valid, Verdict
from sunder.history.history import History, Malformed, Operation
from sunder.machine.disk.file_systems import BEYOND_EXT4, OLDER_NAMES, RENAMED_CONTENT
from sunder.nemeses.harm import Harm

HARSH = "may need a harsher file system than ext4"


def list_harsh_losses(history: History) -> list[Operation]:
    """Returns the power losses that have lost more than ext4 can."""
    return [op for op in timeline_of(history).faults if seen_after(op).get(BEYOND_EXT4)]


def mark_harsh_losses(history: History, verdict: Verdict) -> Verdict:
    """Says in the title of lost data, a crash or an outage if such a loss was in its rounds. All headlines have the title."""
    try:
        losses = list_harsh_losses(history) if verdict.anomalies and history.phases else []
    except Malformed:  # another verdict reports that
        return verdict

    finds = find_checker(verdict.checker).finds
    losses = [] if finds == "delivery" else losses

    def mark(anomaly: Anomaly) -> Anomaly:
        first, last = min(anomaly.proof, default=0), max(anomaly.proof, default=0)
        # A probe may see the harm only after the round of the last fault.
        first = min(
            first, max((op.index for op in timeline_of(history).faults if op.index < last), default=0)
        )
        begin = max((op.index for op in timeline_of(history).settles if op.index < first), default=0)
        is_damage = (
            anomaly.kind in LOST or anomaly.newer_value == "gone" or finds in ("crash", "alarm", "outage")
        )
        if HARSH in anomaly.message or not is_damage or not any(begin < op.index < last for op in losses):
            return anomaly
        titled, found = re.subn(r"^([A-Z][\w -]{,40}): ", rf"\1 ({HARSH}): ", anomaly.message)
        return replace(anomaly, message=titled if found else f"({HARSH}) {anomaly.message}")

    if not losses:
        return verdict
    marked = tuple(map(mark, verdict.anomalies))
    return replace(
        verdict,
        anomalies=marked,
        reason=verdict.reason.replace(verdict.anomalies[0].message, marked[0].message),
    )


def describe_file_system(history: History, verdict: Valid) -> str:
    """Returns "" if no real node has lost power."""
    config = history.header.config
    if history.header.simulated or not (name := config.get("file_system")):
        return ""
    try:
        losses = [each.cause for each in timeline_of(history).select(Harm.UNSYNCED_LOST)]
    except Malformed:  # the verdict reports that
        return ""
    if not losses:
        return ""
    is_synced = config.get("synced_start") is not False
    parts = [f"file system {name}, {'synced' if is_synced else 'not synced'} after the cluster formed"]
    if verdict is Valid.INVALID:
        parts += _explain(name, ", ".join(str(seen_after(op).get(BEYOND_EXT4, "")) for op in losses))
        if not is_synced:
            parts.append("--synced-start spares the files of the first start")
    return "; ".join(parts)


def _explain(name: str, kinds: str) -> list[str]:
    if name == "posix" and OLDER_NAMES in kinds:
        return [
            "unsynced names were lost, as POSIX allows",
            "--file-system linux loses only what ext4, XFS or btrfs can",
        ]
    texts = {
        RENAMED_CONTENT: "a renamed file lost its unsynced content, as it can on XFS and btrfs",
        OLDER_NAMES: "names were lost because their folder was not synced, as they can be on btrfs",
    }
    if found := [text for kind, text in texts.items() if kind in kinds]:
        return [*found, "--file-system ext4 is kinder"]
    return ["even the kindest choice, --file-system ext4, can lose what these power losses lost"]
