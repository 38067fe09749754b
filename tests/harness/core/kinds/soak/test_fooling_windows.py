"""Attempts to get a wrong verdict out of a run in windows."""

import json
import os
import signal
import time
from contextlib import nullcontext
from pathlib import Path
from typing import Any, ClassVar

import pytest
from commands import printed
from test_max_rate import Register, serving  # noqa: F401  # pyright: ignore[reportUnusedImport]
from test_windows import SIMULATED, Losing, LosingLate, _short_windows, run  # noqa: F401  # pyright: ignore

import sunder
from sunder.checkers import running
from sunder.checkers.verdict import OverBudget, Verdict
from sunder.harness.core.kinds.soak import audits
from sunder.harness.judging import health_sample, histories, run_files
from sunder.harness.judging.judge_process import JudgeProcess
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.history.journal import Journal, read_journal
from sunder.history.op import NEMESIS, Header, Op, Process, is_auditor
from sunder.history.recorder import Recorder
from sunder.workloads.keys import generation_of

PATH = Path("history.jsonl.gz")


class Script:
    """Writes the history of three clients of a register."""

    def __init__(self, **guarantees: Any) -> None:
        header = Header(
            system="small",
            workload="register",
            nodes=("n1", "n2", "n3"),
            guarantees={"linearizability": True, "availability": True, **guarantees},
            families=("pause",) if guarantees else (),
            config={"concurrency": 3},
            windows=True,
        )
        self.seconds = 0.0
        self.journal = Journal(PATH, header)
        self.recorder = Recorder(self.journal, lambda: int(self.seconds * 1e9))
        self.recorder.begin("safety")

    def send(self, f: str, outcome: str, seconds: float, clients: Any = (0, 1, 2), **meta: Any) -> None:
        """Lets these clients perform one operation each, at the same time. Each `put` has a key of its own."""
        began = [self.recorder.invoke(self._make(process, f, meta)) for process in clients]
        self.seconds += seconds
        for op in began:
            self.recorder.complete(op.complete_as(outcome, op.value or []))  # pyright: ignore

    def _make(self, process: Process, f: str, meta: dict[str, Any]) -> Op:
        node = f"n{process + 1}" if isinstance(process, int) else process[-2:]
        key, value = (f"{process}-{self.seconds}-w0", 1) if f == "put" else ("k-w0", None)
        return Op(process, "invoke", f, key, value, node=node, meta=meta)

    def inject(self, f: str, **meta: Any) -> None:
        value = {"kind": f, "nodes": ["n1"]}
        op = self.recorder.invoke(Op(NEMESIS, "invoke", f, value=value, meta={"family": "pause", **meta}))
        self.recorder.complete(op.complete_as("ok", {"verified": True}))

    def end(self) -> None:
        self.recorder.begin("heal")
        self.recorder.begin("final")
        self.send("get", "ok", 0.01, ["reader-n1"], final=True)

    def judge(self, checker: str) -> Verdict:
        self.journal.close()
        return next(each for each in sunder.check(PATH).checks if each.checker == checker)


@pytest.fixture(autouse=True)
def _small_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health_sample, "FIRST_EVENTS", 0)
    monkeypatch.setattr(health_sample, "EARLY_FAULTS", 0)


@pytest.mark.parametrize("waits", [[2.0] * 10, [0.01, 0.01, 0.95] * 20], ids=["timeouts", "bursts"])
def test_an_outage_has_its_full_length_although_the_sample_drops_operations(waits: list[float]) -> None:
    script = Script(outages={"seconds_max": 10})
    for _ in range(20):
        script.send("get", "ok", 0.01)
    script.inject("pause")
    for seconds in waits:
        script.send("get", "fail", seconds)
    script.inject("resume", heal=True)
    script.send("get", "ok", 0.01)
    script.end()
    found = script.judge("outages")
    assert found.valid == "invalid"
    assert (
        found.evidence["down_seconds"]
        == running.run_checker("outages", read_journal(PATH)).evidence["down_seconds"]
    )


def test_standbys_that_refuse_final_reads_are_no_outage() -> None:
    script = Script(outages={"seconds_max": 10})
    script.send("get", "ok", 0.01)
    script.inject("pause")
    script.send("get", "ok", 0.01)
    script.end()
    for _ in range(60):
        script.send("get", "fail", 0.5, ["reader-n2", "reader-n3"], final=True)
    script.send("get", "ok", 0.01, ["reader-n1"], final=True)
    assert script.judge("outages").evidence["down_seconds"] == {"pause": 0}


@pytest.mark.parametrize(("refusals", "verdict"), [(30, "valid"), (90, "unknown")])
def test_a_database_that_stops_accepting_writes_is_not_valid(refusals: int, verdict: str) -> None:
    script = Script()
    for outcome in ["ok"] * 50 + ["fail"] * refusals:
        script.send("put", outcome, 0.5)
        script.send("get", "ok", 0.5)
    script.end()
    found = script.judge("availability")
    assert found.valid == verdict and ("no put succeeded after 50 s" in found.reason) == (verdict != "valid")


def test_a_file_cannot_escape_the_time_limit_by_claiming_windows() -> None:
    script = Script()
    script.send("put", "ok", 0.5)
    script.journal.close()

    def dawdle(text: str) -> None:
        time.sleep(0.3)

    with pytest.raises(OverBudget):
        histories.check_file(
            PATH, allowed=ResourceLimits(seconds=0.2), progress=lambda file: nullcontext(dawdle)
        )


def test_a_transaction_with_a_list_as_its_key_causes_no_traceback() -> None:
    journal = Journal(PATH, Header(workload="append", guarantees={"transactions": True}, windows=True))
    recorder = Recorder(journal, lambda: 0)
    op = recorder.invoke(Op("auditor-0", "invoke", "txn", None, [["r", [], None]]))
    recorder.complete(op.complete_as("ok", op.value))
    journal.close()
    result = sunder.check(PATH)
    assert result.verdict == "unknown" and "malformed" in str(result.checks), result


def test_each_key_is_read_twice_so_that_stale_answers_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "RECENT_NS", 300_000_000)
    said = printed([*SIMULATED.split(), "--time", "2s", "--nemesis", "none", "--json"]).out
    history = read_journal(Path(json.loads(said)["path"]) / run_files.HISTORY)
    reads = [op for op in history.client if is_auditor(op.process) and op.index < history.phases["heal"]]
    assert [op.key for op in reads].count(reads[0].key) == 2
    assert "convergence before the last windows" in said


class Flaky(Register):
    """Refuses every third read of a retired key at the end."""

    reads: ClassVar[list[str]] = []

    def read(self, key: str) -> Any:
        if LosingLate.phase[0] in ("recovery", "final") and generation_of(key) is not None:
            self.reads.append(key)
            if len(self.reads) % 3 == 0:
                raise sunder.Definite("busy")
        return super().read(key)


@pytest.mark.slow
def test_errors_do_not_end_the_sample_of_old_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "UNREAD_MAX", 1)
    run(Flaky, recovery_time_seconds=1)
    history = read_journal(run_files.HISTORY)
    audited = {op.key for op in history.client if is_auditor(op.process)}
    late = {op.key for op in history.client if op.type == "ok" and op.index > history.phases["final"]}
    assert audited <= late


def test_the_death_of_the_judge_ends_the_run_also_after_an_anomaly(monkeypatch: pytest.MonkeyPatch) -> None:
    find = JudgeProcess.poll

    def find_and_kill(self: JudgeProcess) -> str:
        if anomaly := find(self):
            os.kill(self._pid, signal.SIGKILL)  # pyright: ignore[reportPrivateUsage]
        return anomaly

    monkeypatch.setattr(JudgeProcess, "poll", find_and_kill)
    result = run(Losing, time_seconds=600)
    assert result.verdict == "invalid" and "JudgeFailed" in result.error
    assert [*read_journal(run_files.HISTORY).phases] == ["safety"]


def test_a_malformed_list_of_absent_nodes_is_refused() -> None:
    script = Script()
    script.recorder.observe("absent", ["n1"])
    with pytest.raises(sunder.UsageError):
        script.judge("availability")
