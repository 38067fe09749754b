"""The ways in which lockstep can break the syncs of any program on purpose. Each plants a real bug, without a build."""

from typing import NamedTuple

SABOTAGE = "sabotage"
"""The key of the setting, which the header of a history has too."""

EARLY_SYNCS, UNDONE_SYNCS = "early_syncs", "undone_syncs"
"""The entries in the evidence of a power loss that have these fields of `DiskAnswer`, for each node."""


class Sabotage(NamedTuple):
    subject: str
    detail: str
    """Both together name it in a sentence."""
    early_ns: int | None
    """How long before it is true a sync of a file returns. With None, the syncs of folders never become true instead."""

    def __str__(self) -> str:
        return f"{self.subject} {self.detail}"


SABOTAGES = {
    "sync-50ms-early": Sabotage("syncs that return", "50 ms early", 50_000_000),
    "sync-5ms-early": Sabotage("syncs that return", "5 ms early", 5_000_000),
    "sync-0.5ms-early": Sabotage("syncs that return", "0.5 ms early", 500_000),
    "no-folder-sync": Sabotage("syncs of folders", "that do nothing", None),
}
"""By name, the grossest first."""


def explain_sabotage(name: object) -> str:
    """Returns what the reader of a run with this setting must know, or ""."""
    if not name:
        return ""
    how = SABOTAGES.get(str(name), "a fault that this release does not know")
    return f"sunder has sabotaged this run with {how}, so a failure proves no bug of the database"
