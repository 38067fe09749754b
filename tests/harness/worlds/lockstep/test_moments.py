"""What only lockstep sees and does: faults at messages and at unsynced data, and jitter."""

import json
from pathlib import Path
from typing import Any

import pytest
from commands import python

from sunder import check
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.attempt_ids import (
    NewSeed,
)
from sunder.harness.reproduce.attempts import Original
from sunder.harness.reproduce.ineffective import find_ineffective_faults
from sunder.history.history import History
from sunder.history.journal import read_journal

RUN = "run --client tiny_store.py --world lockstep --concurrency 2 --keys 2 --seed 1 --recovery-time 2s"

REWRITE = """\
                os.close(os.open(f"{data}/last", os.O_CREAT))
                os.close(os.open(f"{data}/last", os.O_WRONLY | os.O_TRUNC))
"""


def run(place: Path, words: str, *faults: dict[str, Any], at_write: str = "") -> History:
    code, line = Path(__file__).with_name("tiny_store.py").read_text(), "            if value:\n"
    (place / "tiny_store.py").write_text(code.replace(line, line + at_write))
    plan = ("--faults", json.dumps(faults)) if faults else ("--nemesis", "none")
    python("-m", "sunder", *f"{RUN} {words}".split(), *plan, at=place)
    return read_journal((place / "runs/latest/history.jsonl.gz").read_bytes())


def crash(at_s: float, failpoint: str, node: str = "n1") -> dict[str, Any]:
    times = {"at": f"{at_s}s", "hold": "0s", "wait": "0.9s", "for": "0.01s"}
    return {"fault": "power-loss-at-failpoint", "nodes": node, "failpoint": failpoint, **times}


def list_hits(history: History) -> list[str | None]:
    return [op.value["after"].get("failpoint") for op in history.nemesis if op.f.endswith("failpoint")]


@pytest.mark.slow
def test_a_sync_ends_the_crashes_at_messages_with_unsynced_data_and_passes_as_a_fix(tmp_path: Path) -> None:
    name, results = "after send with unsynced data", list[Result]()
    for syncs, hit in (("false", name), ("true", None)):
        history = run(tmp_path, f"--nodes 1 --rate 20 --time 2s --option syncs={syncs}", crash(0.1, name))
        assert list_hits(history) == [hit]
        results.append(check(tmp_path / "runs/latest"))
    before, after = (Original.of(results[0], (), is_shrunk=True).judge(NewSeed(1), each) for each in results)
    assert (after.outcome, after.message, after.tested) == ("passed", "", before.tested)


@pytest.mark.nightly
def test_a_node_that_writes_nothing_does_not_pass_as_one_that_syncs(tmp_path: Path) -> None:
    fault, refusal = crash(0.1, "after send with unsynced data"), "                raise OSError\n"
    run(tmp_path, "--nodes 1 --rate 20 --time 1s", fault, at_write=refusal)
    assert find_ineffective_faults(check(tmp_path / "runs/latest")) == {1: fault["fault"]}


@pytest.mark.nightly
@pytest.mark.parametrize("rate", [4, 60])
def test_a_node_crashes_when_it_ends_a_silence(tmp_path: Path, rate: int) -> None:
    name = "after send on a silent link"
    history = run(tmp_path, f"--nodes 2 --rate {rate} --time 2s", crash(0.5, name, "n2"))
    assert list_hits(history) == [name if rate == 4 else None]


@pytest.mark.nightly
def test_rare_moments_get_their_turn_although_frequent_ones_come_first(tmp_path: Path) -> None:
    faults = [crash(number / 2, "any moment") for number in range(20)]
    at_write = REWRITE + '                os.write(log, b"\\n" * 100)\n'
    hits = list_hits(run(tmp_path, "--nodes 1 --rate 40 --time 11s", *faults, at_write=at_write))
    assert {"after truncate last", "after a write across sectors"} <= {*hits}


@pytest.mark.nightly
def test_jitter_delays_some_messages_and_some_syncs_and_causes_no_error(tmp_path: Path) -> None:
    def count_slow(words: str, f: str, node: str) -> int:
        history = run(tmp_path, f"--rate 40 --time 6s {words}")
        assert all(op.type == "ok" for op in history.client)
        return sum(op.end_ns - op.invoke.time > 8e6 for op in history.client if (op.f, op.node) == (f, node))

    for words, f, node in (("--nodes 2 --option syncs=false", "get", "n2"), ("--nodes 1", "put", "n1")):
        assert 2 * count_slow(words, f, node) < count_slow(f"{words} --set jitter=true", f, node)


@pytest.mark.nightly
def test_jitter_clogs_a_link_for_a_while_and_frees_it_again(tmp_path: Path) -> None:
    history = run(tmp_path, "--rate 60 --time 6s --nodes 2 --option syncs=false --set jitter=true")
    speeds = "".join(
        "-" if op.end_ns - op.invoke.time > 4e6 else "+" for op in history.client if op.node == "n2"
    )
    assert "-" * 15 in speeds and "+" * 4 in speeds, speeds


@pytest.mark.nightly
def test_a_crash_counts_although_only_another_node_stores_data(tmp_path: Path) -> None:
    run(tmp_path, "--nodes 2 --rate 4 --time 4s", crash(0.5, "after send on a silent link", "n2"))
    result = (tmp_path / "runs/latest/results.json").read_text()
    assert "silent link" in result and "nothing was stored" not in result
