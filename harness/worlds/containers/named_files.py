"""Finds the files that a compose file names, without asking Compose."""

import os
from pathlib import Path

from sunder.harness.common import masking, secret_files
from sunder.harness.common.paths import list_few_files


def list_named_files(file: Path) -> set[Path]:
    """Returns the files below its folder that it mounts, includes or reads variables from, and its Dockerfiles."""
    folder, found, waiting = file.absolute().parent, set[Path](), [file.absolute()]
    while waiting:
        current = waiting.pop()
        for key, value in (
            ("", ".env"),
            *secret_files.read_file(current.name, masking.read_settings(current)),
        ):
            path = Path(os.path.normpath(current.parent / value.partition(":")[0]))
            if key in ("build", "context"):
                path /= "Dockerfile"
            if path.is_relative_to(folder) and path != folder:
                new = {
                    *(
                        list_few_files(path)
                        if key in ("volumes", "source")
                        else filter(os.path.isfile, [path])
                    )
                }
                waiting += [each for each in new - found if each.suffix in (".yaml", ".yml")]
                found |= new
    return found
