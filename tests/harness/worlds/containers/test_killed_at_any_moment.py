"""Kills the harness at several moments of runs and image builds. The next start removes everything that it left behind."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from commands import ROOT
from containers import node_image
from docker_nodes import docker_engine, stub_world
from waiting import wait_for

from sunder.harness.common import own_processes, scratch
from sunder.harness.worlds.containers.engine import KEEP_LABEL, OWNER_LABEL, RUN_LABEL, Engine
from sunder.harness.worlds.containers.reap import reap_containers
from sunder.history.journal import read_text
from sunder.nemeses.fault import FAMILIES

pytestmark = [pytest.mark.nightly, pytest.mark.docker, pytest.mark.alone]

RUN = [sys.executable, "-P", "-m", "sunder", "run", "--world", "docker", "--nodes", "3", "--set", "spares=1"]
# The built-in store's clients have no processes.
FAULTS = [family for family in FAMILIES if family not in ("client", "new-address")]
RUN += ["--nemesis", ",".join(FAULTS), "--nemesis-interval", "500ms", "--rate", "50"]
RUN += ["--time", "3s", "--recovery-time", "2s"]
BUILD = """
import sys
from sunder.harness.worlds.containers import image
image.IMAGE = "sunder-test-killed"
print(image.build_node_image(base=sys.argv[1], progress=lambda line: print(line, flush=True)))
"""
BUILT = "sunder-test-killed"


class Moment(NamedTuple):
    """What is killed, and when."""

    number: int
    what: str
    """`run`, `plant` (a run of a planted bug) or `build` (of the image)."""
    since: str
    """The event from which `after_s` counts: `begun` is the first output, and `injected` is the first fault."""
    after_s: float
    alone: bool
    """Whether only the process itself is killed, and not its process group."""


MOMENTS = (
    Moment(0, "run", "injected", 1.5, alone=True),
    Moment(1, "run", "begun", 1.0, alone=False),
    Moment(2, "plant", "injected", 0.5, alone=True),
    Moment(3, "build", "begun", 1.5, alone=False),
)


class Victim:
    """A harness process in its own session, with its own directory for temporary folders."""

    def __init__(self, moment: Moment, room: Path, ended: contextlib.ExitStack) -> None:
        self.runs = room / "runs"
        command = [*RUN, "--seed", str(moment.number), "--runs", str(self.runs)]
        if moment.what == "plant":
            command += ["--plant", "no-dots"]
        if moment.what == "build":
            command = [sys.executable, "-c", BUILD, node_image()]
        self.output = room / "output"
        with self.output.open("w") as sink:
            self.process = subprocess.Popen(
                command, cwd=ROOT, stdout=sink, stderr=sink, start_new_session=True
            )
        self.session = self.process.pid
        ended.callback(self.kill, alone=False)

    def reaches(self, since: str) -> None:
        wait_for(lambda: self.process.poll() is not None or self._seen(since))
        assert self._seen(since), f"it ended too early: {self.output.read_text()}"

    def _seen(self, since: str) -> bool:
        if since == "begun":
            return self.output.stat().st_size > 0
        return any(
            b'"process":"nemesis","type":"invoke"' in read_text(history)
            for history in self.runs.glob("*/*/history.jsonl.gz")
        )

    def kill(self, *, alone: bool) -> None:
        if self.process.poll() is None:  # if it has ended, another process may have its PID
            (os.kill if alone else os.killpg)(self.session, signal.SIGKILL)
        self.process.wait()

    def family(self) -> list[int]:
        """Returns the running processes in the session of the harness."""
        found: list[int] = []
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                fields = stat.read_text().rpartition(")")[2].split()
                if int(fields[3]) == self.session and fields[0] not in "ZX":
                    found.append(int(stat.parent.name))
        return found


def ours(client: Engine) -> dict[str, dict[str, str]]:
    """All containers and networks of sunder in the engine, with their labels."""
    found: dict[str, dict[str, str]] = {}
    api: Any = client.api
    marked = {"label": OWNER_LABEL}
    for each in api.containers(all=True, filters=marked):
        found[f"container {each['Names'][0]}"] = each["Labels"]
    for each in api.networks(filters=marked):
        found[f"network {each['Name']}"] = each["Labels"]
    return found


def of_the_dead(client: Engine) -> dict[str, dict[str, str]]:
    """What dead processes left in the engine, except containers that should keep running."""
    return {
        what: marks
        for what, marks in ours(client).items()
        if KEEP_LABEL not in marks and not own_processes.is_alive(marks.get(OWNER_LABEL, ""))
    }


def at_rest(client: Engine) -> dict[str, dict[str, str]]:
    """Waits until the engine has finished the requests of dead processes. Returns what they left there."""
    seen = of_the_dead(client)
    while True:
        time.sleep(0.3)
        again = of_the_dead(client)
        if again.keys() == seen.keys():
            return again
        seen = again


def on_the_host() -> set[str]:
    """The machine's iptables rules, queues and mounts."""
    lines: set[str] = set()
    for command in (["iptables-save"], ["ip6tables-save"], ["iptables-legacy-save"], ["tc", "qdisc", "show"]):
        if shutil.which(command[0]):
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            lines |= {f"{command[0]}: {line}" for line in done.stdout.splitlines()}
    mounts = Path("/proc/self/mountinfo").read_text().splitlines()
    return lines | {f"mount: {line.partition(' ')[2].partition(' ')[2]}" for line in mounts}


def wall_clock_s() -> float:
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)


@pytest.fixture
def room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for name in ("temporary", "next"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    for variable in [name for name in os.environ if name.startswith("SUNDER_")]:
        monkeypatch.delenv(variable)
    yield tmp_path
    with docker_engine() as client:
        tags = [tag for each in client.images.list(BUILT) for tag in each.tags]
        for tag in tags:
            client.images.remove(tag)


@pytest.fixture
def ended() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("moment", MOMENTS, ids=lambda m: f"{m.number}-{m.what}-{m.since}-{m.after_s}")
def test_the_next_run_removes_what_a_killed_harness_left(
    moment: Moment, room: Path, ended: contextlib.ExitStack
) -> None:
    node_image()
    before, clock_s = on_the_host(), wall_clock_s()
    victim = Victim(moment, room, ended)
    victim.reaches(moment.since)
    if moment.since == "injected":
        with docker_engine() as client:
            makers = [marks.get(OWNER_LABEL, "") for marks in ours(client).values()]
        assert {str(pid) for pid in victim.family()} & {maker.split("/")[2] for maker in makers if maker}
    with contextlib.suppress(subprocess.TimeoutExpired):
        victim.process.wait(moment.after_s)
    victim.kill(alone=moment.alone)
    if moment.what == "plant":
        wait_for(lambda: not victim.family())  # the process that runs the planted bug ends after its parent
    with docker_engine() as client:
        left = at_rest(client)
        runs = {marks.get(RUN_LABEL, "") for marks in left.values()} - {""}
        if moment.number % 4 == 0:
            world = stub_world(room / "next", "n1")
            world.run(world.start())
            # The new run has sent signals to the old processes, but has not waited until they end.
            wait_for(lambda: not victim.family())
        # Does the same as `sunder reap`, but leaves containers that should keep running.
        own_processes.end_orphans()
        reap_containers(client, all=False)
        scratch.remove_orphans()
        after = ours(client)
    assert [what for what in left if what in after] == [], victim.output.read_text()
    assert victim.family() == []
    assert scratch.orphans() == []
    assert list((room / "temporary").glob("sunder-*")) == []
    marks = ("SUNDER", "fuse.sunder", str(room), *(f"sunder-{run[:6]}" for run in runs))

    def new() -> list[str]:
        return [line for line in on_the_host() - before if any(mark in line for mark in marks)]

    # The engine removes the last iptables rule of a network after the network itself.
    with contextlib.suppress(AssertionError):
        wait_for(lambda: not new())
    assert new() == []
    assert abs(wall_clock_s() - clock_s) < 1
