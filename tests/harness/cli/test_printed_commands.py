"""Every command that sunder prints must run as printed, in a new shell, for every kind of system."""

import os
import re
import shlex
from pathlib import Path

import pytest
from commands import python
from containers import needs_compose

CLIENT = """
import sunder

class Client(sunder.Client):
    port = 6379

    def read(self, key):
        return None

    def write(self, key, value):
        pass
"""

COMPOSE = """
services:
  db:
    image: "redis:${DB_VERSION}"
    environment: {ADMIN: "${DB_PASSWORD}", SOURCE: "${DB_SOURCE}"}
"""

SHOW = """
import sys
from sunder.harness.cli.commands import run
from sunder.harness.cli.main import call
from sunder.harness.results import run_folder
from sunder.harness.results.next_steps import make_command

def show(settings, **_):
    print("SETTINGS", settings)
    print("RUN", run_folder.command_of(settings))
    print("REPLAY", make_command("replay", "runs/x", settings))
    return 0

run.execute = show
sys.exit(call(sys.argv[1:]))
"""
"""A `sunder run` that only shows its settings, and the commands that it would print."""


def shown(at: Path, words: list[str], **variables: str) -> dict[str, str]:
    done = python("-P", "-c", SHOW, *words, at=at, **variables)
    assert done.returncode == 0, done.stderr
    return dict(re.findall(r"^(SETTINGS|RUN|REPLAY) (.*)$", done.stdout, re.MULTILINE))


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        pytest.param("--client client.py --compose compose.yaml", marks=needs_compose),
        "--world ssh --hosts hosts.yaml --faults plan.yaml",
    ],
    ids=["compose", "ssh"],
)
def test_a_printed_command_gives_the_same_settings_in_a_new_shell(tmp_path: Path, words: str) -> None:
    (tmp_path / "client.py").write_text(CLIENT)
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "hosts.yaml").write_text("{user: test, hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3]}")
    (tmp_path / "plan.yaml").write_text("- {at: 1s, fault: kill, nodes: n1}")
    secrets = {"DB_PASSWORD": "hunter2", "DB_SOURCE": "redis://me:hunter2@other:6379"}
    first = shown(tmp_path, ["run", "--seed", "1", *words.split()], DB_VERSION="7.2", **secrets)
    assert "hunter2" not in str(first)
    printed = shlex.split(first["RUN"])
    variables = dict(word.split("=", 1) for word in printed[: printed.index("sunder")])
    assert variables == ({"DB_VERSION": "7.2"} if "compose" in words else {})
    again = shown(tmp_path, printed[printed.index("sunder") + 1 :], **secrets, **variables)
    assert again["SETTINGS"] == first["SETTINGS"]
    for flag in re.findall("--(?:client|containers|compose|hosts) \\S+", words):
        assert flag.replace("--client", "--plugin") in first["REPLAY"].replace("--client", "--plugin")
    assert "DB_VERSION" not in os.environ
