"""Keeps the files that nodes and clients write out of the run's folder, until they are masked.

The world gets a temporary folder. Its logs are copied while they grow, so a killed run has them too, without secrets.
"""

import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from sunder.harness.common import masking, scratch
from sunder.harness.judging import run_files

PERIOD_SECONDS = 1.0


@contextmanager
def open_private_folder(folder: Path) -> Generator[Path]:
    """Yields the folder for a world. At the end, `folder` has masked copies of its files, as far as the disk has room."""
    with scratch.folder("private") as private:
        (private / run_files.KEPT).symlink_to(folder.resolve() / run_files.KEPT)  # it outlasts the run
        has_ended = threading.Event()
        thread = threading.Thread(target=_follow_logs, args=(private, folder, has_ended), daemon=True)
        thread.start()
        try:
            yield private
        finally:
            has_ended.set()
            thread.join()
            with suppress(OSError):  # the run itself reports a full disk
                copy_masked(private, folder, without=(run_files.KEPT,))


def copy_masked(source: Path, target: Path, without: tuple[str, ...] = ()) -> None:
    """Copies the files of a folder into another one, and masks them. Raises OSError."""
    for each in (each for each in source.iterdir() if each.name not in without):
        if each.is_dir():
            masking.copy_tree(each, target / each.name)
        else:
            masking.copy_file(each, target / each.name)


def _follow_logs(private: Path, folder: Path, has_ended: threading.Event) -> None:
    """Appends only whole lines, because the rest of a secret may still follow."""
    offsets: dict[Path, int] = {}
    while not has_ended.wait(PERIOD_SECONDS):
        for log in (*private.glob("*.log"), *private.glob(f"{run_files.NODES}/*.log")):
            with suppress(OSError), log.open("rb") as file:
                file.seek(offsets.get(log, 0))
                lines, end, _ = file.read().rpartition(b"\n")
                (copy := folder / log.relative_to(private)).parent.mkdir(exist_ok=True)
                with copy.open("ab") as target:
                    target.write(masking.mask(lines + end))
                offsets[log] = offsets.get(log, 0) + len(lines + end)
