"""Says how to add Python packages to this installation of sunder.

No command names sunder itself: it is on no index, and the current folder is usually the user's own project.
"""

import re
import sys

from sunder.harness.common.shell_commands import sh

DISTRIBUTION = "sunder-db"


def list_requirements(extra: str = "") -> list[str]:
    """Returns the requirements of one of sunder's extras, or else those that sunder needs on every platform."""
    from importlib import metadata

    # Build backends differ in the quotes of markers.
    declared = (
        re.split(r"\s*;\s*", line.replace("'", '"')) for line in metadata.requires(DISTRIBUTION) or ()
    )
    return [line for line, *marker in declared if marker == ([f'extra == "{extra}"'] if extra else [])]


def make_install_command(*packages: str, extra: str = "") -> str:
    """Returns the command that installs these packages, and those of an extra, for the Python that runs sunder.

    The `pip` on the PATH may belong to another Python, as after `uv tool install`. sunder's own always has one.
    """
    wanted = [*packages, *(list_requirements(extra) if extra else ())]
    return sh(t"{sys.executable} -m pip install {wanted}")
