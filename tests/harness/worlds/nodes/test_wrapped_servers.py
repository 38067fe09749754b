"""Log files and replaced servers are found on a node. These tests use processes of this machine."""

import asyncio
import os
import socket
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
from local_shell import LocalShell
from waiting import until

from sunder.harness.core.spec.running_world import IN_BACKGROUND
from sunder.harness.worlds import processes
from sunder.harness.worlds.nodes import agent, programs, shell_node
from sunder.harness.worlds.nodes import node as nodes
from sunder.harness.worlds.nodes.node import connection_problem
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.shell_node import ShellNode
from sunder.history.alarms import LOOPED, MANAGED, REPLACED, RESTARTED, VANISHED

SERVER = """
import os, signal, socket, sys, time
signal.signal(signal.SIGTERM, lambda *_: print("TERM", file=open("signals", "a"), flush=True))
signal.alarm(120)  # a daemon has left the process group that the test kills
server = socket.create_server(("", int(sys.argv[1])))
while True:
    open("serving", "w").close()
    while not os.path.exists("go"):
        time.sleep(0.01)
    os.remove("go")
    if sys.argv[2] == "reopens":
        server.close()
        server = socket.create_server(("", int(sys.argv[1])))
    elif sys.argv[2] == "finishes":
        os._exit(0)
    elif sys.argv[2] == "exits" or os.fork():
        os._exit(1)
"""

MANAGER = "import subprocess, sys\nwhile True: subprocess.run(sys.argv[1:])"


def play(folder: Path, command: str, scene: Callable[[ShellNode], Awaitable[None]]) -> ShellNode:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    (folder / "server.py").write_text(SERVER)
    program = Program(
        command=command.replace("SERVER", f"{sys.executable} server.py {port}"),
        port=port,
        ready=connection_problem,
        directory=str(folder),
        logs=("trace-*",),
    )
    node = ShellNode("a", "127.0.0.1", LocalShell(), program)

    async def main() -> None:
        await node.launch()
        try:
            await scene(node)
        finally:
            await processes.kill([node], lambda: 0)
            node.remote.close()

    asyncio.run(main())
    return node


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(shell_node, "FOLDER", str(tmp_path))
    for module in (nodes, shell_node):
        for name in vars(module).keys() & {"LOG", "EXIT", "ENDED", "ASSERTIONS", "BEGUN"}:
            monkeypatch.setattr(module, name, str(tmp_path / Path(getattr(module, name)).name))
    monkeypatch.setattr(programs, "BEGUN", nodes.BEGUN)
    monkeypatch.setattr(ShellNode, "log_file", nodes.LOG)
    return tmp_path


async def appears(path: Path) -> None:
    await until(path.exists)
    path.unlink()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "exits"),
    [
        ("while :; do SERVER exits; done", [RESTARTED]),
        (f"{sys.executable} -c '{MANAGER}' SERVER exits", [LOOPED]),
        (f"{sys.executable} -c 'import socket; api = socket.socket(); {MANAGER}' SERVER exits", [REPLACED]),
        ("SERVER reopens; sleep 600", []),
        ("SERVER forks; sleep 600", []),
    ],
    ids=["loop", "loop in Python", "manager", "reopens", "forks"],
)
def test_a_server_has_exited_if_its_process_and_its_socket_are_new(
    folder: Path, command: str, exits: list[str]
) -> None:
    async def scene(node: ShellNode) -> None:
        await appears(folder / "serving")
        await node.notice_exits()
        (folder / "go").touch()
        await appears(folder / "serving")
        await node.notice_exits()
        assert [each.how for each in node.exits] == exits

    play(folder, command, scene)


@pytest.mark.parametrize("command", ["SERVER reopens", "setsid SERVER reopens & wait"], ids=["own", "daemon"])
def test_a_server_gets_a_signal_only_once(folder: Path, command: str) -> None:
    async def scene(node: ShellNode) -> None:
        await appears(folder / "serving")
        # A slow shell keeps two signals from merging into one.
        await node.remote.run('kill() { builtin kill "$@"; set -- $?; sleep 0.1; return $1; }')
        await node.signal("TERM")
        (folder / "go").touch()
        await appears(folder / "serving")
        assert (folder / "signals").read_text() == "TERM\n"

    play(folder, command, scene)


def test_log_files_are_copied_but_data_and_earlier_lines_are_not(folder: Path) -> None:
    logs = {
        "db.log": "12:00:01 ready",
        "trace-1": "named by the system",
        "ubsan.71": "a.c:8:3: runtime error: signed integer overflow",
        "hs_err_pid7.log": "# A fatal error has been detected by the Java Runtime Environment:",
    }
    data = {"wal.log": "12:00:01 put panic: a", "000003.log": "12:00:01 put", "values.log": "panic"}

    async def scene(node: ShellNode) -> None:
        await appears(folder / "started")
        await node.notice_exits()
        for name, line in (logs | data).items():
            with (folder / name).open("a") as file:
                print(line, file=file)
        await node.notice_exits(is_last=True)

    (folder / "db.log").write_text("11:00:00 panic: before the test\n")
    os.utime(folder / "db.log", (0, 0))
    command = "exec 2>errors; echo oops >&2; touch started; sleep 600"
    copied = play(folder, f"{command}; :", scene).log_files.outputs(0)
    assert {Path(path).name: each.text for path, each in copied.items()} == {**logs, "errors": "oops"}


@pytest.mark.parametrize(
    ("rotate", "lines"),
    [
        ("mv db.log db.log.1", "abd"),
        ("cp db.log db.log.1; : >db.log", "abd"),
        ("mv db.log db.log.2; touch -d '1 second ago' db.log.2; echo INFO c >db.log.1", "abcd"),
        ("gzip db.log", "ad"),
        (": >db.log", "ad"),
    ],
    ids=["renamed", "copied", "twice", "compressed", "emptied"],
)
def test_a_rotated_log_is_followed_or_has_a_gap(folder: Path, rotate: str, lines: str) -> None:
    async def scene(node: ShellNode) -> None:
        await appears(folder / "serving")
        await node.remote.run(f"cd {folder}; sleep 0.02; echo INFO a >db.log")
        await node.notice_exits()
        await node.remote.run(f"echo INFO b >>db.log; {rotate}; echo INFO d, which is longer >>db.log")
        await node.notice_exits()

    files = play(folder, "SERVER reopens", scene).log_files
    [log] = files.outputs(0).values()
    assert "".join(line[5] for line in log.text.splitlines()) == lines
    assert ("was rotated" in files.problem) == ("b" not in lines)


@pytest.mark.parametrize(
    ("redirection", "is_lost", "diverted"),
    [(">/dev/null", False, ""), ("2>/dev/null", True, ""), ("2>&1 | cat >/dev/null", False, "pipe")],
)
def test_alarms_that_go_nowhere_are_noticed(
    folder: Path, redirection: str, is_lost: bool, diverted: str
) -> None:
    async def scene(node: ShellNode) -> None:
        node.program = msgspec.structs.replace(node.program, logs=())
        await appears(folder / "serving")
        await node.notice_exits()
        await node.notice_exits()

    files = play(folder, f"SERVER reopens {redirection}", scene).log_files
    assert ("goes to /dev/null" in files.problem, files.diverted) == (is_lost, diverted)


def test_only_data_that_changes_counts_as_written_outside_the_data_directory(folder: Path) -> None:
    async def scene(node: ShellNode) -> None:
        node.program = msgspec.structs.replace(node.program, directory=str(folder / "data"))
        await appears(folder / "started")
        await node.notice_exits()
        assert await node.written_outside() == [str(folder / "wal")]

    writing = "echo a >&3; echo a >&4; echo INFO a >&5"
    opening = "mkdir data; sleep 0.02; exec 3>wal 4>data/table 5>db.log 6>pid; echo 1 >&6"
    play(folder, f"{opening}; {writing}; touch started; while :; do {writing}; sleep 0.01; done", scene)


@pytest.mark.slow
def test_a_program_that_finishes_before_the_run_is_not_started_again(folder: Path) -> None:
    late = "until [ -e go ]; do sleep 0.01; done; rm go; touch serving"

    async def scene(node: ShellNode) -> None:
        await appears(folder / "made")
        await until(lambda: [*folder.glob("begun-*")])
        await node.announce_run()
        (folder / "go").touch()
        while not node.exits:
            await node.notice_exits()
        assert [(each.program, each.how) for each in node.exits] == [("db", "exit status 0")]

    play(folder, programs._together({"init": "touch made", "db": late}), scene)  # pyright: ignore[reportPrivateUsage]


def test_a_command_in_the_background_delays_no_fault_and_ends_with_the_disk(folder: Path) -> None:
    async def maintain(node: ShellNode) -> int:
        IN_BACKGROUND.set(True)
        return (await node.execute(["sh", "-c", "touch begun; sleep 30"])).status

    async def scene(node: ShellNode) -> None:
        command = asyncio.create_task(maintain(node))
        await appears(folder / "begun")
        await node.wipe()
        assert await command == 137

    play(folder, "SERVER reopens", scene)


def test_the_errors_of_an_agent_are_not_in_the_logs_of_the_database(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent, "FOLDER", str(folder))

    async def scene(node: ShellNode) -> None:
        for path in (Path(agent.Agent(node, "failpoints").output), folder / "server" / "log"):
            path.parent.mkdir()
            path.write_text("Traceback (most recent call last):\n")
        await node.notice_exits(is_last=True)
        assert [*node.log_files.outputs(0)] == [str(folder / "server" / "log")]

    play(folder, "SERVER reopens", scene)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "how"),
    [("sleep 600", VANISHED), (f"{sys.executable} -c 'import time; time.sleep(600)'", MANAGED)],
)
def test_a_kill_does_not_hide_the_exit_of_a_daemon(folder: Path, rest: str, how: str) -> None:
    async def scene(node: ShellNode) -> None:
        await appears(folder / "serving")
        await node.notice_exits()
        (folder / "go").touch()
        while not await node.refuses():
            await asyncio.sleep(0.01)

    node = play(folder, f"setsid -f SERVER exits; exec {rest}", scene)
    assert [each.how for each in node.exits if not each.cause] == [how]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("server", "exits", "is_down"),
    [
        ("exits", ["exit status 1"], True),
        ("finishes", ["exit status 0"], True),
        ("forks", ["exit status 1"], False),  # its child serves the clients
    ],
)
def test_a_helper_does_not_keep_a_node_up_whose_server_has_exited(
    folder: Path, server: str, exits: list[str], is_down: bool
) -> None:
    async def scene(node: ShellNode) -> None:
        await appears(folder / "serving")
        await node.notice_exits()
        (folder / "go").touch()
        await until(lambda: Path(shell_node.EXIT).exists() and Path(shell_node.EXIT).read_text())
        await node.notice_exits()
        assert [each.how for each in node.exits] == exits
        assert (await node.state(), await node.stays_dead()) == ("running", is_down)

    play(folder, f"sleep 600 & exec SERVER {server}", scene)
