"""Child processes end with their parent, even after SIGKILL, and `sunder reap` removes what is left.

Each run in containers ends all orphans of the machine, so the tests that watch one run `alone`.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from commands import SOURCE, printed
from waiting import wait_for

from sunder.harness.common import own_processes, scratch

HARNESS = [sys.executable, "-P", "-m", "sunder"]


@pytest.fixture
def room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A separate directory for temporary folders, also for child processes."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(SOURCE))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    return tmp_path


@pytest.fixture
def dead(room: Path) -> Path:
    """The temporary folder of a process that was killed."""
    program = (
        "from sunder.harness.common import scratch; import time\n"
        "with scratch.folder('bug') as made: print(made, flush=True); time.sleep(60)"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as maker:
        assert maker.stdout is not None
        made = Path(maker.stdout.readline().strip())
        assert scratch.orphans() == []
        maker.kill()
    (made / "copy").mkdir()
    return made


def test_only_folders_of_dead_processes_are_removed(room: Path, dead: Path) -> None:
    stranger = room / "sunder-bug-of-somebody"
    stranger.mkdir()
    (room / f"{dead.name}x").symlink_to(stranger)
    with scratch.folder("bug") as living:
        assert scratch.orphans() == [dead]
        assert scratch.remove_orphans() == [dead]
        assert living.is_dir()
        assert stranger.is_dir()
    assert not dead.exists()
    assert not living.exists()


def test_reap_lists_folders_and_then_removes_them(dead: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Ignore orphaned processes, because other tests may have left some.
    monkeypatch.setattr(own_processes, "orphans", list[int])
    told = printed(["reap", "--dry-run"], 255)
    assert told.out == f"would remove folder {dead}\n"
    assert "could not look for containers and networks: No Docker engine answers" in told.err
    assert dead.is_dir()
    assert printed(["reap"], 255).out == f"removed folder {dead}\n"
    assert not dead.exists()


def started_by(label: str) -> list[int]:
    """Returns the orphaned processes that were started with this label."""
    found: list[int] = []
    for pid in own_processes.orphans():
        with contextlib.suppress(OSError):  # it has ended
            if f"{own_processes.PARENT_VARIABLE}={label}".encode() in Path(
                f"/proc/{pid}/environ"
            ).read_bytes().split(b"\0"):
                found.append(pid)
    return found


@pytest.mark.docker
@pytest.mark.alone
def test_a_run_of_a_planted_bug_ends_when_its_command_is_killed(room: Path) -> None:
    command = ["run", "--plant", "no-dots", "--time", "10m", "--seed", "1", "--runs", str(room / "runs")]
    with subprocess.Popen(
        [*HARNESS, *command], cwd=room, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as killed:
        label = own_processes.unique_id(killed.pid)
        wait_for(lambda: list(room.glob("runs/*/*/history.jsonl.gz")))
        killed.kill()
    assert not own_processes.is_alive(label)
    wait_for(lambda: not started_by(label))
    (left,) = scratch.orphans()
    assert scratch.remove_orphans() == [left]


@pytest.mark.docker
@pytest.mark.alone
def test_workers_end_when_their_campaign_is_killed(room: Path) -> None:
    (room / "campaign.yaml").write_text("{defaults: {time: 10m}, seeds: 4, workers: 2}")
    with subprocess.Popen(
        [*HARNESS, "campaign", "campaign.yaml", "--plant", "no-dots"],
        cwd=room,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as killed:

        def children() -> list[str]:
            tasks = Path(f"/proc/{killed.pid}/task").glob("*/children")
            return [pid for task in tasks for pid in task.read_text().split()]

        wait_for(lambda: len(children()) == 2)
        workers = [own_processes.unique_id(int(pid)) for pid in children()]
        killed.kill()
    wait_for(lambda: not any(map(own_processes.is_alive, workers)))
    assert scratch.remove_orphans()
    assert list(room.glob("sunder-*")) == []


@pytest.mark.docker
@pytest.mark.alone
def test_orphans_that_did_not_notice_the_death_of_their_parent_are_ended(room: Path) -> None:
    program = (
        "import os, subprocess, sys; from sunder.harness.common.own_processes import child_environment\n"
    )
    program += "print(subprocess.Popen(['sleep', '60'], env=child_environment(os.environ), stdout=2).pid)"
    said = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=True)
    pid = int(said.stdout)
    label = own_processes.unique_id(pid)
    assert pid in own_processes.orphans()
    assert pid in own_processes.end_orphans()
    assert not own_processes.is_alive(label)


def test_a_process_ends_at_once_if_its_parent_is_already_dead(room: Path) -> None:
    boot, namespace, pid, start = own_processes.unique_id().split("/")
    told = {**os.environ, own_processes.PARENT_VARIABLE: f"{boot}/{namespace}/{pid}/{int(start) + 1}"}
    done = subprocess.run([*HARNESS, "doctor", "--world", "sim"], env=told, capture_output=True, check=False)
    # Either the process ends itself, or another test that removes orphans ends it.
    assert done.returncode in (128 + signal.SIGTERM, -signal.SIGTERM)


def test_a_client_in_lockstep_is_no_orphan_although_it_sees_another_boot() -> None:
    parent = {own_processes.PARENT_VARIABLE: "00000000-0000-4000-8000-000000000000/1/2/3"}
    with subprocess.Popen(
        ["/bin/sh", "-c", "echo; read x"], env=parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as client:
        assert client.stdout and client.stdout.readline()
        assert client.pid not in own_processes.orphans()
