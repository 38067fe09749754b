"""A git repository with a tiny store, in which tests use the command line as a user would."""

import json
import shutil
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

import yaml
from commands import environment

from sunder.harness.common.own_code import copy_package

HERE = Path(__file__).parent

KILLS = {
    "workloads": "register",
    "defaults": {"faults": "[{at: 1.5s, fault: kill, nodes: n1, for: 0.3s}]", "keys": 30, "rate": 200},
    "seeds": 3,
}
POWER_LOSSES = {
    "workloads": "register",
    "defaults": {"faults": "[{at: 1.5s, fault: power-loss, nodes: n1, for: 0.3s}]", "keys": 30},
    "seeds": 3,
}
CALM = {"workloads": "register", "nemeses": "none", "seeds": 20}
"""Campaigns for the key `nightly` or `pull_request`."""


class Ended(NamedTuple):
    code: int
    said: str
    """The standard error and output, with single spaces."""


@cache
def copy_sunder(folder: Path) -> Path:
    """Makes a copy outside git. In a checkout, each campaign would copy and compile the code anew."""
    copy_package(folder)
    return folder


class Project:
    def __init__(self, folder: Path, store: str | Path, defects: str, campaign: dict[str, Any]) -> None:
        """`store` is `tiny` for the simulator, `tiny_c` for real processes, or the folder of another project."""
        self.folder = Path(shutil.copytree(HERE / store, folder / "project"))
        self.variables = {"XDG_STATE_HOME": str(folder / "state"), "TINY_SEEDS": str(folder / "seeds")}
        self.variables["PYTHONPATH"] = str(copy_sunder(folder.parent / "installed"))
        (folder / "seeds").touch()
        self.name = "tiny"
        """The folder of the last campaign."""
        (self.folder / ".gitignore").write_text("runs\nbin\nbuilt.py\nserver\n!server/\n__pycache__\n")
        self.git("init", "--quiet", "--initial-branch", "main")
        self.configure(nightly=campaign, pull_request=campaign)
        self.commit("Begin", defects)

    def git(self, *words: str) -> str:
        command = ["git", "-c", "user.name=Bea", "-c", "user.email=bea@example.org", *words]
        return subprocess.check_output(command, cwd=self.folder, text=True).strip()

    def configure(self, **keys: object) -> None:
        """Sets keys of sunder.yaml. None removes one."""
        content = yaml.safe_load((file := self.folder / "sunder.yaml").read_text()) | keys
        file.write_text(yaml.safe_dump({key: each for key, each in content.items() if each is not None}))

    def commit(self, subject: str, defects: str | None = None) -> str:
        """Commits a build with these defects, or else a change that does nothing. Returns the short hash."""
        if defects is not None:
            (self.folder / "defects").write_text(defects)
        (self.folder / f"{subject}.txt").touch()
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", subject)
        return self.git("rev-parse", "--short", "HEAD")

    def move_to_runner(self, folder: Path) -> None:
        """Goes on in a fresh clone, as a CI service does. It has no runs, no build, and no state of sunder."""
        self.git("clone", "--quiet", ".", str(clone := folder / "project"))
        self.folder, self.variables["XDG_STATE_HOME"] = clone, str(folder / "state")

    def start(self, *words: str) -> subprocess.Popen[str]:
        """Starts a command in a process group of its own."""
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "sunder", *words],
            cwd=self.folder,
            env=environment(**self.variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def sunder(self, *words: str, code: int | None = None) -> Ended:
        """Runs a command. It must end with the exit `code`, if there is one."""
        return finish(self.start(*words), code)

    def campaign(self, *words: str, code: int | None = None) -> Ended:
        self.name = "tiny-pull-request" if "--since" in words else "tiny"
        return self.sunder(
            "campaign", *(() if "--cluster" in words else ("--workers", "1")), *words, code=code
        )

    @contextmanager
    def killing(self, command: subprocess.Popen[str], run: int | None) -> Generator[None]:
        """Lets `tiny` kill a command that has just started, when the run with this number begins."""
        file = Path(self.variables["TINY_SEEDS"]).with_name(f"kill-at-{run and len(self.list_seeds()) + run}")
        file.write_text(str(command.pid))
        yield
        file.unlink()

    def list_seeds(self, threads: int | None = None) -> list[int]:
        """Returns the seed of each run of `tiny` so far, or of each with this option."""
        lines = map(str.split, Path(self.variables["TINY_SEEDS"]).read_text().split("\n")[:-1])
        return [int(seed) for seed, own in lines if threads in (None, int(own))]

    @property
    def results(self) -> Path:
        return self.folder / "runs" / self.name

    @property
    def summary(self) -> dict[str, Any]:
        return json.loads((self.results / "summary.json").read_text())

    @property
    def entries(self) -> list[dict[str, Any]]:
        return self.summary["bugs"]

    def has_failure(self) -> bool:
        """Whether a running campaign has reported one."""
        return (self.results / "junit.xml").exists() and self.junit_failures > 0

    @property
    def junit_failures(self) -> int:
        return int(ElementTree.parse(self.results / "junit.xml").getroot()[0].attrib["failures"])


def finish(process: subprocess.Popen[str], code: int | None = None) -> Ended:
    said = process.communicate()[0]
    assert code in (None, process.returncode), said
    assert "Traceback" not in said, said
    return Ended(process.returncode, " ".join(said.split()))
