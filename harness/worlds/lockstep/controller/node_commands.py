"""Runs commands on a node in lockstep."""

import asyncio
import signal

from msgspec.structs import replace

from sunder.harness.common import limits
from sunder.harness.common.shell_commands import Script, sh
from sunder.harness.core.spec.running_world import Reply
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.remote import TIMEOUT_S, Remote, RemoteBroken
from sunder.lockstep import Command


async def run(node: str, command: Command, limit_s: float) -> Reply:
    """Raises RemoteBroken if the command does not end in time."""
    job, _ = supervisor.start(node, command)
    try:
        status, output = await limits.in_thread(limit_s, supervisor.wait, job)
    except (TimeoutError, asyncio.CancelledError) as problem:
        supervisor.signal_job(job, signal.SIGKILL)
        if isinstance(problem, TimeoutError):
            raise RemoteBroken(f"a command on {node} took more than {limit_s:g} s") from None
        raise
    return Reply(status, output.decode(errors="replace"))


class Shell(Remote):
    """Starts a new shell for each command, with the user and the variables of `usual`."""

    def __init__(self, node: str, usual: Command) -> None:
        super().__init__(node)
        self._usual = usual

    async def run(self, command: Script, timeout_s: float = TIMEOUT_S, content: bytes = b"") -> Reply:
        assert not content, "files are written by `SimulatedNode.write`"
        return await run(self.called, replace(self._usual, words=("bash", "-c", sh(command))), timeout_s)
