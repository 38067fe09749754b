"""Runs commands as the user of the machine that `.ci/machine` has started."""

import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

from commands import ROOT

SCRIPT = ROOT / ".ci/machine"


@dataclass(frozen=True)
class Shell:
    folder: Path
    """The folder of the machine."""
    setup: tuple[str, ...] = ()
    """The commands that run before each other one."""

    def __call__(self, command: str, code: int = 0) -> str:
        """Runs a shell command that must end with this exit code, and returns all that it has printed."""
        script = "\n".join(["set -e", *self.setup, command])
        words = [SCRIPT, self.folder, "run", "bash", "-c", script]
        done = subprocess.run(
            words, input="", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    def after(self, command: str) -> Shell:
        """Returns a shell in which a command such as `cd` or `export` has run."""
        return replace(self, setup=(*self.setup, command))

    def with_sunder(self, python: str, arguments: str = "") -> Shell:
        """Returns a shell with a new environment, made by uv. `arguments` are for `uv pip install`."""
        place = self("mktemp -d").strip()
        self(f"uv venv -q --python /opt/python{python}/bin/python {place}")
        shell = self.after(f". {place}/bin/activate")
        shell(f"cd ~/sunder && uv pip install --only-binary :all: -e . {arguments}")
        return shell
