"""A long run is judged in windows while it lasts, in bounded memory, and gets the verdict of the whole history."""

import gc
import json
import math
import signal
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
import test_max_rate
import window_histories
from commands import environment, printed, refused
from test_max_rate import Loopback, Register, serving  # noqa: F401  # pyright: ignore[reportUnusedImport]
from waiting import wait_for

import sunder
from sunder.checkers import running
from sunder.harness.core.execution import run as run_test
from sunder.harness.core.keys import keys
from sunder.harness.core.replicas import watcher
from sunder.harness.core.spec import live_judging
from sunder.harness.core.spec.progress import Progress
from sunder.harness.judging import health_sample, run_files
from sunder.harness.judging.windows import judge_windows
from sunder.history.journal import Journal, read_journal, read_text
from sunder.history.op import AUDITED, Header, Op, is_auditor
from sunder.history.recorder import Recorder
from sunder.history.stream import JournalStream
from sunder.workloads import WORKLOADS
from sunder.workloads.keys import generation_of

SIMULATED = "run --workload register --nemesis partition,kill --time 8s --seed 1 --fail-fast"


@pytest.fixture(autouse=True)
def _short_windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(keys, "GENERATION_NS", 200_000_000)
    monkeypatch.setattr(live_judging, "OPERATIONS_MIN", 0)
    monkeypatch.setattr(watcher, "PATIENCE_NS", 0)
    monkeypatch.setattr("sunder.harness.judging.windows.UNSAMPLED_EVENTS_MAX", 0)
    yield
    Losing.lost.clear()


class Losing(Register):
    """Loses the value of a key of the first window, when somebody reads it after the clients have left."""

    lost: ClassVar[list[str]] = []

    def read(self, key: str) -> Any:
        values = test_max_rate.server.values
        if generation_of(key) == 0 and values.get(key) and not self.lost and self.is_due():
            self.lost.append(key)
            values[key] = None
        return super().read(key)

    def is_due(self) -> bool:
        return self.number > 0  # the only client has the number 0, so this is an auditor


class LosingLate(Losing):
    phase: ClassVar[list[str]] = [""]

    def is_due(self) -> bool:
        return self.phase[0] in ("recovery", "final")


def run(kind: type[sunder.Client], guarantee: str = "linearizable", **more: Any) -> sunder.Result:
    class Single(sunder.Database):
        client = kind
        port = 1
        guarantees = {"register": guarantee}  # noqa: RUF012
        command = lambda self, node, nodes: "true"  # noqa: E731

    def note(progress: Progress) -> None:
        LosingLate.phase[0] = progress.phase
        heard.append(progress)

    heard.clear()
    LosingLate.phase[0] = ""
    settings: dict[str, Any] = {
        "time_seconds": 2,
        "seed": 1,
        "rate": 300,
        "keys": 3,
        "concurrency": 1,
    }
    test = sunder.Test(
        database=Single(), world=Loopback(nodes=1), workload=WORKLOADS["register"], **settings | more
    )
    return run_test(test, folder=Path.cwd(), progress=note)


heard: list[Progress] = []


@pytest.mark.slow
def test_windows_and_the_whole_history_get_the_same_verdict(tmp_path: Path) -> None:
    outcomes = [window_histories.compare(seed, tmp_path) for seed in range(100)]
    assert [each for each in outcomes if each[1] != each[2]] == []
    assert len({each for each in outcomes if each[1] != "unknown"}) == 10  # five checkers say both


def test_the_figures_of_the_windows_cover_every_acknowledged_write(tmp_path: Path) -> None:
    lost = 0
    for seed in range(30):
        run = window_histories.Run(seed, path := tmp_path / f"{seed}.jsonl.gz")
        if run.workload in ("register", "set"):
            run.write()
            decision, writes = judge_windows(path).decision, read_journal(path).select("put", "delete", "add")
            assert decision.figures.writes.acknowledged == sum(op.type == "ok" for op in writes), seed
            assert decision.verdict == "invalid" or decision.figures.writes.lost == 0, seed
            lost += decision.figures.writes.lost
    assert lost


@pytest.mark.parametrize("seed", range(4))
def test_the_verdict_does_not_depend_on_how_much_is_read_at_once(tmp_path: Path, seed: int) -> None:
    """A run reads its history while it grows, and `check` reads it later. Both must print the same counts."""
    in_blocks, in_one_piece = tmp_path / "history.jsonl.gz", tmp_path / "history.jsonl"
    window_histories.Run(seed, in_blocks).write()
    in_one_piece.write_bytes(read_text(in_blocks))
    assert sunder.check(in_blocks).checks == sunder.check(in_one_piece).checks


@pytest.mark.nightly
def test_a_correct_register_is_valid_at_the_highest_rate_and_its_old_keys_are_read_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Windows end by count. By time, a fast machine gets only two: it queues its last operations before the server slows down.
    monkeypatch.setattr(keys, "GENERATION_NS", 0)
    monkeypatch.setattr(keys, "OPERATIONS_PER_KEY_MIN", 20)
    result = run(Register, rate=math.inf, concurrency=3, time_seconds=2, fail_fast=True)
    assert result.verdict == "valid", result
    [evidence] = (each.evidence for each in result.checks if each.checker == "linearizability")
    assert evidence["windows"] > 2 and evidence["reads_of_old_keys"] >= 3
    assert sunder.check(run_files.HISTORY).checks == result.checks


@pytest.mark.slow
@pytest.mark.parametrize(("client", "guarantee"), [(Losing, "no lost writes"), (LosingLate, "linearizable")])
def test_the_loss_of_a_retired_key_is_found(client: type[Losing], guarantee: str) -> None:
    result = run(client, guarantee, recovery_time_seconds=1)
    assert [(each.key, each.message[:10]) for each in result.anomalies] == [(*Losing.lost, "Lost write")]
    assert sunder.check(run_files.HISTORY).checks == result.checks
    write = result.anomalies[0].proof[0]
    whole = read_journal(run_files.HISTORY)
    assert [*result.history.between(write, write + 20)] == [
        each for each in whole.between(write, write + 20) if each.f != AUDITED
    ]


def test_an_anomaly_shows_during_the_run_and_fail_fast_ends_it_there() -> None:
    result = run(Losing, time_seconds=600, fail_fast=True)
    assert result.verdict == "invalid" and [*result.history.phases] == ["safety"]
    first = next(each for each in heard if each.anomaly)
    assert first.phase == "safety" and first.anomaly.startswith(
        f"linearizability: Stale read: get of {Losing.lost[0]}"
    )


@pytest.mark.slow
def test_a_short_run_on_real_nodes_fails_fast_without_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    class Forgetting(Register):
        def read(self, key: str) -> Any:
            return None

    monkeypatch.setattr(live_judging, "OPERATIONS_MIN", math.inf)
    result = run(Forgetting, time_seconds=600, fail_fast=True)
    assert result.verdict == "invalid" and [*result.history.phases] == ["safety"]
    assert not result.history.header.windows


@pytest.mark.slow
def test_a_waived_guarantee_does_not_end_the_run() -> None:
    result = run(Losing, fail_fast=True, waive=["linearizability"])
    assert Losing.lost and "final" in result.history.phases and not any(each.anomaly for each in heard)


def write_history(path: Path, count: int, *, lasting: Callable[[int], Any] | None = None) -> Path:
    """Writes a history with this number of correct windows. `lasting` says what each reads from a key that lasts."""
    guarantees = {"linearizability": True}
    journal = Journal(path, Header(system="small", workload="register", guarantees=guarantees, windows=True))
    clock = iter(range(0, 10**15, 1_000))
    recorder = Recorder(journal, lambda: next(clock))
    recorder.begin("safety")
    for window in range(count):
        for value in range(100):
            for f, asked, answer in (("put", value, value), ("get", None, [value])):
                op = recorder.invoke(Op(0, "invoke", f, f"k-w{window}", asked))
                recorder.complete(op.complete_as("ok", answer))
        if lasting is not None:
            recorder.complete(recorder.invoke(Op(0, "invoke", "get", "k")).complete_as("ok", lasting(window)))
        recorder.observe(AUDITED, window)
    journal.close()
    return path


@pytest.mark.slow
def test_the_verdict_does_not_read_the_file_again_for_keys_that_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_history(
        tmp_path / "history.jsonl.gz", 100, lasting=lambda window: [7] if window == 50 else []
    )
    read_again, spans = JournalStream.read_again, list[int]()

    def count(stream: JournalStream, first: int, last: int) -> Iterator[Op]:
        spans.append(last - first)
        return read_again(stream, first, last)

    monkeypatch.setattr(JournalStream, "read_again", count)
    result = sunder.check(path)
    [anomaly] = result.anomalies
    assert [result.history.event(index).key for index in anomaly.witness] == ["k"]
    assert sum(spans) < len(result.history) / 4


@pytest.mark.slow
def test_checking_a_longer_history_needs_no_more_memory(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    gc.set_threshold(700)  # garbage must not count
    peaks: list[int] = []
    for count in (1, 35, 70):  # the first one imports the checkers, and the second fills the buffers
        path = write_history(tmp_path / f"{count}.jsonl.gz", count)
        gc.collect()
        tracemalloc.start()
        result = sunder.check(path)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert result.checks[0].evidence["windows"] == count
    assert peaks[2] < 1.2 * peaks[1]


@pytest.mark.slow
def test_the_sample_has_the_counts_and_outages_of_the_whole_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health_sample, "FIRST_EVENTS", 10)
    monkeypatch.setattr(health_sample, "EARLY_FAULTS", 0)
    monkeypatch.setattr(keys, "GENERATION_NS", 2_000_000_000)
    path = Path(json.loads(printed([*SIMULATED.split(), "--rate", "200", "--json"]).out)["path"])
    result, whole = sunder.check(path), read_journal(path / run_files.HISTORY)
    assert result.verdict == "valid" and len(result.history.client) < len(whole.client) / 3
    sampled = {each.checker: each.evidence for each in result.checks}
    clients = whole.with_events(each for each in whole.events if not str(each.process).startswith("auditor"))
    exact = {each.checker: each.evidence for each in running.check_all(clients, ["availability", "outages"])}
    assert sampled["availability"]["phases"] == exact["availability"]["phases"]
    assert sampled["outages"]["down_seconds"] == exact["outages"]["down_seconds"]
    assert max(exact["outages"]["down_seconds"].values()) > 1


def test_a_run_says_before_its_start_what_windows_cannot_judge() -> None:
    said = printed([*SIMULATED.split(), "--time", "1s", "--nemesis", "none"]).err
    assert "judged during the run by lost_writes" in said and "convergence sees only the last keys" in said
    bank = ["run", "--system", "txdb", "--workload", "bank"]
    assert "but the workload bank cannot move to new keys" in refused([*bank, "--fail-fast"])
    assert "GB of memory, because the workload bank" in refused([*bank, "--time", "48h", "--rate", "5000"])


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=["killed", "interrupted"])
def test_a_run_that_was_ended_from_outside_can_be_judged(number: signal.Signals) -> None:
    command = [
        sys.executable,
        "-m",
        "sunder",
        *SIMULATED.removesuffix(" --fail-fast").split(),
        "--time",
        "10h",
    ]
    history = Path("runs/latest") / run_files.HISTORY
    with subprocess.Popen(
        command, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as running:
        wait_for(
            lambda: (
                history.exists() and history.stat().st_size > 1_000 and AUDITED.encode() in read_text(history)
            )
        )
        running.send_signal(number)
        out = running.communicate()[0]  # this also waits for the judge, which has the same pipe
    assert (b"Interrupted after" in out) == (number == signal.SIGINT)
    result = sunder.check("runs/latest")
    assert result.verdict == "unknown"
    # The excerpt leaves out the reads of auditors, which may be the last events.
    assert all(is_auditor(op.process) for op in read_journal(history).events[len(result.history) :])
