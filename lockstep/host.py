"""Shows the files of this machine to a node, and finds the cache."""

import os
from collections.abc import Iterable
from pathlib import Path

from sunder.history.user_folders import find_user_folder
from sunder.lockstep.protocol import Mount

OWN = ("dev", "proc", "run", "sys", "tmp", "var", "lost+found")
"""The top folders that each node has for itself. It sees all others of this machine."""


def find_cache() -> Path:
    """Returns the folder for what lockstep keeps between runs. It may not exist yet."""
    return find_user_folder("XDG_CACHE_HOME") / "lockstep"


def mount_machine(folders: Iterable[Path] = (), layer: str = "") -> tuple[list[Mount], dict[str, str]]:
    """Returns the mounts and the links that show this machine, with a layer on top.

    `folders` are shown even if they are below a folder that each node has for itself.
    """
    mounts, links = [Mount("/", (layer,) if layer else ())], dict[str, str]()
    for top in sorted(Path("/").iterdir()):
        if top.is_symlink():
            links[str(top)] = str(top.readlink())
        elif top.name not in OWN and top.is_dir() and os.access(top, os.R_OK | os.X_OK):
            above = [f"{layer}{top}"] if layer and os.path.isdir(f"{layer}{top}") else []
            mounts.append(Mount(str(top), (*above, str(top))))
    hidden = {each.resolve() for each in folders if each.is_dir()}
    hidden = {each for each in hidden if len(each.parts) > 2 and each.parts[1] in ("run", "tmp", "var")}
    return mounts + [
        Mount(str(each), (str(each),)) for each in sorted(hidden) if hidden.isdisjoint(each.parents)
    ], links
