"""The machine of `.ci/machine`, on which these tests are an ordinary user."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from other_machine import SCRIPT, Shell


@pytest.fixture(scope="session")
def user() -> Iterator[Shell]:
    folder = Path(os.environ.get("CI_CACHE", "")) / "machine"
    if not (folder / "root").exists():
        pytest.skip("`.ci/night machines` installs the machine")
    with subprocess.Popen([SCRIPT, folder, "up"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as machine:
        assert machine.stdout and machine.stdout.readline() == b"ready\n"
        yield Shell(folder)


@pytest.fixture(scope="session")
def installed(user: Shell) -> Shell:
    return user.with_sunder("3.14", "-r pyproject.toml --extra etcd").after("export COLUMNS=300")
