"""Names the files of a run folder. Commands that only look for a run import this module, which loads quickly."""

from pathlib import Path

HISTORY = "history.jsonl"
SCHEDULE = "schedule.json"
RESULTS = "results.json"
SETTINGS = "settings.json"
ENVIRONMENT = "environment.json"
REPORT = "report.html"
FAULTS = "faults.yaml"
"""The file with a copy of the user's fault schedule. The command that repeats the run reads this copy."""

COLLECTED = "collected"
NODES = "nodes"
CLIENT = "client"
"""The folder with copies of the user's client, its plugins, its compose file and its small files for the nodes.
Their names end with .txt, so that no program runs them by mistake."""

LATEST = "latest"

VERSION = 2
"""The version of the format of results.json and of `sunder check --json`. See docs/reference/results.md."""


def newest(folder: Path) -> Path | None:
    """Returns the newest run in a folder, or None if there is none."""
    runs = [file.parent for file in folder.glob(f"*/{SETTINGS}")]
    return max(runs, key=lambda run: (run.name == LATEST, run.name), default=None)
