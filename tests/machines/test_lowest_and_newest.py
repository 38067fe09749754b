"""The versions that pyproject.toml declares are true: the fast tests pass with the lowest and with the newest."""

import json
import tomllib

import pytest
from commands import ROOT
from other_machine import Shell
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

pytestmark = pytest.mark.nightly

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
PYTHONS = [each.split()[-1] for each in PROJECT["classifiers"] if " :: Python :: 3." in each]

FETCH = """
import pathlib, sys
from sunder.harness.worlds.nodes.dependencies import fetch
fetch(pathlib.Path(sys.argv[1]), sys.argv[2])
"""

WITHOUT_WHEELS = {"3.15": {"cassandra", "kafka"}}
"""The extras whose drivers have no build for a version of Python."""


# Some of the lowest versions have no build for the newest Python.
@pytest.mark.parametrize(
    "python, resolution", [(PYTHONS[0], "lowest-direct"), (PYTHONS[-1], "highest"), (PYTHONS[0], "highest")]
)
def test_the_fast_tests_pass(user: Shell, python: str, resolution: str) -> None:
    extras = " ".join(f"--extra {each}" for each in EXTRAS if each not in WITHOUT_WHEELS.get(python, ()))
    shell = user.with_sunder(python, f"--resolution {resolution} -r pyproject.toml {extras}")
    if resolution == "lowest-direct":
        installed = json.loads(shell("uv pip list --quiet --format json"))
        assert list_untrue_bounds({each["name"]: Version(each["version"]) for each in installed}) == []
        # `--base` may name an image with a Python that is newer than the lowest pip.
        shell(f"python -c '{FETCH}' \"$(mktemp -d)\" {PYTHONS[-1]}")
    print(shell("cd ~/sunder && pytest -q -n 1"))  # the other parts of the night use the other core


def list_untrue_bounds(installed: dict[str, Version]) -> list[str]:
    """Returns the requirements whose lowest version could not be installed."""
    declared = map(
        Requirement, [*PROJECT["dependencies"], *(line for each in EXTRAS.values() for line in each)]
    )
    return [
        str(requirement)
        for requirement in declared
        if [Version(each.version) for each in requirement.specifier if each.operator in (">=", "==")]
        != [installed[canonicalize_name(requirement.name)]]
    ]
