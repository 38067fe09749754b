"""Names the files of a run folder. Commands that only look for a run import this module, which loads quickly."""

from pathlib import Path

HISTORY = "history.jsonl.gz"
SCHEDULE = "schedule.json"
"""Only a replay has this file. The schedule of any other run is part of its history."""

RESULTS = "results.json"
SETTINGS = "settings.json"
ENVIRONMENT = "environment.json"
REPORT = "report.html"
FAULTS = "faults.yaml"
"""The file with a copy of the user's fault schedule. The command that repeats the run reads this copy."""

CAPTURE = "capture.msgpack.gz"
"""The messages and disk events of a failed run in simulated time (history/capture.py)."""
CHANGES = "changes.msgpack.gz"
"""The changes to the records on the built-in store's real nodes during a failed run."""
UNUSUAL = "unusual.json"
"""The log lines and errors of this run that no valid run of the campaign has."""
NEEDS = "needs.json"
"""The conditions that the failure needs, as shrinking and the experiments of `sunder explain` have found them."""
STACKS = "stacks.json"
"""The stacks that a replay has taken at the decisive events."""
WHY = "why.txt"
"""The explanation of a failed run, as `sunder explain` prints it."""
LOG = "nodes.log"
"""The merged logs of a failed run in lockstep, with the same times as in the report."""
DEBUG = "debug"
"""The folder for the files and core dumps of `sunder debug`."""

KEPT = "kept"
"""While this file exists, the containers of a run with --fail-fast are not removed."""

COLLECTED = "collected"
NODES = "nodes"
CLIENT = "client"
"""The folder with copies of the user's files: in a capsule that was packed with them, and in the runs of earlier releases.
Their names end with .txt, so that no program runs them by mistake."""

FILLED = {NODES: ".log", CLIENT: ".txt", COLLECTED: ""}
"""The folders that only the run itself writes into, each with the ending of its files."""

NAMES = frozenset(
    {HISTORY, SCHEDULE, RESULTS, SETTINGS, ENVIRONMENT, REPORT, FAULTS, CAPTURE, CHANGES, UNUSUAL, NEEDS}
    | {STACKS, WHY, LOG, KEPT, COLLECTED, NODES, CLIENT}
    | {"attempts", "attempts.jsonl", "bug.sunder", "clients.log", "metrics.jsonl", "test_bug.py"}
    | {"lockstep-trace.gz", "conditions.json"}
)
"""What sunder usually writes into a run folder. It takes other files for the user's, and then never deletes that run."""

LATEST = "latest"


def find_history(folder: Path) -> Path:
    """Returns the path of a run's history. The user may have unpacked it."""
    packed = folder / HISTORY
    return plain if not packed.exists() and (plain := packed.with_suffix("")).exists() else packed


def newest(folder: Path) -> Path | None:
    """Returns the newest run in a folder, or None if there is none."""
    runs = [file.parent for file in folder.glob(f"*/{SETTINGS}")]
    return max(runs, key=lambda run: (run.name == LATEST, run.name), default=None)
