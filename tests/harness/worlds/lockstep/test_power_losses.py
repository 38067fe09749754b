"""The model of the file system, the synced start and files outside `data`, as a user meets them."""

import json
import shutil
from pathlib import Path

import pytest
from commands import python

from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.reproduce.conditions import find_conditions
from sunder.nemeses.process import PowerLoss
from sunder.nemeses.schedule import Schedule, TimedFault

RUN = (
    "run --client tiny_store.py --world lockstep --nodes 1 --concurrency 2 --keys 2 --rate 40 --seed 1 --time 3s "
    "--recovery-time 2s --faults faults.yaml"
)

FIRST_FILE = """
    for name in range(20):  # a power loss may spare some of them
        if not os.path.exists(f"{data}/{name}"):
            open(f"{data}/{name}", "w").write("id")
        assert open(f"{data}/{name}").read()
"""
RENAMED_FILE = """
    for name in range(20):
        assert not os.path.exists(f"{data}/{name}") or open(f"{data}/{name}").read()
        open(f"{data}/{name}", "a")
        open(f"{data}/next", "w").write("id")
        os.rename(f"{data}/next", f"{data}/{name}")
"""
SCRATCH = """
        open("/proc/self/coredump_filter", "w").write("3")  # as each JVM does
        os.write(os.open("/tmp", os.O_TMPFILE | os.O_RDWR), b"nameless")
        with lock:
            open("/tmp/sorted", "w").write("deleted"), os.unlink("/tmp/sorted")
        os.path.exists("/tmp/cache") or open("/tmp/cache", "w").write("once")
"""
FILE_PER_VALUE = """
        open(f"/tmp/{os.urandom(8).hex()}", "w").write("data")
"""
OUTSIDE = """
        with lock:
            open("/tmp/next", "w").write("data"), os.rename("/tmp/next", "/tmp/state")
"""


def write_store(place: Path, *, at_start: str = "", at_request: str = "") -> None:
    code = Path(__file__).with_name("tiny_store.py").read_text()
    for line, more in {
        "def serve(primary, data, syncs):": at_start,
        "def store(key, *value):": at_request,
    }.items():
        assert line in code
        code = code.replace(line, line + more)
    (place / "tiny_store.py").write_text(code)
    (place / "faults.yaml").write_text("- {at: 0.6s, fault: power-loss, nodes: n1, for: 0.1s}")


def sunder(words: str, at: Path, code: int) -> str:
    done = python("-m", "sunder", *words.split(), "--verbose", at=at, COLUMNS="500")
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_neither_scratch_files_nor_those_of_the_first_start_spoil_a_run(tmp_path: Path) -> None:
    write_store(tmp_path, at_start=FIRST_FILE, at_request=SCRATCH)
    said = sunder(RUN.replace("--keys 2", "--keys 12"), tmp_path, 0)  # so that clients read some back
    assert "disk     file system linux, synced after the cluster formed\n" in said


@pytest.mark.nightly
@pytest.mark.parametrize("code", [OUTSIDE, FILE_PER_VALUE], ids=["one file", "a file for each value"])
def test_data_outside_the_data_directory_leaves_the_run_unknown(code: str, tmp_path: Path) -> None:
    write_store(tmp_path, at_request=code)
    assert "which disk faults do not reach" in sunder(RUN, tmp_path, 2)


@pytest.mark.nightly
@pytest.mark.parametrize(("sync", "code", "verdict"), [("file", 1, "Lost write"), ("folder", 0, "VALID")])
def test_an_append_to_a_preallocated_log_keeps_no_rename(
    sync: str, code: int, verdict: str, tmp_path: Path
) -> None:
    shutil.copytree(Path(__file__).with_name("renaming_store"), tmp_path, dirs_exist_ok=True)
    assert verdict in sunder(f"run --seed 1 --time 25s --option sync={sync}", tmp_path, code)


@pytest.mark.nightly
def test_a_finding_names_its_file_system(tmp_path: Path) -> None:
    write_store(tmp_path, at_start=RENAMED_FILE)
    for command in (f"{RUN} --set synced_start=false", "check runs/latest"):
        assert "as it can on XFS and btrfs; " in (printed := sunder(command, tmp_path, 1))
        assert "--set file_system=ext4 loses less" in printed
    assert "as it can on XFS" in (tmp_path / "runs/latest/report.html").read_text()


@pytest.mark.nightly
@pytest.mark.parametrize("needs_it", [True, False])
def test_shrinking_keeps_an_unsynced_start_only_if_the_bug_needs_it(tmp_path: Path, needs_it: bool) -> None:
    write_store(tmp_path, at_start=FIRST_FILE if needs_it else "")
    printed = sunder(
        f"{RUN} --set synced_start=false --time 1s --keys 8 --option syncs={needs_it}".lower(), tmp_path, 1
    )
    assert "--set file_system=ext4, can lose" in printed and "--set synced_start=true spares" in printed
    printed = sunder("shrink runs/latest --plugin tiny_store.py --verbose", tmp_path, 0)
    assert f"disk     file system linux, {'not synced' if needs_it else 'synced'}" in printed
    settings = json.loads((tmp_path / "runs/latest/settings.json").read_text())
    assert (settings.get("synced_start") is False) == needs_it


def test_an_unsynced_start_tells_a_bug_from_others() -> None:
    schedule = Schedule(faults=(TimedFault(0, PowerLoss(("n1",))),))
    words = [
        find_conditions(Settings(world="lockstep", synced_start=each), schedule).words
        for each in (True, False)
    ]
    assert words == [("power-loss",), ("power-loss", "unsynced_start")]


@pytest.mark.slow
def test_some_seeds_of_a_campaign_leave_the_start_unsynced_unless_the_user_chooses() -> None:
    def count_unsynced(**own: bool) -> int:
        asked = [resolve({"world": "lockstep", "nemesis": "power,all", "seed": n, **own}) for n in range(20)]
        return sum(draw_settings(each).synced_start is False for each in asked)

    assert count_unsynced(synced_start=True) == 0 < count_unsynced() < 10
