"""Remembers which log lines and errors the green runs of a campaign have, and compares its red runs with them."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.jobs import FinishedJob
from sunder.harness.campaign.memory import Memory
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder, unusual
from sunder.harness.results.recording import write_report
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

TEMPLATES_MAX = 50_000


class GreenRuns(Memory):
    """The number of green runs of each system, and their templates (harness/results/unusual.py)."""

    file = "green-runs.json"

    runs: dict[str, int] = msgspec.field(default_factory=dict[str, int])
    templates: dict[str, set[str]] = msgspec.field(default_factory=dict[str, set[str]])

    def add(self, done: FinishedJob) -> None:
        known = self.templates.setdefault(system := done.job.settings.system, set())
        if done.verdict is Valid.VALID and len(known) < TEMPLATES_MAX:
            known.update(done.templates)
            self.runs[system] = self.runs.get(system, 0) + 1

    def annotate(self, folder: Path, command: str) -> None:
        """Saves what only this red run has in its folder, and puts it into its report. `unusual.read` returns it.

        `command` repeats the run. The saved settings cannot give it, because their paths are not trusted.
        Does nothing if the system has no green run, or if the run is damaged or too long to load.
        """
        with suppress(UsageError, Malformed):
            run_folder.refuse_links(folder)
            saved, file = run_folder.read_run(folder), run_files.find_history(folder)
            runs = self.runs.get(system := saved.settings.system)
            is_red = saved.result is not None and saved.result.verdict is Valid.INVALID
            if not (runs and is_red and file.is_file()) or find_windowed_header(file):
                return
            history, logs = read_journal(file), run_folder.list_logs(folder)
            found = unusual.compare_with_green(history, logs, self.templates.get(system, ()), runs)
            run_folder.write_file(folder / run_files.UNUSUAL, msgspec.json.encode(found))
            write_report(saved, history, logs, command=command)
