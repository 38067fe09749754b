"""Describes the file system model of a run, and which real file systems can lose the data that its power losses dropped.

This is only a note in the details of the verdict. Only an experiment can show whether a failure depends on such a loss
(harness/reproduce/experiments.py).
"""

from sunder.checkers.verdict import Valid
from sunder.history.history import History, Malformed, Operation
from sunder.machine.disk.file_systems import BEYOND_EXT4, OLDER_NAMES, RENAMED_CONTENT
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of
from sunder.timeline.steps import seen_after


def list_harsh_losses(history: History) -> list[Operation]:
    """Returns the power losses that dropped data that ext4 would have kept."""
    return [op for op in timeline_of(history).causes if seen_after(op).get(BEYOND_EXT4)]


def describe_file_system(history: History, verdict: Valid) -> str:
    """Returns the note about the file system, or "" if no real node lost power."""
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
            parts.append("--set synced_start=true spares the files of the first start")
    return "; ".join(parts)


def _explain(name: str, kinds: str) -> list[str]:
    if name == "posix" and OLDER_NAMES in kinds:
        return [
            "unsynced names were lost, as POSIX allows",
            "--set file_system=linux loses only what ext4, XFS or btrfs can",
        ]
    texts = {
        RENAMED_CONTENT: "a renamed file lost its unsynced content, as it can on XFS and btrfs",
        OLDER_NAMES: "names were lost because their folder was not synced, as they can be on btrfs",
    }
    if found := [text for kind, text in texts.items() if kind in kinds]:
        return [*found, "--set file_system=ext4 loses less"]
    return ["even the mildest choice, --set file_system=ext4, can lose what these power losses lost"]
