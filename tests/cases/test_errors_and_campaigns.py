"""An error takes no evidence away, and other seeds excuse no job that has seen something wrong."""

import gzip
import json
import shutil
from pathlib import Path

import pytest
from case_folders import Case, copy_case, select_obligations
from commands import TESTS
from containers import needs_compose

from sunder.history.journal import read_journal

SIMULATED = "run --plugin simdb.py --system tiny --world sim --nodes 3 --seed 1 --nemesis none --time 5s"
CAMPAIGN = "campaign campaign.yaml --plugin simdb.py"


@pytest.fixture
def case(tmp_path: Path) -> Case:
    case = copy_case(tmp_path, "campaign-is-green-over-stuck-nodes")
    change(tmp_path / "simdb.py", '"none"', '"stuck-after-some-restarts"')
    return case


def change(file: Path, old: str, new: str) -> None:
    assert file.read_text().count(old) == 1, old
    file.write_text(file.read_text().replace(old, new))


def add_late_mistake(case: Case) -> None:
    read = '        return await self.ask("get"'
    mistake = "        Client.reads = getattr(Client, 'reads', 0) + 1\n"
    mistake += "        if Client.reads % 150 == 0: return sunder.Siblings((1,))\n"
    change(case.folder / "simdb.py", read, mistake + read)


@pytest.mark.nightly
@pytest.mark.docker
@needs_compose
def test_a_stray_line_of_a_client_leaves_the_stale_reads(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "stray-line-deletes-the-soak")
    ended = case.sunder(
        "run --client './program garbage' --compose compose.yaml --seed 1 --recovery-time 5s --nemesis none "
        "--time 1h --concurrency 2"
    )
    assert ended.returncode == 1 and "WARN reconnecting" in ended.stderr, ended.stdout + ended.stderr
    again = case.sunder("check runs/latest")
    assert again.returncode == 1 and "linearizability" in again.stdout


@pytest.mark.slow
def test_an_anomaly_before_a_mistake_makes_the_run_invalid(case: Case) -> None:
    add_late_mistake(case)
    result = case.judge(f"{SIMULATED} --option defect=misses-sometimes")
    assert (result["verdict"], [*select_obligations(result, "broken")]) == ("invalid", ["linearizability"])
    assert "returned siblings" in json.dumps(result)
    assert case.sunder("check runs/latest").returncode == 1


@pytest.mark.slow
def test_a_late_mistake_accuses_nobody_and_leaves_the_folder(case: Case) -> None:
    add_late_mistake(case)
    ended = case.sunder(SIMULATED)
    assert ended.returncode == 254 and "sunder: `read` returned siblings" in ended.stderr
    assert len(read_journal(case.folder / "runs/latest/history.jsonl.gz").client) > 100
    assert (case.folder / "runs/latest/report.html").is_file()


@pytest.mark.nightly
def test_a_campaign_keeps_the_folder_of_a_late_mistake(case: Case) -> None:
    add_late_mistake(case)
    change(case.folder / "campaign.yaml", "seeds: 8", "seeds: 1")
    ended = case.sunder(CAMPAIGN)
    assert ended.returncode == 255 and "returned siblings" in ended.stdout
    assert [*case.folder.glob("runs/campaign/*/*/history.jsonl.gz")]


@pytest.mark.nightly
@pytest.mark.parametrize(("syncs", "code"), [("false", 1), ("true", 254)])
def test_a_run_that_lockstep_gives_up_is_judged(case: Case, syncs: str, code: int) -> None:
    store = Path(shutil.copy(TESTS / "harness/worlds/lockstep/tiny_store.py", case.folder))
    ready = '    print("the store is ready"'
    change(
        store,
        ready,
        f'    threading.Timer(4, __import__("ctypes").CDLL(None).syscall, [321]).start()\n{ready}',
    )
    (case.folder / "faults.yaml").write_text("- {at: 0.6s, fault: power-loss, nodes: n1, for: 0.3s}")
    ended = case.sunder(
        "run --client tiny_store.py --world lockstep --nodes 1 --concurrency 2 --keys 8 --rate 40 --seed 1 "
        f"--time 20s --faults faults.yaml --option syncs={syncs}"
    )
    assert ended.returncode == code and "system call 321" in ended.stderr, ended.stdout + ended.stderr
    assert read_journal(case.folder / "runs/latest/history.jsonl.gz").answered


@pytest.mark.nightly
def test_a_campaign_is_not_green_over_stuck_nodes(case: Case) -> None:
    ended = case.sunder(CAMPAIGN)
    assert ended.returncode == 1 and "of 8 jobs passed" in ended.stdout, ended.stdout


@pytest.mark.nightly
def test_other_seeds_prove_a_fault_that_one_seed_has_missed(case: Case) -> None:
    (case.folder / "campaign.yaml").write_text(
        "{workloads: register, nemeses: [kill], seeds: 8, workers: 1,"
        " defaults: {time: 2s, rounds: 1, nemesis_interval: 2s, rate: 30}}"
    )
    ended = case.sunder("campaign campaign.yaml")
    assert ended.returncode == 0 and "8 of 8 jobs passed" not in ended.stdout, ended.stdout


STORMS = {
    "messages": """
        echo = lambda source, frame: [self.rt.net.send(source, b"") for _ in range(2)]
        self.rt.net.on_message(lambda source, frame: (self.receive if frame else echo)(source, frame))
        storm = lambda: self.leads or echo("n1", b"")""",
    "timers": """
        storm = lambda: self.leads and self.rt.call_later(0, storm)""",
    "callbacks": """
        (done := self.rt.future()).set_result()
        storm = lambda *_: self.leads and done.add_done_callback(storm)""",
}


STORM_VERDICTS = {
    "messages": "unknown: progress: the run made no progress",
    "timers": "invalid: crashes: Endless loop: n1 looped forever in Server.start.<locals>.<lambda>",
    "callbacks": "invalid: crashes: Endless loop: n1 looped forever in Server.start.<locals>.<lambda>",
}


@pytest.mark.nightly
@pytest.mark.parametrize("kind", STORMS)
def test_a_storm_ends_with_a_verdict_and_always_at_the_same_event(case: Case, kind: str) -> None:
    listens = "self.rt.net.on_message(self.receive)"
    change(
        case.folder / "simdb.py",
        listens,
        f"{listens}{STORMS[kind]}\n        self.rt.call_later(2 * S, storm)",
    )
    assert case.judge(SIMULATED)["message"].startswith(STORM_VERDICTS[kind])
    first = (case.folder / "runs/latest/history.jsonl.gz").read_bytes()
    assert case.sunder(SIMULATED).returncode == (2 if kind == "messages" else 1)
    assert (case.folder / "runs/latest/history.jsonl.gz").read_bytes() == first


@pytest.mark.nightly
def test_a_node_that_loops_at_its_first_start_is_a_failure(case: Case) -> None:
    listens = "self.rt.net.on_message(self.receive)"
    change(case.folder / "simdb.py", listens, f"{listens}\n        while self.leads: pass")
    assert "Endless loop: n1 looped forever in Server.start" in case.judge(SIMULATED)["message"]


@pytest.mark.parametrize(
    "command",
    [
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("replay", "export --edn")),
        *(
            pytest.param(each, marks=pytest.mark.nightly)
            for each in ("shrink", "first-difference", "report", "explain")
        ),
    ],
)
def test_a_small_file_cannot_exceed_the_limit_on_memory(case: Case, command: str) -> None:
    case.sunder("run --preset quiet --time 1s --seed 1")
    with (case.folder / "runs/latest/history.jsonl.gz").open("ab") as history:
        history.write(gzip.compress((b" " * 999 + b"\n") * 1000) * 600)
    ended = case.sunder(f"{command} runs/latest --memory 300MB")
    assert (ended.returncode, ended.stdout) == (2, "")
    assert ended.stderr.endswith("the memory limit of 0.3 GB is too low; raise --memory\n")
