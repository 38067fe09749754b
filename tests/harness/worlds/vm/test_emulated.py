"""The emulated machine repeats a run of etcd byte for byte. If it cannot run, it says what is missing."""

from __future__ import annotations

import io
import json
import os
import runpy
import shutil
import signal
import socket
import struct
import subprocess
import tarfile
import time
import zlib
from collections.abc import Callable, Sequence
from contextlib import closing
from importlib.metadata import version
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from building import declared_by
from commands import ROOT
from containers import needs_compose, node_image
from foreign_image import Tiny
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.cli.main import call
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import build_test, run_settings
from sunder.harness.config.loading import choose_system
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core import runner
from sunder.harness.core.cluster.cluster import Cluster
from sunder.harness.core.progress import Progress
from sunder.harness.core.session import open_session
from sunder.harness.judging.result import Recorded
from sunder.harness.reproduce import regression, replaying
from sunder.harness.reproduce.reseeding import branch
from sunder.harness.results.recording import Recording
from sunder.harness.worlds.containers import compose, image
from sunder.harness.worlds.vm import build, doctor, images, machine, recordings, saved
from sunder.harness.worlds.vm import requests as emulated
from sunder.harness.worlds.vm.build import Content
from sunder.harness.worlds.vm.machine import INSTALL, PAUSED, EmulatedMachine
from sunder.history import journal
from sunder.history.journal import MemoryJournal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses import schedule as schedules
from sunder.nemeses.schedule import Schedule, TimedOp

EXAMPLE = ROOT / "examples" / "lost-update"

ETCD = Settings(
    system="etcd",
    workload="register",
    world="vm",
    nemesis=("kill",),
    nodes=3,
    time_seconds=3,
    recovery_time_seconds=3,
    nemesis_interval_seconds=1,
    seed=7,
)


def answering(monkeypatch: pytest.MonkeyPatch, answer: emulated.Answer) -> list[tuple[bytes, bytes]]:
    """Replaces the machine with one that gives this answer. Returns the requests that it will receive."""
    requests: list[tuple[bytes, bytes]] = []

    def fake(
        _content: Content,
        nodes: bytes,
        sent: Sequence[bytes],
        tell: Callable[[bytes], None],
        _note: Callable[[str], None],
        _recordings: Path | None,
    ) -> bytes:
        requests.append((nodes, sent[0]))
        requests.extend((b"continuation", each) for each in sent[1:])
        progress = msgspec.json.encode(Progress(phase="safety", seconds=1, total_seconds=3, ok=8))
        tell(progress + b"\n" + progress[:20])  # the second line has not arrived completely
        tell(b"\x00\n{\xff}\n\x00")  # part of the compressed answer
        return zlib.compress(msgspec.msgpack.encode(answer))

    monkeypatch.setattr(saved, "answer", fake)
    return requests


def test_the_history_of_the_machine_is_judged_here(monkeypatch: pytest.MonkeyPatch) -> None:
    simulated = run_settings(Settings(workload="register", nemesis=(), time_seconds=2, seed=1))
    recorded = Recorded(journal=simulated.recorded.journal, logs={"n1": "ready"}, environment={})
    answering(monkeypatch, (recorded, b""))
    seen: list[Progress] = []
    outcome = run_settings(ETCD, progress=seen.append)
    assert (outcome.verdict, outcome.recorded.journal) == (simulated.verdict, simulated.recorded.journal)
    assert outcome.recorded.logs == {"n1": "ready"}
    assert [progress.ok for progress in seen] == [8]


def test_the_machine_learns_which_checkers_count(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = answering(monkeypatch, "none")
    with pytest.raises(UsageError):
        run_settings(replace(ETCD, checkers=("lost_writes",)))
    assert msgspec.msgpack.decode(requests[0][1], type=emulated.Request).settings.checkers == ("lost_writes",)


def test_a_mistake_that_the_machine_finds_is_the_users(monkeypatch: pytest.MonkeyPatch) -> None:
    answering(monkeypatch, "no such thing")
    with pytest.raises(UsageError, match="no such thing"):
        run_settings(ETCD)


def test_a_request_contains_only_what_changes_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = answering(monkeypatch, "none")
    for settings in (ETCD, replace(ETCD, runs="elsewhere"), replace(ETCD, seed=8)):
        with pytest.raises(UsageError):
            run_settings(settings)
    first, elsewhere, other_seed = requests
    assert first == elsewhere
    assert first[0] == other_seed[0] and first[1] != other_seed[1]  # the nodes start once for all seeds


def test_all_futures_begin_with_the_same_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = answering(monkeypatch, "none")
    for settings in (branch(ETCD, 2, 1), branch(ETCD, 2, 2)):
        with pytest.raises(UsageError):
            run_settings(settings)
    first, with_one, second, with_two = requests
    assert first == second and with_one != with_two
    assert msgspec.msgpack.decode(first[1], type=emulated.Request).until_seconds == 2
    # A branch of a branch repeats both earlier parts.
    with pytest.raises(UsageError):
        run_settings(branch(branch(ETCD, 2, 1), 2.5, 3))
    again, part, _ = requests[4:]
    assert again == first
    assert msgspec.msgpack.decode(part[1], type=emulated.Continuation) == emulated.Continuation(
        seed=1, until_seconds=2.5
    )


def test_the_request_of_a_branch_is_as_long_as_that_of_its_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, the machine reads it in another time, and the histories differ from their first event."""
    requests = answering(monkeypatch, "none")
    for settings in (ETCD, branch(ETCD, 2, 1), branch(ETCD, 1.5, 1)):
        with pytest.raises(UsageError):
            run_settings(settings)
    assert len({len(request) for nodes, request in requests if nodes != b"continuation"}) == 1


def test_the_settings_of_the_run_decide_what_is_judged() -> None:
    """The machine starts the nodes with only some settings, and gets the others when the nodes run."""
    settings = configuration.resolve(
        {"workload": "register", "nemesis": "wipe", "unrestricted": True, "time": "1s", "seed": 1}
    )
    restricted = replace(settings, unrestricted=False)
    cluster = Cluster.open(build_test(restricted))
    cluster.database.test = build_test(settings)
    recorded = open_session(cluster).record(runner.run_rounds)
    assert "lost_writes" in declared_by(restricted)
    assert "lost_writes" not in journal.read_journal(recorded.journal).header.guarantees


def test_the_machine_gets_the_files_that_a_plugin_uses(
    monkeypatch: pytest.MonkeyPatch, at_home: Path
) -> None:
    requests = answering(monkeypatch, "none")
    (at_home / "server.txt").write_text("serve")
    (at_home / "other.txt").write_text("not needed")
    (at_home / "own_part.py").write_text("import yaml\n")
    (at_home / "own_served.py").write_text("""
import own_part
import sunder
from pathlib import Path

class Served(sunder.Database):
    port = 8000
    def command(self, node, nodes): return "true"
    def files(self, node, nodes): return {"server": Path("server.txt").read_text()}

class Client(sunder.Client):
    def read(self, key): ...
    def write(self, key, value): ...
""")
    name = plugins.system_in("own_served.py")
    assert plugins.requirements() == (f"PyYAML=={version('PyYAML')}",)
    with pytest.raises(UsageError):
        run_settings(configuration.resolve({"system": name, "world": "vm"}))
    start = msgspec.msgpack.decode(requests[0][0], type=emulated.Start)
    with tarfile.open(fileobj=io.BytesIO(start.archives[0])) as tar:
        assert tar.getnames() == ["root/own_part.py", "root/own_served.py", "root/server.txt"]
    assert start.plugins == ["/root/own_served.py"]


def test_a_project_loads_from_the_files_that_the_machine_gets(
    monkeypatch: pytest.MonkeyPatch, at_home: Path
) -> None:
    requests = answering(monkeypatch, "none")
    shutil.copy(EXAMPLE / "client.py", "own_counters.py")
    for name in ("server", "node.conf", "secret"):
        Path(name).write_text("$NODE")
    Path("sunder.yaml").write_text(
        "{name: counters, client: own_counters.py, command: ./server, files: [server], templates: ['node.conf:conf']}"
    )
    call(["run", "--world", "vm"])
    start = msgspec.msgpack.decode(requests[0][0], type=emulated.Start)
    for archive in start.archives:
        subprocess.run(["tar", "-xz"], input=archive, check=True)
    assert start.plugins == ["/root/sunder.yaml"] and not Path("root/secret").exists()
    assert plugins.system_in("root/sunder.yaml") == "counters"


def test_the_machine_gets_the_release_of_a_database(monkeypatch: pytest.MonkeyPatch, at_home: Path) -> None:
    requests = answering(monkeypatch, "none")
    for folder in ("old", "new"):
        (at_home / folder).mkdir()
        (at_home / folder / "etcd").write_text(folder)
    releases = {"release": "old", "upgrade_to": str(at_home / "new")}
    with pytest.raises(UsageError):
        run_settings(configuration.resolve({"system": "etcd", "world": "vm", "options": releases}))
    start = msgspec.msgpack.decode(requests[0][0], type=emulated.Start)
    with tarfile.open(fileobj=io.BytesIO(start.archives[1])) as tar:
        assert {"root/old/etcd", f"{at_home}/new/etcd".lstrip("/")} <= {*tar.getnames()}


@needs_compose
def test_the_machine_gets_the_folders_that_services_mount(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(
        "sunder.harness.worlds.containers.engine.engine", lambda _: SimpleNamespace(close=lambda: None)
    )
    monkeypatch.setattr(images, "_id", lambda _client, name: f"id of {name}")
    (tmp_path / "conf").mkdir()
    file = tmp_path / "compose.yaml"
    volumes = ["./conf:/etc/db:ro", "./conf:/copy", "named:/data", "/dev/null:/null"]
    file.write_text(
        json.dumps(
            {"services": {"n1": {"image": "db:8@sha256:12ab", "volumes": volumes}}, "volumes": {"named": {}}}
        )
    )
    project, ids, folders = images.find_images(compose.read_project(file))
    assert ids == {"db:12ab": "id of db:8@sha256:12ab"}
    assert folders == {"/opt/sunder/files/0": tmp_path / "conf"}
    assert project.services["n1"]["image"] == "db:12ab"
    sources = [each["source"] for each in project.services["n1"]["volumes"]]
    assert sources == ["/opt/sunder/files/0", "/opt/sunder/files/0", "named", "/dev/null"]


def test_running_containers_cannot_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DATABASES, "tiny", Tiny)
    with pytest.raises(UsageError, match="add --world docker, or leave --containers out"):
        configuration.resolve({"system": "tiny", "world": "vm", "containers": "db1"})


def test_the_simulator_repeats_the_built_in_store() -> None:
    for flags in ({}, {"mutant": "hint-pop-first"}):
        with pytest.raises(UsageError, match="dynamo repeats exactly in the simulator"):
            configuration.resolve({"world": "vm", **flags})


def schedule_of(settings: Settings, *ops: TimedOp, **more: Any) -> Schedule:
    """The schedule of a run of etcd in the emulated machine."""
    config = configuration.record_settings(settings, {})
    nodes = ("n1", "n2", "n3")
    return Schedule(
        seed=7, world="vm", system="etcd", workload="register", nodes=nodes, ops=ops, config=config, **more
    )


def test_a_regression_test_repeats_exactly_the_schedule_that_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = answering(monkeypatch, "none")
    monkeypatch.setattr(doctor, "emulator_problem", lambda: "")
    ops = (TimedOp(0, 0, "put", "k0", 1), TimedOp(1_000_000, 0, "get", "k0", order=1))
    schedule = schedule_of(ETCD, *ops, keys=("k0",))
    with pytest.raises(UsageError, match="none"):
        regression.replay_in_test(msgspec.to_builtins(schedule), world="vm")
    request = msgspec.msgpack.decode(requests[0][1], type=emulated.Request)
    assert len(schedules.load_schedule(request.schedule).ops) == len(ops)


def test_shrinking_ends_with_exactly_the_run_that_the_emitted_test_repeats(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """In the emulated machine, a request with other bytes could change the timing, and hide the failure."""
    settings = replace(ETCD, runs=str(tmp_path / "runs"), options=(("reads", "local"),))
    schedule = schedule_of(
        settings,
        TimedOp(1_000_000, 0, "put", "k0", 1, order=0),
        TimedOp(2_000_000, 1, "put", "k1", 2, order=2),
        TimedOp(9_000_000, 1, "get", "k0", order=4),
        concurrency=settings.concurrency,
        end=2_000_000_000,
        keys=("k0", "k1"),
    )
    requests: list[emulated.Request] = []

    def fake(_content: Content, _nodes: bytes, packed: Sequence[bytes], *_: object) -> bytes:
        """Returns a history in which every read misses all writes."""
        requests.append(request := msgspec.msgpack.decode(packed[0], type=emulated.Request))
        same = {
            name: getattr(schedule, name)
            for name in ("world", "system", "workload", "nodes", "seed", "config")
        }
        journal = MemoryJournal(Header(**same, guarantees=declared_by(settings)))
        recorder = Recorder(journal, count(0, 1_000_000).__next__)
        for op in schedules.load_schedule(request.schedule).ops:
            invoked = recorder.invoke(Op(op.thread, "invoke", op.f, op.key, op.value, node="n1"))
            recorder.complete(invoked.complete_as("ok", op.value))
        recorded = Recorded(journal=journal.bytes(), logs={}, environment={})
        return zlib.compress(msgspec.msgpack.encode((recorded, b"")))

    monkeypatch.setattr(saved, "answer", fake)
    monkeypatch.setattr(doctor, "emulator_problem", lambda: "")
    first = run_settings(settings, schedule)
    run = Recording.begin(settings)
    run.save(first)
    file = tmp_path / "test_it.py"
    requests.clear()
    assert call(["shrink", str(run.folder), "--emit", str(file)]) == 0
    *tries, confirmed = requests
    assert [len(schedules.load_schedule(each.schedule).ops) for each in tries] == [2], (
        "the proof says what is needed"
    )
    assert [each.lean for each in requests] == [True, False]
    [test] = [each for name, each in runpy.run_path(str(file)).items() if name.startswith("test_")]
    with pytest.raises(AssertionError, match="Stale read"):
        test()
    assert call(["replay", str(tmp_path / "runs" / "latest")]) == 0
    assert requests[-2:] == [confirmed, confirmed]


def test_a_change_of_the_node_image_needs_a_new_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    content = Content(("etcd-server",), "etcd")
    before = build.machine_digest(content, "QEMU 7")
    monkeypatch.setattr(image, "SETTINGS", ("ENTRYPOINT true",))
    assert build.machine_digest(content, "QEMU 7") != before


def test_images_that_differ_only_in_their_dates_become_equal(tmp_path: Path) -> None:
    def packed(files: dict[str, bytes], date: int) -> bytes:
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w") as tar:
            for name, data in files.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mtime = len(data), date
                tar.addfile(entry, io.BytesIO(data))
        return content.getvalue()

    def rewritten(program: bytes, date: int) -> bytes:
        layer = {
            "usr/bin/db": program,
            "usr/lib/db.pyc": b"\xa7\r\r\n" + struct.pack("<III", 0, date, 9) + b"code",
            "etc/shadow": b"root:*:%d:0:99999:7:::\n" % (date // 86400),
            "var/log/apt/history.log": str(date).encode(),
        }
        image = {
            "layer": packed(layer, date),
            "config": json.dumps(
                {"architecture": "amd64", "os": "linux", "created": date, "config": {}}
            ).encode(),
            "manifest.json": b'[{"Config": "config", "Layers": ["layer"]}]',
        }
        (tmp_path / "saved").write_bytes(packed(image, date))
        build.rewrite(tmp_path / "saved", tmp_path / "rewritten", is_own=True)
        return (tmp_path / "rewritten").read_bytes()

    assert rewritten(b"version 1", 1_700_000_000) == rewritten(b"version 1", 1_800_000_000)
    assert rewritten(b"version 1", 1_700_000_000) != rewritten(b"version 2", 1_700_000_000)


def test_the_doctor_asks_for_qemu(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda _program: None)
    found = doctor.examine_emulator()
    assert found.checks[0].advice == INSTALL
    assert {support.remedy for support in found.supports.values()} == {INSTALL}


def interrupted(
    monkeypatch: pytest.MonkeyPatch, folder: Path, *, files_mb: int = 0
) -> tuple[subprocess.Popen[bytes], int]:
    """Interrupts the start of a machine. Returns the process of its emulator, and the file descriptor of its memory."""
    emulator = folder / "emulator"
    emulator.write_text("#!/bin/sh\nexec sleep 60\n")
    emulator.chmod(0o755)
    (folder / machine.FILES).touch()
    os.truncate(folder / machine.FILES, files_mb * 1_000_000)
    started: list[tuple[subprocess.Popen[bytes], int]] = []

    def interrupt(made: EmulatedMachine, _path: Path) -> None:
        started.append((vars(made)["_process"], vars(made)["_memory"]))
        raise KeyboardInterrupt

    monkeypatch.setattr(machine, "QEMU", str(emulator))
    monkeypatch.setattr(EmulatedMachine, "_connect", interrupt)
    with pytest.raises(KeyboardInterrupt):
        EmulatedMachine(folder, folder, {})
    return started[0]


def test_an_interrupt_during_the_start_ends_the_machine(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    process, memory = interrupted(monkeypatch, tmp_path)
    assert process.returncode == -signal.SIGKILL
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(memory)


@pytest.mark.parametrize(("files_mb", "memory_mb"), [(800, "4096"), (1400, "8192")])
def test_a_machine_with_many_files_has_more_memory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, files_mb: int, memory_mb: str
) -> None:
    process, _ = interrupted(monkeypatch, tmp_path, files_mb=files_mb)
    assert isinstance(process.args, list)
    assert process.args[process.args.index("-m") + 1] == memory_mb


def test_an_incomplete_state_is_deleted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def save(state: Path) -> None:
        (state / machine.MEMORY).touch()
        raise OSError("the disk is full")

    paused = SimpleNamespace(wait=lambda: machine.PAUSED, output=bytes, save=save, close=lambda: None)
    monkeypatch.setattr(saved, "EmulatedMachine", lambda *_, **__: paused)
    monkeypatch.setattr(saved, "CACHE", tmp_path)
    monkeypatch.setattr(saved, "emulator", lambda: "QEMU 7")
    content = Content((), "etcd")
    folder = tmp_path / build.machine_digest(content, "QEMU 7")
    folder.mkdir()
    (folder / machine.FILES).touch()
    with pytest.raises(OSError, match="full"):
        saved.prepare_machine(content, b"", [], lambda _: None)
    assert {each.name for each in folder.iterdir()} == {"lock", machine.FILES}


def test_the_machine_can_reset_the_terminal_when_it_ends(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    emulator = tmp_path / "emulator"
    emulator.write_text(
        f"#!/bin/sh\ncd {tmp_path}\ntrap 'touch reset; exit' TERM\ntouch ready\nwhile :; do sleep 0.01; done\n"
    )
    emulator.chmod(0o755)
    (tmp_path / machine.FILES).touch()
    (tmp_path / "answer").touch()
    here, there = socket.socketpair()
    there.sendall(b'{"return": {}}\n')
    monkeypatch.setattr(machine, "QEMU", str(emulator))
    monkeypatch.setattr(EmulatedMachine, "_connect", lambda *_: here)
    with there, closing(EmulatedMachine(tmp_path, tmp_path, {})):
        while not (tmp_path / "ready").exists():
            time.sleep(0.01)
    assert (tmp_path / "reset").exists()


@pytest.mark.nightly
@pytest.mark.docker
def test_a_program_in_containers_repeats_its_run_exactly(
    monkeypatch: pytest.MonkeyPatch, at_home: Path
) -> None:
    assert doctor.emulator_problem() == ""
    monkeypatch.setenv("PYTHON", node_image())  # its usual base would be pulled
    shutil.copytree(EXAMPLE, at_home, dirs_exist_ok=True)
    chosen = {
        **choose_system({}),
        "world": "vm",
        "nemesis": "kill",
        "nemesis-interval": "1s",
        "time": "3s",
        "recovery-time": "3s",
        "rate": 20,
        "seed": 7,
    }
    settings = configuration.resolve(chosen)
    first, second = run_settings(settings), run_settings(settings)
    assert first.verdict in (Valid.VALID, Valid.INVALID), first.message  # this program may lose an addition
    assert first.history.header.nodes == ("counter1", "counter2")
    assert any(operation.f == "kill" for operation in first.history.nemesis)
    assert first.recorded.journal == second.recorded.journal


@pytest.mark.nightly
@pytest.mark.docker
def test_a_seed_repeats_the_history_of_etcd(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    if missing := doctor.emulator_problem():
        pytest.skip(missing)
    first, second = run_settings(ETCD), run_settings(ETCD)
    assert first.verdict is Valid.VALID, first.message
    assert any(operation.f == "kill" for operation in first.history.nemesis)
    assert first.recorded.journal == second.recorded.journal
    # Start the nodes again, and pause the machine during the run. Neither may change the history.
    for part in (saved.ENGINE, machine.KERNEL):
        for found in saved.CACHE.glob(f"*/{part}"):
            (tmp_path / found.parent.name).mkdir(exist_ok=True)
            (tmp_path / found.parent.name / part).symlink_to(found)
    monkeypatch.setattr(saved, "CACHE", tmp_path)
    other = run_settings(branch(ETCD, 2, 8))
    begin = other.recorded.journal[: len(other.recorded.journal) // 4]
    assert begin in first.recorded.journal
    assert other.recorded.journal != first.recorded.journal


RACY = """
import hashlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

values = {}

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(b"%d" % values.get(self.path, 0))

    def do_POST(self):
        value = values.get(self.path, 0) + int(self.rfile.read(int(self.headers["Content-Length"])))
        hashlib.sha256(bytes(8000))  # computes without Python's global lock, so other threads can overtake this one
        values[self.path] = value  # the bug: another thread may have added something
        self.answer(b"")

    def answer(self, content):
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""

SYSTEM = f"""
class Racy(sunder.Database):
    port = 8000
    packages = {DATABASES["etcd"].packages}  # so both use the same machine

    def command(self, node, nodes):
        return "python3 server.py"

    def files(self, node, nodes):
        return {{"server.py": {RACY!r}}}
"""


@pytest.mark.nightly
@pytest.mark.docker
def test_a_seed_repeats_a_race_between_two_threads(at_home: Path) -> None:
    if missing := doctor.emulator_problem():
        pytest.skip(missing)
    (at_home / "own_racy.py").write_text((EXAMPLE / "client.py").read_text() + SYSTEM)
    chosen = {
        "system": plugins.system_in("own_racy.py"),
        "workload": "counter",
        "world": "vm",
        "nemesis": "none",
        "nodes": 1,
        "keys": 2,
        "time": "10s",
    }
    for seed in range(10):
        settings = configuration.resolve({**chosen, "seed": seed})
        first = run_settings(settings)
        if first.verdict is Valid.INVALID:
            break
    assert first.verdict is Valid.INVALID, "ten seeds have not shown the race"
    assert first.recorded.journal == run_settings(settings).recorded.journal


FAULTS = """
- {at: 1s, fault: impair, nodes: n1, loss_percent: 30, for: 500ms}
- {at: 2s, fault: impair, nodes: n2, reorder_percent: 30, for: 500ms}
- {at: 3s, fault: impair, nodes: n3, delay: 80ms, for: 500ms}
- {at: 5s, fault: reset-connections, links: [n1>n2, n3>n1]}
- {at: 6s, fault: slow-fsync, nodes: n1, factor: 20, for: 500ms}
- {at: 7s, fault: power-loss, nodes: n2, for: 500ms}
- {at: 11s, fault: throttle, nodes: n1, percent: 20, for: 500ms}
- {at: 12s, fault: skew, offsets: {n2: 20s}, for: 500ms}
- {at: 13s, fault: strobe, nodes: [n3], step: 800ms, period: 500ms, for: 500ms}
- {at: 14s, fault: stop, nodes: n1, for: 500ms}
- {at: 16s, fault: partition, shape: isolate, nodes: n2, for: 500ms}
"""


@pytest.mark.nightly
@pytest.mark.docker
def test_faults_do_not_depend_on_the_kernel_of_the_host(tmp_path: Path) -> None:
    if missing := doctor.emulator_problem():
        pytest.skip(missing)
    file = tmp_path / "faults.yaml"
    file.write_text(FAULTS)
    settings = configuration.resolve(
        {
            "system": "etcd",
            "world": "vm",
            "nodes": 3,
            "time": "17s",
            "rate": 30,
            "faults": str(file),
            "seed": 1,
        }
    )
    outcome = run_settings(settings)
    assert outcome.verdict is Valid.VALID, outcome.message
    assert not replaying.find_ineffective_faults(outcome)


def test_the_machine_reads_only_recordings_that_were_made_on_this_computer(tmp_path: Path) -> None:
    known, made, kept = tmp_path / "known", tmp_path / "recording", tmp_path / "run.recording"
    made.write_bytes(b"events")
    recordings.keep_recording(made, kept, known)
    assert recordings.is_known(kept, known)
    kept.write_bytes(b"events of a stranger")
    assert not recordings.is_known(kept, known)
    assert not recordings.is_known(kept, tmp_path / "missing")


def test_a_failed_control_in_the_machine_is_a_mistake_and_no_state_is_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    output = saved.ANSWER + zlib.compress(msgspec.msgpack.encode("a control has failed"))
    machine = Mock(wait=lambda: PAUSED, output=lambda: output)
    monkeypatch.setattr(saved, "EmulatedMachine", Mock(return_value=machine))
    with pytest.raises(UsageError, match="a control has failed"):
        saved._save(tmp_path, None, {"nodes": b""}, tmp_path / "state")  # pyright: ignore[reportPrivateUsage]
    machine.save.assert_not_called()


def test_a_silent_machine_does_not_keep_a_run_from_ending(tmp_path: Path) -> None:
    (tmp_path / "console").write_text("booting")
    ours, qemu = socket.socketpair()
    silent = EmulatedMachine.__new__(EmulatedMachine)
    silent.__dict__.update(outputs=tmp_path, _control=ours, _received=b"", _events=[])
    with ours, qemu, pytest.raises(MachineProblem, match="no sign of life for 0 s: booting"):
        silent.wait(silence_s=0)
