"""The ways in which lockstep can deliberately break the syncs of any program. Each plants a real bug without a rebuild."""

from typing import NamedTuple

SABOTAGE = "sabotage"
"""The key of this setting, also in the header of a history."""

EARLY_SYNCS, UNDONE_SYNCS = "early_syncs", "undone_syncs"
"""The keys under which the evidence of a power loss stores the `DiskAnswer` fields of the same names, for each node."""


class Sabotage(NamedTuple):
    subject: str
    detail: str
    """`subject` and `detail` together describe the sabotage in a sentence."""
    early_ns: int | None
    """The delay between the return of a file sync and its effect. With None, file syncs work, but folder syncs have no effect."""

    def __str__(self) -> str:
        return f"{self.subject} {self.detail}"


SABOTAGES = {
    "sync-50ms-early": Sabotage("syncs that return", "50 ms early", 50_000_000),
    "sync-5ms-early": Sabotage("syncs that return", "5 ms early", 5_000_000),
    "sync-0.5ms-early": Sabotage("syncs that return", "0.5 ms early", 500_000),
    "no-folder-sync": Sabotage("syncs of folders", "that do nothing", None),
}
"""The sabotages by name, the most severe first."""


def explain_sabotage(name: object) -> str:
    """Returns a warning for the reader of a sabotaged run, or "" if `name` is empty."""
    if not name:
        return ""
    how = SABOTAGES.get(str(name), "a fault that this release does not know")
    return f"sunder has sabotaged this run with {how}, so a failure proves no bug of the database"
