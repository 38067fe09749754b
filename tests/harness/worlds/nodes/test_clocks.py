"""The program that gives processes a wrong clock: on this machine, and in containers."""

import asyncio
import json
import os
import platform
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from agent_requests import Requested
from docker_nodes import stub_world
from waiting import wait_for

from sunder.harness.worlds.clocks import SLACK_NS
from sunder.harness.worlds.nodes.agents import clock as agent
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.machine.wallclock import TRUE, Deviation
from sunder.nemeses.fault import Kill, ResetClocks, Restart, Skew

SECOND = 1_000_000_000
HOUR = 3600 * SECOND

TELLS = """
import os, subprocess, sys, time
print("ready", flush=True)
for line in sys.stdin:
    word = line.strip()
    if word == "exec":
        os.execv(sys.executable, [sys.executable, "-S", *sys.orig_argv[2:]])
    elif word == "child":
        # The child's clock is true until the agent finds the child.
        wait = f"import time\\nwhile time.time_ns() < {time.time_ns()}: time.sleep(0.01)\\nprint(time.time_ns())"
        done = subprocess.check_output([sys.executable, "-S", "-c", wait], text=True, timeout=600)
        print(done.strip(), flush=True)
    else:
        print(time.time_ns() if word == "wall" else time.monotonic_ns(), flush=True)
"""

intel_only = pytest.mark.skipif(platform.machine() != "x86_64", reason="clock faults need x86-64")


@pytest.mark.skipif(not shutil.which("objcopy"), reason="no assembler here: apt-get install binutils")
@intel_only
def test_the_machine_code_is_the_assembled_source(tmp_path: Path) -> None:
    source = Path(agent.__file__).with_suffix(".s")
    subprocess.run(["as", "-o", tmp_path / "o", source], check=True)
    subprocess.run(["objcopy", "-O", "binary", "-j", ".text", tmp_path / "o", tmp_path / "bin"], check=True)
    assert (tmp_path / "bin").read_bytes() == agent.CODE


class Victim:
    """A running program, and the program that changes its clock."""

    def __init__(self, folder: Path) -> None:
        self._program = subprocess.Popen(
            [sys.executable, "-S", "-c", TELLS], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._answer()
        command = [sys.executable, "-S", "-m", "agents.clock", str(os.getpid()), str(folder)]
        self._agent = Requested(folder, command)

    def tell(self, word: str) -> int:
        print(word, file=self._program.stdin, flush=True)
        return int(self._answer())

    def restart(self) -> None:
        """Lets the process start the same program again."""
        print("exec", file=self._program.stdin, flush=True)
        self._answer()

    def _answer(self) -> str:
        assert self._program.stdout
        return self._program.stdout.readline()

    def is_off(self, offset_ns: int, word: str = "wall") -> bool:
        """Whether the program's clock has exactly this error. The answer may take any time."""
        before = time.time_ns()
        return before <= self.tell(word) - offset_ns <= time.time_ns()

    def set(self, deviation: Deviation) -> dict[str, Any]:
        return self._agent.ask(**msgspec.structs.asdict(deviation), root=self._program.pid)

    def end(self) -> None:
        """Ends the agent, but not the program."""
        self._agent.close()

    def close(self) -> None:
        self._program.kill()
        self._program.communicate()


@pytest.fixture
def victim(tmp_path: Path) -> Iterator[Victim]:
    found = Victim(tmp_path)
    yield found
    found.end()
    found.close()


@intel_only
def test_a_running_program_sees_a_wrong_wall_clock_until_the_agent_ends(victim: Victim) -> None:
    steady = victim.tell("monotonic")
    for offset_ns in (HOUR, -HOUR, SECOND // 2):
        assert victim.set(TRUE.jump_to(offset_ns, 0))["unreachable"] == {}
        assert victim.is_off(offset_ns)
    assert 0 < victim.tell("monotonic") - steady < HOUR
    victim.end()
    assert victim.is_off(0)


@intel_only
def test_a_drift_continues_from_the_current_offset(victim: Victim) -> None:
    victim.set(TRUE.jump_to(HOUR, 0).drifting(1_000_000, time.monotonic_ns()))
    true = time.time_ns()
    assert HOUR < victim.tell("wall") - true < 2 * HOUR
    # Any time may pass between two readings, so each reading of the wall clock lies between two others.
    readings = "monotonic", "wall", "monotonic"
    before, first, after = map(victim.tell, readings)
    time.sleep(0.2)
    earliest, last, latest = map(victim.tell, readings)
    assert 2 * (earliest - after) <= last - first <= 2 * (latest - before)


@intel_only
def test_new_programs_get_the_same_clock(victim: Victim) -> None:
    victim.set(TRUE.jump_to(HOUR, 0))
    assert victim.is_off(HOUR, "child")
    victim.restart()
    wait_for(lambda: victim.is_off(HOUR))


@intel_only
def test_a_program_gets_its_clock_although_its_process_was_just_starting_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with subprocess.Popen(
        [sys.executable, "-S", "-c", TELLS], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        assert child.stdout
        child.stdout.readline()
        clocks, span = agent.Clocks(), agent.span
        request = {**msgspec.structs.asdict(TRUE), "root": child.pid}
        # After an `exec` between two steps of the agent, the address that it has just read is no longer mapped.
        with monkeypatch.context() as patch:
            size = span(child.pid)[1] - span(child.pid)[0]
            patch.setattr(agent, "span", lambda pid: (4096, 4096 + size) if pid == child.pid else span(pid))
            assert child.pid in clocks.answer(request)["unreachable"]
        seen = clocks.answer(request)
        clocks.restore()
    assert (seen["processes"], seen["unreachable"]) == ([child.pid], {})


@intel_only
def test_the_clock_of_an_ended_process_needs_no_change() -> None:
    # The program has ended, but remains as a zombie until `Popen` reaps it.
    with subprocess.Popen(["true"]) as ended:
        wait_for(lambda: not Path(f"/proc/{ended.pid}/maps").read_text())
        with pytest.raises(ProcessLookupError):
            agent.span(ended.pid)


# Containers

TELLS_THE_TIME = """
import http.server, time

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = b"%d" % time.time_ns()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


async def off_hours(world: NodesWorld) -> float:
    answer = await world.transport("n1", client="scene").request(
        b"GET / HTTP/1.1\r\nHost: n\r\n\r\n", 60 * SECOND
    )
    return round((int(answer.rpartition(b"\r\n")[2]) - time.time_ns()) / HOUR, 1)


@pytest.mark.docker
def test_a_restarted_node_keeps_its_wrong_clock(tmp_path: Path) -> None:
    world = stub_world(tmp_path, "n1", program=TELLS_THE_TIME, families=("clock",))

    async def scene() -> None:
        await world.start()
        assert (await world.inject(Skew({"n1": HOUR}))).verified
        assert await off_hours(world) == 1
        await world.inject(Kill(("n1",)))
        assert (await world.inject(Restart(("n1",)))).verified
        # A new process sees the true time for a moment (docs/decisions/unmodified-programs.md).
        async with asyncio.timeout(60):
            while await off_hours(world) != 1:
                await asyncio.sleep(0.1)
        # Close the shell, as after a command that took too long.
        world.node("n1").remote.close()
        assert (await world.inject(Skew({"n1": 2 * HOUR}))).verified
        assert await off_hours(world) == 2
        assert (await world.inject(ResetClocks())).fired
        assert await off_hours(world) == 0
        assert (await world.inject(Skew({"n1": HOUR}))).verified
        # Close the shell, as at the end of a run.
        world.node("n1").remote.close()
        async with asyncio.timeout(60):
            while await off_hours(world):
                await asyncio.sleep(0.1)

    world.run(scene())


PREEMPTED = """
import itertools, json, os, sys, time
from agents import clock

calls, read = itertools.count(), time.monotonic_ns
def read_slowly():
    if next(calls) != int(sys.argv[1]):
        return read()
    time.sleep(0.002)
    return [read(), time.sleep(0.002)][0]

clocks, time.monotonic_ns = clock.Clocks(), read_slowly
print(json.dumps(clocks.answer(json.loads(sys.argv[2]) | {"root": os.getpid()})))
"""


@intel_only
@pytest.mark.parametrize("call", range(8))
def test_a_drifting_clock_is_exact_wherever_the_agent_loses_its_core(call: int) -> None:
    wanted = TRUE.drifting(200_000, time.monotonic_ns())
    command = [sys.executable, "-S", "-c", PREEMPTED, str(call), json.dumps(msgspec.structs.asdict(wanted))]
    answer = json.loads(subprocess.check_output(command, cwd=Path(agent.__file__).parents[1]))
    [(at_ns, off_ns, within_ns)] = answer["readings"]
    assert abs(off_ns - wanted.steady_ns(at_ns)) <= 3 * within_ns + SLACK_NS
