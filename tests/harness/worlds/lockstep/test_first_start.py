"""Crashes in a node's first start, as a user meets them."""

import json
from pathlib import Path
from typing import Any

import pytest
from commands import python
from msgspec.structs import replace

import sunder
from sunder.harness.campaign import workarounds
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.variation import draw_settings
from sunder.harness.judging.histories import check_file
from sunder.harness.judging.run_files import find_history
from sunder.harness.reproduce.ineffective import find_ineffective_faults
from sunder.history.journal import read_journal
from sunder.timeline.steps import seen_after

RUN = "run --client tiny_store.py --world lockstep --nodes 1 --concurrency 2 --keys 2 --seed 1 --time 0.3s --recovery-time 1s"

MARKS_FORMAT = """    values, lock = {}, threading.Lock()
    if not os.path.exists(f"{data}/format"):
        with open(f"{data}/format", "w") as new:
            new.write("1")
    if not os.path.getsize(f"{data}/format"):
        GIVE_UP
"""


def run_sunder(place: Path, words: str, code: int) -> str:
    done = python("-m", "sunder", *words.split(), at=place, COLUMNS="500")
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def prepare(place: Path, give_up: str, *faults: str, start_seconds: int = 5) -> str:
    code = Path(__file__).with_name("tiny_store.py").read_text()
    code = code.replace("    values, lock = {}, threading.Lock()\n", MARKS_FORMAT.replace("GIVE_UP", give_up))
    code = code.replace("port = PORT", f"port, timing = PORT, sunder.Timing(start_seconds={start_seconds})")
    (place / "tiny_store.py").write_text(code)
    (place / "faults.yaml").write_text(
        "".join(f"- {{at: 0s, nodes: n1, fault: {each}}}\n" for each in faults)
    )
    return f"{RUN} --faults faults.yaml"


@pytest.mark.slow
def test_a_node_that_cannot_finish_its_own_set_up_is_a_failure(tmp_path: Path) -> None:
    printed = run_sunder(tmp_path, prepare(tmp_path, "sys.exit('unknown format')", "kill-in-first-start"), 1)
    assert "its log says: unknown format" in printed
    assert "killed in its first start, after `create format`" in printed
    assert "excluded_faults: {first-start: REASON}" in printed


@pytest.mark.slow
def test_a_crash_is_not_blamed_if_the_node_never_starts_anyway(tmp_path: Path) -> None:
    words = prepare(tmp_path, "pass\n    sys.exit('unknown option')", "kill-in-first-start")
    printed = run_sunder(tmp_path, words, 255)
    assert "unknown option" in printed
    assert "first start" not in printed


@pytest.mark.parametrize(
    ("when", "code"),
    [pytest.param("", 1, marks=pytest.mark.slow), pytest.param("pass\n    ", 255, marks=pytest.mark.nightly)],
    ids=["after the crash", "always"],
)
def test_a_node_that_forms_its_own_cluster_is_a_failure_only_if_the_crash_is_the_cause(
    tmp_path: Path, when: str, code: int
) -> None:
    words = prepare(tmp_path, f"{when}primary = ''", "kill-in-first-start").replace("--nodes 1", "--nodes 2")
    words = words.replace("--recovery-time 1s", "--recovery-time 2s")  # longer than formation_seconds
    faults, store = tmp_path / "faults.yaml", tmp_path / "tiny_store.py"
    faults.write_text(faults.read_text().replace("n1", "n2"))
    store.write_text(store.read_text().replace("start_seconds=5", "start_seconds=5, formation_seconds=1"))
    printed = run_sunder(tmp_path, words, code)
    assert "the cluster never formed: a write through n1 was not seen through n2 within 2 s" in printed
    assert ("No start: " in printed) == (code == 1)
    assert "not proven minimal" not in printed


@pytest.mark.slow
def test_operations_after_the_crash_do_not_count_as_load_under_a_fault(tmp_path: Path) -> None:
    words = prepare(tmp_path, "pass", "kill-in-first-start").replace("--time 0.3s", "--time 0.6s")
    with (tmp_path / "faults.yaml").open("a") as faults:
        faults.write("- {at: 200ms, nodes: n1, fault: pause, for: 100ms}\n")
    assert "both began and succeeded while a fault was active" in run_sunder(tmp_path, words, 2)


@pytest.mark.nightly
def test_a_node_that_opens_its_port_but_never_answers_is_a_failure(tmp_path: Path) -> None:
    listens = "port = __import__('socket').create_server(('', PORT)); threading.Event().wait()"
    printed = run_sunder(tmp_path, prepare(tmp_path, listens, "kill-in-first-start", start_seconds=99), 1)
    assert "No start: no node answered a read within 61 s" in printed


@pytest.mark.nightly
def test_a_client_that_cannot_read_new_keys_gets_a_run_without_the_crash(tmp_path: Path) -> None:
    words = prepare(tmp_path, "pass", start_seconds=99).replace(
        "--faults faults.yaml", "--nemesis none --set crashed_start=true"
    )
    store = tmp_path / "tiny_store.py"
    refuses = "def read(self, key):\n            if key == 'ready': raise sunder.Definite('no such row')\n"
    store.write_text(store.read_text().replace("def read(self, key):\n", refuses))
    run_sunder(tmp_path, words, 0)
    assert not read_journal(find_history(tmp_path / "runs/latest")).first_crashes


@pytest.mark.nightly
def test_a_written_crash_must_happen(tmp_path: Path) -> None:
    words = prepare(tmp_path, "pass", "kill-in-first-start", "kill-in-first-start, skip: 50")
    assert "kill-in-first-start was not injected, because the start of n1 ended" in run_sunder(
        tmp_path, words, 2
    )


@pytest.mark.nightly
def test_a_power_loss_records_what_the_disk_has_lost(tmp_path: Path) -> None:
    run_sunder(tmp_path, prepare(tmp_path, "pass", "power-loss-in-first-start"), 0)
    [crash] = read_journal(find_history(tmp_path / "runs/latest")).first_crashes
    assert "unsynced" in seen_after(crash)["n1"]


@pytest.mark.nightly
def test_a_run_says_if_a_wrapper_hides_the_first_start(tmp_path: Path) -> None:
    words = prepare(tmp_path, "sys.exit(1)").replace(
        "--faults faults.yaml", "--nemesis kill --set crashed_start=true"
    )
    store = tmp_path / "tiny_store.py"
    store.write_text(store.read_text().replace("; python3", "; timeout 1d python3"))
    done = python("-m", "sunder", *words.split(), at=tmp_path, COLUMNS="500")
    assert "a crash in the first start, because the start of n1 ended before its first process" in done.stdout
    missed = find_ineffective_faults(check_file(tmp_path / "runs/latest"))
    assert "first-start" in missed[1], "an emitted test must not pass without the crash"


@pytest.mark.nightly
def test_a_node_that_hangs_is_a_failure_and_shrinks_to_one_crash(tmp_path: Path) -> None:
    crashes = "kill-in-first-start", "kill-in-first-start, skip: 50"
    assert "No start: " in run_sunder(tmp_path, prepare(tmp_path, "threading.Event().wait()", *crashes), 1)
    run_sunder(tmp_path, "shrink runs/latest --plugin tiny_store.py", 0)
    [left] = json.loads((tmp_path / "runs/latest/schedule.json").read_text())["faults"]
    assert left["fault"]["skip"] == 0
    run_sunder(tmp_path, "replay runs/latest --plugin tiny_store.py", 0)


@pytest.mark.nightly
def test_the_set_up_of_a_script_is_neither_interrupted_nor_lost(tmp_path: Path) -> None:
    words = prepare(tmp_path, "sys.exit(1)", *["power-loss-in-first-start"] * 3)
    store = tmp_path / "tiny_store.py"
    set_up = "[ -e {self.data}/format ] || echo 1 | dd status=none of={self.data}/format; exec"
    store.write_text(store.read_text().replace("{self.before};", set_up))
    run_sunder(tmp_path, words, 0)


class Plain(sunder.Database):
    port = 1

    class Client(sunder.Client):
        def open(self, node: sunder.Node) -> None: ...
        def read(self, key: str) -> None: ...
        def write(self, key: str, value: Any) -> None: ...

    client = Client

    def command(self, node: sunder.Node, nodes: Any) -> str:
        return "true"


class Excluding(Plain):
    tolerance = sunder.Tolerance(excluded_faults={"first-start": "an operator must format it again"})


@pytest.mark.parametrize(("database", "count"), [(Plain, 1), (Excluding, 0)])
def test_one_job_in_five_has_a_crashed_start_unless_it_is_excluded_or_a_suspect(
    database: type[sunder.Database], count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(DATABASES, database.name, database)
    asked = resolve(
        {"system": database.name, "world": "lockstep", "dense": True, "vary": "all", "nemesis": "kill"}
    )
    jobs = [draw_settings(replace(asked, seed=seed)) for seed in range(5)]
    assert sum(bool(each.crashed_start) for each in jobs) == count
    assert not any(
        workarounds.apply_mild_workarounds(asked, each, ["a crashed start"]).crashed_start for each in jobs
    )
