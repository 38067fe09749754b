"""Downloads the Python packages that the store needs, because nodes may have no access to a package index."""

import hashlib
import json
import re
import shutil
import sys
from collections.abc import Collection, Sequence
from pathlib import Path

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.packages import list_requirements

REQUIRED = ("httptools", "msgspec", "numpy", "uvloop", "xxhash")
"""The packages that the store imports."""

RECORDING = (
    "click",
    "docker",
    "google-re2",
    "httptools",
    "msgspec",
    "numpy",
    "paramiko",
    "prometheus-client",
    "pycxxfilt",
    "pyyaml",
    "uvloop",
    "xxhash",
)
"""The packages that sunder needs to record a run. Its other dependencies are for judging and reporting."""

PIP = """
import platform, runpy, sys
version = sys.argv.pop(1)
platform.python_version, platform.python_version_tuple = lambda: version, lambda: tuple(version.split("."))
runpy.run_module("pip", run_name="__main__", alter_sys=True)
"""
"""Runs pip for another version of Python. pip's option `--python-version` alone would leave out packages that only this
version needs, such as those marked with `python_version < "3.12"`.
"""


def requirements(packages: Collection[str] = REQUIRED, extra: str = "") -> list[str]:
    """Returns pip requirements for some of sunder's dependencies: `packages`, and all packages of the optional `extra`.

    The requirements contain the versions that sunder declares.
    """
    chosen = [line for line in list_requirements() if re.split(r"[^\w.-]", line)[0] in packages]
    assert len(chosen) == len(packages), (chosen, packages)
    return sorted([*chosen, *(list_requirements(extra) if extra else ())])


def packages_digest(python: str, machine: str) -> str:
    """Returns a hash that changes when `fetch` would download different packages."""
    return hashlib.sha256(json.dumps([python, machine, requirements()]).encode()).hexdigest()[:12]


def fetch(site: Path, python: str, machine: str | None = None, wanted: Sequence[str] = ()) -> None:
    """Installs Python packages for Python `X.Y` into the folder `site`. Raises NodeProblem if pip fails.

    `wanted` are requirements, as pip reads them. By default, installs the packages that the store needs.
    `machine` is the node's architecture, if it differs from this machine's. pip uses its normal settings.
    """
    wanted = wanted or requirements()
    command = [sys.executable, "-P", "-c", PIP, python, "install", "--quiet", "--no-compile"]
    command += [
        f"--target={site}",
        "--only-binary=:all:",
        f"--python-version={python}",
        "--implementation=cp",
    ]
    for glibc in ("2014", "_2_17", "_2_28") if machine else ():
        command += ["--platform", f"manylinux{glibc}_{machine}"]
    done = limits.output(limits.DOWNLOAD_S, [*command, *wanted])
    if done.returncode:
        errors = done.stderr.strip().splitlines()
        raise NodeProblem(
            f"pip could not download {', '.join(wanted)} for Python {python}: check pip's settings (pip config list). "
            f"pip's error: {errors[-1].strip() if errors else 'none'}."
        )
    shutil.rmtree(site / "bin", ignore_errors=True)  # these programs contain the path of this Python
