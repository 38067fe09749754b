"""Faults at failpoints: in an image without tools, in a package, in a replay, and after the harness was killed."""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from building import build_world
from commands import ROOT, SOURCE, environment, printed, python
from containers import node_image
from docker_nodes import docker_engine
from foreign_image import Client, build
from waiting import wait_for

import sunder
from sunder.harness.common import exits
from sunder.harness.config.configuration import resolve
from sunder.harness.databases import etcd
from sunder.harness.worlds.containers.reap import remove
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.history.journal import read_text
from sunder.machine.draws import Draws
from sunder.machine.failpoints.calls import name_call, name_line
from sunder.machine.failpoints.functions import read_functions
from sunder.machine.syscalls import Call
from sunder.nemeses.failpoint import Catalog
from sunder.nemeses.fault import HoldAtFailpoint, KillAtFailpoint, PowerLossAtFailpoint, Restart

N1 = ("n1",)
MS = 1_000_000

CLIENT = """\
import foreign_image

OTHERS = {}  # the program has only one register, and sunder needs more keys for its own checks


class Client(foreign_image.Client):
    def read(self, key):
        value = super().read(key) or None
        return value if key == "k0" else OTHERS.get(key)

    def write(self, key, value):
        if key == "k0":
            super().write(key, value)
        OTHERS[key] = value


class Tiny(foreign_image.Tiny):
    client = Client
"""

ARMS = """
from building import build_world
from foreign_image import Tiny
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.nemeses.fault import HoldAtFailpoint

DATABASES["tiny"] = Tiny
world = build_world(resolve({"system": "tiny", "nodes": 1, "nemesis": "failpoint", "seed": 1}))


async def arm():
    await world.start()
    print(world.provider.run_id, world.node("n1").pid, world.node("n1").address, flush=True)
    await world.inject(HoldAtFailpoint(("n1",), "stored", wait_ns=60 * 10**9))


world.run(arm())
"""

BUSY = r"""
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

void first(void) {}
void second(void) {}
void forked(void) {}
void notice(int number) {}
void *brief(void *unused) { second(); return 0; }
void *work(void *unused) { for (;;) { first(); second(); raise(SIGUSR1); usleep(50); } }

/* Keeps starting threads and processes, and exits if a child does not end well. */
int main(void) {
    pthread_t thread;
    int status;
    signal(SIGUSR1, notice);
    for (int i = 0; i < 4; i++) pthread_create(&thread, 0, work, 0);
    puts("ready");
    fflush(stdout);
    for (int turn = 0;; turn++) {
        pthread_create(&thread, 0, brief, 0);
        pthread_join(thread, 0);
        if (!fork()) {
            first();
            forked();
            if (turn % 2) execl("/bin/true", "true", NULL);
            _exit(0);
        }
        if (wait(&status) < 0 || status) return 3;
    }
}
"""

TRACES = """
import signal, subprocess, sys, time
from sunder.harness.worlds.nodes.agents.failpoints.__main__ import Control, FailpointRequest
from sunder.harness.worlds.nodes.agents.failpoints.tracer import read_status

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
program = subprocess.Popen(["./busy"], stdout=subprocess.PIPE)
try:
    program.stdout.readline()
    control, seen = Control(), set()
    for turn in range(int(sys.argv[1])):
        control.answer(FailpointRequest("attach", roots=[program.pid], directory="/data"))
        control.answer(FailpointRequest("learn"))
        if turn % 2:
            control.answer(FailpointRequest("arm", failpoints=["second"], hold_ns=100_000, freeze=turn % 4 == 1))
            while not (answer := control.answer(FailpointRequest("poll"))).held_ns:
                assert answer.traced, turn
                seen |= answer.seen.keys()
                control.step()
        assert not control.answer(FailpointRequest("leave")).traced, turn
    time.sleep(0.1)
    print(read_status(program.pid, "State") in ("R", "S", "D"), read_status(program.pid, "TracerPid"), "first" in seen)
finally:
    program.kill()
"""


FORKS = """
import resource, signal, subprocess
from sunder.harness.worlds.nodes.agents.failpoints.__main__ import Control, FailpointRequest

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
program = subprocess.Popen(["./busy"], stdout=subprocess.PIPE)
try:
    program.stdout.readline()
    resource.setrlimit(resource.RLIMIT_NOFILE, (20, 20))
    control, children = Control(), 0
    control.answer(FailpointRequest("attach", roots=[program.pid], directory="/data"))
    control.answer(FailpointRequest("learn"))
    while children < 30 and (answer := control.answer(FailpointRequest("poll"))).traced:
        children += "forked" in answer.seen
        control.step()
    print(children)
finally:
    program.kill()
"""

DIES = """
import os, signal, sys
from sunder.harness.worlds.nodes.agents.failpoints.__main__ import Control, FailpointRequest

control = Control()
control.answer(FailpointRequest("attach", roots=[int(sys.argv[1])], directory="/data"))
control.answer(FailpointRequest("learn"))
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(scope="module")
def busy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the program `busy`."""
    if (compiler := shutil.which("cc")) is None:
        pytest.skip("no C compiler here: apt-get install gcc")
    folder = tmp_path_factory.mktemp("failpoints")
    subprocess.run(
        [compiler, "-pthread", "-x", "c", "-", "-o", folder / "busy"], input=BUSY.encode(), check=True
    )
    return folder


@pytest.fixture(scope="module")
def images() -> None:
    node_image()
    with docker_engine() as client:
        build(client)


def plan(nemesis: str) -> str:
    words = f"run --system etcd --nemesis {nemesis} --time 10m --nemesis-interval 2s --seed 1 --dry-run"
    return printed(words.split()).out


def test_a_plan_cuts_the_power_at_failpoints_only_if_the_run_has_power_losses() -> None:
    alone = plan("failpoint")
    assert all(each in alone for each in ("kill-at-failpoint", "hold-at-failpoint", "starting: true"))
    assert "power-loss-at-failpoint" not in alone
    assert "power-loss-at-failpoint" in plan("failpoint,power")


def test_half_of_the_choices_prefer_rare_failpoints_and_few_choose_a_library() -> None:
    catalog = Catalog()
    usual = {**{f"hot{i}": "db" for i in range(9)}, "library": "other"}
    for _ in range(30):
        catalog.add_sample(usual)
    catalog.add_sample({**usual, "rare": "db"})
    first = Counter(catalog.choose(Draws(1), number)[0] for number in range(1000))
    assert 500 < first["rare"] < 600  # all of one half, and a tenth of the other
    assert all(first[f"hot{i}"] > 25 > first["library"] for i in range(9))


@pytest.mark.parametrize(
    ("other", "hints"),
    [
        ("raft.step", {"usual": {"raft.step"}}),
        ("raft.step", {"preferred": {"wal.cut"}}),
        ("raftpb.Entry.Marshal", {}),
    ],
)
def test_unusual_and_preferred_failpoints_come_early_and_codecs_late(
    other: str, hints: dict[str, set[str]]
) -> None:
    catalog = Catalog()
    catalog.add_sample({"wal.cut": "", other: ""})
    first = Counter(catalog.choose(Draws(1), number, **hints)[0] for number in range(1000))
    assert 900 < first["wal.cut"] < 1000


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("--world sim", "the simulator runs no program"),
        ("--system etcd --containers a,b,c", "sunder must start the nodes itself"),
    ],
)
def test_other_worlds_refuse_failpoints(words: str, reason: str, tmp_path: Path) -> None:
    told = printed(["run", "--nemesis", "failpoint", "--runs", str(tmp_path), *words.split()], exits.USAGE)
    assert reason in told.err


@pytest.mark.slow
def test_a_program_with_threads_children_and_signals_survives_many_holds(busy: Path) -> None:
    ended = python("-c", TRACES, "200", at=busy)
    assert ended.stdout == "True 0 True\n", ended.stderr


@pytest.mark.slow
def test_a_program_may_fork_more_children_than_the_tracer_can_open_files(busy: Path) -> None:
    ended = python("-c", FORKS, at=busy)
    assert ended.stdout == "30\n", ended.stderr


def test_the_death_of_the_tracer_does_not_look_like_a_crash_of_the_program(busy: Path) -> None:
    with subprocess.Popen([busy / "busy"], stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout is not None and program.stdout.readline()
            python("-c", DIES, str(program.pid), at=busy)
            assert program.wait(60) == -signal.SIGKILL
        finally:
            program.kill()


def test_a_write_is_a_file_operation_in_the_data_directory_and_a_log_line_elsewhere(tmp_path: Path) -> None:
    def name(path: Path, directory: Path) -> tuple[str, str]:
        with path.open("w") as file:
            arguments = (file.fileno(), 0, 30)
            return name_call(
                os.getpid(), Call.write, arguments, lambda *_: b"12:00:01 n2 is now leader", str(directory)
            )

    assert name(tmp_path / "000017.log", tmp_path) == ("before write #.log", "after write #.log")
    assert name(tmp_path / "server.log", tmp_path / "data") == ("", "log is now leader")


def test_a_log_line_is_the_same_failpoint_on_any_day() -> None:
    lines = (
        "31 Dec 2025 23:59:01 * saved",
        "Thu Jan  1 00:00:01 2026 saved",
        "Feb 02, 2026 1:00:01 PM saved",
    )
    assert {*map(name_line, lines)} == {"saved"}


def test_a_file_that_is_no_whole_program_has_no_functions(tmp_path: Path) -> None:
    (tmp_path / "script").write_text("#!/bin/sh\nexec database\n")
    (tmp_path / "packed").write_bytes(Path("/bin/sh").read_bytes()[:4096])
    assert (
        read_functions(str(tmp_path / "script"), str) == read_functions(str(tmp_path / "packed"), str) == {}
    )


def injections(folder: str) -> list[dict[str, Any]]:
    events = map(json.loads, read_text(Path(folder, "history.jsonl.gz")).splitlines()[1:])
    return [each["value"] for each in events if each.get("f") == "kill-at-failpoint"]


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.usefixtures("images")
def test_a_kill_between_two_file_operations_is_named_and_replayed(tmp_path: Path) -> None:
    # The program empties its file before it writes the new value.
    (client := tmp_path / "tiny_client.py").write_text(CLIENT)
    fault = "[{at: 1s, fault: kill-at-failpoint, nodes: n1, failpoint: before write *, hold: 12ms, wait: 9s}]"
    own = ["--client", str(client), "--runs", str(tmp_path)]
    words = "--nodes 1 --keys 1 --concurrency 1 --time 6s --rate 50 --seed 1"
    out = printed(["run", "--verbose", *own, *words.split(), "--faults", fault], exits.INVALID).out
    said = "killed before `write value`, after 12 ms"
    assert said in " ".join(out.split())
    (folder,) = {str(each.parent.resolve()) for each in tmp_path.glob("*/*/history.jsonl.gz")}
    assert "killed before" in Path(folder, "report.html").read_text()

    again = json.loads(printed(["replay", folder, "--plugin", *own[1:], "--times", "1", "--json"]).out)
    assert again["verdict"] == "invalid"
    asked, seen = injections(again["path"])
    assert asked["failpoint"] == seen["after"]["failpoint"] == "before write value"


@contextmanager
def keep_writing(node: sunder.Node) -> Iterator[None]:
    """Writes to etcd whenever it answers."""
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.1):
            with suppress(Exception), closing(etcd.Client()) as client:
                client.open(node)
                client.write("k", 1)

    threading.Thread(target=write, daemon=True).start()
    try:
        yield
    finally:
        done.set()


@pytest.mark.nightly
@pytest.mark.docker
def test_failpoints_of_a_go_program_are_learned_and_hit() -> None:
    world = build_world(resolve({"system": "etcd", "nodes": 1, "nemesis": "failpoint,power", "seed": 1}))
    assert isinstance(world, NodesWorld)

    async def scene() -> None:
        await world.start()
        held = await world.inject(HoldAtFailpoint(N1, hold_ns=20 * MS, wait_ns=20_000 * MS))
        assert held.verified, held
        assert await world.node("n1").state() == "running"

        missed = await world.inject(KillAtFailpoint(N1, "no.such.Function", wait_ns=100 * MS))
        assert not missed.verified
        assert "did not reach the failpoint `no.such.Function`" in str(missed.after["problem"])

        killed = await world.inject(KillAtFailpoint(N1, "raft.*.tick*", wait_ns=20_000 * MS))
        assert (killed.verified, killed.after["n1"]) == (True, "dead")
        assert (await world.inject(Restart(N1))).verified

        # On a busy machine, tracing may begin only after the last sync of the start.
        with keep_writing(sunder.Node("n1", *world.node("n1").endpoint)):
            cut = await world.inject(
                PowerLossAtFailpoint(N1, "before sync *.wal", wait_ns=20_000 * MS, starting=True)
            )
        assert (cut.verified, cut.after["n1"]) == (True, "dead")
        assert cut.fired, "the write before the sync was lost"
        assert (await world.inject(Restart(N1))).verified
        exits = (await world.processes(recovered=False)).exits
        assert [each.cause for each in exits] == ["sunder sent SIGKILL"] * 3

    world.run(scene())


def count_breakpoints(pid: str) -> int:
    """Returns how many bytes of a process's code differ from its program."""
    program, count = Path(f"/proc/{pid}/exe").read_bytes(), 0
    with open(f"/proc/{pid}/mem", "rb", 0) as memory:
        for span, rights, offset, *_, path in map(
            str.split, Path(f"/proc/{pid}/maps").read_text().splitlines()
        ):
            if rights == "r-xp" and path == "/tiny":
                start, end = (int(each, 16) for each in span.split("-"))
                memory.seek(start)
                count += sum(
                    map(int.__ne__, memory.read(end - start), program[int(offset, 16) :], strict=False)
                )
    return count


@pytest.mark.docker
@pytest.mark.usefixtures("images")
def test_no_breakpoint_and_no_tracer_stay_after_the_harness_was_killed() -> None:
    paths = environment(PYTHONPATH=f"{SOURCE}:{ROOT / 'tests/support'}")
    with subprocess.Popen(
        [sys.executable, "-c", ARMS], env=paths, stdout=subprocess.PIPE, text=True
    ) as harness:
        assert harness.stdout is not None
        run, pid, address = harness.stdout.readline().split()
        try:
            assert wait_for(lambda: count_breakpoints(pid), 60) == 1
            harness.kill()
            wait_for(lambda: "TracerPid:\t0\n" in Path(f"/proc/{pid}/status").read_text(), 60)
            assert count_breakpoints(pid) == 0
            client = Client()
            client.open(sunder.Node("n1", address, Client.port))
            assert client.ask("w7") == 7
            client.connection.close()
        finally:
            harness.kill()
            with docker_engine() as engine:
                remove(engine, run)
