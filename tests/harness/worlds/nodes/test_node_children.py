"""Process faults also affect child processes."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
from local_shell import LocalShell
from waiting import until

from sunder.harness.worlds import processes
from sunder.harness.worlds.nodes import shell_node as nodes
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.shell_node import ShellNode


@pytest.fixture
def forking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ShellNode:
    """A process whose child writes its PID to a file."""
    monkeypatch.setattr(nodes, "LOG", str(tmp_path / "log"))
    monkeypatch.setattr(nodes, "FOLDER", str(tmp_path))
    monkeypatch.setattr(nodes, "EXIT", str(tmp_path / "exit"))
    monkeypatch.setattr(nodes, "ASSERTIONS", str(tmp_path / "assertions"))
    script = f"sleep 600 & echo $! >{tmp_path}/part; mv {tmp_path}/part {tmp_path}/child; wait"
    return ShellNode(
        "a", "127.0.0.1", LocalShell(), Program(command=f"bash -c '{script}'", port=1, ready=_ready)
    )


def play(node: ShellNode, scene: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        try:
            await scene()
        finally:
            node.remote.close()

    asyncio.run(main())


async def _ready(address: str) -> str:
    return ""


async def _child(tmp_path: Path) -> int:
    file = tmp_path / "child"
    await until(lambda: file.exists() and file.read_text())
    return int(file.read_text())


def _letter(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return ""


@pytest.mark.slow
def test_a_process_that_ignores_sigterm_is_killed(
    forking: ShellNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "STOP_S", 0.1)
    script = f"trap : TERM; echo $$ >{tmp_path}/child; while :; do sleep 0.01; done"
    forking.program = msgspec.structs.replace(forking.program, command=script)

    async def scene() -> None:
        await forking.launch()
        while await _child(tmp_path) != forking.pid:
            await asyncio.sleep(0.005)
        evidence = await processes.stop([forking], lambda: 0)
        assert evidence.verified
        assert evidence.mechanism.endswith("and 0.1 s later SIGKILL to the node's process")
        assert await forking.state() == "dead"

    play(forking, scene)


@pytest.mark.slow
def test_a_pause_and_a_kill_include_child_processes(forking: ShellNode, tmp_path: Path) -> None:
    async def scene() -> None:
        await forking.launch()
        child = await _child(tmp_path)
        try:
            paused = await processes.pause([forking], lambda: 0)
            assert paused.verified
            assert _letter(child) == "T"
            resumed = await processes.resume([forking], lambda: 0)
            assert resumed.verified
            assert _letter(child) in "SR"  # sleeping or running, but not stopped
        finally:
            killed = await processes.kill([forking], lambda: 0)
        assert killed.verified and _letter(child) in ("", "Z")

    play(forking, scene)


@pytest.mark.slow
def test_a_node_is_not_gone_while_a_child_process_runs(forking: ShellNode, tmp_path: Path) -> None:
    async def scene() -> None:
        await forking.launch()
        child = await _child(tmp_path)
        os.kill(forking.pid, signal.SIGKILL)
        await until(lambda: not _letter(forking.pid))
        assert await forking.state() == "running"
        await forking.kill_children()
        assert await forking.state() == "dead"
        assert _letter(child) == ""

    play(forking, scene)


def test_a_node_is_dead_before_its_first_launch(forking: ShellNode) -> None:
    async def scene() -> None:
        assert await forking.state() == "dead"
        await forking.kill_children()

    play(forking, scene)


@pytest.mark.parametrize(
    ("command", "said"), [("exit 3", "exit status 3"), ("kill -ABRT $$", "exit status 134")]
)
def test_a_dead_process_has_an_exit_status(forking: ShellNode, command: str, said: str) -> None:
    forking.program = msgspec.structs.replace(forking.program, command=command)

    async def scene() -> None:
        await forking.launch()
        while await forking.state() != "dead":
            await asyncio.sleep(0.005)
        assert await forking.exit() == said

    play(forking, scene)
