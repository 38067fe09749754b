"""Packs a run folder into one file, called a capsule.

A capsule is a zip archive with the files of the run. It contains nothing about the machine that packed it, so equal
runs give equal files. It has the user's own files only on request, because no pattern finds every secret in them.
"""

import shutil
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from sunder.harness.common.errors import UsageError
from sunder.harness.core.monitoring import samples
from sunder.harness.judging import run_files

NEEDED = (run_files.HISTORY, run_files.RESULTS, run_files.SETTINGS)
PARTS = (
    *NEEDED,
    run_files.HISTORY.removesuffix(".gz"),
    run_files.SCHEDULE,
    run_files.ENVIRONMENT,
    run_files.REPORT,
    run_files.FAULTS,
    run_files.CAPTURE,
    run_files.CHANGES,
    run_files.UNUSUAL,
    run_files.NEEDS,
    run_files.STACKS,
    run_files.WHY,
    samples.FILE,
)
_EARLIEST_ZIP_TIME = (1980, 1, 1, 0, 0, 0)


def pack(folder: Path, file: Path, user_files: Mapping[str, Path] = {}) -> int:
    """Packs a run folder and these files into a capsule, and returns the number of files in it.

    Raises UsageError if the run did not finish, or if the capsule already exists.
    """
    from sunder.harness.results import run_folder

    run_folder.refuse_links(folder)
    saved = run_folder.read_run(folder)
    needed = (run_files.find_history(folder).name, *NEEDED[1:])
    missing = [name for name in needed if not (folder / name).is_file()]
    if missing or saved.result is None:
        raise UsageError(
            f"{folder} has no {', '.join(missing) or run_files.RESULTS}, as the run did not finish: run it again with"
            f" `{run_folder.repeating(saved)}`"
        )
    if file.exists():
        raise UsageError(f"{file} exists: choose another file, or remove it")
    paths = [folder / name for name in PARTS if (folder / name).is_file()]
    paths += sorted((folder / run_files.NODES).glob("*.log"))
    parts = {str(each.relative_to(folder)): each for each in paths}
    parts |= {f"{run_files.CLIENT}/{name}.txt": path for name, path in user_files.items()}
    temporary = file.with_name(file.name + ".part")
    try:
        with zipfile.ZipFile(temporary, "x") as archive:
            for name, part in parts.items():
                entry = zipfile.ZipInfo(name, _EARLIEST_ZIP_TIME)
                entry.external_attr = 0o644 << 16
                entry.compress_type, entry.file_size = zipfile.ZIP_DEFLATED, part.stat().st_size
                with part.open("rb") as content, archive.open(entry, "w") as inside:
                    shutil.copyfileobj(content, inside)
        temporary.rename(file)
    except OSError as problem:
        raise UsageError(f"cannot write {file}: {problem.strerror}: choose another --output") from None
    finally:
        with suppress(OSError):
            temporary.unlink()
    return len(parts)
