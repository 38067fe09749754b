"""Unpacks the samples of what earlier releases have stored. tests/stored/ has a folder for each release."""

import tarfile
from pathlib import Path

STORED = Path(__file__).parents[1] / "stored"


def unpack(sample: str, folder: Path) -> None:
    """Unpacks an archive, such as `204e5984b/tiny.tar.xz`."""
    with tarfile.open(STORED / sample) as archive:
        archive.extractall(folder, filter="data")
