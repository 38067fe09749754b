"""`--world lockstep`, as a user meets it."""

import gzip
import html
import json
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from itertools import groupby
from pathlib import Path

import dpkt
import pytest
from commands import ROOT, a_year_later, count_lines, environment, python, refused, run_tests
from containers import needs_compose, node_image
from dask_machines import machines
from waiting import wait_for

from sunder import check
from sunder.harness.common import exits
from sunder.harness.config import plugins
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    Branch,
    NewSeed,
)
from sunder.harness.reproduce.attempts import Maker, Original
from sunder.harness.reproduce.changes import find_common_ns
from sunder.harness.reproduce.replaying import Runner
from sunder.history import capture
from sunder.history.generator import SECOND
from sunder.history.journal import read_journal
from sunder.lockstep import TRACE
from sunder.nemeses.fault import Kill, Restart
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

RUN = "run --client tiny_store.py --world lockstep --nodes 2 --concurrency 2 --keys 4 --rate 20 --seed 1"
DATA = "/var/lib/sunder"
POWER_LOSS = "- {at: 0.6s, fault: power-loss, nodes: n1, for: 0.3s}"


def sunder(words: str, at: Path, code: int = 0, **variables: str) -> str:
    done = python("-m", "sunder", *shlex.split(words), at=at, COLUMNS="500", **variables)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def read_run(place: Path) -> dict[str, object]:
    folder = place / "runs/latest"
    logs = {each.name: each.read_text() for each in folder.glob("nodes/*")}
    history = gzip.decompress((folder / "history.jsonl.gz").read_bytes())
    return {
        "history": history,
        "trace": json.loads((folder / "environment.json").read_text())["trace"],
        **logs,
    }


@pytest.fixture
def place(tmp_path: Path) -> Path:
    shutil.copy(Path(__file__).with_name("tiny_store.py"), tmp_path)
    return tmp_path


@pytest.fixture(scope="module")
def failure(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    """A folder with a run that has lost a write for lack of an fsync, and what the run has printed."""
    place = tmp_path_factory.mktemp("failure")
    shutil.copy(Path(__file__).with_name("tiny_store.py"), place)
    (place / "faults.yaml").write_text(POWER_LOSS)
    return place, sunder(f"{RUN} --time 1s --faults faults.yaml --option syncs=false", place, 1)


@pytest.fixture
def failed(failure: tuple[Path, str], tmp_path: Path) -> Path:
    return Path(shutil.copytree(failure[0], tmp_path / "copy", symlinks=True))


@pytest.mark.slow
def test_a_seed_gives_the_same_run_with_all_kinds_of_faults_wherever_it_runs(place: Path) -> None:
    faults = "partition,kill,stop,new-address,pause,throttle,clock,network,power,slow-disk,client"
    words, runs = f"{RUN} --time 4s --nemesis {faults} --set preempt=200", list[dict[str, object]]()
    for padding in ("", "x" * 3000):
        sunder(words, place, PADDING=padding)
        runs.append(read_run(place))
        (place / f"other{len(padding)}.py").touch()
    assert runs[0] == runs[1] and "the store is ready" in str(runs[0]["n1.log"])
    assert "all times are simulated" in (place / "runs/latest/report.html").read_text()


DRIVER_WITH_A_SET = """
import os, time, tiny_store

class Server:
    def __init__(self, delay): self.delay = delay

OTHERS = [Server(0) for _ in os.listdir()]  # they move all later objects

class Client(tiny_store.Client):
    def read(self, key):
        time.sleep(next(iter({Server(n / 1000) for n in range(20)})).delay)
        return super().read(key)

class Own(tiny_store.Tiny):
    client = Client
"""


@pytest.mark.slow
def test_a_driver_repeats_although_it_keeps_objects_in_a_set(place: Path) -> None:
    (place / "own.py").write_text(DRIVER_WITH_A_SET)
    sunder(f"{RUN.replace('tiny_store', 'own')} --nodes 1 --time 1s --nemesis none", place)
    for number in range(50):
        (place / f"other{number}").touch()
    assert "byte for byte" in sunder("replay runs/latest --plugin own.py", place)


@pytest.mark.slow
def test_a_missing_fsync_is_found_and_run_twice(failure: tuple[Path, str]) -> None:
    place, printed = failure
    assert "Lost write" in printed
    [after] = re.findall(r"(?s)\n(clue     n1 acknowledged .*destroyed.*\nnext [^\n]*)", printed)
    assert count_lines(after) <= 6
    assert json.loads((place / "runs/latest/environment.json").read_text())["again"] == "same"
    assert find_command(place, "--times").endswith("--plugin tiny_store.py --world docker --times 3")


def find_command(place: Path, option: str) -> str:
    page = html.unescape((place / "runs/latest/report.html").read_text())
    return re.findall(rf"<code>sunder ([^<]* {option} [^<]*)", page)[0]


@pytest.mark.slow
def test_the_report_shows_the_write_before_the_power_loss_and_offers_the_traffic(failed: Path) -> None:
    page = (failed / "runs/latest/report.html").read_text()
    assert re.search(
        r"writes \S*log: \[&quot;<mark>.*?never synced.*?power-loss n1.*?loses \d+ bytes of \S*log", page
    )
    assert re.search(
        r"(?m)^0\.9\d{5} s n1 the store is ready$", (failed / "runs/latest/nodes.log").read_text()
    )
    sunder(find_command(failed, "--pcap"), failed)
    with (failed / "traffic.pcap").open("rb") as file:
        packets = [dpkt.ip.IP(packet) for _, packet in dpkt.pcap.Reader(file)]
    assert (2, 1, 7000, b'["k') in {(p.src[-1], p.dst[-1], p.tcp.dport, p.tcp.data[:3]) for p in packets}


DESTROYING = """
import ctypes, mmap, os, sys
os.chdir(sys.argv[1])
for path, flags in (("missing", os.O_RDONLY), ("missing/file", os.O_CREAT)):
    try:
        os.open(path, flags)
    except FileNotFoundError:
        pass
os.pwrite(fd := os.open("x", os.O_RDWR | os.O_CREAT | os.O_DSYNC), b"\\1", 4096)
mmap.mmap(fd, 4096).flush()
os.sync()
os.link("x", "y")
ctypes.CDLL(None).renameat2(-100, b"x", -100, b"y", 2)
for name in "abc":
    with open(name, "wb") as file:
        file.write(b"\\1" * 10)
os.truncate("a", 8)
os.ftruncate(os.open("a", os.O_WRONLY), 5)
os.truncate("a", 7)
os.open("a", os.O_WRONLY | os.O_TRUNC)
os.rename("b", "a")
os.unlink("c")
os.mkdir("d")
os.rename("a", "d")
"""


@pytest.mark.slow
def test_the_capture_has_each_call_that_destroys_data(place: Path) -> None:
    (place / "destroy.py").write_text(DESTROYING)
    before = f"test -e {DATA}/log || python3 -S {place}/destroy.py {DATA}"
    (place / "faults.yaml").write_text(POWER_LOSS)
    sunder(f"{RUN} --time 1s --faults faults.yaml --option syncs=false --option 'before={before}'", place, 1)
    events = [each for each in capture.read(place / "runs/latest/capture.msgpack.gz") if each.node == "n1"]
    calls = [each for each in events if each.kind in ("truncate", "rename", "unlink")]
    assert [(each.kind, each.target, each.offset, each.size) for each in calls] == [
        ("truncate", f"{DATA}/a", 8, 2),
        ("truncate", f"{DATA}/a", 5, 3),
        ("truncate", f"{DATA}/a", 0, 7),
        ("rename", f"{DATA}/a", 0, 10),
        ("unlink", f"{DATA}/c", 0, 10),
        ("rename", f"{DATA}/d", 0, 10),
    ]
    assert calls[3].content == f"{DATA}/b".encode()
    assert [each.done_ns is not None for each in calls[3:]] == [True, True, False]
    others = [each for each in events if each.kind in ("sync", "link", "exchange") and each.done_ns]
    assert [(each.kind, each.target, each.offset, each.size) for each in others[:5]] == [
        ("sync", f"{DATA}/x", 4096, 4096),
        ("sync", f"{DATA}/x", 0, 4096),
        ("sync", "", 0, 0),
        ("link", f"{DATA}/y", 0, 4097),
        ("exchange", f"{DATA}/y", 0, 4097),
    ]
    opened = [each.target for each in events if each.kind == "open"]
    assert f"{DATA}/x" in opened and not any("missing" in each for each in opened)


@pytest.mark.slow
def test_the_capture_has_the_bytes_that_a_power_loss_has_changed(failed: Path) -> None:
    events = capture.read(failed / "runs/latest/capture.msgpack.gz")
    own = [each for each in events if (each.node, each.target) == ("n1", f"{DATA}/log")]
    changes, log = [each for each in own if each.kind in ("write", "loss")], bytearray()
    for each in changes:
        assert each.kind == "loss" or each.offset == len(log), "an append shows where the file ends"
        log[each.offset : each.offset + each.size] = each.content
    assert [kind for kind, _ in groupby(each.kind for each in changes)] == ["write", "loss", "write"]


@pytest.mark.slow
def test_a_refused_replay_is_not_announced_and_the_page_has_the_whole_command(failed: Path) -> None:
    told = sunder("explain runs/latest --budget 0", failed, 1)
    assert "replaying" not in told
    assert re.search(r"Then run: sunder explain runs/\S+ --option syncs=VALUE --plugin tiny_store.py\n", told)


@pytest.mark.slow
def test_the_replay_for_a_stack_has_a_time_limit(failed: Path) -> None:
    code = (
        "import sys; from sunder.harness.cli import main; from sunder.harness.cli.commands import explain\n"
    )
    code += "explain.STACK_SECONDS = 0.5; main.call(sys.argv[1:])"
    done = python("-c", code, "explain", "runs/latest", "--budget=0", "--plugin=tiny_store.py", at=failed)
    assert "The replay takes too long" in done.stdout, done.stdout + done.stderr


DEBUG = "debug runs/latest --plugin tiny_store.py"
GDB_SCRIPT = """
break write if $rdi == 3 && $rdx > 1
continue
printf "before: %s\\n", (char *) $rsi
stepi 20
delete
break fsync
continue
monitor time
printf "after: descriptor %d\\n", $rdi
set $rdi = 0
"""


@pytest.mark.slow
def test_gdb_follows_a_node_through_a_restart_and_changes_nothing(failed: Path) -> None:
    (failed / "script").write_text(GDB_SCRIPT)
    printed = sunder(f"{DEBUG} n1@0.3s --debugger gdb --script script", failed, exits.USAGE)
    assert re.search(r'(?s)before: \["k.*after: descriptor 4', printed)
    assert re.search(r"(?s)python3\S* ends on n1.*starts on n1.*\n0\.9\d+ s\n", printed)
    assert "Could not write register" in printed and "the same as the run, byte for byte" in printed


@pytest.mark.nightly
def test_an_editor_can_attach_to_a_port(failed: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    words = [
        sys.executable,
        "-m",
        "sunder",
        *DEBUG.split(),
        "n1@0.3s",
        "--debugger",
        "gdb",
        "--listen",
        str(port),
    ]
    with subprocess.Popen(words, cwd=failed, env=environment(), stderr=subprocess.PIPE, text=True) as child:
        assert child.stderr and any("waiting for gdb" in line for line in child.stderr)
        editor = ["gdb", "-batch", "-ex", f"target remote 127.0.0.1:{port}", "-ex", "backtrace"]
        assert "Py_BytesMain" in subprocess.check_output(editor, text=True)
        assert "byte for byte" in child.stderr.read()


@pytest.mark.slow
def test_the_files_before_and_after_a_power_loss_differ_as_the_report_says(failed: Path) -> None:
    text = (failed / "runs/latest/why.txt").read_text()
    for command in re.findall(r"sunder (debug .* --files)", text):
        assert sunder(command, failed).endswith("has done the same as in the run\n")
    before, after = (each.read_text() for each in sorted(failed.glob("runs/latest/debug/*/files/**/log")))
    [(value, key)] = re.findall(r"acknowledged `put (\d+) to (\w+)`", text)
    assert f'["{key}", {value}]' in before and f'["{key}", {value}]' not in after


@pytest.mark.nightly
def test_without_a_moment_the_stacks_show_the_thread_that_acknowledges_too_early(failed: Path) -> None:
    printed = sunder(f"{DEBUG} --stacks --core", failed)
    assert "in the thread that sends to n2" in printed and re.search(
        r"_SocketWriter.write .*\n.*Handler.handle", printed
    )
    [core] = failed.glob("runs/latest/debug/*/cores/*/core")
    assert b"the store is ready" in core.read_bytes()
    told = sunder("explain runs/latest --plugin tiny_store.py --budget 0", failed, 1)
    assert re.search(r"at \S+ s:\n +serve.Handler.handle \(server.py:\d+\)\n", told)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("n9@1s", "names none of"),
        ("n1@1h", "outside the run"),
        ("n1@0.8s", "n1 is down at 0.800000 s"),
        ("n1@0.1s --stacks --process other", "has no process other"),
        ("--debugger gdb", "gdb is not installed"),
    ],
)
def test_a_look_that_is_impossible_gets_one_sentence(failed: Path, words: str, problem: str) -> None:
    path = {"PATH": "/nowhere"} if "gdb" in words else {}
    assert problem in sunder(f"{DEBUG} {words}", failed, exits.USAGE, **path).splitlines()[-1]


@pytest.mark.nightly
def test_the_report_shows_where_a_thread_was_held(place: Path) -> None:
    (place / "faults.yaml").write_text(
        "- {at: 0.8s, fault: power-loss-at-failpoint, nodes: n1, failpoint: '* write log', for: 0.3s}"
    )
    sunder(
        f"{RUN} --seed 2 --time 2s --rate 60 --keys 20 --faults faults.yaml --option syncs=false", place, 1
    )
    assert re.search("a thread is held at `.*?n1 power lost", (place / "runs/latest/report.html").read_text())
    assert re.search(r"disk.: ?\{.*?unsynced", str(read_run(place)["history"]))  # the self-test reads this


@pytest.mark.slow
def test_a_node_is_killed_at_a_file_operation_and_at_a_log_line(place: Path) -> None:
    (place / "faults.yaml").write_text(
        "- {at: 0.2s, fault: kill-at-failpoint, nodes: n1, failpoint: before sync log, for: 0.3s}\n"
        "- {at: 1s, fault: kill-at-failpoint, nodes: n2, failpoint: log the store *, starting: true, for: 0.3s}"
    )
    sunder(f"{RUN} --time 2s --faults faults.yaml", place)
    history = str(read_run(place)["history"])
    assert (
        "killed before `sync log`" in history
        and "killed at the log line `the store is ready` while starting" in history
    )
    assert (
        "the failpoint `before sync log`"
        in Original((), (), None).judge(NewSeed(1), check(place / "runs/latest")).tested
    )


@pytest.mark.slow
def test_the_last_line_of_a_node_comes_before_its_exit_and_explains_it(tmp_path: Path) -> None:
    (tmp_path / "faults.yaml").write_text("- {at: 0.2s, fault: fail-fsync, nodes: n1, for: 0.2s}")
    printed = sunder(
        "run --world lockstep --nodes 3 --time 1s --keys 2 --faults faults.yaml --seed 1 --verbose", tmp_path
    )
    assert 'an exit of n1, expected under fsync with "the log is broken"' in printed


@pytest.mark.slow
def test_a_new_database_can_be_tried(place: Path) -> None:
    printed = sunder("try tiny_store.py --world lockstep --nodes 2", place)
    assert "sunder run --client tiny_store.py --world lockstep --nodes 2" in printed


@pytest.mark.slow
def test_a_node_that_never_starts_is_not_blamed_on_a_busy_machine(place: Path) -> None:
    with (place / "tiny_store.py").open("a") as file:
        file.write("\n    Tiny.timing = sunder.Timing(start_seconds=2)\n")
    printed = sunder("try tiny_store.py --world lockstep --nodes 1 --option before='sleep 9'", place, 255)
    assert "These are simulated seconds" in printed and "busy" not in printed


RACE = """
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>
volatile int sum;
void *add(void *_) {
  for (int i = 0; i < 100; i++) {
    usleep(300);
    int old = sum;
    for (volatile int j = 0; j < 20; j++) {}
    sum = old + 1;
  }
}
int main() {
  pthread_t thread;
  pthread_create(&thread, 0, add, 0);
  add(0);
  pthread_join(thread, 0);
  puts(sum == 200 ? "all are counted" : "some are lost");
}
"""


@pytest.mark.nightly
@pytest.mark.parametrize(("calls", "printed"), [(10, "some are lost"), (10**9, "all are counted")])
def test_preemption_finds_a_race_between_plain_instructions(place: Path, calls: int, printed: str) -> None:
    subprocess.run(["cc", "-O1", "-xc", "-", "-o", place / "race"], input=RACE, text=True, check=True)
    sunder(
        f"{RUN} --nodes 1 --time 1s --nemesis none --set preempt={calls} --option before={place}/race", place
    )
    assert printed in str(read_run(place)["n1.log"])


@pytest.mark.slow
def test_after_a_fix_a_replay_names_the_changed_file_and_proves_nothing(failed: Path) -> None:
    file = failed / "tiny_store.py"
    file.write_text(file.read_text().replace("(syncs and os.fsync(log))", "os.fsync(log)"))
    saved = failed / "runs/latest/environment.json"
    saved.write_text(saved.read_text().replace('"scheduling"', '"unknown at that time"'))
    printed = sunder("replay runs/latest --plugin tiny_store.py", failed, 1)
    assert "the scheduling in lockstep has changed" in printed
    assert "the first difference: " in printed and "0 of 3 attempts" in printed
    assert "its seed may give another run: /run/sunder/server.py, tiny_store.py" in printed
    assert "NOT REPRODUCED" in printed and "`sunder fixed`" in printed


@pytest.fixture
def system(failed: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Loads the store into this process, and works beside its failure."""
    monkeypatch.chdir(failed)
    yield plugins.system_in("tiny_store.py")
    del sys.modules["tiny_store"]


@pytest.mark.slow
@pytest.mark.usefixtures("system")
def test_a_branch_follows_the_course_of_its_failure_only_while_its_choices_are_pinned() -> None:
    source = inputs.read(Path("runs/latest"))
    make = Maker(Original((), None, None), Runner(inputs.plan_replay(source, {}))).make
    assert make(ORIGINAL)[0].common_ns > SECOND
    _, branch = make(Branch(1, 500))
    assert 0.49 < find_common_ns(source, branch) / SECOND < 0.7


@pytest.mark.slow
def test_a_schedule_that_fails_fast_stops_before_its_heal_only_if_it_has_failed(system: str) -> None:
    asked = {"system": system, "world": "lockstep", "nodes": 1, "seed": 1}
    forgets = {"before": "rm -f /var/lib/sunder/log"}
    settings = resolve(asked | {"workload": "register", "nemesis": "kill", "options": forgets})
    ops = (TimedOp(0, 0, "put", "k0", 1), TimedOp(SECOND, 0, "get", "k0", order=2))
    loss = TimedFault(SECOND // 10, Kill(("n1",)), 1), TimedFault(SECOND // 5, Restart(("n1",)), 3)
    for faults in ((), loss):
        result = run_settings(settings, Schedule(world="lockstep", ops=ops, faults=faults, fails_fast=True))
        assert bool(result.failures) == bool(faults) != ("heal" in result.history.phases)


@pytest.mark.nightly
def test_a_failure_shrinks_to_a_test_that_fails_until_the_fix(failed: Path) -> None:
    assert "SHRUNK" in sunder("shrink runs/latest --plugin tiny_store.py --emit test_loss.py", failed)
    assert "Lost write" in run_tests("test_loss.py", at=failed).stdout
    code = (file := failed / "tiny_store.py").read_text()
    file.write_text(code.replace("{self.data}", "/dev/shm"))  # this only hides the data from the power loss
    assert "so this test proves nothing" in run_tests("test_loss.py", at=failed).stdout
    file.write_text(code.replace("(syncs and os.fsync(log))", "os.fsync(log)"))
    test = failed / "test_loss.py"
    test.write_text(test.read_text().replace("variations=30", "variations=3"))
    fixed = run_tests("-s", "test_loss.py", at=failed)
    assert "1 passed" in fixed.stdout, fixed.stdout


@pytest.mark.slow
def test_fail_fast_stops_at_the_first_anomaly_and_its_run_repeats_a_year_later(place: Path) -> None:
    """Only writes of keys that never retire get lost. The very first writes are sentinels, which are read only at the end."""
    (place / "faults.yaml").write_text("- {at: 1.6s, fault: power-loss, nodes: n1, for: 0.01s}")
    sunder(f"{RUN} --time 1m --faults faults.yaml --option syncs=false --fail-fast", place, 1)
    history = read_journal(place / "runs/latest/history.jsonl.gz")
    assert [*history.phases] == ["safety"] and history.last_ns < 10 * SECOND
    first = read_run(place)
    assert "byte for byte" in sunder(
        "replay runs/latest --plugin tiny_store.py", place, **a_year_later(place)
    )
    assert "replay" in str((place / "runs/latest").resolve()) and read_run(place) == first


DLV_SCRIPT = """
break main.OpenDisk
continue
break keep main.(*Disk).Keep
condition keep record.Key == "k1"
continue
print record.Key
next
"""


@pytest.mark.nightly
def test_dlv_follows_the_go_example_through_a_restart_and_changes_nothing(tmp_path: Path) -> None:
    place = Path(shutil.copytree(ROOT / "examples/go-store", tmp_path / "kv"))
    (place / "faults.yaml").write_text(POWER_LOSS)
    (place / "script").write_text(DLV_SCRIPT)
    sunder("run --plugin sunder.yaml --seed 1 --time 3s --keys 2 --no-dense --faults faults.yaml", place)
    printed = sunder("debug runs/latest n1@0.1s --plugin sunder.yaml --script script", place)
    assert re.search(r'(?s)kv starts on n1.*> \[Breakpoint 1\] main.OpenDisk.*\[keep\].*\n"k1"\n', printed)
    assert "> main.(*Disk).Keep()" in printed.partition('\n"k1"\n')[2]  # the step
    assert "the same as the run, byte for byte" in printed


@pytest.mark.slow
def test_a_lost_name_is_a_clue_and_only_the_details_mention_the_file_system(place: Path) -> None:
    server = place / "tiny_store.py"
    server.write_text(server.read_text().replace("    os.fsync(os.open(data, os.O_RDONLY))\n", ""))
    (place / "faults.yaml").write_text(POWER_LOSS.replace("0.6s", "0.5s"))
    printed = sunder(
        f"{RUN} --time 1s --faults faults.yaml --set file_system=posix --set synced_start=false", place, 1
    )
    assert "Lost write: " in printed and "harsher" not in printed
    assert "unsynced names were lost, as POSIX allows" in (place / "runs/latest/report.html").read_text()
    assert "the disk undoes the creation of log" in (place / "runs/latest/why.txt").read_text()


@pytest.mark.nightly
def test_a_failed_fsync_is_named_as_a_clue(place: Path) -> None:
    server = place / "tiny_store.py"
    server.write_text(
        server.read_text().replace(
            "except OSError:\n                    os._exit(3)", "except OSError:\n                    pass"
        )
    )
    server.write_text(
        server.read_text().replace(
            "port = PORT", 'port, tolerance = PORT, sunder.Tolerance(survives=("fsync",))'
        )
    )
    (place / "faults.yaml").write_text(
        f"- {{at: 0.2s, fault: fail-fsync, nodes: n1, for: 0.3s}}\n{POWER_LOSS}"
    )
    sunder(f"{RUN} --time 1s --faults faults.yaml --keys 30", place, 1)
    assert "the disk fails an fsync of log" in (place / "runs/latest/why.txt").read_text()


@pytest.mark.nightly
def test_branches_share_their_beginning(failed: Path) -> None:
    first = read_journal(failed / "runs/latest/history.jsonl.gz").events
    known = {*failed.glob("runs/*/*/history.jsonl.gz")}
    sunder("replay runs/latest --plugin tiny_store.py --until 0.9s --branches 2", failed, 1)
    branches = [
        read_journal(each).events
        for each in {*failed.glob("runs/*/*/history.jsonl.gz")} - known
        if "latest" not in each.parts
    ]
    shared = sum(each.time < 850_000_000 for each in first)
    assert len(branches) == 2 and branches[0] != branches[1]
    assert all(each[:shared] == first[:shared] for each in branches)


@pytest.mark.nightly
def test_a_campaign_on_a_dask_cluster_finds_and_shrinks_a_failure(place: Path) -> None:
    settings = "{world: lockstep, nodes: 2, time: 1s, rate: 20, concurrency: 2, keys: 4, faults: [FAULT]}"
    (place / "campaign.yaml").write_text(
        f"systems: tiny\nseeds: 1\nsettings: {settings.replace('FAULT', POWER_LOSS[2:])}\ndefaults: {{options: {{syncs: false}}}}"
    )
    words = "campaign campaign.yaml --plugin tiny_store.py"
    with machines(place / "dask", **environment(SUNDER_PLUGINS=str(place / "tiny_store.py"))) as cluster:
        cluster.worker(2)
        printed = sunder(f"{words} --cluster {cluster.address}", place, 1)
    assert re.findall("^(bug|error)  ", printed, re.MULTILINE) == ["bug"], printed
    [replay] = re.findall("^next +sunder (replay .*)", printed, re.MULTILINE)
    assert (
        "Lost write" in printed
        and len(json.loads(python("-m", "sunder", *replay.split(), "--dry-run", at=place).stdout)["ops"]) <= 3
    )
    printed = sunder(replay, place)
    assert "REPRODUCED" in printed and "another run" not in printed


@pytest.mark.slow
def test_the_fixture_of_pytest_runs_a_class_that_no_plugin_defines(place: Path) -> None:
    (place / "test_own.py").write_text(
        "import sunder, tiny_store\n"
        "class Own(tiny_store.Tiny):\n"
        "    client = tiny_store.Client\n"
        "def test_it(sunder_run):\n"
        "    world, workload = sunder.Lockstep(nodes=1), sunder.workloads.REGISTER\n"
        "    sunder_run(sunder.Test(database=Own(), world=world, workload=workload, time_seconds=1, rate=50, keys=2))\n"
    )
    done = python("-m", "pytest", "-q", "-p", "no:cacheprovider", "test_own.py", at=place)
    assert "1 passed" in done.stdout, done.stdout


@pytest.mark.nightly
def test_the_first_difference_between_two_runs_is_shown(failed: Path) -> None:
    words = "first-difference runs/latest --plugin tiny_store.py --times 1"
    assert "All 2 runs were equal" in sunder(words, failed)
    trace = next(failed.glob("runs/*/*Z-1")) / TRACE
    trace.write_bytes(gzip.compress(b"2000000000000 n9 sends to n1\n"))
    printed = sunder(words, failed, exits.HARNESS_ERROR)
    assert "differ in step 1." in printed and "first   0.000000000  n9 sends to n1" in printed


@pytest.mark.slow
def test_a_node_reaches_neither_the_network_nor_the_files_of_this_machine(place: Path) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as outside,
        socket.create_server(str(place / "socket"), family=socket.AF_UNIX),
    ):
        script = f"""
            for each in 127.0.0.1/{outside.getsockname()[1]} 192.0.2.1/80; do (: </dev/tcp/$each) 2>&1 | tail -1; done
            python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect("{place}/socket")' 2>&1 | tail -1
            rm {place}/tiny_store.py; touch {place}/new {ROOT}/new /usr/new /proc/1/root/new; mount -t tmpfs none /mnt; kill -9 -1
            (: >>//proc/sys/kernel/core_pattern) || chmod 666 /dev/null
        """
        (place / "escape.sh").write_text(script)
        sunder(f"{RUN} --time 1s --nemesis none --option 'before=. {place}/escape.sh'", place)
    log = (place / "runs/latest/nodes/n1.log").read_text()
    assert (
        log.count("Connection refused") == 2
        and "Network is unreachable" in log
        and "Read-only file system" in log
    )
    assert (place / "tiny_store.py").exists() and not any(
        Path(each, "new").exists() for each in (place, ROOT, "/usr", "/")
    )


@pytest.mark.slow
def test_a_call_without_a_model_ends_the_run_in_one_sentence(place: Path) -> None:
    (place / "call.py").write_text("import ctypes; ctypes.CDLL(None).syscall(321)")
    last = sunder(
        f"{RUN} --nodes 1 --nemesis kill --option 'before=python3 {place}/call.py'", place, exits.USAGE
    ).splitlines()[-1]
    assert "on n1 makes system call 321, which lockstep cannot model: use --world docker" in last


@pytest.mark.parametrize("limit", ["--set latency_max=1s", "--set memory_max=1GB"])
def test_limits_are_refused(limit: str) -> None:
    assert "use --world docker" in refused(f"run --world lockstep {limit}".split())


def list_processes(mark: str) -> Iterator[str]:
    for each in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if mark in (words := each.read_text()):
                yield words
        except OSError:
            continue


@pytest.mark.slow
def test_no_process_outlives_a_killed_sunder(place: Path) -> None:
    command = [
        sys.executable,
        "-m",
        "sunder",
        *shlex.split(f"{RUN} --time 1h --option 'before=(exec -a {place}/mark sleep 9999) & :'"),
    ]
    with subprocess.Popen(
        command, cwd=place, env=environment(TMPDIR=str(place)), stderr=subprocess.DEVNULL
    ) as run:
        wait_for(lambda: any(each.startswith(f"{place}/mark") for each in list_processes(str(place))))
        run.send_signal(signal.SIGKILL)
    wait_for(lambda: not any(list_processes(str(place))))


@pytest.mark.slow
def test_an_alarm_is_shown_at_once_and_an_interrupt_keeps_its_log(place: Path) -> None:
    panic = "(sleep 3; python3 -Sc 'import threading as t; t.Thread(target=lambda: 1/0).start()') & :"
    words = [*shlex.split(f"{RUN} --time 5m --nemesis none --option"), f"before={panic}"]
    with subprocess.Popen(
        [sys.executable, "-m", "sunder", *words],
        cwd=place,
        env=environment(),
        stderr=subprocess.PIPE,
        text=True,
    ) as run:
        assert any("not judged yet; Ctrl-C" in line for line in run.stderr or ())
        run.terminate()
        run.communicate()
    assert "ZeroDivisionError" in "".join(each.read_text() for each in place.glob("runs/latest/nodes/*.log"))


@pytest.mark.slow
def test_the_doctor_finds_that_lockstep_works(tmp_path: Path) -> None:
    assert "user namespaces, overlays and ptrace work" in sunder("doctor --world lockstep", tmp_path)


@pytest.mark.docker
@needs_compose
@pytest.mark.nightly
def test_the_race_of_a_compose_project_is_found(tmp_path: Path) -> None:
    place = Path(shutil.copytree(ROOT / "examples/lost-update", tmp_path / "example"))
    words = "run --time 0.5s --rate 400 --keys 1 --seed 1"
    assert "Counter too low" in sunder(words, place, 1, PYTHON=node_image())


def write_project(place: Path, script: str, others: Mapping[str, object] = {}, **settings: object) -> str:
    """Writes a compose file whose node runs this shell script, in which SERVE starts the server. Returns a command."""
    script = script.replace("SERVE", "python3 -S /server.py - /1 True")
    node = {
        "image": node_image(),
        "volumes": ["./tiny_store.py:/server.py"],
        "entrypoint": ["sh", "-c", script],
    }
    (place / "compose.yaml").write_text(json.dumps({"services": {"controller": node | settings, **others}}))
    (place / "own.py").write_text(
        "import tiny_store\nclass Client(tiny_store.Client):\n    port = tiny_store.PORT\n"
    )
    return "run --client own.py --compose compose.yaml --world lockstep --time 3s --rate 20 --seed 1"


@pytest.mark.docker
@needs_compose
@pytest.mark.nightly
def test_a_service_restarts_as_its_compose_file_says_and_its_crash_is_reported(place: Path) -> None:
    """The node fails twice before it serves, and once more during the run."""
    script = "mkdir /1 || mkdir /2 && exit 3; mkdir /3 && exec timeout 1.5 SERVE; SERVE"
    printed = sunder(
        f"{write_project(place, script, restart='on-failure')} --verbose --nemesis none", place, 1
    )
    assert (
        "crashes" in printed
        and "exit status 124" in printed
        and "before the run (exit status 3), while" in printed
    )
    assert str(read_run(place)["controller.log"]).count("the store is ready") == 2


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_a_tmpfs_is_empty_after_a_restart_and_a_replay_names_the_mended_service(place: Path) -> None:
    (place / "faults.yaml").write_text("- {at: 1.5s, fault: kill, nodes: controller, for: 0.2s}")
    assert "Lost write" in sunder(
        f"{write_project(place, 'SERVE', tmpfs='/1')} --faults faults.yaml", place, 1
    )
    write_project(place, "mkdir -p /1; SERVE")
    printed = sunder("replay runs/latest --plugin own.py --compose compose.yaml", place, 1)
    assert "the service controller" in printed and "NOT REPRODUCED" in printed and "`sunder fixed`" in printed


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_a_volume_inside_a_tmpfs_keeps_its_data(place: Path) -> None:
    """/var/run is a link to /run, where sunder has files too."""
    (place / "faults.yaml").write_text("- {at: 1.5s, fault: kill, nodes: controller, for: 0.2s}")
    script = (
        "mkdir /run/lock-file && ls /run/sunder/assertions && mkdir -p /run/db && ln -sfn /run/db /1 && SERVE"
    )
    words = write_project(place, script, tmpfs="/var/run", volumes=["./tiny_store.py:/server.py", "/run/db"])
    sunder(f"{words} --faults faults.yaml", place)


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_a_dependency_that_never_gets_healthy_ends_the_run(place: Path) -> None:
    sick = {"image": node_image(), "entrypoint": ["sleep", "infinity"], "healthcheck": {"test": "false"}}
    words = write_project(
        place, "SERVE", {"sick": sick}, depends_on={"sick": {"condition": "service_healthy"}}
    )
    printed = sunder(
        f"{words} --nemesis none --set roles=controller=node,sick=other", place, exits.HARNESS_ERROR
    )
    assert "controller depends on sick, which has not met `service_healthy`" in printed
