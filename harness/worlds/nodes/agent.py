"""Starts programs from the folder `agents` on a node, and sends them requests."""

import json
import secrets
from functools import cache
from pathlib import Path
from string.templatelib import Template
from typing import Any

from sunder import machine
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes import agents
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import FOLDER, HOME
from sunder.harness.worlds.nodes.provider import pack
from sunder.harness.worlds.nodes.remote import print_file, unpack

PYTHON = ("python3", "-S", "-E")
"""The agents must ignore the database's PYTHONPATH, because the built-in store has its own package `sunder` there."""

ANSWER_S = 15
"""The maximum time for an answer, in seconds. It includes the time that the program needs to start before its first
answer.
"""


class Agent:
    """A program on one node. It answers requests through named pipes (agents/requests.py)."""

    def __init__(self, node: RunningNode, module: str, *, outlives_shell: bool = False) -> None:
        """`outlives_shell` says whether the program continues after the shell that started it has exited."""
        self.node = node
        self.module = module
        self.folder = f"{FOLDER}/{module}"
        self.output = f"{self.folder}/output"
        """The file with the program's output.

        Its name must not look like a log file's, or its errors would be blamed on the database.
        """
        self._mark = t"{self.folder}/pid" if outlives_shell else t"{self.folder}/shell.$$"

    async def install(self) -> None:
        """Copies all agents to the node, unless its present shell has done so."""
        remote = self.node.remote
        if (await remote.run(t'[ -n "$has_agents" ] && [ -d {HOME}/agents ]')).status:
            await unpack(remote, pack_agents(), HOME)
            await remote.run("has_agents=1")

    async def start(self, *arguments: str) -> None:
        """Starts the program. It gets the PID of the node's shell, the agent's folder, and these arguments."""
        await self.end()
        await self.install()
        # Use a subshell, because bash would otherwise print a message when the program is killed.
        await self.node.remote.check_output(
            t"rm -rf {self.folder} && mkdir -p {self.folder} && : >{self._mark} && "
            t"mkfifo -m 600 {self.folder}/requests {self.folder}/replies && "
            t"( cd {HOME}; setsid {PYTHON} -m agents.{self.module} $$ {self.folder} {arguments} "
            t"</dev/null >{self.output} 2>&1 & echo $! >{self.folder}/pid )"
        )

    async def end(self) -> None:
        """Ends the program if it is running, and waits until it has undone its changes."""
        await self.node.remote.run(
            t"pid=$(cat {self.folder}/pid 2>/dev/null) && kill $pid 2>/dev/null && "
            t"while [ -e /proc/$pid/exe ]; do sleep 0.01; done"
        )

    async def ensure_running(self) -> bool:
        """Starts the program, unless the current shell has already started it. Returns whether it was started."""
        if not (await self.node.remote.run(self._exists())).status:
            return False
        await self.start()
        return True

    def _exists(self) -> Template:
        """Returns a shell command that succeeds if the program is running. A program that does not outlive its shell
        counts only if the current shell has started it.

        The command runs often, so it starts no process.
        """
        return t"[ -e {self._mark} ] && {{ read -r pid <{self.folder}/pid && kill -0 $pid; }} 2>/dev/null"

    async def ask(self, **request: object) -> dict[str, Any]:
        """Sends a request and returns the answer. Raises NodeProblem if this fails."""
        token = secrets.token_hex(8)
        line = f"{token} {json.dumps(request)}"
        printed = await self.node.remote.check_output(
            t"{self._exists()} && {{ printf '%s\\n' {line} >&8; "
            t'while read -r -t {ANSWER_S} -u 9 token; do [ "$token" = {token} ] && break; done; }} '
            t"8<>{self.folder}/requests 9<>{self.folder}/replies; "
            t'[ "$token" = {token} ] && {print_file(f"{self.folder}/answer")} || '
            t'echo "it does not answer. Its log ends: $(tail -n 1 {self.output})"'
        )
        return self.read(printed)

    def read(self, printed: str) -> dict[str, Any]:
        """Reads an answer. Raises NodeProblem if the answer reports a problem."""
        try:
            answer: dict[str, Any] = json.loads(printed)
        except ValueError:
            answer = {"problem": printed}
        if "problem" in answer:
            raise NodeProblem(f"The program `{self.module}` on {self.node.name} failed: {answer['problem']}")
        return answer


@cache
def pack_agents() -> bytes:
    """Returns a compressed tar archive of all agents, and of the models that they import."""
    return pack({"agents": Path(agents.__file__).parent, "sunder/machine": Path(machine.__file__).parent})
