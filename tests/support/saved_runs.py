"""Reads run folders for tests that change their content."""

from pathlib import Path

from sunder.harness.reproduce import inputs
from sunder.nemeses.schedule import encode_schedule


def schedule_text(folder: Path) -> str:
    """Returns what `sunder replay --dry-run` prints."""
    return encode_schedule(inputs.read(folder).schedule).decode()
