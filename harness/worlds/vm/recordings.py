"""The recordings of emulated machines in run folders. Needed only if the seed alone does not repeat the run."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

SUFFIX = ".recording"
"""The end of each recording's file name. The name begins with the saved state from which the machine continued."""


def find_recordings(folder: Path) -> list[Path]:
    """Returns the recordings in a run folder."""
    return [*folder.glob(f"*{SUFFIX}")]


def keep_recording(recording: Path, kept: Path, known: Path) -> None:
    """Moves a new recording to `kept`, and adds its digest to the file `known`."""
    with known.open("a") as digests:
        digests.write(f"{_digest(recording)}\n")
    shutil.move(recording, kept)


def is_known(recording: Path, known: Path) -> bool:
    """Returns whether this user made the recording on this computer.

    QEMU must not read any other recording, because it trusts the content of the file.
    """
    return known.exists() and _digest(recording) in known.read_text().split()


def _digest(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()
