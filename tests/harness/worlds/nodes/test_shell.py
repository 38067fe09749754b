"""Tests the shell on a node's machine. A bash on this machine takes its place."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest
from containers import node_image
from local_shell import LocalShell
from scenes import scene

from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Reply
from sunder.harness.worlds.containers.engine import ContainerShell, labels, new_run, open_engine
from sunder.harness.worlds.nodes import remote
from sunder.harness.worlds.nodes.remote import RemoteBroken, write_file


def play(scene: Callable[[LocalShell], Awaitable[None]]) -> None:
    async def main() -> None:
        shell = LocalShell()
        try:
            await scene(shell)
        finally:
            shell.close()

    asyncio.run(main())


@scene(play)
async def test_commands_have_a_status_an_output_and_an_input(shell: LocalShell) -> None:
    assert await shell.run("echo one; echo two >&2; false") == (1, "one\ntwo\n")
    assert await shell.run("cat", content=b"line\n" * 100_000) == (0, "line\n" * 100_000)
    assert await shell.run("read line; exit 3", content=b"exit\n" * 100_000) == (3, "")
    assert await shell.run("cat") == (0, "")
    assert await shell.run("echo größer") == (0, "größer\n")  # some characters have two bytes
    # This output looks like a delimiter.
    assert await shell.run(f"printf '\\n{'f' * 32} 0\\nend'") == (0, f"\n{'f' * 32} 0\nend")


@scene(play)
async def test_commands_keep_the_language_of_the_machine(
    shell: LocalShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    assert await shell.run("printenv LC_ALL; echo ü") == (0, "C.UTF-8\nü\n")


@scene(play)
async def test_files_are_written_completely(shell: LocalShell, tmp_path: Path) -> None:
    content = os.urandom(200_000)
    await write_file(shell, f"{tmp_path}/new folder/file", content)
    await write_file(shell, f"{tmp_path}/empty", b"")
    assert (tmp_path / "new folder/file").read_bytes() == content
    assert (tmp_path / "empty").read_bytes() == b""
    assert os.access(tmp_path / "empty", os.X_OK), "a file may be a program"


@scene(play)
async def test_a_new_shell_replaces_one_that_ended_or_did_not_answer(shell: LocalShell) -> None:
    with pytest.raises(RemoteBroken, match="ended in the middle"):
        await shell.run("exit")
    with pytest.raises(RemoteBroken, match=r"more than 0\.1 s"):
        await shell.run("sleep 600; echo late", 0.1)
    assert await shell.run("echo next") == (0, "next\n")


@scene(play)
async def test_a_failure_on_one_node_leaves_the_shells_of_the_others_open(shell: LocalShell) -> None:
    """Some faults end when the shell that started them ends."""
    other = LocalShell()
    pid = await shell.run("echo $$")
    with closing(other), pytest.raises(RemoteBroken):
        await concurrently([shell.run("sleep 0.3; value=set"), other.run("exit")])
    assert await shell.run("echo $$") == pid
    assert await shell.run("echo $value") == (0, "set\n")


@scene(play)
async def test_a_cancelled_command_that_does_not_end_loses_its_shell(
    shell: LocalShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote, "FINISH_S", 0.1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.1):
            await shell.run("sleep 100")
    assert await shell.run("echo next") == (0, "next\n")


@pytest.mark.parametrize("steps", range(5))
@scene(play)
async def test_a_cancelled_command_ends_even_if_its_reply_arrives_at_the_same_moment(
    shell: LocalShell, steps: int
) -> None:
    arrived: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
    await shell.run("true")

    async def ask(*_request: object) -> Reply:
        return await arrived

    async def twice() -> None:
        await shell.run("true")
        await asyncio.sleep(0)
        await asyncio.Event().wait()

    shell._ask = ask  # type: ignore[method-assign]  # pyright: ignore[reportPrivateUsage]
    running = asyncio.create_task(twice())
    await asyncio.sleep(0)
    arrived.set_result(Reply(0, ""))
    for _ in range(steps):
        await asyncio.sleep(0)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.wait_for(running, 1)


@pytest.mark.docker
@scene(play)
async def test_a_warning_from_the_start_of_a_shell_is_no_part_of_a_reply(_local: LocalShell) -> None:
    """`mount` warns if the node's container has just exited."""
    with open_engine() as client:
        container = client.containers.run(node_image(), detach=True, labels=labels(new_run()))
        start = ["bash", "-c", "echo warning >&2; exec bash"]
        try:
            with closing(ContainerShell("n1", client, container.id, lambda: start)) as shell:
                assert await shell.run("sleep 0.1; echo one; echo two >&2") == (0, "one\ntwo\n")
        finally:
            container.remove(force=True)
