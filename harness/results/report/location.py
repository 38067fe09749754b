"""Tells the script of a page where the page was written, so that its commands work in a copy of its folder (copy.js)."""

from contextlib import suppress
from pathlib import Path

from sunder.harness.common.paths import shorten_path
from sunder.harness.common.shell_commands import sh


def locate_page(folder: Path | None) -> dict[str, str]:
    """Returns the attributes for the element `main` of a page in this folder."""
    with suppress(OSError):  # the working directory may be gone
        if folder is not None:
            return {"data_folder": sh(t"{shorten_path(folder)}"), "data_project": Path.cwd().name}
    return {}
