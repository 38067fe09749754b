"""Runs a program from `agents/` on this machine, and sends it requests."""

import json
import os
import select
import subprocess
from pathlib import Path
from typing import Any

from sunder.harness.worlds.nodes.agent import pack_agents

WAIT_S = 60.0


class Requested:
    def __init__(self, folder: Path, command: list[str]) -> None:
        """`folder` is the folder for requests. The program ends with this process."""
        folder.mkdir(exist_ok=True)
        self._folder = folder
        self._pipes: list[int] = []
        for name in ("requests", "replies"):
            os.mkfifo(folder / name)
            self._pipes.append(os.open(folder / name, os.O_RDWR))
        (home := folder / "home").mkdir()
        subprocess.run(["tar", "-xz", "-C", home], input=pack_agents(), check=True)
        self.process = subprocess.Popen(command, cwd=home, stderr=subprocess.PIPE, text=True)
        self._asked = 0

    def ask(self, **request: object) -> dict[str, Any]:
        """Returns the answer, or an empty dict if the program has ended."""
        self._asked += 1
        requests, replies = self._pipes
        os.write(requests, f"{self._asked} {json.dumps(request)}\n".encode())
        while not select.select([replies], [], [], 0.1)[0]:
            if self.process.poll() is not None:
                return {}
        assert os.read(replies, 100) == f"{self._asked}\n".encode()
        answer: dict[str, Any] = json.loads((self._folder / "answer").read_text())
        assert "problem" not in answer, answer
        return answer

    def close(self) -> str:
        """Ends the program, and returns its error output. May be called twice."""
        if not self._pipes:
            return ""
        self.process.terminate()
        _, errors = self.process.communicate(timeout=WAIT_S)
        for pipe in self._pipes:
            os.close(pipe)
        self._pipes.clear()
        return errors
