"""Runs sunder on the inputs in tests/cases/inputs/. Each of them once got a wrong verdict."""

import json
import shlex
import shutil
from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from commands import TESTS, python
from containers import node_image

INPUTS = TESTS / "cases" / "inputs"


@dataclass(frozen=True)
class Case:
    """A copy of the files of one case."""

    folder: Path

    def sunder(self, line: str, **variables: str) -> CompletedProcess[str]:
        """Runs a command of sunder among these files, in its own process."""
        if "--compose" in line and "--dry-run" not in line:
            variables.setdefault("BASE", node_image())
        return python("-m", "sunder", *shlex.split(line), at=self.folder, **variables)

    def judge(self, line: str, **variables: str) -> dict[str, Any]:
        """Runs a command that must end with a verdict. Returns what it prints with `--json`."""
        ended = self.sunder(f"{line} --json", **variables)
        assert ended.stdout, ended.stderr
        return json.loads(ended.stdout)


def copy_case(folder: Path, name: str = "common") -> Case:
    """Copies the files that all cases share into a folder, and then those of one case."""
    for each in ("common", name):
        shutil.copytree(INPUTS / each, folder, dirs_exist_ok=True)
    return Case(folder)


def select_obligations(result: dict[str, Any], status: str) -> dict[str, str]:
    """Returns the texts of a result's obligations that have this status, by name."""
    return {each["name"]: each["text"] for each in result["obligations"] if each["status"] == status}
