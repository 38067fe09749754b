"""Lets nodes run the programs that the user's shell would.

Nodes do not get the user's PATH, because each of its folders would then change the run. Their PATH begins with the
folder PROGRAMS instead, which leads to each program that the rest of it would not find.
"""

import os
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from string.templatelib import Template

from sunder.harness.common import limits
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.nodes.programs import PATH, PROGRAMS

PYTHONS = ("python", "python3")
ANSWER_S = 60


def find_programs() -> dict[str, Path]:
    """Returns the file of each name that means another program in the user's PATH than in the usual one."""
    usual, found = _list_names(PATH.split(os.pathsep)), dict[str, Path]()
    for name, folders in sorted(_list_names(os.get_exec_path()).items()):
        if folders != (others := usual.get(name, [])):
            file = shutil.which(name, path=os.pathsep.join(folders))
            if file and file != shutil.which(name, path=os.pathsep.join(others)):
                found[name] = _skip_shim(Path(file)) if name in PYTHONS else Path(file)
    return found


def list_folders(programs: Iterable[Path]) -> set[Path]:
    """Returns the folders that these programs may need, such as `x/bin` and `x` for `x/bin/postgres`."""
    return {folder for each in programs for file in (each, each.resolve()) for folder in file.parents[:2]}


def plan_folder(programs: Mapping[str, Path]) -> tuple[dict[str, str], dict[str, bytes]]:
    """Returns the links and the files in PROGRAMS.

    A script or the Python of a virtual environment would look for its files beside a link. So a script starts it.
    """
    links, scripts = dict[str, str](), dict[str, Template]()
    # A script that wraps a program of its own name looks for that in PATH, and must not find itself again.
    real_path = t"PATH=${{PATH//'{PROGRAMS:raw}'/{os.pathsep.join(os.get_exec_path())}}}"
    for name, file in programs.items():
        place, start = f"{PROGRAMS}/{name}", t'exec {file} "$@"'
        if _is_script(file):
            sourced = t'[ "${{BASH_SOURCE-}}" = "$0" ] || {{ . {file}; return; }}'
            scripts[place] = t"#!/bin/bash\n{sourced}\n{real_path} {start}\n"
        elif (file.parent.parent / "pyvenv.cfg").exists():
            scripts[place] = t"#!/bin/sh\n{start}\n"
        else:
            links[place] = str(file)
    return links, {place: sh(script).encode() for place, script in scripts.items()}


def _list_names(path: Iterable[str]) -> dict[str, list[str]]:
    """Returns the folders that have each name, in their order."""
    found: dict[str, list[str]] = {}
    for folder in dict.fromkeys(map(os.path.realpath, path)):
        with suppress(OSError):
            for name in filter(str.isprintable, os.listdir(folder)):
                found.setdefault(name, []).append(folder)
    return found


def _is_script(file: Path) -> bool:
    with suppress(OSError), file.open("rb") as opened:
        return opened.read(2) == b"#!"
    return False


def _skip_shim(python: Path) -> Path:
    """A tool such as pyenv chooses the version by the user's folder and variables, which nodes lack."""
    if not _is_script(python):
        return python
    asked = limits.output(ANSWER_S, [str(python), "-c", "import sys; print(sys.executable)"])
    return Path(asked.stdout.strip() or python)
